//! Read points in one group: what a mark holds back, when it is confirmed, and how long pins last.

use crate::common::steps::{self, VERSION, commit, deleted, keys, lock, row};
use crate::common::{Group, Waiter, put};
use crate::replica::{key, last_index, ready};
use flotilla_shard::effects::Event;
use flotilla_shard::raft::Index;
use flotilla_shard::*;
use std::time::Duration;

const MS: Duration = Duration::from_millis(1);
const CONFIRMED: CutAnswer = CutAnswer::Owed(Vec::new());

/// A group, and the node that gets all requests.
struct Shard {
    group: Group,
    node: u64,
}

impl Shard {
    /// Creates a shard in which `k` has the value "old".
    fn new() -> Shard {
        let (group, node) = ready();
        let mut shard = Shard { group, node };
        shard.write(put("k", "old"));
        shard
    }

    fn write(&mut self, write: Write) {
        self.group.answer(self.node, Operation::Write(write)).unwrap();
    }

    /// Sends a put that a mark must hold back.
    fn held_put(&mut self, value: &str) -> Waiter {
        let mut waiter = self.group.put(self.node, "k", value);
        self.group.settle();
        assert!(waiter.try_recv().is_err(), "it was applied");
        waiter
    }

    fn send(&mut self, number: u64, step: ReadPointStep) -> Waiter {
        let waiter = self.group.ask(self.node, step.into_operation(number, KeyRange::whole()));
        self.group.settle();
        waiter
    }

    fn open(&mut self, number: u64) -> Index {
        applied(self.send(number, ReadPointStep::Open))
    }

    /// Marks the shard. A lower number stands for an older read point.
    fn mark(&mut self, number: u64) -> Waiter {
        self.send(number, ReadPointStep::Mark { born_ms: number })
    }

    fn confirm(&mut self, number: u64, applied: Index) -> CutAnswer {
        answered(self.send(number, ReadPointStep::Confirm { applied, locks: Vec::new() }))
    }

    /// The pinned value of `k`; `None` if the pin has ended.
    fn read(&mut self, number: u64, applied: Index) -> Option<bytes::Bytes> {
        let get = ReadPointStep::Get { applied, keys: keys(&["k"]), keys_only: false };
        match self.send(number, get).try_recv().unwrap().unwrap() {
            Answer::Values(mut values) => Some(values.remove(0).unwrap().value),
            Answer::Cut(CutAnswer::Over) => None,
            other => panic!("{other:?}"),
        }
    }
}

#[track_caller]
fn answered(mut waiter: Waiter) -> CutAnswer {
    match waiter.try_recv() {
        Ok(Ok(Answer::Cut(answer))) => answer,
        other => panic!("no answer to a step: {other:?}"),
    }
}

#[track_caller]
fn applied(waiter: Waiter) -> Index {
    match answered(waiter) {
        CutAnswer::Moment(moment) => moment.applied,
        other => panic!("not pinned: {other:?}"),
    }
}

#[test]
fn a_mark_delays_replies_and_reads_but_no_replication() {
    let mut shard = Shard::new();
    let (at, follower) = (applied(shard.mark(1)), shard.node % 3 + 1);
    let mut write = shard.held_put("new");
    assert_eq!(last_index(&mut shard.group, follower), at.0 + 1);
    let mut read = shard.group.ask(shard.node, Operation::Get { key: key("k") });
    shard.group.settle();
    assert!(read.try_recv().is_err());
    assert_eq!(shard.confirm(1, at), CONFIRMED);
    assert!(write.try_recv().unwrap().is_ok() && read.try_recv().unwrap().is_ok());
    assert_eq!(shard.read(1, at).unwrap(), "old");
}

#[test]
fn a_lapsed_mark_holds_nothing_and_is_void_once_something_is_applied() {
    let mut shard = Shard::new();
    let at = applied(shard.mark(1));
    shard.group.pass(600 * MS);
    assert_eq!(shard.confirm(1, at), CONFIRMED);

    let at = applied(shard.mark(2));
    let mut write = shard.held_put("new");
    shard.group.pass(600 * MS);
    assert!(write.try_recv().unwrap().is_ok());
    assert_eq!(shard.confirm(2, at), CutAnswer::Over);
    shard.group.pass(5000 * MS);
    assert_eq!(shard.read(2, at), None);
    assert_eq!(shard.group.member(shard.node).replica.read_pins(), 1, "the confirmed one stays");
}

#[test]
fn a_late_mark_waits_for_younger_ones_and_gives_way_to_older_ones() {
    let mut shard = Shard::new();
    let at = applied(shard.mark(5));
    let mut write = shard.held_put("new");
    assert_eq!(applied(shard.mark(6)), at, "the write has not waited for long");
    shard.group.let_pass(3 * MS);
    assert_eq!(answered(shard.mark(7)), CutAnswer::Over);
    let mut older = shard.mark(4);
    answered(shard.send(6, ReadPointStep::Release { applied: None }));
    assert!(older.try_recv().is_err() && write.try_recv().is_err());
    assert_eq!(shard.confirm(5, at), CONFIRMED);
    assert!(write.try_recv().unwrap().is_ok());
    assert_eq!(shard.read(4, applied(older)).unwrap(), "new");
}

