//! Drives a target with a workload and measures latency and throughput at the clients.
//!
//! * *Closed loop*: each client keeps a fixed number of operations in flight and sends the next one
//!   when a reply arrives. While the target stalls, no new operations are sent.
//! * *Open loop*: operations are due at a given rate, independent of replies, and latencies count
//!   from the time at which an operation was due. A stall therefore counts for every operation that
//!   was due during it (no coordinated omission).
//!
//! What is absent: costs on the servers' side, and presentation of results.

mod arrivals;
mod client;
mod driver;
mod options;
mod result;
mod tally;
mod thread;
mod timeline;

#[cfg(test)]
mod tests;

pub use driver::{Driver, drive};
pub use options::{DriveOptions, End, Rate, Recorder, Spacing, Token};
pub use result::{DriveResult, Progress, STEP, Second, Timeline};
