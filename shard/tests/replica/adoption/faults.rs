//! Power losses, full disks, old copies, clocks and forced recoveries at the steps of an adoption: no key is lost.

use super::{LIFE_MS, Split};
use crate::common::steps::{COMMITTED, commit, row};
use crate::common::{GROUP, put};
use crate::replica::{key, ready};
use HandoverOutcome::{Done, Refused};
use flotilla_shard::effects::Event;
use flotilla_shard::*;
use std::time::Duration;

const MOMENT: Duration = Duration::from_millis(200);

const HOUR_MS: i64 = 3_600_000;

impl Split {
    /// A split in which all nodes have a checkpoint of the new shard, and their gifts.
    fn given(size: u64) -> Split {
        let mut split = Split::new(size, 0);
        for n in 1..=size {
            split.group.checkpoint(n);
            split.give(n);
        }
        split
    }

    /// Commits `Adopt` in the log. No store has adopted yet.
    fn log_adoption(&mut self) {
        assert!((0..2).any(|_| self.adopt().is_none()), "the step waits for the store");
        self.group.pass(MOMENT);
    }

    fn finish(&mut self) {
        assert_eq!(self.step(HandoverStep::Finish(self.handover.clone())), Some(Done));
        self.group.pass(MOMENT);
    }

    fn lose_power(&mut self, nodes: &[u64]) {
        self.group.adoptions.retain(|(n, _)| !nodes.contains(n));
        nodes.iter().for_each(|n| self.group.restart(*n));
        self.leader = self.group.elect();
        self.group.pass(MOMENT);
    }

    /// The step by which a forced recovery gives the shard `range`.
    fn assignment(&mut self, range: KeyRange) -> HandoverStep {
        let version = self.group.member(self.leader).replica.descriptor().epoch.version;
        HandoverStep::Assign { version, next_version: version + 1, range, rows_version: 0 }
    }

    fn write(&mut self, write: Write) -> WriteOutcome {
        let epoch = self.group.member(self.leader).replica.descriptor().epoch;
        let (operation, timeout) = (Operation::Write(write), Duration::from_secs(5));
        let (request, mut waiter) =
            self.group.made(operation, timeout, Origin::default(), Consistency::Linearizable);
        self.group.event(self.leader, Event::Request(Request { epoch, ..request }));
        self.group.settle();
        match waiter.try_recv() {
            Ok(Ok(Answer::Written(outcome))) => outcome,
            other => panic!("{other:?}"),
        }
    }

    /// True if the leader serves `x`, and each replica has that row and not the source's.
    fn has_its_half(&mut self) -> bool {
        let size = self.group.members.len() as u64;
        self.group.value(self.leader, "x").as_deref() == Some("x")
            && (1..=size).all(|n| self.stores(n, "x") && !self.stores(n, "a"))
    }
}

#[test]
fn any_node_may_lose_power_after_any_step_of_the_new_shard() {
    let steps: [fn(&mut Split); 3] = [Split::log_adoption, |it| it.commit(None), Split::finish];
    for (size, victim) in [(1, "leader"), (3, "leader"), (3, "follower"), (3, "all")] {
        for done in 0..=steps.len() {
            let mut split = Split::given(size);
            steps[..done].iter().for_each(|step| step(&mut split));
            let nodes = match victim {
                "leader" => vec![split.leader],
                "follower" => vec![split.follower()],
                _ => vec![1, 2, 3],
            };
            split.lose_power(&nodes);
            steps[done..].iter().for_each(|step| step(&mut split));
            assert!(split.has_its_half(), "{victim} of {size}, after {done} steps");
        }
    }
}

#[test]
fn a_source_that_loses_power_makes_its_gift_and_can_take_its_keys_back() {
    for is_gift_written in [false, true] {
        let (mut group, leader) = ready();
        // No gift is made before the first search for legacy keys.
        group.pass(MOMENT);
        assert!(group.answer(leader, Operation::Write(put("x", "1"))).is_ok());
        group.pass(MOMENT);
        (1..=3).for_each(|n| _ = group.checkpoint(n));
        let (giver, taker) = (group.member(leader).replica.descriptor().clone(), GroupId(98));
        let whole = Handover { giver, taker, range: KeyRange::new("m", None), is_downward: true };
        let write = |step| Operation::Write(Write::Handover(Box::new(step)));
        let done = Ok(Answer::Written(WriteOutcome::Handover(Done)));
        assert_eq!(group.answer(leader, write(HandoverStep::GiveWhole(whole.clone()))), done);
        group.pass(MOMENT);
        if is_gift_written {
            (1..=3).for_each(|n| _ = group.checkpoint(n));
        }

        (1..=3).for_each(|n| group.restart(n));
        let leader = group.elect();
        group.pass(MOMENT);
        for n in 1..=3 {
            group.checkpoint(n);
            assert!(group.member(n).replica.handover_role().gives(&whole));
            assert!(group.member(n).store.gift(taker).is_some(), "{is_gift_written}");
        }
        let declined = Handover { range: KeyRange::empty(), ..whole };
        assert_eq!(group.answer(leader, write(HandoverStep::Finish(declined))), done);
        assert_eq!(group.value(leader, "x").as_deref(), Some("1"));
    }
}

