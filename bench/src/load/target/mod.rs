//! The stores that can be measured, behind one trait, so that one driver measures all of them
//! alike.
//!
//! A [`Target`] is a running store. A [`Session`] is one client of it, polled by the driver: one
//! call sends all queued operations and returns all completed ones, so that an operation costs the
//! client little.
//!
//! Invariants:
//!
//! * Every submitted operation is completed exactly once, whatever happens to the connection.
//! * [`Outcome::NoEffect`] is returned only if the operation certainly had no effect; otherwise the
//!   outcome is [`Outcome::Unknown`].
//! * Each target describes the guarantees of its acknowledgements ([`Description`]), because
//!   results of two stores are comparable only in light of their guarantees.
//!
//! What is absent: clocks and counters. The driver measures.

pub mod embedded;
pub mod etcd;
pub mod fjall;
mod hosts;
mod local;
mod locked;
pub mod nats;
mod operation;
pub mod redb;
mod reply_timer;
pub mod resp;
mod spec;
#[cfg(test)]
mod testing;

pub use operation::{Completion, Operation, OperationKind, Outcome, Reason};
pub use spec::{OpenOptions, TargetSpec};

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};

use serde::{Deserialize, Serialize};

/// A boxed future.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// The properties that are printed next to a target's results.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Description {
    /// The product: `flotilla`, `etcd`.
    pub name: String,
    /// The version that the store reports; empty if it reports none.
    pub version: String,
    /// Number of copies, and how many must acknowledge: `3 processes, majority`.
    pub replication: String,
    /// Durability of an acknowledged write: `fdatasync before each acknowledgement`.
    pub durability: String,
    /// Consistency of reads: `linearizable`.
    pub reads: String,
}

/// A store to measure, opened from a `--target` text or around servers started for it.
pub trait Target: Send + Sync {
    /// Name, version and guarantees.
    fn describe(&self) -> Description;

    /// The processes whose CPU time, memory and written bytes are measured; this process for an
    /// embedded store.
    fn processes(&self) -> Vec<u32>;

    /// Number of replica wake-ups since the target was opened; `None` if unknown.
    fn wakeups(&self) -> Option<u64> {
        None
    }

    /// The reason why operations of `kind` are not supported; `None` if they are.
    fn refuses(&self, kind: OperationKind) -> Option<String> {
        let _ = kind;
        None
    }

    /// True if the target can write several keys with one request ([`Operation::PutMany`]).
    fn takes_batches(&self) -> bool {
        false
    }

    /// Connects client number `client`; clients are spread over the nodes by their numbers.
    fn connect<'a>(&'a self, client: usize) -> BoxFuture<'a, anyhow::Result<Box<dyn Session>>>;

    /// Stops the processes and engines that this target started. Other servers keep running.
    fn shutdown<'a>(&'a self) -> BoxFuture<'a, anyhow::Result<()>> {
        Box::pin(async { Ok(()) })
    }
}

/// One client of a target.
///
/// A session is connected and polled on one thread of the driver, within a runtime with IO and
/// timers.
pub trait Session: Send {
    /// Queues an operation. The driver bounds the operations in flight; `tag` is returned with the
    /// completion and is unique among them.
    fn submit(&mut self, tag: u64, operation: Operation);

    /// Sends queued operations and appends completed ones to `done`. Ready when at least one was
    /// appended; otherwise the task is woken when the session can make progress.
    ///
    /// A lost connection completes all operations in flight (reads as [`Outcome::NoEffect`], writes
    /// as [`Outcome::Unknown`] unless they were certainly not sent), and the session reconnects by
    /// itself.
    fn poll(&mut self, context: &mut Context<'_>, done: &mut Vec<Completion>) -> Poll<()>;
}
