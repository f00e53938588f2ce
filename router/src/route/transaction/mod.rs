//! Transactions: writes whose keys lie in several shards, and closures that must not be overtaken.
//!
//! The router of the caller's node coordinates them. [`TransactionStep`](flotilla_shard::TransactionStep) has the
//! protocol, and `docs/internals/transactions.md` its reasons.
//!
//! | file | subject |
//! | --- | --- |
//! | `footprint` | the keys that a write needs, by shard |
//! | `coordinator` | locking and committing, until one transaction of a write succeeds |
//! | `resolution` | releasing the locks after the decision, also if the coordinator has failed |
//! | `writes` | running a write or a program over locked rows |
//! | `latches` | transactions of this node take turns on a key |
//!
//! Invariants:
//!
//! * Once a commit may have been sent, only the anchor's answer says how the other shards go on.
//! * Whatever becomes of the caller, the locks are ended in the background.
//!
//! What is absent: splits and merges of shards while they have locks.

mod coordinator;
mod footprint;
mod latches;
pub(crate) mod resolution;
pub(crate) mod writes;

pub use coordinator::{Coordinator, TRANSACTION_BYTES_MAX};
pub use footprint::Footprint;

use crate::environment::Environment;
use crate::route::session::Sessions;
use arc_swap::ArcSwapOption;
use bytes::Bytes;
use flotilla_shard::calls::RunCalls;
use flotilla_shard::{GroupId, KeyRange, TransactionId};
use latches::Latches;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

/// The ranges that shards had when they were asked.
type Shards = Vec<KeyRange>;

/// State that all transactions of one router share.
pub(crate) struct Transactions {
    /// Not those of writes, whose replies shards would have to keep for as long as a transaction takes.
    sessions: Sessions,
    pub(crate) latches: Latches,
    /// About how long a shard has lately taken to lock, in microseconds.
    lock_micros: AtomicU64,
    /// The first keys of shards that did not answer in time. Nothing is locked together with them until they do.
    silent: Mutex<BTreeSet<Bytes>>,
    /// By the first key of their anchor: one of its keys that stays there, and transactions whose rows all shards have.
    delivered: Mutex<BTreeMap<Bytes, (KeyRange, Vec<TransactionId>)>>,
    /// The overdue transactions that are being resolved, with the first key of the shard that has reported each.
    resolving: Mutex<BTreeSet<(TransactionId, Bytes)>>,
    /// The highest versions that reads of several shards have seen: see [`Marks`](flotilla_shard::Marks).
    pub(crate) versions: Mutex<BTreeMap<GroupId, u64>>,
    /// Runs programs; empty on a node without an interpreter.
    pub(crate) interpreter: ArcSwapOption<Arc<dyn RunCalls>>,
}

impl Transactions {
    pub(crate) fn new(environment: &dyn Environment) -> Transactions {
        Transactions {
            sessions: Sessions::new(environment),
            latches: Latches::default(),
            lock_micros: AtomicU64::new(0),
            silent: Mutex::default(),
            delivered: Mutex::default(),
            resolving: Mutex::default(),
            versions: Mutex::default(),
            interpreter: ArcSwapOption::empty(),
        }
    }
}
