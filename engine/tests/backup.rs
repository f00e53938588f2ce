//! Backups of running clusters, and new clusters from them.

use crate::kit::{
    TestCluster, await_three_copies, builder_in, eventually_async, open_engine, shut_down,
};
use flotilla::backup::{
    BackupError, BackupFile, BackupInfo, BackupOptions, Cancelled, RestoreError, RestoreOptions,
    list, read_keys, restore, restore_from, verify, verify_stream,
};
use flotilla::splits::even_splits;
use flotilla::{Engine, Error, PutOptions, ReadOptions, SessionName, Version, WriteName};
use std::io::Cursor;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant, UNIX_EPOCH};

/// One key in each of four shards, in key order.
const KEYS: [[u8; 1]; 4] = [[0x10], [0x50], [0x90], [0xd0]];

async fn back_up(db: &Engine) -> Result<Vec<u8>, BackupError> {
    let (mut stream, mut bytes) = (db.backup().await?, Vec::new());
    while let Some(more) = stream.next().await? {
        bytes.extend_from_slice(&more);
    }
    Ok(bytes)
}

fn restore_bytes(backup: &[u8], directory: &Path) -> Result<BackupInfo, BackupError> {
    let options = RestoreOptions::default();
    restore(Cursor::new(backup.to_vec()), directory, &options, &mut |_| {})
}

fn verify_bytes(backup: &[u8]) -> Result<BackupInfo, BackupError> {
    verify_stream(Cursor::new(backup.to_vec()))
}

async fn number(db: &Engine, key: [u8; 1]) -> u64 {
    let value = db.get(key).await.unwrap().expect("it was written");
    u64::from_be_bytes(value[..].try_into().unwrap())
}

/// A counter is incremented in each shard in turn. No backup may show a higher count in a later
/// shard than in an earlier one, or miss more than the write that was in flight.
#[tokio::test]
async fn all_shards_are_as_of_one_moment() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = builder_in(directory.path().join("cluster"));
    let db = cluster.replicas(3).shards(4).start().await.unwrap();
    for key in KEYS {
        db.put(key, 0u64.to_be_bytes()).await.unwrap();
    }
    let is_over = Arc::new(AtomicBool::new(false));
    let writer = tokio::spawn({
        let (db, is_over) = (db.clone(), is_over.clone());
        async move {
            let mut count = 0u64;
            while !is_over.load(Relaxed) {
                count += 1;
                for key in KEYS {
                    db.put(key, count.to_be_bytes()).await.unwrap();
                }
            }
            count
        }
    });
    let mut last = 0;
    for round in 0..8 {
        eventually_async("writes go on", async || number(&db, KEYS[0]).await > last).await;
        let backup = back_up(&db).await.unwrap();
        let target = directory.path().join(format!("restored-{round}"));
        assert_eq!(restore_bytes(&backup, &target).unwrap().keys, 4);
        let restored = open_engine(&target).await;
        let mut counts = Vec::new();
        for key in KEYS {
            counts.push(number(&restored, key).await);
        }
        assert!(counts.is_sorted_by(|a, b| a >= b) && counts[0] <= counts[3] + 1, "{counts:?}");
        assert!(counts[0] > last, "writes went on after the last backup");
        last = counts[0];
        restored.shutdown().await.unwrap();
    }
    is_over.store(true, Relaxed);
    assert!(writer.await.unwrap() >= last);
    db.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_restored_cluster_knows_versions_expiry_and_sessions_and_grows() {
    let cluster = TestCluster::new(1);
    let db = builder_in(cluster.path().join("old")).shards(4).start().await.unwrap();
    let session = db.session(SessionName::new());
    let first = WriteName { sequence: 1, lowest_unacknowledged: 1 };
    for number in 0..2000u32 {
        db.put(number.wrapping_mul(0x9e37_79b9).to_be_bytes(), vec![7; 300]).await.unwrap();
    }
    let long = PutOptions::new().expires_in(Duration::from_secs(3600));
    db.put_with("lasting", "a", &long).await.unwrap();
    let brief = PutOptions::new().expires_in(Duration::from_millis(1));
    db.put_with("brief", "a", &brief).await.unwrap();
    let version = session.put(first, "named", "once").await.unwrap();
    let entry = db.get_with("lasting", &ReadOptions::default()).await.unwrap().unwrap();
    let read_at = Instant::now();
    let backup = back_up(&db).await.unwrap();
    db.put("later", "not in the backup").await.unwrap();
    db.shutdown().await.unwrap();

    let info = verify_bytes(&backup).unwrap();
    assert_eq!(info.shards, 4);
    let target = cluster.dir(1);
    assert_eq!(restore_bytes(&backup, &target).unwrap(), info);
    let refused = restore_bytes(&backup, &target).unwrap_err();
    assert!(matches!(refused.cause(), BackupError::NotEmpty), "{refused}");

    let first_node = cluster.start(1).await;
    let found = first_node.get_with("lasting", &ReadOptions::default()).await.unwrap().unwrap();
    assert_eq!((found.version, &found.value), (entry.version, &entry.value));
    let (was, is) = (entry.expires_at.unwrap(), found.expires_at.unwrap());
    // The cluster's clock may stand still between the backup and the start of the restored node.
    let apart = was.duration_since(is).unwrap_or_else(|late| late.duration());
    assert!(apart < read_at.elapsed().max(Duration::from_secs(2)), "{apart:?}");
    assert_eq!(first_node.get("brief").await.unwrap(), None);
    assert_eq!(first_node.get("later").await.unwrap(), None);
    // The session's write was applied before the backup, so its retry is deduplicated.
    let again = first_node.session(session.name()).put(first, "named", "twice").await.unwrap();
    assert_eq!(again, version);
    assert_eq!(first_node.get("named").await.unwrap().as_deref(), Some(&b"once"[..]));
    assert_ne!(first_node.put("named", "new").await.unwrap(), version);

    // Replicas that join must get the restored rows, although no Raft log contains them.
    let others = [cluster.start(2).await, cluster.start(3).await];
    await_three_copies(&others).await;
    first_node.shutdown().await.unwrap();
    let (mut rows, mut scan) = (0, others[0].scan(..));
    while let Some(row) = scan.next().await {
        rows += usize::from(row.unwrap().value.len() == 300);
    }
    assert_eq!(rows, 2000);
    shut_down(others).await;
}

