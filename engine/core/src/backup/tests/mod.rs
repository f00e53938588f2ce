//! Randomized tests: after any history of writes, deletes, interrupted backups and damaged files, a
//! backup has exactly the rows of its backup point. One more test checks when its bytes reach the disk.

mod memory;
mod schedules;

use super::{
    BackupError, BackupOptions, PinnedChunk, RestoreOptions, Source, SourceShard, restore_from,
};
use crate::backup::file::create;
use crate::backup::file::folder::Chain;
use crate::data::directory::{Directory, RESTORING_FILE};
use bytes::Bytes;
use flotilla_shard::machine::ShardMeta;
use flotilla_shard::{Descriptor, Epoch, FORMAT_NEWEST, GroupId, KeyRange, NodeId};
use flotilla_storage::pages::{self, HAS_PAGES};
use flotilla_storage::store::{
    PinnedRows, RowChange, Shard, Store, StoreMetrics, StoreOptions, rows_of,
};
use std::path::Path;
use std::time::{Duration, SystemTime};

/// A seeded pseudo-random number generator.
struct Dice(u64);

impl Dice {
    fn roll(&mut self, sides: u64) -> u64 {
        self.0 =
            self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) % sides
    }
}

/// A cluster of two shards.
struct Cluster {
    shards: Vec<Shard>,
    _store: Store,
    _directory: tempfile::TempDir,
}

const KEYS: u64 = 400;

fn key(number: u64) -> Bytes {
    format!("{number:03}").into()
}

impl Cluster {
    fn new() -> Cluster {
        let directory = tempfile::tempdir().unwrap();
        let options = StoreOptions::default();
        let (store, _) = Store::open(directory.path(), options, StoreMetrics::new()).unwrap();
        let ranges = [(Bytes::new(), Some(key(150))), (key(150), None)];
        let shards = ranges.into_iter().zip(1..).map(|((start, end), group)| {
            store.create_shard(GroupId(group), KeyRange { start, end }, Bytes::new())
        });
        Cluster { shards: shards.collect(), _store: store, _directory: directory }
    }

    fn change(&mut self, dice: &mut Dice) {
        let first = dice.roll(KEYS);
        let count = [1, 3, 60][dice.roll(3) as usize];
        let kind = dice.roll(5);
        let shard_of = |number: u64| usize::from(number >= 150);
        if kind == 0 {
            let end = if first < 150 { (first + count).min(150) } else { first + count };
            let range = KeyRange { start: key(first), end: Some(key(end)) };
            self.shards[shard_of(first)].apply(vec![RowChange::DeleteRange(range)]);
            return;
        }
        if kind == 4 {
            return self.change_collection(first / 50 * 50, count, dice);
        }
        for number in first..(first + count).min(KEYS) {
            let value = vec![dice.roll(256) as u8; dice.roll(40) as usize].into();
            let change = match kind {
                1 => RowChange::Delete { key: key(number) },
                _ => RowChange::Put { key: key(number), value, flags: 0, expires_at_ms: None },
            };
            self.shards[shard_of(number)].apply(vec![change]);
        }
    }

    /// Writes some pages of one of two collections that alternate under a key, and a plain key that
    /// sorts between the head row and the page names.
    fn change_collection(&mut self, number: u64, count: u64, dice: &mut Dice) {
        let (key, collection) = (key(number), u128::from(number + dice.roll(2)));
        let put = |key, value, flags| RowChange::Put { key, value, flags, expires_at_ms: None };
        let head = [&[HAS_PAGES][..], &collection.to_be_bytes()].concat().into();
        let mut changes =
            vec![put(key.clone(), head, 1), put(KeyRange::successor(&key), key.clone(), 0)];
        changes.push(put(pages::name(&key, collection, pages::OWNER), key.clone(), 0));
        for _ in 0..count {
            let key = pages::name(&key, collection, 1 + dice.roll(80));
            let value = vec![dice.roll(256) as u8; 20].into();
            changes.push(if dice.roll(4) == 0 {
                RowChange::Delete { key }
            } else {
                put(key, value, 0)
            });
        }
        self.shards[usize::from(number >= 150)].apply(changes);
    }

