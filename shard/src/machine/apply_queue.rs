//! Committed entries that wait to be applied to the state machine.
//!
//! Entries are applied strictly in order. When a command needs rows that are not in memory, only
//! this group's queue is parked, not the lane: the rows of that command, and of those queued behind
//! it, are requested together, and applying continues when they have arrived. Rows in memory are
//! looked up together for several entries, too, before the first is applied.
//!
//! Invariants:
//!
//! * Positions are applied without gaps, each once. The writes of a bundle are applied in one go.
//! * Fetched rows are dropped at the first wait after a command was applied: its write could have
//!   moved below the memtables unnoticed. Rows that were read before a proposal are used until the
//!   memtable is frozen.
//!
//! What is absent: waiting clients (`replica::writes`), and reading the rows.

use crate::codec::DecodeError;
use crate::collection::Kind;
use crate::command::{Change, Command, Commands, Slice, Write, WriteOutcome};
use crate::format::FORMAT_10;
use crate::machine::{Applied, Fetched, Machine, is_lost, lost_row};
use crate::members::Members;
use bytes::Bytes;
use flotilla_raft::{Entry, Position};
use flotilla_storage::store::Lookup;
use std::collections::{BTreeSet, VecDeque};

/// Number of queued commands whose rows are requested in advance.
const LOOK_AHEAD_COMMANDS: usize = 256;

/// Pause after a failed read of rows, in ticks: one at first, doubling up to this maximum.
const PAUSE_TICKS_MAX: u32 = 64;

/// The result of trying to apply the next entry.
pub enum ApplyStep {
    /// A command was applied. `outcome` is `None` for entries that are not a client's write.
    Applied {
        /// The entry's place in the log.
        position: Position,
        /// The write's index within its entry: a bundle has several writes.
        part: u32,
        /// The outcome of the write.
        outcome: Option<WriteOutcome>,
    },
    /// A membership change was applied.
    Reconfigured {
        /// The members before the change.
        before: Box<Members>,
    },
    /// The entry of a comparison was applied. The rows must be pinned before the next step.
    Compare {
        /// The entry's place in the log.
        position: Position,
        /// The rows to sum.
        slice: Box<Slice>,
    },
    /// The queue is parked until the rows of these keys have arrived.
    Read {
        /// Identifies the read; pass it back with the rows.
        serial: u64,
        /// The keys of the missing rows.
        keys: Vec<Bytes>,
    },
    /// There is nothing to apply now.
    Idle,
}

/// A committed log entry, or one write of an entry that contains several writes.
struct QueuedCommand {
    position: Position,
    part: u32,
    /// True for the last write of its entry.
    ends_entry: bool,
    /// `None` for an entry without a command.
    command: Option<Command>,
    /// Bytes of the entry; 0 for all but its last write.
    payload_bytes: usize,
}

impl QueuedCommand {
    fn write(&self) -> Option<&Write> {
        match &self.command.as_ref()?.change {
            Change::Write(write) => Some(write),
            _ => None,
        }
    }
}

/// The queue between commit and state machine.
pub struct ApplyQueue {
    queue: VecDeque<QueuedCommand>,
    applied: Position,
    /// The serial of the request for rows that the queue is parked for.
    parked: Option<u64>,
    /// Rows could not be read: they are requested again after this many ticks.
    pause_ticks: u32,
    /// The pause after the next failure.
    next_pause_ticks: u32,
    /// A requested row is damaged. The rows of the next command are then requested one by one,
    /// since the damage may concern another key, or a later command.
    one_by_one: bool,
    /// The key of the row that was requested alone.
    asked: Option<Bytes>,
    serial: u64,
    fetched: Fetched,
    /// The rows of `fetched` that lack their values, and so may serve only the next command.
    emptied: Vec<Bytes>,
    /// Some of `fetched` may be older than an applied command, and must not outlast the next wait.
    may_be_outdated: bool,
    /// Rows below the memtables that were read before the commands that need them were proposed.
    read_before: Fetched,
    /// Bytes of commands applied since the last freeze: what a restart would apply again.
    replay_bytes: u64,
}

