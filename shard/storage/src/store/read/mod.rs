//! Reading a shard: its memtables above a snapshot of its tables.
//!
//! * `view`: a shard at one moment; `pinned_rows`: the same for as long as a backup takes.
//! * `cursor`, `keys_cursor`, `transfer_cursor`: scans of all rows, of client keys, and in the order of transfers.
//! * `gaps`, `gap_finder`: ranges of deleted keys that scans jump over.
//! * `expiry_search`, `due_sections`: finding expired rows without reading the others.
//! * `middle`: the key that halves a shard, without reading its tables.
//! * `read_pool`: threads for reads that may wait for the disk.

mod cursor;
mod due_sections;
pub(super) mod expiry_search;
mod gap_finder;
pub(super) mod gaps;
mod keys_cursor;
mod middle;
pub(super) mod pinned_rows;
pub(super) mod read_pool;
mod transfer_cursor;
pub(super) mod view;
