//! Commits a transaction that has read without locks, if all that it has read still holds.
//!
//! | the transaction | is validated by |
//! | --- | --- |
//! | only read one key or one page | nothing: that read was linearizable |
//! | only read keys that exist, or lie in one shard | reading their versions again |
//! | only read | comparing with a read point |
//! | writes, and read single keys | the guards of one atomic write |
//! | writes under fences, and read single keys, all in one shard | the conditions of one batch |
//! | writes, and read ranges or has fences in other shards | comparing under locks |
//! | spans shards, and a row that it read may expire meanwhile | comparing under locks, which judges expiry at one time |
//!
//! Invariant: a transaction commits only if, at one moment, every key that it read has the version
//! that it saw, and every span has exactly the rows that it saw. Its writes take effect at that moment.
//!
//! What is absent: reading, and buffering the writes (the engine's transactions).

use super::expiry::expires_within;
use super::footprint::Sharing;
use super::{Coordinator, Footprint};
use crate::error::RouteError;
use crate::route::pending::Pending;
use crate::route::read_point::{ReadPointError, by_shard};
use crate::route::scan::{Page, PageOptions, unexpected};
use crate::router::Router;
use bytes::Bytes;
use flotilla_mutation::{Mutation, planted};
use flotilla_shard::machine::ATOMIC_BYTES_MAX;
use flotilla_shard::pages::{alias, into_unaliased};
use flotilla_shard::{
    Answer, BatchChange, CommandFailure, Condition, Entry, Expect, Expiry, FORMAT_19, FORMAT_20,
    Guard, KeyRange, Kind, NewRow, Operation, Requirement, Step, Write, WriteOutcome,
};
use futures_util::future::try_join_all;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

/// A row that expires this soon after a read point may have expired by the time of another shard of that point.
const EXPIRY_NEAR: Duration = Duration::from_secs(1);

/// How a span is read again.
const LISTING: PageOptions =
    PageOptions { rows_max: 4096, bytes_max: 1 << 20, reverse: false, keys_only: true };

/// The number of spans that are read again concurrently.
const SPANS_AT_ONCE: usize = 16;

/// What a transaction has read. Keys are those of clients, not their aliases.
#[derive(Clone, Debug, Default)]
pub struct ReadSet {
    /// The version of each key; 0 if it was absent.
    keys: BTreeMap<Bytes, u64>,
    /// Those of `keys` that expire, by their times.
    expiring: BTreeSet<(u64, Bytes)>,
    spans: BTreeSet<Span>,
    /// Keys that must have these values at the commit, whatever their versions are.
    fences: BTreeSet<(Bytes, Bytes)>,
    salt: u64,
}

/// A range that was read completely.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Span {
    start: Bytes,
    end: Option<Bytes>,
    /// The sum of the hashes of its keys with their versions. It takes the place of the rows, so that
    /// a transaction may scan more than fits into memory.
    digest: u64,
}

/// The outcome of [`Router::commit_optimistic`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Commit {
    /// The reads were valid, and the rows were written with this version; `None` if there were none.
    Done(Option<u64>),
    /// Something that was read has changed. Without effect.
    Conflict,
    /// The fence with this key does not hold. Without effect.
    Fenced(Bytes),
}

impl ReadSet {
    /// An empty set. `salt` must be random, so that nobody can choose rows whose digests collide.
    pub fn new(salt: u64) -> ReadSet {
        ReadSet { salt, ..ReadSet::default() }
    }

    /// Records that `key` had this entry. The caller must not read the key again.
    pub fn add_key(&mut self, key: Bytes, entry: Option<&Entry>) {
        if let Some(at_ms) = entry.and_then(|entry| entry.expires_at_ms) {
            self.expiring.insert((at_ms, key.clone()));
        }
        self.keys.entry(key).or_insert(version_of(entry));
    }

    /// Records that `range` had exactly those of `rows` that lie in it. They must be of one page.
    pub fn add_span(&mut self, range: KeyRange, rows: &[(Bytes, Entry)]) {
        if !range.is_empty() && !planted(Mutation::IgnoreReadSpans) {
            let digest = self.digest(&range, rows);
            // A bound may be a slice of a response, and would keep all its rows in memory.
            let copy = |bound: Bytes| Bytes::copy_from_slice(&bound);
            self.spans.insert(Span { start: copy(range.start), end: range.end.map(copy), digest });
        }
    }

    /// Requires that `key` has `value` at the commit.
    pub fn add_fence(&mut self, key: Bytes, value: Bytes) {
        self.fences.insert((key, value));
    }

    /// True if a fence was added.
    pub fn has_fences(&self) -> bool {
        !self.fences.is_empty()
    }

