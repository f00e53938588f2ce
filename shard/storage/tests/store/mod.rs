//! The store through its public interface: against a model, with concurrent readers, on a failing
//! disk.

mod bad_blocks;
mod compaction;
mod concurrent;
mod crash;
mod damage;
mod disk;
mod extents;
mod failures;
mod files;
mod flips;
mod gaps;
mod gifts;
mod golden;
mod import;
mod import_faults;
mod key_counts;
mod levels;
mod model;
mod removal;
mod room;
mod size;
mod support;
mod table_faults;
mod table_files;
mod unwritable;
