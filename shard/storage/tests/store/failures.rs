//! Disk failures: unknown outcomes are resolved by reading the file, memtables still serve reads,
//! and damaged rows are errors, never data.

use std::sync::Arc;

use bytes::Bytes;
use flotilla_storage::store::{
    CheckpointCompletion, Checkpointed, Checkpointer, Frozen, PageOptions, RowChange, Store,
    StoreError,
};
use flotilla_storage::{GroupId, KeyRange};
use rand::SeedableRng;
use rand::rngs::StdRng;

use crate::store::disk::Disk;
use crate::store::support::{Command, GROUP, Modelled, metric, open, open_known, put};

/// A shard with two hundred rows on disk.
fn loaded(disk: &Disk) -> (Store, Modelled) {
    let (store, _) = open(disk).unwrap();
    let mut modelled = Modelled::create(&store, GROUP);
    let rows = (0..200).map(|row| put(format!("key-{row:03}"), format!("value-{row:03}")));
    modelled.apply(Command::Changes(rows.collect()));
    let frozen = modelled.freeze();
    store.checkpoint(&[frozen]).unwrap();
    (store, modelled)
}

fn change(modelled: &mut Modelled, value: &str) {
    modelled.apply(Command::Changes(vec![put("key-007", value.to_owned())]));
}

/// Whichever sync of a commit fails, a checkpoint reported as complete survives a power loss,
/// although the kernel does not repeat the writes of the failed sync.
#[test]
fn a_failed_sync_is_an_unknown_outcome_that_reopening_resolves() {
    for failing in 0..4 {
        for count in 1..3 {
            let disk = Disk::default();
            let (store, mut modelled) = loaded(&disk);
            let old_view = modelled.shard.view();
            change(&mut modelled, "changed");
            disk.fail_syncs_after(failing, count);
            let frozen = modelled.freeze();
            store.checkpoint(&[frozen]).unwrap();
            assert_eq!(modelled.shard.frozen_count(), 0);
            modelled.check();
            if failing < 2 {
                // A commit syncs twice, so only a failure of one of the first two syncs affects the
                // commit.
                assert!(metric(&store, "flotilla_store_reopens_total") >= 1.0);
                // The old view returns the old row if redb has it in its cache.
                match old_view.get(b"key-100") {
                    Ok(row) => assert_eq!(row.unwrap().value, "value-100"),
                    Err(error) => assert!(error.is_retryable(), "{error}"),
                }
            }
            // The power is lost before a clean shutdown could sync anything.
            disk.power_off_after(0);
            drop((store, old_view));
            for seed in 0..4 {
                disk.power_cycle(&mut StdRng::seed_from_u64(seed));
            }
            let (store, states) = open(&disk).unwrap();
            assert_eq!(states[0].applied, modelled.applied(), "sync {failing} failed");
            modelled.recover(&store, &states);
        }
    }
}

/// Notifications that a lane received.
#[derive(Debug, PartialEq, Eq)]
enum Told {
    Checkpointed(Vec<Checkpointed>),
    Damaged(Vec<(GroupId, u64)>),
    Unavailable(String),
    Available,
}

struct Recorder(crossbeam_channel::Sender<Told>);

impl CheckpointCompletion for Recorder {
    fn checkpointed(&self, done: &[Checkpointed]) {
        self.0.send(Told::Checkpointed(done.to_vec())).unwrap();
    }
    fn damaged(&self, groups: &[(GroupId, u64)]) {
        self.0.send(Told::Damaged(groups.to_vec())).unwrap();
    }
    fn unavailable(&self, error: &StoreError) {
        self.0.send(Told::Unavailable(error.to_string())).unwrap();
    }
    fn available(&self) {
        self.0.send(Told::Available).unwrap();
    }
    fn failed(&self, error: &StoreError) {
        panic!("{error}");
    }
}

fn checkpointer(store: &Store) -> (Checkpointer, crossbeam_channel::Receiver<Told>) {
    let (sender, told) = crossbeam_channel::unbounded();
    (Checkpointer::start(store.clone(), vec![Arc::new(Recorder(sender))]).unwrap(), told)
}

