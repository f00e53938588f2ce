//! Table files on a full disk, and beside bad blocks and missing files.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use flotilla_storage::fs::FileSystem;
use flotilla_storage::store::{
    Adoption, CheckpointCompletion, CheckpointWork, Checkpointed, Checkpointer, NextTurn,
    PageOptions, RowChange, Shard, Store, StoreError, StoreOptions,
};
use flotilla_storage::{GroupId, KeyRange};

use crate::store::disk::Disk;
use crate::store::import::{checkpointer, step};
use crate::store::support::{GROUP, merge_levels, merge_levels_until, metric, open_with};
use crate::store::table_files::{cut, freeze, key, puts};

const OTHER: GroupId = GroupId(8);
pub const ROWS: u32 = 3000;
/// With this reserve a file has 1 MiB.
const RESERVE_BYTES: u64 = 8 << 20;

pub struct Node {
    pub store: Store,
    pub shard: Shard,
    pub disk: Disk,
}

impl Node {
    fn open(disk: Disk, piece_bytes: u64) -> Node {
        let options = StoreOptions {
            merged_bytes_max: 0,
            piece_bytes,
            free_bytes_min: RESERVE_BYTES,
            ..StoreOptions::default()
        };
        let (store, _) = open_with(&disk, options).unwrap();
        let shard = match store.state(GROUP) {
            Some(state) => store.open_shard(&state, KeyRange::whole()),
            None => store.create_shard(GROUP, KeyRange::whole(), Bytes::new()),
        };
        shard.use_levels();
        Node { store, shard, disk }
    }

    /// One shard, whose base has three tables.
    pub fn filled(has_files: bool) -> Node {
        let disk = Disk::default();
        disk.leave_free(1 << 30);
        if has_files {
            disk.allow_table_files();
        }
        let mut node = Node::open(disk, 1 << 20);
        node.flush(puts(0..ROWS, 1000));
        node
    }

    fn close(self) -> Disk {
        self.disk
    }

    pub fn restart(self) -> Node {
        Node::open(self.close(), 1 << 20)
    }

    pub fn flush(&mut self, changes: Vec<RowChange>) {
        self.store.checkpoint(&[freeze(&mut self.shard, changes)]).unwrap();
    }

    /// Does all work, and returns the number of merge steps since the start.
    pub fn settle(&self) -> f64 {
        assert!(!merge_levels(&self.store, 1000), "the work ends");
        self.merges()
    }

    fn merges(&self) -> f64 {
        metric(&self.store, "flotilla_store_level_merges_total")
    }

    /// The table files, the oldest first.
    pub fn files(&self) -> Vec<PathBuf> {
        let folder = Path::new("/store/tables-0000000000000001");
        let mut names = self.disk.tables().list(folder).unwrap_or_default();
        names.sort();
        names.into_iter().map(|name| folder.join(name)).collect()
    }

    pub fn leave_free(&self, bytes: u64) {
        self.disk.leave_free(bytes);
        self.disk.tables().set_capacity_bytes(Some(self.disk.tables().used_bytes() + bytes));
    }

    /// Flips a bit in the newest value of `row`. A restart empties the cache.
    pub fn damage(&self, row: u32) {
        let value = self.shard.view().get(&key(row)).unwrap().unwrap().value;
        for file in self.files() {
            let content = self.disk.tables().content(&file).unwrap();
            let found = content.windows(16).position(|it| *it == value[100..116]);
            // Values repeat after about a file, so its clip must have the row.
            if let Some(at) = found.filter(|_| self.has_row_in(&file, row)) {
                return self.disk.tables().flip(&file, at as u64, 1).unwrap();
            }
        }
        panic!("no file has row {row}");
    }

    fn has_row_in(&self, file: &Path, row: u32) -> bool {
        let extents = self.store.state(GROUP).unwrap().extents;
        extents.iter().any(|it| file.ends_with(it.table.name()) && it.clip.contains(&key(row)))
    }

    /// The deletion of the bad block that a read has met.
    fn discard(&self) -> Vec<RowChange> {
        self.shard.view().bad_keys().into_iter().map(RowChange::DeleteRange).collect()
    }

