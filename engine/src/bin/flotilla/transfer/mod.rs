//! `flotilla export` and `flotilla import`: all keys as lines of JSON, and back, also from a Redis.
//!
//! * [`line`], [`fields`]: the format. [`completeness`]: how a reader knows that it has all lines.
//! * [`export`], [`import`], [`redis`], [`rdb`]: from a node, into a node, from a Redis, from its file.
//! * [`collections`]: the types other than strings.
//! * [`selection`]: which keys to read.
//! * [`writer`]: stores rows in batches; [`pipeline`]: pipelines commands, and retries them after
//!   transient errors.
//!
//! Both commands are clients of the Redis port, and use memory for a batch, not for all keys.
//!
//! What is absent: a point-in-time copy. Clients may write meanwhile.

mod collections;
mod completeness;
mod export;
mod fields;
mod import;
mod line;
mod pipeline;
mod rdb;
mod redis;
mod selection;
mod writer;

pub use collections::from_backup::StoredCollection;
pub use collections::part::kind_named;
pub use completeness::{DigestArgs, ExportWriter};
pub use export::{ExportArgs, export};
pub use fields::write_start;
pub use import::{ImportArgs, import};
pub use line::Row;
pub use pipeline::Pipeline;
pub use selection::Selection;
pub use writer::into_databases;

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};

/// A count of keys on standard error; invisible if that is not a terminal.
fn progress(is_visible: bool) -> ProgressBar {
    let target = match is_visible {
        true => ProgressDrawTarget::stderr(),
        false => ProgressDrawTarget::hidden(),
    };
    let bar = ProgressBar::with_draw_target(None, target);
    let style = "{spinner} {human_pos} keys  {per_sec}";
    bar.with_style(ProgressStyle::with_template(style).expect("a constant template is valid"))
}

/// `1 key`, `2 keys`.
fn keys(count: u64) -> String {
    format!("{count} {}", if count == 1 { "key" } else { "keys" })
}
