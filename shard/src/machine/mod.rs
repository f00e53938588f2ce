//! The state machine of a shard: applies commands to its rows, deterministically.
//!
//! Every replica applies the same commands in the same order and must reach the same rows, the same
//! versions and the same outcomes. So nothing here depends on a clock, on settings, or on where
//! rows are stored: a command that needs the old value of a key that is not in memory is returned
//! ([`Applied::Missing`]) without any change, and applied again with the fetched row.
//!
//! | file | subject |
//! | --- | --- |
//! | `apply_queue` | committed entries that wait to be applied |
//! | `execution` | one write: reading rows and gathering changes |
//! | `strings`, `keys` | the single kinds of writes |
//! | `collections` | moving and copying the pages of collections |
//! | `head_index` | which collections may have died, for the leader's sweep |
//! | `earliest_expiry` | when the leader must search for expired rows |
//! | `float`, `big_uint` | decimal numbers as Redis computes them |
//! | `sessions` | recognizing retries |
//! | `damaged_rows` | guessing, when an operator has accepted the loss of rows |
//! | `restore` | a backup that is being restored |
//! | `transactions`, `transaction_table`, `locks` | the steps of writes over several shards, and what is kept between them |
//! | `handovers` | keys that leave for a neighbour, or come from one |
//! | `adoption` | a new shard that takes over the tables of the shard that it is split off |
//! | `reservations` | pages that arrive while another shard still serves their collection |
//! | `history` | the latest changes of watched keys |
//! | `overlay`, `base_rows` | uncommitted writes on top of the rows, for calls and transactions |
//! | `borrowed_pages` | large collections that a transaction renames or copies without reading them |
//! | `read_ahead` | the pages that a transaction locks before its call needs them |
//! | `meta` | the shard's record in a checkpoint |
//!
//! Invariants:
//!
//! * A command is applied whole or not at all, and readers never see half of it.
//! * A key outside the shard's range is never written, even if the router sent it.
//! * Timestamps never decrease.
//!
//! What is absent: Raft, and replies to clients (`replica` matches outcomes to requests).

mod adoption;
pub mod apply_queue;
mod base_rows;
mod big_uint;
mod borrowed_pages;
mod collections;
mod damaged_rows;
mod earliest_expiry;
mod execution;
mod float;
#[cfg(test)]
mod golden;
mod handovers;
mod head_index;
mod history;
mod keys;
mod locks;
mod meta;
mod overlay;
mod read_ahead;
mod reservations;
mod restore;
pub mod sessions;
mod strings;
mod transaction_table;
mod transactions;

pub use base_rows::{LockedRows, UnlockedReads};
pub use borrowed_pages::BorrowedPages;
#[doc(hidden)]
pub use damaged_rows::Guess;
pub(crate) use damaged_rows::{is_lost, lost_row};
pub use execution::ATOMIC_BYTES_MAX;
pub use float::Float;
pub use head_index::Suspects;
pub(crate) use head_index::{HeadIndex, LivingHead};
pub use history::{History, WATCHED_FOR_MS};
pub use locks::Locks;
pub(crate) use locks::hash;
pub use meta::Handovers;
pub use meta::ShardMeta;
pub(crate) use overlay::OverlayContext;
pub use overlay::{Overlay, OverlayClock, OverlayError, READ_BYTES_MAX};
pub use strings::parse_integer;
pub use transaction_table::Transactions;

#[doc(hidden)]
pub use crate::compat::in_machine::*;

use crate::codec::Writer;
use crate::command::{
    Called, Change, Command, CommandFailure, HandoverRole, MembersChange, Origin, RestoreStep,
    Restores, WatchKind, Write, WriteOutcome,
};
use crate::descriptor::Descriptor;
use crate::format::{FORMAT_10, FORMAT_19, FORMAT_20, FORMAT_22, FORMAT_NEWEST, Format};
use crate::members::Members;
use bytes::{Bytes, BytesMut};
use earliest_expiry::EarliestExpiry;
use execution::{Execution, MissingRows};
use flotilla_mutation::{Mutation, planted};
use flotilla_raft::Index;
use flotilla_storage::store::{Row, RowChange, Shard};
use flotilla_storage::{KeyRange, pages};
use sessions::{SessionLookup, SessionTable};
use std::collections::{BTreeMap, BTreeSet};
use transaction_table::RecentWrites;

