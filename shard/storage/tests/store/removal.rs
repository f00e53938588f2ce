//! Shards are removed while the store is in use, and their groups are created again.

use std::sync::Arc;

use bytes::Bytes;
use flotilla_storage::store::{
    CheckpointCompletion, CheckpointHandle, CheckpointWork, Checkpointed, Checkpointer, NextTurn,
    Shard, Store, StoreError,
};
use flotilla_storage::{GroupId, KeyRange};
use parking_lot::Mutex;
use rand::SeedableRng;
use rand::rngs::StdRng;

use crate::store::disk::Disk;
use crate::store::extents::tables;
use crate::store::import::{end, everything};
use crate::store::support::{GROUP, metric, open, put};

const OTHER: GroupId = GroupId(8);
const ROWS: u32 = 100;
/// Maximum number of checkpoint turns that any work in these tests may take.
const TURNS_MAX: usize = 200;

#[derive(Clone, Debug, PartialEq, Eq)]
enum Told {
    Checkpointed(Checkpointed),
    Removed(GroupId),
    Damaged(GroupId, u64),
    Unavailable,
}

#[derive(Default)]
struct Lane(Mutex<Vec<Told>>);

impl Lane {
    fn told(&self) -> Vec<Told> {
        std::mem::take(&mut *self.0.lock())
    }
}

impl CheckpointCompletion for Lane {
    fn checkpointed(&self, done: &[Checkpointed]) {
        self.0.lock().extend(done.iter().map(|done| Told::Checkpointed(*done)));
    }
    fn removed(&self, group: GroupId) {
        self.0.lock().push(Told::Removed(group));
    }
    fn damaged(&self, groups: &[(GroupId, u64)]) {
        self.0.lock().extend(groups.iter().map(|(group, of)| Told::Damaged(*group, *of)));
    }
    fn unavailable(&self, _error: &StoreError) {
        self.0.lock().push(Told::Unavailable);
    }
    fn failed(&self, error: &StoreError) {
        panic!("{error}");
    }
}

/// A store with two lanes, whose checkpoints run turn by turn.
struct World {
    store: Store,
    lanes: [Arc<Lane>; 2],
    handle: CheckpointHandle,
    work: CheckpointWork,
}

impl World {
    fn new(disk: &Disk) -> World {
        let (store, _) = open(disk).unwrap();
        let lanes = [Arc::new(Lane::default()), Arc::new(Lane::default())];
        let completions = lanes.iter().map(|lane| lane.clone() as Arc<dyn CheckpointCompletion>);
        let (handle, work) = Checkpointer::without_thread(store.clone(), completions.collect());
        World { store, lanes, handle, work }
    }

    /// Runs until nothing is left to do; false if the disk fails.
    fn settle(&mut self) -> bool {
        (0..TURNS_MAX).any(|_| self.work.turn() == NextTurn::WhenAsked)
    }

    /// A new shard whose rows are on disk.
    fn filled(&mut self, group: GroupId, value: &str) -> Shard {
        let mut shard = self.store.create_shard(group, KeyRange::whole(), Bytes::new());
        shard.apply(rows(value));
        self.handle.submit(0, vec![shard.freeze((1, 1), Bytes::new(), 0)]);
        assert!(self.settle());
        assert_eq!(self.lanes[0].told(), [Told::Checkpointed((group, (1, 1)))]);
        shard
    }
}

fn rows(value: &str) -> Vec<flotilla_storage::store::RowChange> {
    (0..ROWS).map(|row| put(format!("key-{row:03}"), format!("{value}-{row:03}"))).collect()
}

/// True if `shard` has exactly the rows that were written with `value`.
fn holds(shard: &Shard, value: &str) -> bool {
    let found = everything(&shard.view());
    found.len() == ROWS as usize
        && found.values().all(|row| row.value.starts_with(value.as_bytes()))
}

