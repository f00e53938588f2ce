//! Utilities that concern the whole process rather than a shard. They use nothing else in this crate.
//!
//! | file | subject |
//! | --- | --- |
//! | `clock` | the monotonic clock for elections and leases, and the wall clock |
//! | `supervise` | reporting the panic of a long-running task |
//! | `requeue` | letting other ready tasks run first |
//! | `long_wait` | timeouts of many seconds, which tests may shorten |
//! | `usage` | CPU time and memory of the process |

pub(crate) mod clock;
pub mod long_wait;
pub(crate) mod requeue;
pub(crate) mod supervise;
pub mod usage;
