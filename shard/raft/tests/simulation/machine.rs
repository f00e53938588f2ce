//! A simulated machine: a disk that survives crashes, and the replica that runs on it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use flotilla_consensus::{
    Configuration, Entry, Fetch, HardState, Index, Persist, Position, Raft, ReadId, Recovered,
    ReplicaId, Term,
};

use crate::{members, simulation::clock::Clock};

/// State that survives a crash. Entries are never deleted; `base` limits what the core may read.
/// Entries covered by a snapshot are copied from the committed log.
#[derive(Default)]
pub struct Disk {
    pub hard_state: HardState,
    pub entries: Vec<Entry>,
    pub base: Index,
    /// End of the rows in the durable checkpoint.
    pub rows: Position,
    /// The rows are unreadable.
    pub rows_lost: bool,
}

impl Disk {
    /// Makes a write durable.
    pub fn write(&mut self, persist: &Persist, committed: &[Entry]) {
        if let Some(base) = persist.reset {
            self.reset(base, committed);
        }
        if let Some(state) = persist.hard_state {
            let before = self.hard_state;
            assert!(state.term >= before.term, "the term went back on disk");
            if state.term == before.term && before.vote.is_some() {
                assert_eq!(state.vote, before.vote, "the vote of a term changed on disk");
            }
            assert!(state.commit >= before.commit, "the commit index went back on disk");
            self.hard_state = state;
        }
        replace_suffix(&mut self.entries, &persist.entries);
        if let Some(last) = persist.entries.last() {
            assert!(last.term <= self.hard_state.term, "an entry newer than the term on disk");
        }
    }

    /// Restarts the log after `base`.
    fn reset(&mut self, base: Position, committed: &[Entry]) {
        restart_log(&mut self.entries, base, committed);
        self.base = base.index;
    }

    pub fn holds(&self, entry: &Entry) -> bool {
        self.entries.get(entry.index.0 as usize - 1) == Some(entry)
    }

    pub fn read(&self, fetch: Fetch) -> Vec<Entry> {
        assert!(fetch.from > self.base, "fetching compacted entries");
        let mut bytes = 0;
        let range = fetch.from.0 as usize - 1..(fetch.to.0 as usize).min(self.entries.len());
        let mut entries = Vec::new();
        for entry in self.entries.get(range).unwrap_or_default() {
            bytes += entry.bytes();
            if bytes > fetch.bytes_max && !entries.is_empty() {
                break;
            }
            entries.push(entry.clone());
        }
        entries
    }

    /// The state after a restart.
    pub fn restored(&mut self, committed: &[Entry]) -> Recovered {
        let term_at = |index: Index| match index.0 {
            0 => Term(0),
            index => self.entries[index as usize - 1].term,
        };
        let mut term_starts: Vec<Position> = Vec::new();
        for entry in &self.entries[self.base.0 as usize..] {
            if term_starts.last().is_none_or(|run| run.term < entry.term) {
                term_starts.push(entry.position());
            }
        }
        let mut restored = Recovered {
            hard_state: self.hard_state,
            base: Position { index: self.base, term: term_at(self.base) },
            term_starts,
            last_index: Index(self.entries.len() as u64),
            applied: self.rows.index,
            needs_snapshot: self.rows_lost,
            configurations: self.configurations(committed),
        };
        if restored.resume_after_swap(self.rows) {
            self.reset(self.rows, committed);
        } else {
            self.check_configured();
        }
        restored
    }

    /// Checks that the hard state points to the latest configuration in the log.
    fn check_configured(&self) {
        let later = self.entries.get(self.rows.index.0 as usize..).unwrap_or_default();
        let configured = self.hard_state.configured;
        match configurations(later).last() {
            Some((latest, _)) => assert_eq!(configured, *latest, "the latest configuration"),
            None => assert!(configured <= self.rows.index, "a configuration at {configured}"),
        }
    }

    /// The configurations after a restart: that of the state machine, unless its rows are lost,
    /// then those in later log entries.
    fn configurations(&self, committed: &[Entry]) -> Vec<(Index, Configuration)> {
        let rows = if self.rows_lost { self.base } else { self.rows.index };
        let of_rows = configurations(&committed[..rows.0 as usize]).pop();
        let later = self.entries.get(rows.0 as usize..).unwrap_or_default();
        let of_rows = of_rows.filter(|_| !self.rows_lost);
        of_rows.into_iter().chain(configurations(later)).collect()
    }
}

/// The configurations in a log, with their indexes.
pub fn configurations(log: &[Entry]) -> Vec<(Index, Configuration)> {
    let in_entry = |entry: &Entry| Some((entry.index, members::configuration_in(&entry.payload)?));
    log.iter().filter_map(in_entry).collect()
}

/// Overwrites `log` from the first index of `entries` on.
pub fn replace_suffix(log: &mut Vec<Entry>, entries: &[Entry]) {
    let Some(first) = entries.first() else { return };
    let at = first.index.0 as usize - 1;
    assert!(at <= log.len(), "a write leaves a gap in the log");
    log.truncate(at);
    log.extend_from_slice(entries);
}

/// Restarts `log` after `base`. Later entries stay if the log contains the entry `base`.
pub fn restart_log(log: &mut Vec<Entry>, base: Position, committed: &[Entry]) {
    let before = &committed[..base.index.0 as usize];
    assert_eq!(before.last().map(Entry::position), Some(base), "another snapshot than requested");
    if log.get(before.len() - 1) != before.last() {
        log.clear();
        log.extend_from_slice(before);
    }
}

/// A machine and the replica on it.
pub struct Machine {
    pub id: ReplicaId,
    pub raft: Option<Raft>,
    /// Number of restarts: events of an earlier incarnation are dropped.
    pub life: u64,
    pub disk: Disk,
    /// Writes in flight.
    pub writes: VecDeque<Persist>,
    pub disk_free_at: u64,
    pub disk_delay_max: u64,
    /// The log as the core has it, including writes in flight.
    pub log: Vec<Entry>,
    pub applied: Index,
    pub commit: Index,
    pub paused_until: u64,
    pub clock: Clock,
    pub turn_due: bool,
    /// Pending reads, with the highest commit index of the group when they began.
    pub reads: BTreeMap<ReadId, Index>,
    /// Proposals that wait to be applied on this machine.
    pub proposals: BTreeMap<u64, (Position, u64)>,
    pub fetching: bool,
    /// The last value of `Event::MayLead`.
    pub may_lead: bool,
    /// The end of the snapshot that was accepted and is not installed yet. `sender` has the sending
    /// machine and its incarnation.
    pub installing: Option<Position>,
    pub sender: Option<(usize, u64)>,
    /// Followers to which this machine is sending a snapshot.
    pub orders: BTreeSet<ReplicaId>,
}

impl Machine {
    pub fn new(id: ReplicaId) -> Self {
        Self {
            id,
            raft: None,
            life: 0,
            disk: Disk::default(),
            writes: VecDeque::new(),
            disk_free_at: 0,
            disk_delay_max: 0,
            log: Vec::new(),
            applied: Index(0),
            commit: Index(0),
            paused_until: 0,
            clock: Clock::new(0, id.0 << 40),
            turn_due: false,
            reads: BTreeMap::new(),
            proposals: BTreeMap::new(),
            fetching: false,
            may_lead: true,
            installing: None,
            sender: None,
            orders: BTreeSet::new(),
        }
    }
}