    fn rows(&self) -> Vec<(Bytes, Bytes)> {
        let all = |shard: &Shard| shard.view().pin_rows().chunk(None, 0, usize::MAX).unwrap();
        self.shards.iter().flat_map(|shard| rows_of(&all(shard).rows).unwrap()).collect()
    }

    fn source(&self, created: u64, bytes_max: usize, chunks_left: u64) -> Kept {
        let shards = self.shards.iter().map(|shard| SourceShard {
            range: shard.range().clone(),
            version: shard.version(),
            keys_estimate: shard.keys_estimate(),
        });
        let rows = self.shards.iter().map(|shard| shard.view().pin_rows()).collect();
        let created = SystemTime::UNIX_EPOCH + Duration::from_secs(created);
        Kept {
            cluster_id: 7,
            missing: Vec::new(),
            created,
            shards: shards.collect(),
            rows,
            bytes_max,
            chunks_left,
        }
    }
}

struct Kept {
    cluster_id: u64,
    missing: Vec<KeyRange>,
    created: SystemTime,
    shards: Vec<SourceShard>,
    rows: Vec<PinnedRows>,
    bytes_max: usize,
    /// Chunks to serve before a node failure is simulated.
    chunks_left: u64,
}

impl Source for Kept {
    fn cluster_name(&self) -> &str {
        "test"
    }

    fn cluster_id(&self) -> u64 {
        self.cluster_id
    }

    fn missing(&self) -> &[KeyRange] {
        &self.missing
    }

    fn created(&self) -> SystemTime {
        self.created
    }

    fn shards(&self) -> &[SourceShard] {
        &self.shards
    }

    fn record(&mut self, at: usize) -> Result<Bytes, BackupError> {
        let range = self.shards[at].range.clone();
        let group = GroupId(at as u64 + 1);
        let descriptor = Descriptor { group, range, epoch: Epoch::FIRST, replicas: Vec::new() };
        Ok(ShardMeta { format: FORMAT_NEWEST, ..ShardMeta::new(descriptor) }.encode())
    }

    fn chunk(
        &mut self,
        at: usize,
        after: Option<Bytes>,
        since: u64,
    ) -> Result<PinnedChunk, BackupError> {
        let ended = || BackupError::Node("it has ended".to_owned());
        self.chunks_left = self.chunks_left.checked_sub(1).ok_or_else(ended)?;
        Ok(self.rows[at].chunk(after.as_deref(), since, self.bytes_max).unwrap())
    }
}

fn newest(folder: &Path) -> Vec<(Bytes, Bytes)> {
    let (mut layers, mut rows) = (Chain::of(folder).unwrap().open().unwrap(), Vec::new());
    while layers.next_shard().unwrap().is_some() {
        while let Some(row) = layers.next_row().unwrap() {
            rows.push(row);
        }
    }
    rows
}

/// Truncates the partial file of an interrupted backup and zeroes its tail, as a machine crash may.
fn spoil(folder: &Path, dice: &mut Dice) {
    let path = folder.join("unfinished.partial");
    if let Ok(mut bytes) = std::fs::read(&path)
        && dice.roll(2) == 0
    {
        bytes.truncate(dice.roll(bytes.len() as u64 + 1) as usize);
        let sound = bytes.len() - dice.roll(bytes.len() as u64 / 2 + 1) as usize;
        bytes[sound..].fill(0);
        std::fs::write(&path, bytes).unwrap();
    }
}

