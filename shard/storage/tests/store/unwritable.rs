//! Damage that leaves rows readable but makes all writes fail: everything that is provably intact
//! is copied into a new file that replaces the old one.

use std::sync::Arc;

use bytes::Bytes;
use flotilla_storage::store::{
    CheckpointCompletion, CheckpointWork, Checkpointed, Checkpointer, NextTurn, PageOptions,
    RowChange, Shard, ShardState, Store, StoreError, StoreMetrics, StoreOptions,
};
use flotilla_storage::{GroupId, KeyRange};
use parking_lot::Mutex;
use rand::SeedableRng;
use rand::rngs::StdRng;

use crate::store::disk::Disk;
use crate::store::flips::{self, GROUPS, KEYS};
use crate::store::support::{merge_levels, metric, open, put};

/// Maximum number of turns for a checkpoint: far more than it needs.
const TURNS_MAX: usize = 40;

#[derive(Default)]
struct Told {
    damaged: Mutex<Vec<u64>>,
}

impl CheckpointCompletion for Told {
    fn checkpointed(&self, _done: &[Checkpointed]) {}

    fn damaged(&self, groups: &[(GroupId, u64)]) {
        self.damaged.lock().extend(groups.iter().map(|(group, _)| group.0));
    }

    fn failed(&self, error: &StoreError) {
        panic!("{error}");
    }
}

/// A store whose checkpoints run turn by turn.
struct World {
    store: Store,
    told: Arc<Told>,
    work: CheckpointWork,
    shards: Vec<Shard>,
}

fn value(group: u64, row: u32) -> String {
    if row == 9 { "written last".to_owned() } else { flips::value(group, row) }
}

impl World {
    /// Writes to all shards that can be opened, and submits them to a checkpoint.
    fn new(store: Store) -> World {
        World::writing(store, |group| vec![put(flips::key(9), value(group, 9))])
    }

    /// As `new`, with the given changes of each shard.
    fn writing(store: Store, changes: impl Fn(u64) -> Vec<RowChange>) -> World {
        let told = Arc::new(Told::default());
        let (handle, work) = Checkpointer::without_thread(store.clone(), vec![told.clone()]);
        let mut shards = Vec::new();
        for group in 1..=GROUPS {
            let Some(state) = store.state(GroupId(group)) else { continue };
            let mut shard = store.open_shard(&state, KeyRange::whole());
            shard.apply(changes(group));
            handle.submit(0, vec![shard.freeze((5, 1), state.meta, 0)]);
            shards.push(shard);
        }
        World { store, told, work, shards }
    }

    /// True if the checkpoint completes.
    fn ends(&mut self) -> bool {
        (0..TURNS_MAX).any(|_| self.work.turn() == NextTurn::WhenAsked)
    }

    fn renewals(&self) -> u64 {
        metric(&self.store, "flotilla_store_renewals_total") as u64
    }

    /// The shards that were reported as damaged.
    fn damaged(&self) -> Vec<u64> {
        let mut damaged = self.told.damaged.lock().clone();
        damaged.sort_unstable();
        damaged.dedup();
        damaged
    }
}

/// Reads all rows of a shard. `Ok`: true if they can be read. `Err`: wrong data without an error.
fn read(shard: &Shard) -> Result<bool, String> {
    let group = shard.group().0;
    let view = shard.view();
    let mut is_whole = true;
    for row in 0..KEYS {
        match view.get(flips::key(row).as_bytes()) {
            Ok(Some(found)) if found.value == value(group, row) => {}
            Ok(found) => return Err(format!("row {row} of {group} is {found:?}")),
            Err(_) => is_whole = false,
        }
    }
    let (rows_max, bytes_max) = (usize::MAX, usize::MAX);
    let options = PageOptions { rows_max, bytes_max, ..PageOptions::default() };
    match view.page(&KeyRange::whole(), options) {
        Ok(page) if page.rows.len() == KEYS as usize => Ok(is_whole),
        Ok(page) => Err(format!("{group} has {} rows", page.rows.len())),
        Err(_) => Ok(false),
    }
}

fn is_whole(shard: &Shard) -> bool {
    read(shard).expect("an error, or what was written")
}

