//! Maintenance of the redb file: detecting damage, reopening the file after a failure, and
//! reclaiming space.
//!
//! * `health`: which shards are damaged, and whether the file has to be reopened.
//! * `scrub`: compares all rows of a shard with the totals in its record.
//! * `reopen`: closes and reopens the file after a failure, or has it rewritten.
//! * `rewrite_file`: copies everything that is provably intact into a new file.
//! * `failures`: counts failures, to decide when the file is rewritten.
//! * `compact`, `file_copy`, `oversized`: shrink a file that is much larger than its content.
//! * `orphans`: drops tables that no shard's record refers to.
//! * `unused_rows`: removes rows that no record refers to from the other tables.

pub(super) mod compact;
pub(super) mod failures;
pub(super) mod file_copy;
pub(super) mod health;
pub(super) mod orphans;
pub(super) mod oversized;
mod reopen;
pub(super) mod rewrite_file;
mod scrub;
pub(super) mod unused_rows;
