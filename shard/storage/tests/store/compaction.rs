//! A file of deleted rows shrinks while the store is in use, and that gives way to everything else.

use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, mpsc};
use std::time::{Duration, Instant};

use flotilla_storage::store::{
    CheckpointCompletion, CheckpointHandle, CheckpointWork, Checkpointed, Checkpointer, NextTurn,
    PageOptions, Space, Store, StoreError, StoreFile, StoreMetrics, StoreOptions,
};
use flotilla_storage::{GroupId, KeyRange};
use rand::SeedableRng;
use rand::rngs::StdRng;
use redb::StorageBackend;

use crate::store::disk::Disk;
use crate::store::support::{
    Command, Modelled, PIECE_BYTES, check, check_scan, delete, metric, put,
};

const RESERVE_BYTES: u64 = 1 << 20;
const WAIT_MAX: Duration = Duration::from_secs(60);

fn options() -> StoreOptions {
    StoreOptions {
        cache_bytes: 64 << 10,
        merged_bytes_max: 0,
        compact_file_bytes_min: 64 << 10,
        free_bytes_min: RESERVE_BYTES,
        piece_bytes: 16 * PIECE_BYTES,
        scrub_file_bytes_max: 0,
        ..StoreOptions::default()
    }
}

/// Three shards that have lost most of their rows; the first has levels.
fn emptied(store: &Store) -> Vec<Modelled> {
    let key = |row: u32| format!("{row:04}");
    let mut shards: Vec<_> = (1..=3).map(|group| Modelled::create(store, GroupId(group))).collect();
    shards[0].uses_levels = true;
    let commands = [
        (0..1000).map(|row| put(key(row), format!("row {row} ").repeat(125))).collect(),
        (100..1000).map(|row| delete(key(row))).collect(),
    ];
    for changes in commands {
        for shard in &mut shards {
            shard.apply(Command::Changes(Vec::clone(&changes)));
            store.checkpoint(&[shard.freeze()]).unwrap();
        }
    }
    shards
}

struct Lane;

impl CheckpointCompletion for Lane {
    fn checkpointed(&self, _done: &[Checkpointed]) {}

    fn failed(&self, error: &StoreError) {
        panic!("{error}");
    }
}

/// The moments of a compaction at which a test acts.
#[derive(Clone, Copy, PartialEq)]
enum Moment {
    /// Before the third slice of a copy.
    Copying,
    /// Between the last check and the renaming.
    Swapping,
}

type Action = Box<dyn FnOnce() + Send>;

#[derive(Default)]
struct Watch {
    action: Mutex<Option<(Moment, Action)>>,
    taken_by_others: AtomicU64,
    copies: AtomicU64,
    /// Of the last copy: free space is looked at before each slice.
    slices: AtomicU64,
    swaps: AtomicU64,
    refuses_swap: AtomicBool,
}

impl Watch {
    fn reach(&self, now: Moment) {
        let action = self.action.lock().unwrap().take_if(|(moment, _)| *moment == now);
        if let Some((_, action)) = action {
            action();
        }
    }
}

struct Watched(Disk, Arc<Watch>);

impl StoreFile for Watched {
    fn is_missing(&self) -> io::Result<bool> {
        self.0.is_missing()
    }

    fn open(&self) -> io::Result<Box<dyn StorageBackend>> {
        self.0.open()
    }

    fn space(&self) -> Option<Space> {
        if self.0.sibling_len().is_some() && self.1.slices.fetch_add(1, Relaxed) == 2 {
            self.1.reach(Moment::Copying);
        }
        let free = u64::MAX - self.1.taken_by_others.load(Relaxed);
        Some(Space { free, ..self.0.space()? })
    }

    fn create_sibling(&self) -> io::Result<Box<dyn StorageBackend>> {
        self.1.copies.fetch_add(1, Relaxed);
        self.1.slices.store(0, Relaxed);
        self.0.create_sibling()
    }

    fn replace(&self, keep: bool) -> io::Result<()> {
        self.1.reach(Moment::Swapping);
        if self.1.refuses_swap.load(Relaxed) {
            return Err(io::Error::other("the file cannot be renamed"));
        }
        self.1.swaps.fetch_add(1, Relaxed);
        self.0.replace(keep)
    }

    fn remove_sibling(&self) -> io::Result<()> {
        self.0.remove_sibling()
    }
}

/// An oversized store whose checkpoint thread is run by the test.
struct Scene {
    disk: Disk,
    watch: Arc<Watch>,
    store: Store,
    shards: Vec<Modelled>,
    handle: CheckpointHandle,
    work: CheckpointWork,
}

