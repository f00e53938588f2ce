//! Requests whose keys may lie in several shards.
//!
//! A range is read by key, not by shard: where one shard ends, the next key decides which shard follows. So
//! a concurrent split changes nothing. Each part is read at one applied index of its shard; the parts of
//! several shards are not one snapshot.
//!
//! Invariants:
//!
//! * The parts of a request for several keys, a count or a deletion run in parallel; results come in the
//!   order of the keys.
//! * A linearizable read of single keys never sees half of a transaction.
//! * A write that took effect in some shards only ends in [`RouteError::Partial`], never in an error that
//!   promises "no effect".
//!
//! What is absent: consistent snapshots of all shards (`backup::point`), and atomic writes
//! (`transaction`).

use crate::error::RouteError;
use crate::route::pending::Pending;
use crate::route::straddling::{CLOCK_JITTER, may_straddle, stamps};
use crate::router::Router;
use bytes::Bytes;
use flotilla_mutation::{Mutation, planted};
use flotilla_shard::{
    Answer, Consistency, Entry, FORMAT_19, FORMAT_21, GroupId, KeyRange, Operation, Step,
    StepOutcome, Write, WriteOutcome,
};
use futures_util::future::Either;
use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::sync::Arc;
use std::time::Instant;

/// Optimistic attempts of a multi-shard read before it takes locks.
const OPTIMISTIC_READS_MAX: u64 = 3;

/// Attempts that may straddle an expiry before the read takes locks. They are more, since no writer causes them.
const STRADDLING_READS_MAX: u64 = 8;

/// Limits and direction of one page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PageOptions {
    /// Maximum number of rows; 0 counts as 1.
    pub rows_max: u32,
    /// The page ends with the row at which keys and values reach this many bytes.
    pub bytes_max: u64,
    /// Read from the end of the range backwards.
    pub reverse: bool,
    /// Leave the values empty.
    pub keys_only: bool,
}

/// Rows from one part of a range, all of one shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Page {
    /// In key order, or in reverse order. May be empty while `rest` is not.
    pub rows: Vec<(Bytes, Entry)>,
    /// The part of the range that was not read yet; `None` at the end.
    pub rest: Option<KeyRange>,
}

