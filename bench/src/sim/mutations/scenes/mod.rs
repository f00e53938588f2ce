//! Scenes: parts of the product, driven step by step to a bug that simulated lives rarely meet.
//! Without the bug each scene passes.
//!
//! * `trio`: three replicas of a group; the scene decides which messages arrive. `reads` reads from
//!   them, `quiescence` makes them quiescent, `leading` gives them slow disks or loses their entries,
//!   `members` changes its voters, and `old_copy` restores an old disk.
//! * `overwritten`, `installing`: one replica with a slow disk. `damage`: a damaged journal.
//!   `publishing`: a failed checkpoint. `sessions`: forgotten sessions. `absent_keys`: a watched key.
//! * `late_lock`: a transaction whose steps overtake each other. `late_birth`: an order that outlives its replica.
//! * `survivors`: what is left when most voters are lost.
//! * `rivals`: two nodes over real sockets, and a copy of one of them.

pub mod absent_keys;
pub mod damage;
pub mod handed;
pub mod installing;
pub mod late_birth;
pub mod late_lock;
pub mod leading;
pub mod levels;
pub mod members;
pub mod old_copy;
pub mod overwritten;
pub mod publishing;
pub mod quiescence;
pub mod reads;
pub mod rivals;
pub mod sessions;
pub mod survivors;
mod trio;