impl ApplyQueue {
    /// An empty queue over rows that contain everything through `applied`.
    pub fn new(applied: Position) -> ApplyQueue {
        ApplyQueue {
            queue: VecDeque::new(),
            applied,
            parked: None,
            pause_ticks: 0,
            next_pause_ticks: 1,
            one_by_one: false,
            asked: None,
            serial: 0,
            fetched: Fetched::new(),
            emptied: Vec::new(),
            may_be_outdated: false,
            read_before: Fetched::new(),
            replay_bytes: 0,
        }
    }

    /// Empties the queue after the rows were replaced by a version that contains everything through
    /// `applied`. The serial keeps counting, so that the reply to an older read is ignored.
    pub fn restart(&mut self, applied: Position) {
        let serial = self.serial;
        *self = ApplyQueue { serial, ..ApplyQueue::new(applied) };
    }

    /// Bytes of commands applied since the last call of [`ApplyQueue::frozen`].
    pub fn replay_bytes(&self) -> u64 {
        self.replay_bytes
    }

    /// Everything applied so far was frozen for a checkpoint.
    pub fn frozen(&mut self) {
        self.replay_bytes = 0;
        self.read_before.clear();
        // A replica that catches up grows the queue's capacity to megabytes. It is freed only once
        // per checkpoint, so that a busy shard does not allocate for every batch of entries.
        self.queue.shrink_to_fit();
    }

    /// Rows that were prefetched before the commands that need them were proposed. They are kept
    /// until a command uses them, or the memtable is frozen for a checkpoint.
    pub(crate) fn read_before(&mut self) -> &mut Fetched {
        &mut self.read_before
    }

    /// Drops the placeholders for damaged rows: no later command may be applied without them.
    pub(crate) fn forget_lost(&mut self) {
        self.fetched.retain(|_, row| !row.as_ref().is_some_and(is_lost));
    }

    /// The last entry that was applied.
    pub fn applied(&self) -> Position {
        self.applied
    }

    /// Queues committed entries for `machine`.
    ///
    /// # Panics
    ///
    /// If a committed command cannot be decoded: either the Raft core or the journal is broken, or
    /// a newer release wrote it, and continuing would make replicas diverge.
    pub fn extend(&mut self, entries: Vec<Entry>, machine: &Machine) {
        let queued_before = self.queue.len();
        entries.into_iter().for_each(|entry| self.push(entry, machine));
        let mut keys = Vec::new();
        for write in self.queue.range(queued_before..).filter_map(QueuedCommand::write) {
            write.for_each_key(|key| keys.push(key.clone()));
        }
        if keys.len() > 1 && !self.is_parked() {
            machine.shard().anticipate(&keys);
        }
    }

    fn push(&mut self, entry: Entry, machine: &Machine) {
        let payload_bytes = entry.payload.len();
        let position = Position { index: entry.index, term: entry.term };
        let queued = |part, command| QueuedCommand {
            position,
            part,
            ends_entry: false,
            command,
            payload_bytes: 0,
        };
        if payload_bytes == 0 {
            self.queue.push_back(QueuedCommand { ends_entry: true, ..queued(0, None) });
            return;
        }
        let commands = decoded(Commands::of(entry.payload));
        if commands.is_bundle() {
            machine.expect_format(FORMAT_10);
        }
        for (part, command) in (0..).zip(commands) {
            self.queue.push_back(queued(part, Some(decoded(command))));
        }
        let last = self.queue.back_mut().expect("no entry is without a command");
        (last.ends_entry, last.payload_bytes) = (true, payload_bytes);
    }

    /// The write that is applied next, if the next entry has one.
    pub(crate) fn next_write(&self) -> Option<&Write> {
        self.queue.front()?.write()
    }

    /// The position and the timestamp of the command that is applied next.
    pub(crate) fn next_entry(&self) -> Option<(Position, u64)> {
        let next = self.queue.front()?;
        Some((next.position, next.command.as_ref()?.stamp_ms))
    }

    /// Number of committed writes in the queue.
    pub fn queued(&self) -> usize {
        self.queue.len()
    }

    /// True while the queue waits for rows: nothing can be applied.
    pub fn is_parked(&self) -> bool {
        self.parked.is_some() || self.is_pausing()
    }

    /// True during the pause after a failed read of rows.
    pub fn is_pausing(&self) -> bool {
        self.pause_ticks > 0
    }

    /// Counts down the pause after a failed read of rows.
    pub fn tick(&mut self) {
        self.pause_ticks = self.pause_ticks.saturating_sub(1);
    }