#[test]
fn backups_have_exactly_the_rows_of_their_moment() {
    let seeds = std::env::var("SEEDS").ok().and_then(|seeds| seeds.parse().ok()).unwrap_or(10);
    for seed in 0..seeds {
        let dice = &mut Dice(seed);
        let folder = tempfile::tempdir().unwrap();
        // The second cluster models a restore from a backup of the first, and diverges afterwards.
        let mut clusters = [Cluster::new(), Cluster::new()];
        let common = dice.roll(1000);
        for cluster in &mut clusters {
            let dice = &mut Dice(common);
            (0..60).for_each(|_| cluster.change(dice));
        }
        let mut with_base = 0;
        for round in 1..30 {
            let cluster = &mut clusters[usize::from(dice.roll(6) == 0)];
            (0..dice.roll(6)).for_each(|_| cluster.change(dice));
            let bytes_max = [1, 100, 3000, 1 << 20][dice.roll(4) as usize];
            let chunks_max = if dice.roll(3) == 0 { dice.roll(40) } else { u64::MAX };
            let mut source = cluster.source(round, bytes_max, chunks_max);
            let options = BackupOptions::default().full(dice.roll(3) == 0);
            match create(&mut source, folder.path(), options, &mut |_| {}) {
                Ok(file) => {
                    let info = file.info.unwrap();
                    with_base += u32::from(info.base.is_some());
                    let (found, expected) = (newest(folder.path()), cluster.rows());
                    let keys = expected.iter().filter(|(key, _)| !pages::is_name(key));
                    assert_eq!(info.keys, keys.count() as u64, "seed {seed}, round {round}");
                    assert!(found == expected, "seed {seed}, round {round}");
                }
                Err(BackupError::Node(_)) => spoil(folder.path(), dice),
                Err(error) => panic!("seed {seed}, round {round}: {error}"),
            }
        }
        assert!(with_base > 0, "seed {seed}");
    }
}

/// Clocks can be set back, and differ between nodes.
#[test]
fn the_newest_backup_is_the_last_one_whatever_the_clock_says() {
    let folder = tempfile::tempdir().unwrap();
    let (mut cluster, mut dice) = (Cluster::new(), Dice(8));
    for created in [1000, 10, 10, 1000, 20] {
        (0..10).for_each(|_| cluster.change(&mut dice));
        let mut source = cluster.source(created, 1000, u64::MAX);
        create(&mut source, folder.path(), BackupOptions::default(), &mut |_| {}).unwrap();
        assert!(newest(folder.path()) == cluster.rows());
    }
}

#[test]
fn two_restores_do_not_write_into_one_directory() {
    let folder = tempfile::tempdir().unwrap();
    let backup = folder.path().join("keys.backup");
    let (cluster, options) = (Cluster::new(), RestoreOptions::default());
    create(&mut cluster.source(1, 1000, 9), &backup, BackupOptions::default(), &mut |_| {})
        .unwrap();
    let target = folder.path().join("new");
    // Simulate another restore that is filling the directory.
    std::fs::create_dir(&target).unwrap();
    std::fs::write(target.join(RESTORING_FILE), "").unwrap();
    let other = Directory::open_incomplete(&target, NodeId(1)).unwrap();
    let refused = restore_from(&backup, &target, &options, &mut |_| {}).unwrap_err();
    assert!(matches!(refused.cause(), BackupError::Busy), "{refused}");
    assert!(other.path().join("node").exists());
    drop(other);
    // After an interrupted restore no node starts on the leftovers, and the restore can be
    // repeated.
    let unfinished = Directory::open(&target, NodeId(1)).err().unwrap();
    assert!(unfinished.to_string().contains("only a part of a backup"), "{unfinished}");
    restore_from(&backup, &target, &options, &mut |_| {}).unwrap();
    assert!(Directory::open(&target, NodeId(1)).is_ok());
}

/// A foreign file named like the restore's marker file does not make its directory an unfinished
/// restore.
#[test]
fn a_restore_deletes_nothing_of_others() {
    let folder = tempfile::tempdir().unwrap();
    let (backup, cluster) = (folder.path().join("keys.backup"), Cluster::new());
    create(&mut cluster.source(1, 1000, 9), &backup, BackupOptions::default(), &mut |_| {})
        .unwrap();
    let target = folder.path().join("home");
    std::fs::create_dir(&target).unwrap();
    for name in [RESTORING_FILE, "letters"] {
        std::fs::write(target.join(name), "mine").unwrap();
    }
    let refused = restore_from(&backup, &target, &RestoreOptions::default(), &mut |_| {});
    assert!(matches!(refused.unwrap_err().cause(), BackupError::NotEmpty));
    assert_eq!(std::fs::read(target.join("letters")).unwrap(), b"mine");
    assert_eq!(std::fs::read(target.join(RESTORING_FILE)).unwrap(), b"mine");
}

