//! Finds the expired rows of a shard, in passes of short turns. No view or file is held between two turns.
//!
//! A pass walks through the memtables in key order, and meanwhile reads the [due sections](super::due_sections) of table
//! files. If the shard has tables in redb, which record no expiries, the walk reads all its rows instead.
//!
//! Invariant: a pass reports a time that is not after the expiry of any row that has existed throughout the pass. Its
//! last turn takes the times of all sections, so rows may be flushed and merged meanwhile.

use std::sync::Arc;

use bytes::Bytes;
use flotilla_mutation::all::{Mutation, planted};
use parking_lot::Mutex;

use super::due_sections::DueSections;
use super::keys_cursor::KeysCursor;
use super::view::View;
use crate::range::KeyRange;
use crate::store::error::StoreError;
use crate::store::row::Row;

/// A turn ends once the keys that it has found have this many bytes.
const KEY_BYTES_MAX: usize = 256 << 10;

/// A pass ends at most this long after its walk, so that the next one sees what has expired since. No progress is lost.
const SECTIONS_MS_MAX: u64 = 10_000;

/// Each expired byte pays for reading so many.
const BYTES_PER_EXPIRED: u64 = 8;

/// The state of one shard's search. Clones share it, and a running turn blocks all other calls.
#[derive(Clone, Default)]
pub struct ExpirySearch(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    sections: DueSections,
    /// When the walk last advanced. Sections that are due later wait for the next pass, so that this one ends.
    walked_at_ms: u64,
    has_skipped_files: bool,
    turn_bytes: u64,
    report: SearchReport,
}

/// What a turn has cost and learnt.
#[derive(Clone, Copy, Debug, Default)]
pub struct SearchReport {
    /// The size of all entries that it has read.
    pub passed_bytes: u64,
    /// What removing its keys frees.
    pub expired_bytes: u64,
    /// The earliest expiry of rows that may remain; 0 if some could not be read.
    pub earliest_ms: Option<u64>,
}

impl SearchReport {
    /// How much reading the expired rows justify.
    pub fn paid_bytes(&self) -> u64 {
        self.expired_bytes.saturating_mul(BYTES_PER_EXPIRED)
    }
}

/// The limits and findings of one turn.
#[derive(Clone)]
pub(super) struct Turn {
    pub(super) now_ms: u64,
    pub(super) bytes_max: u64,
    pub(super) report: SearchReport,
    rows_max: usize,
    keys: Vec<Bytes>,
    key_bytes: usize,
    paged_bytes: fn(&Row) -> u64,
}

impl Turn {
    pub(super) fn note(&mut self, at_ms: Option<u64>) {
        self.report.earliest_ms = at_ms.into_iter().chain(self.report.earliest_ms).min();
    }

    pub(super) fn add(&mut self, key: Bytes, row: &Row) {
        let bytes = (key.len() + row.value.len()) as u64 + crate::store::row::EXPIRING_HEADER_BYTES;
        self.report.expired_bytes += bytes + (self.paged_bytes)(row);
        self.key_bytes += key.len();
        self.keys.push(key);
    }

    pub(super) fn is_full(&self) -> bool {
        self.keys.len() >= self.rows_max || self.key_bytes >= KEY_BYTES_MAX
    }
}

impl ExpirySearch {
    /// Begins a pass over `range`, and abandons the last one.
    pub fn begin_pass(&self, view: &View, range: &KeyRange) {
        let mut state = self.0.lock();
        state.sections.begin_pass(view.generation(), range);
        state.has_skipped_files = false;
    }

    /// The view for the next turn, which passes about `turn_bytes`.
    pub fn attach(&self, mut view: View, turn_bytes: u64) -> View {
        self.0.lock().turn_bytes = turn_bytes;
        view.search = Some(self.clone());
        view
    }

    /// The report of the last turn.
    pub fn take_report(&self) -> SearchReport {
        std::mem::take(&mut self.0.lock().report)
    }
}

