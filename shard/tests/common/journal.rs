//! A journal in memory that loses unsynced writes in a crash.

use flotilla_shard::command::MembersChange;
use flotilla_shard::raft::{self, HardState, Index, Position, Recovered, Term};
use flotilla_storage::journal::{Change, LogEntry, Write};
use std::collections::VecDeque;

/// The journal of one replica.
#[derive(Default)]
pub struct Journal {
    state: HardState,
    base: (u64, u64),
    entries: Vec<LogEntry>,
    /// Writes that are not synced yet.
    queue: VecDeque<Write>,
    /// While set, nothing becomes durable.
    pub stalled: bool,
    /// While set, votes become durable, entries do not.
    pub entries_stalled: bool,
    /// The replica has recorded that it lost content.
    pub is_suspect: bool,
}

impl Journal {
    pub fn submit(&mut self, write: Write) {
        self.queue.push_back(write);
    }

    /// Syncs everything, and returns the last ticket.
    pub fn sync(&mut self) -> Option<u64> {
        if self.stalled {
            return None;
        }
        let has_entries = |write: &Write| match &write.change {
            Change::Append { entries, .. } => !entries.is_empty(),
            _ => false,
        };
        let mut ticket = None;
        while let Some(write) = self.queue.pop_front() {
            if self.entries_stalled && has_entries(&write) {
                self.queue.push_front(write);
                break;
            }
            if write.ticket != 0 {
                ticket = Some(write.ticket);
            }
            self.write(write.change);
        }
        ticket
    }

    pub fn base(&self) -> u64 {
        self.base.0
    }

    fn write(&mut self, change: Change) {
        match change {
            Change::Append { state, entries } => {
                if let Some(state) = state {
                    self.state = HardState::decode(&state).expect("a replica wrote it");
                }
                if let Some(first) = entries.first() {
                    self.entries.retain(|entry| entry.index < first.index);
                    let last = self.entries.last().map_or(self.base.0, |entry| entry.index);
                    assert_eq!(first.index, last + 1, "the log has no gaps");
                }
                self.entries.extend(entries);
            }
            Change::Compact { index, term } if index > self.base.0 => {
                let holds = self.entries.iter().any(|e| (e.index, e.term) == (index, term));
                self.entries.retain(|entry| holds && entry.index > index);
                self.base = (index, term);
            }
            Change::Compact { .. } => {}
            Change::Suspect | Change::Lost => self.is_suspect = true,
            other => panic!("a replica writes nothing like {other:?}"),
        }
    }

    pub fn read(&self, from: u64, to: u64) -> Option<Vec<LogEntry>> {
        let wanted = self.entries.iter().filter(|entry| (from..=to).contains(&entry.index));
        let entries: Vec<LogEntry> = wanted.cloned().collect();
        entries.first().is_some_and(|entry| entry.index == from).then_some(entries)
    }

    /// The membership changes in log entries after `rows`.
    pub fn members_after(&self, rows: Position) -> Vec<MembersChange> {
        let later = self.entries.iter().filter(|entry| entry.index > rows.index.0);
        let found: Vec<_> = later.filter_map(|it| MembersChange::of(&it.payload)).collect();
        // Check that the chain of back-pointers from the hard state leads to the same changes.
        let mut index = self.state.configured;
        for change in found.iter().rev() {
            assert_eq!(index, change.at, "the chain of members");
            index = change.previous;
        }
        assert!(index <= rows.index, "members at {index} are missing");
        found
    }

    /// Replaces the journal with a copy from the time when `last` was the last entry.
    pub fn restore_copy(&mut self, last: u64) {
        self.entries.retain(|entry| entry.index <= last);
    }

    /// Simulates a crash: drops unsynced writes and returns the recovered state, given rows that
    /// end at `rows`.
    pub fn crash(&mut self, rows: Position) -> Recovered {
        self.queue.clear();
        self.stalled = false;
        let mut term_starts: Vec<Position> = Vec::new();
        for entry in &self.entries {
            if term_starts.last().is_none_or(|start| start.term.0 != entry.term) {
                term_starts.push(position((entry.index, entry.term)));
            }
        }
        let mut restored = Recovered {
            hard_state: self.state,
            base: position(self.base),
            term_starts,
            last_index: Index(self.entries.last().map_or(self.base.0, |entry| entry.index)),
            applied: rows.index,
            needs_snapshot: false,
            configurations: Vec::new(),
        };
        if restored.resume_after_swap(rows) {
            self.write(Change::Compact { index: rows.index.0, term: rows.term.0 });
        }
        restored
    }
}

pub fn position((index, term): (u64, u64)) -> Position {
    Position { index: raft::Index(index), term: Term(term) }
}
