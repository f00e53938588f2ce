//! Handovers that stop at the destination's current boundary: no key is lost or has two owners,
//! whichever steps arrive late.

use crate::common::steps::{ABORTED, DONE, commit, granted, lock, resolve, row};
use crate::machine::handovers::{Pair, apply, range, shard};
use crate::machine::support::*;
use HandoverOutcome::{Done, Later, Refused};
use flotilla_shard::command::Change;
use flotilla_shard::machine::ShardMeta;
use flotilla_shard::*;

impl Pair {
    /// Withdraws the destination from the handover, and returns the shortened handover that remains
    /// to be finished.
    fn stop(&mut self) -> Handover {
        assert_eq!(apply(&mut self.taker, HandoverStep::Withdraw(self.handover.clone())), Done);
        let HandoverRole::Taking(left) = self.taker.machine.handover_role() else {
            panic!("the taker has to see it through")
        };
        Handover::clone(left)
    }

    fn ranges(&self) -> [KeyRange; 2] {
        [&self.giver, &self.taker].map(|shard| shard.machine.descriptor().range.clone())
    }
}

#[test]
fn keys_that_were_given_and_not_taken_return_with_their_rows() {
    let mut pair = Pair::new();
    ["a", "n", "r", "x"].iter().for_each(|key| pair.giver.set(key, key, Expiry::Never));
    let before = pair.giver.rows();
    assert_eq!((pair.give("t"), pair.take(range("t", "")), pair.give("p")), (Done, Done, Done));
    let (late, whole) = (pair.piece(range("p", "t")), pair.handover.clone());
    let left = pair.stop();
    assert_eq!(apply(&mut pair.taker, late.clone()), Refused);
    assert_eq!(apply(&mut pair.taker, HandoverStep::Finish(whole.clone())), Refused);
    assert_eq!(pair.give("m"), Done, "the giver does not know yet");
    pair.handover = left;
    pair.finish();
    pair.handover = whole;
    assert_eq!((pair.give("m"), apply(&mut pair.taker, late)), (Refused, Refused));
    assert_eq!(pair.ranges(), [range("", "t"), range("t", "")]);
    assert_eq!([pair.giver.rows(), pair.taker.rows()], [&before[..3], &before[3..]]);
}

#[test]
fn a_new_shard_that_has_taken_nothing_ends() {
    let mut pair = Pair::new();
    pair.giver.set("x", "x", Expiry::Never);
    assert_eq!(pair.give("m"), Done);
    pair.handover = pair.stop();
    pair.finish();
    assert_eq!(*pair.taker.machine.handover_role(), HandoverRole::Ended);
    assert_eq!((pair.giver.text("x").as_deref(), &pair.ranges()[0]), (Some("x"), &range("", "")));
}

/// The boundary has not moved, so delayed steps of the stopped merge would still match the shards'
/// ranges.
#[test]
fn a_merge_that_has_stopped_does_not_begin_again() {
    let (giver, taker) = (shard(1, range("", "m")), shard(2, range("m", "")));
    let from = giver.machine.descriptor().clone();
    let whole =
        Handover { giver: from, taker: GroupId(2), range: range("", "m"), is_downward: true };
    let mut pair = Pair { giver, taker, handover: whole.clone() };
    assert_eq!(apply(&mut pair.taker, HandoverStep::Expect(whole.clone())), Done);
    assert_eq!(apply(&mut pair.giver, HandoverStep::Give(whole.clone(), range("", "m"))), Done);
    let late = pair.piece(range("", "m"));
    pair.handover = pair.stop();
    pair.finish();
    let meta = pair.taker.machine.meta();
    assert_eq!(ShardMeta::decode(meta.encode()), Ok(meta));
    assert_eq!(apply(&mut pair.taker, HandoverStep::Expect(whole.clone())), Refused);
    assert_eq!(apply(&mut pair.taker, late), Refused);
    assert_eq!(pair.ranges(), [range("", "m"), range("m", "")]);

    let next = Handover { giver: pair.giver.machine.descriptor().clone(), ..whole };
    assert_eq!(apply(&mut pair.taker, HandoverStep::Expect(next)), Done);
}

