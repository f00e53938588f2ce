//! The space of deleted rows is reclaimed, however small their tombstones are and however full the
//! disk is.

use bytes::Bytes;
use flotilla_storage::KeyRange;
use flotilla_storage::store::{RowChange, Shard, Store, StoreMetrics, StoreOptions};

use crate::store::disk::Disk;
use crate::store::support::{GROUP, delete, merge_levels, metric, put};

const PIECE_BYTES: u64 = 1 << 20;
const RESERVE_BYTES: u64 = 2 << 20;

/// The large rows take 6 MB, and the small ones a tenth of that.
const LARGE_ROWS: u32 = 2000;
const SMALL_ROWS: u32 = 20_000;

/// A shard with levels on a disk whose free space is known.
struct Scene {
    disk: Disk,
    store: Store,
    shard: Shard,
    index: u64,
}

fn options() -> StoreOptions {
    StoreOptions {
        cache_bytes: 4 << 20,
        merged_bytes_max: 0,
        free_bytes_min: RESERVE_BYTES,
        piece_bytes: PIECE_BYTES,
        scrub_file_bytes_max: 0,
        ..StoreOptions::default()
    }
}

fn large(row: u32) -> String {
    format!("large {row:06}")
}

fn small(row: u32) -> String {
    format!("a {row:06}")
}

impl Scene {
    fn new(options: StoreOptions) -> Scene {
        let disk = Disk::default();
        disk.leave_free(1 << 30);
        let (store, _) = Store::open_file(disk.file(), options, StoreMetrics::new()).unwrap();
        let shard = store.create_shard(GROUP, KeyRange::whole(), Bytes::new());
        shard.use_levels();
        let mut scene = Scene { disk, store, shard, index: 0 };
        let small = (0..SMALL_ROWS).map(|row| put(small(row), "v"));
        scene.write(small.chain((0..LARGE_ROWS).map(|row| put(large(row), vec![7; 3000]))));
        scene
    }

    fn write(&mut self, changes: impl IntoIterator<Item = RowChange>) {
        self.index += 1;
        self.shard.apply(changes.into_iter().collect());
        self.store.checkpoint(&[self.shard.freeze((self.index, 1), Bytes::new(), 0)]).unwrap();
    }

    fn restart(self) -> Scene {
        let Scene { disk, store, shard, index } = self;
        drop((shard, store));
        let (store, states) =
            Store::open_file(disk.file(), options(), StoreMetrics::new()).unwrap();
        Scene { shard: store.open_shard(&states[0], KeyRange::whole()), disk, store, index }
    }

    /// Merges levels until there is no more work, and returns the live bytes.
    fn settle(&self) -> u64 {
        assert!(!merge_levels(&self.store, 10_000), "merging ends");
        self.store.live_bytes()
    }

    fn rows(&self) -> u64 {
        self.shard.view().count(&KeyRange::whole()).unwrap()
    }
}

#[test]
fn few_changes_that_hide_many_bytes_are_merged() {
    let gaps = (0..LARGE_ROWS).step_by(50);
    let range =
        |row| RowChange::DeleteRange(KeyRange::new(large(row + 1), Some(large(row + 50).into())));
    let ways: [(&str, Vec<RowChange>); 3] = [
        ("deleted", (0..LARGE_ROWS).map(|row| delete(large(row))).collect()),
        ("overwritten", (0..LARGE_ROWS).map(|row| put(large(row), "v")).collect()),
        ("in ranges", gaps.map(range).collect()),
    ];
    for ((way, changes), restarts) in ways.iter().flat_map(|way| [(way, false), (way, true)]) {
        let mut scene = Scene::new(options());
        scene.write(changes.clone());
        let rows = scene.rows();
        let scene = if restarts { scene.restart() } else { scene };
        let live = scene.settle();
        assert!(live < PIECE_BYTES, "{live} bytes stay: {way}, restarts: {restarts}");
        assert_eq!(scene.rows(), rows);
    }
}

#[test]
fn deletions_count_together_also_after_their_levels_were_joined() {
    let mut scene = Scene::new(StoreOptions { levels_max: 2, ..options() });
    // Each round alone deletes too little to trigger a merge.
    for round in 0..10 {
        scene.write((round..LARGE_ROWS).step_by(20).map(|row| delete(large(row))));
        scene.settle();
    }
    let live = scene.settle();
    assert!(live < 5_000_000, "{live} bytes stay after half of the rows were deleted");
}

#[test]
fn a_full_disk_gets_back_even_what_is_not_worth_a_merge() {
    let mut scene = Scene::new(options());
    scene.write((0..LARGE_ROWS).step_by(10).map(|row| delete(large(row))));
    let before = scene.settle();
    assert_eq!(metric(&scene.store, "flotilla_store_level_merges_total"), 0.0);
    scene.disk.leave_free(RESERVE_BYTES / 2);
    let live = scene.settle();
    assert!(live < before - 500_000, "{live} of {before} bytes stay");
}

