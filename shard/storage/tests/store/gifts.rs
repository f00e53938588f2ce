//! Gifts: a shard adopts the tables of another, and each then deletes the other's half.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use crossbeam_channel::Receiver;
use flotilla_storage::store::{
    Adoption, CheckpointCompletion, CheckpointHandle, CheckpointReport, CheckpointWork,
    Checkpointed, Checkpointer, Frozen, NextTurn, RowChange, Shard, Store, StoreError,
    StoreOptions, push_row, stored_form,
};
use flotilla_storage::{GroupId, KeyRange, pages};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::store::disk::Disk;
use crate::store::import::{checkpointer, everything, transfer};
use crate::store::support::{PIECE_BYTES, delete, metric, open_with, put};

const GIVER: GroupId = GroupId(1);
const TAKER: GroupId = GroupId(2);

type Rows = BTreeMap<Bytes, Bytes>;

#[derive(Default)]
struct Told {
    removed_gifts: Mutex<Vec<GroupId>>,
    damaged: Mutex<Vec<GroupId>>,
}

impl CheckpointCompletion for Told {
    fn checkpointed(&self, _done: &[Checkpointed]) {}

    fn gift_removed(&self, taker: GroupId) {
        self.removed_gifts.lock().push(taker);
    }

    fn damaged(&self, groups: &[(GroupId, u64)]) {
        self.damaged.lock().extend(groups.iter().map(|(group, _)| *group));
    }

    fn failed(&self, error: &StoreError) {
        panic!("{error}");
    }
}

/// The expected rows at each applied index. Indexes are unique among all shards.
#[derive(Clone, Default)]
struct History(Vec<Rows>);

impl History {
    fn add(&mut self, rows: &Rows) -> (u64, u64) {
        self.0.push(rows.clone());
        (self.0.len() as u64, 1)
    }

    fn at(&self, applied: (u64, u64)) -> Rows {
        self.0[applied.0 as usize - 1].clone()
    }
}

/// A store whose checkpoint thread runs turn by turn, and its shards with their expected rows.
struct Node {
    disk: Disk,
    store: Store,
    told: Arc<Told>,
    handle: CheckpointHandle,
    work: CheckpointWork,
    shards: BTreeMap<GroupId, (Shard, Rows)>,
    history: History,
}

fn key(row: u32) -> Bytes {
    format!("{row:05}").into()
}

fn keys(rows: Range<u32>) -> KeyRange {
    KeyRange::new(key(rows.start), Some(key(rows.end)))
}

fn puts(rows: impl Iterator<Item = u32>, tag: &str) -> Vec<RowChange> {
    rows.map(|row| put(key(row), format!("{tag} {row:05} ").repeat(10))).collect()
}

fn adoption(applied: (u64, u64)) -> Adoption {
    let (range, meta) = (KeyRange::whole(), "taker".into());
    Adoption { range, applied, version: 0, meta, pages_since: Some(0) }
}

impl Node {
    fn open(disk: Disk, history: History) -> Node {
        Node::open_with(disk, history, 64 << 10)
    }

    fn open_with(disk: Disk, history: History, compact_file_bytes_min: u64) -> Node {
        let options = StoreOptions {
            cache_bytes: 4 << 20,
            merged_bytes_max: 0,
            compact_file_bytes_min,
            free_bytes_min: 0,
            piece_bytes: PIECE_BYTES,
            levels_max: 2,
            ..StoreOptions::default()
        };
        let (store, states) = open_with(&disk, options).unwrap();
        let told = Arc::new(Told::default());
        let (handle, work) = Checkpointer::without_thread(store.clone(), vec![told.clone()]);
        let mut shards = BTreeMap::new();
        for state in states {
            let shard = store.open_shard(&state, KeyRange::whole());
            shards.insert(state.group, (shard, history.at(state.applied)));
        }
        Node { disk, store, told, handle, work, shards, history }
    }

