//! Scenes: scripted tests that drive parts of the product step by step to a bug that simulated runs
//! rarely reach. Without the bug each scene passes.
//!
//! * `trio`: three replicas of a group; the scene decides which messages arrive. `reads` reads from
//!   them, `quiescence` makes them quiescent, `leadership` gives them slow disks or loses their
//!   entries, `members` changes the voters, and `old_copy` restores an old disk.
//! * `overwritten_entries`, `snapshot_install`: one replica with a slow disk. `damage`: a damaged
//!   journal. `failed_checkpoint`: a failed checkpoint. `sessions`: expired sessions.
//!   `absent_keys`: a watched key.
//! * `small_group`: whole replicas without a node. `expiry_pass` lets them search for garbage, and `retained_logs` limits their logs.
//! * `late_lock`: a transaction whose steps are reordered. `late_birth`: an order to create a
//!   replica that was already removed.
//! * `gifts`: a shard writes while a gift shares its tables. `later_member`: a replica that is
//!   added after an adoption.
//! * `table_files`: one store with table files, on a disk that fails, fills up or is damaged.
//! * `quorum_loss`: the choice of a survivor when most voters are lost.
//! * `cells`: the planner, with more nodes than simulated runs have.
//! * `comparison`: the sums of replicas that drop expired rows at different times.
//! * `optimistic`, `read_points`, `procedures`: embedding programs in a whole cluster (`world::stage`).
//! * `timing`, `parcels`, `ended_groups`, `watches`: plain requests, merges and watches in such a cluster.
//! * `group_commits`: writes that wait for one key, and calls that read without locks.
//! * `votes`: two candidates of a trio. `upgrade`: the agreement on a format.
//! * `duplicate_node`: two nodes over real sockets, and a copy of one of them.

pub mod absent_keys;
pub mod after_handover;
pub mod cells;
pub mod comparison;
pub mod damage;
pub mod duplicate_node;
pub mod ended_groups;
pub mod expiry_pass;
pub mod failed_checkpoint;
pub mod gifts;
pub mod group_commits;
pub mod late_birth;
pub mod late_lock;
pub mod later_member;
pub mod leadership;
pub mod levels;
pub mod lost_files;
pub mod members;
pub mod old_copy;
pub mod optimistic;
pub mod overwritten_entries;
pub mod parcels;
pub mod procedures;
pub mod quiescence;
pub mod quorum_loss;
pub mod read_points;
pub mod reads;
pub(crate) mod retained_logs;
pub mod sessions;
mod small_group;
pub mod snapshot_install;
pub mod table_files;
pub mod timing;
mod trio;
pub mod upgrade;
pub mod votes;
pub mod watches;
