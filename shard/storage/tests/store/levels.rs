//! LSM levels of large shards: checkpoints write only what has changed, and merging reclaims space
//! and reduces the levels.

use bytes::Bytes;
use flotilla_storage::store::{
    Checkpointer, NextTurn, RowChange, Shard, Store, StoreMetrics, StoreOptions,
};
use flotilla_storage::{GroupId, KeyRange};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::store::disk::Disk;
use crate::store::import::{checkpointer, everything, transfer};
use crate::store::support::{
    Command, GROUP, Modelled, PIECE_BYTES, delete, merge_levels, merge_levels_until, metric, open,
    put,
};

fn key(row: u32) -> String {
    format!("{row:06}")
}

fn rows(keys: impl Iterator<Item = u32>, value: &str) -> Command {
    let value = value.repeat(100);
    Command::Changes(keys.map(|row| put(key(row), value.clone())).collect())
}

fn checkpoint(store: &Store, modelled: &mut Modelled) {
    store.checkpoint(&[modelled.freeze()]).unwrap();
    store.release_merged_memtables();
    modelled.check();
}

/// A shard of many small tables.
fn large(store: &Store) -> Modelled {
    let mut modelled = Modelled::create(store, GROUP);
    modelled.uses_levels = true;
    modelled.apply(rows(0..2000, "old"));
    checkpoint(store, &mut modelled);
    modelled
}

#[test]
fn a_checkpoint_writes_what_has_changed_and_merging_makes_one_level_of_it() {
    for disk in Disk::of_both_kinds() {
        let (store, _) = open(&disk).unwrap();
        let mut modelled = large(&store);
        let written = || metric(&store, "flotilla_store_checkpoint_bytes_total");
        let before = written();
        modelled.apply(rows((0..2000).step_by(100), "new"));
        modelled.apply(Command::Changes(vec![delete(key(7)), delete("an absent key")]));
        checkpoint(&store, &mut modelled);
        assert_eq!(metric(&store, "flotilla_store_levels_max"), 1.0);
        let live = store.live_bytes() as f64;
        assert!(written() - before < live / 3.0, "{} bytes written for {live}", written() - before);

        for value in ["a", "b", "c", "d"] {
            modelled.apply(rows((0..2000).step_by(7), value));
            checkpoint(&store, &mut modelled);
            assert!(!merge_levels(&store, 1000), "merging ends");
            modelled.check();
        }
        assert!(metric(&store, "flotilla_store_level_merges_total") > 10.0);
        modelled.apply(rows(0..2000, "last"));
        checkpoint(&store, &mut modelled);
        assert!(!merge_levels(&store, 1000), "merging ends");
        modelled.check();
        // Each step merges a part of the key space, until the rest is less than half of the base.
        let tables = store.state(GROUP).unwrap().extents;
        assert!(tables.len() > 20, "{} tables", tables.len());
    }
}

/// An expired row hides the older row of its key permanently, through every kind of merge.
#[test]
fn an_expired_row_never_brings_back_the_one_below() {
    for disk in Disk::of_both_kinds() {
        let (store, _) = open(&disk).unwrap();
        let mut shard = store.create_shard(GROUP, KeyRange::whole(), Bytes::new());
        shard.use_levels();
        let filled: Vec<RowChange> = (0..500).map(|row| put(key(row), "value".repeat(9))).collect();
        shard.apply(filled);
        store.checkpoint(&[shard.freeze((1, 1), Bytes::new(), 0)]).unwrap();
        let expiring = RowChange::Put {
            key: key(5).into(),
            value: "short".into(),
            flags: 0,
            expires_at_ms: Some(1000),
        };
        shard.apply(vec![expiring]);
        store.checkpoint(&[shard.freeze((2, 1), Bytes::new(), 900)]).unwrap();
        let is_absent = |shard: &flotilla_storage::store::Shard| {
            store.release_merged_memtables();
            let view = shard.view().at(1000);
            view.get(key(5).as_bytes()).unwrap().is_none()
                && view.count(&KeyRange::whole()).unwrap() == 499
        };
        assert!(is_absent(&shard));
        for (index, now_ms) in (3..12).zip(1000..) {
            shard.apply(vec![put(key(400), format!("written by {index}"))]);
            store.checkpoint(&[shard.freeze((index, 1), Bytes::new(), now_ms)]).unwrap();
            assert!(is_absent(&shard), "after checkpoint {index}");
            merge_levels(&store, 2);
            assert!(is_absent(&shard), "after merging behind checkpoint {index}");
        }
    }
}