    /// Handles the rows for the request `serial`. After a failed read they are requested again, but
    /// after a pause: a failing disk is busy, and thousands of shards may wait for it. The reply to
    /// an older request is dropped.
    pub fn fetched(&mut self, serial: u64, rows: Result<Fetched, String>) {
        if self.parked != Some(serial) {
            return;
        }
        self.parked = None;
        match rows {
            Ok(rows) => {
                // Accumulate: rows that arrive in several reads must all be present in the end.
                // They are still current, since nothing was applied after the first arrived.
                self.fetched.extend(rows);
                self.drop_unneeded_values();
                self.next_pause_ticks = 1;
            }
            Err(error) => {
                if self.next_pause_ticks == 1 {
                    tracing::error!(%error, "cannot read rows that a command needs; trying again");
                }
                self.pause_ticks = self.next_pause_ticks;
                self.next_pause_ticks = (self.next_pause_ticks * 2).min(PAUSE_TICKS_MAX);
            }
        }
    }

    /// A removal may have thousands of keys, and needs none of their strings.
    fn drop_unneeded_values(&mut self) {
        let next = self.queue.front().and_then(QueuedCommand::write);
        let Some(Write::Reap { keys } | Write::Delete { keys }) = next else { return };
        for key in keys {
            if let Some(Some(row)) = self.fetched.get_mut(key)
                && Kind::of(row.flags) == Kind::String
                && !row.value.is_empty()
                && !is_lost(row)
            {
                row.value = Bytes::new();
                self.emptied.push(key.clone());
            }
        }
    }

    /// True if the read `serial` was for a single row, without which the next command cannot be applied.
    pub(crate) fn depends_on(&self, serial: u64) -> bool {
        self.parked == Some(serial) && self.asked.is_some()
    }

    /// Reports that a row of the read `serial` is damaged. If it had several, they are read one by one. A single one is
    /// given up, and the next command is applied without it: see `damaged_rows`.
    pub fn met_damage(&mut self, serial: u64) {
        if self.parked != Some(serial) {
            return;
        }
        self.parked = None;
        self.one_by_one = true;
        if let Some(key) = self.asked.take() {
            self.fetched.insert(key, Some(lost_row()));
        }
    }

    /// Applies the next entry.
    ///
    /// # Panics
    ///
    /// If entries are not contiguous: the Raft core is broken, and continuing would make replicas
    /// diverge.
    pub fn step(&mut self, machine: &mut Machine) -> ApplyStep {
        if self.is_parked() {
            return ApplyStep::Idle;
        }
        let Some(QueuedCommand { position, command, .. }) = self.queue.front() else {
            self.fetched.clear();
            return ApplyStep::Idle;
        };
        let position = *position;
        assert_eq!(position.index, self.applied.index.next(), "entries are applied in order");
        let Some(command) = command else {
            return self.done(position, None);
        };
        if let Change::Compare(slice) = &command.change {
            let slice = slice.clone();
            machine.apply(command, &self.fetched);
            self.done(position, None);
            return ApplyStep::Compare { position, slice };
        }
        let mut applied = machine.apply(command, &self.fetched);
        while let Applied::Missing(keys) = &applied
            && !self.read_before.is_empty()
            && keys.iter().all(|key| self.read_before.contains_key(key))
        {
            let rows = keys.iter().filter_map(|key| self.read_before.remove_entry(key));
            self.fetched.extend(rows);
            self.may_be_outdated = true;
            // A write with steps stops at its first missing row, and would start again for each.
            if let Change::Write(write) = &command.change {
                write.for_each_read(&mut |key| {
                    self.fetched.extend(self.read_before.remove_entry(key))
                });
            }
            applied = machine.apply(command, &self.fetched);
        }
        match applied {
            Applied::Outcome(outcome) => self.done(position, Some(outcome)),
            Applied::Time | Applied::Raised(_) => self.done(position, None),
            Applied::Reconfigured { before } => {
                self.done(position, None);
                ApplyStep::Reconfigured { before }
            }
            Applied::Missing(keys) => self.park(machine, keys),
        }
    }

    fn done(&mut self, position: Position, outcome: Option<WriteOutcome>) -> ApplyStep {
        let applied = self.queue.pop_front().expect("the next one was just applied");
        // The removal may have been refused, or have spared a row that was renewed.
        for key in std::mem::take(&mut self.emptied) {
            self.fetched.remove(&key);
        }
        (self.one_by_one, self.asked, self.may_be_outdated) = (false, None, true);
        self.replay_bytes += applied.payload_bytes as u64;
        if applied.ends_entry {
            self.applied = position;
        }
        ApplyStep::Applied { position, part: applied.part, outcome }
    }