#[test]
fn a_disk_that_keeps_failing_is_reported_and_retried() {
    let disk = Disk::default();
    let (store, mut modelled) = loaded(&disk);
    let (checkpointer, told) = checkpointer(&store);

    disk.fail_syncs(1_000_000);
    change(&mut modelled, "first");
    checkpointer.handle().submit(0, vec![modelled.freeze()]);
    let Told::Unavailable(error) = told.recv().unwrap() else { panic!("it is unavailable") };
    assert!(error.contains("sync failed") || error.contains("closed"), "{error}");
    assert_eq!(modelled.shard.frozen_count(), 1);
    assert_eq!(metric(&store, "flotilla_store_unavailable"), 1.0);
    store.release_merged_memtables();
    modelled.check();
    change(&mut modelled, "second");
    checkpointer.handle().submit(0, vec![modelled.freeze()]);
    assert!(told.is_empty(), "an outage is told once");

    // After the disk recovers the checkpoint completes without any request.
    disk.fail_syncs(0);
    let (index, term) = modelled.applied();
    let mut done = Vec::new();
    while done.len() < 2 {
        if let Told::Checkpointed(more) = told.recv().unwrap() {
            done.extend(more);
        }
    }
    assert_eq!(done, [(GROUP, (index - 1, term)), (GROUP, (index, term))]);
    checkpointer.shutdown().unwrap();
    assert_eq!(told.try_iter().collect::<Vec<_>>(), [Told::Available]);
    assert_eq!(metric(&store, "flotilla_store_unavailable"), 0.0);
    assert_eq!(modelled.shard.frozen_count(), 0);
    modelled.check();
    drop(store);
    disk.power_cycle(&mut StdRng::seed_from_u64(1));
    let (store, states) = open(&disk).unwrap();
    modelled.recover(&store, &states);
}

/// A node that stops must not wait for a failed disk; the journal has everything else.
#[test]
fn a_shutdown_does_not_wait_for_a_failing_disk() {
    let disk = Disk::default();
    let (store, mut modelled) = loaded(&disk);
    let (checkpointer, told) = checkpointer(&store);
    disk.set_full(true);
    modelled.apply(Command::Changes((0..100).map(big).collect()));
    checkpointer.handle().submit(0, vec![modelled.freeze()]);
    assert!(matches!(told.recv().unwrap(), Told::Unavailable(_)));
    checkpointer.shutdown().unwrap();
    assert!(told.try_iter().all(|told| !matches!(told, Told::Checkpointed(_))));
    modelled.check();
}

/// The process continues on a full disk: reads are served, and pending writes complete once there
/// is space.
#[test]
fn a_full_disk_heals_without_a_restart() {
    let disk = Disk::default();
    let (store, mut modelled) = loaded(&disk);
    let (checkpointer, told) = checkpointer(&store);
    disk.set_full(true);
    modelled.apply(Command::Changes((0..100).map(big).collect()));
    checkpointer.handle().submit(0, vec![modelled.freeze()]);
    let Told::Unavailable(error) = told.recv().unwrap() else { panic!("it is unavailable") };
    assert!(error.to_lowercase().contains("no storage space"), "{error}");
    disk.set_full(false);
    while !matches!(told.recv().unwrap(), Told::Checkpointed(_)) {}
    assert_eq!(told.recv().unwrap(), Told::Available);
    modelled.check();
    assert_eq!(modelled.shard.frozen_count(), 0);
    checkpointer.shutdown().unwrap();
}

fn big(row: u32) -> RowChange {
    put(format!("key-{row:03}"), vec![row as u8; 100_000])
}