/// Rows that were read from below the memtables for waiting commands.
pub type Fetched = BTreeMap<Bytes, Option<Row>>;

/// The result of applying a command.
#[derive(Debug, PartialEq, Eq)]
pub enum Applied {
    /// A client's write was applied; includes deterministic failures.
    Outcome(WriteOutcome),
    /// Only the time advanced.
    Time,
    /// The shard was upgraded, and has this format from now on.
    Raised(Format),
    /// The shard has other members from now on.
    Reconfigured {
        /// The members before the change.
        before: Box<Members>,
    },
    /// Nothing was changed: the current rows of these keys must be read first.
    Missing(Vec<Bytes>),
}

/// The rows of one shard and its metadata.
pub struct Machine {
    descriptor: Descriptor,
    format: Format,
    /// The highest format that this release reads.
    newest: Format,
    shard: Shard,
    stamp_ms: u64,
    ceiling_ms: u64,
    ahead_ms: i64,
    expiring_until_ms: u64,
    pub(crate) earliest_expiry: EarliestExpiry,
    members: Option<(Index, Members)>,
    restores: Restores,
    sessions: SessionTable,
    transactions: Transactions,
    recent_writes: RecentWrites,
    handovers: Handovers,
    history: History,
    changed_keys: ChangedKeys,
    /// False only if it is certain that no page of a collection is stored. That is unknown after a
    /// restart.
    may_have_pages: bool,
    /// The shard was upgraded to collections in this process run, and no sweep has shown yet that
    /// all keys in the range reserved for pages are renamed.
    may_have_legacy_keys: bool,
    /// The shard's version just before the last write of a page, plus one.
    pages_written_at: u64,
    /// Only a leader whose shard has pages keeps it.
    pub(crate) head_index: Option<Box<HeadIndex>>,
    /// Set from the first guess until the end of the replay.
    pub(crate) guess: Option<Box<Guess>>,
}

impl Machine {
    /// A state machine over rows that were opened or created with `meta`.
    pub fn new(meta: ShardMeta, mut shard: Shard) -> Machine {
        shard.set_pages_since((meta.format >= FORMAT_19).then_some(0));
        Machine {
            descriptor: meta.descriptor,
            format: meta.format,
            newest: FORMAT_NEWEST,
            pages_written_at: 0,
            head_index: None,
            guess: None,
            may_have_legacy_keys: false,
            may_have_pages: shard.version() > 0 && meta.format >= FORMAT_19,
            shard,
            stamp_ms: meta.stamp_ms,
            ceiling_ms: meta.ceiling_ms,
            ahead_ms: meta.ahead_ms,
            expiring_until_ms: meta.expiring_until_ms,
            earliest_expiry: EarliestExpiry::new(meta.expiring_until_ms > 0),
            members: meta.members,
            restores: meta.restores,
            sessions: meta.sessions,
            transactions: meta.transactions,
            recent_writes: RecentWrites::default(),
            handovers: meta.handovers,
            history: meta.history,
            changed_keys: ChangedKeys::default(),
        }
    }

    /// Makes the state machine act as a release that reads formats up to `newest`.
    ///
    /// # Panics
    ///
    /// If the shard's format is newer: continuing would make replicas diverge.
    pub fn of_release(self, newest: Format) -> Machine {
        assert!(
            self.format <= newest,
            "the shard was upgraded to format {}, beyond {newest}",
            self.format
        );
        Machine { newest, ..self }
    }

    /// The shard's descriptor after everything applied so far.
    pub fn descriptor(&self) -> &Descriptor {
        &self.descriptor
    }

    /// The format that determines how commands are applied, and what may be written into the log.
    pub fn format(&self) -> Format {
        self.format
    }

    /// # Panics
    ///
    /// If an entry has a newer format than this release reads.
    pub(crate) fn expect_format(&self, format: Format) {
        assert!(format <= self.newest, "an entry of format {format}, beyond {}", self.newest);
    }

    /// The rows, for reading.
    pub fn shard(&self) -> &Shard {
        &self.shard
    }

    /// The rows, for freezing.
    pub fn shard_mut(&mut self) -> &mut Shard {
        &mut self.shard
    }

    /// The timestamp of the last applied command.
    pub fn stamp_ms(&self) -> u64 {
        self.stamp_ms
    }