/// Deleted rows give their space back while the store is open, without a restart.
#[test]
fn deleted_rows_make_room_for_others() {
    let directory = tempfile::tempdir().unwrap();
    let options = StoreOptions { piece_bytes: 64 << 10, ..StoreOptions::default() };
    let (store, _) = Store::open(directory.path(), options, StoreMetrics::new()).unwrap();
    let mut shard = store.create_shard(GROUP, KeyRange::whole(), Bytes::new());
    shard.use_levels();
    let (_, mut work) = Checkpointer::without_thread(store.clone(), Vec::new());
    let mut index = 0;
    let mut write = |changes: Vec<RowChange>| {
        index += 1;
        shard.apply(changes);
        store.checkpoint(&[shard.freeze((index, 1), Bytes::new(), 0)]).unwrap();
        let (_, mut work) = Checkpointer::without_thread(store.clone(), Vec::new());
        while work.turn() == NextTurn::Now {}
    };
    write((0..20_000).map(|row| put(key(row), vec![1; 200])).collect());
    let (file, live) = (store.file_bytes(), store.live_bytes());
    write((0..20_000).filter(|row| row % 5 != 0).map(|row| delete(key(row))).collect());
    assert!(store.live_bytes() < live / 2, "{} of {live} bytes are left", store.live_bytes());
    for round in 0..4 {
        let start = 100_000 * (round + 1);
        write((start..start + 4000).map(|row| put(key(row), vec![1; 200])).collect());
    }
    assert!(store.file_bytes() <= file, "{} after {file} bytes", store.file_bytes());
    while work.turn() == NextTurn::Now {}
}

/// A small range deletion costs a tombstone for each row in the range, and a large one none.
#[test]
fn deleted_ranges_hide_the_rows_of_all_levels() {
    for disk in Disk::of_both_kinds() {
        let (store, _) = open(&disk).unwrap();
        let mut modelled = large(&store);
        modelled.apply(rows((0..2000).step_by(3), "newer"));
        checkpoint(&store, &mut modelled);
        let range = |start: u32, end: u32| {
            RowChange::DeleteRange(KeyRange::new(key(start), Some(key(end).into())))
        };
        modelled.apply(Command::Changes((0..300).map(|at| range(at * 5, at * 5 + 2)).collect()));
        checkpoint(&store, &mut modelled);
        let before = metric(&store, "flotilla_store_checkpoint_bytes_total");
        modelled.apply(Command::Changes(vec![range(3, 1900), put(key(800), "back")]));
        checkpoint(&store, &mut modelled);
        let written = metric(&store, "flotilla_store_checkpoint_bytes_total") - before;
        assert!(written < 200_000.0, "{written} bytes written to delete a range");
        merge_levels(&store, 1000);
        modelled.check();
    }
}

/// Imported rows lie in one table, which merge steps split into small tables, freeing its space as
/// they go.
#[test]
fn an_imported_table_is_merged_in_steps() {
    let (source, _) = open(&Disk::default()).unwrap();
    let mut sent = large(&source);
    sent.apply(rows((0..2000).step_by(2), "sent"));
    checkpoint(&source, &mut sent);
    let disk = Disk::default();
    let (store, _) = open(&disk).unwrap();
    let (thread, _told) = checkpointer(&store);
    let mut shard = transfer(&source, &thread.handle(), GROUP, 5000).unwrap();
    thread.shutdown().unwrap();
    assert_eq!(everything(&shard.view()), everything(&sent.shard.view()));
    assert_eq!(store.state(GROUP).unwrap().extents.len(), 1);

    shard.use_levels();
    let changed = (0..2000).filter(|row| row % 3 > 0).map(|row| put(key(row), "x".repeat(60)));
    shard.apply(changed.collect());
    let expected = everything(&shard.view());
    store.checkpoint(&[shard.freeze((9, 1), Bytes::new(), 0)]).unwrap();
    store.release_merged_memtables();
    let merges = || metric(&store, "flotilla_store_level_merges_total");
    let (_, mut work) = Checkpointer::without_thread(store.clone(), Vec::new());
    assert_eq!(
        (work.turn(), merges()),
        (NextTurn::Now, 0.0),
        "the table is verified in slices, too"
    );
    while work.turn() == NextTurn::Now {
        assert_eq!(everything(&shard.view()), expected);
    }
    assert!(merges() > 20.0 && store.state(GROUP).unwrap().extents.len() > 20);
}