    /// A giver with this many rows: with levels, or in one table.
    fn with_giver(rows: u32, uses_levels: bool) -> Node {
        let mut node = Node::open(Disk::default(), History::default());
        let shard = node.store.create_shard(GIVER, KeyRange::whole(), Bytes::new());
        if uses_levels {
            shard.use_levels();
        }
        node.shards.insert(GIVER, (shard, Rows::new()));
        node.write(GIVER, puts(0..rows, "base"));
        node.work.turn();
        node.write(GIVER, puts((0..rows).step_by(9), "above"));
        node.work.turn();
        node
    }

    /// Starts again with an empty cache, and never compacts the file: that would free unused rows
    /// as well.
    fn without_compaction(self) -> Node {
        let (disk, history) = (self.disk.clone(), self.history.clone());
        drop(self);
        Node::open_with(disk, history, 1 << 40)
    }

    /// A giver that has 100 of the 600 rows of its table. The others are yet to be removed.
    fn with_unused_rows() -> Node {
        let mut node = Node::with_giver(600, false);
        node.split(100);
        node.store.abandon(TAKER).unwrap();
        node.without_compaction()
    }

    /// Starts again with table files, into which the next turns convert the tables.
    fn with_files(self) -> Node {
        self.disk.allow_table_files();
        self.restart(&mut StdRng::seed_from_u64(0))
    }

    /// Loses power, and starts again.
    fn restart(self, rng: &mut StdRng) -> Node {
        let (disk, history) = (self.disk.clone(), self.history.clone());
        disk.power_off_after(0);
        drop(self);
        disk.power_cycle(rng);
        Node::open(disk, history)
    }

    fn freeze(&mut self, group: GroupId, changes: Vec<RowChange>) -> Frozen {
        let (shard, rows) = self.shards.get_mut(&group).unwrap();
        for change in &changes {
            match change {
                RowChange::Put { key, value, .. } => drop(rows.insert(key.clone(), value.clone())),
                RowChange::Delete { key } => drop(rows.remove(key)),
                RowChange::DeleteRange(range) => rows.retain(|key, _| !range.contains(key)),
                RowChange::Restore { .. } => unreachable!("no test restores rows"),
            }
        }
        shard.apply(changes);
        shard.freeze(self.history.add(rows), "giver".into(), 0)
    }

    /// Writes a checkpoint of which the checkpoint thread learns nothing, so no other work follows.
    fn checkpoint(&mut self, group: GroupId, changes: Vec<RowChange>) {
        let frozen = self.freeze(group, changes);
        self.store.checkpoint(&[frozen]).unwrap();
    }

    fn submit(&mut self, group: GroupId, changes: Vec<RowChange>, taker: Option<GroupId>) {
        let mut frozen = self.freeze(group, changes);
        if let Some(taker) = taker {
            frozen.give_to(taker);
        }
        self.handle.submit(0, vec![frozen]);
    }

    fn write(&mut self, group: GroupId, changes: Vec<RowChange>) {
        self.submit(group, changes, None);
    }

    fn give(&mut self) {
        self.submit(GIVER, Vec::new(), Some(TAKER));
        self.work.turn();
    }

    fn request(&self, taker: GroupId, adoption: Adoption) -> Receiver<Result<Shard, StoreError>> {
        let (sender, adopted) = crossbeam_channel::bounded(1);
        self.handle.adopt(taker, adoption, Box::new(move |result| drop(sender.send(result))));
        adopted
    }

    /// Requests the adoption of an existing gift, and returns the rows that it must have.
    fn begin_adoption(&mut self, taker: GroupId) -> (Receiver<Result<Shard, StoreError>>, Rows) {
        let rows = self.history.at(self.store.gift(taker).unwrap().applied);
        let applied = self.history.add(&rows);
        (self.request(taker, adoption(applied)), rows)
    }

    fn adopt(&mut self, taker: GroupId) {
        let (adopted, rows) = self.begin_adoption(taker);
        self.work.turn();
        let shard = adopted.try_recv().expect("an adoption takes one turn").unwrap();
        self.shards.insert(taker, (shard, rows));
    }