    /// The record for a checkpoint.
    pub fn meta(&self) -> ShardMeta {
        ShardMeta {
            descriptor: self.descriptor.clone(),
            format: self.format,
            stamp_ms: self.stamp_ms,
            ceiling_ms: self.ceiling_ms,
            ahead_ms: self.ahead_ms,
            expiring_until_ms: self.expiring_until_ms,
            members: self.members.clone(),
            restores: self.restores.clone(),
            sessions: self.sessions.clone(),
            transactions: self.transactions.clone(),
            handovers: self.handovers.clone(),
            history: self.recorded_history(),
        }
    }

    /// The change history for the record. During a split each half has its own size limit, because
    /// the record may become a gift.
    fn recorded_history(&self) -> History {
        if let crate::HandoverRole::Giving(handover) = &self.handovers.role
            && self.format >= FORMAT_20
            && let Some(kept) = handover.giver.range.without(&handover.range)
            && !kept.is_empty()
        {
            let mut history = self.history.newest_of(&kept);
            history.absorb(self.history.newest_of(&handover.range), &handover.range);
            return history;
        }
        self.history.for_checkpoint()
    }

    /// The members, with the index of their entry, as of the last applied entry; `None` if they
    /// have never changed.
    pub fn members(&self) -> Option<&(Index, Members)> {
        self.members.as_ref()
    }

    /// Encodes the session table and the change history of `range`, for the destination of a
    /// handover.
    pub(crate) fn sessions_to_bytes(&self, range: &KeyRange) -> Bytes {
        let (mut buffer, history) = (BytesMut::new(), self.history.newest_of(range));
        let out = &mut Writer::new(&mut buffer);
        self.sessions.encode(out);
        if !history.is_empty() {
            history.encode(out);
        }
        buffer.freeze()
    }

    /// The latest changes of watched keys.
    pub(crate) fn history(&self) -> &History {
        &self.history
    }

    /// Drops the oldest changes of watched keys beyond `bytes_max`.
    pub(crate) fn trim_history(&mut self, bytes_max: usize) {
        self.history.trim(bytes_max);
    }

    /// The keys that have changed while clients wait on this replica.
    pub(crate) fn changed_keys(&mut self) -> &mut ChangedKeys {
        &mut self.changed_keys
    }