/// Reopens the store. Returns the checkpointed shards whose rows are complete, and the damaged
/// shards.
fn found_again(disk: &Disk) -> (Vec<u64>, Vec<u64>) {
    let (store, states) = open(disk).expect("it was written a moment ago");
    let is_last = states.iter().filter(|state| state.applied == (5, 1));
    let shards = is_last.map(|state| store.open_shard(state, KeyRange::whole()));
    let whole = shards.filter(is_whole).map(|shard| shard.group().0).collect();
    (whole, store.damaged().iter().map(|shard| shard.group.0).collect())
}

/// Damages redb's list of free pages: all rows can be read, and all commits fail.
fn unwritable() -> Disk {
    let disk = flips::filled();
    disk.flip(UNWRITABLE_AT, 1 << (UNWRITABLE_AT % 8));
    disk
}

/// Offset of the byte that `unwritable` flips; found by flipping every byte.
const UNWRITABLE_AT: usize = 36_920;

/// A rewritten shard is loaded in key order: a row out of order is damage of the shard, not a
/// transient disk failure.
#[test]
fn keys_out_of_order_are_damage_of_their_shard() {
    let disk = flips::filled();
    let key = flips::key(30);
    for at in 0..disk.len() - key.len() {
        if disk.bytes(at, key.len()) == key.as_bytes() {
            // Makes the key sort after all others.
            disk.flip(at, 0x10);
        }
    }
    let options = StoreOptions { scrub_file_bytes_max: 0, ..StoreOptions::default() };
    let (store, _) = Store::open_file(disk.file(), options, StoreMetrics::new()).unwrap();
    let all = |group| (0..KEYS).map(|row| put(flips::key(row), value(group, row))).collect();
    let mut world = World::writing(store, all);
    assert!(world.ends());
    assert_eq!((world.damaged(), world.renewals()), (vec![1, 2], 0));
}

/// When a shard is loaded in several transactions, its damaged pages are found one by one. That is
/// no reason to rewrite the file.
#[test]
fn damage_in_many_places_is_met_at_once() {
    let disk = flips::filled();
    for row in [12, 24, 36, 48, 59] {
        let damaged = flips::value(1, row);
        for at in 0..disk.len() - damaged.len() {
            if disk.bytes(at, damaged.len()) == damaged.as_bytes() {
                disk.flip(at, 1);
            }
        }
    }
    let options =
        StoreOptions { piece_bytes: 1 << 10, scrub_file_bytes_max: 0, ..Default::default() };
    let (store, _) = Store::open_file(disk.file(), options, StoreMetrics::new()).unwrap();
    let many = |group| (0..11).map(|row| put(flips::key(row), value(group, row))).collect();
    let mut world = World::writing(store, many);
    assert!(world.ends());
    assert_eq!((world.damaged(), world.renewals()), (vec![1], 0));
    assert!(read(&world.shards[1]).unwrap(), "the other shard is whole");
    assert!(world.shards.iter().all(|shard| shard.frozen_count() == 0));
}

#[test]
#[ignore = "slow"]
fn whatever_byte_is_damaged_checkpoints_go_on_and_sound_shards_stay_sound() {
    judge_checkpoints(&flips::filled(), 3, |disk, at| {
        disk.flip(at, 1 << (at % 8));
        open(disk).map(|(store, _)| store)
    });
}

/// A damaged row or tombstone in a level must not bring back an older row, even when levels are
/// merged.
#[test]
#[ignore = "slow"]
fn whatever_byte_of_a_level_is_damaged_no_older_row_comes_back() {
    let options =
        StoreOptions { scrub_file_bytes_max: 0, levels_max: 1, ..StoreOptions::default() };
    judge_checkpoints(&flips::filled_with_levels(), 5, |disk, at| {
        disk.flip(at, 1 << (at % 8));
        Store::open_file(disk.file(), options, StoreMetrics::new()).map(|(store, _)| store)
    });
}

/// The damage comes while the store is open, with all pages read again from the disk: pages leading
/// to the tables of several shards can be damaged after they were opened.
#[test]
#[ignore = "slow"]
fn damage_of_any_byte_while_open_leaves_sound_shards_sound() {
    let options =
        StoreOptions { cache_bytes: 0, scrub_file_bytes_max: 0, ..StoreOptions::default() };
    judge_checkpoints(&flips::filled(), 7, |disk, at| {
        let (store, states) = Store::open_file(disk.file(), options, StoreMetrics::new())?;
        for state in &states {
            store.open_shard(state, KeyRange::whole()).view().get(b"key")?;
        }
        disk.flip(at, 1 << (at % 8));
        Ok(store)
    });
}

