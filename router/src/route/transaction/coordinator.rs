//! The coordinator of one write: runs transactions that lock the write's keys, and commits the rows
//! computed from them.
//!
//! The first transaction locks all shards in parallel, and does not wait for other transactions.
//! After a conflict, the retries lock one shard at a time in key order, and wait for locks. So
//! there is no deadlock, and no transaction starves.
//!
//! Invariants:
//!
//! * At most one transaction of the write holds locks, and at most one commits.
//! * A commit writes only keys that are locked exclusively.
//! * A transaction aborts if a shard does not respond in time, so that a shard without a quorum
//!   does not keep keys in other shards locked. The retry has a longer timeout.
//! * A transaction renews its locks only while it takes further ones, reads pages or runs a command, so the
//!   locks of a closure that hangs still expire.
//!
//! What is absent: computing the new rows (`writes`, and the closures of the engine).

pub(super) mod group;
mod settlement;

use super::expiry::ExpiryWindow;
use super::footprint::{Footprint, Sharing, empty_lock};
use super::latches::Latch;
use super::reads::{HeldRows, READS_MAX, ShardRequests};
use super::{Shards, resolution};
use crate::core::RouterCore;
use crate::error::RouteError;
use crate::metadata::cluster_view::FormatMissing;
use crate::metrics::TransactionEnd;
use crate::route::pending::Pending;
use crate::route::read_point;
use crate::route::scan::{Page, PageOptions, remaining};
use crate::route::session::Ticket;
use crate::router::Router;
use bytes::Bytes;
use flotilla_mutation::{Mutation, planted};
use flotilla_shard::machine::{ATOMIC_BYTES_MAX, LockedRows, READ_BYTES_MAX};
use flotilla_shard::pages::alias;
use flotilla_shard::{
    Answer, CommandFailure, Decision, FORMAT_19, FORMAT_21, KeyRange, Lock, Locked, NewRow,
    Operation, Origin, Transaction, TransactionOutcome, TransactionStep, WriteOutcome,
};
use futures_util::StreamExt;
use futures_util::future::try_join_all;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

/// Maximum bytes of keys and values that a transaction writes, and of keys that it locks. They must
/// fit into one log entry.
pub const TRANSACTION_BYTES_MAX: usize = 32 << 20;

/// A further listing of keys has this many times the keys of the earlier ones.
const LISTING_GROWTH: usize = 8;

/// The rows of a page that follows one with only hidden rows.
const SKIPPING_ROWS: u32 = 1024;

/// Initial and maximum timeout of a lock request.
const LOCK_TIMEOUTS: [Duration; 2] = [Duration::from_millis(250), Duration::from_secs(2)];

/// The lock timeout of a command or script that is still at work, by the age of its transaction. Leaders recognize a
/// long command by the lifetime that follows from the first.
const LONG_TIMEOUTS: [(Duration, Duration); 3] = [
    (Duration::from_secs(4), Duration::from_millis(2500)),
    (Duration::from_secs(1), Duration::from_secs(1)),
    (Duration::from_millis(200), Duration::from_millis(500)),
];

/// The lock timeout is at least this long for each row that a request reads.
const TIME_PER_READ: Duration = Duration::from_micros(100);

/// A transaction's locks last for this multiple of its lock timeout. After that, leaders assume
/// that its coordinator is gone.
const LIFETIME_FACTOR: u32 = 4;

/// A write reserves its remaining time divided by this for its transaction. It waits for its latch
/// only until that reserve begins.
const SERVICE_TIME_DIVISOR: u32 = 5;

/// Coordinates the transactions of one write: locks its keys, and commits. Dropping it releases the
/// locks.
pub struct Coordinator {
    core: Arc<RouterCore>,
    deadline: Instant,
    /// All keys and ranges that the write has needed so far.
    footprint: Footprint,
    sharing: Sharing,
    anchor: Bytes,
    /// True if the write stores values, so that shards with a full disk refuse its locks.
    pub(super) stores: bool,
    patience: Duration,
    conflicts: u32,
    /// True once a transaction has aborted because another one held many rows too.
    lacked_memory: bool,
    /// True once a transaction has outlived its locks.
    has_lapsed: bool,
    /// How long after its first locks the next transaction judges expiry; `None` until one was torn.
    expiry_margin: Option<Duration>,
    /// The keys of fences, which are never hidden: their holders are about to renew them.
    pub(super) fences: BTreeSet<Bytes>,
    /// True if the write does not know when the rows of its guards expire.
    pub(super) rechecks_guards: bool,
    current: Option<OpenTransaction>,
    /// The latch on the write's keys. It is dropped after the locks are released.
    latch: Option<Latch>,
}