    /// Looks up a write in the session table by its request id, as of the last applied command.
    pub(crate) fn look_up(&self, origin: &Origin) -> SessionLookup<'_> {
        self.sessions.look_up(origin)
    }

    /// The earliest time that a command's timestamp or a read may use: an earlier leader may have
    /// served reads up to then. Milliseconds since the Unix epoch.
    pub fn clock_floor_ms(&self) -> u64 {
        self.stamp_ms.max(self.ceiling_ms)
    }

    /// Rows that expire at this time or earlier have expired, according to the log. It is the last
    /// command's timestamp, or the time up to which a leader before 0.2 may have served reads by
    /// its own clock, as far as `clock_ms` has reached that.
    pub fn revealed_ms(&self, clock_ms: u64) -> u64 {
        self.stamp_ms.max(clock_ms.min(self.ceiling_ms))
    }

    /// The last logged offset of the shard's clock from the nodes' wall clocks; 0 before format 10.
    pub fn ahead_ms(&self) -> i64 {
        self.ahead_ms
    }

    /// True if a row may expire after `ms`. False positives are possible.
    pub fn may_expire_after(&self, ms: u64) -> bool {
        self.expiring_until_ms > ms
    }

    /// True if there may be rows that have expired or will, so that a search for them is needed.
    /// False positives are possible.
    pub fn may_hold_expired(&self) -> bool {
        self.expiring_until_ms > 0
    }

    /// True if there may be pages of collections, so that a search for orphaned pages is needed.
    pub fn may_have_pages(&self) -> bool {
        self.may_have_pages
    }

    /// Records that a sweep found no page at `version`.
    pub(crate) fn had_no_pages_at(&mut self, version: u64) {
        self.may_have_pages &= self.pages_written_at > version;
    }

    /// Applies one committed command. `fetched` holds rows from below the memtables, read after
    /// the last applied command.
    pub fn apply(&mut self, command: &Command, fetched: &Fetched) -> Applied {
        let stamp_ms = self.stamp_ms.max(command.stamp_ms);
        let applied = match &command.change {
            Change::Ceiling { ms } => {
                self.ceiling_ms = self.ceiling_ms.max(*ms);
                Applied::Time
            }
            Change::Time { ahead_ms } => {
                self.expect_format(FORMAT_10);
                self.ahead_ms = *ahead_ms;
                Applied::Time
            }
            Change::Compare(_) => {
                self.expect_format(FORMAT_20);
                Applied::Time
            }
            Change::Watch(kind) => {
                self.expect_format(FORMAT_20);
                let own = &self.descriptor.range;
                self.history.watch(self.format, *kind, own, own, self.shard.version(), stamp_ms);
                Applied::Time
            }
            Change::RaiseFormat { format } => {
                self.expect_format(*format);
                if self.format < FORMAT_19 && *format >= FORMAT_19 {
                    self.allow_pages();
                }
                self.format = self.format.max(*format);
                Applied::Raised(self.format)
            }
            Change::Members(change) => {
                self.expect_format(FORMAT_10);
                Applied::Reconfigured { before: Box::new(self.reconfigure(change)) }
            }
            Change::Write(write) => match self.write(command, write, stamp_ms, fetched) {
                Ok(outcome) => Applied::Outcome(outcome),
                Err(MissingRows(keys)) => return Applied::Missing(keys),
            },
        };
        self.sessions.advance(self.stamp_ms, stamp_ms);
        self.history.advance(self.stamp_ms, stamp_ms);
        self.stamp_ms = stamp_ms;
        applied
    }

    /// Takes over new members and returns the previous ones. Which changes are allowed was decided
    /// when the entry was appended: once committed, it always takes effect.
    fn reconfigure(&mut self, change: &MembersChange) -> Members {
        let voters = &self.descriptor.replicas;
        let before = self.members.take().map(|(_, members)| members);
        let before = before.unwrap_or_else(|| Members::of_voters(voters.clone()));
        let mut replicas = change.members.voters.clone();
        replicas.sort_by_key(|replica| replica.node);
        self.descriptor.replicas = replicas;
        self.descriptor.epoch.conf_version = change.conf_version;
        self.members = Some((change.at, change.members.clone()));
        before
    }

    /// Runs a write, unless its session has applied it already.
    fn write(
        &mut self,
        command: &Command,
        write: &Write,
        stamp_ms: u64,
        fetched: &Fetched,
    ) -> Result<WriteOutcome, MissingRows> {
        self.expect_format(write.format());
        if let Write::Transaction { step, .. } = write {
            return self.transaction_step(command, write, step, stamp_ms, fetched);
        }
        if let Write::Handover(step) = write {
            let outcome = self.handover_step(step, stamp_ms);
            self.end_stray_reservations();
            return Ok(WriteOutcome::Handover(outcome));
        }
        // Checked first: a retry gets the first reply even if the range has changed since.
        if let Some(outcome) = self.repetition(&command.origin, stamp_ms) {
            return Ok(outcome);
        }
        if let Some(failure) = self.obstacle(write) {
            return Ok(WriteOutcome::Failed(failure));
        }
        let outcome = self.carry_out(write, stamp_ms, command.value_bytes_max, fetched)?;
        // Restore steps are idempotent, and must not add a session to the table.
        if !matches!(write, Write::Restore { .. }) {
            self.sessions.record_in(self.format, &command.origin, stamp_ms, &outcome);
        }
        Ok(outcome)
    }

    /// The outcome for a write that is, or may be, a duplicate; `None` if the write is new.
    fn repetition(&mut self, origin: &Origin, stamp_ms: u64) -> Option<WriteOutcome> {
        match self.sessions.look_up(origin) {
            SessionLookup::Never => None,
            SessionLookup::Answered(outcome) => {
                let outcome = outcome.clone();
                self.sessions.touch(origin, stamp_ms);
                Some(outcome)
            }
            SessionLookup::Refused(failure) => Some(WriteOutcome::Failed(failure)),
        }
    }

    /// Why a write cannot take effect in this shard now. Such a failure is never recorded in the
    /// session table: a retry may succeed later, or in the shard that now holds the key.
    fn obstacle(&self, write: &Write) -> Option<CommandFailure> {
        let mut outside = match write {
            Write::DeleteRange { range }
            | Write::Restore { range, .. }
            | Write::Watch { range } => !self.has_range(range),
            _ => {
                write.as_lock().is_some_and(|lock| !lock.ranges.iter().all(|it| self.has_range(it)))
            }
        };
        write.for_each_key(|key| outside |= !self.shard.is_within(key, &self.descriptor.range));
        if outside {
            Some(CommandFailure::OutOfRange)
        } else if self.is_closed_for(write) {
            Some(CommandFailure::Restoring)
        } else {
            self.is_locked_for(write).then_some(CommandFailure::Locked)
        }
    }

    /// Executes a write that is no duplicate, and whose keys lie in this shard.
    fn carry_out(
        &mut self,
        write: &Write,
        stamp_ms: u64,
        value_bytes_max: u64,
        fetched: &Fetched,
    ) -> Result<WriteOutcome, MissingRows> {
        match write {
            Write::DeleteRange { range } => return Ok(self.delete_range(range)),
            Write::Watch { range } => {
                let (own, version) = (&self.descriptor.range, self.shard.version());
                self.history.watch(self.format, WatchKind::Values, range, own, version, stamp_ms);
                return Ok(WriteOutcome::Batch { version, written: true });
            }
            Write::Sweep { pages } => {
                self.note_heads(&[]);
                return Ok(self.sweep(pages));
            }
            Write::Restore { restore, step, range } => {
                self.expect_format(FORMAT_10);
                if matches!(**step, RestoreStep::Open { .. }) {
                    self.changed_keys.note_range(range);
                }
                return Ok(self.restore(*restore, step, stamp_ms));
            }
            Write::Called(called) => {
                self.expect_format(FORMAT_10);
                let is_new = |(origin, _): &_| self.look_up(origin) == SessionLookup::Never;
                if !called.replies.iter().all(is_new) {
                    // A call is a duplicate, so reject the batch. The leader detects which one when
                    // it runs the calls again.
                    let version = self.shard.version();
                    let outcome = WriteOutcome::Batch { version, written: false };
                    if self.format >= FORMAT_22 {
                        self.change_rows(Vec::new());
                    }
                    self.follow_guess(write, &outcome, &BTreeSet::new());
                    return Ok(outcome);
                }
            }
            _ => {}
        }
        let mut execution = Execution::new(&self.shard, fetched, stamp_ms, value_bytes_max);
        execution.has_whole_steps = self.format >= FORMAT_20;
        execution.unknown = self.guess.as_ref().map(|guess| &guess.unknown);
        let mut outcome =
            execution.write(write).map_err(|missing| execution.with_pages_read(missing))?;
        // So versions depend on the log alone, and a replay that lacks a row gives all others their old ones.
        execution.takes_version |= self.format >= FORMAT_22;
        let lost = execution.lost_keys.take();
        if !damaged_rows::is_rejection(&outcome) {
            lost.iter().filter(|key| !pages::is_name(key)).for_each(|key| execution.delete(key));
        }
        let (changes, expiring_until_ms) = execution.finish();
        debug_assert!(
            !matches!(outcome, WriteOutcome::Failed(_))
                || changes.iter().all(Vec::is_empty)
                || !lost.is_empty(),
            "a write that fails changes no row"
        );
        self.expiring_until_ms = self.expiring_until_ms.max(expiring_until_ms);
        if let Some(changes) = changes {
            // Reaping is not reported to watchers: they know when rows expire, and many expired
            // rows are never reaped.
            let is_reap = matches!(write, Write::Reap { .. });
            if is_reap {
                self.note_heads(&changes);
                self.changed_keys.note(&changes);
            }
            _ = if is_reap { self.shard.apply(changes) } else { self.change_rows(changes) };
            if planted(Mutation::RuleBeforeRaise) && self.format < self.newest {
                // As if the newer format counted versions differently.
                self.shard.apply(Vec::new());
            }
        }
        self.follow_guess(write, &outcome, &lost);
        if let Write::Called(called) = write
            && matches!(outcome, WriteOutcome::Batch { written: true, .. })
        {
            self.record_calls(called, stamp_ms);
        } else if !lost.is_empty() {
            outcome = WriteOutcome::Failed(CommandFailure::RowDamaged);
        }
        Ok(outcome)
    }

    /// Applies the changes that clients have made, and returns their version.
    fn change_rows(&mut self, mut changes: Vec<RowChange>) -> u64 {
        self.note_pages(changes.iter().filter_map(|change| match change {
            RowChange::Put { key, .. } | RowChange::Restore { key, .. } => Some(key),
            RowChange::Delete { .. } | RowChange::DeleteRange(_) => None,
        }));
        let expiries = changes.iter().filter_map(|change| match change {
            RowChange::Put { expires_at_ms, .. } => *expires_at_ms,
            RowChange::Restore { row, .. } => row.expires_at_ms,
            RowChange::Delete { .. } | RowChange::DeleteRange(_) => None,
        });
        self.earliest_expiry.note(expiries.min());
        self.guess.iter_mut().for_each(|guess| guess.note_changes(&mut changes));
        self.changed_keys.note(&changes);
        self.note_heads(&changes);
        self.history.stage(&changes);
        let version = self.shard.apply(changes);
        self.history.commit(version);
        version
    }

    /// Shows the head index the changes of the command that is about to be applied.
    fn note_heads(&mut self, changes: &[RowChange]) {
        if let Some(index) = &mut self.head_index {
            index.note(self.shard.version(), self.stamp_ms, changes);
        }
    }

    /// Records whether any of `keys`, which are about to be written, is a page of a collection.
    fn note_pages<'a>(&mut self, mut keys: impl Iterator<Item = &'a Bytes>) {
        if self.format >= FORMAT_19 && keys.any(|key| pages::is_name(key)) {
            (self.may_have_pages, self.pages_written_at) = (true, self.shard.version() + 1);
        }
    }

    /// Stores the replies of calls in the session table, to deduplicate retries.
    fn record_calls(&mut self, called: &Called, stamp_ms: u64) {
        // In ascending order, and with a fresh lookup for each: recording a reply may evict earlier
        // ones of its session.
        let mut replies: Vec<_> = called.replies.iter().collect();
        replies
            .sort_by_key(|(origin, _)| (origin.session, origin.session_born_ms, origin.sequence));
        for (origin, reply) in replies {
            if self.sessions.look_up(origin) == SessionLookup::Never {
                let outcome = WriteOutcome::Called { reply: reply.clone() };
                self.sessions.record_in(self.format, origin, stamp_ms, &outcome);
            }
        }
    }

    fn delete_range(&mut self, range: &KeyRange) -> WriteOutcome {
        // The store may hold rows outside the range: rows given to another shard, or pages that
        // arrived ahead of their heads.
        let keeps_other_rows = match self.handovers.role {
            HandoverRole::Giving(_) => true,
            HandoverRole::Taking(_) => self.format >= FORMAT_19,
            HandoverRole::Idle | HandoverRole::Ended => false,
        };
        let version = match range.clip(&self.descriptor.range) {
            None => self.shard.version(),
            Some(part) if part == self.descriptor.range && !keeps_other_rows => {
                self.expiring_until_ms = 0;
                self.earliest_expiry = EarliestExpiry::new(false);
                self.handovers.reservations.clear();
                self.changed_keys.note_range(&part);
                self.guess.iter_mut().for_each(|guess| guess.unknown.clear());
                let version = self.shard.clear();
                self.history.stage(&[RowChange::DeleteRange(part)]);
                self.history.commit(version);
                version
            }
            Some(part) => self.change_rows(vec![RowChange::DeleteRange(part)]),
        };
        WriteOutcome::RangeDeleted { version }
    }

    /// The part of `range` that this shard holds.
    pub fn clip(&self, range: &KeyRange) -> Option<KeyRange> {
        range.clip(&self.descriptor.range)
    }
}

/// The keys that commands have changed, recorded only while clients are blocked on keys of this replica
/// (`replica::waiters`). It has no influence on the outcome of a command.
#[derive(Debug, Default)]
pub(crate) struct ChangedKeys {
    pub(crate) is_on: bool,
    pub(crate) keys: Vec<Bytes>,
    pub(crate) ranges: Vec<KeyRange>,
}

impl ChangedKeys {
    fn note(&mut self, changes: &[RowChange]) {
        if !self.is_on {
            return;
        }
        for change in changes {
            match change {
                RowChange::Put { key, .. }
                | RowChange::Restore { key, .. }
                | RowChange::Delete { key } => self.keys.push(key.clone()),
                RowChange::DeleteRange(range) => self.note_range(range),
            }
        }
    }

    fn note_range(&mut self, range: &KeyRange) {
        if self.is_on {
            self.ranges.push(range.clone());
        }
    }
}
