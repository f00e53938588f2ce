//! Table files in a real directory: how little is read, what a restart remembers, and what other programs may do.

use std::collections::BTreeMap;
use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use flotilla_storage::store::{
    Adoption, Checkpointer, Frozen, NextTurn, RowChange, Shard, Store, StoreError, StoreMetrics,
    StoreOptions,
};
use flotilla_storage::{GroupId, KeyRange};
use flotilla_testkit::directory_in_memory;
use tempfile::TempDir;

use crate::store::import::{checkpointer, everything, step};
use crate::store::support::{GROUP, delete, merge_levels, metric, put};

const ROWS: u32 = 30_000;
const BLOCK_BYTES: u64 = 8 << 10;

/// Files of 1 MiB, with blocks and sections as on a node.
fn options() -> StoreOptions {
    StoreOptions {
        merged_bytes_max: 0,
        piece_bytes: 1 << 20,
        free_bytes_min: 8 << 20,
        ..StoreOptions::default()
    }
}

pub fn key(row: u32) -> Bytes {
    format!("{row:06}").into()
}

/// Values that do not compress.
pub fn puts(rows: impl Iterator<Item = u32>, bytes: usize) -> Vec<RowChange> {
    let mut noise = vec![0; 1 << 20];
    rand::fill(&mut noise[..]);
    let noise = Bytes::from(noise);
    let values = noise.chunks_exact(bytes).cycle().map(|value| noise.slice_ref(value));
    rows.zip(values).map(|(row, value)| put(key(row), value)).collect()
}

pub fn cut(rows: Range<u32>) -> Vec<RowChange> {
    vec![RowChange::DeleteRange(KeyRange::new(key(rows.start), Some(key(rows.end))))]
}

pub fn freeze(shard: &mut Shard, changes: Vec<RowChange>) -> Frozen {
    let index = shard.apply(changes);
    shard.freeze((index, 1), Bytes::new(), 0)
}

fn files(dir: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    paths.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect()
}

fn tables(dir: &Path) -> Vec<PathBuf> {
    let is_table = |path: &PathBuf| path.extension().is_some_and(|suffix| suffix == "table");
    files(dir).into_iter().filter(is_table).collect()
}

/// A store with one shard.
pub struct Node {
    pub store: Store,
    pub shard: Shard,
    dir: TempDir,
}

impl Node {
    pub fn open(dir: TempDir) -> Node {
        let (store, states) = Store::open(dir.path(), options(), StoreMetrics::new()).unwrap();
        store.use_table_files();
        let shard = match states.first() {
            Some(state) => store.open_shard(state, KeyRange::whole()),
            None => store.create_shard(GROUP, KeyRange::whole(), Bytes::new()),
        };
        Node { store, shard, dir }
    }

    /// 8 MB in the base and two levels above it, just after a start.
    fn large() -> Node {
        let mut node = Node::open(directory_in_memory());
        for stride in [1, 31, 37] {
            node.flush(puts((0..ROWS).step_by(stride), 256));
        }
        node.restart()
    }

    fn close(self) -> TempDir {
        self.dir
    }

    pub fn restart(self) -> Node {
        Node::open(self.close())
    }

    pub fn flush(&mut self, changes: Vec<RowChange>) {
        self.store.checkpoint(&[freeze(&mut self.shard, changes)]).unwrap();
    }

    pub fn settle(&self) {
        assert!(!merge_levels(&self.store, 1000), "the work ends");
    }

    pub fn metric(&self, name: &str) -> u64 {
        metric(&self.store, &format!("flotilla_store_table_{name}")) as u64
    }

    #[track_caller]
    fn assert_read_at_most(&self, bytes: u64) {
        let read = self.metric("read_bytes_total");
        assert!(read <= bytes, "{read} bytes were read, {bytes} are allowed");
    }
}

#[test]
fn a_start_reads_less_than_a_hundredth() {
    let node = Node::large();
    node.settle();
    assert!(node.metric("file_bytes") > 8_000_000 && node.store.redb_live_bytes() == 0);
    node.assert_read_at_most(node.metric("file_bytes") / 100);
}

#[test]
fn an_absent_key_reads_a_twentieth_of_a_block_at_most() {
    let node = Node::large();
    let miss =
        |row| assert_eq!(node.shard.view().get(format!("{row:06}x").as_bytes()).unwrap(), None);
    // These lookups load the filters.
    (0..ROWS).step_by(500).for_each(miss);
    node.assert_read_at_most(node.metric("file_bytes") / 50);
    let before = node.metric("read_bytes_total");
    (1..ROWS).step_by(30).for_each(miss);
    node.assert_read_at_most(before + 1000 * BLOCK_BYTES / 20);
}

