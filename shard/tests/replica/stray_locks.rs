//! Locks whose anchor moves into their shard, and locks whose keys a forced recovery takes away. The state machine of
//! format 19 has no rules for them, so its leader must reach the same results.

use crate::common::steps::*;
use crate::common::{Group, put};
use crate::replica::key;
use bytes::BytesMut;
use flotilla_shard::effects::Event;
use flotilla_shard::machine::sessions::SessionTable;
use flotilla_shard::*;
use std::time::Duration;

const FORMATS: [Format; 2] = [FORMAT_19, FORMAT_NEWEST];

struct Shard {
    group: Group,
    leader: u64,
}

impl Shard {
    fn new(format: Format) -> Shard {
        let mut group = Group::new(3);
        let leader = group.elect();
        group.event(leader, Event::RaiseFormat(format));
        group.settle();
        Shard { group, leader }
    }

    /// A shard in which transaction 1 has locked `n`, and which then receives the keys below `m`,
    /// including the anchor `a`. The source shard has aborted the transaction.
    fn with_moved_anchor(format: Format) -> Shard {
        let mut shard = Shard::new(format);
        shard.assign(KeyRange::new("m", None));
        granted(shard.write(lock(1, &["n"])));
        let range = KeyRange::new("", Some(key("m")));
        let (group, epoch, replicas) = (GroupId(99), Epoch::FIRST, Vec::new());
        let giver = Descriptor { group, range: range.clone(), epoch, replicas };
        let taker = shard.descriptor().group;
        let handover = Handover { giver, taker, range: range.clone(), is_downward: true };
        let mut sessions = BytesMut::new();
        SessionTable::default().encode(&mut Writer::new(&mut sessions));
        let piece = HandedPiece {
            range,
            rows: Vec::new(),
            sessions: sessions.freeze(),
            rows_version: 1,
            range_version: 2,
            latest_restore: 0,
            clock_ms: 1,
            ahead_ms: 0,
        };
        shard.step(HandoverStep::Expect(handover.clone()));
        shard.step(HandoverStep::Take(handover, piece));
        shard.write(put("a", "acknowledged"));
        shard
    }

    fn descriptor(&mut self) -> Descriptor {
        self.group.member(self.leader).replica.descriptor().clone()
    }

    /// Sends a write as a router would that knows the shard's current range.
    #[track_caller]
    fn write_as(&mut self, origin: Origin, mut write: Write) -> WriteOutcome {
        let descriptor = self.descriptor();
        if let Write::Transaction { range, .. } = &mut write {
            *range = descriptor.range;
        }
        let (operation, timeout) = (Operation::Write(write), Duration::from_secs(5));
        let (request, mut waiter) =
            self.group.made(operation.clone(), timeout, origin, Consistency::Linearizable);
        let request = Request { epoch: descriptor.epoch, ..request };
        self.group.event(self.leader, Event::Request(request));
        self.group.settle();
        let answer = waiter.try_recv().expect("it does not wait").expect("it is not refused");
        assert!(operation.is_answered_by(&answer), "routers reject {answer:?}");
        let Answer::Written(outcome) = answer else { panic!("not of a write: {answer:?}") };
        outcome
    }

    #[track_caller]
    fn write(&mut self, write: Write) -> WriteOutcome {
        self.write_as(Origin::default(), write)
    }

    #[track_caller]
    fn step(&mut self, step: HandoverStep) {
        let outcome = self.write(Write::Handover(Box::new(step)));
        assert_eq!(outcome, WriteOutcome::Handover(HandoverOutcome::Done));
    }

    fn assign(&mut self, range: KeyRange) {
        let version = self.descriptor().epoch.version;
        let next_version = version + 1;
        self.step(HandoverStep::Assign { version, next_version, range, rows_version: 0 });
    }

    fn value(&mut self, text: &str) -> Option<String> {
        self.group.value(self.leader, text)
    }

    fn has_transactions(&mut self) -> bool {
        self.group.member(self.leader).replica.has_transactions()
    }
}

#[test]
fn an_aborted_transaction_does_not_commit_where_its_anchor_has_moved() {
    for format in FORMATS {
        let mut shard = Shard::with_moved_anchor(format);
        let outcome = shard.write(commit(1, &[row("a", "stale"), row("n", "half")], &[]));
        assert_eq!(outcome, ABORTED, "format {format}");
        assert_eq!([shard.value("a"), shard.value("n")], [Some("acknowledged".into()), None]);
    }
}