/// All rows are rewritten in a file that must not grow: there is space for only some shards at a
/// time.
#[test]
fn a_checkpoint_on_a_full_disk_needs_no_more_room_than_a_shard() {
    const SHARDS: u64 = 16;
    let disk = Disk::default();
    let (store, _) = open(&disk).unwrap();
    let mut shards: Vec<Modelled> =
        (1..=SHARDS).map(|group| Modelled::create(&store, GroupId(group))).collect();
    let mut overwrite = |value: u8| -> Vec<Frozen> {
        let row = |row| put(format!("key-{row:03}"), vec![value; 3000]);
        let change = |shard: &mut Modelled| {
            shard.apply(Command::Changes((0..50).map(row).collect()));
            shard.freeze()
        };
        shards.iter_mut().map(change).collect()
    };
    for frozen in overwrite(1) {
        store.checkpoint(&[frozen]).unwrap();
    }
    assert_eq!(store.reusable_bytes(), (disk.len() as u64 / 2).saturating_sub(store.live_bytes()));
    let (checkpointer, told) = checkpointer(&store);
    disk.set_full(true);
    for value in 2..5 {
        checkpointer.handle().submit(0, overwrite(value));
        let mut merged = 0;
        while merged < SHARDS as usize {
            let Told::Checkpointed(done) = told.recv().unwrap() else { panic!("it has room") };
            merged += done.len();
        }
    }
    checkpointer.shutdown().unwrap();
    shards.iter().for_each(Modelled::check);
}

/// With enough space, a shard of which a quarter changes is rewritten into a new table.
#[test]
fn a_shard_is_updated_in_place_where_there_is_no_room_for_another() {
    let disk = Disk::default();
    let (store, _) = open(&disk).unwrap();
    let mut shard = Modelled::create(&store, GROUP);
    let row = |row, value| put(format!("key-{row:03}"), vec![value; 3000]);
    shard.apply(Command::Changes((0..800).map(|number| row(number, 1)).collect()));
    store.checkpoint(&[shard.freeze()]).unwrap();
    disk.set_full(true);
    for value in 2..6 {
        let changed = (0..800).filter(|number| number % 4 == u32::from(value) % 4);
        shard.apply(Command::Changes(changed.map(|number| row(number, value)).collect()));
        store.checkpoint(&[shard.freeze()]).unwrap();
    }
    shard.check();
}

#[test]
fn a_full_disk_fails_the_checkpoint_and_space_heals_it() {
    let disk = Disk::default();
    let (store, mut modelled) = loaded(&disk);
    disk.set_full(true);
    modelled.apply(Command::Changes((0..100).map(big).collect()));
    let frozen = [modelled.freeze()];
    let error = store.checkpoint(&frozen).unwrap_err();
    assert!(error.is_disk_full(), "{error}");
    assert!(error.to_string().to_lowercase().contains("no storage space"), "{error}");
    modelled.check();
    disk.set_full(false);
    store.checkpoint(&frozen).unwrap();
    modelled.check();
}

/// The checkpointer retries, and reopens the file after each failure. Reads from redb succeed
/// throughout.
#[test]
fn rows_on_disk_are_read_while_it_is_full_or_fails() {
    let faults: [fn(&Disk, bool); 3] = [
        |disk, begins| disk.set_full(begins),
        |disk, begins| disk.set_without_a_block(begins),
        |disk, begins| disk.fail_syncs(if begins { u32::MAX } else { 0 }),
    ];
    for fault in faults {
        let disk = Disk::default();
        let (store, mut modelled) = loaded(&disk);
        store.release_merged_memtables();
        let (checkpointer, told) = checkpointer(&store);
        let before = modelled.shard.view();
        fault(&disk, true);
        modelled.apply(Command::Changes((0..100).map(big).collect()));
        checkpointer.handle().submit(0, vec![modelled.freeze()]);
        let mut reads = 0;
        while metric(&store, "flotilla_store_reopens_total") < 8.0 {
            let key = format!("key-{:03}", 100 + reads % 100);
            for view in [&before, &modelled.shard.view()] {
                let row = view.get(key.as_bytes()).unwrap().unwrap();
                assert_eq!(row.value, key.replace("key", "value"));
            }
            reads += 1;
        }
        assert!(reads > 20, "{reads} reads");
        modelled.check();
        fault(&disk, false);
        while !matches!(told.recv().unwrap(), Told::Checkpointed(_)) {}
        modelled.check();
        checkpointer.shutdown().unwrap();
    }
}

