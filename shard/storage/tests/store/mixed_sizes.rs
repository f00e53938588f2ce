//! Rows of very different sizes: the bytes that are written, read and kept follow the work.

use std::collections::BTreeSet;

use bytes::Bytes;
use flotilla_storage::KeyRange;
use flotilla_storage::store::{ExpirySearch, PageOptions, RowChange};
use flotilla_testkit::directory_in_memory;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use crate::store::support::{delete, merge_levels, metric, put};
use crate::store::table_files::{Node, cut, key, puts};

fn node() -> Node {
    Node::open(directory_in_memory())
}

fn deletes(rows: impl Iterator<Item = u32>) -> Vec<RowChange> {
    rows.map(|row| delete(key(row))).collect()
}

fn expiring(row: u32, bytes: usize, expires_at_ms: Option<u64>) -> RowChange {
    RowChange::Put { key: key(row), value: vec![7; bytes].into(), flags: 0, expires_at_ms }
}

/// The growth of a metric of table files during `work`.
fn cost(node: &mut Node, name: &str, work: impl FnOnce(&mut Node)) -> u64 {
    let before = node.metric(name);
    work(node);
    node.metric(name) - before
}

/// Runs a pass at `now_ms`, and removes what it finds. Returns the keys, and the time of the next pass.
fn pass(
    node: &mut Node,
    search: &ExpirySearch,
    now_ms: u64,
    mut between: impl FnMut(&mut Node),
) -> (BTreeSet<Bytes>, u64) {
    let (mut rest, mut found, mut next_ms) = (Some(KeyRange::whole()), BTreeSet::new(), u64::MAX);
    search.begin_pass(&node.shard.view(), &KeyRange::whole());
    while let Some(range) = rest {
        let (keys, more) =
            search.attach(node.shard.view(), 1).find_expired(&range, now_ms, 7, |_| 0).unwrap();
        next_ms = next_ms.min(search.take_report().earliest_ms.unwrap_or(u64::MAX));
        node.shard.apply(keys.iter().cloned().map(delete).collect());
        found.extend(keys);
        rest = more;
        between(node);
    }
    (found, next_ms)
}

#[test]
fn counters_do_not_rewrite_the_documents_between_them() {
    for documents in [50, 200] {
        let mut node = node();
        node.flush(puts((0..documents).map(|it| 2 * it), 64 << 10));
        let written = cost(&mut node, "written_bytes_total", |node| {
            for _ in 0..20 {
                node.flush(puts((0..documents).map(|it| 2 * it + 1), 8));
                node.settle();
            }
        });
        assert!(written < 20 * u64::from(documents) * 200, "{written}");
    }
}

#[test]
fn a_trickle_does_not_rewrite_earlier_bursts() {
    let mut node = node();
    for stride in [1, 5, 11, 23, 30] {
        node.flush(puts((0..24_000).step_by(stride), 256));
    }
    let mut random = SmallRng::seed_from_u64(1);
    let mut trickle = |node: &mut Node| {
        for _ in 0..40 {
            node.flush(puts(
                (0..random.random_range(2..5)).map(|_| random.random_range(0..24_000)),
                256,
            ));
            node.settle();
        }
    };
    // At some time the bursts are joined, once.
    let times =
        [(); 5].map(|()| cost(&mut node, "written_bytes_total", &mut trickle) / (40 * 3 * 256));
    assert!(times.iter().filter(|times| **times < 12).count() >= 3, "{times:?}");
}

#[test]
fn rare_large_rows_return_their_space_amid_small_deletes_joins_and_a_restart() {
    for expires in [false, true] {
        let mut node = node();
        let mut large = puts((0..60_000).step_by(4000), 1 << 20);
        for change in &mut large {
            let RowChange::Put { expires_at_ms, .. } = change else { unreachable!() };
            *expires_at_ms = expires.then_some(5);
        }
        node.flush([puts(0..60_000, 16), large].concat());
        pass(&mut node, &ExpirySearch::default(), 5, |_| ());
        let small = (0..60_000).step_by(5).filter(|row| !expires || row % 4000 > 0);
        assert!(cost(&mut node, "read_bytes_total", |node| node.flush(deletes(small))) < 2 << 20);
        (0..12).for_each(|first| node.flush(deletes((first * 5 + 1..60_000).step_by(400))));
        let node = node.restart();
        node.settle();
        assert!(node.metric("file_bytes") < 3 << 20, "{}", node.metric("file_bytes"));
    }
}

#[test]
fn an_emptied_shard_keeps_no_tombstones() {
    for (rows, bytes) in [(40_000, 10), (5000, 300), (20, 100_000)] {
        let mut node = node();
        node.flush(puts(0..rows, bytes));
        for first in 0..10 {
            node.flush(deletes((first..rows).step_by(10)));
            node.settle();
        }
        assert_eq!(node.metric("file_bytes"), 0, "{bytes}");
    }
}

#[test]
fn a_search_reads_only_due_sections_and_files_of_the_last_release_once() {
    for records in [true, false] {
        let (mut node, search) = (node(), ExpirySearch::default());
        records.then(|| node.store.record_expiries());
        node.flush(
            [puts(0..30_000, 256), vec![expiring(5, 9, Some(10)), expiring(6, 9, Some(30))]]
                .concat(),
        );
        node.flush(vec![
            put(key(0), "first"),
            expiring(9000, 9, Some(20)),
            put(key(29_999), "last"),
        ]);
        for (now_ms, row, next_ms, kib) in [
            (10, 5, 20, if records { 600 } else { 9000 }),
            (20, 9000, 30, 20),
            (30, 6, u64::MAX, 600),
        ] {
            let read = cost(&mut node, "read_bytes_total", |node| {
                assert_eq!(pass(node, &search, now_ms, |_| ()), ([key(row)].into(), next_ms));
            });
            assert!(read < kib << 10, "{now_ms}: {read}");
        }
    }
}

