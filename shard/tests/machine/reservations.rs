//! Pages that arrive under a reservation, while another shard still serves their collection.

use crate::common::steps::{DONE, granted, lock, release, row};
use crate::machine::handovers::{Pair, apply, range, shard};
use crate::machine::support::*;
use HandoverOutcome::{Done, Later, Refused, Reserved};
use flotilla_shard::machine::{Machine, ShardMeta};
use flotilla_shard::pages::PageId;
use flotilla_shard::*;
use flotilla_storage::store::{Store, StoreMetrics, StoreOptions};

fn reserve(shard: &mut Fixture, key: &str, is_incoming: bool) -> HandoverOutcome {
    apply(shard, HandoverStep::Reserve { key: bytes(key), is_incoming })
}

fn reserved(shard: &mut Fixture, key: &str, is_incoming: bool) -> u128 {
    match reserve(shard, key, is_incoming) {
        Reserved(number) => number,
        other => panic!("{other:?}"),
    }
}

/// A piece with all pages that `key` has in `source`.
fn piece(source: &Fixture, key: &str, number: u128, serial: u64) -> HandoverStep {
    let collection = pages::number_in_head(&source.get(key).unwrap().value).unwrap();
    let found = source.pages(PageId { collection, page: pages::OWNER + 1 }, false);
    let pages = found.into_iter().map(|(id, row)| (id.page, row)).collect();
    HandoverStep::Stage(StagedPages { number, serial, pages, removed: Vec::new() })
}

fn head(pair: &Pair, number: u128, pieces: u64) -> HandoverStep {
    let HandoverStep::Take(handover, piece) = pair.piece(range("m", "")) else { unreachable!() };
    HandoverStep::TakeReserved { handover, piece, number, pieces }
}

#[test]
fn a_head_arrives_only_behind_all_its_pieces_and_late_ones_change_nothing() {
    let mut pair = Pair::new();
    pair.giver.push("n", 100);
    let number = reserved(&mut pair.taker, "n", true);
    let first = piece(&pair.giver, "n", number, 0);
    pair.giver.push("n", 30);
    pair.giver.write(expire("n", Expiry::After(9000), ExpireCondition::Always));
    let second = piece(&pair.giver, "n", number, 1);
    assert_eq!(apply(&mut pair.taker, second.clone()), Refused);
    assert_eq!(apply(&mut pair.taker, first.clone()), Reserved(number));

    assert_eq!(pair.give("m"), Done);
    let head = head(&pair, number, 2);
    assert_eq!(apply(&mut pair.taker, head.clone()), Refused);
    for step in [&second, &first] {
        assert_eq!(apply(&mut pair.taker, step.clone()), Reserved(number));
    }
    assert_eq!(pair.taker.page_count(), pair.taker.sweep());
    assert_eq!(apply(&mut pair.taker, head.clone()), Done);
    assert_eq!((pair.taker.length("n"), pair.taker.ttl_ms("n")), (130, Some(9000)));

    pair.taker.push("n", 1);
    for late in [first, second, piece(&pair.giver, "n", number, 2), head] {
        assert_eq!(apply(&mut pair.taker, late), Refused);
    }
    pair.finish();
    assert_eq!((pair.taker.page_count(), pair.taker.length("n")), (pair.taker.sweep(), 131));
}

#[test]
fn the_copy_of_a_replaced_collection_is_swept_and_its_successor_stays() {
    let mut pair = Pair::new();
    pair.giver.push("n", 100);
    let old = reserved(&mut pair.taker, "n", true);
    apply(&mut pair.taker, piece(&pair.giver, "n", old, 0));
    pair.giver.write(Write::Delete { keys: vec![bytes("n")] });
    pair.giver.push("n", 40);
    let new = reserved(&mut pair.taker, "n", true);
    assert_ne!(old, new);
    apply(&mut pair.taker, piece(&pair.giver, "n", new, 0));
    pair.give("m");
    let (head, pages) = (head(&pair, new, 1), pair.giver.sweep());
    assert_eq!(apply(&mut pair.taker, head), Done);
    assert_eq!(pair.taker.machine.reservations().count(), 0);
    let collection = pages::number_in_head(&pair.giver.get("n").unwrap().value).unwrap();
    let living = pair.giver.pages(PageId { collection, page: pages::OWNER }, false).len();
    assert!(living < pages, "the giver keeps all pages of a key in transit");
    assert_eq!((pair.taker.sweep(), pair.taker.length("n")), (living, 40));
}