/// However a backup file is damaged, none of its keys are served.
#[tokio::test]
async fn what_is_no_whole_backup_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    let db = builder_in(directory.path().join("a")).shards(2).start().await.unwrap();
    for number in 0..100u8 {
        db.put([number.wrapping_mul(37)], "value").await.unwrap();
    }
    let backup = back_up(&db).await.unwrap();
    db.shutdown().await.unwrap();
    verify_bytes(&backup).unwrap();
    for length in 0..backup.len() {
        assert!(verify_bytes(&backup[..length]).is_err(), "cut to {length} bytes");
    }
    for at in 0..backup.len() {
        let mut altered = backup.clone();
        altered[at] ^= 1 << (at % 8);
        assert!(verify_bytes(&altered).is_err(), "byte {at} was altered");
    }
    let target = directory.path().join("b");
    let refused = restore_bytes(&backup[..backup.len() - 1], &target).unwrap_err();
    assert!(matches!(refused, BackupError::Cut), "{refused}");
    let left: Vec<_> = directory.path().read_dir().unwrap().collect();
    assert_eq!(left.len(), 1, "{left:?}");
    let foreign = verify_bytes(b"PK\x03\x04 some archive of another program").unwrap_err();
    assert!(matches!(foreign, BackupError::Foreign), "{foreign}");
}

async fn put_all(db: &Engine, numbers: std::ops::Range<u32>, value: &str) {
    for number in numbers {
        // Spread over all shards.
        let key = number.wrapping_mul(0x9e37_79b9).to_be_bytes();
        db.put(key, format!("{value} {number}")).await.unwrap();
    }
}

