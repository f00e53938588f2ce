//! Online compaction: a file of mostly deleted rows shrinks while the store is in use, in steps
//! between which other work continues.

use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, mpsc};
use std::time::{Duration, Instant};

use flotilla_storage::store::{
    CheckpointCompletion, CheckpointHandle, CheckpointWork, Checkpointed, Checkpointer, NextTurn,
    PageOptions, RowChange, Space, Store, StoreError, StoreFile, StoreMetrics, StoreOptions,
};
use flotilla_storage::{GroupId, KeyRange};
use flotilla_testkit::{DEADLINE, eventually};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use redb::StorageBackend;

use crate::store::disk::Disk;
use crate::store::import::end;
use crate::store::support::{
    Command, Modelled, PIECE_BYTES, check, check_scan, delete, metric, put,
};

const RESERVE_BYTES: u64 = 1 << 20;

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

fn key(row: u32) -> String {
    format!("{row:04}")
}

/// Three shards that have lost most of their rows. Without levels, small checkpoints change their tables in place.
fn emptied(store: &Store, uses_levels: bool) -> Vec<Modelled> {
    let mut shards: Vec<_> = (1..=3).map(|group| Modelled::create(store, GroupId(group))).collect();
    shards.iter_mut().for_each(|shard| shard.uses_levels = uses_levels);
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
    /// Between two steps of a copy.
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
        if self.0.sibling_len().is_some() {
            self.1.reach(Moment::Copying);
        }
        let free = u64::MAX - self.1.taken_by_others.load(Relaxed);
        Some(Space { free, ..self.0.space()? })
    }

    fn create_sibling(&self) -> io::Result<Box<dyn StorageBackend>> {
        self.1.copies.fetch_add(1, Relaxed);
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
        Scene::with(true)
    }

    fn without_levels() -> Scene {
        Scene::with(false)
    }

    fn with(uses_levels: bool) -> Scene {
        let (disk, watch) = (Disk::default(), Arc::<Watch>::default());
        let file = Box::new(Watched(disk.clone(), watch.clone()));
        let (store, _) = Store::open_file(file, options(), StoreMetrics::new()).unwrap();
        // Reset the counters: creating the file does not count as a compaction.
        [&watch.copies, &watch.swaps].iter().for_each(|count| count.store(0, Relaxed));
        let shards = emptied(&store, uses_levels);
        let (handle, work) = Checkpointer::without_thread(store.clone(), vec![Arc::new(Lane)]);
        Scene { disk, watch, store, shards, handle, work }
    }

    fn at(&self, moment: Moment, action: impl FnOnce() + Send + 'static) {
        *self.watch.action.lock().unwrap() = Some((moment, Box::new(action)));
    }

    /// Runs all pending work. Returns how many copies were begun so far, and how many replaced the
    /// file.
    fn run(&mut self) -> (u64, u64) {
        assert!((0..1000).any(|_| self.work.turn() == NextTurn::WhenAsked), "the work ends");
        assert_eq!(self.disk.sibling_len(), None, "no copy is left");
        (self.watch.copies.load(Relaxed), self.watch.swaps.load(Relaxed))
    }

    /// Works until a copy has begun and has made `steps` further steps.
    fn copy(&mut self, steps: usize) {
        while self.disk.sibling().is_none() {
            assert_eq!(self.work.turn(), NextTurn::Now);
        }
        (0..steps).for_each(|_| assert_eq!(self.work.turn(), NextTurn::Now));
        assert!(self.disk.sibling().is_some(), "the copy is incomplete");
    }

    /// Submits a command as a lane does; the next turn makes its checkpoint.
    fn submit(&mut self, shard: usize, command: Command) {
        self.shards[shard].apply(command);
        self.handle.submit(0, vec![self.shards[shard].freeze()]);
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
fn a_file_without_any_rows_shrinks() {
    let mut scene = Scene::new();
    (0..3).for_each(|shard| scene.submit(shard, Command::Clear));
    assert_eq!(scene.run(), (1, 1));
    assert_eq!(scene.store.live_bytes(), 0);
    scene.check_durable();
}

#[test]
fn checkpoints_between_all_steps_neither_wait_for_the_copy_nor_are_missing_in_it() {
    let mut scene = Scene::without_levels();
    scene.copy(0);
    let mut rounds = 0;
    while scene.watch.swaps.load(Relaxed) == 0 {
        rounds += 1;
        assert!(rounds < 40, "the copy catches up");
        let changes = vec![put(key(rounds), "changed"), delete(key(99 - rounds))];
        (0..3).for_each(|shard| scene.submit(shard, Command::Changes(changes.clone())));
        scene.work.turn();
        let applied = |shard: &Modelled| scene.store.state(shard.group).unwrap().applied;
        assert!(scene.shards.iter().all(|shard| applied(shard) == shard.applied()));
        scene.work.turn();
    }
    assert!(rounds > 2, "{rounds}");
    assert_eq!(scene.run(), (1, 1));
    scene.check_durable();
}

/// Changes more keys than the copy can track within its memory limit.
#[test]
fn a_table_with_many_changes_in_place_is_copied_again() {
    let mut scene = Scene::without_levels();
    scene.copy(3);
    for round in 0..8 {
        let long = |row: u32| format!("{}{}", key(round * 10 + row), "-".repeat(2000));
        let changes = (0..5).map(|row| delete(long(row))).chain([put(key(round), "changed")]);
        scene.submit(1, Command::Changes(changes.collect()));
        scene.work.turn();
    }
    assert_eq!(scene.run(), (1, 1));
    scene.check_durable();
}

/// Random changes that cause in-place updates, new tables, new levels and their merges.
fn random_changes(rng: &mut StdRng) -> Command {
    let count = if rng.random_range(0..8) == 0 { 40 } else { rng.random_range(1..6) };
    let change = |_| {
        let row = rng.random_range(0..120);
        match rng.random_range(0..12) {
            0..9 => put(key(row), vec![rng.random::<u8>(); rng.random_range(0..2000)]),
            9..11 => delete(key(row)),
            _ => RowChange::DeleteRange(KeyRange::new(key(row), Some(key(row + 4).into()))),
        }
    };
    Command::Changes((0..count).map(change).collect())
}

/// A copy that missed a change would not match the totals, and would not be used.
#[test]
fn a_copy_follows_random_changes() {
    for seed in 0..18 {
        let (mut scene, mut rng) = (Scene::with(seed % 3 == 0), StdRng::seed_from_u64(seed));
        scene.copy(rng.random_range(0..4));
        for round in 0..12 {
            if seed % 3 == 1 && round == 3 {
                scene.shards.iter_mut().for_each(|shard| shard.uses_levels = true);
            }
            scene.submit(rng.random_range(0..3), random_changes(&mut rng));
            (0..rng.random_range(1..4)).for_each(|_| _ = scene.work.turn());
        }
        assert!(scene.run().1 > 0, "seed {seed}");
        scene.check_durable();
    }
}

#[test]
#[ignore = "slow"]
fn a_power_loss_at_any_operation_of_a_copy_between_checkpoints_loses_none_of_them() {
    let mut rng = StdRng::seed_from_u64(3);
    let Scene { disk: before, shards: mut models, .. } = Scene::without_levels();
    let open = |disk: &Disk| Store::open_file(disk.file(), options(), StoreMetrics::new()).unwrap();
    let (model, changed) = (&mut models[1], |round: u32| vec![put(key(round), "changed")]);
    let first = model.applied().0;
    (0..4).for_each(|round| model.apply(Command::Changes(changed(round))));
    for operations in 0.. {
        let disk = before.fork();
        let (store, states) = open(&disk);
        let mut shard = store.open_shard(&states[1], KeyRange::whole());
        let (_, mut work) = Checkpointer::without_thread(store.clone(), Vec::new());
        while disk.sibling().is_none() {
            assert_eq!(work.turn(), NextTurn::Now);
        }
        disk.power_off_after(operations);
        let mut certain = first;
        for (round, index) in (0..4).zip(first + 1..) {
            shard.apply(changed(round));
            let frozen = shard.freeze((index, 1), format!("meta {index}").into(), 0);
            if store.checkpoint(&[frozen]).is_err() {
                break;
            }
            certain = index;
            (0..3).for_each(|_| _ = work.turn());
        }
        if disk.has_power() {
            assert!(disk.len() * 2 < before.len() && operations > 100, "it was compacted");
            return;
        }
        drop((shard, work, store));
        disk.power_cycle(&mut rng);
        let (store, states) = open(&disk);
        let index = states[1].applied.0;
        assert!((certain..=certain + 1).contains(&index), "cut after {operations}");
        for (state, model) in states.iter().zip(&models) {
            let view = store.open_shard(state, KeyRange::whole()).view();
            let rows = &model.history[state.applied.0 as usize];
            check_scan(&view, &KeyRange::whole(), PageOptions::default(), rows);
        }
        assert_eq!((states.len(), metric(&store, "flotilla_store_damaged_pages_total")), (3, 0.0));
    }
}

#[test]
fn a_copy_of_rows_that_are_deleted_meanwhile_begins_again() {
    let mut scene = Scene::new();
    scene.copy(3);
    (0..3).for_each(|shard| scene.submit(shard, Command::Clear));
    scene.run();
    assert_eq!(scene.run(), (2, 1));
    scene.check_durable();
}

#[test]
fn a_copy_that_cannot_follow_the_writes_is_given_up() {
    let mut scene = Scene::without_levels();
    scene.copy(0);
    let is_given_up = (0..100).any(|round| {
        let rows = || (0..100).map(|row| put(key(row), vec![round; 900])).collect();
        (1..3).for_each(|shard| scene.submit(shard, Command::Changes(rows())));
        (0..2).for_each(|_| _ = scene.work.turn());
        scene.watch.copies.load(Relaxed) == 2
    });
    assert!(is_given_up && scene.watch.swaps.load(Relaxed) == 0);
    assert_eq!(scene.run(), (2, 1));
    scene.check_durable();
}

#[test]
fn a_copy_that_cannot_be_written_is_removed_and_the_store_goes_on() {
    let faults: [fn(&Disk); 2] = [|disk| disk.set_without_a_block(true), |disk| disk.fail_syncs(1)];
    for (fault, steps) in faults.into_iter().flat_map(|fault| (0..4).map(move |at| (fault, at))) {
        let mut scene = Scene::new();
        scene.copy(steps);
        fault(&scene.disk.sibling().unwrap());
        assert_eq!(scene.run(), (1, 0));
        assert_eq!(metric(&scene.store, "flotilla_store_reopens_total"), 0.0);
        assert_eq!(scene.run(), (2, 1));
        scene.check_durable();
    }
}

#[test]
fn a_checkpoint_that_finds_the_disk_full_takes_the_space_of_the_copy() {
    let mut scene = Scene::new();
    scene.copy(2);
    scene.disk.set_without_a_block(true);
    scene.shards[1].apply(Command::Changes(vec![put("written", "meanwhile")]));
    let frozen = [scene.shards[1].freeze()];
    assert!(scene.store.checkpoint(&frozen).unwrap_err().is_disk_full());
    assert_eq!(scene.disk.sibling_len(), None);
    scene.disk.set_without_a_block(false);
    scene.store.checkpoint(&frozen).unwrap();
    assert_eq!(scene.run(), (2, 1));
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
    copying.recv_timeout(DEADLINE).unwrap();
    checkpointer.begin_shutdown();
    asked.send(()).unwrap();
    checkpointer.shutdown().unwrap();
    assert_eq!(scene.watch.swaps.load(Relaxed), 0);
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

    scene.copy(1);
    let pinned = scene.shards[0].shard.view().pin_rows();
    (0..20).for_each(|_| assert_eq!(scene.work.turn(), NextTurn::WhenAsked));
    drop(pinned);
    assert_eq!(scene.run(), (1, 1), "the same copy goes on");
    scene.check_durable();
}

#[test]
fn rows_that_an_import_brings_during_a_copy_are_in_it() {
    let mut scene = Scene::new();
    scene.copy(3);
    let mut export = scene.store.export(GroupId(2)).unwrap().unwrap();
    let import = scene.handle.import(GroupId(9), KeyRange::whole());
    while let Some(chunk) = export.next(20_000).unwrap() {
        import.write(chunk, Box::new(|written| written.unwrap()));
    }
    import.verify(end(&export), Box::new(|verified| verified.unwrap()));
    drop(export);
    (0..40).for_each(|_| _ = scene.work.turn());
    assert_eq!(scene.watch.swaps.load(Relaxed), 0, "no record refers to its table yet");
    import.swap(Box::new(|swapped| drop(swapped.unwrap())));
    assert_eq!(scene.run(), (1, 1));
    let imported = scene.store.state(GroupId(9)).unwrap();
    check(&scene.store.open_shard(&imported, KeyRange::whole()).view(), &scene.shards[1].rows);
}

#[test]
fn a_large_copy_never_takes_the_reserve_of_the_disk() {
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
fn a_lasting_view_does_not_postpone_it_and_keeps_its_rows() {
    let mut scene = Scene::new();
    let (lasting, rows) = (scene.shards[1].shard.view().lasting(), scene.shards[1].rows.clone());
    scene.shards[1].apply(Command::Changes(vec![delete("0001")]));
    assert_eq!(scene.run(), (1, 1));
    scene.shards[1].apply(Command::Clear);
    scene.store.checkpoint(&[scene.shards[1].freeze()]).unwrap();
    scene.run();
    check(&lasting, &rows);
    assert_eq!(lasting.retained_version(), None, "it keeps no rows that were written later");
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
    let mut shards = emptied(&store, true);
    let (before, has_shrunk) = (store.file_bytes(), AtomicBool::new(false));
    let checkpointer = Checkpointer::start(store.clone(), Vec::new()).unwrap();
    let until = Instant::now() + DEADLINE;
    std::thread::scope(|scope| {
        for shard in &shards {
            let (reader, rows, has_shrunk) = (shard.shard.reader(), &shard.rows, &has_shrunk);
            scope.spawn(move || {
                while !has_shrunk.load(Relaxed) && Instant::now() < until {
                    check(&reader.view(), rows);
                }
            });
        }
        eventually("the file has half of its size", || {
            shards[0].check();
            metric(&store, "flotilla_store_redb_file_bytes") * 2.0 <= before as f64
        });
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

/// Checkpoint requests arrive at intervals shorter than the delay before a compaction.
#[test]
fn a_real_file_shrinks_although_checkpoints_never_cease() {
    let dir = tempfile::tempdir().unwrap();
    let (store, _) = Store::open(dir.path(), options(), StoreMetrics::new()).unwrap();
    let (mut shards, before) = (emptied(&store, false), store.file_bytes());
    let checkpointer = Checkpointer::start(store.clone(), vec![Arc::new(Lane)]).unwrap();
    let until = Instant::now() + DEADLINE;
    while store.file_bytes() * 2 > before {
        assert!(Instant::now() < until, "{} of {before}", store.file_bytes());
        let shard = &mut shards[1];
        shard.apply(Command::Changes(vec![put(key(0), shard.log.len().to_string())]));
        checkpointer.handle().submit(0, vec![shard.freeze()]);
        eventually("the checkpoint is made", || {
            shard.check();
            store.state(shard.group).unwrap().applied == shard.applied()
        });
        shard.check();
    }
    checkpointer.shutdown().unwrap();
    shards.iter().for_each(Modelled::check);
}

/// Row changes during a compaction make the copy read its own damaged pages again.
#[test]
fn damage_of_the_copy_ends_only_the_copy() {
    const PAGE_BYTES: usize = 4096;
    for damaged in [0, 2, 3, 5, 9, 25] {
        let mut scene = Scene::without_levels();
        scene.copy(3);
        let copy = scene.disk.sibling().unwrap();
        // The first byte of a B-tree page is its kind.
        let pages = (0..copy.len()).step_by(PAGE_BYTES).skip(2);
        for page in pages.filter(|page| matches!(copy.bytes(*page, 1)[..], [1 | 2])) {
            copy.flip(page + damaged, 0xff);
        }
        for shard in 0..3 {
            let changes = (0..10).map(|row| put(key(row * 10), "changed")).collect();
            scene.submit(shard, Command::Changes(changes));
        }
        assert_eq!(scene.run(), (1, 0), "byte {damaged}");
        assert_eq!(scene.run(), (2, 1), "byte {damaged}");
        scene.check_durable();
    }
}

#[test]
fn rows_of_a_shard_that_is_removed_and_created_again_during_a_copy_do_not_return() {
    for (shard, steps) in (0..3).flat_map(|shard| (0..4).map(move |steps| (shard, steps))) {
        let mut scene = Scene::with(steps % 2 == 0);
        scene.copy(steps);
        let group = scene.shards[shard].group;
        scene.handle.remove(0, group);
        scene.work.turn();
        scene.shards[shard] = Modelled::create(&scene.store, group);
        scene.submit(shard, Command::Changes(vec![put(key(50), "again")]));
        assert_eq!(scene.run(), (1, 1));
        scene.check_durable();
    }
}

/// A failed checkpoint makes the thread reopen the file, which ends the copy while its next step is due.
#[test]
fn a_copy_that_ends_between_two_steps_is_not_begun_again_at_once() {
    let mut scene = Scene::without_levels();
    let (reached, copying) = mpsc::channel();
    let checkpointer = Checkpointer::start(scene.store.clone(), vec![Arc::new(Lane)]).unwrap();
    scene.shards[1].apply(Command::Changes(vec![put(key(0), "changed")]));
    let (handle, frozen) = (checkpointer.handle().clone(), scene.shards[1].freeze());
    let disk = scene.disk.clone();
    scene.at(Moment::Copying, move || {
        disk.fail_syncs(1);
        handle.submit(0, vec![frozen]);
        reached.send(Instant::now()).unwrap();
    });
    let failed_at = copying.recv_timeout(DEADLINE).unwrap();
    let (reached, copying) = mpsc::channel();
    scene.at(Moment::Swapping, move || reached.send(Instant::now()).unwrap());
    let pause = copying.recv_timeout(DEADLINE).unwrap() - failed_at;
    checkpointer.shutdown().unwrap();
    assert_eq!(scene.watch.copies.load(Relaxed), 2);
    assert!(pause >= Duration::from_secs(2), "{pause:?}");
    scene.check_durable();
}