#[test]
fn however_a_reservation_ends_it_takes_no_more_pieces_and_its_pages_are_swept() {
    let mut source = shard(1, KeyRange::whole());
    source.push("a", 100);
    for end in 0..4 {
        let Pair { giver: mut target, handover, .. } = Pair::new();
        let number = reserved(&mut target, "n", false);
        apply(&mut target, piece(&source, "a", number, 0));
        assert_eq!(target.sweep(), source.page_count());
        let version = target.machine.descriptor().epoch.version;
        match end {
            0 => _ = apply(&mut target, HandoverStep::Unreserve { number }),
            1 => _ = target.write(Write::DeleteRange { range: KeyRange::whole() }),
            2 => {
                apply(&mut target, HandoverStep::Give(handover.clone(), range("m", "")));
                apply(&mut target, HandoverStep::Finish(handover));
            }
            _ => {
                let (next_version, range) = (version + 1, KeyRange::whole());
                let step = HandoverStep::Assign { version, next_version, range, rows_version: 0 };
                assert_eq!(apply(&mut target, step), Done);
            }
        }
        for serial in 0..2 {
            assert_eq!(apply(&mut target, piece(&source, "a", number, serial)), Refused, "{end}");
        }
        assert_eq!(target.sweep(), 0, "{end}");
    }
}

#[test]
fn reservations_are_bounded_and_only_for_keys_that_the_shard_has_or_expects() {
    let mut pair = Pair::new();
    assert_eq!(reserve(&mut pair.taker, "n", false), Refused);
    assert_eq!(reserve(&mut pair.taker, "a", true), Refused);
    assert_eq!(reserve(&mut pair.giver, "n", true), Refused);
    (0..128).for_each(|_| _ = reserved(&mut pair.taker, "n", true));
    assert_eq!(reserve(&mut pair.taker, "n", true), Later);
    apply(&mut pair.taker, HandoverStep::Withdraw(pair.handover.clone()));
    assert_eq!((pair.taker.machine.reservations().count(), pair.taker.sweep()), (0, 0));
}

/// Restarts and snapshots both continue from the shard's record.
#[test]
fn a_reservation_is_part_of_the_record() {
    let mut target = shard(1, KeyRange::whole());
    target.push("a", 100);
    let number = reserved(&mut target, "n", false);
    let first = piece(&target, "a", number, 0);
    apply(&mut target, first);

    let directory = tempfile::tempdir().unwrap();
    let (store, _) =
        Store::open(directory.path(), StoreOptions::default(), StoreMetrics::new()).unwrap();
    let record = target.machine.meta().encode();
    let rows = store.create_shard(GroupId(1), KeyRange::whole(), record.clone());
    let machine = Machine::new(ShardMeta::decode(record).unwrap(), rows);
    assert!(machine.reservations().eq([(number, 1)]));
    assert_eq!(machine.reservations().count(), 1);
}

/// The router confirms the reservation after it has locked the key, and commits only then.
#[test]
fn a_lock_keeps_the_pages_of_a_reservation_that_ends_behind_it() {
    for ends_behind_lock in [false, true] {
        let (mut source, mut target) = (shard(1, range("", "m")), shard(2, range("m", "")));
        source.push("a", 100);
        let number = reserved(&mut target, "n", false);
        apply(&mut target, piece(&source, "a", number, 0));
        if !ends_behind_lock {
            apply(&mut target, HandoverStep::Unreserve { number });
        }
        granted(target.write(lock(1, &["n"])));
        let empty = StagedPages { number, serial: 1, pages: Vec::new(), removed: Vec::new() };
        let confirmed = apply(&mut target, HandoverStep::Stage(empty));
        assert_eq!(confirmed, if ends_behind_lock { Reserved(number) } else { Refused });
        apply(&mut target, HandoverStep::Unreserve { number });
        assert_eq!(target.sweep(), source.page_count());

        let value = Some(pages::with_number(&source.get("a").unwrap().value, number));
        let head = ends_behind_lock.then(|| NewRow { value, kind: Kind::List, ..row("n", "") });
        assert_eq!(target.write(release(1, head.as_slice())), DONE);
        let expected = if ends_behind_lock { (source.page_count(), 100) } else { (0, 0) };
        assert_eq!((target.sweep(), target.length("n")), expected);
    }
}

#[test]
fn a_head_that_a_transaction_stores_ends_its_reservation() {
    let mut target = shard(1, KeyRange::whole());
    target.push("a", 100);
    let number = reserved(&mut target, "n", false);
    let [first, late] = [0, 1].map(|serial| piece(&target, "a", number, serial));
    apply(&mut target, first);
    granted(target.write(lock(1, &["n"])));
    let value = Some(pages::with_number(&target.get("a").unwrap().value, number));
    target.write(release(1, &[NewRow { value, kind: Kind::List, ..row("n", "") }]));
    target.push("n", 1);
    assert_eq!((apply(&mut target, late), target.length("n")), (Refused, 101));
}