    /// Gives another shard the same files and one of its own, which is then lost.
    fn beside_a_damaged_taker(mut self) -> Node {
        let (thread, _told) = checkpointer(&self.store);
        let mut gift = freeze(&mut self.shard, Vec::new());
        gift.give_to(OTHER);
        thread.handle().submit(0, vec![gift]);
        let (range, meta) = (KeyRange::whole(), Bytes::new());
        let adoption = Adoption { range, applied: (1, 1), version: 0, meta, pages_since: Some(0) };
        let mut taker = step(|done| thread.handle().adopt(OTHER, adoption, done)).unwrap();
        thread.shutdown().unwrap();
        self.store.checkpoint(&[freeze(&mut taker, puts(0..1, 10))]).unwrap();
        self.disk.tables().remove(&self.files().pop().unwrap()).unwrap();
        self
    }
}

struct Lane;

impl CheckpointCompletion for Lane {
    fn checkpointed(&self, _: &[Checkpointed]) {}

    fn failed(&self, error: &StoreError) {
        panic!("{error}");
    }
}

fn finish(work: &mut CheckpointWork) {
    assert!((0..1000).any(|_| work.turn() != NextTurn::Now), "the work ends");
}

#[test]
fn a_merge_that_finds_no_space_asks_for_it_until_a_step_fits() {
    let mut node = Node::filled(true);
    assert_eq!(node.store.merge_space_bytes(), RESERVE_BYTES / 2);
    node.flush(puts(0..10, 1000));
    node.leave_free(900 << 10);
    assert!(!node.store.lacks_merge_space());
    assert_eq!(node.settle(), 0.0);
    assert!(node.store.lacks_merge_space());
    node.leave_free(RESERVE_BYTES / 2);
    assert!(node.settle() > 0.0 && !node.store.lacks_merge_space());
}

#[test]
fn a_flush_that_finds_no_space_removes_its_files_at_once() {
    let mut node = Node::filled(true);
    let before = node.files();
    node.leave_free(2500 << 10);
    node.store.checkpoint(&[freeze(&mut node.shard, puts(0..ROWS, 1000))]).unwrap_err();
    assert_eq!(node.files(), before);
}

#[test]
fn a_step_on_a_full_disk_covers_one_file_however_little_is_left_of_it() {
    let mut node = Node::filled(true);
    let base = node.store.state(GROUP).unwrap().extents;
    // The first file has the most to gain, so a step begins there.
    node.flush(puts((0..1000).chain((1000..ROWS).filter(|row| row % 8 != 0)), 10));
    node.leave_free(RESERVE_BYTES / 2);
    node.settle();
    for extent in node.store.state(GROUP).unwrap().extents {
        let covered = base.iter().filter(|old| old.clip.clip(&extent.clip).is_some());
        assert_eq!(covered.count(), 1, "{:?}", extent.clip);
    }
}

/// The files are full, although they are far smaller than a table in redb.
#[test]
fn a_merge_leaves_the_full_files_beside_it_alone() {
    let mut node = Node::open(Node::filled(true).close(), 32 << 20);
    let base = node.files();
    node.flush(puts(0..900, 10));
    node.flush(puts(0..900, 10));
    assert!(node.settle() > 0.0);
    assert_eq!(node.files()[..2], base[1..]);
}

#[test]
fn a_conversion_says_that_it_waits_for_space() {
    let node = Node::filled(false);
    node.disk.allow_table_files();
    let node = node.restart();
    for words in ["begins by itself once 19 MiB", "goes on by itself once 16 MiB"] {
        node.leave_free(RESERVE_BYTES * 3 / 2);
        let merges = node.settle();
        let obstacle = node.store.conversion_obstacle().unwrap();
        assert!(obstacle.contains(words), "{obstacle}");
        node.leave_free(1 << 30);
        assert!(merge_levels_until(&node.store, || node.merges() > merges));
        assert_eq!(node.store.conversion_obstacle(), None);
    }
}

#[test]
fn a_working_copy_neither_begins_nor_continues_a_conversion() {
    let mut node = Node::filled(false);
    node.disk.allow_table_files();
    for is_begun in [false, true] {
        node = node.restart();
        node.store.skip_conversion();
        assert_eq!((node.settle(), node.store.merge_space_bytes() > 0), (0.0, is_begun));
        node = node.restart();
        assert!(merge_levels_until(&node.store, || node.merges() > 0.0));
    }
}