    fn digest(&self, range: &KeyRange, rows: &[(Bytes, Entry)]) -> u64 {
        let inside = rows.iter().filter(|(key, _)| range.encloses(key));
        let hasher = BuildHasherDefault::<DefaultHasher>::default();
        inside
            .map(|(key, it)| hasher.hash_one((self.salt, key, it.version)))
            .fold(0, u64::wrapping_add)
    }

    fn aliases(&self) -> Vec<Bytes> {
        self.keys.keys().cloned().map(alias).collect()
    }

    fn ranges(&self) -> Vec<KeyRange> {
        KeyRange::joined(&self.spans.iter().map(Span::range).collect::<Vec<_>>())
    }

    fn guards(&self, rows: &[NewRow]) -> Vec<Guard> {
        let guard =
            |(key, version): (&Bytes, &u64)| Guard { key: alias(key.clone()), version: *version };
        let counts = |guard: &Guard| {
            !planted(Mutation::IgnoreReadKeys) || rows.iter().any(|row| row.key == guard.key)
        };
        self.keys.iter().map(guard).filter(counts).collect()
    }

    /// The keys that a commit of `rows` must lock, besides what was read.
    fn commit_footprint(&self, rows: &[NewRow]) -> Footprint {
        let keys = rows.iter().map(|row| row.key.clone()).collect();
        let reads = self.fences.iter().map(|(key, _)| alias(key.clone())).collect();
        Footprint { keys, reads, ..Footprint::default() }
    }

    fn has_versions_of(&self, found: &[Option<Entry>]) -> bool {
        found.iter().map(|entry| version_of(entry.as_ref())).eq(self.keys.values().copied())
    }

    /// True if the pages that `read` returns have the rows of `spans`.
    async fn spans_hold<E, F: Future<Output = Result<Page, E>>>(
        &self,
        spans: &[Span],
        read: impl Fn(KeyRange) -> F,
    ) -> Result<bool, E> {
        let (mut checks, read) = (Vec::new(), &read);
        for span in spans {
            checks.push(async move {
                let (mut digest, mut rest) = (0_u64, Some(span.range()));
                while let Some(range) = rest {
                    let page = read(range.clone()).await?;
                    digest = digest.wrapping_add(self.digest(&range, &page.rows));
                    rest = page.rest;
                }
                Ok::<bool, E>(digest == span.digest)
            });
        }
        Ok(!try_join_all(checks).await?.contains(&false))
    }
}

impl Span {
    fn range(&self) -> KeyRange {
        KeyRange { start: self.start.clone(), end: self.end.clone() }
    }
}

fn version_of(entry: Option<&Entry>) -> u64 {
    entry.map_or(0, |entry| entry.version)
}

impl Router {
    /// Writes `rows`, which have aliased keys in key order, if `reads` still hold.
    ///
    /// # Errors
    ///
    /// [`RouteError`], which says whether the rows may have been written.
    pub async fn commit_optimistic(
        &self,
        reads: &ReadSet,
        rows: Vec<NewRow>,
        deadline: Instant,
    ) -> Result<Commit, RouteError> {
        if rows.is_empty() && reads.fences.is_empty() {
            if reads.keys.len() + reads.spans.len() < 2 || planted(Mutation::TrustTornReads) {
                return Ok(Commit::Done(None));
            }
            // The futures are boxed, so that the one of the cheapest commit stays small.
            if let Some(hold) = Box::pin(self.validate(reads, deadline)).await? {
                return Ok(if hold { Commit::Done(None) } else { Commit::Conflict });
            }
        }
        // Only a commit under locks can write the head of a collection, as a change of its expiry does.
        let are_strings = rows.iter().all(|row| row.kind == Kind::String);
        if are_strings && let Some(requirements) = self.fenced_requirements(reads, &rows) {
            return Box::pin(self.commit_conditional(reads, requirements, rows, deadline)).await;
        }
        // Each shard checks its guards at a time of its own.
        let may_tear = !reads.expiring.is_empty()
            && self.core.cluster.has_format(FORMAT_19)
            && !self.is_in_one_shard(reads.aliases().iter().chain(rows.iter().map(|row| &row.key)));
        match reads.spans.is_empty() && reads.fences.is_empty() && are_strings && !may_tear {
            true => Box::pin(self.commit_guarded(reads, rows, deadline)).await,
            false => Box::pin(self.commit_locked(reads, rows, deadline)).await,
        }
    }