    /// Parks the queue, and requests the rows of the next command and of the commands behind it.
    /// Rows fetched for earlier commands are dropped, because they may be outdated.
    fn park(&mut self, machine: &Machine, mut keys: Vec<Bytes>) -> ApplyStep {
        if std::mem::take(&mut self.may_be_outdated) {
            self.fetched.clear();
        }
        keys.retain(|key| !self.fetched.contains_key(key));
        if self.one_by_one {
            keys.truncate(1);
            self.asked = keys.first().cloned();
        }
        let look_ahead = if self.one_by_one { 0 } else { LOOK_AHEAD_COMMANDS };
        for write in self.queue.iter().take(look_ahead).filter_map(QueuedCommand::write) {
            write.for_each_read(&mut |key| {
                if !self.fetched.contains_key(key)
                    && matches!(machine.shard().lookup(key), Lookup::Below)
                {
                    keys.push(key.clone());
                }
            });
        }
        // The keys stay in the order of the commands, since a read of long values returns only the first rows.
        let mut seen = BTreeSet::new();
        keys.retain(|key| seen.insert(key.clone()));
        self.serial += 1;
        self.parked = Some(self.serial);
        ApplyStep::Read { serial: self.serial, keys }
    }
}

fn decoded<T>(result: Result<T, DecodeError>) -> T {
    result.unwrap_or_else(|error| panic!("a committed command cannot be applied: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::descriptor::{Descriptor, Epoch};
    use crate::machine::ShardMeta;
    use flotilla_raft::{Index, Term};
    use flotilla_storage::store::{Store, StoreMetrics, StoreOptions};
    use flotilla_storage::{GroupId, KeyRange};

    #[test]
    fn a_freeze_frees_the_room_of_a_catch_up() {
        let dir = tempfile::tempdir().unwrap();
        let (store, _) =
            Store::open(dir.path(), StoreOptions::default(), StoreMetrics::new()).unwrap();
        let (group, range) = (GroupId(1), KeyRange::whole());
        let shard = store.create_shard(group, range.clone(), Bytes::new());
        let epoch = Epoch { version: 1, conf_version: 1 };
        let descriptor = Descriptor { group, range, epoch, replicas: Vec::new() };
        let mut machine = Machine::new(ShardMeta::new(descriptor), shard);

        let mut queue = ApplyQueue::new(Position::default());
        let entry = |index| Entry { index: Index(index), term: Term(1), payload: Bytes::new() };
        queue.extend((1..=10_000).map(entry).collect(), &machine);
        while queue.queued() > 10 {
            queue.step(&mut machine);
        }
        queue.frozen();
        assert!(queue.queue.capacity() < 100, "room for {} commands", queue.queue.capacity());
        while !matches!(queue.step(&mut machine), ApplyStep::Idle) {}
        assert_eq!(queue.applied(), Position::new(10_000, 1));
    }

    #[test]
    fn a_removal_holds_no_values_and_leaves_no_empty_row_to_later_commands() {
        let (key, value) = (Bytes::from("key"), Bytes::from("value"));
        for write in
            [Write::Reap { keys: vec![key.clone()] }, Write::Delete { keys: vec![key.clone()] }]
        {
            let (mut queue, position) = (ApplyQueue::new(Position::default()), Position::new(1, 1));
            let command = Some(Command {
                origin: Default::default(),
                stamp_ms: 1,
                value_bytes_max: 9,
                change: Change::Write(write),
            });
            queue.queue.push_back(QueuedCommand {
                position,
                part: 0,
                ends_entry: true,
                command,
                payload_bytes: 0,
            });
            queue.parked = Some(1);
            let row = flotilla_storage::store::Row {
                version: 1,
                flags: 0,
                expires_at_ms: None,
                value: value.clone(),
            };
            queue.fetched(1, Ok(Fetched::from_iter([(key.clone(), Some(row))])));
            assert_eq!(queue.fetched[&key].as_ref().unwrap().value, "");
            queue.done(position, None);
            assert!(queue.fetched.is_empty());
        }
    }
}