/// On a full copy-on-write disk the file cannot even be opened for writing, and that error does not
/// name the cause. The checkpoint must report a full disk, so that its caller continues to serve
/// reads.
#[test]
fn a_disk_without_a_free_block_is_reported_as_full() {
    let disk = Disk::default();
    let (store, mut modelled) = loaded(&disk);
    disk.set_without_a_block(true);
    store.release_merged_memtables();
    modelled.apply(Command::Changes((0..100).map(big).collect()));
    let frozen = [modelled.freeze()];
    let error = store.checkpoint(&frozen).unwrap_err();
    assert!(error.is_disk_full(), "{error}");
    modelled.check();
    disk.set_without_a_block(false);
    store.checkpoint(&frozen).unwrap();
    modelled.check();
}

/// Remaining readers keep redb's database alive, and with it the lock on the file.
#[test]
fn a_panic_while_the_file_is_closed_leaves_no_lock_behind() {
    let disk = Disk::default();
    let (store, modelled) = loaded(&disk);
    store.release_merged_memtables();
    let before = modelled.shard.view();
    assert_eq!(disk.opened(), 1);
    disk.panic_in_sync();
    store.reopen().unwrap();
    assert_eq!(disk.opened(), 1, "the one before is closed");
    match before.get(b"key-100") {
        Ok(row) => assert_eq!(row.unwrap().value, "value-100", "from redb's cache"),
        Err(error) => assert!(error.is_retryable(), "{error}"),
    }
    modelled.check();
}

/// A node must be able to start on a completely full disk, because only its own deletions can free
/// space.
#[test]
fn a_store_opens_on_a_disk_without_a_block_left() {
    let disk = Disk::default();
    let (store, mut modelled) = loaded(&disk);
    drop(store);
    disk.set_without_a_block(true);
    let (store, states) = open_known(&disk).unwrap();
    modelled.recover(&store, &states);
    change(&mut modelled, "changed");
    let frozen = [modelled.freeze()];
    assert!(store.checkpoint(&frozen).unwrap_err().is_disk_full());
    disk.set_without_a_block(false);
    store.checkpoint(&frozen).unwrap();
    drop((store, frozen));
    let (store, states) = open_known(&disk).unwrap();
    assert_eq!(states[0].applied, modelled.applied());
    modelled.recover(&store, &states);

    let new = Disk::default();
    new.set_without_a_block(true);
    assert!(open(&new).err().unwrap().is_disk_full(), "there is nothing to read");
}

/// The journal is compacted up to the applied index read on opening. A restarted process still sees
/// the system's page cache, which contains data that a failed sync has not written.
#[test]
fn the_applied_index_read_on_opening_survives_a_power_loss() {
    let disks: [fn(&Disk, bool); 3] = [|_, _| {}, Disk::set_full, Disk::set_without_a_block];
    for (set_full, failing) in disks.iter().flat_map(|set_full| (0..3).map(move |n| (set_full, n)))
    {
        let disk = Disk::default();
        let (store, mut modelled) = loaded(&disk);
        change(&mut modelled, "changed");
        disk.fail_syncs_after(failing, u32::MAX);
        store.checkpoint(&[modelled.freeze()]).unwrap_err();
        drop(store);
        disk.fail_syncs(0);
        set_full(&disk, true);
        let (store, said) = open_known(&disk).unwrap();
        modelled.recover(&store, &said);
        disk.power_off_after(0);
        drop(store);
        disk.power_cycle(&mut StdRng::seed_from_u64(1));
        set_full(&disk, false);
        let (_, found) = open_known(&disk).unwrap();
        assert!(found[0].applied >= said[0].applied, "sync {failing}: {found:?}, not {said:?}");
    }
}

