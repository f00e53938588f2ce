//! Running one write: the rows that it reads, and the changes that it makes.
//!
//! Nothing reaches the shard before the whole write has run: the changes are gathered and applied
//! at once, under one version. Steps of an atomic write see the changes of those before them.
//!
//! Invariants:
//!
//! * A write that fails, or lacks a row, has gathered no changes.
//! * The output of an atomic write is bounded, however small the write itself is: values may be
//!   copied and appended to many times over.
//! * A row whose expiry is not after the command's timestamp is absent, wherever it is stored. It
//!   must not matter whether it is still stored: replicas drop such rows at different times.
//!
//! What is absent: sessions, and keys outside the shard (the machine has checked both).

use super::Fetched;
use super::damaged_rows::lost_row;
use super::overlay::Overlay;
use crate::collection::Kind;
use crate::command::{
    BatchChange, Called, CalledRow, CommandFailure, Condition, Entry, Expect, Expiry, Guard,
    NewRow, Requirement, Step, StepOutcome, Write, WriteOutcome,
};
use bytes::Bytes;
use flotilla_storage::pages;
use flotilla_storage::store::{Lookup, RowChange, Shard};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

/// The most bytes that the steps of one atomic write may store and return together. Part of the
/// format: the limit must be the same on all replicas.
pub const ATOMIC_BYTES_MAX: u64 = 48 << 20;

/// Rows of these keys must be read first.
#[derive(Debug)]
pub(super) struct MissingRows(pub(super) Vec<Bytes>);

/// The expiry of a value that is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ResolvedExpiry {
    Never,
    At(u64),
    /// The time has passed already: the key is removed instead.
    Passed,
}

impl ResolvedExpiry {
    /// Resolves `expiry` for a value that is written at `stamp_ms` and replaces `current`.
    pub(super) fn of(expiry: Expiry, current: Option<&Entry>, stamp_ms: u64) -> ResolvedExpiry {
        let at_ms = match expiry {
            Expiry::Never => return ResolvedExpiry::Never,
            Expiry::Keep => match current.and_then(|entry| entry.expires_at_ms) {
                None => return ResolvedExpiry::Never,
                Some(at_ms) => at_ms,
            },
            Expiry::At(at_ms) => at_ms,
            Expiry::After(after_ms) => stamp_ms.saturating_add(after_ms),
        };
        if at_ms <= stamp_ms { ResolvedExpiry::Passed } else { ResolvedExpiry::At(at_ms) }
    }
}

/// Where a write reads the existing rows.
#[derive(Clone, Copy)]
pub(super) enum RowSource<'a> {
    /// The shard, with the rows that were fetched from below its memtables.
    Shard(&'a Shard, &'a Fetched),
    /// In an overlay.
    Overlay(&'a Overlay),
}

impl RowSource<'_> {
    /// The key under which the row of `key` is stored.
    fn stored<'k>(&self, key: &'k [u8]) -> &'k [u8] {
        match self {
            RowSource::Shard(shard, _) => shard.stored_key(key),
            RowSource::Overlay(_) => pages::stored(key),
        }
    }
}

/// A write in progress.
pub(super) struct Execution<'a> {
    rows: RowSource<'a>,
    pub(super) stamp_ms: u64,
    pub(super) value_bytes_max: u64,
    /// If a step of an atomic write exceeds a size limit, the whole write fails. From format 20 on.
    pub(super) has_whole_steps: bool,
    /// The version that the write's changes get.
    pub(super) version: u64,
    changes: Vec<RowChange>,
    /// The write consumes a version even if it changes nothing.
    pub(super) takes_version: bool,
    /// The keys that an earlier guess has left without a value: see `damaged_rows`.
    pub(super) unknown: Option<&'a BTreeSet<Bytes>>,
    /// The keys whose values were needed and lost, or are derived from such.
    pub(super) lost_keys: RefCell<BTreeSet<Bytes>>,
    /// For each key, the position of its last change in `changes`; kept only while a write with
    /// several steps runs.
    latest: Option<BTreeMap<Bytes, usize>>,
    expiring_until_ms: u64,
    /// Bytes of values gathered so far, including superseded ones: the cost of running the write.
    put_bytes: u64,
    /// The keys of the pages that were read.
    pages_read: RefCell<Vec<Bytes>>,
}