    /// Splits the giver before the row `border`.
    fn split(&mut self, border: u32) {
        self.give();
        self.adopt(TAKER);
        self.write(GIVER, vec![RowChange::DeleteRange(KeyRange::new(key(border), None))]);
        self.write(TAKER, vec![RowChange::DeleteRange(keys(0..border))]);
        self.work.turn();
    }

    fn remove(&mut self, group: GroupId) {
        self.shards.remove(&group);
        self.handle.remove(0, group);
    }

    fn settle(&mut self) {
        assert!((0..10_000).any(|_| self.work.turn() == NextTurn::WhenAsked), "the work ends");
    }

    /// Closes the store, and returns the number of rows in the giver's oldest table, used or not.
    fn into_stored_rows(self) -> u64 {
        let (disk, state) = (self.disk.clone(), self.store.state(GIVER).unwrap());
        drop(self);
        disk.set_full(false);
        crate::store::extents::rows_in(&disk, state.extents.last().unwrap().table)
    }

    fn metric(&self, name: &str) -> f64 {
        metric(&self.store, &format!("flotilla_store_{name}"))
    }

    /// Compares scans and lookups with the model, and the extents with their totals.
    fn check(&self) {
        for (group, (shard, rows)) in &self.shards {
            let view = shard.view();
            let found = everything(&view).into_iter().map(|(key, row)| (key, row.value));
            assert!(found.collect::<Rows>() == *rows, "the rows of {group} differ");
            for (key, value) in rows.iter().step_by(3) {
                assert_eq!(view.get(key).unwrap().unwrap().value, value);
            }
            let mut export = self.store.export(*group).unwrap().unwrap();
            while export.next(1 << 20).unwrap().is_some() {}
        }
        assert!(self.store.damaged().is_empty() && self.told.damaged.lock().is_empty());
        assert!(self.store.gifts().iter().all(|taker| self.store.gift(*taker).is_some()));
    }

    /// Makes commits panic until the store rewrites its file.
    fn rewrite_file(&mut self) {
        self.settle();
        let row = everything(&self.shards[&TAKER].0.view()).pop_first().unwrap();
        let mut chunk = Vec::new();
        push_row(&mut chunk, &row.0, &stored_form(&row.0, &row.1));
        let mut imports = Vec::new();
        while self.metric("renewals_total") == 0.0 {
            assert!(imports.len() < 10, "the file is rewritten");
            let import = self.handle.import(GroupId(99), KeyRange::whole());
            import.write(chunk.clone().into(), Box::new(drop));
            imports.push(import);
            self.disk.panic_in_sync();
            self.work.turn();
        }
    }
}

fn random_changes(rng: &mut StdRng) -> Vec<RowChange> {
    let start = rng.random_range(0..300);
    let rows = start..start + rng.random_range(1..150);
    let some = rows.clone().step_by(rng.random_range(1..40));
    match rng.random_range(0..6) {
        0 => some.map(|row| delete(key(row))).collect(),
        1 | 2 => vec![RowChange::DeleteRange(keys(rows))],
        _ => puts(some, &rng.random::<u16>().to_string()),
    }
}

#[test]
#[ignore = "slow"]
fn shards_that_share_tables_agree_with_the_model() {
    for seed in 0..42 {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut node = Node::with_giver([20, 300, 300][seed as usize % 3], seed % 2 == 0);
        for taker in (2..50).map(GroupId) {
            // Later seeds switch to table files, each at another point.
            if seed == 22 + taker.0 {
                node = node.with_files();
            }
            let groups: Vec<GroupId> = node.shards.keys().copied().collect();
            let group = groups[rng.random_range(0..groups.len())];
            match (rng.random_range(0..16), node.store.gifts().first().copied()) {
                (0..3, _) => {
                    node.submit(group, random_changes(&mut rng), Some(taker));
                    node.write(group, random_changes(&mut rng));
                }
                (3..6, Some(taker)) => node.adopt(taker),
                (6, Some(taker)) => node.handle.remove_gift(0, taker),
                (7, _) if groups.len() > 1 => node.remove(group),
                (8, _) => node.settle(),
                (9, _) => {
                    node.disk.power_off_after(rng.random_range(0..100));
                    node.write(group, random_changes(&mut rng));
                    for _ in 0..3 {
                        node.work.turn();
                    }
                    node = node.restart(&mut rng);
                }
                _ => node.write(group, random_changes(&mut rng)),
            }
            for _ in 0..rng.random_range(1..4) {
                node.work.turn();
            }
            node.check();
        }
        node.store.gifts().into_iter().for_each(|taker| node.adopt(taker));
        node.restart(&mut rng).check();
    }
}