#[test]
fn in_format_19_no_handover_stops() {
    let [giver, mut taker] = [(1, KeyRange::whole()), (2, KeyRange::empty())].map(|(id, keys)| {
        let mut shard = Fixture::of_group(GroupId(id), keys);
        shard.log(Change::RaiseFormat { format: 19 });
        shard
    });
    let from = giver.machine.descriptor().clone();
    let whole =
        Handover { giver: from, taker: GroupId(2), range: range("m", ""), is_downward: true };
    assert_eq!(apply(&mut taker, HandoverStep::Expect(whole.clone())), Done);
    let mut pair = Pair { giver, taker, handover: whole.clone() };
    assert_eq!((pair.give("t"), pair.take(range("t", ""))), (Done, Done));
    assert_eq!(apply(&mut pair.taker, HandoverStep::Withdraw(whole.clone())), Refused);
    let left = Handover { range: range("t", ""), ..whole };
    assert_eq!(apply(&mut pair.giver, HandoverStep::Finish(left)), Refused);
}

#[test]
fn a_write_is_not_repeated_after_a_declined_gift_has_returned_its_key() {
    let mut pair = Pair { taker: shard(2, KeyRange::empty()), ..Pair::new() };
    let add = || Write::Add { key: bytes("x"), delta: 1 };
    assert_eq!(apply(&mut pair.taker, HandoverStep::ExpectGift(pair.handover.clone())), Done);
    assert_eq!(pair.giver.write_as(origin(5, 1, 1), add()), WriteOutcome::Number(1));
    assert_eq!(apply(&mut pair.giver, HandoverStep::GiveWhole(pair.handover.clone())), Done);
    pair.handover = pair.stop();
    pair.finish();
    assert_eq!(pair.giver.write_as(origin(5, 1, 1), add()), WriteOutcome::Number(1));
    assert_eq!(pair.giver.write_as(origin(5, 2, 1), add()), WriteOutcome::Number(2));
}

/// A pair whose destination is the new shard `taker`, and expects a gift of `giver`.
fn expecting_gift(giver: Fixture, taker: u64) -> Pair {
    let (from, keys) = (giver.machine.descriptor().clone(), range("m", ""));
    let handover = Handover { giver: from, taker: GroupId(taker), range: keys, is_downward: true };
    let mut taker = shard(taker, KeyRange::empty());
    assert_eq!(apply(&mut taker, HandoverStep::ExpectGift(handover.clone())), Done);
    Pair { giver, taker, handover }
}

#[test]
fn late_steps_of_a_declined_gift_do_not_disturb_the_next_split() {
    let mut pair = expecting_gift(shard(1, KeyRange::whole()), 2);
    pair.giver.set("x", "x", Expiry::Never);
    let give = HandoverStep::GiveWhole(pair.handover.clone());
    assert_eq!(apply(&mut pair.giver, give.clone()), Done);
    pair.handover = pair.stop();
    pair.finish();
    let late = [give, HandoverStep::Finish(pair.handover.clone())];
    for step in &late {
        assert_eq!(apply(&mut pair.giver, step.clone()), Refused);
    }

    let mut next = expecting_gift(pair.giver, 3);
    assert_eq!(apply(&mut next.giver, HandoverStep::GiveWhole(next.handover.clone())), Done);
    for step in late {
        assert_eq!(apply(&mut next.giver, step), Refused);
    }
    assert_eq!(next.ranges()[0], range("", "m"));
    assert_eq!(next.giver.text("x").as_deref(), Some("x"), "the row stays for the new shard");
}

#[test]
fn a_lock_that_never_ends_keeps_its_key_in_the_source() {
    let mut pair = expecting_gift(shard(1, KeyRange::whole()), 2);
    let give = HandoverStep::GiveWhole(pair.handover.clone());
    granted(pair.giver.write(lock(1, &["a", "x"])));
    assert_eq!(apply(&mut pair.giver, give.clone()), Later);
    assert_eq!(apply(&mut pair.giver, HandoverStep::Withdraw(pair.handover.clone())), Refused);
    assert_eq!(apply(&mut pair.giver, give), Refused);
    assert_eq!(pair.ranges()[0], range("", ""));
}

#[test]
fn an_aborted_transaction_does_not_commit_after_a_declined_gift() {
    let mut pair = expecting_gift(shard(1, KeyRange::whole()), 2);
    granted(pair.giver.write(lock(1, &["a", "x"])));
    assert_eq!(pair.giver.write(resolve(1)), DONE);
    assert_eq!(apply(&mut pair.giver, HandoverStep::GiveWhole(pair.handover.clone())), Done);
    pair.handover = pair.stop();
    pair.finish();
    assert_eq!(pair.giver.write(commit(1, &[row("x", "stale")], &[])), ABORTED);
    assert_eq!(pair.giver.text("x"), None);
}