/// Puts of 1 byte to 128 KiB that may expire, deletes, and a range that is cut out of files.
fn churn(random: &mut SmallRng) -> Vec<RowChange> {
    let first = random.random_range(0..600);
    let mut changes = cut(first..first + random.random_range(1..80));
    for _ in 0..200 {
        let (row, at_ms) = (random.random_range(0..600), random.random_range(1..200));
        changes.push(match random.random_range(0..22) {
            power @ ..18 => expiring(row, 1 << power, (at_ms < 100).then_some(at_ms)),
            _ => delete(key(row)),
        });
    }
    changes
}

const ALL_KEYS: PageOptions =
    PageOptions { rows_max: usize::MAX, bytes_max: usize::MAX, reverse: false, keys_only: true };

#[test]
fn exactly_the_expired_keys_are_found_while_rows_are_flushed_and_merged() {
    for seed in 0..6 {
        let (mut node, search, mut random) =
            (node(), ExpirySearch::default(), SmallRng::seed_from_u64(seed));
        for now_ms in (10..100).step_by(10) {
            (now_ms == 40).then(|| node.store.record_expiries());
            node.flush(churn(&mut random));
            node.shard.apply(churn(&mut random));
            let rows = node.shard.view().page(&KeyRange::whole(), ALL_KEYS).unwrap().rows;
            let (due, living): (Vec<_>, Vec<_>) =
                rows.into_iter().partition(|it| it.1.is_expired(now_ms));
            let (found, next_ms) =
                pass(&mut node, &search, now_ms, |node| match random.random_range(0..20) {
                    0 => node.flush(Vec::new()),
                    1 => drop(merge_levels(&node.store, 2)),
                    _ => {}
                });
            assert_eq!(found, due.into_iter().map(|it| it.0).collect(), "seed {seed}, {now_ms}");
            assert!(
                living.iter().filter_map(|it| it.1.expires_at_ms).all(|at_ms| at_ms >= next_ms)
            );
        }
    }
}

/// The keys that live at the time 50, and the number of pages.
fn scan(node: &Node, reverse: bool, passed_max: u64) -> (Vec<Bytes>, u32) {
    let (mut rest, mut keys, mut pages) = (Some(KeyRange::whole()), Vec::new(), 0);
    while let Some(range) = rest {
        let page = node
            .shard
            .view()
            .at(50)
            .page_within(&range, PageOptions { reverse, ..ALL_KEYS }, passed_max)
            .unwrap();
        assert_ne!(page.more, Some(range));
        keys.extend(page.rows.into_iter().map(|(key, _)| key));
        (rest, pages) = (page.more, pages + 1);
    }
    (keys, pages)
}

#[test]
fn pages_of_one_byte_return_each_living_key_once() {
    let (mut node, mut random) = (node(), SmallRng::seed_from_u64(1));
    for _ in 0..5 {
        node.flush(churn(&mut random));
        node.shard.apply(churn(&mut random));
        for reverse in [false, true] {
            let [short, medium, whole] =
                [1, 100_000, u64::MAX].map(|bytes| scan(&node, reverse, bytes));
            assert!(short.0 == whole.0 && medium.0 == whole.0 && short.1 as usize > whole.0.len());
        }
    }
}

#[test]
fn a_page_ends_among_deleted_rows_and_the_next_scan_jumps_over_all() {
    for (rows, bytes, reverse) in
        [(30_000, 256, false), (30_000, 256, true), (32, 256 << 10, false)]
    {
        let mut node = node();
        node.flush(puts(0..rows, bytes));
        node.flush(deletes(1..rows - 1));
        let checks = std::cell::Cell::new(0);
        node.shard.view().count_while(&KeyRange::whole(), || checks.replace(1) > 0).unwrap();
        assert!(
            checks.get() == 1
                && metric(&node.store, "flotilla_store_scanned_deletions_total")
                    < f64::from(rows / 4)
        );
        let [first, second] = [(); 2].map(|()| scan(&node, reverse, 1 << 20));
        assert!(first.0.len() == 2 && first.1 >= 7 && second == (first.0, 1), "{second:?}");
    }
}

#[test]
fn range_deletes_under_a_snapshot_are_charged_for_their_copies() {
    let [plain, pinned] = [false, true].map(|pins| {
        let mut node = node();
        for row in 0..200 {
            let _view = pins.then(|| node.shard.view().fixed());
            node.shard.apply(cut(2 * row..2 * row + 1));
        }
        node.shard.active_bytes()
    });
    assert!(pinned > 10 * plain, "{pinned} and {plain}");
}

#[test]
fn ascending_keys_are_written_once_and_later_changes_still_hide_them() {
    let mut node = node();
    for first in (0..50_000).step_by(5000) {
        node.flush(puts(first..first + 5000, 256));
        node.settle();
    }
    assert_eq!(node.metric("written_bytes_total"), node.metric("file_bytes"));
    // Each of these has one key in common with the rows before.
    node.flush(puts(49_999..53_000, 100));
    node.flush(puts(52_999..56_000, 101));
    node.flush([puts(56_000..59_000, 102), deletes(55_999..56_001)].concat());
    let node = node.restart();
    for _ in 0..2 {
        let view = node.shard.view();
        let sizes = [49_998, 49_999, 52_999, 55_999, 56_001]
            .map(|row| view.get(&key(row)).unwrap().map(|it| it.value.len()));
        assert_eq!(sizes, [Some(256), Some(100), Some(101), None, Some(102)]);
        assert_eq!(view.count(&KeyRange::whole()).unwrap(), 58_998);
        node.settle();
    }
}