#[test]
fn a_gift_has_the_marked_memtable_and_none_that_is_newer() {
    let mut node = Node::with_giver(300, true);
    node.write(GIVER, puts(0..5, "older"));
    node.submit(GIVER, puts(3..8, "marked"), Some(TAKER));
    let version = node.shards[&GIVER].0.version();
    node.write(GIVER, puts(0..300, "newer"));
    node.work.turn();
    let gift = node.store.gift(TAKER).unwrap();
    assert_eq!((gift.group, gift.applied, gift.version), (TAKER, (4, 1), version));
    assert_eq!(gift.meta, "giver");
    node.settle();
    assert_eq!(node.store.gift(TAKER), Some(gift), "its levels are not merged");

    let old = node.store.create_shard(TAKER, KeyRange::whole(), Bytes::new());
    node.adopt(TAKER);
    let new = &node.shards[&TAKER].0;
    assert_eq!((new.version(), new.generation()), (version, old.generation() + 1));
    assert!(new.meta() == "taker" && node.store.gifts().is_empty());
    assert!(everything(&old.view()).is_empty());
    node.check();
    let again = node.request(TAKER, adoption((6, 1)));
    node.work.turn();
    assert!(matches!(again.try_recv(), Ok(Err(StoreError::Import { .. }))));
}

#[test]
fn a_gift_counts_once_and_can_be_removed() {
    let mut node = Node::with_giver(300, true);
    let live = node.store.live_bytes();
    node.give();
    assert_eq!(node.store.live_bytes(), live);
    node.remove(GIVER);
    node.settle();
    let mut node = node.restart(&mut StdRng::seed_from_u64(0));
    assert!(node.shards.is_empty());
    assert_eq!((node.store.gifts(), node.store.live_bytes()), (vec![TAKER], live));
    // A removal does not overtake an adoption.
    let (adopted, rows) = node.begin_adoption(TAKER);
    node.handle.remove_gift(0, TAKER);
    node.settle();
    node.shards.insert(TAKER, (adopted.try_recv().unwrap().unwrap(), rows));
    node.check();
    // One gift is in the file when it is removed, and the other still pending.
    node.submit(TAKER, Vec::new(), Some(GroupId(3)));
    node.work.turn();
    node.submit(TAKER, Vec::new(), Some(GroupId(4)));
    node.handle.remove_gift(0, GroupId(3));
    node.handle.remove_gift(0, GroupId(4));
    node.settle();
    assert_eq!(*node.told.removed_gifts.lock(), [2, 3, 4].map(GroupId));
    assert!(node.store.gifts().is_empty());
    node.check();
}

#[test]
fn a_split_writes_no_rows() {
    for uses_levels in [true, false] {
        let written = |rows: u32| {
            let mut node = Node::with_giver(rows, uses_levels);
            let page = put(pages::name(&key(0), 7, 1), "page");
            node.shards.get_mut(&GIVER).unwrap().0.apply(vec![page]);
            node.write(GIVER, Vec::new());
            node.settle();
            let (live, before) = (node.store.live_bytes(), node.metric("checkpoint_bytes_total"));
            let extents = node.store.state(GIVER).unwrap().extents;
            node.split(rows / 2);
            for (group, (shard, _)) in &node.shards {
                let state = node.store.state(*group).unwrap();
                let is_old = |table| extents.iter().any(|old| old.table == table);
                assert!(state.extents.iter().all(|extent| is_old(extent.table)), "no table is new");
                assert!(state.rows.abs_diff(u64::from(rows / 2)) < 20, "{} rows", state.rows);
                assert!(shard.view().get(&pages::name(&key(0), 7, 1)).unwrap().is_some());
            }
            assert!(node.store.live_bytes().abs_diff(live) < PIECE_BYTES);
            node.metric("checkpoint_bytes_total") - before
        };
        // Only the records grow, by some dozen bytes for each table.
        let (small, large) = (written(500), written(4000));
        assert!(large < small + 100_000.0, "{large} bytes after {small}");
    }
}

