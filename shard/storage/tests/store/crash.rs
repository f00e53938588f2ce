//! Power losses at random moments: afterwards the disk holds exactly one checkpoint.

use bytes::Bytes;
use flotilla_storage::store::{
    RowChange, ShardState, Store, StoreError, StoreMetrics, StoreOptions,
};
use flotilla_storage::{GroupId, KeyRange};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::store::disk::Disk;
use crate::store::support::{
    Command, Modelled, delete, merge_levels, metric, open, open_known, put,
};

fn random_command(rng: &mut StdRng) -> Command {
    if rng.random_range(0..60) == 0 {
        return Command::Clear;
    }
    let key = |rng: &mut StdRng| Bytes::from(format!("key-{:03}", rng.random_range(0..150)));
    let changes = (0..rng.random_range(1..12))
        .map(|_| match rng.random_range(0..12) {
            0..9 => {
                let value = vec![rng.random::<u8>(); rng.random_range(0..600)];
                put(key(rng), value)
            }
            9..11 => delete(key(rng)),
            _ => {
                let (a, b) = (key(rng), key(rng));
                RowChange::DeleteRange(KeyRange::new(a.clone().min(b.clone()), Some(a.max(b))))
            }
        })
        .collect();
    Command::Changes(changes)
}

/// Several power cycles of one disk, each at a random moment of the work.
fn live(seed: u64, uses_levels: bool) {
    let mut rng = StdRng::seed_from_u64(seed);
    let disk = Disk::default();
    let (mut store, _) = open(&disk).unwrap();
    let mut shards: Vec<_> =
        (1..=3).map(|group| Modelled::create(&store, GroupId(group))).collect();
    shards.iter_mut().for_each(|shard| shard.uses_levels = uses_levels);
    // The checkpoint that is certainly on disk: one log length per shard.
    let mut certain: Vec<u64> = vec![0; shards.len()];

    for _ in 0..6 {
        disk.power_off_after(rng.random_range(0..400));
        let mut frozen = Vec::new();
        let mut attempted = certain.clone();
        loop {
            for shard in &mut shards {
                for _ in 0..rng.random_range(0..8) {
                    shard.apply(random_command(&mut rng));
                }
            }
            for (shard, attempted) in shards.iter_mut().zip(&mut attempted) {
                if rng.random_range(0..4) > 0 {
                    frozen.push(shard.freeze());
                    *attempted = shard.applied().0;
                }
            }
            match store.checkpoint(&frozen) {
                Ok(_) => certain.clone_from(&attempted),
                Err(_) => break,
            }
            frozen.clear();
            if rng.random_range(0..3) == 0 {
                merge_levels(&store, rng.random_range(0..20));
            }
        }

        // Simulate a restart: only the disk and the logs are left.
        let elsewhere = open(&Disk::default()).unwrap().0;
        for shard in &mut shards {
            shard.shard = elsewhere.create_shard(shard.group, KeyRange::whole(), Bytes::new());
        }
        drop(frozen);
        drop(std::mem::replace(&mut store, elsewhere));
        disk.power_cycle(&mut rng);
        let (reopened, states) = open(&disk).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
        store = reopened;

        // Either all shards are at the last completed checkpoint, or all are at the checkpoint that
        // was in progress.
        let found: Vec<u64> = shards
            .iter()
            .map(|shard| states.iter().find(|state| state.group == shard.group))
            .map(|state| state.map_or(0, |state| state.applied.0))
            .collect();
        assert!(found == certain || found == attempted, "seed {seed}: {found:?}, {certain:?}");
        certain = found;
        for shard in &mut shards {
            shard.recover(&store, &states);
        }
        assert!(store.damaged().is_empty());
        let damaged_pages = metric(&store, "flotilla_store_damaged_pages_total");
        assert_eq!(damaged_pages, 0.0, "seed {seed}: sums are as old as their pages");
    }
}

#[test]
fn after_a_power_loss_applied_index_and_rows_agree() {
    for seed in 0..90 {
        live(seed, seed % 3 > 0);
    }
}

/// Cuts the power after each operation of an opening, and checks the disk after the power is back.
fn cut_at_every_operation(before: &Disk, open: Opening, check: impl Fn(&Disk, u64)) {
    let mut rng = StdRng::seed_from_u64(7);
    for operations in 0.. {
        // Each time, a different part of the unsynced data survives.
        for _ in 0..8 {
            let disk = before.fork();
            disk.power_off_after(operations);
            let opened = open(&disk).map(drop);
            if disk.has_power() {
                opened.unwrap();
                assert!(operations > 10, "a start asks more of the disk");
                return;
            }
            disk.power_cycle(&mut rng);
            check(&disk, operations);
        }
    }
}

type Opening = fn(&Disk) -> Result<(Store, Vec<ShardState>), StoreError>;

