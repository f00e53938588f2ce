//! Invariants that are checked after every turn: the five safety properties of the Raft paper
//! (figure 3), and that votes and acknowledgements are durable before they are sent.

use std::collections::BTreeMap;

use bytes::Bytes;
use flotilla_consensus::{Configuration, Entry, Index, Message, ReplicaId, Role, Status, Term};

use crate::simulation::machine::{Machine, configurations};

/// History of the whole group, as seen from outside.
#[derive(Default)]
pub struct Observer {
    /// The group's first configuration.
    pub first: Option<Configuration>,
    /// All committed entries, from index 1.
    pub committed: Vec<Entry>,
    /// For each committed entry, the term of the leader that committed it. Never below the entry's
    /// own term.
    committed_in: Vec<Term>,
    leaders: BTreeMap<Term, ReplicaId>,
    /// Every entry that was ever in any log, with the term of its predecessor.
    entries: BTreeMap<(Index, Term), (Bytes, Term)>,
    votes: BTreeMap<(Term, ReplicaId), ReplicaId>,
    reads: BTreeMap<(ReplicaId, u64), u64>,
}

impl Observer {
    pub fn commit(&self) -> Index {
        Index(self.committed.len() as u64)
    }

    /// Log matching: an entry is the same in all logs, and so is its predecessor; by induction, so
    /// is everything before it.
    pub fn wrote(&mut self, machine: &Machine, entries: &[Entry]) {
        for entry in entries {
            let before = match entry.index.0 {
                1 => Term(0),
                index => machine.log[index as usize - 2].term,
            };
            let seen = self
                .entries
                .entry((entry.index, entry.term))
                .or_insert_with(|| (entry.payload.clone(), before));
            assert_eq!(seen.0, entry.payload, "two entries at {}", entry.position());
            assert_eq!(seen.1, before, "two predecessors of {}", entry.position());
        }
    }

    /// Checks an outgoing message: a vote is sent only when it is durable, and a voter gives one
    /// vote per term.
    pub fn sent(&mut self, machine: &Machine, to: ReplicaId, message: &Message) {
        match *message {
            Message::Vote { term, pre: false, granted: true } => {
                let durable = machine.disk.hard_state;
                let kept =
                    durable.term > term || (durable.term == term && durable.vote == Some(to));
                assert!(kept, "replica {} sent a vote that is not durable", machine.id);
                let voted = *self.votes.entry((term, machine.id)).or_insert(to);
                assert_eq!(voted, to, "replica {} voted twice in term {term}", machine.id);
            }
            Message::RequestVote { term, pre: false, .. } => {
                assert!(machine.disk.hard_state.term >= term, "a candidate's term is not durable");
            }
            _ => {}
        }
    }

    /// Checks one machine after its turn, and updates the committed log from it.
    pub fn turned(&mut self, at: usize, machines: &[Machine], status: &Status) {
        let machine = &machines[at];
        let last = Index(machine.log.len() as u64);
        assert_eq!(status.last.index, last, "the core's log differs from its writes");
        assert!(status.applied <= status.commit && status.commit <= last);
        assert!(status.persisted <= last && status.base.index <= status.applied);
        assert!(status.commit >= machine.commit, "the commit index went back");
        assert_eq!(status.violations, 0, "a message of a correct peer counted as invalid");
        if matches!(status.role, Role::PreCandidate | Role::Candidate) {
            // A replica that may not lead can campaign as a last resort, but never while it
            // installs a snapshot.
            let able = machine.installing.is_none();
            assert!(able, "replica {} campaigns while its rows are replaced", machine.id);
        }
        if status.role == Role::Leader {
            let leader = *self.leaders.entry(status.term).or_insert(machine.id);
            assert_eq!(leader, machine.id, "two leaders in term {}", status.term);
        }
        // State machine safety: committed entries are the same everywhere and never change.
        let known = (status.commit.0 as usize).min(self.committed.len());
        let from = (machine.commit.0 as usize).min(known);
        assert_eq!(
            machine.log[from..known],
            self.committed[from..known],
            "replica {} commits something else",
            machine.id
        );
        if status.commit.0 as usize > known {
            self.committed_more(machine, machines, status, known);
        }
        for leader in machines {
            self.check_complete(leader);
        }
    }

    /// Records the entries beyond the `known` ones that `machine` is the first to commit, and
    /// checks that a quorum has them on disk.
    fn committed_more(
        &mut self,
        machine: &Machine,
        machines: &[Machine],
        status: &Status,
        known: usize,
    ) {
        // The leader commits first, under its current configuration or, if it has appended a new
        // one since, the previous one.
        let raft = machine.raft.as_ref().expect("it has just turned");
        let mut in_use = vec![raft.configuration().clone()];
        in_use.extend(configurations(&machine.log).into_iter().rev().nth(1).map(|it| it.1));
        in_use.extend((in_use.len() == 1).then(|| self.first.clone()).flatten());
        for entry in &machine.log[known..status.commit.0 as usize] {
            let holds = |id: &&ReplicaId| machines[id.0 as usize - 1].disk.holds(entry);
            let is_quorum = |voters: &[ReplicaId]| {
                voters.is_empty() || voters.iter().filter(holds).count() > voters.len() / 2
            };
            assert!(
                in_use.iter().any(|it| is_quorum(it.voters()) && is_quorum(it.outgoing())),
                "{} is committed without a quorum of {in_use:?}",
                entry.position()
            );
            self.committed.push(entry.clone());
            self.committed_in.push(status.term);
        }
    }

    /// Leader completeness: a leader has everything that was committed in earlier terms.
    fn check_complete(&self, leader: &Machine) {
        let Some(raft) = &leader.raft else { return };
        if raft.role() != Role::Leader {
            return;
        }
        let term = raft.term();
        // Only entries above this leader's own commit index can be missing.
        for entry in &self.committed[(leader.commit.0 as usize).min(self.committed.len())..] {
            let at = entry.index.0 as usize - 1;
            assert!(
                leader.log.get(at) == Some(entry) || self.committed_in[at] >= term,
                "leader {} of term {term} lacks {}",
                leader.id,
                entry.position()
            );
        }
    }

    /// Checks that a read completes once, and reflects everything that was committed anywhere when
    /// it began.
    pub fn read(&mut self, machine: &Machine, id: u64, floor: Index, served: Index) {
        self.is_current(machine, floor, served);
        let times = self.reads.entry((machine.id, id | (machine.life << 40))).or_default();
        *times += 1;
        assert_eq!(*times, 1, "a read was completed twice");
    }

    /// Checks that a read is not stale: it is served at or above `floor`, the group's commit index
    /// when it began.
    pub fn is_current(&self, machine: &Machine, floor: Index, served: Index) {
        assert!(
            served >= floor,
            "stale read: replica {} serves {served}, but {floor} was committed before",
            machine.id
        );
    }
}