/// Runs a checkpoint for each damaged byte, sampling one in `share` of the bytes. `open_damaged`
/// damages the byte and opens the store.
fn judge_checkpoints(
    pristine: &Disk,
    share: usize,
    open_damaged: impl Fn(&Disk, usize) -> Result<Store, StoreError>,
) {
    let (mut opened, mut renewed, mut hurt) = (0, 0, 0);
    let mut wrong = Vec::new();
    let flipped = (0..pristine.len()).filter(|at| flips::is_flipped(pristine, *at));
    // This sample covers every part of the file.
    for at in flipped.filter(|at| at.is_multiple_of(share) || *at / 4096 == UNWRITABLE_AT / 4096) {
        let disk = pristine.fork();
        let Ok(store) = open_damaged(&disk, at) else { continue };
        opened += 1;
        let mut world = World::new(store);
        if !world.ends() {
            wrong.push(format!("byte {at}: the checkpoint does not end"));
            continue;
        }
        renewed += u64::from(world.renewals() > 0);
        let mut sound = Vec::new();
        for shard in &world.shards {
            match read(shard) {
                Ok(true) => sound.push(shard.group().0),
                Ok(false) => {}
                Err(what) => wrong.push(format!("byte {at}: {what}")),
            }
        }
        hurt += u64::from(sound.len() < GROUPS as usize);
        drop(world);
        match open(&disk) {
            Ok((store, states)) => {
                let is_sound = |state: &&ShardState| sound.contains(&state.group.0);
                let found = states.iter().filter(is_sound).map(|state| {
                    (state.applied, read(&store.open_shard(state, KeyRange::whole())))
                });
                let found: Vec<_> = found.collect();
                let is_right = |found: &_| *found == ((5, 1), Ok(true));
                if found.len() < sound.len() || !found.iter().all(is_right) {
                    wrong.push(format!("byte {at}: {sound:?} were sound, and are {found:?}"));
                }
            }
            Err(error) => wrong.push(format!("byte {at}: {error}")),
        }
    }
    let counts = format!("{opened} opened, {renewed} written anew, {hurt} with damaged shards");
    println!("{counts}");
    assert!(wrong.is_empty(), "{} of {counts}: {:#?}", wrong.len(), &wrong[..wrong.len().min(20)]);
    assert!(renewed > 10 && hurt > 100, "{counts}");
}

#[test]
fn a_file_that_refuses_commits_is_rewritten_without_loss() {
    let disk = unwritable();
    let mut world = World::new(open(&disk).unwrap().0);
    assert!(world.shards.iter().all(is_whole), "it is readable");
    assert!(world.ends());
    assert_eq!((world.renewals(), world.damaged()), (1, vec![]));
    assert!(world.shards.iter().all(|shard| is_whole(shard) && shard.frozen_count() == 0));
    assert!(disk.kept().is_empty(), "nothing is in it that the new one lacks");
    // The result must be durable, as after every checkpoint.
    disk.power_off_after(0);
    drop(world);
    disk.power_cycle(&mut StdRng::seed_from_u64(1));
    assert_eq!(found_again(&disk), (vec![1, 2], vec![]));
}

#[test]
fn without_room_for_a_second_file_it_waits() {
    let disk = unwritable();
    let mut world = World::new(open(&disk).unwrap().0);
    disk.set_full(true);
    assert!(!world.ends());
    assert!(world.shards.iter().all(is_whole), "it is still readable");
    assert_eq!((world.renewals(), world.damaged()), (0, vec![]));
    disk.set_full(false);
    assert!(world.ends());
    assert_eq!((world.renewals(), world.damaged()), (1, vec![]));
    drop(world);
    assert_eq!(found_again(&disk), (vec![1, 2], vec![]));
}