#[test]
fn a_file_that_a_snapshot_holds_is_not_merged_and_has_no_room_inside() {
    let mut scene = Scene::new(options());
    scene.write((0..LARGE_ROWS).map(|row| delete(large(row))));
    scene.disk.leave_free(RESERVE_BYTES / 2);
    scene.store.set_disk_full(true);
    scene.store.set_file_shared(true);
    assert!(scene.settle() > 5_000_000, "a merge has used the reserve");
    scene.store.set_file_shared(false);
    assert!(scene.settle() < PIECE_BYTES && scene.store.reusable_bytes() > 0);
    scene.store.set_file_shared(true);
    assert_eq!(scene.store.reusable_bytes(), 0);
}

#[test]
fn levels_are_merged_on_a_disk_with_less_room_than_a_table_takes() {
    let mut scene = Scene::new(options());
    scene.write((0..LARGE_ROWS).step_by(2).map(|row| delete(large(row))));
    scene.disk.leave_free(PIECE_BYTES / 4);
    let live = scene.settle();
    assert!(live < 5_000_000, "{live} bytes stay");
    assert_eq!(scene.rows(), u64::from(SMALL_ROWS + LARGE_ROWS / 2));
    // New rows fit into the reclaimed space.
    scene.write((0..LARGE_ROWS / 5).map(|row| put(format!("new {row}"), vec![8; 3000])));
}

#[test]
fn the_room_inside_the_file_is_known_after_a_restart() {
    let mut scene = Scene::new(options());
    scene.shard.record_peak();
    scene.write((0..LARGE_ROWS / 2).map(|row| delete(large(row))));
    scene.disk.leave_free(RESERVE_BYTES / 2);
    scene.settle();
    let before = scene.store.reusable_bytes();
    let after = scene.restart().store.reusable_bytes();
    assert!(before > 2_000_000 && after >= before, "{after} bytes, and {before} before");
}

/// The journal and snapshots need space outside of the file.
#[test]
fn an_emptied_file_is_compacted_although_less_than_the_reserve_is_free() {
    for free in [RESERVE_BYTES / 8, RESERVE_BYTES * 3 / 4] {
        let mut scene = Scene::new(StoreOptions { compact_file_bytes_min: 1 << 20, ..options() });
        let most = KeyRange::new(small(100), Some(large(LARGE_ROWS - 1).into()));
        scene.write([RowChange::DeleteRange(most)]);
        scene.disk.leave_free(free);
        scene.settle();
        assert!(scene.store.file_bytes() < 2 << 20, "{} bytes", scene.store.file_bytes());
        assert_eq!(scene.rows(), 101);
    }
}

/// Urgent merge steps run before the Bloom filters are built, so the filters are built from tables
/// that have already lost rows.
#[test]
fn an_older_view_keeps_the_rows_that_a_step_has_trimmed() {
    let mut scene = Scene::new(options());
    let small = (0..SMALL_ROWS).map(|row| put(small(row), "w"));
    scene.write(small.chain((0..LARGE_ROWS).map(|row| put(large(row), vec![8; 2000]))));
    let scene = scene.restart();
    scene.disk.leave_free(64 << 20);
    let view = scene.shard.view();
    for turn in 0..10 {
        merge_levels(&scene.store, 1);
        let is_old = |row: &u32| view.get(large(*row).as_bytes()).unwrap().unwrap().value[0] != 8;
        assert_eq!((0..LARGE_ROWS).filter(is_old).count(), 0, "old rows after turn {turn}");
    }
    assert!(metric(&scene.store, "flotilla_store_level_merges_total") > 0.0);
}

#[test]
fn above_the_reserve_all_levels_are_merged_only_for_a_node_that_is_still_full() {
    let mut scene = Scene::new(options());
    scene.write((0..LARGE_ROWS).step_by(100).map(|row| delete(large(row))));
    scene.disk.leave_free(RESERVE_BYTES * 5 / 4 - scene.store.reusable_bytes());
    scene.settle();
    assert_eq!(metric(&scene.store, "flotilla_store_level_merges_total"), 0.0);
    scene.store.set_disk_full(true);
    scene.settle();
    assert!(metric(&scene.store, "flotilla_store_level_merges_total") > 0.0);
}

#[test]
fn far_too_many_levels_are_joined_also_on_a_full_disk() {
    let mut scene = Scene::new(StoreOptions { levels_max: 2, ..options() });
    for round in 0..6 {
        scene.write([round, LARGE_ROWS - 1 - round].map(|row| put(large(row), vec![8; 3000])));
        scene.write((round..LARGE_ROWS).step_by(100).map(|row| delete(large(row))));
    }
    scene.disk.leave_free(RESERVE_BYTES / 2);
    merge_levels(&scene.store, 1);
    let levels = metric(&scene.store, "flotilla_store_levels_max");
    assert!(levels < 6.0, "{levels} levels");
}