impl Router {
    /// Reads the next rows of `range` from its first shard (its last if reversed).
    ///
    /// # Errors
    ///
    /// [`RouteError`]; reads have no effect.
    pub fn page(
        &self,
        range: KeyRange,
        options: PageOptions,
        deadline: Instant,
    ) -> impl Future<Output = Result<Page, RouteError>> + Send + 'static {
        self.page_with(range, options, Consistency::Linearizable, deadline)
    }

    /// As [`Router::page`], with the given `consistency`.
    ///
    /// # Errors
    ///
    /// As [`Router::page`].
    pub fn page_with(
        &self,
        range: KeyRange,
        options: PageOptions,
        consistency: Consistency,
        deadline: Instant,
    ) -> impl Future<Output = Result<Page, RouteError>> + Send + 'static {
        let router = self.clone();
        let mut started = router.start_page(&range, options, consistency, deadline);
        async move {
            loop {
                let Some((part, pending)) = started else {
                    return Ok(Page { rows: Vec::new(), rest: None });
                };
                match pending.await {
                    Ok(Answer::Page { rows, rest }) => {
                        let rest = remaining(&range, &part, rest, options.reverse);
                        return Ok(Page { rows, rest });
                    }
                    Ok(other) => unexpected(&other),
                    // The shard was split meanwhile.
                    Err(RouteError::CrossShard) => {
                        started = router.start_page(&range, options, consistency, deadline);
                    }
                    Err(error) => return Err(error),
                }
            }
        }
    }

    fn start_page(
        &self,
        range: &KeyRange,
        options: PageOptions,
        consistency: Consistency,
        deadline: Instant,
    ) -> Option<(KeyRange, Pending)> {
        let (part, page) = self.next_page(range, options)?;
        Some((part, self.start_read(page, consistency, deadline)))
    }

    /// The part of `range` in its next shard, and the read of a page there.
    pub(crate) fn next_page(
        &self,
        range: &KeyRange,
        options: PageOptions,
    ) -> Option<(KeyRange, Operation)> {
        let PageOptions { rows_max, bytes_max, reverse, keys_only } = options;
        let map = self.core.map.load();
        let part = if reverse { map.last_part(range) } else { map.first_part(range) }?;
        // A page without rows would make no progress.
        let (range, rows_max) = (part.clone(), rows_max.max(1));
        Some((part, Operation::Page { range, rows_max, bytes_max, reverse, keys_only }))
    }

    /// Counts the keys in `range`, over all shards; not one snapshot. From format 21 on a long count continues in
    /// slices, each of which gets as much time as the first has until `deadline`.
    ///
    /// # Errors
    ///
    /// [`RouteError`]; reads have no effect.
    pub fn count(
        &self,
        range: KeyRange,
        deadline: Instant,
    ) -> impl Future<Output = Result<u64, RouteError>> + Send + 'static {
        let timeout = deadline.saturating_duration_since(self.core.environment.now());
        let operation: fn(KeyRange) -> Operation = match self.core.cluster.has_format(FORMAT_21) {
            true => Operation::count_slice,
            false => |range| Operation::Count { range },
        };
        let (router, mut parts) =
            (self.clone(), self.fan_out_ranges(vec![range], operation, deadline));
        async move {
            let mut total = 0;
            loop {
                let mut left = Vec::new();
                for answer in parts.await? {
                    let Some((keys, rest)) = answer.as_counted() else { unexpected(&answer) };
                    total += keys;
                    left.extend(rest);
                }
                if left.is_empty() {
                    return Ok(total);
                }
                parts =
                    router.fan_out_ranges(left, operation, router.core.environment.now() + timeout);
            }
        }
    }

    /// Deletes all keys in `range`, shard by shard; not atomic over several shards.
    ///
    /// # Errors
    ///
    /// [`RouteError`]; [`RouteError::Partial`] if it took effect in some shards, and not or perhaps not in
    /// others.
    pub fn delete_range(
        &self,
        range: KeyRange,
        deadline: Instant,
    ) -> impl Future<Output = Result<(), RouteError>> + Send + 'static {
        let operation = |range| Operation::Write(Write::DeleteRange { range });
        let parts = self.fan_out_ranges(vec![range], operation, deadline);
        async move {
            for answer in parts.await? {
                match answer {
                    Answer::Written(WriteOutcome::RangeDeleted { .. }) => {}
                    other => unexpected(&other),
                }
            }
            Ok(())
        }
    }

    /// Reads the values of `keys`, in their order. The keys of one shard are read at one applied index, and of a
    /// write over several shards all or nothing is seen.
    ///
    /// # Errors
    ///
    /// [`RouteError`]; reads have no effect.
    pub fn get_many(
        &self,
        keys: Vec<Bytes>,
        deadline: Instant,
    ) -> impl Future<Output = Result<Vec<Option<Entry>>, RouteError>> + Send + 'static {
        self.get_many_with(keys, Consistency::Linearizable, deadline)
    }

    /// As [`Router::get_many`], with the given `consistency`.
    ///
    /// # Errors
    ///
    /// As [`Router::get_many`].
    pub fn get_many_with(
        &self,
        keys: Vec<Bytes>,
        consistency: Consistency,
        deadline: Instant,
    ) -> impl Future<Output = Result<Vec<Option<Entry>>, RouteError>> + Send + 'static {
        let operation = |keys| Operation::GetMany { keys };
        match consistency {
            Consistency::Linearizable => {
                Either::Left(self.read_whole(keys, operation, u64::MAX, false, deadline))
            }
            _ => Either::Right(self.read_keys(keys, operation, consistency, deadline)),
        }
    }

    /// As [`Router::get_many`], but the values of no shard may have more than `bytes_max` bytes together. With
    /// `keys_only` they are left empty, and count nothing.
    ///
    /// Leaders of earlier releases ignore both.
    ///
    /// # Errors
    ///
    /// [`RouteError::TooLarge`] beyond the limit, and as [`Router::get_many`].
    pub fn get_within(
        &self,
        keys: Vec<Bytes>,
        bytes_max: u64,
        keys_only: bool,
        deadline: Instant,
    ) -> impl Future<Output = Result<Vec<Option<Entry>>, RouteError>> + Send + 'static {
        let operation = move |keys| Operation::GetWithin { keys, bytes_max, keys_only };
        self.read_whole(keys, operation, bytes_max, keys_only, deadline)
    }

    /// Reads `keys` with `operation` if they all lie in one shard, and still do when that shard
    /// responds. Otherwise falls back to [`Router::read_together`].
    fn read_whole(
        &self,
        keys: Vec<Bytes>,
        operation: impl Fn(Vec<Bytes>) -> Operation + Send + 'static,
        bytes_max: u64,
        keys_only: bool,
        deadline: Instant,
    ) -> impl Future<Output = Result<Vec<Option<Entry>>, RouteError>> + Send + 'static {
        if !self.is_in_one_shard(&keys) {
            return Either::Left(self.read_together(keys, bytes_max, keys_only, deadline));
        }
        let (router, keys): (_, Arc<[Bytes]>) = (self.clone(), keys.into());
        let parts = self.fan_out_keys(keys.clone(), operation, Consistency::Linearizable, deadline);
        Either::Right(async move {
            match parts.await? {
                parts if parts.len() <= 1 => Ok(in_order(parts, keys.len())),
                _ => {
                    Box::pin(router.read_together(keys.to_vec(), bytes_max, keys_only, deadline))
                        .await
                }
            }
        })
    }

    /// True if the map has one shard for all `keys`.
    pub fn is_in_one_shard<'a>(&self, keys: impl IntoIterator<Item = &'a Bytes>) -> bool {
        let (map, mut keys) = (self.core.map.load(), keys.into_iter());
        let Some(first) = keys.next() else { return true };
        map.lookup(first).is_some_and(|piece| keys.all(|key| piece.range.contains(key)))
    }

    /// Reads keys of several shards optimistically, and retries until their
    /// [`Marks`](flotilla_shard::Marks) show that no transaction interfered. After repeated
    /// interference it locks the keys.
    fn read_together(
        &self,
        keys: Vec<Bytes>,
        bytes_max: u64,
        keys_only: bool,
        deadline: Instant,
    ) -> impl Future<Output = Result<Vec<Option<Entry>>, RouteError>> + Send + 'static {
        let (router, keys): (_, Arc<[Bytes]>) = (self.clone(), keys.into());
        let mut begun = self.core.environment.now();
        let mut read = self.read_optimistically(keys.clone(), bytes_max, keys_only, deadline);
        async move {
            let (mut torn, mut straddling, mut earlier) = (0, 0, None);
            let mut can_lock = router.core.cluster.has_format(FORMAT_19);
            loop {
                if let Some(values) = read.await? {
                    let took = router.core.environment.now() - begun;
                    if !can_lock || !may_straddle(&values, earlier.as_ref(), took) {
                        return Ok(values);
                    }
                    (straddling, earlier) = (straddling + 1, Some(stamps(&values)));
                    drop(values);
                    let expired = router.core.environment.after(CLOCK_JITTER);
                    expired.await.map_err(|_| RouteError::Shutdown)?;
                } else {
                    torn += 1;
                }
                if (torn == OPTIMISTIC_READS_MAX || straddling == STRADDLING_READS_MAX)
                    && std::mem::take(&mut can_lock)
                    && let Some(values) = router.read_locked(&keys, deadline).await?
                {
                    return Ok(values);
                }
                begun = router.core.environment.now();
                read = router.read_optimistically(keys.clone(), bytes_max, keys_only, deadline);
            }
        }
    }

    /// One optimistic read of `keys`. `None` if the values may include only part of a transaction.
    fn read_optimistically(
        &self,
        keys: Arc<[Bytes]>,
        bytes_max: u64,
        keys_only: bool,
        deadline: Instant,
    ) -> impl Future<Output = Result<Option<Vec<Option<Entry>>>, RouteError>> + Send + use<> {
        let (core, map) = (self.core.clone(), self.map());
        let groups = keys.iter().filter_map(|key| Some(map.lookup(key)?.descriptor.group));
        let groups: BTreeSet<GroupId> = groups.collect();
        let versions = core.transactions.versions.lock();
        let before: BTreeMap<GroupId, u64> =
            groups.into_iter().filter_map(|group| Some((group, *versions.get(&group)?))).collect();
        drop(versions);
        let operation = move |keys| Operation::GetMarked { keys, bytes_max, keys_only };
        let parts = self.fan_out_keys(keys.clone(), operation, Consistency::Linearizable, deadline);
        async move {
            let (parts, mut is_whole) = (parts.await?, true);
            let mut versions = core.transactions.versions.lock();
            for (_, answer) in &parts {
                let Answer::Marked { marks, .. } = answer else { continue };
                is_whole &= marks.written_at <= before.get(&marks.group).copied().unwrap_or(0);
                let known = versions.entry(marks.group).or_default();
                *known = marks.version.max(*known);
            }
            drop(versions);
            Ok((is_whole || planted(Mutation::IgnoreMarks)).then(|| in_order(parts, keys.len())))
        }
    }

    /// Reads `keys` under transaction locks. `None` if that is not possible, for example because
    /// the values are too large.
    async fn read_locked(
        &self,
        keys: &[Bytes],
        deadline: Instant,
    ) -> Result<Option<Vec<Option<Entry>>>, RouteError> {
        let steps = keys.iter().map(|key| Step::Get { key: key.clone() }).collect();
        let reads = Operation::Write(Write::Atomic { guards: Vec::new(), steps });
        let value = |outcome| match outcome {
            StepOutcome::Value(entry) => entry,
            StepOutcome::Written(_) => unreachable!("the router has checked the types"),
        };
        match self.start(reads, deadline).await {
            Ok(Answer::Written(WriteOutcome::Atomic { outcomes, .. })) => {
                Ok(outcomes.map(|all| all.into_iter().map(value).collect()))
            }
            Ok(_) | Err(RouteError::TooLarge { .. } | RouteError::CrossShard) => Ok(None),
            Err(RouteError::Timeout { .. }) => Err(RouteError::Timeout { maybe_committed: false }),
            Err(error) => Err(error),
        }
    }

    /// Reads the versions of `keys`, by which a transaction detects changes. The entries may lack their
    /// values.
    ///
    /// `None`: the key was absent, and the leader of its shard runs an older release. Then a key that is
    /// created and deleted again goes unnoticed.
    ///
    /// # Errors
    ///
    /// [`RouteError`]; reads have no effect.
    pub fn watch(
        &self,
        keys: Vec<Bytes>,
        deadline: Instant,
    ) -> impl Future<Output = Result<Vec<Option<Entry>>, RouteError>> + Send + 'static {
        let operation = |keys| Operation::Watch { keys };
        self.read_keys(keys, operation, Consistency::Linearizable, deadline)
    }

    fn read_keys(
        &self,
        keys: Vec<Bytes>,
        operation: impl Fn(Vec<Bytes>) -> Operation + Send + 'static,
        consistency: Consistency,
        deadline: Instant,
    ) -> impl Future<Output = Result<Vec<Option<Entry>>, RouteError>> + Send + 'static {
        let keys: Arc<[Bytes]> = keys.into();
        let parts = self.fan_out_keys(keys.clone(), operation, consistency, deadline);
        async move { Ok(in_order(parts.await?, keys.len())) }
    }

    /// Deletes `keys` and returns the number of those that existed; a key listed twice counts once. Atomic
    /// within each shard, not over several.
    ///
    /// # Errors
    ///
    /// [`RouteError`]; [`RouteError::Partial`] if it took effect in some shards, and not or perhaps not in
    /// others.
    pub fn delete_many(
        &self,
        keys: Vec<Bytes>,
        deadline: Instant,
    ) -> impl Future<Output = Result<u64, RouteError>> + Send + 'static {
        let operation = |keys| Operation::Write(Write::Delete { keys });
        let current = Consistency::Linearizable;
        let parts = self.fan_out_keys(keys.into(), operation, current, deadline);
        async move {
            let mut total = 0;
            for (_, answer) in parts.await? {
                match answer {
                    Answer::Written(WriteOutcome::Deleted { count, .. }) => total += count,
                    other => unexpected(&other),
                }
            }
            Ok(total)
        }
    }

    /// Runs an operation on all shards of `ranges` in parallel.
    fn fan_out_ranges(
        &self,
        ranges: Vec<KeyRange>,
        operation: fn(KeyRange) -> Operation,
        deadline: Instant,
    ) -> impl Future<Output = Result<Vec<Answer>, RouteError>> + Send + use<> {
        let router = self.clone();
        let cut = move |ranges: &[KeyRange]| -> Vec<(KeyRange, Pending)> {
            let map = router.map();
            let parts: Vec<KeyRange> = ranges.iter().flat_map(|range| map.split(range)).collect();
            let operations = parts.iter().cloned().map(operation).collect();
            parts.into_iter().zip(router.start_all(operations, deadline)).collect()
        };
        let started = cut(&ranges);
        async move { Ok(gather(started, cut).await?.into_iter().map(|(_, answer)| answer).collect()) }
    }

    /// Runs an operation on all shards of `keys` in parallel; each answer comes with the indexes of its
    /// keys.
    fn fan_out_keys<F: Fn(Vec<Bytes>) -> Operation + Send + 'static>(
        &self,
        keys: Arc<[Bytes]>,
        operation: F,
        consistency: Consistency,
        deadline: Instant,
    ) -> impl Future<Output = Result<Vec<(Vec<usize>, Answer)>, RouteError>> + Send + use<F> {
        let router = self.clone();
        let all: Vec<usize> = (0..keys.len()).collect();
        let cut = move |parts: &[Vec<usize>]| -> Vec<(Vec<usize>, Pending)> {
            let map = router.map();
            let parts: Vec<Vec<usize>> =
                parts.iter().flat_map(|part| map.group_keys(&keys, part)).collect();
            let operations = parts
                .iter()
                .map(|part| operation(part.iter().map(|index| keys[*index].clone()).collect()))
                .collect();
            let started = router.start_all_with(operations, consistency, deadline);
            parts.into_iter().zip(started).collect()
        };
        let started = cut(&[all]);
        gather(started, cut)
    }
}