/// The current transaction, which holds or may hold locks.
struct OpenTransaction {
    /// Keeps the transaction's request id unfinished in its session.
    _ticket: Ticket,
    transaction: Transaction,
    begun: Instant,
    /// The shards that were asked for locks.
    shards: Shards,
    /// The shards that have granted locks.
    granted: Shards,
    /// When a shard last granted locks.
    granted_at: Instant,
    /// When the locks were last renewed, or else `begun`.
    renewed_at: Instant,
    rows: Arc<LockedRows>,
    /// Pages are read concurrently.
    expiry: Mutex<ExpiryWindow>,
    held: HeldRows,
    guards_hold: bool,
    may_have_committed: bool,
}

/// Why a transaction did not get its locks.
enum LockFailure {
    Conflict,
    /// The node has no memory for the transaction's rows until another transaction has ended.
    Memory,
    /// A transient failure: the next transaction may get the locks.
    Passing(RouteError),
    Final(RouteError),
}

impl Router {
    /// Creates a coordinator for a write that needs at least `footprint`. `stores` must be true if
    /// the write stores any values.
    ///
    /// # Errors
    ///
    /// [`RouteError`] if the node takes no requests, or the cluster has an older format.
    pub async fn coordinate(
        &self,
        footprint: Footprint,
        stores: bool,
        deadline: Instant,
    ) -> Result<Coordinator, RouteError> {
        self.coordinate_with(footprint, Sharing::Nothing, stores, deadline).await
    }

    /// As [`Router::coordinate`], but the keys that are read, and are not among [`Footprint::keys`], get shared locks.
    ///
    /// # Errors
    ///
    /// As [`Router::coordinate`].
    #[doc(hidden)]
    pub async fn coordinate_sharing_reads(
        &self,
        footprint: Footprint,
        stores: bool,
        deadline: Instant,
    ) -> Result<Coordinator, RouteError> {
        self.coordinate_with(footprint, Sharing::Keys, stores, deadline).await
    }

    pub(super) async fn coordinate_with(
        &self,
        footprint: Footprint,
        sharing: Sharing,
        stores: bool,
        deadline: Instant,
    ) -> Result<Coordinator, RouteError> {
        let core = &self.core;
        if core.refuses_new() {
            return Err(core.refusal());
        }
        let coordinator = Coordinator::new(core.clone(), footprint, sharing, stores, deadline);
        while let Err(missing) = core.cluster.require_format(FORMAT_19) {
            if missing == FormatMissing::UntilUpgrade {
                return Err(RouteError::older_format());
            }
            coordinator.pause(core.options.backoff_max, RouteError::older_format()).await?;
        }
        Ok(coordinator)
    }
}

impl Coordinator {
    pub(super) fn new(
        core: Arc<RouterCore>,
        mut footprint: Footprint,
        sharing: Sharing,
        stores: bool,
        deadline: Instant,
    ) -> Coordinator {
        let sharing = if core.cluster.has_format(FORMAT_21) { sharing } else { Sharing::Nothing };
        let anchor = footprint.add_anchor(sharing);
        let usual = Duration::from_micros(core.transactions.lock_micros.load(Relaxed));
        let patience = (usual * 4).clamp(LOCK_TIMEOUTS[0], LOCK_TIMEOUTS[1]);
        let (conflicts, current, latch) = (0, None, None);
        Coordinator {
            core,
            deadline,
            footprint,
            sharing,
            anchor,
            stores,
            patience,
            conflicts,
            lacked_memory: false,
            has_lapsed: false,
            expiry_margin: None,
            fences: BTreeSet::new(),
            rechecks_guards: false,
            current,
            latch,
        }
    }