/// In each of the three levels two parts remain, and each takes the blocks and indexes at its ends.
#[test]
fn a_large_range_deletion_reads_only_the_blocks_at_its_bounds() {
    let mut node = Node::large();
    node.flush(cut(2000..28_000));
    node.assert_read_at_most(3 * 2 * 3 * BLOCK_BYTES);
    assert_eq!(node.metric("written_bytes_total"), 0);
    assert_eq!(node.shard.view().count(&KeyRange::whole()).unwrap(), 4000);
}

#[test]
fn a_split_reads_only_the_blocks_at_its_border() {
    let mut node = Node::large();
    let (thread, _told) = checkpointer(&node.store);
    let mut gift = freeze(&mut node.shard, Vec::new());
    gift.give_to(GroupId(8));
    thread.handle().submit(0, vec![gift]);
    let (range, meta) = (KeyRange::whole(), Bytes::new());
    let adoption = Adoption { range, applied: (1, 1), version: 0, meta, pages_since: Some(0) };
    let mut taker = step(|done| thread.handle().adopt(GroupId(8), adoption, done)).unwrap();
    thread.shutdown().unwrap();
    node.flush(cut(13_000..ROWS));
    node.store.checkpoint(&[freeze(&mut taker, cut(0..13_000))]).unwrap();
    node.settle();
    node.assert_read_at_most(3 * 2 * 3 * BLOCK_BYTES);
    assert_eq!(node.metric("written_bytes_total"), 0);
    for (shard, keys) in [(&node.shard, 13_000), (&taker, 17_000)] {
        assert!(shard.keys_estimate().abs_diff(keys) < 100, "{} keys", shard.keys_estimate());
    }
}

#[test]
fn a_clear_reads_nothing_and_removes_all_files() {
    let mut node = Node::large();
    node.flush(vec![RowChange::DeleteRange(KeyRange::whole())]);
    node.settle();
    node.assert_read_at_most(0);
    assert!(tables(node.dir.path()).is_empty());
}

/// With tables of this size, one put in 118 is a sample.
#[test]
fn a_flush_looks_up_few_of_its_puts() {
    let mut node = Node::large();
    node.flush(puts((0..ROWS).step_by(30), 256));
    node.assert_read_at_most(20 * BLOCK_BYTES);
}

/// The tombstones are too few and too small to call for a merge by themselves.
#[test]
fn large_values_that_were_deleted_before_a_restart_free_their_space() {
    let mut node = Node::open(directory_in_memory());
    node.flush([puts(0..5000, 16), puts((0..5000).step_by(100), 100_000)].concat());
    node.flush((0..5000).step_by(100).map(|row| delete(key(row))).collect());
    let node = node.restart();
    assert!(node.metric("file_bytes") > 5_000_000);
    node.settle();
    let left: u64 = tables(node.dir.path()).iter().map(|it| it.metadata().unwrap().len()).sum();
    assert!(left < 500_000, "{left} bytes are left");
}

/// A page of a collection makes the store count keys apart from rows.
#[test]
fn keys_are_counted_after_a_restart_without_a_scan() {
    let mut node = Node::large();
    node.flush(
        (0..500).map(|it| put(flotilla_storage::pages::name(b"k", 7, it), "page")).collect(),
    );
    node.flush(puts(ROWS..ROWS + 700, 16));
    node.flush((0..ROWS).step_by(100).map(|row| delete(key(row))).collect());
    assert_eq!(node.shard.keys_estimate(), 30_400);
    let node = node.restart();
    node.settle();
    assert_eq!(node.shard.keys_estimate(), 30_400);
    node.assert_read_at_most(node.metric("file_bytes") / 100);
}

#[cfg(unix)]
#[test]
fn a_linked_redb_file_keeps_all_rows() {
    let (dir, target) = (directory_in_memory(), Node::open(directory_in_memory()).close());
    let [link, file] = [&dir, &target].map(|dir| dir.path().join("store.redb"));
    std::os::unix::fs::symlink(&file, &link).unwrap();
    let mut node = Node::open(dir);
    node.flush(puts(0..3000, 1000));
    node.settle();
    assert!(tables(node.dir.path()).is_empty() && tables(target.path()).is_empty());
    assert!(metric(&node.store, "flotilla_store_unconverted_bytes") > 3e6);

    let dir = node.close();
    fs::rename(file, link).unwrap();
    let node = Node::open(dir);
    node.settle();
    assert_eq!((node.store.redb_live_bytes(), everything(&node.shard.view()).len()), (0, 3000));
}

