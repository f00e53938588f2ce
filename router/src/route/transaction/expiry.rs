//! The one time at which a transaction judges expiry.
//!
//! Locks stop writers, but not clocks, and a shard cannot show a row once it has expired. So the time lies at the end of
//! the transaction's reads or after it, and rows that expire by then are *hidden*: they count as absent although their
//! shards still return them. Times are in milliseconds, as shards report them.
//!
//! Invariants:
//!
//! * A transaction commits only if every row that it saw outlived its last lock and its last page. Otherwise it is *torn*.
//! * Others can see a row expire under a shared lock, and then read a key whose lock has a timestamp but is not applied yet.
//!   So the row's own shard must show it alive after all locks were granted.
//! * It commits only when its hidden rows have expired in their shards, so none of them reappears.
//!
//! What is absent: the requests, and the retries (`coordinator/settlement.rs`).

use crate::route::map::RangeMap;
use bytes::Bytes;
use flotilla_mutation::all::{Mutation, planted};
use flotilla_shard::{Entry, GroupId};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Times of two shards that differ by more than this are not compared. A transaction would otherwise hide the living rows of a
/// shard whose clock lags, and keep them from being renewed.
const CLOCK_SKEW_MAX: Duration = Duration::from_millis(50);

/// A row that has this much more time left than the transaction has taken has outlived its pages, without further proof.
const DISTANT: Duration = Duration::from_secs(10);

/// The times of one transaction.
#[derive(Debug, Default)]
pub(super) struct ExpiryWindow {
    /// How long after `start_ms` expiry is judged.
    margin_ms: u64,
    /// The end of the first round of locks.
    start_ms: Option<u64>,
    /// The latest time at which a shard has locked keys.
    locked_ms: u64,
    /// The transaction's age at its latest lock.
    locked_age: Duration,
    /// The earliest expiry of the rows that were not hidden.
    first_expiry_ms: Option<u64>,
    /// The latest expiry of the hidden rows.
    hidden_ms: u64,
    has_paged: bool,
    /// True if locks were granted since the shards of expiring rows were last asked for their times.
    has_new_locks: bool,
    shards: BTreeMap<Option<GroupId>, ShardTimes>,
}

#[derive(Debug, Default)]
struct ShardTimes {
    /// Added to the shard's times; zero unless they are beyond [`CLOCK_SKEW_MAX`].
    offset_ms: i64,
    /// A locked key, if a page was read after the shard's last lock. A page does not tell its time.
    paged: Option<Bytes>,
    /// The expiry and the key of the row that expires first, among those that are not hidden.
    first_seen: Option<(u64, Bytes)>,
    /// The expiry, without the offset, and the key of the hidden row that expires last.
    last_hidden: Option<(u64, Bytes)>,
}

fn group_of(map: &RangeMap, key: &[u8]) -> Option<GroupId> {
    map.lookup(key).map(|piece| piece.descriptor.group)
}

/// True if `entry` may expire within `time` after it was read.
pub(crate) fn expires_within(entry: &Entry, time: Duration) -> bool {
    entry.expires_at_ms.is_some()
        && entry.left_ms.is_none_or(|left_ms| Duration::from_millis(left_ms) <= time)
}

impl ExpiryWindow {
    pub(super) fn new(margin: Duration) -> ExpiryWindow {
        ExpiryWindow { margin_ms: margin.as_millis() as u64, ..ExpiryWindow::default() }
    }

    /// Notes that a shard has locked `key` at `now_ms`, when the transaction had this `age`.
    pub(super) fn note_lock(&mut self, map: &RangeMap, key: &[u8], now_ms: u64, age: Duration) {
        let offset_ms = if self.shards.is_empty() { 0 } else { self.offset_of(now_ms, age) };
        self.locked_age = age;
        let first = ShardTimes { offset_ms, ..ShardTimes::default() };
        let shard = self.shards.entry(group_of(map, key)).or_insert(first);
        shard.paged = None;
        self.locked_ms = self.locked_ms.max(now_ms.saturating_add_signed(shard.offset_ms));
    }

    /// The offset of a further shard, whose clock has shown `now_ms` at some time in the transaction's `age`.
    fn offset_of(&self, now_ms: u64, age: Duration) -> i64 {
        let passed_ms = age.saturating_sub(self.locked_age).as_millis() as u64;
        let offset_ms = self.locked_ms.saturating_add(passed_ms).wrapping_sub(now_ms).cast_signed();
        let is_comparable = Duration::from_millis(offset_ms.unsigned_abs()) <= age + CLOCK_SKEW_MAX;
        if is_comparable { 0 } else { offset_ms }
    }

    /// Notes the end of a round of locks. The first one fixes the time.
    pub(super) fn end_round(&mut self) {
        self.start_ms.get_or_insert(self.locked_ms);
        self.has_new_locks = true;
    }

    /// Notes that a page was read of a locked range that has `key`.
    pub(super) fn note_page(&mut self, map: &RangeMap, key: Bytes) {
        self.has_paged = true;
        let shard = self.shards.entry(group_of(map, &key)).or_default();
        shard.paged = Some(key);
    }