    /// Whether `reads` hold at one moment; `None` if only locks can tell.
    async fn validate(
        &self,
        reads: &ReadSet,
        deadline: Instant,
    ) -> Result<Option<bool>, RouteError> {
        // A key with the same version on a second read was unchanged in between. An absent key may
        // have been written and deleted again, so it must be read together with all others.
        let (keys, all_exist) = (reads.aliases(), reads.keys.values().all(|it| *it > 0));
        if reads.spans.is_empty() && (all_exist || self.is_in_one_shard(&keys)) {
            let found = self.get_within(keys.clone(), u64::MAX, true, deadline).await?;
            if all_exist || self.is_in_one_shard(&keys) {
                return Ok(Some(reads.has_versions_of(&found)));
            }
        }
        if !self.core.cluster.has_format(FORMAT_20) {
            return Ok(None);
        }
        // A node that is short of memory or disk space refuses read points, but grants locks.
        let now = self.core.environment.now();
        let halfway = now + deadline.saturating_duration_since(now) / 2;
        Ok(self.compare_with_read_point(reads, halfway).await.ok().flatten())
    }

    /// `None` if the point has several shards, and a row that is about to expire: another shard may be past that time.
    async fn compare_with_read_point(
        &self,
        reads: &ReadSet,
        deadline: Instant,
    ) -> Result<Option<bool>, ReadPointError> {
        let mut ranges = reads.ranges();
        ranges.extend(reads.keys.keys().map(KeyRange::only));
        let (ranges, begun) = (KeyRange::joined(&ranges), self.core.environment.now());
        let point = &self.read_point(ranges.clone(), deadline).await?;
        let spread = self.core.environment.now() - begun + EXPIRY_NEAR;
        let is_expiring = &AtomicBool::new(false);
        let note =
            move |entry: &Entry| _ = is_expiring.fetch_or(expires_within(entry, spread), Relaxed);
        let read = |range: KeyRange| async move {
            let page = point.page(range, LISTING, deadline).await;
            page.inspect(|page| page.rows.iter().for_each(|(_, entry)| note(entry)))
        };
        let spans: Vec<Span> = reads.spans.iter().cloned().collect();
        for spans in spans.chunks(SPANS_AT_ONCE) {
            if !reads.spans_hold(spans, read).await? {
                return Ok(Some(false));
            }
        }
        let found = point.get_versions(reads.aliases(), deadline).await?;
        found.iter().flatten().for_each(note);
        let hold = reads.has_versions_of(&found);
        let may_tear =
            hold && is_expiring.load(Relaxed) && by_shard(&self.map(), &ranges).len() > 1;
        Ok((!may_tear).then_some(hold))
    }

    async fn commit_guarded(
        &self,
        reads: &ReadSet,
        rows: Vec<NewRow>,
        deadline: Instant,
    ) -> Result<Commit, RouteError> {
        let (guards, writes) = (reads.guards(&rows), !rows.is_empty());
        let write = Operation::Write(Write::Atomic { guards, steps: steps_of(rows) });
        let mut pending =
            Pending::new(self.core.clone(), write, deadline, self.core.environment.now());
        pending.has_lasting_guards = reads.expiring.is_empty();
        match pending.await? {
            Answer::Written(WriteOutcome::Atomic { version, outcomes }) => Ok(match outcomes {
                Some(_) => Commit::Done(writes.then_some(version)),
                None => Commit::Conflict,
            }),
            Answer::Written(WriteOutcome::Failed(failure)) => Err(error_of(&failure, writes)),
            other => unexpected(&other),
        }
    }

    /// The reads and fences as conditions of a batch; `None` without fences, or if no batch in one shard can check them.
    fn fenced_requirements(&self, reads: &ReadSet, rows: &[NewRow]) -> Option<Vec<Requirement>> {
        // A batch reports only the key of an unmet condition, which must tell a conflict from a lost lock.
        let is_ambiguous = reads.fences.iter().any(|(key, _)| reads.keys.contains_key(key));
        if !reads.has_fences() || !reads.spans.is_empty() || rows.is_empty() || is_ambiguous {
            return None;
        }
        let versions = reads.guards(rows).into_iter().map(|Guard { key, version }| {
            (key, if version == 0 { Expect::Absent } else { Expect::Version(version) })
        });
        let fences = reads.fences.iter().cloned().map(|(key, it)| (alias(key), Expect::Value(it)));
        let all: Vec<_> =
            versions.chain(fences).map(|(key, it)| Requirement { key, expect: Some(it) }).collect();
        let keys = all.iter().map(|it| &it.key).chain(rows.iter().map(|row| &row.key));
        self.is_in_one_shard(keys).then_some(all)
    }

    async fn commit_conditional(
        &self,
        reads: &ReadSet,
        requirements: Vec<Requirement>,
        rows: Vec<NewRow>,
        deadline: Instant,
    ) -> Result<Commit, RouteError> {
        let write = Operation::Write(Write::Conditional { requirements, rows });
        match self.start(write, deadline).await? {
            Answer::Written(WriteOutcome::Batch { version, .. }) => Ok(Commit::Done(Some(version))),
            Answer::Written(WriteOutcome::Unmet { key }) => {
                let key = into_unaliased(key);
                Ok(if reads.keys.contains_key(&key) {
                    Commit::Conflict
                } else {
                    Commit::Fenced(key)
                })
            }
            Answer::Written(WriteOutcome::Failed(failure)) => Err(error_of(&failure, true)),
            other => unexpected(&other),
        }
    }