    /// Begins a new transaction, and locks all keys and ranges that the write has needed so far.
    ///
    /// # Errors
    ///
    /// [`RouteError`], without any effect. It is [`RouteError::Busy`] if other transactions held
    /// the keys until the deadline.
    pub async fn lock(&mut self) -> Result<(), RouteError> {
        loop {
            self.abort();
            check_size(self.footprint.bytes(), TRANSACTION_BYTES_MAX)?;
            self.await_memory().await?;
            self.await_shards().await?;
            self.await_turn().await?;
            self.begin();
            let footprint = self.footprint.clone();
            let error = match self.lock_all(&footprint, self.conflicts > 0).await {
                Ok(()) => return Ok(()),
                Err(setback) => self.abort_after_lock_failure(setback)?,
            };
            if self.conflicts == 1 && matches!(error, RouteError::Busy { .. }) {
                continue;
            }
            // Waiting did not help: a backup is in progress, or a shard is unavailable. Release the
            // latch, since other writes may not need that shard.
            self.latch = None;
            let options = &self.core.options;
            let pause = options.backoff_min.saturating_mul(1 << self.conflicts.min(16));
            self.pause(pause.min(options.backoff_max), error).await?;
        }
    }

    /// Locks `more` without waiting. Returns false if the transaction has aborted; the next
    /// transaction then locks `more` too.
    ///
    /// # Errors
    ///
    /// As [`Coordinator::lock`].
    pub async fn extend(&mut self, mut more: Footprint) -> Result<bool, RouteError> {
        more.remove(&self.footprint, self.sharing);
        if more.is_empty() || self.current.is_none() {
            self.footprint.add(more);
            return Ok(self.current.is_some());
        }
        check_size(self.footprint.bytes() + more.bytes(), TRANSACTION_BYTES_MAX)?;
        self.footprint.add(more.clone());
        // If the future is dropped, the footprint contains keys that are not locked, so the
        // transaction must abort.
        let mut interrupted = AbortOnDrop(Some(self));
        let this = interrupted.0.as_mut().expect("it was just set");
        let locked = this.lock_all(&more, false).await;
        let this = interrupted.0.take().expect("it was just set");
        match locked {
            Ok(()) => Ok(true),
            Err(setback) => this.abort_after_lock_failure(setback).map(|_| false),
        }
    }

    /// The rows that the present transaction has read; `None` if it has ended.
    pub fn rows(&self) -> Option<&Arc<LockedRows>> {
        self.current.as_ref().map(|current| &current.rows)
    }

    /// True if a transaction of this write has gone without a renewal for longer than its locks last.
    pub fn has_lapsed(&self) -> bool {
        let is_overdue = |current: &OpenTransaction| {
            let lifetime = Duration::from_millis(current.transaction.lifetime_ms.into());
            self.core.environment.now() > current.renewed_at.max(current.granted_at) + lifetime
        };
        self.has_lapsed || self.current.as_ref().is_some_and(is_overdue)
    }

    pub(super) fn deadline(&self) -> Instant {
        self.deadline
    }

    /// Gives the write at least `timeout` from now.
    pub(super) fn prolong(&mut self, timeout: Duration) {
        self.deadline = self.deadline.max(self.core.environment.now() + timeout);
    }

    /// Renews the locks if that is due.
    pub fn renew(&mut self) {
        self.has_lapsed = self.has_lapsed();
        if let Some(current) = &mut self.current {
            current.renew(&self.core, self.patience);
        }
    }

    /// Renews the locks of a call that is at work. The more work would be lost, the longer they last.
    pub(super) fn keep_locks(&mut self) {
        let Some(current) = &self.current else { return };
        let now = self.core.environment.now();
        if let Some((_, timeout)) =
            LONG_TIMEOUTS.iter().find(|(age, _)| now >= current.begun + *age)
        {
            self.patience = self.patience.max(*timeout);
            self.renew();
        }
    }

    /// Aborts the transaction, and lets other writes have its keys until the next one.
    pub(super) fn suspend(&mut self) {
        self.abort();
        self.latch = None;
    }

    /// True if all guards of the footprint hold.
    pub(super) fn guards_hold(&self) -> bool {
        self.current.as_ref().is_some_and(|current| current.guards_hold)
    }

