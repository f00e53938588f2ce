//! Handovers of keys between two shards. Each step may be delayed, duplicated, or race with another
//! one.

use crate::common::steps::*;
use crate::machine::support::*;
use HandoverOutcome::{Done, Later, Refused};
use bytes::BytesMut;
use flotilla_shard::command::Change;
use flotilla_shard::machine::ShardMeta;
use flotilla_shard::machine::sessions::SESSION_IDLE_MS;
use flotilla_shard::*;

const OUT_OF_RANGE: WriteOutcome = WriteOutcome::Failed(CommandFailure::OutOfRange);

pub(super) fn range(start: &str, end: &str) -> KeyRange {
    KeyRange::new(bytes(start), (!end.is_empty()).then(|| bytes(end)))
}

pub(super) fn shard(group: u64, range: KeyRange) -> Fixture {
    let mut shard = Fixture::of_group(GroupId(group), range);
    shard.log(Change::RaiseFormat { format: FORMAT_NEWEST });
    shard
}

pub(super) fn apply(shard: &mut Fixture, step: HandoverStep) -> HandoverOutcome {
    match shard.write(Write::Handover(Box::new(step))) {
        WriteOutcome::Handover(outcome) => outcome,
        other => panic!("a step ended in {other:?}"),
    }
}

fn add(key: &str) -> Write {
    Write::Add { key: bytes(key), delta: 1 }
}

/// Source and destination of a handover: shard 1 has all keys, and shard 2 expects the keys from
/// `m` on.
pub(super) struct Pair {
    pub giver: Fixture,
    pub taker: Fixture,
    pub handover: Handover,
}

impl Pair {
    pub(super) fn new() -> Pair {
        let (giver, mut taker) = (shard(1, KeyRange::whole()), shard(2, KeyRange::empty()));
        let (from, keys) = (giver.machine.descriptor().clone(), range("m", ""));
        let handover = Handover { giver: from, taker: GroupId(2), range: keys, is_downward: true };
        assert_eq!(apply(&mut taker, HandoverStep::Expect(handover.clone())), Done);
        Pair { giver, taker, handover }
    }

    pub(super) fn give(&mut self, from: &str) -> HandoverOutcome {
        apply(&mut self.giver, HandoverStep::Give(self.handover.clone(), range(from, "")))
    }

    pub(super) fn piece(&self, range: KeyRange) -> HandoverStep {
        let machine = &self.giver.machine;
        let mut sessions = BytesMut::new();
        machine.meta().sessions.encode(&mut Writer::new(&mut sessions));
        let piece = HandedPiece {
            rows: machine.shard().view().page(&range, Default::default()).unwrap().rows,
            range,
            sessions: sessions.freeze(),
            rows_version: machine.shard().version(),
            range_version: machine.descriptor().epoch.version,
            latest_restore: 0,
            clock_ms: self.giver.now_ms,
            ahead_ms: 0,
        };
        HandoverStep::Take(self.handover.clone(), piece)
    }

    pub(super) fn take(&mut self, range: KeyRange) -> HandoverOutcome {
        let step = self.piece(range);
        apply(&mut self.taker, step)
    }

    fn move_all(&mut self) {
        assert_eq!((self.give("m"), self.take(range("m", ""))), (Done, Done));
    }

    pub(super) fn finish(&mut self) {
        for shard in [&mut self.giver, &mut self.taker] {
            assert_eq!(apply(shard, HandoverStep::Finish(self.handover.clone())), Done);
        }
    }
}

#[test]
fn each_key_is_written_in_one_shard_at_most_and_keeps_its_row() {
    let mut pair = Pair::new();
    ["a", "n", "x"].iter().for_each(|key| pair.giver.set(key, key, Expiry::After(9000)));
    let before = pair.giver.rows();
    assert_eq!(pair.give("t"), Done);
    assert_eq!(
        (pair.giver.write(add("y")), pair.taker.write(add("y"))),
        (OUT_OF_RANGE, OUT_OF_RANGE)
    );
    assert_eq!(pair.take(range("t", "")), Done);
    assert_eq!((pair.give("m"), pair.take(range("m", "t"))), (Done, Done));
    pair.finish();
    assert_eq!([pair.giver.rows(), pair.taker.rows()], [&before[..1], &before[1..]]);
    let [giver, taker] = [&pair.giver, &pair.taker].map(|it| it.machine.descriptor().range.clone());
    assert_eq!((giver, taker), (range("", "m"), range("m", "")));
}

