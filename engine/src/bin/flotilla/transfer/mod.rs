//! `flotilla export` and `flotilla import`: all keys as lines of JSON, and back, also from a Redis.
//!
//! * [`line`], [`fields`]: the format; [`clock`]: its times.
//! * [`export`], [`import`], [`redis`]: from a node, into a node, from a Redis.
//! * [`collections`]: the other types than strings.
//! * [`selection`]: which keys to read.
//! * [`writer`]: stores rows in batches; [`pipeline`]: many commands at once, repeated while the node cannot take them.
//!
//! Both commands are clients of the Redis port, and use memory for a batch, not for all keys.
//!
//! What is absent: a copy from one moment. Clients may write meanwhile.

mod clock;
mod collections;
pub mod export;
mod fields;
pub mod import;
mod line;
mod pipeline;
mod progress;
mod redis;
mod selection;
mod writer;

pub use collections::from_backup::StoredCollection;
pub use collections::part::kind_named;
pub use export::{ExportArgs, export};
pub use fields::write_start;
pub use import::{ImportArgs, import};
pub use line::Row;
pub use pipeline::Pipeline;
pub use selection::Selection;
pub use writer::into_databases;