/// Two shards of one file do not disturb each other.
#[test]
fn small_shards_have_no_levels() {
    for disk in Disk::of_both_kinds() {
        let (store, _) = open(&disk).unwrap();
        let mut large = large(&store);
        let mut small = Modelled::create(&store, GroupId(8));
        for value in ["a", "b", "c"] {
            small.apply(rows(0..5, value));
            large.apply(rows(0..10, value));
            store.checkpoint(&[small.freeze(), large.freeze()]).unwrap();
            assert_eq!(store.state(GroupId(8)).unwrap().extents.len(), 1);
        }
        merge_levels(&store, 1000);
        small.check();
        large.check();
    }
}

/// A shard with one level above a base of one table, as releases without levels left it. In the row
/// with the value `damaged`, the byte `distance` bytes before the value is flipped.
fn with_damaged_row(damaged: &str, distance: usize) -> (Disk, Store, Shard) {
    let disk = Disk::default();
    let (store, _) = open(&disk).unwrap();
    let mut shard = store.create_shard(GROUP, KeyRange::whole(), Bytes::new());
    let value = |row: u32| format!("base {row:06}").repeat(4);
    shard.apply((0..2000).map(|row| put(key(row), value(row))).collect());
    store.checkpoint(&[shard.freeze((1, 1), Bytes::new(), 0)]).unwrap();
    shard.use_levels();
    let value = |row: u32| format!("above {row:06}").repeat(4);
    shard.apply((0..2000).step_by(9).map(|row| put(key(row), value(row))).collect());
    store.checkpoint(&[shard.freeze((2, 1), Bytes::new(), 0)]).unwrap();
    drop((shard, store));
    let places = disk.find(damaged.repeat(4).as_bytes());
    assert!(!places.is_empty(), "{damaged} is in the file");
    places.into_iter().for_each(|at| disk.flip(at - distance, 1));
    let options = StoreOptions {
        cache_bytes: 4 << 20,
        piece_bytes: PIECE_BYTES,
        scrub_file_bytes_max: 0,
        ..StoreOptions::default()
    };
    let (store, states) = Store::open_file(disk.file(), options, StoreMetrics::new()).unwrap();
    let shard = store.open_shard(&states[0], KeyRange::whole());
    (disk, store, shard)
}

/// A damaged row is an error for its readers, and no reason to give up the shard.
#[test]
fn a_shard_with_a_damaged_row_is_still_written() {
    for (value, row) in [("base 000100", 100), ("above 000900", 900)] {
        let (_disk, store, mut shard) = with_damaged_row(value, 0);
        assert!(shard.view().get(key(row).as_bytes()).is_err());
        shard.apply(vec![put("new", "new")]);
        let report = store.checkpoint(&[shard.freeze((3, 1), Bytes::new(), 0)]).unwrap();
        assert!(report.left_out.is_empty() && !shard.is_damaged(), "{value}");
        store.release_merged_memtables();
        assert_eq!(shard.view().get(b"new").unwrap().unwrap().value, "new");
        assert!(shard.view().get(key(row).as_bytes()).is_err());
    }
}

/// A damaged key misleads the search for a range, so rows beside it could be deleted or kept by mistake.
#[test]
fn a_range_with_a_damaged_row_is_not_deleted_by_guess() {
    for (value, row) in [("base 000100", 100), ("above 000900", 900)] {
        let (_disk, store, mut shard) = with_damaged_row(value, 0);
        let range = KeyRange::new(key(row - 50), Some(key(row + 50).into()));
        shard.apply(vec![RowChange::DeleteRange(range)]);
        let report = store.checkpoint(&[shard.freeze((3, 1), Bytes::new(), 0)]).unwrap();
        assert!(report.left_out.contains(&GROUP) && shard.is_damaged(), "{value}");
        assert_eq!(store.state(GROUP).unwrap().applied, (2, 1));
    }
}

/// A row with a damaged checksum contributes differently to the totals than when its table was
/// written.
#[test]
fn merging_a_damaged_row_leaves_the_others_as_they_are() {
    // The checksum lies before kind, flags and version.
    let (disk, store, mut shard) = with_damaged_row("base 000100", 14);
    let others = (0..2000).filter(|row| *row != 100);
    shard.apply(others.map(|row| put(key(row), "new".repeat(15))).collect());
    store.checkpoint(&[shard.freeze((3, 1), Bytes::new(), 0)]).unwrap();
    store.release_merged_memtables();
    let merges = || metric(&store, "flotilla_store_level_merges_total");
    assert!(merge_levels_until(&store, || merges() >= 3.0), "a part is merged");
    drop((shard, store));
    let (store, states) = open(&disk).unwrap();
    let shard = store.open_shard(&states[0], KeyRange::whole());
    merge_levels(&store, 1000);
    assert!(!shard.is_damaged());
    for row in 0..2000 {
        assert_eq!(shard.view().get(key(row).as_bytes()).is_err(), row == 100, "row {row}");
    }
}