async fn all(db: &Engine) -> Vec<(Vec<u8>, Vec<u8>)> {
    let (mut rows, mut scan) = (Vec::new(), db.scan(..));
    while let Some(row) = scan.next().await {
        let row = row.unwrap();
        rows.push((row.key.to_vec(), row.value.to_vec()));
    }
    rows
}

/// Each backup in a folder has only what changed since the one before, and each can be restored.
#[tokio::test]
async fn later_backups_in_a_folder_have_only_what_changed() {
    let directory = tempfile::tempdir().unwrap();
    let db = builder_in(directory.path().join("a")).shards(3).start().await.unwrap();
    let folder = directory.path().join("backups/");
    put_all(&db, 0..5000, "a value that does not compress to nothing").await;
    let mut states = Vec::new();
    for round in 0..4 {
        match round {
            0 => {}
            1 => put_all(&db, 100..150, "changed").await,
            2 => {
                // Deleted, changed and new keys, next to each other.
                for number in 140..160u32 {
                    db.delete(number.wrapping_mul(0x9e37_79b9).to_be_bytes()).await.unwrap();
                }
                put_all(&db, 155..170, "again").await;
                put_all(&db, 5000..5010, "new").await;
            }
            // Delete a whole shard's keys, and some more.
            _ => db.delete_range(vec![0]..vec![0x70]).await.unwrap(),
        }
        let file = db.backup_to(&folder, BackupOptions::default()).await.unwrap();
        assert_eq!(file.info.as_ref().unwrap().base.is_some(), round > 0);
        states.push((all(&db).await, file));
    }
    let sizes: Vec<u64> = states.iter().map(|(_, file)| file.file_bytes).collect();
    assert!(sizes[1] * 20 < sizes[0] && sizes[2] * 20 < sizes[0], "{sizes:?}");
    let keys = |file: &BackupFile| file.info.as_ref().unwrap().keys;
    for (at, (rows, file)) in states.iter().enumerate() {
        assert_eq!(keys(file), rows.len() as u64);
        let target = directory.path().join(format!("restored-{at}"));
        let options = RestoreOptions::default();
        restore_from(&file.path, &target, &options, &mut |_| {}).unwrap();
        let restored = open_engine(&target).await;
        assert!(all(&restored).await == *rows, "backup {at}");
        restored.shutdown().await.unwrap();
    }
    assert_eq!(list(&folder).unwrap().len(), 4);
    let verified = verify(&folder).unwrap();
    assert_eq!(keys(&verified[3]), states[3].0.len() as u64);

    // If a backup in its chain is missing, the newest backup cannot be restored, and the next
    // backup is full.
    std::fs::rename(&states[1].1.path, directory.path().join("elsewhere")).unwrap();
    let verified = verify(&folder).unwrap();
    let missing = verified[2].info.as_ref().unwrap_err();
    assert!(matches!(missing.cause(), BackupError::NoBase(_)), "{missing}");
    let target = directory.path().join("none");
    let refused = restore_from(&folder, &target, &RestoreOptions::default(), &mut |_| {});
    assert!(matches!(refused.unwrap_err().cause(), BackupError::NoBase(_)));
    assert!(!target.exists());
    let file = db.backup_to(&folder, BackupOptions::default()).await.unwrap();
    assert_eq!(file.info.as_ref().unwrap().base, None);

    // A backup that cannot be restored is not used as a base, even if only its last byte is
    // missing.
    let full = std::fs::File::options().write(true).open(&file.path).unwrap();
    full.set_len(file.file_bytes - 1).unwrap();
    let file = db.backup_to(&folder, BackupOptions::default()).await.unwrap();
    assert!(matches!(file.replaced.unwrap().cause(), BackupError::Cut));
    assert_eq!(file.info.unwrap().base, None);
    db.shutdown().await.unwrap();
}