#[test]
fn a_piece_counts_once_and_only_as_the_next_one() {
    let mut pair = Pair::new();
    pair.giver.set("x", "old", Expiry::Never);
    assert_eq!(pair.give("m"), Done);
    assert_eq!(pair.take(range("m", "t")), Refused);
    let late = pair.piece(range("t", ""));
    assert_eq!(apply(&mut pair.taker, late.clone()), Done);
    pair.taker.set("x", "new", Expiry::Never);
    assert_eq!(apply(&mut pair.taker, late.clone()), Refused);
    assert_eq!(pair.take(range("m", "t")), Done);
    pair.finish();
    assert_eq!(apply(&mut pair.taker, late), Refused);
    assert_eq!(pair.taker.text("x").as_deref(), Some("new"));
}

#[test]
fn late_steps_do_not_begin_a_handover_again() {
    let mut pair = Pair::new();
    assert_eq!((pair.give("m"), pair.give("t")), (Done, Done));
    assert_eq!(pair.giver.machine.descriptor().range, range("", "m"));
    assert_eq!(pair.take(range("m", "")), Done);
    pair.finish();
    assert_eq!(pair.give("t"), Refused);
    assert_eq!(apply(&mut pair.taker, HandoverStep::Expect(pair.handover.clone())), Refused);
}

#[test]
fn a_handover_is_withdrawn_only_before_it_has_begun() {
    let mut begun = Pair::new();
    assert_eq!(begun.give("t"), Done);
    assert_eq!(apply(&mut begun.giver, HandoverStep::Withdraw(begun.handover.clone())), Done);
    assert_eq!(apply(&mut begun.giver, HandoverStep::Finish(begun.handover.clone())), Refused);

    let mut pair = Pair::new();
    assert_eq!(apply(&mut pair.giver, HandoverStep::Withdraw(pair.handover.clone())), Refused);
    assert_eq!(pair.give("t"), Refused);
    assert_eq!(apply(&mut pair.taker, HandoverStep::Finish(pair.handover.clone())), Done);
    assert_eq!(*pair.taker.machine.handover_role(), HandoverRole::Ended);
    assert_eq!(apply(&mut pair.taker, HandoverStep::Expect(pair.handover.clone())), Refused);
}

#[test]
fn a_shard_takes_part_in_one_handover_at_a_time() {
    let mut pair = Pair::new();
    let other_giver = Descriptor { group: GroupId(3), ..pair.handover.giver.clone() };
    let other = Handover { giver: other_giver, ..pair.handover.clone() };
    assert_eq!(apply(&mut pair.taker, HandoverStep::Expect(other)), Refused);
    assert_eq!(pair.give("t"), Done);
    let other = Handover { taker: GroupId(3), ..pair.handover.clone() };
    assert_eq!(apply(&mut pair.giver, HandoverStep::Give(other, range("m", ""))), Refused);
}

#[test]
fn a_range_is_deleted_whole_or_not_at_all_and_spares_given_rows() {
    let mut pair = Pair::new();
    ["a", "x"].iter().for_each(|key| pair.giver.set(key, "1", Expiry::Never));
    assert_eq!(pair.give("m"), Done);
    assert_eq!(pair.giver.write(Write::DeleteRange { range: KeyRange::whole() }), OUT_OF_RANGE);
    assert!(pair.giver.get("a").is_some());
    pair.giver.write(Write::DeleteRange { range: range("", "m") });
    pair.giver.checkpoint();
    assert_eq!(pair.take(range("m", "")), Done);
    assert_eq!((pair.giver.text("a"), pair.taker.text("x").as_deref()), (None, Some("1")));
}

#[test]
fn the_taker_knows_the_writes_that_the_giver_has_answered() {
    let mut pair = Pair::new();
    assert_eq!(pair.giver.write_as(origin(5, 1, 1), add("x")), WriteOutcome::Number(1));
    pair.move_all();
    assert_eq!(pair.taker.write_as(origin(5, 1, 1), add("x")), WriteOutcome::Number(1));
    assert_eq!(pair.taker.write_as(origin(5, 2, 1), add("x")), WriteOutcome::Number(2));
}