/// Levels with a damaged row are never merged, so the newer levels are merged with each other above
/// them.
#[test]
fn the_levels_above_a_damaged_row_stay_few() {
    for damaged in ["base 000100", "above 000900"] {
        let (_disk, store, mut shard) = with_damaged_row(damaged, 0);
        for index in 3..30 {
            let changed = (0..2000).step_by(if index == 3 { 1 } else { 50 });
            shard.apply(changed.map(|row| put(key(row), format!("{index}").repeat(20))).collect());
            store.checkpoint(&[shard.freeze((index, 1), Bytes::new(), 0)]).unwrap();
            store.release_merged_memtables();
            assert!(!merge_levels(&store, 1000), "merging ends");
        }
        let levels = metric(&store, "flotilla_store_levels_max");
        assert!(levels <= 5.0, "{levels} levels above {damaged}");
        assert!(!shard.is_damaged());
        assert_eq!(shard.view().get(key(50).as_bytes()).unwrap().unwrap().value, "29".repeat(20));
    }
}

/// Write amplification stays low, and merging writes nothing while nothing changes, although each
/// round restarts the store, which then has no record of earlier merges.
#[test]
fn merging_writes_few_bytes_for_one() {
    const KEYS: u32 = 20_000;
    let directory = tempfile::tempdir().unwrap();
    let options = StoreOptions { piece_bytes: 128 << 10, ..StoreOptions::default() };
    let open = || Store::open(directory.path(), options, StoreMetrics::new()).unwrap();
    let (mut store, _) = open();
    let mut shard = store.create_shard(GROUP, KeyRange::whole(), Bytes::new());
    shard.use_levels();
    let value = Bytes::from(vec![7; 250]);
    let mut random = StdRng::seed_from_u64(5);
    let (mut index, mut written, mut logical) = (0, 0.0, 0.0);
    for life in 0..6 {
        for round in 0..12 {
            let keys: Vec<u32> = match (life, round) {
                (0, 0) => (0..KEYS).collect(),
                _ => (0..KEYS / 20).map(|_| random.random_range(0..KEYS)).collect(),
            };
            index += 1;
            shard.apply(keys.iter().map(|row| put(key(*row), value.clone())).collect());
            store.checkpoint(&[shard.freeze((index, 1), Bytes::new(), 0)]).unwrap();
            store.release_merged_memtables();
            if life > 0 {
                logical += keys.len() as f64 * 256.0;
            }
            assert!(!merge_levels(&store, 10_000), "merging ends");
        }
        if life > 0 {
            written += metric(&store, "flotilla_store_checkpoint_bytes_total")
                + metric(&store, "flotilla_store_level_merge_bytes_total");
        }
        drop((shard, store));
        (store, _) = open();
        assert!(!merge_levels(&store, 10_000));
        let merged = metric(&store, "flotilla_store_level_merge_bytes_total");
        assert_eq!(merged, 0.0, "nothing has changed since the last merge");
        shard = store.open_shard(&store.state(GROUP).unwrap(), KeyRange::whole());
    }
    assert!(written < 9.0 * logical, "{:.1} bytes written for one", written / logical);
}

/// Without Bloom filters each get reads all levels, and merging the levels may take minutes.
#[test]
fn after_a_start_filters_are_made_before_levels_are_merged() {
    let disk = Disk::default();
    let (store, _) = open(&disk).unwrap();
    let mut shard = store.create_shard(GROUP, KeyRange::whole(), Bytes::new());
    shard.use_levels();
    // Write enough above the base to trigger a merge, but not so much that checkpoints would have
    // to wait for it.
    for (index, rows) in [(1, 0..2000), (2, 0..1300)] {
        shard.apply(rows.map(|row| put(key(row), format!("{index}").repeat(60))).collect());
        store.checkpoint(&[shard.freeze((index, 1), Bytes::new(), 0)]).unwrap();
        store.release_merged_memtables();
    }
    drop((shard, store));
    let (store, _) = open(&disk).unwrap();
    let merges = || metric(&store, "flotilla_store_level_merges_total");
    assert!(merge_levels(&store, 1) && merges() == 0.0, "the first step makes a filter");
    assert!(merge_levels_until(&store, || merges() > 0.0), "there is something to merge");
}
