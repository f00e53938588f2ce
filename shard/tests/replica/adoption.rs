//! A new shard adopts the gifts on its nodes: all replicas get the same rows, or know that they have none.

mod faults;

use super::key;
use crate::common::{GROUP, Group};
use HandoverOutcome::{Done, Later, Refused};
use flotilla_shard::effects::Event;
use flotilla_shard::machine::ShardMeta;
use flotilla_shard::raft::Position;
use flotilla_shard::*;
use flotilla_storage::store::{Checkpointer, RowChange, rows_of};
use std::time::Duration;

const GIVER: GroupId = GroupId(1);

/// How long the row `x` lives from the split on.
const LIFE_MS: u64 = 10_000;

/// A new shard that expects the keys from `m` on. The test acts as their source.
struct Split {
    group: Group,
    leader: u64,
    handover: Handover,
    /// How far the source's clock is ahead of the wall clocks.
    ahead_ms: i64,
    /// A write that the source has answered with the number 7.
    answered: Origin,
}

impl Split {
    fn new(size: u64, ahead_ms: i64) -> Split {
        let mut group = Group::with_range(size, KeyRange::empty());
        let leader = group.elect();
        group.event(leader, Event::RaiseFormat(FORMAT_NEWEST));
        group.settle();
        let own = group.member(leader).replica.descriptor().clone();
        let giver = Descriptor { group: GIVER, range: KeyRange::whole(), ..own };
        let range = KeyRange::new("m", None);
        let handover = Handover { giver, taker: GROUP, range, is_downward: true };
        let answered = Origin::default();
        let mut split = Split { group, leader, handover: handover.clone(), ahead_ms, answered };
        assert_eq!(split.step(HandoverStep::ExpectGift(handover)), Some(Done));
        split.group.pass(Duration::from_millis(100));
        split
    }

    /// A split in which all nodes have gifts, and `Adopt` is committed. No store has adopted yet.
    fn decided(size: u64, ahead_ms: i64) -> Split {
        Split::new(size, ahead_ms).decide()
    }

    fn decide(mut self) -> Split {
        (1..=self.group.members.len() as u64).for_each(|n| self.give(n));
        assert!((0..2).any(|_| self.adopt().is_none()), "the step waits for the store");
        self.group.pass(Duration::from_millis(100));
        self
    }

    fn clock_ms(&self) -> u64 {
        self.group.now().wall_ms.saturating_add_signed(self.ahead_ms)
    }

    /// Writes the gift on node `n`, with the rows `a` and `x`.
    fn give(&mut self, n: u64) {
        let (store, stamp_ms) = (self.group.member(n).store.clone(), self.clock_ms());
        let mut meta = ShardMeta::new(self.handover.giver.clone());
        (meta.format, meta.stamp_ms) = (FORMAT_NEWEST, stamp_ms);
        meta.expiring_until_ms = stamp_ms + LIFE_MS;
        meta.handovers.role = HandoverRole::Giving(Box::new(self.handover.clone()));
        meta.sessions.record(&self.answered, stamp_ms, &WriteOutcome::Number(7));
        let mut shard = store.create_shard(GIVER, KeyRange::whole(), meta.encode());
        let expires_at_ms = Some(stamp_ms + LIFE_MS);
        let put = |it| RowChange::Put { key: key(it), value: key(it), flags: 0, expires_at_ms };
        shard.apply(vec![put("a"), put("x")]);
        let mut frozen = shard.freeze((9, 1), meta.encode(), stamp_ms);
        frozen.give_to(GROUP);
        store.checkpoint(&[frozen]).unwrap();
        store.abandon(GIVER).unwrap();
    }

    /// The outcome of `step`; `None` while it is not applied.
    fn step(&mut self, step: HandoverStep) -> Option<HandoverOutcome> {
        let write = Operation::Write(Write::Handover(Box::new(step)));
        let mut waiter = self.group.ask(self.leader, write);
        self.group.settle();
        match waiter.try_recv().ok()? {
            Ok(Answer::Written(WriteOutcome::Handover(outcome))) => Some(outcome),
            other => panic!("{other:?}"),
        }
    }

    fn adopt(&mut self) -> Option<HandoverOutcome> {
        let (handover, given_at) = (self.handover.clone(), Position::default());
        let (clock_ms, ahead_ms) = (self.clock_ms(), self.ahead_ms);
        self.step(HandoverStep::Adopt(OfferedGift { handover, given_at, clock_ms, ahead_ms }))
    }

    /// Lets the stores commit the adoptions that wait, except on node `slow`.
    fn commit(&mut self, slow: Option<u64>) {
        let due: Vec<_> = self.group.adoptions.extract_if(.., |(n, _)| Some(*n) != slow).collect();
        for (n, adoption) in due {
            let store = self.group.member(n).store.clone();
            let (handle, mut work) = Checkpointer::without_thread(store, Vec::new());
            let (sender, adopted) = std::sync::mpsc::channel();
            handle.adopt(GROUP, adoption, Box::new(move |result| drop(sender.send(result))));
            work.turn();
            self.group.event(n, Event::Adopted(Box::new(adopted.try_recv().unwrap())));
        }
        self.group.pass(Duration::from_millis(100));
    }