/// If the key of a shard's record were damaged, the shard would seem to have no rows, and they
/// would be missing in the rewritten file.
#[test]
fn a_record_that_is_damaged_while_the_disk_takes_no_writes_hides_no_rows() {
    let numbers: Vec<u8> = (1..=GROUPS).flat_map(u64::to_le_bytes).collect();
    let places = flips::filled().find(&numbers);
    assert!(!places.is_empty());
    let check = |shards: &[Shard], at| {
        for (shard, row) in shards.iter().flat_map(|shard| (0..KEYS).map(move |row| (shard, row))) {
            let found = shard.view().get(flips::key(row).as_bytes()).unwrap();
            let found = found.unwrap_or_else(|| panic!("byte {at}: row {row} is not there"));
            assert_eq!(found.value, flips::value(shard.group().0, row));
        }
    };
    for at in places {
        let disk = flips::filled();
        let (store, states) = open(&disk).unwrap();
        let open_shard = |state| store.open_shard(state, KeyRange::whole());
        let shards: Vec<Shard> = states.iter().map(open_shard).collect();
        disk.flip(at, 4);
        disk.set_without_a_block(true);
        for _ in 0..5 {
            store.reopen().unwrap_err();
            check(&shards, at);
        }
        disk.set_without_a_block(false);
        assert!((0..20).any(|_| store.reopen().is_ok()), "byte {at}");
        check(&shards, at);
        drop((store, shards));
        assert_eq!(open(&disk).unwrap().1, states, "byte {at}");
    }
}

#[test]
fn a_bad_sector_is_damage_of_its_shard() {
    let disk = flips::filled();
    disk.make_unreadable(disk.find(flips::value(1, 17).as_bytes()));
    let mut world = World::new(open(&disk).unwrap().0);
    assert!(world.ends());
    assert_eq!(world.damaged(), [1]);
    drop(world);
    assert_eq!(found_again(&disk), (vec![2], vec![]));
}

/// All rows of a shard lie in one page, which is read when its table is opened.
#[test]
fn a_bad_sector_at_the_root_of_a_table_is_damage_of_one_shard() {
    let disk = Disk::default();
    let (store, _) = open(&disk).unwrap();
    for group in 1..=4 {
        let mut shard = store.create_shard(GroupId(group), KeyRange::whole(), Bytes::new());
        shard.apply(vec![put("key", format!("the only value of {group}"))]);
        store.checkpoint(&[shard.freeze((1, 1), Bytes::new(), 0)]).unwrap();
    }
    drop(store);
    disk.make_unreadable(disk.find(b"the only value of 2"));
    let (store, states) = open(&disk).unwrap();
    assert!(store.damaged().is_empty() && states.len() == 4);
    for group in [1, 3, 4].map(GroupId) {
        let mut shard = store.open_shard(&store.state(group).unwrap(), KeyRange::whole());
        let row = shard.view().get(b"key").unwrap().unwrap();
        assert_eq!(row.value, format!("the only value of {}", group.0));
        shard.apply(vec![put("key", "new")]);
        store.checkpoint(&[shard.freeze((2, 1), Bytes::new(), 0)]).unwrap();
    }
}

#[test]
fn a_shard_on_a_bad_sector_can_be_emptied() {
    let disk = flips::filled();
    let options = StoreOptions { scrub_file_bytes_max: 0, ..StoreOptions::default() };
    let (store, _) = Store::open_file(disk.file(), options, StoreMetrics::new()).unwrap();
    disk.make_unreadable(disk.find(flips::value(1, 17).as_bytes()));
    let mut world = World::writing(store, |_| vec![RowChange::DeleteRange(KeyRange::whole())]);
    assert!(world.ends());
    assert!(world.damaged().is_empty());
    drop(world);
    let (store, states) = open(&disk).unwrap();
    assert!(store.damaged().is_empty());
    assert!(states.iter().all(|state| state.applied == (5, 1) && state.rows == 0));
}

/// A shard on a bad sector is lost and does not affect the other shards.
#[test]
fn a_bad_sector_does_not_prevent_a_rewrite_of_the_file() {
    let disk = unwritable();
    disk.make_unreadable(disk.find(flips::value(1, 17).as_bytes()));
    let mut world = World::new(open(&disk).unwrap().0);
    assert!(world.ends());
    assert_eq!(world.renewals(), 1);
    drop(world);
    assert_eq!(found_again(&disk), (vec![2], vec![1]));
}