#[test]
fn a_damaged_row_is_an_error_that_names_it_and_nothing_else_is_harmed() {
    let disk = Disk::default();
    let (store, mut modelled) = loaded(&disk);
    let table = {
        let elsewhere = open(&Disk::default()).unwrap().0;
        modelled.shard = elsewhere.create_shard(GROUP, KeyRange::whole(), Bytes::new());
        drop(store);
        let (_, states) = open(&disk).unwrap();
        states[0].extents[0].table.name()
    };
    assert!(disk.damage(b"value-042") > 0);

    let (store, states) = open(&disk).unwrap();
    modelled.shard = store.open_shard(&states[0], KeyRange::whole());
    let view = modelled.shard.view();
    let check_error = |error: StoreError| match error {
        StoreError::Corrupt { group, table: found, .. } => {
            assert_eq!((group, &found), (GROUP, &table));
        }
        other => panic!("{other}"),
    };
    check_error(view.get(b"key-042").unwrap_err());
    assert_eq!(view.get(b"key-041").unwrap().unwrap().value, "value-041");
    for reverse in [false, true] {
        for keys_only in [false, true] {
            let options = PageOptions { reverse, keys_only, ..PageOptions::default() };
            check_error(view.page(&KeyRange::whole(), options).unwrap_err());
        }
    }
    let before = |end| view.page(&KeyRange::new("", Some(end)), PageOptions::default());
    assert_eq!(before("key-041".into()).unwrap().rows.len(), 41);
    // The damaged row's key may be wrong as well, so the row may belong to this range.
    check_error(before("key-042".into()).unwrap_err());
    assert!(metric(&store, "flotilla_store_corruptions_total") >= 5.0);

    // A rewrite of the whole table copies the damaged row as it is; it does not get a valid
    // checksum.
    let others = (43..200).map(|row| put(format!("key-{row:03}"), "new"));
    modelled.shard.apply(others.collect());
    store.checkpoint(&[modelled.shard.freeze((9, 9), Bytes::new(), 0)]).unwrap();
    match modelled.shard.view().get(b"key-042").unwrap_err() {
        StoreError::Corrupt { table: found, .. } => assert_ne!(found, table, "it was rewritten"),
        other => panic!("{other}"),
    }
    // A new value replaces the damaged row; until its checkpoint, scans still read the damaged row.
    modelled.shard.apply(vec![put("key-042", "healed")]);
    assert_eq!(modelled.shard.view().get(b"key-042").unwrap().unwrap().value, "healed");
    assert!(modelled.shard.view().count(&KeyRange::whole()).is_err());
    store.checkpoint(&[modelled.shard.freeze((10, 9), Bytes::new(), 0)]).unwrap();
    assert_eq!(modelled.shard.view().count(&KeyRange::whole()).unwrap(), 200);
}

#[test]
fn a_damaged_record_costs_its_shard_alone() {
    let disk = Disk::default();
    let (store, _) = open(&disk).unwrap();
    let mut frozen = Vec::new();
    for group in 1..=3 {
        let mut modelled = Modelled::create(&store, GroupId(group));
        modelled.apply(Command::Changes(vec![put("key", "value")]));
        frozen.push(modelled.shard.freeze((1, 1), format!("meta of {group}").into(), 0));
    }
    store.checkpoint(&frozen).unwrap();
    drop((store, frozen));
    assert!(disk.damage(b"meta of 2") > 0);

    let (store, states) = open(&disk).unwrap();
    assert_eq!(states.iter().map(|state| state.group.0).collect::<Vec<_>>(), [1, 3]);
    let [damaged] = store.damaged() else { panic!("one shard is damaged") };
    assert_eq!(damaged.group.0, 2);
    assert!(matches!(damaged.error, StoreError::Corrupt { .. }));
    // Records are not derived from damaged pages: the file is rewritten.
    let reopened: Vec<bool> = (0..3).map(|_| store.reopen().is_ok()).collect();
    assert_eq!(reopened, [false, false, true]);
    for state in &states {
        let shard = store.open_shard(state, KeyRange::whole());
        assert_eq!(shard.view().get(b"key").unwrap().unwrap().value, "value");
    }
    drop(store);
    let (store, states) = open(&disk).unwrap();
    assert_eq!((states.len(), store.damaged().len()), (2, 1), "and it is so for good");
}