impl Scene {
    fn new() -> Scene {
        let (disk, watch) = (Disk::default(), Arc::<Watch>::default());
        let file = Box::new(Watched(disk.clone(), watch.clone()));
        let (store, _) = Store::open_file(file, options(), StoreMetrics::new()).unwrap();
        // The creation of the file is no compaction.
        [&watch.copies, &watch.swaps].iter().for_each(|count| count.store(0, Relaxed));
        let shards = emptied(&store);
        let (handle, work) = Checkpointer::without_thread(store.clone(), vec![Arc::new(Lane)]);
        Scene { disk, watch, store, shards, handle, work }
    }

    fn at(&self, moment: Moment, action: impl FnOnce() + Send + 'static) {
        *self.watch.action.lock().unwrap() = Some((moment, Box::new(action)));
    }

    /// Does all work; returns how many copies were begun until now, and how many were used.
    fn run(&mut self) -> (u64, u64) {
        assert!((0..1000).any(|_| self.work.turn() == NextTurn::WhenAsked), "the work ends");
        assert_eq!(self.disk.sibling_len(), None, "no copy is left");
        (self.watch.copies.load(Relaxed), self.watch.swaps.load(Relaxed))
    }

    fn leave_free(watch: &Watch, bytes: u64) {
        watch.taken_by_others.store(u64::MAX - bytes, Relaxed);
    }

    /// Checks the rows, and that they and a further checkpoint survive a power loss.
    fn check_durable(mut self) {
        for shard in &mut self.shards {
            shard.check();
            shard.apply(Command::Changes(vec![put("last", "row")]));
            self.store.checkpoint(&[shard.freeze()]).unwrap();
        }
        self.disk.power_cycle(&mut StdRng::seed_from_u64(1));
        let (store, states) =
            Store::open_file(self.disk.file(), options(), StoreMetrics::new()).unwrap();
        for (shard, state) in self.shards.iter_mut().zip(&states) {
            assert_eq!(state.applied, shard.applied());
            shard.recover(&store, &states);
        }
        assert_eq!((states.len(), metric(&store, "flotilla_store_damaged_pages_total")), (3, 0.0));
    }
}

#[test]
fn a_file_of_deleted_rows_shrinks_once_in_the_background_and_not_when_it_is_opened() {
    let mut scene = Scene::new();
    let (before, copy) = (scene.disk.len(), scene.disk.fork());
    let _opened = Store::open_file(copy.file(), options(), StoreMetrics::new()).unwrap();
    assert_eq!(copy.len(), before);

    assert_eq!(scene.run(), (1, 1));
    assert!(scene.disk.len() * 2 < before, "{} of {before}", scene.disk.len());
    assert_eq!(scene.store.file_bytes(), scene.disk.len() as u64);
    assert_eq!(scene.run(), (1, 1), "a second copy would be no smaller");
    scene.check_durable();
}

#[test]
fn a_checkpoint_ends_the_copy_and_is_in_the_next_one() {
    let mut scene = Scene::new();
    scene.shards[1].apply(Command::Changes(vec![put("written", "meanwhile")]));
    let (handle, frozen) = (scene.handle.clone(), scene.shards[1].freeze());
    scene.at(Moment::Copying, move || {
        handle.submit(0, vec![frozen]);
    });
    assert_eq!(scene.run(), (1, 0));
    assert_eq!(scene.watch.slices.load(Relaxed), 3, "no further slice was copied");
    assert_eq!(scene.run(), (2, 1));
    scene.check_durable();
}

#[test]
fn a_copy_that_lacks_a_commit_is_not_used() {
    let mut scene = Scene::new();
    scene.shards[1].apply(Command::Changes(vec![put("written", "meanwhile")]));
    let (store, frozen) = (scene.store.clone(), scene.shards[1].freeze());
    scene.at(Moment::Copying, move || drop(store.checkpoint(&[frozen]).unwrap()));
    assert_eq!(scene.run(), (1, 0));
    scene.check_durable();
}

#[test]
fn a_shutdown_ends_the_copy() {
    let scene = Scene::new();
    let ((reached, copying), (asked, stopping)) = (mpsc::channel(), mpsc::channel());
    scene.at(Moment::Copying, move || {
        reached.send(()).unwrap();
        stopping.recv().unwrap();
    });
    let checkpointer = Checkpointer::start(scene.store.clone(), Vec::new()).unwrap();
    copying.recv_timeout(WAIT_MAX).unwrap();
    checkpointer.begin_shutdown();
    asked.send(()).unwrap();
    checkpointer.shutdown().unwrap();
    assert_eq!((scene.watch.slices.load(Relaxed), scene.watch.swaps.load(Relaxed)), (3, 0));
    assert_eq!(scene.disk.sibling_len(), None);
    scene.check_durable();
}

