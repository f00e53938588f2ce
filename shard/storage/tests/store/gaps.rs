//! Scans jump over runs of deleted keys, and never over a row.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};

use bytes::Bytes;
use flotilla_storage::KeyRange;
use flotilla_storage::store::{PageOptions, Row, RowChange, Shard, Store, View};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::store::disk::Disk;
use crate::store::support::{GROUP, delete, merge_levels, metric, open, put, scan};

fn key(number: u32) -> Bytes {
    format!("{number:06}").into()
}

fn between(start: u32, end: u32) -> KeyRange {
    KeyRange::new(key(start), Some(key(end)))
}

fn filled(count: u32) -> (Store, Shard) {
    let (store, _) = open(&Disk::default()).unwrap();
    let mut shard = store.create_shard(GROUP, KeyRange::whole(), Bytes::new());
    shard.use_levels();
    shard.apply((0..count).map(|it| put(key(it), "v")).collect());
    (store, shard)
}

fn checkpoint(store: &Store, shard: &mut Shard, now_ms: u64) {
    store.checkpoint(&[shard.freeze((shard.version(), 1), Bytes::new(), now_ms)]).unwrap();
}

fn first(view: &View, reverse: bool) -> Option<Bytes> {
    let options = PageOptions { rows_max: 1, reverse, ..PageOptions::default() };
    view.page(&KeyRange::whole(), options).unwrap().rows.pop().map(|(key, _)| key)
}

/// The number of deleted keys that `read` passes.
fn cost(store: &Store, read: impl FnOnce()) -> u32 {
    let passed = || metric(store, "flotilla_store_scanned_deletions_total") as u32;
    let before = passed();
    read();
    passed() - before
}

#[test]
fn deleted_keys_are_passed_once_in_memory_and_on_disk() {
    for is_stored in [false, true] {
        let (store, mut shard) = filled(2001);
        checkpoint(&store, &mut shard, 0);
        shard.apply((0..1000).chain(1001..2001).map(|it| delete(key(it))).collect());
        if is_stored {
            checkpoint(&store, &mut shard, 0);
        }
        let (view, all) = (shard.view(), KeyRange::whole());
        assert_eq!(cost(&store, || assert_eq!(first(&view, false), Some(key(1000)))), 2000);
        let again = cost(&store, || {
            assert_eq!(first(&view, false), Some(key(1000)));
            assert_eq!(first(&view, true), Some(key(1000)));
            assert_eq!(view.count(&all).unwrap(), 1);
            assert_eq!(view.pin_rows().keys(all.clone(), 10).unwrap().len(), 1);
        });
        assert!(again < 100, "{again}");
    }
}

/// Every scan is overtaken by a write, and there are more gaps than a shard keeps.
#[test]
fn the_head_of_a_busy_queue_stays_cheap() {
    let (store, mut shard) = filled(0);
    let passed = cost(&store, || {
        for head in (64..=64 * 600).step_by(64) {
            let taken = (head - 64..head).map(|it| delete(key(it)));
            shard.apply(taken.chain([put(key(head), "v")]).collect());
            let view = shard.view().fixed();
            shard.apply(vec![put("other", "v")]);
            assert_eq!(first(&view, false), Some(key(head)));
        }
    });
    assert!(passed < 3 * 64 * 600, "{passed}");
}

#[test]
fn an_older_view_keeps_a_row_that_has_expired_without_a_new_version() {
    let (store, mut shard) = filled(1000);
    checkpoint(&store, &mut shard, 0);
    let expiring =
        RowChange::Put { key: key(500), value: "v".into(), flags: 0, expires_at_ms: Some(5) };
    shard.apply((0..1000).map(|it| delete(key(it))).chain([expiring]).collect());
    let older = shard.view().at(4).lasting();
    checkpoint(&store, &mut shard, 5);
    assert_eq!(cost(&store, || assert_eq!(first(&shard.view(), false), None)), 1000);
    assert_eq!(first(&older, false), Some(key(500)));
}

#[test]
fn a_key_that_is_put_during_scans_is_seen_by_the_next_one() {
    let (_store, mut shard) = filled(0);
    shard.apply((0..2000).map(|it| delete(key(it))).collect());
    let (reader, scans) = (shard.reader(), AtomicU32::new(0));
    std::thread::scope(|scope| {
        let writing = scope.spawn(|| {
            for round in (0..).take_while(|round| *round < 500 || scans.load(SeqCst) < 500) {
                let key = key(round % 2000 * 37 % 2000);
                shard.apply(vec![put(key.clone(), "v")]);
                assert_eq!(first(&shard.view(), round % 2 == 1), Some(key.clone()));
                shard.apply(vec![delete(key)]);
            }
        });
        while !writing.is_finished() && scans.fetch_add(1, SeqCst) < 5000 {
            first(&reader.view(), false);
        }
    });
}

/// Old views stand for scans that are overtaken by writes: they announce and prove gaps late.
#[test]
fn scans_of_new_and_old_views_agree_with_a_model() {
    const KEYS: u32 = 500;
    for seed in 0..8 {
        let mut random = StdRng::seed_from_u64(seed);
        // Long keys make the shard join and forget gaps.
        let padding = vec![b'.'; if seed < 2 { 3000 } else { 0 }];
        let key = |number| Bytes::from([&key(number)[..], &padding[..]].concat());
        let (store, mut shard) = filled(0);
        let (mut model, mut views) = (BTreeSet::<u32>::new(), Vec::new());
        for step in 0..300 {
            let at: u32 = random.random_range(0..KEYS);
            let span = at.saturating_sub(100)..at + 100;
            let row = Row { version: 1, flags: 0, expires_at_ms: None, value: Bytes::new() };
            match random.random_range(0..40) {
                0 => {
                    model.extend(span.clone());
                    shard.apply(span.map(|it| put(key(it), "v")).collect());
                }
                1 | 2 if padding.is_empty() => {
                    checkpoint(&store, &mut shard, 0);
                    merge_levels(&store, random.random_range(0..3));
                }
                3 | 4 => {
                    model.retain(|it| !span.contains(it));
                    shard.apply(vec![RowChange::DeleteRange(between(span.start, span.end))]);
                }
                5..15 => {
                    model.retain(|it| !span.contains(it));
                    shard.apply(span.map(|it| delete(key(it))).collect());
                }
                kind @ 15..30 => {
                    model.insert(at);
                    let key = key(at);
                    shard.apply(vec![if kind < 22 {
                        put(key, "v")
                    } else {
                        RowChange::Restore { key, row }
                    }]);
                }
                _ => {}
            }
            views.push((shard.view().lasting(), model.clone()));
            let chosen: usize = random.random_range(0..views.len());
            let (view, expected) = &views[chosen];
            let (start, end) = (random.random_range(0..150), random.random_range(350..700));
            let reverse = random.random_bool(0.5);
            let options = PageOptions { rows_max: 20, reverse, ..PageOptions::default() };
            let mut found = scan(view, &between(start, end), options);
            if reverse {
                found.reverse();
            }
            let expected = expected.range(start..end).map(|it| key(*it));
            assert!(found.into_iter().map(|it| it.0).eq(expected), "seed {seed}, step {step}");
            if views.len() > 4 {
                views.remove(random.random_range(0..4));
            }
        }
    }
}