impl<'a> Execution<'a> {
    pub(super) fn new(
        shard: &'a Shard,
        fetched: &'a Fetched,
        stamp_ms: u64,
        value_bytes_max: u64,
    ) -> Execution<'a> {
        Execution::over(
            RowSource::Shard(shard, fetched),
            shard.version() + 1,
            stamp_ms,
            value_bytes_max,
        )
    }

    /// Starts a write over any source of rows. Its changes get `version`.
    pub(super) fn over(
        rows: RowSource<'a>,
        version: u64,
        stamp_ms: u64,
        value_bytes_max: u64,
    ) -> Execution<'a> {
        Execution {
            rows,
            stamp_ms,
            value_bytes_max,
            has_whole_steps: false,
            version,
            changes: Vec::new(),
            takes_version: false,
            unknown: None,
            lost_keys: RefCell::default(),
            latest: None,
            expiring_until_ms: 0,
            put_bytes: 0,
            pages_read: RefCell::default(),
        }
    }

    /// The changes to apply, `None` if there are none, and the latest expiry among the written
    /// values.
    pub(super) fn finish(self) -> (Option<Vec<RowChange>>, u64) {
        let applies = self.takes_version || !self.changes.is_empty();
        (applies.then_some(self.changes), self.expiring_until_ms)
    }

    /// True if a damaged row was needed: the outcome is unknown.
    pub(super) fn has_read_damaged_row(&self) -> bool {
        !self.lost_keys.borrow().is_empty()
    }

    /// The version before this write.
    pub(super) fn version_before(&self) -> u64 {
        self.version - 1
    }

    /// Runs a write that is no range delete.
    pub(super) fn write(&mut self, write: &Write) -> Result<WriteOutcome, MissingRows> {
        match write {
            Write::Put { key, value, condition, return_previous, expiry } => {
                if !write.needs_previous() {
                    self.put(key, value.clone(), self.expires(*expiry, None));
                    let version = self.version;
                    return Ok(WriteOutcome::Put { version, written: true, previous: None });
                }
                self.put_after_reading(key, value, *condition, *return_previous, *expiry)
            }
            Write::CompareAndSwap { key, expect, new, expiry } => {
                self.swap(key, expect, new.as_ref(), *expiry)
            }
            Write::Batch { changes, if_all_absent } => self.batch(changes, *if_all_absent),
            Write::Add { key, delta } => self.add(key, *delta),
            Write::AddFloat { key, delta } => self.add_float(key, delta),
            Write::Append { key, value } => self.append(key, value),
            Write::SetRange { key, offset, value } => self.set_range(key, *offset, value),
            Write::Delete { keys } => self.delete_keys(keys),
            Write::Expire { key, expiry, condition, return_value } => {
                self.expire(key, *expiry, *condition, *return_value)
            }
            Write::Take { key } => self.take(key),
            Write::Rename { from, to, only_if_absent } => self.rename(from, to, *only_if_absent),
            Write::Copy { from, to, replace } => self.copy(from, to, *replace),
            Write::Reap { keys } => self.reap(keys),
            Write::Atomic { guards, steps } => self.atomic(guards, steps),
            Write::Called(called) => self.called(called),
            Write::Conditional { requirements, rows } => self.conditional(requirements, rows),
            Write::Steps { requirements, steps } => self.steps(requirements, steps),
            Write::Transaction { .. } => {
                self.read_locked(write.as_lock().expect("the machine applies the other steps"))
            }
            Write::DeleteRange { .. }
            | Write::Restore { .. }
            | Write::Call(_)
            | Write::Watch { .. }
            | Write::Sweep { .. }
            | Write::Handover(_) => {
                unreachable!("the machine applies it")
            }
        }
    }

    fn put_after_reading(
        &mut self,
        key: &Bytes,
        value: &Bytes,
        condition: Condition,
        return_previous: bool,
        expiry: Expiry,
    ) -> Result<WriteOutcome, MissingRows> {
        let previous = self.present(key)?;
        if return_previous && is_collection(previous.as_ref()) {
            return failed(CommandFailure::WrongType);
        }
        let written = match condition {
            Condition::Always => true,
            Condition::IfAbsent => previous.is_none(),
            Condition::IfPresent => previous.is_some(),
        };
        let version = if written {
            self.put(key, value.clone(), self.expires(expiry, previous.as_ref()));
            self.version
        } else {
            previous.as_ref().map_or(0, |entry| entry.version)
        };
        let previous = if return_previous { previous } else { None };
        Ok(WriteOutcome::Put { version, written, previous })
    }

    fn swap(
        &mut self,
        key: &Bytes,
        expect: &Expect,
        new: Option<&Bytes>,
        expiry: Expiry,
    ) -> Result<WriteOutcome, MissingRows> {
        let current = self.present(key)?;
        if matches!(expect, Expect::Value(_)) && is_collection(current.as_ref()) {
            return failed(CommandFailure::WrongType);
        }
        if !is_as_expected(current.as_ref(), expect) {
            let version = current.as_ref().map_or(0, |entry| entry.version);
            return Ok(WriteOutcome::Swap { version, swapped: false, current });
        }
        let version = match new {
            Some(value) => {
                self.put(key, value.clone(), self.expires(expiry, current.as_ref()));
                self.version
            }
            None if current.is_some() => {
                self.delete(key);
                self.version
            }
            None => self.version_before(),
        };
        Ok(WriteOutcome::Swap { version, swapped: true, current: None })
    }

    fn batch(
        &mut self,
        changes: &[BatchChange],
        if_all_absent: bool,
    ) -> Result<WriteOutcome, MissingRows> {
        if if_all_absent {
            for change in changes {
                if self.present(change.key())?.is_some_and(|it| !it.is_lost()) {
                    let version = self.version_before();
                    return Ok(WriteOutcome::Batch { version, written: false });
                }
            }
        }
        for change in changes {
            match change {
                BatchChange::Put { key, value } => {
                    self.put(key, value.clone(), ResolvedExpiry::Never)
                }
                BatchChange::Delete { key } => self.delete(key),
            }
        }
        self.takes_version = true;
        Ok(WriteOutcome::Batch { version: self.version, written: true })
    }

    /// The outcome if one of the `requirements` does not hold.
    fn unmet(&self, requirements: &[Requirement]) -> Result<Option<WriteOutcome>, MissingRows> {
        for Requirement { key, expect } in requirements {
            let current = self.present(key)?;
            let holds = match expect {
                Some(expect) => is_as_expected(current.as_ref(), expect),
                None => current.is_some(),
            };
            if !holds {
                // Copy the key: the caller may keep it, and a slice would pin the whole log entry.
                return Ok(Some(WriteOutcome::Unmet { key: Bytes::copy_from_slice(key) }));
            }
        }
        Ok(None)
    }

    fn steps(
        &mut self,
        requirements: &[Requirement],
        steps: &[Write],
    ) -> Result<WriteOutcome, MissingRows> {
        if let Some(unmet) = self.unmet(requirements)? {
            return Ok(unmet);
        }
        self.latest = Some(BTreeMap::new());
        let (mut outcomes, mut answer_bytes) = (Vec::with_capacity(steps.len()), 0);
        for step in steps {
            let outcome = self.write(step)?;
            answer_bytes += outcome.payload_bytes();
            if answer_bytes + self.put_bytes > ATOMIC_BYTES_MAX {
                self.forget_changes();
                return failed(CommandFailure::TooLarge);
            }
            let has_failed = matches!(outcome, WriteOutcome::Failed(_));
            outcomes.push(StepOutcome::Written(outcome));
            if has_failed {
                self.forget_changes();
                break;
            }
        }
        Ok(self.outcome_of_steps(outcomes))
    }

    fn forget_changes(&mut self) {
        (self.changes, self.takes_version, self.expiring_until_ms) = (Vec::new(), false, 0);
    }

    fn outcome_of_steps(&self, outcomes: Vec<StepOutcome>) -> WriteOutcome {
        let changed = self.takes_version || !self.changes.is_empty();
        let version = if changed { self.version } else { self.version_before() };
        WriteOutcome::Atomic { version, outcomes: Some(outcomes) }
    }

    fn conditional(
        &mut self,
        requirements: &[Requirement],
        rows: &[NewRow],
    ) -> Result<WriteOutcome, MissingRows> {
        if let Some(unmet) = self.unmet(requirements)? {
            return Ok(unmet);
        }
        self.latest = Some(BTreeMap::new());
        for NewRow { key, value, expiry, .. } in rows {
            let Some(value) = value else {
                self.delete(key);
                continue;
            };
            let current = if *expiry == Expiry::Keep { self.present(key)? } else { None };
            self.put(key, value.clone(), self.expires(*expiry, current.as_ref()));
        }
        let version = if rows.is_empty() { self.version_before() } else { self.version };
        Ok(WriteOutcome::Batch { version, written: true })
    }

    fn atomic(&mut self, guards: &[Guard], steps: &[Step]) -> Result<WriteOutcome, MissingRows> {
        if !self.hold(guards)? {
            let version = self.version_before();
            return Ok(WriteOutcome::Atomic { version, outcomes: None });
        }
        self.latest = Some(BTreeMap::new());
        let mut outcomes = Vec::with_capacity(steps.len());
        let mut answer_bytes = 0;
        for step in steps {
            let outcome = match step {
                Step::Write(
                    Write::Atomic { .. }
                    | Write::DeleteRange { .. }
                    | Write::Restore { .. }
                    | Write::Call(_)
                    | Write::Called(_)
                    | Write::Conditional { .. }
                    | Write::Steps { .. }
                    | Write::Watch { .. }
                    | Write::Sweep { .. }
                    | Write::Handover(_)
                    | Write::Transaction { .. },
                ) => {
                    unreachable!("refused when the request was built and when it was decoded")
                }
                Step::Write(write) => StepOutcome::Written(self.write(write)?),
                Step::Get { key } => StepOutcome::Value(self.present(key)?),
            };
            answer_bytes += outcome.payload_bytes();
            // Redis has no such size limit, so the later steps assume that an oversized step
            // succeeded. Fail the whole write instead.
            let fails_all = self.has_whole_steps
                && matches!(
                    outcome,
                    StepOutcome::Written(WriteOutcome::Failed(CommandFailure::TooLarge))
                );
            if fails_all || answer_bytes + self.put_bytes > ATOMIC_BYTES_MAX {
                self.forget_changes();
                return failed(CommandFailure::TooLarge);
            }
            outcomes.push(outcome);
        }
        Ok(self.outcome_of_steps(outcomes))
    }

    /// Applies the writes of a batch of calls, if no key that they read has changed since.
    fn called(&mut self, called: &Called) -> Result<WriteOutcome, MissingRows> {
        if !self.hold(&called.guards)? {
            return Ok(WriteOutcome::Batch { version: self.version_before(), written: false });
        }
        for (key, row) in &called.rows {
            match row {
                CalledRow::Deleted => self.delete(key),
                CalledRow::Put { value, expires_at_ms, kind } => {
                    let expiry = expires_at_ms.map_or(Expiry::Never, Expiry::At);
                    self.put_of_kind(key, value.clone(), *kind, self.expires(expiry, None));
                }
            }
        }
        Ok(WriteOutcome::Batch { version: self.version, written: true })
    }

    /// True if all guards hold.
    pub(super) fn hold(&self, guards: &[Guard]) -> Result<bool, MissingRows> {
        let mut missing = Vec::new();
        for guard in guards {
            // Versions start at 1, so that 0 stands for an absent key. A key that existed and has
            // expired is absent now: it has changed.
            let holds =
                |found: Option<Entry>| found.map_or(guard.version == 0, |it| it.passes(guard));
            match self.present(&guard.key).map(holds) {
                Ok(true) => {}
                // A guard has failed, so the later guards need no reads. The result must not depend
                // on which rows are in memory.
                Ok(false) if missing.is_empty() => return Ok(false),
                Ok(false) => break,
                Err(MissingRows(keys)) if keys.is_empty() => return Err(MissingRows(keys)),
                Err(MissingRows(keys)) => missing.extend(keys),
            }
        }
        if missing.is_empty() { Ok(true) } else { Err(MissingRows(missing)) }
    }

    /// The values of `keys`. All rows that are not in memory are requested at once, because each
    /// fetch restarts the write.
    pub(super) fn all_present(&self, keys: &[Bytes]) -> Result<Vec<Option<Entry>>, MissingRows> {
        let (mut found, mut missing) = (Vec::with_capacity(keys.len()), None);
        for key in keys {
            match self.present(key) {
                Ok(entry) => found.push(entry),
                Err(MissingRows(keys)) => missing.get_or_insert_with(Vec::new).extend(keys),
            }
        }
        missing.map_or(Ok(found), |keys| Err(MissingRows(keys)))
    }

    /// The value of `key` at the command's timestamp, including the changes gathered so far.
    pub(super) fn present(&self, key: &Bytes) -> Result<Option<Entry>, MissingRows> {
        if self.unknown.is_some_and(|keys| keys.contains(key))
            || self.lost_keys.borrow().contains(key)
        {
            self.lost_keys.borrow_mut().insert(key.clone());
            return Ok(Some(lost_row().into()));
        }
        if let Some(at) = self.latest.as_ref().and_then(|latest| latest.get(self.rows.stored(key)))
        {
            return Ok(match &self.changes[*at] {
                RowChange::Put { value, expires_at_ms, flags, .. } => Some(Entry {
                    kind: Kind::of(*flags),
                    value: value.clone(),
                    version: self.version,
                    expires_at_ms: *expires_at_ms,
                    left_ms: None,
                }),
                RowChange::Delete { .. }
                | RowChange::DeleteRange(_)
                | RowChange::Restore { .. } => None,
            });
        }
        let row = match self.rows {
            RowSource::Overlay(rows) => rows.find(key)?,
            RowSource::Shard(shard, fetched) => match shard.lookup(key) {
                Lookup::Row(row) => Some(row),
                Lookup::Absent => None,
                Lookup::Below => match fetched.get(key) {
                    Some(row) => row.clone(),
                    None => return Err(MissingRows(vec![key.clone()])),
                },
            },
        };
        let found = row.filter(|row| !row.is_expired(self.stamp_ms)).map(Entry::from);
        if found.as_ref().is_some_and(Entry::is_lost) {
            self.lost_keys.borrow_mut().insert(key.clone());
        }
        Ok(found)
    }

    /// The expiry of a value that is written with `expiry` and replaces `current`.
    pub(super) fn expires(&self, expiry: Expiry, current: Option<&Entry>) -> ResolvedExpiry {
        ResolvedExpiry::of(expiry, current, self.stamp_ms)
    }

    /// False if the write runs over the rows that a transaction has locked, which may span shards.
    pub(super) fn is_in_one_shard(&self) -> bool {
        !matches!(self.rows, RowSource::Overlay(overlay) if overlay.is_over_locked())
    }

    /// The overlay over which the write runs, if any.
    pub(super) fn overlay(&self) -> Option<&'a Overlay> {
        if let RowSource::Overlay(overlay) = self.rows { Some(overlay) } else { None }
    }

    /// Generates the page id for a copy of the collection `source` at `key`.
    pub(super) fn draw_number(&self, key: &[u8], source: u128) -> u128 {
        match self.rows {
            RowSource::Overlay(overlay) => overlay.draw(key),
            // Unique: no other write has this version, and `put_bytes` differs from that of all
            // earlier steps.
            RowSource::Shard(..) => pages::draw(&[
                &source.to_be_bytes(),
                &self.version.to_be_bytes(),
                &self.put_bytes.to_be_bytes(),
            ]),
        }
    }

    pub(super) fn note_page_read(&self, name: Bytes) {
        self.pages_read.borrow_mut().push(name);
    }

    /// Adds the pages already read to the missing keys. A new fetch may drop the rows fetched before,
    /// and a page is only found through its parents.
    pub(super) fn with_pages_read(&self, MissingRows(mut keys): MissingRows) -> MissingRows {
        keys.append(&mut self.pages_read.borrow_mut());
        MissingRows(keys)
    }

    /// Adds a put of a string to the changes.
    pub(super) fn put(&mut self, key: &Bytes, value: Bytes, expires: ResolvedExpiry) {
        self.put_of_kind(key, value, Kind::String, expires);
    }

    /// Adds a put to the changes.
    pub(super) fn put_of_kind(
        &mut self,
        key: &Bytes,
        value: Bytes,
        kind: Kind,
        expires: ResolvedExpiry,
    ) {
        let expires_at_ms = match expires {
            ResolvedExpiry::Never => None,
            ResolvedExpiry::At(at_ms) => {
                self.expiring_until_ms = self.expiring_until_ms.max(at_ms);
                Some(at_ms)
            }
            ResolvedExpiry::Passed => return self.delete(key),
        };
        self.put_bytes += value.len() as u64;
        self.gather(
            key,
            RowChange::Put { key: key.clone(), value, flags: kind as u8, expires_at_ms },
        );
    }

    /// Adds a removal to the changes.
    pub(super) fn delete(&mut self, key: &Bytes) {
        self.gather(key, RowChange::Delete { key: key.clone() });
    }

    fn gather(&mut self, key: &Bytes, change: RowChange) {
        if let Some(latest) = &mut self.latest {
            // Use the stored key: a page's name changes with the key of its head.
            let key = key.slice_ref(self.rows.stored(key));
            if let Some(at) = latest.get(&key) {
                // Overwrite the earlier step's change, which is never visible.
                self.changes[*at] = change;
                return;
            }
            latest.insert(key, self.changes.len());
        }
        self.changes.push(change);
    }
}

fn is_as_expected(current: Option<&Entry>, expect: &Expect) -> bool {
    match (current, expect) {
        (Some(current), _) if current.is_lost() => true,
        (current, Expect::Absent) => current.is_none(),
        (None, _) => false,
        (Some(current), Expect::Value(value)) => {
            current.kind == Kind::String && current.value == *value
        }
        (Some(current), Expect::Version(version)) => current.version == *version,
    }
}

/// True if there is a value, and it is no string.
pub(super) fn is_collection(entry: Option<&Entry>) -> bool {
    entry.is_some_and(|entry| entry.kind != Kind::String)
}

/// The outcome of a write that failed.
pub(super) fn failed(failure: CommandFailure) -> Result<WriteOutcome, MissingRows> {
    Ok(WriteOutcome::Failed(failure))
}