#[cfg(unix)]
#[test]
fn a_link_to_an_empty_directory_is_followed() {
    let folder = tempfile::tempdir().unwrap();
    let (backup, cluster) = (folder.path().join("keys.backup"), Cluster::new());
    create(&mut cluster.source(1, 1000, 9), &backup, BackupOptions::default(), &mut |_| {})
        .unwrap();
    let (disk, link) = (folder.path().join("disk/data"), folder.path().join("link"));
    std::fs::create_dir_all(&disk).unwrap();
    std::os::unix::fs::symlink(&disk, &link).unwrap();
    restore_from(&backup, &link, &RestoreOptions::default(), &mut |_| {}).unwrap();
    assert!(disk.join("node").exists() && link.join("node").exists());
}

#[test]
fn shards_out_of_order_are_refused() {
    let folder = tempfile::tempdir().unwrap();
    let (backup, cluster) = (folder.path().join("keys.backup"), Cluster::new());
    create(&mut cluster.source(1, 1000, 9), &backup, BackupOptions::default(), &mut |_| {})
        .unwrap();
    let options = RestoreOptions::default().split_at(vec![key(300), key(100)]);
    let refused = restore_from(&backup, &folder.path().join("new"), &options, &mut |_| {});
    assert!(matches!(refused, Err(BackupError::Refused(_))));
}

/// Otherwise backups would keep failing until an operator intervenes.
#[test]
fn a_damaged_backup_does_not_prevent_the_next_one() {
    let folder = tempfile::tempdir().unwrap();
    let (mut cluster, mut dice) = (Cluster::new(), Dice(7));
    (0..60).for_each(|_| cluster.change(&mut dice));
    let options = BackupOptions::default();
    let back_up = |created: u64| {
        create(&mut cluster.source(created, 1000, u64::MAX), folder.path(), options, &mut |_| {})
    };
    let first = back_up(1).unwrap();
    let mut bytes = std::fs::read(&first.path).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(&first.path, bytes).unwrap();
    let next = back_up(2).unwrap();
    assert_eq!(next.info.unwrap().base, None);
    assert!(newest(folder.path()) == cluster.rows());
}

/// The bytes that this thread has removed from the page cache before their writeback began.
#[cfg(target_os = "linux")]
fn cancelled_write_bytes() -> Option<u64> {
    let counters = std::fs::read_to_string("/proc/thread-self/io").ok()?;
    counters.lines().find_map(|line| line.strip_prefix("cancelled_write_bytes: ")?.parse().ok())
}

/// File systems without writeback, such as tmpfs, cannot fail this test.
#[cfg(target_os = "linux")]
#[test]
fn a_backup_leaves_little_to_its_final_sync() {
    const MEBIBYTES: u64 = 24;
    let Some(cancelled_before) = cancelled_write_bytes() else {
        return println!("skipped: this kernel does not count IO");
    };
    let (mut cluster, mut dice) = (Cluster::new(), Dice(0));
    // LZ4 finds repetitions only within 64 KiB.
    let value: Bytes = (0..1 << 20).map(|_| dice.roll(256) as u8).collect();
    for key in (0..MEBIBYTES).map(key) {
        let put = RowChange::Put { key, value: value.clone(), flags: 0, expires_at_ms: None };
        cluster.shards[0].apply(vec![put]);
    }
    let folder = tempfile::tempdir().unwrap();
    let (mut source, mut written) = (cluster.source(1, 1 << 20, u64::MAX), None);
    create(&mut source, folder.path(), BackupOptions::default(), &mut |progress| {
        if progress.keys == MEBIBYTES && written.is_none() {
            // Truncating the file makes the kernel count its dirty pages.
            let path = folder.path().join("unfinished.partial");
            let file = std::fs::File::options().write(true).open(path).unwrap();
            written = Some(file.metadata().unwrap().len());
            file.set_len(0).unwrap();
        }
    })
    .unwrap();
    let (written, dirty) = (written.unwrap(), cancelled_write_bytes().unwrap() - cancelled_before);
    assert!(written > 20 << 20 && dirty < written / 2, "{dirty} of {written} bytes were dirty");
}