    async fn commit_locked(
        &self,
        reads: &ReadSet,
        rows: Vec<NewRow>,
        deadline: Instant,
    ) -> Result<Commit, RouteError> {
        let (guards, ranges) = (reads.guards(&rows), reads.ranges());
        let mut footprint = Footprint { guards, ranges, ..reads.commit_footprint(&rows) };
        // A guard does not tell when its row expires, so the first one to expire in each shard is read.
        let (map, mut shards) = (self.core.map.load_full(), BTreeSet::new());
        for (_, key) in &reads.expiring {
            let key = alias(key.clone());
            if shards.insert(map.lookup(&key).map(|piece| piece.descriptor.group)) {
                footprint.reads.insert(key);
            }
        }
        let stores = rows.iter().any(|row| row.value.is_some());
        // Transactions that write into the same span conflict anyway, and had better queue for it.
        let is_written =
            |range: &KeyRange| footprint.keys.range::<[u8], _>(range.bounds()).next().is_some();
        let sharing = match footprint.ranges.iter().any(is_written) {
            true => Sharing::Keys,
            false => Sharing::KeysAndRanges,
        };
        let mut locks = self.coordinate_with(footprint, sharing, stores, deadline).await?;
        let spans: Vec<Span> = reads.spans.iter().cloned().collect();
        loop {
            locks.lock().await?;
            if !locks.guards_hold() {
                return Ok(Commit::Conflict);
            }
            for spans in spans.chunks(SPANS_AT_ONCE) {
                locks.renew();
                let locks = &locks;
                let read = |range: KeyRange| async move { locks.page(&range, LISTING).await };
                if !reads.spans_hold(spans, read).await? {
                    return Ok(Commit::Conflict);
                }
            }
            // Locks that have lapsed prove no change, so the comparison is only repeated.
            if let Some(commit) = locks.commit_fenced(reads, rows.clone()).await? {
                return Ok(commit);
            }
        }
    }
}

impl Coordinator {
    /// As [`Coordinator::commit`], if the fences of `reads` hold. All else in `reads` must be locked
    /// and valid. `None` if the transaction has aborted.
    ///
    /// # Errors
    ///
    /// As [`Coordinator::commit`].
    pub async fn commit_fenced(
        &mut self,
        reads: &ReadSet,
        rows: Vec<NewRow>,
    ) -> Result<Option<Commit>, RouteError> {
        let footprint = reads.commit_footprint(&rows);
        self.fences.clone_from(&footprint.reads);
        self.extend(footprint).await?;
        self.settle_expiry().await?;
        let Some(locked) = self.rows() else { return Ok(None) };
        for (key, value) in &reads.fences {
            let found = locked.rows[&alias(key.clone())].as_ref();
            if !found.is_some_and(|it| it.kind == Kind::String && it.value == *value) {
                return Ok(Some(Commit::Fenced(key.clone())));
            }
        }
        let version = (!rows.is_empty()).then_some(locked.version);
        Ok(self.commit(rows).await?.then_some(Commit::Done(version)))
    }
}

/// The error of a commit that its shard could not carry out. `writes` is true if it has rows.
fn error_of(failure: &CommandFailure, writes: bool) -> RouteError {
    match failure {
        CommandFailure::RowDamaged => RouteError::Corrupt(failure.to_string()),
        CommandFailure::TooLarge => {
            let bytes_max = ATOMIC_BYTES_MAX;
            RouteError::TooLarge { bytes: bytes_max + 1, bytes_max }
        }
        // The shard no longer knows the result of an earlier attempt.
        _ => RouteError::Timeout { maybe_committed: writes },
    }
}

/// The steps of an atomic write that stores `rows`.
fn steps_of(rows: Vec<NewRow>) -> Vec<Step> {
    let (mut writes, mut changes) = (Vec::new(), Vec::new());
    for NewRow { key, value, expiry, .. } in rows {
        match value {
            None => changes.push(BatchChange::Delete { key }),
            Some(value) if expiry == Expiry::Never => changes.push(BatchChange::Put { key, value }),
            Some(value) => {
                let (condition, return_previous) = (Condition::Always, false);
                writes.push(Write::Put { key, value, condition, return_previous, expiry });
            }
        }
    }
    if !changes.is_empty() {
        writes.push(Write::Batch { changes, if_all_absent: false });
    }
    writes.into_iter().map(Step::Write).collect()
}