/// The power is lost before each operation of the disk in turn: afterwards there is the old file or
/// the new one.
#[test]
fn a_crash_during_a_rewrite_loses_nothing() {
    let mut ended = false;
    let mut operations = 0;
    while !ended {
        let disk = unwritable();
        let mut world = World::new(open(&disk).unwrap().0);
        disk.power_off_after(operations);
        ended = world.ends();
        disk.power_off_after(0);
        drop(world);
        disk.power_cycle(&mut StdRng::seed_from_u64(operations));
        let (store, states) = open(&disk).unwrap();
        assert!(store.damaged().is_empty() && states.len() as u64 == GROUPS, "{operations}");
        let mut world = World::new(store);
        assert!(world.ends() && world.shards.iter().all(is_whole), "{operations}");
        operations += 7;
    }
    assert!(operations > 100, "{operations}");
}

#[test]
fn unverifiable_shards_stay_damaged_and_the_old_file_is_kept() {
    let disk = unwritable();
    assert!(disk.damage(b"meta of 2") > 0);
    let before = disk.bytes(0, disk.len());
    let mut world = World::new(open(&disk).unwrap().0);
    assert_eq!(world.store.damaged().len(), 1);
    assert!(world.ends());
    assert_eq!(world.renewals(), 1);
    assert!(is_whole(&world.shards[0]));
    let [kept] = &disk.kept()[..] else { panic!("it is kept") };
    assert_eq!(kept.len(), before.len());
    drop(world);
    assert_eq!(found_again(&disk), (vec![1], vec![2]));
    // The shard stays damaged until its rows are imported or abandoned.
    let (store, _) = open(&disk).unwrap();
    store.abandon(GroupId(2)).unwrap();
    let shard = store.create_shard(GroupId(2), KeyRange::whole(), Bytes::new());
    assert!(shard.view().get(b"key").unwrap().is_none());
    drop((store, shard));
    assert_eq!(found_again(&disk), (vec![1], vec![]));
}

#[test]
fn a_damaged_orphaned_table_does_not_prevent_a_start() {
    let pristine = flips::filled();
    open(&pristine).unwrap().0.abandon(GroupId(1)).unwrap();
    let mut damaged = 0;
    let flipped = (0..pristine.len()).filter(|at| flips::is_flipped(&pristine, *at));
    for at in flipped.step_by(11) {
        let disk = pristine.fork();
        disk.flip(at, 1 << (at % 8));
        match open(&disk) {
            Ok((store, _)) => {
                assert!(!merge_levels(&store, 1000), "byte {at}: the sweep does not end");
                damaged += u64::from(metric(&store, "flotilla_store_damaged_pages_total") > 0.0);
            }
            // A node would replace an unreadable store file, and fetch its shards from other nodes.
            Err(StoreError::Unreadable { .. } | StoreError::Format { .. }) => {}
            Err(error) => panic!("byte {at}: {error}"),
        }
    }
    assert!(damaged > 100, "{damaged}");
}

/// redb refuses all reads after a page that cannot be read. That must happen once, not on every
/// attempt.
#[test]
fn a_table_of_no_shard_that_cannot_be_read_is_given_up() {
    let disk = flips::filled();
    let (store, _) = open(&disk).unwrap();
    store.abandon(GroupId(1)).unwrap();
    disk.make_unreadable(disk.find(flips::value(1, 17).as_bytes()));
    // A reader finds the damage, which causes a sweep after the next checkpoint.
    disk.damage(flips::value(2, 17).as_bytes());
    let other = disk.fork();
    other.make_unreadable(disk.find(flips::value(1, 17).as_bytes()));
    drop(store);
    let mut world = World::new(open(&disk).expect("it is there for group 2").0);
    assert!(world.ends());
    assert!(metric(&world.store, "flotilla_store_reopens_total") > 0.0);

    let mut world = World::new(open(&other).unwrap().0);
    assert!(world.ends());
}