#[test]
fn a_session_that_the_giver_may_have_forgotten_is_forgotten_in_the_taker() {
    let mut pair = Pair::new();
    pair.giver.write_as(origin(5, 1, 1), add("n"));
    assert_eq!((pair.give("t"), pair.take(range("t", ""))), (Done, Done));
    pair.taker.write_as(origin(5, 2, 1), add("x"));
    pair.giver.write_as(origin(5, 3, 1), add("n"));
    pair.giver.now_ms += 2 * SESSION_IDLE_MS;
    assert_eq!((pair.give("m"), pair.take(range("m", "t"))), (Done, Done));
    let repeated = pair.taker.write_as(origin(5, 3, 1), add("n"));
    assert!(
        matches!(repeated, WriteOutcome::Failed(CommandFailure::SessionExpired { .. })),
        "{repeated:?}"
    );
}

#[test]
fn versions_go_on_above_those_of_deleted_rows() {
    let mut pair = Pair::new();
    (0..50).for_each(|_| pair.giver.set("x", "1", Expiry::Never));
    let known = pair.giver.get("x").unwrap().version;
    pair.giver.write(Write::Delete { keys: keys(&["x"]) });
    pair.move_all();
    pair.taker.set("x", "2", Expiry::Never);
    assert!(pair.taker.get("x").unwrap().version > known);
    let [giver, taker] = [&pair.giver, &pair.taker].map(|it| it.machine.descriptor().epoch);
    assert!(taker > giver);
}

#[test]
fn locked_keys_and_anchors_that_owe_rows_stay() {
    let mut pair = Pair::new();
    granted(pair.giver.write(lock(1, &["a", "n"])));
    assert_eq!((pair.give("m"), pair.give("t")), (Later, Done));
    assert_eq!(pair.giver.write(commit(1, &[row("n", "1")], &[])), COMMITTED);
    assert_eq!(pair.give("m"), Done);

    let mut pair = Pair::new();
    let anchored = Transaction { anchor: bytes("n"), ..transaction(1) };
    assert_eq!(pair.give("t"), Done);
    granted(pair.giver.write(take(Lock { transaction: anchored, ..lock_of(1, &["n"]) })));
    assert_eq!(pair.giver.write(commit(1, &[], &[row("x", "1")])), COMMITTED);
    assert_eq!(pair.give("m"), Later);
    assert_eq!(pair.giver.write(forget(1)), DONE);
    assert_eq!(pair.give("m"), Done);
}

#[test]
fn a_range_is_locked_only_where_all_its_keys_are() {
    let mut pair = Pair::new();
    assert_eq!(pair.give("t"), Done);
    assert_eq!(pair.giver.write(lock_range(1, range("n", "x"))), OUT_OF_RANGE);
}

/// A router with a stale shard map sends two parts of a transaction to the same shard.
#[test]
fn locks_end_only_with_all_their_rows() {
    let mut pair = Pair::new();
    pair.move_all();
    let shard = &mut pair.taker;
    granted(shard.write(lock(1, &["n", "x"])));
    let step =
        Box::new(TransactionStep::Release { name: name(1), decision: decision(&[row("n", "1")]) });
    assert_eq!(shard.write(Write::Transaction { range: range("m", "t"), step }), CONFLICT);
    assert_eq!(shard.write(release(1, &[row("n", "1"), row("x", "1")])), DONE);
    assert_eq!(shard.rows().len(), 2);

    granted(shard.write(lock(2, &["n", "x"])));
    assert_eq!(shard.write(at("n", commit(2, &[row("n", "2")], &[row("x", "2")]))), ABORTED);
    assert_eq!(shard.text("n").as_deref(), Some("1"));
}

/// Addresses a transaction step to the shard that has the key `anchor`.
fn at(anchor: &str, write: Write) -> Write {
    let Write::Transaction { step, .. } = write else { panic!("{write:?} is no step") };
    Write::Transaction { range: KeyRange::only(&bytes(anchor)), step }
}