    /// The next rows of a `range` that is locked.
    ///
    /// # Errors
    ///
    /// [`RouteError`], without effect.
    pub async fn page(&self, range: &KeyRange, options: PageOptions) -> Result<Page, RouteError> {
        let (mut range, mut asked) = (range.clone(), options);
        loop {
            let Page { rows: stored, mut rest } = self.stored_page(&range, asked).await?;
            let Some(current) = &self.current else { return Ok(Page { rows: stored, rest }) };
            let (map, mut expiry) = (self.core.map.load(), current.expiry.lock());
            let (mut rows, has_stored) = (Vec::new(), !stored.is_empty());
            for (key, entry) in stored {
                if rows.len() == options.rows_max.max(1) as usize {
                    rest = Some(match options.reverse {
                        true => KeyRange::new(range.start.clone(), Some(KeyRange::successor(&key))),
                        false => KeyRange::new(key, range.end.clone()),
                    });
                    break;
                }
                if expiry.admit(&map, &alias(key.clone()), &entry, &self.fences) {
                    rows.push((key, entry));
                }
            }
            match rest {
                // Short pages could pass the hidden rows more slowly than further ones expire.
                Some(rest) if has_stored && rows.is_empty() => {
                    (range, asked.rows_max) = (rest, options.rows_max.max(SKIPPING_ROWS));
                }
                rest => return Ok(Page { rows, rest }),
            }
        }
    }

