//! An overlay of uncommitted writes on a fixed version of the rows: it computes what writes would do, without applying them.
//!
//! The calls of a batch run on one overlay, each on the rows that the earlier ones have left. The result is a single write
//! for the log, with a guard for every key that was read. Pages of collections need no guards: the guard of their head fails
//! whenever one has changed.
//!
//! The router of a transaction uses an overlay too, over the rows that it has locked in several shards.
//!
//! Invariants:
//!
//! * An overlay sees one version of the shard, and no later write. It reads no key that another transaction has locked.
//! * What a call has written counts only after [`Overlay::keep`].
//!
//! What is absent: the calls themselves, and proposing their effects (`replica::calls`).

mod members;

use crate::collection::{CollectionWrite, Kind};
use crate::command::{
    Called, CalledRow, Claim, CommandFailure, Entry, Expiry, Guard, NewRow, Step, StepOutcome,
    TransactionId, WriteOutcome,
};
use crate::format::{FORMAT_19, FORMAT_20, FORMAT_NEWEST, Format};
use crate::machine::base_rows::{BaseRows, LockedRows, UnlockedReads};
use crate::machine::borrowed_pages::{BorrowedPage, BorrowedPages, Borrowings};
use crate::machine::execution::{Execution, MissingRows, RowSource};
use crate::machine::locks::Locks;
use crate::machine::read_ahead::PageUse;
use bytes::Bytes;
use flotilla_storage::KeyRange;
use flotilla_storage::pages::{self, PageId};
use flotilla_storage::store::{PinnedRows, Row, RowChange, StoreError};
use members::Members;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// A listing reads this many keys at first, and then twice as many each time, up to the maximum.
const KEYS_MIN: usize = 8;
const KEYS_MAX: usize = 1024;

/// The most bytes that a transaction reads with its locks. It keeps all of them in memory.
pub const READ_BYTES_MAX: usize = 256 << 20;

/// The most pages that one removal from a collection deletes or rewrites itself.
const REMOVAL_PAGES_MAX: u64 = 1024;

/// Rows that were written; `None`: deleted.
type RowWrites = BTreeMap<Bytes, Option<Row>>;

/// Written pages by id, each with its latest name; `None`: deleted. Renaming a collection does not
/// change the ids.
type PageWrites = BTreeMap<PageId, (Bytes, Option<Bytes>)>;

/// Why a call cannot continue on this overlay.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OverlayError {
    /// Another shard has this key.
    Elsewhere(Bytes),
    /// This transaction has locked a key.
    Locked(TransactionId),
    /// The rows cannot be read.
    Unread(String),
    /// The call needs a key in a range into which a backup is being restored.
    Restoring,
    /// The call writes more than fits into a log entry.
    TooLarge,
    /// The call has exceeded its time limit. Only the interpreter raises this, never the overlay.
    TooLong,
}

/// The times by which an overlay judges expiry.
#[derive(Clone, Copy, Debug)]
pub struct OverlayClock {
    /// The shard's clock, in milliseconds since the Unix epoch.
    pub now_ms: u64,
    /// The elapsed fraction of the current millisecond, in nanoseconds.
    pub begun_nanos: u64,
    /// Rows that expire at this time or earlier have expired, according to the log.
    pub revealed_ms: u64,
    /// To be added to absolute times from clients.
    pub shift_ms: i64,
}

impl OverlayClock {
    fn begun_ms(&self) -> u64 {
        u64::from(self.begun_nanos > 0)
    }
}

/// The state of the shard below an overlay, and the limits for its writes.
pub(crate) struct OverlayContext {
    /// The keys of the shard.
    pub(crate) range: KeyRange,
    /// The keys into which a backup is being restored.
    pub(crate) closed: Option<KeyRange>,
    /// The version of the rows.
    pub(crate) version: u64,
    pub(crate) format: Format,
    pub(crate) clock: OverlayClock,
    pub(crate) value_bytes_max: u64,
    pub(crate) entry_bytes_max: usize,
    /// Unique among the overlays of the shard. The page ids of new collections are derived from it.
    pub(crate) serial: u64,
}

