//! Transfers all rows of one shard from the store of one node into that of another.
//!
//! * `export`: reads the rows of the last checkpoint in chunks.
//! * `import`: loads chunks into a new table and puts it in place of the shard's rows.
//! * `check`: verifies chunks in transit.
//! * `chunk`: the encoding of a chunk, and the digest over all chunks.

// `chunk` refers to `super::row`, because the fuzz targets compile the files of `chunk` and `row`
// by themselves.
use super::row;

pub(super) mod check;
pub(super) mod chunk;
pub(super) mod export;
pub(super) mod import;