#[test]
fn a_group_begins_anew_after_its_removal() {
    let disk = Disk::default();
    let mut world = World::new(&disk);
    let mut old = world.filled(GROUP, "old");
    let other = world.filled(OTHER, "other");
    let (view, reader) = (old.view(), old.reader());
    assert!(world.handle.merged_bytes() > 0);
    old.apply(vec![put("unmerged", "old")]);
    world.handle.submit(0, vec![old.freeze((2, 1), Bytes::new(), 0)]);
    world.handle.remove(1, GROUP);
    // A repeated request from the same lane is deduplicated.
    world.handle.remove(1, GROUP);
    assert!(world.settle());
    assert_eq!(world.lanes[1].told(), [Told::Removed(GROUP)]);
    assert_eq!(world.lanes[0].told(), []);
    assert_eq!(world.store.state(GROUP), None);

    let mut new = world.store.create_shard(GROUP, KeyRange::whole(), Bytes::new());
    assert!(new.generation() > old.generation());
    assert_eq!(new.view().count(&KeyRange::whole()).unwrap(), 0);
    // Memtables that the removed shard still submits are neither merged nor reported.
    old.apply(vec![put("late", "old")]);
    world.handle.submit(0, vec![old.freeze((9, 1), Bytes::new(), 0)]);
    new.apply(rows("new"));
    world.handle.submit(1, vec![new.freeze((1, 5), Bytes::new(), 0)]);
    assert!(world.settle());
    assert_eq!(world.lanes[0].told(), []);
    assert_eq!(world.lanes[1].told(), [Told::Checkpointed((GROUP, (1, 5)))]);
    assert!(holds(&new, "new") && holds(&other, "other"));

    // Views and handles of the old shard still see its rows.
    for view in [&view, &reader.view()] {
        assert_eq!(view.get(b"key-007").unwrap().unwrap().value, "old-007");
        assert_eq!(view.get(b"unmerged").unwrap().unwrap().value, "old");
    }
    assert_eq!(reader.view().count(&KeyRange::whole()).unwrap(), u64::from(ROWS) + 2);
    world.store.reopen().unwrap();
    match reader.view().get(b"key-007") {
        Ok(row) => assert_eq!(row.unwrap().value, "old-007", "from redb's cache"),
        Err(error) => assert!(error.is_retryable(), "{error}"),
    }
    assert!(holds(&new, "new"));

    drop((world, view, reader, old, new, other));
    let (store, states) = open(&disk).unwrap();
    assert_eq!(
        states.iter().map(|state| (state.group, state.applied)).collect::<Vec<_>>(),
        [(GROUP, (1, 5)), (OTHER, (1, 1)),]
    );
    assert!(holds(&store.open_shard(&states[0], KeyRange::whole()), "new"));
    drop(store);
    assert_eq!(tables(&disk).len(), 2 + 2, "{:?}", tables(&disk));
}

#[test]
fn the_memory_and_the_tables_of_a_removed_shard_are_freed() {
    let disk = Disk::default();
    let mut world = World::new(&disk);
    let old = world.filled(GROUP, "old");
    assert!(world.handle.merged_bytes() > 0);
    world.handle.remove(0, GROUP);
    assert!(world.settle());
    assert_eq!(world.handle.merged_bytes(), 0, "although the shard's handle exists");
    drop((world, old));
    // Check without reopening the store, which would also drop orphaned tables.
    assert_eq!(tables(&disk), ["shards", "store"]);
}

/// The next shard of a group must get a new generation, so that reports can tell it from the
/// removed shard, whether or not that shard reached the disk.
#[test]
fn a_group_without_a_record_is_removed_too() {
    let mut world = World::new(&Disk::default());
    let mut generation = 0;
    for _ in 0..3 {
        let mut shard = world.store.create_shard(GROUP, KeyRange::whole(), Bytes::new());
        shard.apply(rows("never on disk"));
        world.handle.submit(0, vec![shard.freeze((1, 1), Bytes::new(), 0)]);
        world.handle.remove(0, GROUP);
        assert!(world.settle());
        assert_eq!(world.lanes[0].told(), [Told::Removed(GROUP)]);
        assert!(world.store.generation(GROUP) > generation);
        generation = world.store.generation(GROUP);
        assert!(holds(&shard, "never on disk"));
    }
    world.handle.remove(1, GroupId(1234));
    assert!(world.settle());
    assert_eq!(world.lanes[1].told(), [Told::Removed(GroupId(1234))]);
}

