//! A follower that loses power right after a snapshot has replaced its rows.

use flotilla_shard::raft::{
    Event, HardState, Index, Message, Position, Raft, Ready, Recovered, ReplicaId, Round, Term,
    Time,
};

use super::trio;
use crate::sim::judges::{self, Group, Judges, ReopenedState, Replica, Violation};

const GROUP: Group = Group(1);
const FOLLOWER: Replica = Replica(3);
const NOW: Time = Time(1);

/// Runs one turn of `raft`. The turn's writes become durable only if `is_durable`.
fn turn(raft: &mut Raft, disk: &mut HardState, is_durable: bool) -> Ready {
    let ready = raft.ready(NOW);
    if let Some(persist) = &ready.persist
        && is_durable
    {
        *disk = persist.hard_state.unwrap_or(*disk);
        raft.step(NOW, Event::Persisted(persist.ticket));
    }
    ready
}

/// The hard state announces the installation of a snapshot, so that a log which is behind the rows
/// is not mistaken for data loss.
///
/// # Errors
///
/// If the replica becomes suspect although its disk kept everything.
pub fn power_loss_after_swap() -> Result<(), Violation> {
    let mut raft = Raft::new(trio::options(3, None), Recovered::default(), NOW);
    let mut disk = HardState::default();
    let rows = Position::new(5, 1);
    let (term, round, answered) = (Term(1), Round(1), Round(0));
    let message = Message::Heartbeat { term, commit: rows.index, round, answered };
    raft.step(NOW, Event::Receive { from: ReplicaId(1), message });
    turn(&mut raft, &mut disk, true);
    raft.step(NOW, Event::SnapshotReceived(rows));
    // The disk is slow; the rows are replaced as soon as that is allowed.
    let mut ready = turn(&mut raft, &mut disk, false);
    if ready.install.is_none() {
        let persist = ready.persist.as_ref().expect("the intent is written");
        disk = persist.hard_state.expect("it is in the hard state");
        raft.step(NOW, Event::Persisted(persist.ticket));
        ready = turn(&mut raft, &mut disk, true);
    }
    assert_eq!(ready.install, Some(rows), "the snapshot is to be swapped in");
    // The power fails: the new rows are on disk, and the durable part of the log.
    let mut restored = Recovered { hard_state: disk, applied: rows.index, ..Recovered::default() };
    restored.resume_after_swap(rows);
    let suspect = restored.validate().is_err();
    let HardState { term, vote, .. } = restored.hard_state;
    let Position { index: Index(index), term: Term(base_term) } = restored.base;
    let base = judges::Position::new(index, base_term);
    let mut judges = Judges::new();
    let found = ReopenedState {
        term: term.0,
        vote: vote.map(|vote| vote.0),
        base,
        entries: &[],
        suspect,
        damaged: false,
    };
    judges.reopened(GROUP, FOLLOWER, &found);
    judges.verdict()
}