#[test]
fn a_release_that_comes_again_spares_rows_that_have_moved_here() {
    let mut pair = Pair::new();
    assert_eq!((pair.give("t"), pair.take(range("t", ""))), (Done, Done));
    granted(pair.giver.write(lock(1, &["n"])));
    granted(pair.taker.write(lock(1, &["x"])));
    assert_eq!(pair.giver.write(release(1, &[row("n", "1")])), DONE);
    pair.giver.write(add("n"));
    assert_eq!((pair.give("m"), pair.take(range("m", "t"))), (Done, Done));
    assert_eq!(pair.taker.write(release(1, &[row("n", "1"), row("x", "1")])), DONE);
    assert_eq!(["n", "x"].map(|key| pair.taker.text(key).unwrap()), ["2", "1"]);
}

#[test]
fn only_the_shard_with_the_anchor_decides_and_it_does_so_whatever_rows_have_left() {
    let mut pair = Pair::new();
    granted(pair.giver.write(lock(1, &["a", "n"])));
    let (origin, rows) = (name(9), [row("a", "1"), row("n", "1")]);
    assert_eq!(pair.giver.write_as(origin, at("a", commit(1, &rows, &[]))), COMMITTED);
    pair.move_all();
    assert_eq!(pair.giver.write_as(origin, at("a", commit(1, &rows, &[]))), REPLY);
    assert_eq!(pair.giver.write(at("a", commit(2, &rows, &[]))), ABORTED);
    assert_eq!(pair.giver.write(at("n", resolve(3))), OUT_OF_RANGE);
    assert_eq!(pair.taker.write(at("n", resolve(3))), DONE);
}

#[test]
fn a_read_that_waits_for_its_thread_notices_that_given_rows_are_gone() {
    let mut pair = Pair::new();
    let view = pair.giver.machine.shard().view();
    pair.move_all();
    assert!(!view.has_lost_keys());
    pair.finish();
    assert!(view.has_lost_keys() && !pair.giver.machine.shard().view().has_lost_keys());
}

#[test]
fn keys_stay_while_a_backup_is_restored() {
    let mut pair = Pair::new();
    let mut restore = |step| {
        pair.giver.write(Write::Restore { restore: 1, range: range("x", ""), step: Box::new(step) })
    };
    assert_eq!(
        restore(RestoreStep::Begin { backup: 1, range: range("x", "") }),
        WriteOutcome::Restored
    );
    assert_eq!(pair.give("m"), Later);
}

#[test]
fn the_record_of_a_shard_has_its_handover() {
    let mut pair = Pair::new();
    assert_eq!(pair.give("t"), Done);
    for meta in [pair.giver.machine.meta(), pair.taker.machine.meta()] {
        assert_ne!(meta.handovers.role, HandoverRole::Idle);
        assert_eq!(ShardMeta::decode(meta.encode()), Ok(meta));
    }
}

#[test]
fn after_a_lost_majority_a_giver_takes_back_what_nobody_has() {
    let mut pair = Pair::new();
    ["n", "x"].iter().for_each(|key| pair.giver.set(key, "1", Expiry::Never));
    assert_eq!(pair.give("m"), Done);
    let version = pair.giver.machine.descriptor().epoch.version;
    let assign = |version| HandoverStep::Assign {
        version,
        next_version: 99,
        range: range("", "t"),
        rows_version: 500,
    };
    assert_eq!(apply(&mut pair.giver, assign(version - 1)), Refused);
    assert_eq!(apply(&mut pair.giver, assign(version)), Done);
    assert_eq!((pair.giver.write(add("n")), pair.giver.text("x")), (WriteOutcome::Number(2), None));
    assert!(pair.giver.get("n").unwrap().version > 500);
}

#[test]
fn changes_of_the_half_that_stays_do_not_displace_those_in_a_gift() {
    let Pair { mut giver, handover, .. } = Pair::new();
    giver.write(Write::Watch { range: KeyRange::whole() });
    giver.set("x", "needle", Expiry::Never);
    (0..20).for_each(|_| giver.set("a", &"v".repeat(100_000), Expiry::Never));
    let is_recorded =
        |giver: &Fixture| giver.machine.meta().encode().windows(6).any(|it| it == b"needle");
    assert!(!is_recorded(&giver));
    assert_eq!(apply(&mut giver, HandoverStep::GiveWhole(handover)), Done);
    assert!(is_recorded(&giver));
}