#[cfg(unix)]
#[test]
fn a_deleted_file_is_reported_and_a_merged_one_is_not() {
    let mut node = Node::large();
    node.flush(puts(0..ROWS, 256));
    node.settle();
    node.flush(puts(0..ROWS, 256));
    let all = tables(node.dir.path());
    assert!(all.len() > 16, "one call does not look at all {} files", all.len());
    assert!(all.iter().all(|_| node.store.lost_file().is_none()));
    let lost = all.iter().max().unwrap();
    fs::remove_file(lost).unwrap();
    assert_eq!(all.iter().find_map(|_| node.store.lost_file()).as_ref(), Some(lost));
    assert_eq!(node.store.lost_file().as_ref(), Some(lost), "the report stays");
    assert_eq!(node.restart().store.damaged()[0].group, GROUP);
}

#[test]
fn a_store_that_is_opened_read_only_changes_nothing() {
    let dir = Node::large().close();
    fs::write(tables(dir.path())[0].with_file_name("000000000fff.table"), "left by a crash")
        .unwrap();
    let contents = || -> BTreeMap<_, _> {
        files(dir.path()).into_iter().map(|path| (path.clone(), fs::read(path).unwrap())).collect()
    };
    let before = contents();
    let (store, states) =
        Store::open_read_only(dir.path(), options(), StoreMetrics::new()).unwrap();
    let mut shard = store.open_shard(&states[0], KeyRange::whole());
    store.check_table_files(GROUP).unwrap();
    assert_eq!(shard.view().count(&KeyRange::whole()).unwrap(), u64::from(ROWS));
    // The first checkpoint leaves files unused, and the second would need a new one.
    store.checkpoint(&[freeze(&mut shard, cut(0..20_000))]).unwrap();
    merge_levels(&store, 10);
    assert!(store.checkpoint(&[freeze(&mut shard, puts(0..10, 16))]).is_err());
    drop((shard, store));
    assert!(contents() == before);
}

#[test]
fn a_store_with_files_is_not_opened_by_its_redb_file_alone() {
    let dir = Node::large().close();
    let file = flotilla_storage::fs::read_only(dir.path().join("store.redb"));
    let opened = Store::open_with_backend(file, options(), StoreMetrics::new());
    assert!(matches!(opened, Err(StoreError::Format { .. })));
}

/// Without another replica, this is the way back to scans, backups and merges.
#[test]
fn deleting_the_range_of_a_bad_block_saves_all_other_rows() {
    let node = Node::large();
    let mut rows = everything(&node.shard.view());
    let dir = node.close();
    let oldest = tables(dir.path()).into_iter().min().unwrap();
    let mut bytes = fs::read(&oldest).unwrap();
    bytes[100_000] ^= 1;
    fs::write(oldest, bytes).unwrap();

    let mut node = Node::open(dir);
    node.store.check_table_files(GROUP).unwrap_err();
    let lost = node.shard.view().bad_keys().remove(0);
    node.flush(vec![RowChange::DeleteRange(lost.clone())]);

    let node = node.restart();
    node.store.check_table_files(GROUP).unwrap();
    rows.retain(|key, _| !lost.contains(key));
    assert!(rows.len() > ROWS as usize - 30);
    assert!(everything(&node.shard.view()) == rows);
}

/// A link to itself cannot be opened, which says nothing about the rows.
#[cfg(unix)]
#[test]
fn a_file_that_cannot_be_opened_holds_up_only_the_merges_of_its_shard() {
    let mut node = Node::open(directory_in_memory());
    let mut other = node.store.create_shard(GroupId(8), KeyRange::whole(), Bytes::new());
    (0..3).for_each(|_| node.flush(puts(0..2000, 1000)));
    for _ in 0..2 {
        node.store.checkpoint(&[freeze(&mut other, puts(0..2000, 1000))]).unwrap();
    }
    drop(other);
    let dir = node.close();
    let oldest = tables(dir.path()).into_iter().min().unwrap();
    fs::remove_file(&oldest).unwrap();
    std::os::unix::fs::symlink(&oldest, &oldest).unwrap();
    let node = Node::open(dir);
    let (_handle, mut work) = Checkpointer::without_thread(node.store.clone(), Vec::new());
    assert!(
        (0..100).any(|_| work.turn() == NextTurn::WhenAsked),
        "the store takes it for an outage"
    );
    assert!(node.store.state(GroupId(8)).unwrap().rows < 3000);
    assert!(!node.shard.is_damaged() && node.store.bad_blocks().is_empty());
}