/// Checkpoints drop no tables while there are damaged pages, so the orphan sweep must drop them.
#[test]
fn beside_a_damaged_page_the_file_does_not_grow_for_ever() {
    let disk = flips::filled();
    disk.damage(flips::value(2, 17).as_bytes());
    let mut world = World::writing(open(&disk).unwrap().0, |_| Vec::new());
    assert!(world.ends());
    assert!(world.shards[1].view().get(flips::key(17).as_bytes()).is_err());
    let (handle, mut work) =
        Checkpointer::without_thread(world.store.clone(), vec![world.told.clone()]);
    let mut len = 0;
    for round in 0..200 {
        let rows = (0..KEYS).map(|row| put(flips::key(row), flips::value(1, row)));
        world.shards[0].apply(rows.collect());
        handle.submit(0, vec![world.shards[0].freeze((6 + round, 1), Bytes::new(), 0)]);
        // The next checkpoint is submitted before the current checkpoint's obsolete tables are
        // dropped.
        work.turn();
        if round == 50 {
            len = disk.len();
        }
    }
    assert!(disk.len() <= len * 2, "{} after {len}", disk.len());
}

/// So many shards that their records fill a tree of pages: a damaged page could mislead a
/// checkpoint.
#[test]
#[ignore = "slow"]
fn whatever_byte_is_damaged_no_record_is_lost_or_doubled() {
    const SHARDS: u64 = 300;
    let write = |store: &Store, index| {
        let freeze = |group| {
            let mut shard = match store.state(GroupId(group)) {
                Some(state) => store.open_shard(&state, KeyRange::whole()),
                None => store.create_shard(GroupId(group), KeyRange::whole(), Bytes::new()),
            };
            shard.freeze((index, 1), format!("meta of {group}").into(), 0)
        };
        let frozen: Vec<_> = (1..=SHARDS).map(freeze).collect();
        store.checkpoint(&frozen).map(drop)
    };
    let pristine = Disk::default();
    write(&open(&pristine).unwrap().0, 1).unwrap();
    let (mut opened, mut damaged) = (0, 0);
    let flipped = (0..pristine.len()).filter(|at| flips::is_flipped(&pristine, *at));
    for at in flipped.step_by(5) {
        let disk = pristine.fork();
        disk.flip(at, 1 << (at % 8));
        let Ok((store, _)) = open(&disk) else { continue };
        opened += 1;
        let ended = (0..TURNS_MAX).any(|_| write(&store, 2).is_ok());
        assert!(ended, "byte {at}");
        drop(store);
        let (store, states) = open(&disk).unwrap();
        assert!(states.iter().all(|state| state.applied == (2, 1)), "byte {at}");
        let lost = SHARDS as usize - states.len();
        damaged += store.damaged().len();
        // If the record's key is damaged, its group is unknown.
        let is_told = lost == 0 || !store.damaged().is_empty();
        assert!(is_told && lost < 60, "byte {at}: {lost}");
    }
    println!("{opened} opened, {damaged} damaged records");
    assert!(opened > 100 && damaged > 10, "{opened} {damaged}");
}

/// The properties and shard records in the file are damaged while it is open; their copies in
/// memory are intact.
#[test]
fn facts_damaged_while_open_are_known_from_memory() {
    let disk = flips::filled();
    let mut world = World::new(open(&disk).unwrap().0);
    assert!(disk.damage(b"table_next") > 0);
    assert!(world.store.reopen().is_err());
    assert!(world.ends());
    assert_eq!((world.renewals(), world.damaged()), (1, vec![]));
    assert!(world.shards.iter().all(is_whole));
    drop(world);
    assert_eq!(found_again(&disk), (vec![1, 2], vec![]));
}

#[test]
fn a_file_that_becomes_unreadable_is_replaced_by_one_of_damaged_shards() {
    let disk = flips::filled();
    let mut world = World::new(open(&disk).unwrap().0);
    (0..disk.len()).step_by(64).for_each(|at| disk.flip(at, 0xff));
    assert!(world.store.reopen().is_err());
    assert!(world.ends());
    assert_eq!((world.renewals(), world.damaged()), (1, vec![1, 2]));
    assert!(!world.shards.iter().any(is_whole));
    for shard in &world.shards {
        // Memtables still serve reads.
        let found = shard.view().get(flips::key(9).as_bytes()).unwrap().unwrap();
        assert_eq!(found.value, value(shard.group().0, 9));
    }
    assert_eq!(disk.kept().len(), 1);
    drop(world);
    assert_eq!(found_again(&disk), (vec![], vec![1, 2]));
}