#[test]
fn a_power_loss_leaves_the_gift_or_the_taker() {
    let node = Node::with_giver(60, true);
    let mut rng = StdRng::seed_from_u64(1);
    let mut seen = Vec::new();
    for operations in 0.. {
        let mut node = Node::open(node.disk.fork(), node.history.clone());
        node.disk.power_off_after(operations);
        node.submit(GIVER, puts(0..3, "marked"), Some(TAKER));
        let rows = node.shards[&GIVER].1.clone();
        let applied = node.history.add(&rows);
        let adopted = node.request(TAKER, adoption(applied));
        node.work.turn();
        let is_done = adopted.try_recv().is_ok_and(|result| result.is_ok());
        let mut node = node.restart(&mut rng);
        let is_given = node.shards[&GIVER].1 == rows;
        let found = (node.store.gift(TAKER).is_some(), node.shards.contains_key(&TAKER));
        assert_eq!(u8::from(found.0) + u8::from(found.1), u8::from(is_given));
        if found.0 {
            node.adopt(TAKER);
        }
        node.check();
        seen.push(found);
        if is_done {
            assert!(found.1 && seen.contains(&(false, false)) && seen.contains(&(true, false)));
            return;
        }
    }
}

#[test]
fn gift_and_adoption_outlast_a_failing_or_full_disk() {
    for (fault, uses_files) in (0..8).flat_map(|fault| [(fault, false), (fault, true)]) {
        let mut node = Node::with_giver(100, true);
        if uses_files {
            node = node.with_files();
        }
        let fail = |node: &mut Node| {
            match fault {
                0 => node.disk.set_without_a_block(true),
                _ => node.disk.fail_syncs_after(fault / 2, 1 + fault % 2 * 3),
            }
            node.work.turn();
            node.work.turn();
            node.disk.set_without_a_block(false);
            node.disk.fail_syncs(0);
            node.settle();
        };
        node.submit(GIVER, puts(0..3, "marked"), Some(TAKER));
        node.write(GIVER, puts(0..100, "newer"));
        fail(&mut node);
        assert_eq!(node.store.gift(TAKER).unwrap().applied, (3, 1));
        let (adopted, rows) = node.begin_adoption(TAKER);
        fail(&mut node);
        let shard = adopted.try_recv().unwrap().unwrap();
        assert_eq!(shard.generation(), 1);
        node.shards.insert(TAKER, (shard, rows));
        node.check();
        node.restart(&mut StdRng::seed_from_u64(0)).check();
    }
}

#[test]
fn a_row_that_expires_at_the_giver_stays_in_the_gift() {
    let mut node = Node::with_giver(300, true);
    let (value, expires_at_ms) = ("short".into(), Some(1000));
    node.submit(
        GIVER,
        vec![RowChange::Put { key: key(5), value, flags: 0, expires_at_ms }],
        Some(TAKER),
    );
    let (giver, _) = node.shards.get_mut(&GIVER).unwrap();
    giver.apply(puts((0..300).filter(|row| *row != 5), "newer"));
    node.handle.submit(0, vec![giver.freeze((99, 1), Bytes::new(), 2000)]);
    node.settle();
    assert_eq!(node.shards.remove(&GIVER).unwrap().0.view().get(&key(5)).unwrap(), None);
    node.adopt(TAKER);
    node.settle();
    node.check();
}

/// A small table is otherwise updated in place, and a long one trimmed by merges.
#[test]
fn shared_rows_are_not_changed_in_place() {
    for (rows, changed) in [(20, 1), (600, 600)] {
        let mut node = Node::with_giver(rows, false);
        node.give();
        node.adopt(TAKER);
        let mut node = node.restart(&mut StdRng::seed_from_u64(0));
        node.write(GIVER, puts(0..changed, "newer"));
        node.settle();
        node.check();
    }
}