#[test]
fn given_keys_are_adopted_or_declined_on_a_full_disk() {
    let mut split = Split::given(3);
    split.group.conditions.is_disk_full = true;
    split.log_adoption();
    split.commit(None);
    split.finish();
    assert!(split.has_its_half());

    let mut split = Split::given(3);
    split.group.conditions.is_disk_full = true;
    assert_eq!(split.step(HandoverStep::Withdraw(split.handover.clone())), Some(Done));
}

#[test]
fn a_copy_from_before_its_gift_replays_the_adoption_and_does_not_lead() {
    let mut split = Split::given(3);
    split.log_adoption();
    let (first, old) = (split.leader, split.follower());
    split.group.member(old).store.abandon_gift(GROUP).unwrap();
    split.group.orders_held = true;
    split.lose_power(&[old]);
    split.commit(None);
    assert!(split.lacks_rows(old) && split.group.member(old).replica.descriptor().range.is_empty());
    assert!(!split.are_members_ready(), "the source keeps its rows");

    split.group.cut = vec![NodeId(first)];
    let next = split.group.elect();
    assert_ne!(next, old);
    assert!(split.stores(next, "x"));
}

#[test]
fn after_an_hour_without_power_rows_still_expire_by_the_clock_of_their_source() {
    for (ahead_ms, expected) in [(-HOUR_MS, Some("x")), (0, None)] {
        let mut split = Split::given(3);
        split.group.let_pass(Duration::from_millis(HOUR_MS.unsigned_abs()));
        split.ahead_ms = ahead_ms;
        split.lose_power(&[1, 2, 3]);
        split.log_adoption();
        split.commit(None);
        assert_eq!(split.group.value(split.leader, "x").as_deref(), expected, "{ahead_ms}");
    }
}

#[test]
fn a_renewed_key_lives_on_a_replica_that_adopts_after_its_first_expiry() {
    let mut split = Split::decided(3, 0);
    let slow = split.follower();
    split.commit(Some(slow));
    let (expiry, condition) = (Expiry::Never, ExpireCondition::Always);
    split.write(Write::Expire { key: key("x"), expiry, condition, return_value: false });
    split.group.pass(Duration::from_millis(LIFE_MS + 1_000));
    split.write(put("y", "later"));
    split.commit(None);
    split.finish();
    assert!(split.has_its_half() && split.stores(slow, "y"));
}

#[test]
fn a_transaction_that_the_source_has_aborted_does_not_commit_after_the_adoption() {
    let mut split = Split::decided(3, 0);
    split.commit(None);
    let Write::Transaction { step, .. } = commit(1, &[row("x", "stale")], &[]) else {
        unreachable!("a commit is a step of a transaction")
    };
    let range = split.handover.range.clone();
    assert_ne!(split.write(Write::Transaction { range, step }), COMMITTED);
    split.finish();
    assert!(split.has_its_half());
}

#[test]
fn a_recovery_before_the_adoption_ends_it_for_good() {
    let mut split = Split::given(3);
    let assign = split.assignment(KeyRange::empty());
    assert_eq!(split.step(assign), Some(Done));
    assert_eq!([split.adopt(), split.adopt()], [Some(Refused); 2]);
    assert!(split.group.adoptions.is_empty());
}

#[test]
fn a_recovery_that_has_not_seen_the_adoption_takes_no_keys_away() {
    let mut split = Split::decided(3, 0);
    let outdated = split.assignment(KeyRange::empty());
    assert_eq!(split.step(outdated), None);
    split.commit(None);
    split.finish();
    assert!(split.has_its_half());
}

/// The source may have changed or deleted `a` since its gift.
#[test]
fn a_recovery_after_the_adoption_keeps_the_adopted_half_and_revives_no_other_row() {
    for range in [KeyRange::new("m", None), KeyRange::whole()] {
        let mut split = Split::decided(3, 0);
        split.commit(None);
        let assign = split.assignment(range);
        assert_eq!(split.step(assign), Some(Done));
        split.group.pass(MOMENT);
        assert!(split.has_its_half());
    }
}