#[test]
fn an_import_ends_with_the_removal_of_its_shard() {
    let mut source = World::new(&Disk::default());
    let _sent = source.filled(GROUP, "sent");
    // The removal comes before step 0, 1, 2, … of the import.
    for removed_before in 0..4 {
        let disk = Disk::default();
        let mut world = World::new(&disk);
        let old = world.filled(GROUP, "old");
        let mut export = source.store.export(GROUP).unwrap().unwrap();
        let import = world.handle.import(GROUP, KeyRange::whole());
        let results = Arc::new(Mutex::new(Vec::new()));
        let note = || {
            let results = results.clone();
            move |result: Result<(), StoreError>| results.lock().push(result.is_ok())
        };
        for step in 0..4 {
            if step == removed_before {
                world.handle.remove(0, GROUP);
            }
            match step {
                0 | 1 => import.write(export.next(2_000).unwrap().unwrap(), Box::new(note())),
                2 => {
                    while let Some(chunk) = export.next(2_000).unwrap() {
                        import.write(chunk, Box::new(|_| {}));
                    }
                    import.verify(end(&export), Box::new(note()));
                }
                _ => {
                    let note = note();
                    import.swap(Box::new(move |result| note(result.map(drop))));
                }
            }
            assert!(world.settle());
        }
        let expected: Vec<bool> = (0..4).map(|step| step < removed_before).collect();
        assert_eq!(*results.lock(), expected);
        assert_eq!(world.lanes[0].told(), [Told::Removed(GROUP)]);
        assert_eq!(world.store.state(GROUP), None);

        // The next shard of the group gets its rows by an import of its own.
        let mut export = source.store.export(GROUP).unwrap().unwrap();
        let next = world.handle.import(GROUP, KeyRange::whole());
        while let Some(chunk) = export.next(2_000).unwrap() {
            next.write(chunk, Box::new(|result| result.unwrap()));
        }
        next.verify(end(&export), Box::new(|result| result.unwrap()));
        let swapped = Arc::new(Mutex::new(None));
        let place = swapped.clone();
        next.swap(Box::new(move |shard| *place.lock() = Some(shard.unwrap())));
        drop(import);
        assert!(world.settle());
        let shard = swapped.lock().take().unwrap();
        assert!(holds(&shard, "sent") && holds(&old, "old"));
        drop((world, next, old, shard));
        assert_eq!(tables(&disk).len(), 3, "{:?}", tables(&disk));
    }
}

/// Whichever sync fails, the removal is reported once, after the disk has recovered. Readers of the
/// old shard see all of its rows or an error, never an empty shard.
#[test]
fn a_failing_disk_delays_a_removal() {
    let mut delayed = 0;
    for (skipped, failing) in (0..3).flat_map(|skipped| [1, 2, 3, 12].map(|n| (skipped, n))) {
        let disk = Disk::default();
        let mut world = World::new(&disk);
        let old = world.filled(GROUP, "old");
        world.store.release_merged_memtables();
        let reader = old.reader();
        disk.fail_syncs_after(skipped, failing);
        world.handle.remove(0, GROUP);
        let mut told = Vec::new();
        for _ in 0..TURNS_MAX {
            let next = world.work.turn();
            told.extend(world.lanes[0].told());
            match reader.view().get(b"key-042") {
                Ok(row) => assert_eq!(row.expect("it was there").value, "old-042"),
                Err(error) => assert!(error.is_retryable(), "{error}"),
            }
            if next == NextTurn::WhenAsked {
                break;
            }
            assert!(!told.contains(&Told::Removed(GROUP)) || world.store.state(GROUP).is_none());
        }
        delayed += u32::from(told.contains(&Told::Unavailable));
        let reports = told.iter().filter(|told| **told == Told::Removed(GROUP)).count();
        assert_eq!(reports, 1, "{skipped} {failing}: {told:?}");
        let new = world.filled(GROUP, "new");
        assert!(new.generation() > old.generation() && holds(&new, "new"));
    }
    assert!(delayed > 0);
}