/// The values of `count` keys, from the answers of their shards.
fn in_order(parts: Vec<(Vec<usize>, Answer)>, count: usize) -> Vec<Option<Entry>> {
    let mut values = vec![None; count];
    for (indexes, answer) in parts {
        let (Answer::Values(found) | Answer::Marked { values: found, .. }) = answer else {
            unexpected(&answer)
        };
        assert_eq!(found.len(), indexes.len(), "a shard returns one value per key");
        for (index, value) in indexes.into_iter().zip(found) {
            values[index] = value;
        }
    }
    values
}

/// Awaits all parts. A part whose shard was split meanwhile is divided again and repeated.
///
/// All parts are awaited even after a failure, because their results decide which error is returned.
pub(crate) async fn gather<P: Send>(
    mut started: Vec<(P, Pending)>,
    cut: impl Fn(&[P]) -> Vec<(P, Pending)> + Send,
) -> Result<Vec<(P, Answer)>, RouteError> {
    let mut answers = Vec::with_capacity(started.len());
    let mut failure: Option<RouteError> = None;
    while !started.is_empty() {
        let mut again = Vec::new();
        let (parts, pendings): (Vec<P>, Vec<Pending>) =
            std::mem::take(&mut started).into_iter().unzip();
        let results = futures_util::future::join_all(pendings).await;
        for (part, result) in parts.into_iter().zip(results) {
            let result = match result {
                Ok(Answer::Written(WriteOutcome::Failed(failure))) => {
                    Err(RouteError::Corrupt(failure.to_string()))
                }
                result => result,
            };
            match result {
                Ok(answer) => answers.push((part, answer)),
                Err(RouteError::CrossShard) => again.push(part),
                // An error of a part that may have taken effect takes precedence.
                Err(error) => {
                    if failure.as_ref().is_none_or(|known| !known.maybe_committed()) {
                        failure = Some(error);
                    }
                }
            }
        }
        if failure.is_none() && !again.is_empty() {
            started = cut(&again);
        }
    }
    let Some(cause) = failure else { return Ok(answers) };
    let wrote = answers.iter().any(|(_, answer)| matches!(answer, Answer::Written(_)));
    Err(if wrote { RouteError::Partial { cause: Box::new(cause) } } else { cause })
}

/// The part of `range` that is left after `part` was read up to `rest`.
pub(crate) fn remaining(
    range: &KeyRange,
    part: &KeyRange,
    rest: Option<KeyRange>,
    reverse: bool,
) -> Option<KeyRange> {
    let left = if reverse {
        let end = match rest {
            Some(rest) => rest.end,
            None => Some(part.start.clone()),
        };
        KeyRange { start: range.start.clone(), end }
    } else {
        let start = match rest {
            Some(rest) => rest.start,
            None => part.end.clone()?,
        };
        KeyRange { start, end: range.end.clone() }
    };
    (!left.is_empty()).then_some(left)
}

/// Panics: the answer's type does not match the operation, which is a bug in the shard.
pub(crate) fn unexpected(answer: &Answer) -> ! {
    panic!("the answer's type does not match the operation: {answer:?}")
}