#[test]
fn overlapping_clips_survive_a_compaction_and_a_rewrite() {
    for (uses_levels, rewrites) in [(false, false), (false, true), (true, false), (true, true)] {
        let mut node = Node::with_giver(600, uses_levels);
        node.give();
        node.adopt(TAKER);
        node.submit(GIVER, vec![RowChange::DeleteRange(keys(400..600))], Some(GroupId(3)));
        node.write(TAKER, vec![RowChange::DeleteRange(keys(0..200))]);
        if rewrites {
            node.rewrite_file();
        } else {
            node.write(TAKER, puts(1000..9000, "ballast"));
            node.work.turn();
            let bytes = node.store.file_bytes();
            node.write(TAKER, vec![RowChange::DeleteRange(keys(1000..9000))]);
            node.settle();
            assert!(node.store.file_bytes() < bytes / 2, "the file was compacted");
        }
        node.check();
        let mut node = node.restart(&mut StdRng::seed_from_u64(0));
        node.adopt(GroupId(3));
        node.check();
    }
}

#[test]
fn a_rewrite_of_redb_keeps_shared_files_and_reads_none() {
    let mut node = Node::with_giver(600, true).with_files();
    node.settle();
    node.split(300);
    node.submit(GIVER, Vec::new(), Some(GroupId(3)));
    node.settle();
    // The rewrite is provoked with a row from a scan of the taker, whose reads are subtracted.
    let scan = |node: &Node| {
        everything(&node.shards[&TAKER].0.view());
        node.metric("table_read_bytes_total")
    };
    let (first, second) = (scan(&node), scan(&node));
    node.rewrite_file();
    assert!(node.metric("table_read_bytes_total") - second <= second - first);
    node.check();
    let mut node = node.restart(&mut StdRng::seed_from_u64(0));
    node.adopt(GroupId(3));
    assert_eq!(node.store.redb_live_bytes(), 0);
    node.check();
}

#[test]
fn the_rows_of_a_removed_half_leave_a_shared_table() {
    let mut node = Node::with_giver(600, false);
    node.split(100);
    node.remove(TAKER);
    // Pinned rows keep the file from being compacted.
    let export = node.store.export(GIVER).unwrap();
    for _ in 0..10 {
        node.work.turn();
    }
    node.check();
    let (disk, table) = (node.disk.clone(), node.store.state(GIVER).unwrap().extents[0].table);
    drop((export, node));
    assert_eq!(crate::store::extents::rows_in(&disk, table), 100);
}

#[test]
fn damage_in_one_half_leaves_the_other_its_rows() {
    let mut node = Node::with_giver(600, false);
    node.split(300);
    let (disk, history) = (node.disk.clone(), node.history.clone());
    drop(node);
    assert!(disk.damage("base 00500 ".repeat(10).as_bytes()) > 0);
    let mut node = Node::open(disk, history);
    assert!(node.shards[&TAKER].0.view().get(&key(500)).is_err());
    node.write(TAKER, vec![RowChange::DeleteRange(keys(490..510))]);
    node.submit(TAKER, Vec::new(), Some(GroupId(3)));
    node.settle();
    assert!(node.shards[&TAKER].0.is_damaged() && node.store.gifts().is_empty());
    assert!(node.told.damaged.lock().drain(..).all(|group| group == TAKER));
    node.remove(TAKER);
    node.write(GIVER, puts(0..300, "newer"));
    node.settle();
    node.check();
}

#[test]
fn an_import_has_tables_of_the_usual_size_once_levels_are_allowed() {
    let source = Node::with_giver(600, false);
    let node = Node::open(Disk::default(), source.history.clone());
    node.store.create_shard(GIVER, KeyRange::whole(), Bytes::new()).use_levels();
    let (thread, _told) = checkpointer(&node.store);
    let shard = transfer(&source.store, &thread.handle(), GIVER, 1000).unwrap();
    thread.shutdown().unwrap();
    assert_eq!(shard.keys_estimate(), 600);
    let state = node.store.state(GIVER).unwrap();
    assert!(state.extents.len() as u64 > state.bytes / PIECE_BYTES / 2);
    drop(shard);
    let mut node = node.restart(&mut StdRng::seed_from_u64(0));
    node.split(300);
    node.check();
}