/// The power fails at every disk operation in turn. A removal that was reported is durable; an
/// unreported removal leaves the whole shard or nothing.
#[test]
fn a_power_loss_leaves_a_shard_or_none() {
    let before = Disk::default();
    let mut world = World::new(&before);
    drop((world.filled(GROUP, "old"), world.filled(OTHER, "other"), world));
    let (mut kept, mut removed) = (0, 0);
    for operations in 0.. {
        let disk = before.fork();
        let mut world = World::new(&disk);
        disk.power_off_after(operations);
        world.handle.remove(0, GROUP);
        let has_ended = world.settle() && disk.has_power();
        let is_reported = world.lanes[0].told().contains(&Told::Removed(GROUP));
        assert!(is_reported || !has_ended);
        disk.power_off_after(0);
        drop(world);
        disk.power_cycle(&mut StdRng::seed_from_u64(operations));
        let (store, states) = open(&disk).unwrap();
        assert!(store.damaged().is_empty());
        let open = |group| {
            let state = states.iter().find(|state| state.group == group)?;
            Some(store.open_shard(state, KeyRange::whole()))
        };
        assert!(holds(&open(OTHER).unwrap(), "other"), "cut after {operations}");
        match open(GROUP) {
            Some(shard) => {
                assert!(!is_reported && holds(&shard, "old"), "cut after {operations}");
                kept += 1;
            }
            None => removed += 1,
        }
        if has_ended {
            break;
        }
    }
    assert!(kept > 5 && removed > 5, "{kept} {removed}");
}

/// The space of a removed shard lets the checkpoints of others succeed, without anything else being
/// deleted.
#[test]
fn a_removal_makes_room_on_a_full_disk() {
    let disk = Disk::default();
    let mut world = World::new(&disk);
    let batch =
        |number: u64| (0..10).map(move |row| put(format!("{number}/{row}"), vec![1; 50_000]));
    let create = |group| world.store.create_shard(group, KeyRange::whole(), Bytes::new());
    let (mut shard, mut other) = (create(GROUP), create(OTHER));
    shard.apply((0..5).flat_map(batch).collect());
    world.handle.submit(0, vec![shard.freeze((1, 1), Bytes::new(), 0)]);
    assert!(world.settle());
    disk.set_full(true);
    let mut batches = 0;
    while world.settle() {
        batches += 1;
        other.apply(batch(batches).collect());
        world.handle.submit(0, vec![other.freeze((batches, 1), Bytes::new(), 0)]);
    }
    world.lanes[0].told();
    world.lanes[1].told();
    drop(shard);
    world.handle.remove(1, GROUP);
    assert!(world.settle());
    assert_eq!(world.lanes[1].told(), [Told::Removed(GROUP)]);
    assert_eq!(world.lanes[0].told(), [Told::Checkpointed((OTHER, (batches, 1)))]);
    assert_eq!(other.view().count(&KeyRange::whole()).unwrap(), 10 * batches);
}

#[test]
fn a_shard_with_a_damaged_record_is_removed() {
    let disk = Disk::default();
    let mut world = World::new(&disk);
    let mut shard = world.filled(GROUP, "old");
    let other = world.filled(OTHER, "other");
    world.handle.submit(0, vec![shard.freeze((2, 1), "meta of the old".into(), 0)]);
    assert!(world.settle());
    drop((world, shard, other));
    assert!(disk.damage(b"meta of the old") > 0);
    let mut world = World::new(&disk);
    assert_eq!(world.store.damaged().len(), 1);
    world.handle.remove(0, GROUP);
    assert!(world.settle());
    assert!(world.lanes[0].told().contains(&Told::Removed(GROUP)));
    let new = world.store.create_shard(GROUP, KeyRange::whole(), Bytes::new());
    assert_eq!(new.view().count(&KeyRange::whole()).unwrap(), 0, "nothing is damaged any more");
    drop((world, new));
    let (store, states) = open(&disk).unwrap();
    assert_eq!((states.len(), store.damaged().len()), (1, 0));
    assert_eq!(metric(&store, "flotilla_store_unavailable"), 0.0);
    assert!(holds(&store.open_shard(&states[0], KeyRange::whole()), "other"));
}