    fn are_members_ready(&mut self) -> bool {
        let query = || Operation::Handover(HandoverQuery::Summary { checkpoints: false });
        // The first query makes the leader ask its members.
        self.group.answer(self.leader, query()).unwrap();
        match self.group.answer(self.leader, query()) {
            Ok(Answer::Handover(HandoverAnswer::Summary(summary))) => summary.are_members_ready,
            other => panic!("{other:?}"),
        }
    }

    /// The keys in the backup `cut` of a router that expects `range` here; `None` if it is refused.
    fn backed_up(&mut self, cut: u64, range: KeyRange) -> Option<Vec<bytes::Bytes>> {
        let mut ask = |step| match self
            .group
            .answer_in_epoch(self.leader, Operation::Cut { cut, range: range.clone(), step })
        {
            Ok(Answer::Cut(answer)) => answer,
            other => panic!("{other:?}"),
        };
        ask(CutStep::Pin);
        ask(CutStep::Confirm);
        let found = ask(CutStep::Chunk { after: None, since: 0, bytes_max: 1 << 20 });
        ask(CutStep::Release);
        let CutAnswer::Chunk(chunk) = found else { return None };
        Some(rows_of(&chunk.rows).unwrap().into_iter().map(|(key, _)| key).collect())
    }

    fn stores(&mut self, n: u64, key: &str) -> bool {
        self.group.member(n).replica.view().get(key.as_bytes()).unwrap().is_some()
    }

    fn lacks_rows(&mut self, n: u64) -> bool {
        let replica = &self.group.member(n).replica;
        replica.status().snapshot(replica.descriptor()).needs_snapshot
    }

    fn follower(&self) -> u64 {
        self.leader % 3 + 1
    }
}

#[test]
fn the_log_decides_once_and_only_when_all_members_have_their_gifts() {
    let mut split = Split::new(3, 0);
    let (late, withdraw) = (split.follower(), HandoverStep::Withdraw(split.handover.clone()));
    (1..=3).filter(|n| *n != late).for_each(|n| split.give(n));
    assert_eq!([split.adopt(), split.adopt(), split.adopt()], [Some(Later); 3]);
    assert_eq!(split.step(withdraw.clone()), Some(Done));
    split.give(late);
    assert_eq!([split.adopt(), split.adopt()], [Some(Refused); 2]);
    assert!(split.group.adoptions.is_empty());

    let mut split = Split::decided(3, 0);
    assert_eq!(split.step(withdraw), None);
    split.commit(None);
    assert_eq!(split.adopt(), Some(Done));
    assert_eq!(split.group.value(split.leader, "x").as_deref(), Some("x"));
    assert_eq!(split.step(HandoverStep::Finish(split.handover.clone())), Some(Done));
    assert_eq!(split.adopt(), Some(Refused));
    assert_eq!(split.step(HandoverStep::ExpectGift(split.handover.clone())), Some(Refused));
    split.group.pass(Duration::from_millis(100));
    assert!((1..=3).all(|n| split.stores(n, "x") && !split.stores(n, "a")));
}

#[test]
fn the_source_keeps_its_rows_until_each_node_has_adopted() {
    let mut split = Split::decided(3, 0);
    split.commit(Some(split.follower()));
    assert!(!split.are_members_ready());
    split.commit(None);
    assert!(split.are_members_ready());
}

#[test]
fn a_power_loss_before_or_after_the_commit_of_the_store_loses_nothing() {
    for (size, is_committed) in [(1, false), (1, true), (3, false), (3, true)] {
        let mut split = Split::new(size, -60_000);
        (1..=size).for_each(|n| assert_eq!(split.group.checkpoint(n), 1));
        let mut split = split.decide();
        if is_committed {
            split.commit(None);
        }
        split.group.adoptions.clear();
        (1..=size).for_each(|n| split.group.restart(n));
        split.leader = split.group.elect();
        split.group.pass(Duration::from_millis(100));
        split.commit(None);
        assert_eq!(split.group.value(split.leader, "x").as_deref(), Some("x"));
        assert!((1..=size).all(|n| split.stores(n, "x")));
        assert_eq!(split.group.snapshots_sent, 0);
    }
}

#[test]
fn a_replica_without_its_gift_has_lost_its_rows() {
    for size in [1, 3] {
        let mut split = Split::decided(size, 0);
        let n = split.leader % size + 1;
        split.group.member(n).store.abandon_gift(GROUP).unwrap();
        split.group.orders_held = true;
        split.commit(None);
        assert!(split.lacks_rows(n) && split.group.member(n).replica.descriptor().range.is_empty());
        split.group.orders_held = false;
        split.group.pass(Duration::from_secs(1));
        assert_eq!((split.lacks_rows(n), split.stores(n, "x")), (size == 1, size == 3));
    }
}