/// Each deletion removes the extent with the tombstones of the one before.
#[test]
fn repeated_small_range_deletions_count_each_row_once() {
    let mut node = Node::with_giver(300, true);
    let before = node.store.state(GIVER).unwrap().rows;
    for end in [2, 3, 3, 3] {
        node.checkpoint(GIVER, vec![RowChange::DeleteRange(keys(1..end))]);
        assert_eq!(node.store.state(GIVER).unwrap().rows, before - u64::from(end - 1));
    }
    node.check();
}

/// The totals of the parts on both sides would take a read of the whole table.
#[test]
fn a_few_rows_in_the_middle_of_a_long_table_get_tombstones() {
    let mut node = Node::with_giver(2000, false);
    node.shards[&GIVER].0.use_levels();
    let table = node.store.state(GIVER).unwrap().extents[0].table;
    node.checkpoint(GIVER, vec![RowChange::DeleteRange(keys(1000..1010))]);
    let extents = node.store.state(GIVER).unwrap().extents;
    assert_eq!(extents.iter().filter(|extent| extent.table == table).count(), 1);
    node.check();
}

#[test]
fn unreadable_unused_rows_do_not_reopen_the_file_for_ever() {
    let mut node = Node::with_unused_rows();
    node.disk.make_unreadable(node.disk.find("base 00400 ".repeat(10).as_bytes()));
    // Each removal requests a pass over the unused rows.
    for group in 10..16 {
        node.remove(GroupId(group));
        node.settle();
    }
    assert_eq!(node.metric("reopens_total"), 3.0);
    node.check();
}

#[test]
fn the_rows_of_a_cleared_half_leave_a_shared_table() {
    let mut node = Node::with_giver(600, false).without_compaction();
    node.split(100);
    node.settle();
    node.write(TAKER, vec![RowChange::DeleteRange(KeyRange::whole())]);
    node.settle();
    node.check();
    assert_eq!(node.into_stored_rows(), 100);
}

#[test]
fn unused_rows_are_removed_after_a_checkpoint_of_unknown_outcome() {
    let mut node = Node::with_giver(600, false).without_compaction();
    node.shards[&GIVER].0.use_levels();
    node.settle();
    // For the checkpoint thread this is a cut that takes effect although it seems to fail.
    node.checkpoint(GIVER, vec![RowChange::DeleteRange(keys(100..600))]);
    node.write(GIVER, Vec::new());
    node.disk.set_without_a_block(true);
    assert!(matches!(node.work.turn(), NextTurn::After(_)));
    node.disk.set_without_a_block(false);
    node.settle();
    node.check();
    assert_eq!(node.into_stored_rows(), 100);
}

#[test]
fn a_gift_that_does_not_fit_lets_the_sweep_go_on() {
    let mut node = Node::with_unused_rows();
    node.shards[&GIVER].0.use_levels();
    node.disk.set_without_a_block(true);
    assert!((0..10).any(|_| matches!(node.work.turn(), NextTurn::After(_))), "the sweep fails");
    node.submit(GIVER, puts(1000..1100, &"large".repeat(1000)), Some(TAKER));
    // The free pages of the file suffice for the sweep, but not for the gift.
    node.disk.set_without_a_block(false);
    node.disk.set_full(true);
    for _ in 0..4 {
        node.work.turn();
    }
    assert!(node.store.gifts().is_empty());
    assert_eq!(node.into_stored_rows(), 100);
}

/// Programs may name all fields of the report, so it cannot get more.
#[test]
fn the_report_of_a_checkpoint_keeps_its_fields() {
    let CheckpointReport { left_out, damaged, leaves_tables } = CheckpointReport::default();
    assert!(left_out.is_empty() && damaged.is_empty() && !leaves_tables);
}
