//! Clients that record every reply, for tests that inject faults.
//!
//! * [`writers`]: each client writes keys of its own and records what was acknowledged;
//!   [`readers`] read the same keys meanwhile.
//! * [`verify`]: reads all keys back and checks them against the recorded writes.
//! * [`contents`]: reads any keys at the end, for the history.
//! * [`replies`]: time and kind of each reply, as series and latencies; [`gaps`]: the longest time
//!   without an acknowledgement.
//! * [`probe`]: a small steady open-loop load that measures the effect of other load on latency.
//! * [`rotation`]: a connection that moves to the next server after a failure, and the list of servers.
//! * [`running`]: starts and stops clients of any kind.
//!
//! What is absent: faults ([`crate::faults`]) and processes ([`crate::cluster`]).

pub mod contents;
pub mod gaps;
pub mod probe;
pub mod readers;
pub mod replies;
pub mod rotation;
pub mod running;
pub mod verify;
pub mod writers;