impl View {
    /// Runs a turn of the [attached](ExpirySearch::attach) search. Returns about `rows_max` expired keys at most, and the
    /// `range` for the next turn, which is empty while only sections are left. Without a search it reads all rows.
    #[doc(hidden)]
    pub fn find_expired(
        &self,
        range: &KeyRange,
        now_ms: u64,
        rows_max: usize,
        paged_bytes: fn(&Row) -> u64,
    ) -> Result<(Vec<Bytes>, Option<KeyRange>), StoreError> {
        let (report, keys, key_bytes) = Default::default();
        let mut turn = Turn {
            now_ms,
            bytes_max: u64::MAX,
            report,
            rows_max: rows_max.max(1),
            keys,
            key_bytes,
            paged_bytes,
        };
        let Some(search) = &self.search else {
            return self.walk_all(range, &mut turn).map(|rest| (turn.keys, rest));
        };
        let mut state = search.0.lock();
        turn.bytes_max = state.turn_bytes;
        let rest = self.run_turn(&mut state, range, &mut turn);
        turn.note(rest.is_err().then_some(0));
        state.report = turn.report;
        Ok((turn.keys, rest?))
    }

    fn run_turn(
        &self,
        state: &mut State,
        range: &KeyRange,
        turn: &mut Turn,
    ) -> Result<Option<KeyRange>, StoreError> {
        let (pinned, rows) = self.sources()?;
        if rows.as_ref().is_some_and(|rows| rows.state.extents_in_redb().next().is_some()) {
            // On a full disk, rows may have moved from files into redb behind the walk.
            turn.note(state.has_skipped_files.then_some(0));
            return self.walk_all(range, turn);
        }
        if !range.is_empty() {
            state.walked_at_ms = turn.now_ms;
        }
        let earliest_ms = pinned.iter().filter_map(|memtable| memtable.earliest_expiry_ms()).min();
        let mut rest = None;
        if earliest_ms.is_none_or(|at_ms| at_ms > turn.now_ms) {
            turn.note(earliest_ms);
        } else if !range.is_empty() {
            let keys = (range.clone(), self.shard.allows_pages());
            let cursor =
                KeysCursor::new(pinned.clone(), None, keys, false, false, usize::MAX, None);
            rest = walk(cursor, turn)?.and_then(|next| range.clip(&KeyRange::new(next, None)));
        }
        let Some(rows) = rows else { return Ok(rest) };
        state.has_skipped_files |= rows.state.has_files();
        let goes_on = state.sections.search(self, (&pinned, &rows), state.walked_at_ms, turn)?;
        state.sections.takes_newest ^= turn.report.paid_bytes() < turn.report.passed_bytes;
        if goes_on && turn.now_ms.abs_diff(state.walked_at_ms) < SECTIONS_MS_MAX {
            return Ok(rest.or(Some(KeyRange::empty())));
        }
        if rest.is_none() && !planted(Mutation::ForgetSkippedSections) {
            turn.note(state.sections.earliest_ms());
        }
        Ok(rest)
    }

    /// Reads the next rows of all levels, except for the keys of known bad blocks.
    fn walk_all(&self, range: &KeyRange, turn: &mut Turn) -> Result<Option<KeyRange>, StoreError> {
        let bad = self.bad_keys().iter().find_map(|keys| keys.clip(range));
        turn.note(bad.is_some().then_some(0));
        let end = bad.as_ref().map(|bad| bad.start.clone()).or(range.end.clone());
        let mut next = None;
        if let Some(sound) = KeyRange::new(range.start.clone(), end).clip(self.range()) {
            (next, *turn) = self.verified(|| {
                let mut turn = turn.clone();
                Ok((walk(self.cursor(sound.clone(), false, false, usize::MAX)?, &mut turn)?, turn))
            })?;
        }
        Ok(next.or_else(|| bad?.end).and_then(|next| range.clip(&KeyRange::new(next, None))))
    }
}

/// Returns the key at which the next turn goes on.
fn walk(mut cursor: KeysCursor, turn: &mut Turn) -> Result<Option<Bytes>, StoreError> {
    let mut rows = 0;
    let next = loop {
        let Some((key, row)) = cursor.next_within(turn.bytes_max)? else { break None };
        let Some(row) = row.filter(|_| rows < turn.rows_max && !turn.is_full()) else {
            break Some(key);
        };
        rows += 1;
        let next = (cursor.passed_bytes() >= turn.bytes_max).then(|| KeyRange::successor(&key));
        // Expired rows count too, since their removal may fail.
        turn.note(row.expires_at_ms);
        if row.is_expired(turn.now_ms) {
            turn.add(key, &row);
        }
        if next.is_some() {
            break next;
        }
    };
    turn.report.passed_bytes += cursor.passed_bytes();
    Ok(next)
}