#[test]
fn a_missing_file_preserves_no_file_that_only_sound_shards_use() {
    let mut node = Node::filled(true);
    let mut other = node.store.create_shard(OTHER, KeyRange::whole(), Bytes::new());
    node.store.checkpoint(&[freeze(&mut other, puts(0..ROWS, 1000))]).unwrap();
    drop(other);
    let files = node.files();
    node.disk.tables().remove(&files[5]).unwrap();
    node = node.restart();
    node.flush(cut(0..ROWS));
    node.settle();
    assert_eq!(node.files(), files[3..5]);
}

#[test]
fn a_full_disk_does_not_copy_files_that_a_damaged_record_preserves() {
    for changes in [puts(0..10, 1000), cut(100..ROWS)] {
        let mut node = Node::filled(true).beside_a_damaged_taker().restart();
        node.flush(changes);
        node.leave_free(RESERVE_BYTES / 2);
        assert_eq!(node.settle(), 0.0);
    }
}

#[test]
fn ranges_beside_a_bad_block_are_deleted() {
    let node = Node::filled(true);
    node.damage(0);
    let mut node = node.restart();
    node.flush(cut(300..700));
    assert!(!node.shard.is_damaged());
    assert_eq!(node.shard.view().count(&KeyRange::new(key(100), None)).unwrap(), 2500);
}

#[test]
fn each_kind_of_read_reports_a_bad_block_until_it_is_cut_out() {
    for (row, reverse) in [(0, None), (1500, Some(false)), (ROWS - 1, Some(true))] {
        let node = Node::filled(true);
        node.damage(row);
        let mut node = node.restart();
        assert!(node.store.bad_blocks().is_empty());
        let all = |reverse| PageOptions {
            rows_max: usize::MAX,
            bytes_max: usize::MAX,
            reverse,
            keys_only: true,
        };
        assert!(match reverse {
            None => node.shard.view().get(&key(row)).is_err(),
            Some(reverse) => node.shard.view().page(&KeyRange::whole(), all(reverse)).is_err(),
        });
        node.flush(node.discard());
        assert!(node.store.bad_blocks().is_empty());
        assert!(node.shard.view().count(&KeyRange::whole()).unwrap() >= 2990);
    }
}

/// Two are neighbours, one lies above them, and two are in the last file, at whose end one of them lies.
#[test]
fn several_bad_blocks_are_cut_out_one_after_the_other() {
    let mut node = Node::filled(true);
    for row in [500, 508, 2500, ROWS - 1] {
        node.damage(row);
    }
    node.flush(puts((400..600).step_by(3), 1000));
    node.damage(502);
    for _ in 0..5 {
        node = node.restart();
        if node.shard.view().count(&KeyRange::whole()).is_err() {
            node.flush(node.discard());
        }
    }
    node.store.check_table_files(GROUP).unwrap();
    assert!(node.shard.view().count(&KeyRange::whole()).unwrap() > 2930);
    let mut export = node.store.export(GROUP).unwrap().unwrap();
    while export.next(1 << 20).unwrap().is_some() {}
}

#[test]
fn merges_resume_when_a_bad_block_is_cut_out() {
    let mut node = Node::filled(true);
    node.flush(puts(0..ROWS, 1000));
    [500, 1500, 2500].into_iter().for_each(|row| node.damage(row));
    let mut node = node.restart();
    let (handle, mut work) = Checkpointer::without_thread(node.store.clone(), vec![Arc::new(Lane)]);
    finish(&mut work);
    assert_eq!(node.merges(), 0.0);
    let discard = node.discard();
    handle.submit(0, vec![freeze(&mut node.shard, discard)]);
    finish(&mut work);
    assert!(node.merges() > 0.0);
}

/// The loop looks for a byte of the summary or of a filter.
#[test]
fn damage_that_loses_no_row_stops_no_merge() {
    let mut node = Node::filled(true);
    node.flush(puts(0..ROWS, 10));
    let file = node.files().pop().unwrap();
    let length = node.disk.tables().content(&file).unwrap().len() as u64;
    for at in (0..length).rev().step_by(61) {
        node.disk.tables().flip(&file, at, 1).unwrap();
        node = node.restart();
        node.store.check_table_files(GROUP).unwrap_err();
        if node.store.bad_blocks().is_empty() {
            break;
        }
        node.disk.tables().flip(&file, at, 1).unwrap();
    }
    assert!(node.settle() > 0.0);
}