/// An incomplete file would count as a damaged store, although it never had any content.
#[test]
fn a_first_start_that_is_cut_short_leaves_no_store_or_an_empty_one() {
    cut_at_every_operation(&Disk::default(), open, |disk, operations| {
        let (store, states) =
            open(disk).unwrap_or_else(|error| panic!("cut after {operations}: {error}"));
        assert!(states.is_empty() && store.damaged().is_empty(), "cut after {operations}");
    });
}

#[test]
fn a_start_that_is_cut_short_overwrites_no_store() {
    let disk = Disk::default();
    let (store, _) = open(&disk).unwrap();
    let mut shard = Modelled::create(&store, GroupId(1));
    shard.apply(Command::Changes(vec![put("key", "value")]));
    store.checkpoint(&[shard.freeze()]).unwrap();
    drop((store, shard));
    for opening in [open as Opening, open_known] {
        cut_at_every_operation(&disk, opening, |disk, operations| {
            let (store, states) = open_known(disk).unwrap();
            let shard = store.open_shard(&states[0], KeyRange::whole());
            let row = shard.view().get(b"key").unwrap().expect("it was there");
            assert_eq!(row.value, "value", "cut after {operations}");
        });
        // An unreadable file does not count as a missing file.
        let unreadable = disk.fork();
        unreadable.flip(4096, 1);
        let bytes = unreadable.bytes(0, unreadable.len());
        assert!(matches!(opening(&unreadable), Err(StoreError::Unreadable { .. })));
        assert!(unreadable.bytes(0, unreadable.len()) == bytes, "it was written to");
    }
    let missing = Disk::default();
    assert!(matches!(open_known(&missing), Err(StoreError::Unreadable { .. })));
    assert_eq!(missing.len(), 0, "nothing takes its place before somebody was asked");
}

/// A compaction is interrupted: the file is complete afterwards, no page seems damaged, and no copy
/// is left.
#[test]
#[ignore = "slow"]
fn a_compaction_that_is_cut_short_leaves_a_sound_file() {
    const ROWS: u32 = 400;
    const KEPT: u32 = 20;
    fn open_compacting(disk: &Disk) -> Result<(Store, Vec<ShardState>), StoreError> {
        let compact_file_bytes_min = 64 << 10;
        let options = StoreOptions {
            cache_bytes: 4 << 20,
            compact_file_bytes_min,
            ..StoreOptions::default()
        };
        let (store, states) = Store::open_file(disk.file(), options, StoreMetrics::new())?;
        assert_eq!(disk.sibling_len(), None);
        merge_levels(&store, 100);
        Ok((store, states))
    }
    let key = |row: u32| row.to_be_bytes().to_vec();
    let disk = Disk::default();
    let (store, _) = open(&disk).unwrap();
    let mut shard = Modelled::create(&store, GroupId(1));
    let rows = (0..ROWS).map(|row| put(key(row), vec![b'v'; 1000]));
    shard.apply(Command::Changes(rows.collect()));
    store.checkpoint(&[shard.freeze()]).unwrap();
    shard.apply(Command::Changes((KEPT..ROWS).map(|row| delete(key(row))).collect()));
    store.checkpoint(&[shard.freeze()]).unwrap();
    // A shard with a table but without rows.
    let mut empty = Modelled::create(&store, GroupId(2));
    empty.apply(Command::Changes((0..9).map(|row| put(key(row), "v")).collect()));
    store.checkpoint(&[empty.freeze()]).unwrap();
    let range = KeyRange { start: Bytes::new(), end: Some(Bytes::from_static(b"z")) };
    empty.apply(Command::Changes(vec![RowChange::DeleteRange(range)]));
    store.checkpoint(&[empty.freeze()]).unwrap();
    assert_eq!(
        store.state(GroupId(2)).map(|state| (state.rows, state.extents.len())),
        Some((0, 1))
    );
    drop((store, shard, empty));
    let compacted = disk.fork();
    assert_eq!(open_compacting(&compacted).unwrap().1.len(), 2);
    assert!(compacted.len() * 2 < disk.len(), "{} of {}", compacted.len(), disk.len());

    cut_at_every_operation(&disk, open_compacting, |disk, operations| {
        let (store, states) = open_compacting(disk).unwrap();
        let damaged = metric(&store, "flotilla_store_damaged_pages_total");
        assert_eq!((damaged, store.damaged().len()), (0.0, 0), "cut after {operations}");
        let mut shard = store.open_shard(&states[0], KeyRange::whole());
        assert_eq!(shard.view().count(&KeyRange::whole()).unwrap(), u64::from(KEPT));
        shard.apply(vec![delete(key(0))]);
        let frozen = shard.freeze((9, 1), Bytes::new(), 0);
        store.checkpoint(&[frozen]).unwrap_or_else(|error| panic!("{operations}: {error}"));
    });
}
