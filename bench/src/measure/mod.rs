//! Measures everything except latencies: machine, revision, and consumption of processes.
//!
//! * [`describe_machine`]: hardware, kernel and the disk's sync latency.
//! * [`cpu`], [`sampling`], [`disk`]: CPU time, memory and disk usage of processes, and synced
//!   writes.
//! * [`threads`]: how busy the threads of the load generator are.
//! * [`revision`]: the revision from which the harness was built.
//! * [`Meter`]: CPU time and memory of processes, and bytes written to a [`Device`], during a load.
//!
//! What is absent: counting operations. Given their number, [`Usage::cost`] converts a [`Usage`]
//! into a [`crate::report::result::Cost`].

pub mod cpu;
mod device;
pub mod disk;
mod machine;
mod meter;
mod revision;
pub mod sampling;
pub mod threads;

pub use device::Device;
pub use machine::describe_machine;
pub(crate) use machine::unescape_mount;
pub use meter::{MeasureError, Meter, Usage};
pub use revision::revision;

use std::time::SystemTime;

/// The current time in the format of results: RFC 3339, UTC, whole seconds.
pub fn now() -> String {
    humantime::format_rfc3339_seconds(SystemTime::now()).to_string()
}