#[test]
fn pinned_rows_exports_and_imports_postpone_it() {
    let mut scene = Scene::new();
    let pinned = scene.shards[0].shard.view().pin_rows();
    assert_eq!(scene.run(), (0, 0));
    let mut export = scene.store.export(GroupId(2)).unwrap().unwrap();
    drop(pinned);
    assert_eq!(scene.run(), (0, 0));
    let import = scene.handle.import(GroupId(9), KeyRange::whole());
    import.write(export.next(1000).unwrap().unwrap(), Box::new(|written| written.unwrap()));
    drop(export);
    assert_eq!(scene.run(), (0, 0));
    drop(import);

    let (reader, (keep, kept)) = (scene.shards[0].shard.reader(), mpsc::channel());
    scene.at(Moment::Copying, move || keep.send(reader.view().pin_rows()).unwrap());
    assert_eq!(scene.run(), (1, 0));
    drop(kept);
    assert_eq!(scene.run(), (2, 1));
}

#[test]
fn it_never_takes_the_reserve_of_the_disk() {
    let mut scene = Scene::new();
    Scene::leave_free(&scene.watch, RESERVE_BYTES + 1000);
    assert_eq!(scene.run(), (0, 0));
    Scene::leave_free(&scene.watch, 1 << 30);
    let watch = scene.watch.clone();
    scene.at(Moment::Copying, move || Scene::leave_free(&watch, RESERVE_BYTES));
    assert_eq!(scene.run(), (1, 0));
    assert_eq!(metric(&scene.store, "flotilla_store_unavailable"), 0.0);
    scene.check_durable();
}

#[test]
fn readers_that_began_in_the_old_file_finish_there() {
    let mut scene = Scene::new();
    let (fixed, rows) = (scene.shards[1].shard.view().fixed(), scene.shards[1].rows.clone());
    scene.shards[1].apply(Command::Changes(vec![delete("0001")]));
    scene.store.checkpoint(&[scene.shards[1].freeze()]).unwrap();
    let (reader, (keep, kept)) = (scene.shards[2].shard.reader(), mpsc::channel());
    scene.at(Moment::Swapping, move || keep.send(reader.view().pin_rows()).unwrap());
    assert_eq!(scene.run(), (1, 1));

    scene.shards[2].apply(Command::Clear);
    scene.store.checkpoint(&[scene.shards[2].freeze()]).unwrap();
    check_scan(&fixed, &KeyRange::whole(), PageOptions::default(), &rows);
    drop(fixed);
    scene.run();
    assert_eq!(kept.recv().unwrap().keys(KeyRange::whole(), 1000).unwrap().len(), 100);
    assert_eq!(scene.disk.opened(), 2);
    scene.run();
    assert_eq!(scene.disk.opened(), 1, "the old file is closed after its last reader");
    scene.check_durable();
}

#[test]
fn a_damaged_file_is_not_replaced() {
    let mut scene = Scene::new();
    let pinned = scene.shards[0].shard.view().pin_rows();
    scene.run();
    drop(pinned);
    assert!(scene.disk.damage(b"row 17 row 17 ") > 0);
    assert_eq!(scene.run(), (1, 0));
    assert_eq!(scene.run(), (1, 0), "and not copied again");
}

#[test]
fn a_disk_that_fails_at_the_swap_loses_nothing() {
    let mut scene = Scene::new();
    scene.watch.refuses_swap.store(true, Relaxed);
    assert_eq!(scene.run(), (1, 0));
    scene.check_durable();

    for skipped in 0..4 {
        let mut scene = Scene::new();
        let disk = scene.disk.clone();
        scene.at(Moment::Swapping, move || disk.fail_syncs_after(skipped, 1));
        assert_eq!(scene.run(), (1, 1));
        scene.disk.fail_syncs(0);
        scene.check_durable();
    }
}

#[test]
fn a_real_file_shrinks_under_its_readers_and_can_be_opened_again_while_they_exist() {
    let dir = tempfile::tempdir().unwrap();
    let open = || Store::open(dir.path(), options(), StoreMetrics::new()).unwrap();
    let (store, _) = open();
    let mut shards = emptied(&store);
    let (before, has_shrunk) = (store.file_bytes(), AtomicBool::new(false));
    let checkpointer = Checkpointer::start(store.clone(), Vec::new()).unwrap();
    std::thread::scope(|scope| {
        for shard in &shards {
            let (reader, rows, has_shrunk) = (shard.shard.reader(), &shard.rows, &has_shrunk);
            scope.spawn(move || {
                while !has_shrunk.load(Relaxed) {
                    check(&reader.view(), rows);
                }
            });
        }
        let until = Instant::now() + WAIT_MAX;
        while metric(&store, "flotilla_store_redb_file_bytes") * 2.0 > before as f64
            && Instant::now() < until
        {
            shards[0].check();
        }
        has_shrunk.store(true, Relaxed);
    });
    checkpointer.shutdown().unwrap();
    assert!(store.file_bytes() * 2 <= before, "{} of {before}", store.file_bytes());
    assert_eq!(metric(&store, "flotilla_store_reopens_total"), 0.0);
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1);

    store.close();
    let (again, states) = open();
    shards.iter_mut().for_each(|shard| shard.recover(&again, &states));
}