/// Uncommitted writes on top of a fixed version of the rows.
pub struct Overlay {
    rows: BaseRows,
    /// The absolute expiry times that were computed from a relative time to live.
    relative: BTreeSet<u64>,
    range: KeyRange,
    /// The range into which a backup is being restored, if any.
    closed: Option<KeyRange>,
    version: u64,
    clock: OverlayClock,
    value_bytes_max: u64,
    entry_bytes_max: usize,
    /// The rows written by earlier calls.
    kept: RowWrites,
    /// Bytes of the rows and pages written by earlier calls.
    kept_bytes: usize,
    /// The rows written by the current call.
    own: RowWrites,
    own_bytes: usize,
    kept_pages: PageWrites,
    own_pages: PageWrites,
    /// True if the overlay's writes need disk space.
    stores: bool,
    /// Distinguishes this overlay from the shard's others when generating page ids; `draws` counts
    /// the numbers generated.
    serial: u64,
    draws: Cell<u64>,
    /// The state from which seeds are derived, if every run of the call must get the same ones.
    seeds: Option<Cell<u64>>,
    /// Recorded only over locked rows.
    page_use: RefCell<PageUse>,
    /// The size above which a renamed or copied collection borrows its pages.
    borrows_above: u64,
    borrowings: RefCell<Borrowings>,
    /// The shard's format.
    format: Format,
    /// The versions of rows that were read, 0 for absent ones.
    read: RefCell<BTreeMap<Bytes, u64>>,
    read_bytes: Cell<usize>,
    /// A row was read that has expired by the shard's clock, but not yet according to the log.
    meets_unlogged: Cell<bool>,
    reads_ranges: Cell<bool>,
    /// The current call needs the version of a row that an earlier call has written.
    awaits_commit: bool,
    error: RefCell<Option<String>>,
    /// The error, if a row has failed its checksum.
    damage: RefCell<Option<String>>,
    uses_shard_state: Cell<bool>,
    members: Members,
}

impl Overlay {
    /// An overlay over the pinned `rows` of a shard, which had `locks` at that version.
    pub(crate) fn new(
        rows: Arc<PinnedRows>,
        locks: Arc<Locks>,
        context: OverlayContext,
    ) -> Overlay {
        Overlay::over(BaseRows::Pinned(rows, locks), context)
    }

    /// An overlay over the rows that a transaction has locked. It may write `bytes_max` bytes.
    pub fn over_locked(rows: Arc<LockedRows>, bytes_max: usize) -> Overlay {
        let LockedRows { version, now_ms, value_bytes_max, .. } = *rows;
        let context = OverlayContext {
            range: KeyRange::whole(),
            closed: None,
            version: version.saturating_sub(1),
            format: FORMAT_NEWEST,
            clock: OverlayClock { now_ms, begun_nanos: 0, revealed_ms: now_ms, shift_ms: 0 },
            value_bytes_max,
            entry_bytes_max: bytes_max,
            serial: 0,
        };
        Overlay::over(BaseRows::Locked(rows, RefCell::default()), context)
    }

    /// Makes the random choices of a call depend only on `seed`. All runs of a transaction need the
    /// same seed: otherwise each would choose other keys and pages, which are not locked yet.
    #[must_use]
    pub fn with_seed(self, seed: u64) -> Overlay {
        Overlay { seeds: Some(Cell::new(seed)), ..self }
    }

    /// Lets a transaction rename and copy collections with more than `bytes` in pages without reading
    /// them. The caller must then resolve [`Overlay::take_borrowed`].
    #[must_use]
    pub fn borrowing_above(self, bytes: u64) -> Overlay {
        Overlay { borrows_above: bytes, ..self }
    }

    /// Ends a run: returns the provisional collection ids that its heads may have.
    pub fn take_borrowed(&mut self) -> BTreeMap<u128, BorrowedPages> {
        self.borrowings.take().by_number
    }