/// A restore into other shards loses the sessions' results. A retry of an earlier write is then
/// refused, and never applied twice.
#[tokio::test]
async fn a_backup_can_be_restored_into_other_shards() {
    let directory = tempfile::tempdir().unwrap();
    let db = builder_in(directory.path().join("a")).shards(3).start().await.unwrap();
    put_all(&db, 0..500, "value").await;
    let (session, name) =
        (db.session(SessionName::new()), WriteName { sequence: 1, lowest_unacknowledged: 1 });
    session.put(name, "named", "once").await.unwrap();
    let version = db.put("z", "last").await.unwrap();
    let (backup, rows) = (back_up(&db).await.unwrap(), all(&db).await);
    db.shutdown().await.unwrap();
    for shards in [1, 2, 7] {
        let target = directory.path().join(format!("{shards}"));
        let options = RestoreOptions::default().split_at(even_splits(shards).unwrap());
        restore(Cursor::new(backup.clone()), &target, &options, &mut |_| {}).unwrap();
        let restored = open_engine(&target).await;
        assert_eq!(restored.status().shards.len(), shards as usize);
        assert!(all(&restored).await == rows);
        let repeated = restored.session(session.name()).put(name, "named", "twice").await;
        assert!(matches!(repeated, Err(Error::Forgotten { .. })), "{repeated:?}");
        assert_ne!(restored.put("z", "new").await.unwrap(), version);
        restored.shutdown().await.unwrap();
    }
}

/// `backups/version-1` has a full and an incremental backup, as the first release with backups
/// wrote them. They must stay readable forever: add folders for later versions, and never replace
/// one.
#[tokio::test]
async fn backups_of_earlier_releases_are_restored() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/backups/version-1");
    assert!(verify(&folder).unwrap().iter().all(|file| file.info.is_ok()));
    let mut keys = Vec::new();
    let read = read_keys(&folder, &mut |key, entry| {
        let expires_ms =
            entry.expires_at.map(|time| time.duration_since(UNIX_EPOCH).unwrap().as_millis());
        keys.push((key.to_vec(), entry.value.to_vec(), expires_ms));
        Ok(())
    });
    assert_eq!(read.unwrap().keys, 4);
    let row = |key: &[u8], value: &[u8], expires_ms| (key.to_vec(), value.to_vec(), expires_ms);
    let expected = [
        row(b"changed", b"new", None),
        row(b"kept", b"value", None),
        row(b"lasting", b"value", Some(4_102_444_800_000)),
        row(b"\xf0high", b"a\xff", None),
    ];
    assert_eq!(keys, expected);
    let directory = tempfile::tempdir().unwrap();
    let target = directory.path().join("restored");
    restore_from(&folder, &target, &RestoreOptions::default(), &mut |_| {}).unwrap();
    let restored = open_engine(&target).await;
    assert_eq!(all(&restored).await.len(), 4);
    restored.shutdown().await.unwrap();
}

async fn versions(db: &Engine) -> Vec<(Vec<u8>, Version)> {
    let (mut rows, mut scan) = (Vec::new(), db.scan(..));
    while let Some(row) = scan.next().await {
        let row = row.unwrap();
        rows.push((row.key.to_vec(), row.version));
    }
    rows
}