#[test]
fn a_deposed_leader_serves_its_pins_but_confirms_no_mark() {
    let mut shard = Shard::new();
    let (open, marked) = (shard.open(1), applied(shard.mark(2)));
    let (old, new) = (shard.node, shard.node % 3 + 1);
    (shard.group.cut, shard.group.suspended) = (vec![NodeId(old)], Some(old));
    for _ in 0..100 {
        if shard.group.member(new).replica.status().role() != Role::Leader {
            shard.group.event(new, Event::Raft(raft::Event::Campaign));
            shard.group.pass(10 * MS);
        }
    }
    shard.group.answer(new, Operation::Write(put("k", "new"))).unwrap();
    let confirm = ReadPointStep::Confirm { applied: marked, locks: Vec::new() };
    let mut confirmation = shard.send(2, confirm);
    (shard.group.cut, shard.group.suspended) = (Vec::new(), None);
    shard.group.pass(1000 * MS);
    assert_ne!(confirmation.try_recv().unwrap(), Ok(Answer::Cut(CONFIRMED)));
    assert_eq!(shard.read(1, open).unwrap(), "old");
}

#[test]
fn a_step_that_arrives_again_neither_changes_nor_revives_a_pin() {
    let mut shard = Shard::new();
    let at = shard.open(1);
    shard.write(put("k", "new"));
    shard.open(1);
    assert_eq!(shard.read(1, at).unwrap(), "old");
    answered(shard.send(1, ReadPointStep::Release { applied: Some(at) }));
    shard.open(1);
    assert_eq!(shard.read(1, at), None);
}

#[test]
fn an_anchor_returns_the_rows_that_it_owed_at_the_mark_to_keys_that_are_still_locked() {
    let mut shard = Shard::new();
    shard.write(lock(1, &["a"]));
    let id = steps::transaction(1).id();
    let locks = ForeignLocks { id, anchor: key("a"), keys: keys(&["x", "y"]), ranges: Vec::new() };
    let confirm = |applied| ReadPointStep::Confirm { applied, locks: vec![locks.clone()] };
    let at = applied(shard.mark(1));
    let commit = commit(1, &[], &[row("x", "1"), deleted("y"), row("z", "released")]);
    let _committed = shard.group.ask(shard.node, Operation::Write(commit));
    shard.group.settle();
    assert_eq!(answered(shard.send(1, confirm(at))), CONFIRMED, "it committed after the mark");

    let at = applied(shard.mark(2));
    let stored =
        Entry::from(Row { version: VERSION, flags: 0, expires_at_ms: None, value: key("1") });
    let owed = vec![(key("x"), Some(stored)), (key("y"), None)];
    assert_eq!(answered(shard.send(2, confirm(at))), CutAnswer::Owed(owed));
}

#[test]
fn pins_last_while_they_are_renewed_and_briefly_on_a_full_disk() {
    let mut shard = Shard::new();
    let (kept, forgotten) = (shard.open(1), shard.open(2));
    for _ in 0..2 {
        answered(shard.send(0, ReadPointStep::Keep(vec![(kept, 1)])));
        shard.group.pass(Duration::from_secs(40));
    }
    assert!(shard.read(1, kept).is_some() && shard.read(2, forgotten).is_none());

    (shard.group.conditions.is_disk_scarce, shard.group.conditions.is_disk_full) = (true, true);
    let brief = shard.open(3);
    shard.group.pass(1500 * MS);
    assert!(shard.read(1, kept).is_none() && shard.read(3, brief).is_some());
    shard.group.pass(2000 * MS);
    assert_eq!(shard.read(3, brief), None);
}

#[test]
fn a_handover_pauses_once_for_read_points_between_two_pieces() {
    let mut shard = Shard::new();
    shard.group.pass(100 * MS);
    let giver = shard.group.member(shard.node).replica.descriptor().clone();
    let range = KeyRange::new("m", None);
    let split = Handover { giver, taker: GroupId(98), range, is_downward: true };
    let gives_after_prepare = |shard: &mut Shard, from: &'static str| {
        drop(shard.send(0, ReadPointStep::Prepare));
        let give = HandoverStep::Give(split.clone(), KeyRange::new(from, None));
        let answer =
            shard.group.answer(shard.node, Operation::Write(Write::Handover(Box::new(give))));
        answer == Ok(Answer::Written(WriteOutcome::Handover(HandoverOutcome::Done)))
    };
    assert!(gives_after_prepare(&mut shard, "x"));
    for from in ["t", "p"] {
        assert!(!gives_after_prepare(&mut shard, from));
        shard.group.pass(600 * MS);
        assert!(gives_after_prepare(&mut shard, from));
    }
    let staying = ReadPointStep::Prepare.into_operation(0, KeyRange::only(&key("k")));
    shard.group.answer_in_epoch(shard.node, staying).unwrap();
    let give = Write::Handover(Box::new(HandoverStep::Give(split.clone(), split.range.clone())));
    shard.write(give);
    assert_eq!(shard.group.member(shard.node).replica.descriptor().range.end, Some(key("m")));
}