    /// Returns a provisional id for the collection `number` of `bytes` that goes from `from` to `to`;
    /// `None` if its pages must be copied now.
    pub(super) fn borrow_pages(
        &self,
        from: &Bytes,
        number: u128,
        bytes: u64,
        to: &[u8],
    ) -> Option<u128> {
        let BaseRows::Locked(locked, _) = &self.rows else { return None };
        if bytes <= self.borrows_above {
            return None;
        }
        let mut borrowings = self.borrowings.borrow_mut();
        let original = borrowings.by_number.get(&number).cloned().or_else(|| {
            let head = locked.rows.get(from)?.as_ref().filter(|it| it.kind != Kind::String)?;
            let is_stored = pages::number_in_head(&head.value) == Some(number);
            is_stored.then(|| BorrowedPages {
                from: from.clone(),
                number,
                written: BTreeMap::new(),
            })
        })?;
        let id = |page| PageId { collection: number, page };
        let changes = [&self.kept_pages, &self.own_pages].map(|it| it.range(id(0)..=id(u64::MAX)));
        let changes = changes.into_iter().flatten().map(|(id, (_, page))| (id.page, page.clone()));
        let provisional = self.draw(to);
        borrowings.add(provisional, original, changes).then_some(provisional)
    }

    fn over(rows: BaseRows, context: OverlayContext) -> Overlay {
        let OverlayContext { range, closed, version, format, clock, .. } = context;
        let OverlayContext { value_bytes_max, entry_bytes_max, serial, .. } = context;
        Overlay {
            rows,
            relative: BTreeSet::new(),
            range,
            closed,
            version,
            clock,
            value_bytes_max,
            entry_bytes_max,
            kept: RowWrites::new(),
            kept_bytes: 0,
            own: RowWrites::new(),
            own_bytes: 0,
            kept_pages: PageWrites::new(),
            own_pages: PageWrites::new(),
            stores: false,
            serial,
            draws: Cell::new(0),
            seeds: None,
            page_use: RefCell::default(),
            borrows_above: u64::MAX,
            borrowings: RefCell::default(),
            format,
            read: RefCell::default(),
            read_bytes: Cell::new(0),
            meets_unlogged: Cell::new(false),
            reads_ranges: Cell::new(false),
            awaits_commit: false,
            error: RefCell::default(),
            damage: RefCell::default(),
            uses_shard_state: Cell::new(false),
            members: Members::default(),
        }
    }

    /// The shard's clock, in milliseconds since the Unix epoch.
    pub fn now_ms(&self) -> u64 {
        self.clock.now_ms
    }

    /// As [`Overlay::now_ms`], on the scale of the expiry times that clients give and get.
    pub fn client_now_ms(&self) -> u64 {
        self.uses_shard_state.set(true);
        self.clock.now_ms.saturating_add_signed(self.clock.shift_ms.saturating_neg())
    }

    /// True if a call has asked for [`Overlay::client_now_ms`], or has met the shard's limit on values.
    #[doc(hidden)]
    pub fn uses_shard_state(&self) -> bool {
        self.uses_shard_state.get()
    }

    /// The shard's clock, in microseconds since the Unix epoch.
    pub fn now_micros(&self) -> u64 {
        self.clock.now_ms.saturating_mul(1000).saturating_add(self.clock.begun_nanos / 1000)
    }

    /// The keys of the shard.
    pub fn range(&self) -> &KeyRange {
        &self.range
    }

