//! One store with table files on a simulated disk, compared with a model of its shards.
//!
//! * `volume`, `host`: the disk, and the store with its model.
//! * `faults`: each operation of a flush, a merge, an import and a conversion fails in turn.
//! * `interleaving`: records change between the steps of a merge, and below readers.
//! * `space`: shared and sparse files, and a full disk.
//! * `damage`: bad blocks, damaged records, and files from another time or directory.
//! * `random`: all of that but damage, mixed by a seed.
//! * `switch`: the way from redb to files.

pub mod damage;
pub mod faults;
mod host;
pub mod interleaving;
pub mod random;
pub mod space;
pub mod switch;
mod volume;
