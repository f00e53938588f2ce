//! Export and import of hashes, sets, sorted sets, lists and streams, one part at a time.
//!
//! * [`part`]: some items of a collection, and their line in an export.
//! * [`from_server`], [`from_backup`]: parts from a node or a Redis, and from a backup.
//! * [`store`]: the transaction that stores a part.
//! * [`staging`]: the temporary keys under which collections are built.
//! * [`stream_spool`]: a stream that waits for its last part.
//! * [`merge`]: the transaction that adds its absent elements.

pub mod from_backup;
pub mod from_server;
pub mod merge;
pub mod part;
pub mod staging;
pub mod store;
pub mod stream_spool;
