//! The store's encodings of rows and snapshot chunks. They are private there and self-contained, so
//! their source is included.

#[allow(dead_code)]
#[path = "../../shard/storage/src/store/transfer/chunk.rs"]
pub(crate) mod chunk;
#[allow(dead_code)]
#[path = "../../shard/storage/src/store/row.rs"]
pub(crate) mod row;