/// Restores into a cluster with other shards and more nodes, and then under a prefix beside the
/// existing keys.
#[tokio::test]
async fn a_backup_is_restored_into_a_running_cluster() {
    let directory = tempfile::tempdir().unwrap();
    let db = builder_in(directory.path().join("a")).shards(3).start().await.unwrap();
    put_all(&db, 0..3000, &"value".repeat(100)).await;
    let long = PutOptions::new().expires_in(Duration::from_secs(3600));
    db.put_with("lasting", "a", &long).await.unwrap();
    let (session, name) =
        (db.session(SessionName::new()), WriteName { sequence: 1, lowest_unacknowledged: 1 });
    session.put(name, "named", "once").await.unwrap();
    let folder = directory.path().join("backups/");
    db.backup_to(&folder, BackupOptions::default()).await.unwrap();
    put_all(&db, 10..20, "changed").await;
    db.backup_to(&folder, BackupOptions::default()).await.unwrap();
    let (rows, kept) = (all(&db).await, versions(&db).await);

    let full = db.restore_backup(&folder, "").await.unwrap_err();
    assert!(matches!(full, BackupError::Restore(RestoreError::HasKeys)), "{full}");
    db.put("still", "served").await.unwrap();
    db.shutdown().await.unwrap();

    let cluster = builder_in(directory.path().join("b"));
    let db = cluster.replicas(3).shards(5).start().await.unwrap();
    assert_eq!(db.restore_backup(&folder, "").await.unwrap().keys, rows.len() as u64);
    assert!(all(&db).await == rows && versions(&db).await == kept);
    let entry = db.get_with("lasting", &ReadOptions::default()).await.unwrap().unwrap();
    assert!(entry.expires_at.is_some());
    let repeated = db.session(session.name()).put(name, "named", "twice").await;
    assert!(matches!(repeated, Err(Error::Forgotten { .. })), "{repeated:?}");
    let version = db.put("lasting", "new").await.unwrap();
    assert!(kept.iter().all(|(_, old)| *old != version));

    assert_eq!(db.restore_backup(&folder, "old/").await.unwrap().keys, rows.len() as u64);
    assert_eq!(db.get("old/lasting").await.unwrap().as_deref(), Some(&b"a"[..]));
    assert_eq!(db.get("lasting").await.unwrap().as_deref(), Some(&b"new"[..]));
    assert_eq!(all(&db).await.len(), 2 * rows.len());
    assert_eq!(db.cancel_restore().await.unwrap(), Cancelled::None);
    // Restored rows keep their old versions, but the next incremental backup must include them.
    let file = db.backup_to(&folder, BackupOptions::default()).await.unwrap();
    assert_eq!(file.info.unwrap().keys, 2 * rows.len() as u64);
    db.shutdown().await.unwrap();
}

/// A restore that finds damage at the end of the backup leaves no keys behind.
#[tokio::test]
async fn nothing_is_left_of_a_damaged_backup() {
    let directory = tempfile::tempdir().unwrap();
    let db = builder_in(directory.path().join("a")).shards(2).start().await.unwrap();
    put_all(&db, 0..3000, &"value".repeat(200)).await;
    let path = directory.path().join("one.backup");
    let file = db.backup_to(&path, BackupOptions::default()).await.unwrap();
    let cut = std::fs::File::options().write(true).open(&path).unwrap();
    cut.set_len(file.file_bytes - 1).unwrap();
    let refused = db.restore_backup(&path, "old/").await.unwrap_err();
    assert!(matches!(refused.cause(), BackupError::Cut), "{refused}");
    assert_eq!(all(&db).await.len(), 3000);
    db.put("old/new", "value").await.unwrap();
    db.shutdown().await.unwrap();
}

/// However concurrent restores interleave, each ends with all its keys or none, and no key range
/// stays closed.
#[tokio::test]
async fn restores_that_run_at_once_harm_no_other() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = builder_in(directory.path().join("a"));
    let db = cluster.replicas(3).shards(4).start().await.unwrap();
    put_all(&db, 0..40, "value").await;
    let mut total = 0;
    let file = directory.path().join("one.backup");
    db.backup_to(&file, BackupOptions::default()).await.unwrap();
    let rows = all(&db).await;
    for round in 0..25 {
        db.delete_range(..).await.unwrap();
        let restore = |prefix: &'static str| db.restore_backup(&file, prefix);
        let (first, second, third) = match round % 3 {
            0 => tokio::join!(restore(""), restore(""), db.cancel_restore()),
            1 => tokio::join!(restore(""), restore("P"), db.cancel_restore()),
            _ => tokio::join!(restore("\u{1}"), restore("P"), db.cancel_restore()),
        };
        third.unwrap();
        let succeeded = [first, second].iter().filter(|ended| ended.is_ok()).count();
        total += succeeded;
        // The second restore may find that the first has restored the same keys.
        let copies = if round % 3 == 0 { succeeded.min(1) } else { succeeded };
        // This scan would fail if a key range were still closed.
        let found = all(&db).await.len();
        assert_eq!(found, copies * rows.len(), "round {round}");
        db.put("free", "value").await.unwrap();
    }
    assert!(total > 0, "none succeeded");
    db.shutdown().await.unwrap();
}
