//! What the transactions of one router share.

use super::latches::Latches;
use crate::environment::Environment;
use crate::route::session::Sessions;
use arc_swap::ArcSwapOption;
use bytes::Bytes;
use flotilla_shard::calls::RunCalls;
use flotilla_shard::{GroupId, KeyRange, TransactionId};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

/// The ranges that shards had when they were asked.
pub(super) type Shards = Vec<KeyRange>;

/// See the module's documentation.
pub(crate) struct Transactions {
    /// Not those of writes, whose replies shards would have to keep for as long as a transaction takes.
    pub(super) sessions: Sessions,
    pub(crate) latches: Latches,
    /// About how long a shard has lately taken to lock, in microseconds.
    pub(super) lock_micros: AtomicU64,
    /// The first keys of shards that did not answer in time. Nothing is locked together with them until they do.
    pub(super) silent: Mutex<BTreeSet<Bytes>>,
    /// By the first key of their anchor: one of its keys that stays there, and transactions whose rows all shards have.
    pub(super) delivered: Mutex<BTreeMap<Bytes, (KeyRange, Vec<TransactionId>)>>,
    /// The overdue transactions that are being resolved, with the first key of the shard that has reported each.
    pub(super) resolving: Mutex<BTreeSet<(TransactionId, Bytes)>>,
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