    /// Does a read or a write of single keys.
    ///
    /// # Errors
    ///
    /// [`OverlayError`] if the step cannot be run on this overlay.
    pub fn execute(&mut self, step: Step) -> Result<StepOutcome, OverlayError> {
        match step {
            Step::Get { key } => {
                self.check_range(&key)?;
                let execution = self.execution();
                let mut found = execution.present(&key).map_err(|_| self.unread())?;
                found.iter_mut().for_each(|entry| self.convert(entry));
                Ok(StepOutcome::Value(found))
            }
            Step::Write(mut write) => {
                let mut checked = Ok(());
                write.for_each_key(|key| checked = checked.clone().and(self.check_writable(key)));
                checked?;
                write.shift_times(self.clock.shift_ms);
                write.prolong(self.clock.begun_ms());
                if let BaseRows::Locked(..) = self.rows {
                    write.for_each_expiry(&mut |expiry| {
                        if let Expiry::After(after_ms) = expiry {
                            self.relative.insert(self.clock.now_ms.saturating_add(*after_ms));
                        }
                    });
                }
                let mut execution = self.execution();
                execution.has_whole_steps = !self.is_over_locked();
                let mut outcome = execution.write(&write).map_err(|_| self.unread())?;
                outcome.for_each_entry(&mut |entry| self.convert(entry));
                let changes = execution.finish().0.unwrap_or_default();
                if matches!(outcome, WriteOutcome::Failed(CommandFailure::TooLarge)) {
                    self.uses_shard_state.set(true);
                }
                self.stores |= changes.iter().any(|change| matches!(change, RowChange::Put { .. }));
                changes.into_iter().for_each(|change| self.note(change));
                if self.own_bytes > self.entry_bytes_max {
                    return Err(OverlayError::TooLarge);
                }
                Ok(StepOutcome::Written(outcome))
            }
        }
    }