#[test]
fn later_members_get_a_snapshot_instead_of_the_adoption() {
    let mut split = Split::decided(1, 0);
    split.group.place(1, &[2, 3, 4], &[]);
    split.group.pass(Duration::from_millis(200));
    assert_eq!(split.group.hosts(), [1], "no member is added before the adoption");
    split.commit(None);
    split.group.orders_held = true;
    split.group.place(1, &[2, 3, 4], &[]);
    split.group.pass(Duration::from_secs(1));
    assert_eq!(split.group.places(1), (vec![1], vec![2, 3, 4]));
    assert!((2..=4).all(|n| split.group.member(n).replica.format() == FORMAT_OLDEST));
    split.group.orders_held = false;
    split.group.pass(Duration::from_secs(2));
    assert!((2..=4).all(|n| split.stores(n, "x")));
}

#[test]
fn rows_expire_by_the_clock_of_their_source_under_any_leader() {
    for ahead_ms in [-60_000, 0, 60_000] {
        let mut split = Split::decided(3, ahead_ms);
        split.commit(None);
        split.group.cut = vec![NodeId(split.leader)];
        let (leader, born_ms) = (split.group.elect(), split.group.now().wall_ms);
        split.group.pass(Duration::from_millis(LIFE_MS - 2_000));
        assert_eq!(split.group.value(leader, "x").as_deref(), Some("x"), "{ahead_ms}");
        split.group.pass(Duration::from_millis(born_ms + LIFE_MS - split.group.now().wall_ms));
        assert_eq!(split.group.value(leader, "x"), None, "{ahead_ms}");
    }
}

/// A start reports lost rows only if the log has lost its beginning.
#[test]
fn the_log_of_an_adoption_does_not_pass_for_a_whole_one() {
    for size in [1, 3] {
        let mut split = Split::decided(size, 0);
        let is_whole = |split: &mut Split, n| split.group.member(n).journal.base() == 0;
        split.commit(None);
        assert!((1..=size).all(|n| is_whole(&mut split, n) == (size == 3)));
        assert_eq!(split.step(HandoverStep::Finish(split.handover.clone())), Some(Done));
        split.group.pass(Duration::from_millis(100));
        assert!((1..=size).all(|n| !is_whole(&mut split, n)));
    }
}

#[test]
fn a_node_that_holds_the_split_up_is_named_once() {
    let mut split = Split::decided(3, 0);
    let late = split.follower();
    split.commit(Some(late));
    assert!(!split.are_members_ready());
    for count in [0, 1, 1] {
        split.group.pass(Duration::from_secs(6));
        assert!(!split.are_members_ready());
        let words = format!("waits for node {late} to finish the split");
        assert_eq!(split.group.happened.iter().filter(|it| it.contains(&words)).count(), count);
    }
}

#[test]
fn a_leader_that_has_not_adopted_does_not_feed_a_later_member() {
    let mut split = Split::decided(3, 0);
    let first = split.leader;
    let slow: Vec<_> = split.group.adoptions.extract_if(.., |(n, _)| *n != first).collect();
    split.commit(None);
    split.group.orders_held = true;
    split.group.place(first, &[1, 2, 3], &[4]);
    split.group.pass(Duration::from_millis(500));
    assert_eq!(split.group.hosts(), [1, 2, 3, 4]);

    split.group.cut = vec![NodeId(first)];
    split.leader = split.group.elect();
    split.group.pass(Duration::from_millis(500));
    let learner = &split.group.member(4).replica;
    assert_eq!(learner.status().snapshot(learner.descriptor()).last_index, 0);

    split.group.adoptions = slow;
    split.commit(None);
    split.group.cut.clear();
    split.group.orders_held = false;
    split.group.pass(Duration::from_secs(2));
    assert!(split.stores(4, "x"));
}

#[test]
fn a_write_that_the_source_has_answered_is_not_repeated_after_the_adoption() {
    let mut split = Split::new(3, 0);
    let session_born_ms = split.clock_ms();
    let origin = Origin { session: 5, session_born_ms, sequence: 1, lowest_unacknowledged: 1 };
    split.answered = origin;
    let mut split = split.decide();
    split.commit(None);
    let (again, timeout) =
        (Operation::Write(Write::Add { key: key("y"), delta: 1 }), Duration::from_secs(5));
    let mut waiter =
        split.group.request_as(split.leader, again, timeout, origin, Consistency::Linearizable);
    split.group.settle();
    assert!(matches!(waiter.try_recv(), Ok(Ok(Answer::Written(WriteOutcome::Number(7))))));
    assert_eq!(split.group.value(split.leader, "y"), None);
}

#[test]
fn a_backup_between_the_steps_gets_only_the_half_that_the_new_shard_owns() {
    let mut split = Split::decided(3, 0);
    split.commit(None);
    assert!(split.stores(split.leader, "a"));
    assert_eq!(split.backed_up(1, split.handover.range.clone()), Some(vec![key("x")]));
    assert_eq!(split.step(HandoverStep::Finish(split.handover.clone())), Some(Done));
    assert_eq!(split.backed_up(2, split.handover.range.clone()), Some(vec![key("x")]));
}
