//! Transactions: writes whose keys lie in several shards, and closures whose keys must not change
//! while they run.
//!
//! The router of the caller's node is the coordinator.
//! [`TransactionStep`](flotilla_shard::TransactionStep) documents the protocol, and
//! `docs/internals/transactions.md` the reasons for it.
//!
//! | file | subject |
//! | --- | --- |
//! | `footprint` | the keys that a write needs, by shard |
//! | `coordinator` | locking and committing, until one transaction of a write succeeds |
//! | `expiry` | the one time at which a transaction judges expiry |
//! | `optimistic` | validating and committing a transaction that has read without locks |
//! | `reads` | dividing large reads, and the memory that they take |
//! | `resolution` | releasing the locks after the decision, also if the coordinator has failed |
//! | `writes` | running a write or a call over locked rows |
//! | `long_call` | the time and the memory of a command or script |
//! | `copies` | the pages of large collections that a write renames or copies |
//! | `latches` | queueing this node's transactions that need the same key |
//! | `coordinator::group` | committing the writes that wait for one key together |
//! | `short_run` | running a write briefly, for a group or without locks |
//! | `unlocked` | calls that only read, and so take no locks |
//! | `history` | which scripts are likely to only read, or to leave their shard |
//! | `contention` | the keys for which transactions compete, for operators |
//!
//! Invariants:
//!
//! * Once a commit may have been sent, only the anchor shard's response decides whether the other
//!   shards commit or abort.
//! * The locks are released in the background, whatever happens to the caller.
//!
//! What is absent: moving locks between shards. Splits and merges leave locked keys where they are
//! until the locks are released.

#[doc(hidden)]
pub mod contention;
mod coordinator;
mod copies;
pub(crate) mod expiry;
mod footprint;
pub(crate) mod history;
mod latches;
mod long_call;
mod optimistic;
mod reads;
pub(crate) mod resolution;
mod short_run;
mod unlocked;
pub(crate) mod writes;

pub use coordinator::{Coordinator, TRANSACTION_BYTES_MAX};
pub use footprint::Footprint;
pub use optimistic::{Commit, ReadSet};

use crate::environment::Environment;
use crate::route::session::Sessions;
use arc_swap::ArcSwapOption;
use bytes::Bytes;
use flotilla_shard::calls::RunCalls;
use flotilla_shard::{GroupId, KeyRange, TransactionId};
use latches::Latches;
use parking_lot::Mutex;
use reads::LargeReader;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

/// The participant shards of a transaction, each as the range that it had when it was asked for
/// locks.
type Shards = Vec<KeyRange>;

/// State that all transactions of one router share.
pub(crate) struct Transactions {
    /// Sessions for transaction ids. They are separate from the sessions of writes, whose replies
    /// shards would otherwise have to keep for as long as a transaction takes.
    sessions: Sessions,
    pub(crate) latches: Latches,
    history: history::ScriptHistory,
    contention: contention::ContentionLog,
    /// Moving average of the time that a shard takes to grant locks, in microseconds.
    lock_micros: AtomicU64,
    large_reader: LargeReader,
    /// The first keys of shards that did not respond in time. A transaction that needs such a shard
    /// locks nothing until it responds again.
    silent: Mutex<BTreeSet<Bytes>>,
    /// Committed transactions whose rows all participants have received, so that their anchor shard
    /// can forget them. Keyed by the anchor shard's first key, with an anchor key for routing.
    delivered: Mutex<BTreeMap<Bytes, (KeyRange, Vec<TransactionId>)>>,
    /// The overdue transactions that are being resolved, each with the first key of the shard that
    /// reported it.
    resolving: Mutex<BTreeSet<(TransactionId, Bytes)>>,
    /// The highest versions that reads of several shards have seen: see [`Marks`](flotilla_shard::Marks).
    pub(crate) versions: Mutex<BTreeMap<GroupId, u64>>,
    /// Runs calls, such as scripts. Empty on a node without an interpreter.
    pub(crate) interpreter: ArcSwapOption<Arc<dyn RunCalls>>,
}

impl Transactions {
    pub(crate) fn new(environment: &dyn Environment) -> Transactions {
        Transactions {
            sessions: Sessions::new(environment),
            latches: Latches::default(),
            history: Default::default(),
            contention: Default::default(),
            lock_micros: AtomicU64::new(0),
            large_reader: LargeReader::default(),
            silent: Mutex::default(),
            delivered: Mutex::default(),
            resolving: Mutex::default(),
            versions: Mutex::default(),
            interpreter: ArcSwapOption::empty(),
        }
    }
}