/// The aborted transaction's other participants may have released their locks, and would not store
/// its rows.
#[test]
fn an_aborted_transaction_does_not_lock_its_anchor_again() {
    for format in FORMATS {
        for again in [lock_reading(1, &["a"]), lock_range(1, KeyRange::whole())] {
            let mut shard = Shard::with_moved_anchor(format);
            assert_eq!(shard.write(again), CONFLICT, "format {format}");
            assert_eq!(shard.write(commit(1, &[row("n", "half")], &[])), ABORTED);
        }
    }
}

/// The reply to the first commit was lost before the anchor moved.
#[test]
fn a_repeated_commit_without_the_anchor_gets_the_first_reply() {
    for format in FORMATS {
        let (mut shard, origin) = (Shard::with_moved_anchor(format), name(50));
        let first = shard.write_as(origin, put("b", "first"));
        assert_eq!(shard.write_as(origin, commit(1, &[row("n", "again")], &[])), first);
        assert_eq!(shard.value("n"), None);
    }
}

#[test]
fn a_transaction_that_has_its_anchor_locks_more_and_commits() {
    for format in FORMATS {
        let mut shard = Shard::with_moved_anchor(format);
        granted(shard.write(lock(2, &["a"])));
        granted(shard.write(lock_reading(2, &["a", "x"])));
        assert_eq!(shard.write(commit(2, &[row("x", "new")], &[])), COMMITTED);
    }
}

#[test]
fn a_release_that_misses_some_locks_is_answered_with_a_conflict() {
    let mut shard = Shard::with_moved_anchor(FORMAT_NEWEST);
    let Write::Transaction { step, .. } = release(1, &[]) else { unreachable!() };
    let range = KeyRange::new("", Some(key("m")));
    let operation = Operation::Write(Write::Transaction { range, step });
    let (timeout, origin) = (Duration::from_secs(5), Origin::default());
    let (request, mut waiter) =
        shard.group.made(operation.clone(), timeout, origin, Consistency::Linearizable);
    let request = Request { epoch: shard.descriptor().epoch, ..request };
    shard.group.event(shard.leader, Event::Request(request));
    shard.group.settle();
    let answer = waiter.try_recv().unwrap().unwrap();
    assert_eq!(answer, Answer::Written(CONFLICT));
    assert!(operation.is_answered_by(&answer));
}

#[test]
fn locks_end_after_a_recovery_has_taken_some_of_their_keys() {
    for format in FORMATS {
        let mut shard = Shard::new(format);
        granted(shard.write(lock(1, &["n", "y"])));
        granted(shard.write(lock_range(2, KeyRange::new("p", Some(key("x"))))));
        shard.assign(KeyRange::new("m", Some(key("t"))));
        assert_eq!(shard.write(release(1, &[row("n", "new")])), DONE, "format {format}");
        assert_eq!(shard.write(release(2, &[])), DONE, "format {format}");
        assert_eq!((shard.value("n"), shard.has_transactions()), (Some("new".into()), false));
    }
}

/// Routers resolve a transaction at the shard that now has its anchor, so they never tell the
/// former anchor to forget the owed rows.
#[test]
fn rows_are_not_owed_for_ever_after_a_recovery_has_taken_their_anchor() {
    for format in FORMATS {
        let mut shard = Shard::new(format);
        shard.assign(KeyRange::new("", Some(key("t"))));
        granted(shard.write(lock(1, &["a"])));
        assert_eq!(shard.write(commit(1, &[], &[row("z", "new")])), COMMITTED);
        shard.assign(KeyRange::new("m", Some(key("t"))));
        shard.group.pass(Duration::from_secs(2));
        assert!(!shard.has_transactions(), "format {format}");
    }
}

#[test]
fn the_leader_publishes_the_age_of_the_oldest_lock() {
    let mut shard = Shard::new(FORMAT_NEWEST);
    let age = |shard: &mut Shard| {
        let now = shard.group.now_on(shard.leader).time;
        let status = shard.group.member(shard.leader).replica.status();
        status.oldest_lock(now).map(|age| age.as_secs_f64().round())
    };
    for (number, key) in [(1, "a"), (2, "b")] {
        granted(shard.write(lock(number, &[key])));
        shard.group.pass(Duration::from_secs(3));
    }
    assert_eq!(age(&mut shard), Some(6.0));
    shard.write(release(1, &[]));
    shard.group.pass(Duration::from_secs(1));
    assert_eq!(age(&mut shard), Some(4.0));
    shard.write(release(2, &[]));
    assert_eq!(age(&mut shard), None);
}