    /// True if all guards hold now.
    ///
    /// # Errors
    ///
    /// As [`Overlay::execute`].
    pub fn holds(&self, guards: &[Guard]) -> Result<bool, OverlayError> {
        for guard in guards {
            self.check_range(&guard.key)?;
            let found = self.execution().present(&guard.key).map_err(|_| self.unread())?;
            if found.map_or(0, |entry| entry.version) != guard.version {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// The keys of `range`, in order, which `visit` gets one by one until it returns false.
    ///
    /// # Errors
    ///
    /// [`OverlayError::Elsewhere`] if other shards have a part of the range.
    pub fn keys(
        &self,
        range: &KeyRange,
        mut visit: impl FnMut(&Bytes) -> bool,
    ) -> Result<(), OverlayError> {
        if !self.range.covers(range) {
            return Err(OverlayError::Elsewhere(match &self.range.end {
                Some(end) if self.range.encloses(&range.start) => end.clone(),
                _ => range.start.clone(),
            }));
        }
        if self.closed.as_ref().is_some_and(|closed| closed.clip(range).is_some()) {
            return Err(OverlayError::Restoring);
        }
        self.rows.check_readable(Claim::Range(range))?;
        self.reads_ranges.set(true);
        let now_ms = self.now_ms();
        let (mut left, mut count) = (range.clone(), KEYS_MIN);
        loop {
            let stored = self.rows.keys(&left, count);
            let (stored, next) = stored.map_err(|error| self.note_failure(&error))?;
            let is_unlogged =
                |row: &Row| row.is_expired(now_ms) && !row.is_expired(self.clock.revealed_ms);
            if stored.iter().any(|(_, row)| is_unlogged(row)) {
                self.meets_unlogged.set(true);
            }
            let piece =
                KeyRange { start: left.start.clone(), end: next.clone().or(left.end.clone()) };
            let mut found: BTreeMap<Bytes, bool> =
                stored.into_iter().map(|(key, row)| (key, !row.is_expired(now_ms))).collect();
            for written in [&self.kept, &self.own] {
                for (key, row) in written.range::<[u8], _>(piece.bounds()) {
                    let is_there = row.as_ref().is_some_and(|row| !row.is_expired(now_ms));
                    found.insert(pages::into_unaliased(key.clone()), is_there);
                }
            }
            for (key, is_there) in found {
                if is_there && !visit(&key) {
                    return Ok(());
                }
            }
            match next {
                Some(next) => (left.start, count) = (next, KEYS_MAX.min(2 * count)),
                None => return Ok(()),
            }
        }
    }

    /// Bytes of the rows that the overlay has written and read.
    pub(crate) fn bytes(&self) -> usize {
        self.kept_bytes + self.own_bytes + self.read_bytes.get()
    }

    /// The keys of which the current call hides a value that an earlier call, or an earlier one of its members, has written.
    pub(crate) fn rewritten(&self) -> impl Iterator<Item = &Bytes> {
        let of_earlier_calls = self.own.iter().filter_map(|(key, row)| {
            self.kept.get(key).filter(|kept| hides(row, kept)).map(|_| key)
        });
        of_earlier_calls.chain(&self.members.rewritten)
    }

    /// The keys that the current call has written, without pages.
    pub(crate) fn written(&self) -> impl Iterator<Item = &Bytes> {
        self.own.keys()
    }

    /// Keeps the current call's writes, for the following calls and for the log.
    pub fn keep(&mut self) {
        self.members.end_call();
        self.kept_bytes += std::mem::take(&mut self.own_bytes);
        // Not `append`, which would rebuild the maps for each call.
        for (key, row) in std::mem::take(&mut self.own) {
            let length = key.len();
            if let Some(replaced) = self.kept.insert(key, row) {
                self.kept_bytes -= length + replaced.map_or(0, |row| row.value.len());
            }
        }
        if self.kept_pages.is_empty() {
            std::mem::swap(&mut self.kept_pages, &mut self.own_pages);
        }
        for (id, page) in std::mem::take(&mut self.own_pages) {
            self.kept_bytes -= self.kept_pages.insert(id, page).as_ref().map_or(0, page_bytes);
        }
    }

    /// Discards the current call's writes.
    pub fn forget(&mut self) {
        self.members.end_call();
        self.own_bytes = 0;
        self.own.clear();
        self.own_pages.clear();
    }

    /// The write for the log, without replies.
    pub(crate) fn into_called(mut self) -> Called {
        debug_assert!(
            self.own.is_empty() && self.own_pages.is_empty(),
            "the last call is kept or dropped"
        );
        let kept = self.take_kept();
        let guard = |(key, version)| Guard { key, version };
        let row = |(key, row): (Bytes, Option<Row>)| match row {
            None => (key, CalledRow::Deleted),
            Some(Row { value, expires_at_ms, flags, .. }) => {
                (key, CalledRow::Put { value, expires_at_ms, kind: Kind::of(flags) })
            }
        };
        Called {
            guards: self.read.into_inner().into_iter().map(guard).collect(),
            rows: kept.map(row).collect(),
            replies: Vec::new(),
        }
    }

    /// Returns a transaction's kept writes in key order, and what it has read without a lock,
    /// including pages to read ahead. Times to live stay relative, because the clocks of its shards
    /// may differ.
    pub fn into_rows(mut self) -> (Vec<NewRow>, UnlockedReads) {
        let kept = self.take_kept();
        let now_ms = self.now_ms();
        let expiry = |row: &Row| match row.expires_at_ms {
            None => Expiry::Never,
            Some(at_ms) if self.relative.contains(&at_ms) => Expiry::After(at_ms - now_ms),
            Some(at_ms) => Expiry::At(at_ms),
        };
        let new_row = |(key, row): (Bytes, Option<Row>)| {
            let expiry = row.as_ref().map_or(Expiry::Never, expiry);
            let kind = row.as_ref().map_or(Kind::String, |row| Kind::of(row.flags));
            NewRow { key, value: row.map(|row| row.value), expiry, kind }
        };
        let unlocked = match self.rows {
            BaseRows::Pinned(..) => UnlockedReads::default(),
            BaseRows::Locked(locked, unlocked) => {
                let mut unlocked = unlocked.into_inner();
                let ahead = self.page_use.borrow().read_ahead(&locked, self.entry_bytes_max);
                unlocked.keys.extend(ahead);
                unlocked
            }
        };
        (kept.map(new_row).collect(), unlocked)
    }

    /// True if a transaction has read a key or a page that it has not locked. The result of this run
    /// is then discarded, whatever it is.
    pub fn lacks_rows(&self) -> bool {
        matches!(&self.rows, BaseRows::Locked(_, unlocked) if !unlocked.borrow().keys.is_empty())
    }

    /// As [`Overlay::lacks_rows`], also for the keys of a range.
    pub fn lacks_locks(&self) -> bool {
        matches!(&self.rows, BaseRows::Locked(_, it) if *it.borrow() != UnlockedReads::default())
    }

    /// Notes that the current call depends on the version of `key`, and returns whether it has one: only a commit assigns
    /// it. If an earlier call has written the key, the current one runs again with the next batch.
    pub fn needs_version(&mut self, key: &Bytes) -> bool {
        let (is_own, is_kept) = (self.own.contains_key(key), self.kept.contains_key(key));
        self.awaits_commit |= is_kept && !is_own;
        !is_own && !is_kept
    }

    /// True if the current call must wait for the commit of the earlier ones.
    pub(crate) fn awaits_commit(&self) -> bool {
        self.awaits_commit
    }

    /// True if the overlay's writes may need more disk space than they free.
    pub fn stores(&self) -> bool {
        self.stores
    }

    /// Forces the replies to be logged even if nothing is written: a retry might write, so it must
    /// find them.
    pub fn insist_on_log(&self) {
        self.meets_unlogged.set(true);
    }

    /// True if the result is only valid with a new log entry, for example because a row has expired
    /// that the log does not show as expired yet.
    pub fn meets_unlogged(&self) -> bool {
        self.meets_unlogged.get()
    }

    /// True if a key range was scanned. Version guards cannot detect a key that is inserted there.
    pub(crate) fn reads_ranges(&self) -> bool {
        self.reads_ranges.get()
    }

    /// Converts the times of an entry for clients.
    fn convert(&self, entry: &mut Entry) {
        let clock_ms = self.clock.now_ms.saturating_add(self.clock.begun_ms());
        entry.convert_times(Some(clock_ms), self.clock.shift_ms);
    }

    fn execution(&self) -> Execution<'_> {
        Execution::over(
            RowSource::Overlay(self),
            self.version + 1,
            self.now_ms(),
            self.value_bytes_max,
        )
    }

    fn check_range(&self, key: &Bytes) -> Result<(), OverlayError> {
        self.members.note_use(key);
        if self.format < FORMAT_20 && pages::is_alias(key) {
            return Err(OverlayError::Unread(crate::format::ALIAS_TOO_EARLY.to_owned()));
        }
        if !self.range.contains(key) {
            return Err(OverlayError::Elsewhere(key.clone()));
        }
        match self.closed.as_ref().is_some_and(|closed| closed.contains(key)) {
            true => Err(OverlayError::Restoring),
            false => self.rows.check_readable(Claim::Key(key)),
        }
    }

    fn check_writable(&self, key: &Bytes) -> Result<(), OverlayError> {
        self.check_range(key)?;
        self.rows.check_writable(key)
    }

    fn note(&mut self, change: RowChange) {
        let size = |row: &Option<Row>| row.as_ref().map_or(0, |row| row.value.len());
        let (key, row) = match change {
            RowChange::Put { key, value, flags, expires_at_ms } => {
                (key, Some(Row { version: self.version + 1, flags, expires_at_ms, value }))
            }
            RowChange::Delete { key } => (key, None),
            RowChange::DeleteRange(_) | RowChange::Restore { .. } => {
                unreachable!("no write of single keys has such changes")
            }
        };
        self.own_bytes += key.len() + size(&row);
        if let Some(id) = PageId::of(&key).filter(|_| pages::is_name(&key)) {
            let replaced = self.own_pages.insert(id, (key, row.map(|row| row.value)));
            self.own_bytes -= replaced.as_ref().map_or(0, page_bytes);
            self.members.note_page(id, replaced);
            return;
        }
        self.members.note_row(&key, &self.own);
        let length = key.len();
        if let Some(replaced) = self.own.insert(key, row) {
            self.own_bytes -= length + size(&replaced);
        }
    }

    /// The current row of `key`, including uncommitted writes. Reading a stored row adds a guard
    /// for it.
    pub(super) fn find(&self, key: &Bytes) -> Result<Option<Row>, MissingRows> {
        if pages::is_name(key) {
            return self.find_page(key);
        }
        if let Some(row) = self.own.get(key).or_else(|| self.kept.get(key)) {
            return Ok(row.clone());
        }
        let found = self.read_row(key)?;
        let now_ms = self.now_ms();
        let is_there = found.as_ref().is_some_and(|row| !row.is_expired(now_ms));
        if found.as_ref().is_some_and(|row| !is_there && !row.is_expired(self.clock.revealed_ms)) {
            self.meets_unlogged.set(true);
        }
        let version = found.as_ref().filter(|_| is_there).map_or(0, |row| row.version);
        if self.read.borrow_mut().insert(key.clone(), version).is_none() {
            self.read_bytes.set(self.read_bytes.get() + key.len() + 12);
        }
        Ok(found)
    }

    fn read_row(&self, key: &Bytes) -> Result<Option<Row>, MissingRows> {
        self.rows.get(key).map_err(|error| {
            self.note_failure(&error);
            *self.error.borrow_mut() = Some(error.to_string());
            MissingRows(Vec::new())
        })
    }

    /// The checksum error that a call has met, if any.
    pub(crate) fn damage(&self) -> Option<String> {
        self.damage.borrow().clone()
    }

    fn note_failure(&self, error: &StoreError) -> OverlayError {
        if matches!(error, StoreError::Corrupt { .. }) {
            *self.damage.borrow_mut() = Some(error.to_string());
        }
        OverlayError::Unread(error.to_string())
    }

    fn unread(&self) -> OverlayError {
        OverlayError::Unread(self.error.borrow_mut().take().unwrap_or_default())
    }

    /// False while the shard has a format without collections.
    pub fn has_collections(&self) -> bool {
        self.format >= FORMAT_19
    }

    /// See [`Source::removal_pages_max`](crate::collection::Source::removal_pages_max).
    pub fn removal_pages_max(&self) -> Option<u64> {
        // Only from format 20 on may a transaction borrow pages.
        let has_chores = match self.rows {
            BaseRows::Pinned(..) => self.format >= FORMAT_20,
            BaseRows::Locked(..) => self.borrows_above != u64::MAX,
        };
        has_chores.then_some(REMOVAL_PAGES_MAX)
    }

    /// The most bytes that a call may write.
    pub fn written_bytes_max(&self) -> usize {
        self.entry_bytes_max
    }

    /// The kind and the bytes of the value of `key`.
    ///
    /// # Errors
    ///
    /// As [`Overlay::execute`].
    pub fn value(&self, key: &Bytes) -> Result<Option<(Kind, Bytes)>, OverlayError> {
        Ok(self.unexpired_row(key)?.map(|row| (Kind::of(row.flags), row.value)))
    }

    fn unexpired_row(&self, key: &Bytes) -> Result<Option<Row>, OverlayError> {
        self.check_range(key)?;
        let found = self.find(key).map_err(|_| self.unread())?;
        Ok(found.filter(|row| !row.is_expired(self.now_ms())))
    }

    /// The page with this name, of a collection whose head was read. For a transaction it is absent until it is locked.
    ///
    /// # Errors
    ///
    /// [`OverlayError::Unread`].
    pub fn page(&self, name: &Bytes) -> Result<Option<Bytes>, OverlayError> {
        let found = self.find_page(name).map_err(|_| self.unread())?;
        if let BaseRows::Locked(_, unlocked) = &self.rows {
            let mut page_use = self.page_use.borrow_mut();
            match &found {
                Some(row) => page_use.used_bytes += row.value.len(),
                None => {
                    let name = match self.find_borrowed(name) {
                        Some(BorrowedPage::Stored(original)) => original,
                        _ => name.clone(),
                    };
                    page_use.missed.extend(unlocked.borrow().keys.get(&name).cloned());
                }
            }
        }
        Ok(found.map(|row| row.value))
    }

    /// Generates the page id for a new collection at `key`.
    pub fn draw(&self, key: &[u8]) -> u128 {
        let draws = self.draws.replace(self.draws.get() + 1);
        let numbers = [self.serial, self.version, self.clock.now_ms, self.clock.begun_nanos, draws];
        pages::draw(&[key, numbers.map(u64::to_be_bytes).as_flattened()])
    }

    /// The next seed that follows from [`Overlay::with_seed`]; `None` without that.
    pub fn repeatable_seed(&self) -> Option<u64> {
        let state = self.seeds.as_ref()?;
        let number = state.replace(state.get().wrapping_add(1));
        Some(pages::draw(&[&number.to_be_bytes()]) as u64)
    }

    /// A seed for a call's random choices within `key`.
    pub fn seed(&self, key: &[u8]) -> u64 {
        if let Some(seed) = self.repeatable_seed() {
            return seed;
        }
        let draws = self.draws.replace(self.draws.get() + 1);
        // The version of a transaction rises with each round of locks.
        let version = if self.is_over_locked() { 0 } else { self.version };
        let numbers = [self.serial, version, self.clock.now_ms, self.clock.begun_nanos, draws];
        pages::draw(&[key, numbers.map(u64::to_be_bytes).as_flattened()]) as u64
    }

    /// Writes a collection. If `stores` is false, the write is allowed even while the disk is full.
    ///
    /// # Errors
    ///
    /// As [`Overlay::execute`].
    pub fn save(&mut self, saved: CollectionWrite, stores: bool) -> Result<(), OverlayError> {
        let CollectionWrite { key, kind, head, existed, pages } = saved;
        self.check_writable(&key)?;
        let before = if existed { self.unexpired_row(&key)? } else { None };
        let change = |key, value: Option<Bytes>, flags, expires_at_ms| match value {
            Some(value) => RowChange::Put { key, value, flags, expires_at_ms },
            None => RowChange::Delete { key },
        };
        self.note(change(key, head, kind as u8, before.and_then(|row| row.expires_at_ms)));
        pages.into_iter().for_each(|(name, page)| self.note(change(name, page, 0, None)));
        self.stores |= stores;
        if self.own_bytes > self.entry_bytes_max { Err(OverlayError::TooLarge) } else { Ok(()) }
    }

    /// True if the call runs as a transaction.
    #[doc(hidden)]
    pub fn is_over_locked(&self) -> bool {
        matches!(self.rows, BaseRows::Locked(..))
    }

    fn find_page(&self, name: &Bytes) -> Result<Option<Row>, MissingRows> {
        let written = PageId::of(name)
            .and_then(|id| self.own_pages.get(&id).or_else(|| self.kept_pages.get(&id)));
        match written {
            Some((_, page)) => Ok(page.clone().map(|value| self.page_row(value))),
            None => match self.find_borrowed(name) {
                Some(BorrowedPage::Written(page)) => Ok(page.map(|value| self.page_row(value))),
                Some(BorrowedPage::Stored(original)) => self.read_row(&original),
                None => self.read_row(name),
            },
        }
    }

    fn find_borrowed(&self, name: &[u8]) -> Option<BorrowedPage> {
        self.borrowings.borrow().find(PageId::of(name)?)
    }

    fn page_row(&self, value: Bytes) -> Row {
        Row { version: self.version + 1, flags: 0, expires_at_ms: None, value }
    }

    /// Takes the kept rows and pages, in the order of their keys and latest names.
    fn take_kept(&mut self) -> impl Iterator<Item = (Bytes, Option<Row>)> + use<> {
        let mut rows = Vec::from_iter(std::mem::take(&mut self.kept));
        let pages = std::mem::take(&mut self.kept_pages).into_values();
        rows.extend(pages.map(|(name, page)| (name, page.map(|value| self.page_row(value)))));
        // The pages of each collection are in order already.
        rows.sort_by(|one, other| one.0.cmp(&other.0));
        rows.into_iter()
    }
}

fn page_bytes((name, page): &(Bytes, Option<Bytes>)) -> usize {
    name.len() + page.as_ref().map_or(0, Bytes::len)
}

/// True if a watcher misses a change when `row` replaces the uncommitted row `earlier`. Of a collection, watchers learn
/// only that it has changed.
fn hides(row: &Option<Row>, earlier: &Option<Row>) -> bool {
    ![row, earlier].iter().all(|it| it.as_ref().is_some_and(|row| row.flags != 0))
}
