//! The suites of GlueSQL and `object_store`, and tests of what they leave out.

mod objects;
mod sharded_store;
mod sql;
mod sql_suite;

/// A temporary engine whose calls do not time out on a busy machine.
fn builder() -> flotilla::Builder {
    flotilla::Builder::temporary().request_timeout(std::time::Duration::from_secs(120))
}
