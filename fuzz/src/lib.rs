//! The fuzz targets as functions, independent of the fuzzer, so that tests can replay inputs.
//!
//! Each module has `run(input)`, which panics when the product violates a property; the product
//! itself must not panic. `seeds` has valid inputs to begin with.

pub mod choices;
pub mod journal_recovery;
pub mod memory;
pub mod peer_frames;
// The store's source files that are compiled into this crate import these two modules.
use flotilla_storage::pages as page_names;
mod range {
    pub use flotilla_storage::KeyRange;
}
pub mod rdb_values;
pub mod resp_requests;
mod rows;
pub mod seeds;
pub mod settings;
pub mod snapshot_chunks;
mod snapshot_import;
pub mod table_file;

/// All targets by name.
pub const TARGETS: [(&str, fn(&[u8])); 7] = [
    ("resp_requests", resp_requests::run),
    ("peer_frames", peer_frames::run),
    ("journal_recovery", journal_recovery::run),
    ("snapshot_chunks", snapshot_chunks::run),
    ("table_file", table_file::run),
    ("rdb_values", rdb_values::run),
    ("settings", settings::run),
];

#[global_allocator]
static MEMORY: memory::Counting = memory::Counting;