    /// As [`Coordinator::page`], with the hidden rows.
    async fn stored_page(
        &self,
        range: &KeyRange,
        options: PageOptions,
    ) -> Result<Page, RouteError> {
        let PageOptions { rows_max, bytes_max, reverse, keys_only } = options;
        if reverse && !read_point::await_format(&self.core, self.deadline).await {
            return Err(read_point::reverse_too_early());
        }
        loop {
            let map = self.core.map.load_full();
            let part = if reverse { map.last_part(range) } else { map.first_part(range) };
            let Some(part) = part else { return Ok(Page { rows: Vec::new(), rest: None }) };
            let page =
                Operation::locked_page(part.clone(), rows_max, bytes_max, reverse, keys_only);
            match Pending::step(self.core.clone(), page, None, self.deadline).await {
                Ok(Answer::Page { rows, rest }) => {
                    if let Some(current) = &self.current {
                        current.expiry.lock().note_page(&map, alias(part.start.clone()));
                    }
                    return Ok(Page { rows, rest: remaining(range, &part, rest, reverse) });
                }
                Ok(other) => unreachable!("{other:?} is no page"),
                // The shard was split meanwhile.
                Err(RouteError::CrossShard) => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Adds the first keys of a locked `range` to the rows. A write that needs more asks for the rest, and gets a multiple
    /// of what it has, so it runs only a few times.
    pub(super) async fn list(&mut self, mut range: KeyRange) -> Result<(), RouteError> {
        let options =
            PageOptions { rows_max: 4096, bytes_max: 1 << 20, reverse: false, keys_only: true };
        let (mut keys, mut rest) = (BTreeSet::new(), Some(range.clone()));
        let listed: usize =
            self.rows().map_or(0, |rows| rows.ranges.iter().map(|(_, keys)| keys.len()).sum());
        while let Some(left) = rest {
            if keys.len() >= (listed * LISTING_GROWTH).max(options.rows_max as usize) {
                range.end = Some(left.start);
                break;
            }
            let page = self.page(&left, options).await?;
            let Some(current) = &mut self.current else { return Ok(()) };
            let bytes = |(key, _): &(Bytes, _)| key.len() + size_of::<Bytes>();
            if let Err(failure) = current.hold(page.rows.iter().map(bytes).sum()) {
                return self.abort_after_lock_failure(failure).map(drop);
            }
            keys.extend(page.rows.into_iter().map(|(key, _)| key));
            rest = page.rest;
        }
        if let Some(current) = &mut self.current {
            Arc::make_mut(&mut current.rows).ranges.push((range, keys));
        }
        Ok(())
    }

    /// Commits `rows`, which must be in key order. Returns false if the transaction aborted:
    /// nothing was written, and its reads are invalid. Retry with [`Coordinator::lock`].
    ///
    /// # Errors
    ///
    /// [`RouteError`], which says whether the rows may have been written.
    pub async fn commit(&mut self, rows: Vec<NewRow>) -> Result<bool, RouteError> {
        let name = rows.is_empty().then(Origin::default);
        let reply = WriteOutcome::Transaction(TransactionOutcome::Committed);
        let outcome = self.commit_as(name, rows, reply).await?;
        Ok(outcome == Some(WriteOutcome::Transaction(TransactionOutcome::Committed)))
    }

    /// Commits under the request id `name`, or under a new id if `None`. Returns
    /// [`TransactionOutcome::Committed`], or the reply that the anchor shard has recorded for this
    /// id. Returns `None` if the transaction was aborted.
    pub(super) async fn commit_as(
        &mut self,
        name: Option<Origin>,
        rows: Vec<NewRow>,
        reply: WriteOutcome,
    ) -> Result<Option<WriteOutcome>, RouteError> {
        let size = |row: &NewRow| row.key.len() + row.value.as_ref().map_or(0, Bytes::len);
        check_size(rows.iter().map(size).sum(), TRANSACTION_BYTES_MAX)?;
        let keys = rows.iter().map(|row| row.key.clone()).collect();
        self.extend(Footprint { keys, ..Footprint::default() }).await?;
        self.decide(name, rows, reply).await
    }

    /// As [`Coordinator::commit_as`], for rows whose keys are locked. A page needs only the lock of its head.
    pub(super) async fn decide(
        &mut self,
        name: Option<Origin>,
        rows: Vec<NewRow>,
        reply: WriteOutcome,
    ) -> Result<Option<WriteOutcome>, RouteError> {
        self.settle_expiry().await?;
        let Some(current) = &mut self.current else { return Ok(None) };
        // Look the anchor's range up again: locked keys stay in their shards, but the shard
        // boundaries may have moved.
        let anchor = self.core.map.load().lookup(&self.anchor).map(|piece| piece.range.clone());
        let anchor = anchor.expect("the key of the anchor is locked");
        let has_effect = !rows.is_empty() || name != Some(Origin::default());
        let (rows, others) = rows.into_iter().partition(|row| anchor.contains(&row.key));
        let owed = Decision { version: current.rows.version, rows: others };
        let id = current.transaction.id();
        let step = TransactionStep::Commit { id, rows, owed: owed.clone(), reply };
        current.may_have_committed = true;
        let outcome = match resolution::start_step(
            &self.core,
            name,
            KeyRange::only(&self.anchor),
            step,
            self.deadline,
        )
        .await
        {
            Ok(Answer::Written(outcome)) => outcome,
            Ok(other) => unreachable!("{other:?} is no outcome"),
            Err(error) => {
                current.may_have_committed = has_effect && error.maybe_committed();
                return Err(if has_effect { error } else { without_effect(error) });
            }
        };
        match outcome {
            // A retried commit step may get `Committed` as its recorded reply. The retry carries
            // the same rows as the first attempt.
            WriteOutcome::Transaction(TransactionOutcome::Committed) => {
                let OpenTransaction { transaction, shards, .. } =
                    self.current.take().expect("it was just there");
                self.core.metrics.transaction_ended(TransactionEnd::Committed);
                self.core.spawn(resolution::release(&self.core, transaction, shards, Some(owed)));
            }
            WriteOutcome::Transaction(TransactionOutcome::Aborted) => {
                self.core.metrics.transaction_ended(TransactionEnd::Slow);
                let took = self.core.environment.now() - current.begun;
                self.patience = (self.patience * 2).max(took / 2).min(LOCK_TIMEOUTS[1]);
                self.abort();
                return Ok(None);
            }
            // The write was already applied, by this transaction or by another with the same
            // request id.
            _ => self.abort(),
        }
        Ok(Some(outcome))
    }

    fn begin(&mut self) {
        let ticket = self.core.transactions.sessions.begin(0);
        let (lifetime_ms, begun) = (lifetime_ms(self.patience), self.core.environment.now());
        let transaction =
            Transaction { name: ticket.origin(), anchor: self.anchor.clone(), lifetime_ms };
        self.current = Some(OpenTransaction {
            _ticket: ticket,
            transaction,
            begun,
            shards: Shards::new(),
            granted: Shards::new(),
            granted_at: begun,
            renewed_at: begun,
            rows: Arc::default(),
            expiry: Mutex::new(ExpiryWindow::new(self.expiry_margin.unwrap_or_default())),
            held: HeldRows::new(self.core.clone(), self.deadline),
            guards_hold: true,
            may_have_committed: false,
        });
    }

    /// Aborts the current transaction, if there is one.
    fn abort(&mut self) {
        self.has_lapsed = self.has_lapsed();
        let Some(OpenTransaction { transaction, shards, may_have_committed, .. }) =
            self.current.take()
        else {
            return;
        };
        let core = &self.core;
        match may_have_committed && !planted(Mutation::UnlockBeforeAnchor) {
            true => core.spawn(resolution::resolve(core, transaction, shards)),
            false => core.spawn(resolution::release(core, transaction, shards, None)),
        }
    }

    /// Aborts the transaction after a lock failure. `Ok` has the error to report if there is no
    /// time to retry, and `Err` a final error.
    fn abort_after_lock_failure(&mut self, setback: LockFailure) -> Result<RouteError, RouteError> {
        self.abort();
        match setback {
            LockFailure::Conflict => {
                self.core.metrics.transaction_ended(TransactionEnd::Conflict);
                self.conflicts += 1;
                Ok(self.core.busy())
            }
            LockFailure::Memory => {
                self.core.metrics.transaction_ended(TransactionEnd::Conflict);
                self.lacked_memory = true;
                Ok(self.core.busy())
            }
            LockFailure::Passing(error) => {
                self.core.metrics.transaction_ended(TransactionEnd::Slow);
                self.patience = (self.patience * 2).min(LOCK_TIMEOUTS[1]);
                Ok(without_effect(error))
            }
            LockFailure::Final(error) => Err(error),
        }
    }

    /// Waits for about `pause`; fails with `error` if the deadline comes first.
    pub(super) async fn pause(&self, pause: Duration, error: RouteError) -> Result<(), RouteError> {
        let pause = self.core.jittered(pause);
        if self.core.environment.now() + pause >= self.deadline {
            return Err(error);
        }
        self.core.environment.after(pause).await.map_err(|_| RouteError::Shutdown)
    }

    /// If the write has lacked memory, waits until no other transaction holds many rows.
    async fn await_memory(&mut self) -> Result<(), RouteError> {
        while self.lacked_memory
            && self.core.transactions.large_reader.is_taken(self.core.environment.now())
        {
            self.latch = None;
            self.pause(self.core.options.backoff_max, self.core.busy()).await?;
        }
        Ok(())
    }

    /// Waits until the write's shards that recently timed out respond again.
    async fn await_shards(&mut self) -> Result<(), RouteError> {
        let (core, map) = (&self.core, self.core.map.load_full());
        let is_needed = |shard: &KeyRange| {
            self.footprint.single_keys().any(|key| shard.contains(key))
                || self.footprint.ranges.iter().any(|range| range.clip(shard).is_some())
        };
        let silent = core.transactions.silent.lock().clone();
        let silent = silent
            .into_iter()
            .filter(|key| map.lookup(key).is_some_and(|piece| is_needed(&piece.range)));
        let silent: Vec<KeyRange> = silent.map(|key| KeyRange::only(&key)).collect();
        if silent.is_empty() {
            return Ok(());
        }
        self.latch = None;
        let ask = async |range: KeyRange| {
            let start = range.start.clone();
            // Probe with a read that locks do not block.
            Pending::step(core.clone(), Operation::Restoring { range }, None, self.deadline)
                .await?;
            core.transactions.silent.lock().remove(&start);
            Ok::<(), RouteError>(())
        };
        try_join_all(silent.into_iter().map(ask)).await.map(drop)
    }

    async fn await_turn(&mut self) -> Result<(), RouteError> {
        let until = self.latch_deadline()?;
        if self.latch.is_none() {
            let latch = self.core.transactions.latches.acquire(self.latched_keys(), until).await;
            self.latch = Some(latch.ok_or_else(|| self.core.busy())?);
        }
        Ok(())
    }

    fn latch_deadline(&self) -> Result<Instant, RouteError> {
        match self.deadline.saturating_duration_since(self.core.environment.now()) {
            Duration::ZERO => Err(self.core.busy()),
            left => Ok(self.deadline - left / SERVICE_TIME_DIVISOR),
        }
    }

    fn latched_keys(&self) -> Vec<Bytes> {
        let keys: BTreeSet<&Bytes> = match self.sharing {
            Sharing::Nothing => self.footprint.single_keys().collect(),
            Sharing::Keys | Sharing::KeysAndRanges => self.footprint.keys.iter().collect(),
        };
        keys.into_iter().cloned().collect()
    }

    /// Locks `wanted` for the current transaction. With `waits`, locks one shard at a time in key
    /// order and waits for locks; otherwise locks all shards in parallel.
    async fn lock_all(&mut self, wanted: &Footprint, waits: bool) -> Result<(), LockFailure> {
        let (core, stores, deadline) = (self.core.clone(), self.stores, self.deadline);
        self.has_lapsed = self.has_lapsed();
        let current = self.current.as_mut().expect("a transaction has begun");
        // The write runs again after this round, so the locks must outlast another run like the last.
        let ran = core.environment.now().saturating_duration_since(current.granted_at);
        let reading = TIME_PER_READ * wanted.reads.len().min(READS_MAX) as u32;
        let patience = self.patience.max(reading.max(ran / 2).min(LOCK_TIMEOUTS[1]));
        self.patience = patience;
        current.renew(&core, patience);
        let sharing = self.sharing;
        let Some(parts) = wanted.divide(&core.map.load(), &current.transaction, sharing) else {
            core.refresh();
            return Err(LockFailure::Passing(RouteError::NoLeader { group: None }));
        };
        let ask = |requests: ShardRequests| {
            let until = deadline.min(core.environment.now() + patience);
            let asked = lock_shard(
                &core,
                requests.shard.clone(),
                sharing.mark(requests.next_lock()),
                until,
            );
            async move { (requests, asked.await) }
        };
        let mut asked = FuturesUnordered::new();
        let mut parts = parts.into_iter();
        loop {
            let count = if waits { usize::from(asked.is_empty()) } else { usize::MAX };
            for (shard, lock) in parts.by_ref().take(count) {
                if !current.shards.contains(&shard) {
                    current.shards.push(shard.clone());
                }
                asked.push(ask(ShardRequests::new(shard, Lock { waits, stores, ..lock })));
            }
            let Some((mut requests, answer)) = asked.next().await else {
                current.hide_expired(&core, wanted, &self.fences);
                return Ok(());
            };
            match answer? {
                Some(locked) => current.add(&mut requests, *locked, &core)?,
                None if requests.halve() => {}
                None => {
                    let bytes_max = ATOMIC_BYTES_MAX as usize;
                    return Err(LockFailure::Final(too_large(bytes_max + 1, bytes_max)));
                }
            }
            if !requests.is_done() {
                asked.push(ask(requests));
            }
            current.renew(&core, patience);
        }
    }
}

impl OpenTransaction {
    /// Adds the response to the latest of a shard's `requests`.
    fn add(
        &mut self,
        requests: &mut ShardRequests,
        locked: Locked,
        core: &RouterCore,
    ) -> Result<(), LockFailure> {
        let now = core.environment.now();
        if let Some(key) = requests.any_key() {
            self.expiry.get_mut().note_lock(
                &core.map.load(),
                &key,
                locked.now_ms,
                now - self.begun,
            );
        }
        let bytes = locked.rows.iter().flatten().map(|it| it.value.len()).sum();
        self.hold(bytes)?;
        self.guards_hold &= locked.guards_hold;
        self.granted_at = now;
        if !self.granted.contains(&requests.shard) {
            self.granted.push(requests.shard.clone());
        }
        let rows = Arc::make_mut(&mut self.rows);
        rows.version = rows.version.max(locked.version + 1);
        rows.rows.extend(requests.granted(bytes).into_iter().zip(locked.rows));
        if requests.shard.contains(&self.transaction.anchor) && rows.now_ms == 0 {
            (rows.now_ms, rows.value_bytes_max) = (locked.now_ms, locked.value_bytes_max);
        }
        Ok(())
    }

    /// Accounts for `bytes` more of rows.
    fn hold(&mut self, bytes: usize) -> Result<(), LockFailure> {
        check_size(self.held.bytes() + bytes, READ_BYTES_MAX).map_err(LockFailure::Final)?;
        if self.held.add(bytes) { Ok(()) } else { Err(LockFailure::Memory) }
    }

    /// Restarts the lifetime of the locks in all shards, if `patience` has passed since the last time
    /// or asks for a longer lifetime. A renewal is a lock request without keys. Nothing waits for it:
    /// if it is lost or ignored, the transaction may abort, and is retried.
    fn renew(&mut self, core: &Arc<RouterCore>, patience: Duration) {
        let (now, lifetime_ms) = (core.environment.now(), lifetime_ms(patience));
        if now < self.renewed_at + patience && lifetime_ms == self.transaction.lifetime_ms {
            return;
        }
        (self.renewed_at, self.transaction.lifetime_ms) = (now, lifetime_ms);
        for shard in &self.granted {
            let step = TransactionStep::Lock(empty_lock(&self.transaction));
            let name = Some(Origin::default());
            let renewal = resolution::start_step(core, name, shard.clone(), step, now + patience);
            core.spawn(async move { drop(renewal.await) });
        }
    }
}

/// The lifetime of the locks of a transaction whose lock timeout is `patience`.
fn lifetime_ms(patience: Duration) -> u32 {
    patience.as_millis() as u32 * LIFETIME_FACTOR
}

/// Requests `lock` from one shard. The request is sent before this returns. The result is `None` if
/// the keys are locked, but their rows do not fit into one response.
fn lock_shard(
    core: &Arc<RouterCore>,
    shard: KeyRange,
    lock: Lock,
    until: Instant,
) -> impl Future<Output = Result<Option<Box<Locked>>, LockFailure>> + Send + use<> {
    let (name, begun) = (lock.transaction.name, core.environment.now());
    let waits = lock.waits;
    let step = TransactionStep::Lock(lock);
    let (asked, core) = (
        resolution::start_step(core, Some(Origin::default()), shard.clone(), step, until),
        core.clone(),
    );
    async move {
        let failure = match asked.await {
            Ok(Answer::Written(WriteOutcome::Transaction(TransactionOutcome::Locked(locked)))) => {
                // Measure only locks that did not wait, since waiting time says little about the
                // shard.
                if !waits {
                    let micros = (core.environment.now() - begun).as_micros() as u64;
                    let usual = &core.transactions.lock_micros;
                    usual.store((usual.load(Relaxed) * 7 + micros) / 8, Relaxed);
                }
                return Ok(Some(locked));
            }
            Ok(Answer::Written(WriteOutcome::Failed(failure))) => failure,
            // A lock conflict, or the shard has handed keys over to another shard.
            Ok(_) | Err(RouteError::CrossShard) => return Err(LockFailure::Conflict),
            Err(
                error @ (RouteError::Timeout { .. }
                | RouteError::NoLeader { .. }
                | RouteError::Busy { .. }),
            ) => {
                core.transactions.silent.lock().insert(shard.start);
                return Err(LockFailure::Passing(error));
            }
            Err(error) => return Err(LockFailure::Final(error)),
        };
        Err(match failure {
            CommandFailure::RowDamaged => {
                LockFailure::Final(RouteError::Corrupt(failure.to_string()))
            }
            CommandFailure::TooLarge => return Ok(None),
            CommandFailure::SessionExpired { watermark_ms } => {
                core.transactions.sessions.renew(&name, watermark_ms, &*core.environment);
                LockFailure::Conflict
            }
            _ => LockFailure::Conflict,
        })
    }
}

struct AbortOnDrop<'a>(Option<&'a mut Coordinator>);

impl Drop for AbortOnDrop<'_> {
    fn drop(&mut self) {
        self.0.take().into_iter().for_each(Coordinator::abort);
    }
}

impl Drop for Coordinator {
    fn drop(&mut self) {
        self.abort();
    }
}

impl std::fmt::Debug for Coordinator {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Coordinator").field("conflicts", &self.conflicts).finish_non_exhaustive()
    }
}

/// Converts the error of a step that writes no rows, so that a timeout does not claim "maybe
/// committed".
pub(super) fn without_effect(error: RouteError) -> RouteError {
    match error {
        RouteError::Timeout { .. } => RouteError::Timeout { maybe_committed: false },
        error => error,
    }
}

fn too_large(bytes: usize, bytes_max: usize) -> RouteError {
    RouteError::TooLarge { bytes: bytes as u64, bytes_max: bytes_max as u64 }
}

pub(super) fn check_size(bytes: usize, bytes_max: usize) -> Result<(), RouteError> {
    if bytes > bytes_max { Err(too_large(bytes, bytes_max)) } else { Ok(()) }
}