    /// Notes a row that a shard has returned. False if it is hidden, which none of the `fences` is.
    pub(super) fn admit(
        &mut self,
        map: &RangeMap,
        key: &Bytes,
        entry: &Entry,
        fences: &BTreeSet<Bytes>,
    ) -> bool {
        let expiry = entry.expires_at_ms.filter(|_| !planted(Mutation::JudgeExpiryPerRead));
        let Some(reported_ms) = expiry else { return true };
        let shard = self.shards.entry(group_of(map, key)).or_default();
        let at_ms = reported_ms.saturating_add_signed(shard.offset_ms);
        let is_there = at_ms > self.start_ms.unwrap_or(0).saturating_add(self.margin_ms)
            || fences.contains(key);
        if is_there {
            if shard.first_seen.as_ref().is_none_or(|(first_ms, _)| at_ms < *first_ms) {
                shard.first_seen = Some((at_ms, Bytes::copy_from_slice(key)));
            }
            self.first_expiry_ms = Some(self.first_expiry_ms.map_or(at_ms, |it| it.min(at_ms)));
        } else if !planted(Mutation::CommitBeforeExpiry) {
            self.hidden_ms = self.hidden_ms.max(at_ms);
            shard.last_hidden = shard.last_hidden.take().max(Some((reported_ms, key.clone())));
        }
        is_there
    }

    /// The keys that a transaction of this `age` must lock again: to learn how late its pages were and, if it `shares` locks,
    /// whether its rows have outlived the locking in other shards.
    pub(super) fn take_probes(&mut self, age: Duration, shares: bool) -> Vec<Bytes> {
        let is_exposed = std::mem::take(&mut self.has_new_locks) && shares && self.shards.len() > 1;
        let is_near = |at_ms: u64| {
            Duration::from_millis(at_ms.saturating_sub(self.locked_ms)) <= age + DISTANT
        };
        let probe = |shard: &ShardTimes| {
            let paged = shard.paged.clone().filter(|_| self.first_expiry_ms.is_some_and(is_near));
            let exposed =
                shard.first_seen.clone().filter(|(at_ms, _)| is_exposed && is_near(*at_ms));
            paged.or(exposed.map(|(_, key)| key))
        };
        self.shards.values().filter_map(probe).collect()
    }

    /// The time that every row must outlive which the transaction has seen: its last lock, and its hidden rows.
    fn end_ms(&self) -> u64 {
        self.locked_ms.max(self.hidden_ms)
    }

    /// True if a row that the transaction has seen expires too early.
    pub(super) fn is_torn(&self) -> bool {
        self.first_expiry_ms.is_some_and(|at_ms| at_ms <= self.end_ms())
    }

    /// How long until the shard of `key`, whose clock shows `now_ms`, can tell whether a row has expired too early.
    pub(super) fn lag(&self, map: &RangeMap, key: &[u8], now_ms: u64) -> Duration {
        let offset_ms = self.shards.get(&group_of(map, key)).map_or(0, |shard| shard.offset_ms);
        Duration::from_millis(self.end_ms().saturating_sub(now_ms.saturating_add_signed(offset_ms)))
    }

    /// The margin for the successor of a torn transaction. It locks all known keys in its first round, so it needs one only
    /// for pages, or if that has not helped before.
    pub(super) fn next_margin(&self, was_torn_before: bool) -> Duration {
        let took = Duration::from_millis(self.locked_ms - self.start_ms.unwrap_or(self.locked_ms));
        if self.has_paged || was_torn_before { took * 3 / 2 } else { Duration::ZERO }
    }

    /// For each shard with hidden rows, the expiry and the key of the last one.
    pub(super) fn take_hidden(&mut self) -> Vec<(u64, Bytes)> {
        self.shards.values_mut().filter_map(|shard| shard.last_hidden.take()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fences_and_guards_must_outlive_the_hidden_rows() {
        let window = |hidden_ms| ExpiryWindow {
            locked_ms: 9000,
            hidden_ms,
            first_expiry_ms: Some(9200),
            ..ExpiryWindow::default()
        };
        assert_eq!([0, 9199, 9200].map(|it| window(it).is_torn()), [false, false, true]);
        let lag = |hidden_ms, now_ms| {
            window(hidden_ms).lag(&RangeMap::default(), b"a", now_ms).as_millis()
        };
        assert_eq!([lag(0, 8970), lag(0, 9001), lag(9100, 9001)], [30, 0, 99]);
    }

    #[test]
    fn a_shard_whose_clock_lags_is_judged_by_that_clock() {
        let ms = Duration::from_millis;
        let window = ExpiryWindow { locked_ms: 9000, locked_age: ms(2), ..ExpiryWindow::default() };
        assert_eq!(window.offset_of(8990, ms(2)), 0, "the noise of two right clocks");
        assert_eq!(window.offset_of(8200, ms(2)), 800);
        assert_eq!(window.offset_of(8400, ms(202)), 800, "the time between two locks has passed");
    }
}
