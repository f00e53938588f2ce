//! The start and shutdown of an embedded engine: temporary directories, and what is left after a
//! shutdown.

use crate::kit::{files, runs_alone, temporary_builder};
use flotilla::{BlockingEngine, Engine, Error, KEY_BYTES_MAX, VALUE_BYTES_MAX, WriteBatch};
use flotilla_shard::platform::allocated_bytes;
use std::fs;
use std::io::ErrorKind;

/// Runs the test again in a process with an empty directory for temporary files. Returns true in that process.
fn has_own_temporary_files(test: &str) -> bool {
    let directory = tempfile::tempdir().unwrap();
    runs_alone(&format!("embedded_lifecycle::{test}"), |command| {
        command.env("TMPDIR", directory.path()).env("TMP", directory.path());
    })
}

fn temporary_directories() -> usize {
    fs::read_dir(std::env::temp_dir()).unwrap().count()
}

#[test]
fn a_temporary_engine_is_small_and_leaves_nothing() {
    if !has_own_temporary_files("a_temporary_engine_is_small_and_leaves_nothing") {
        return;
    }
    let (db, other) = (BlockingEngine::temporary().unwrap(), BlockingEngine::temporary().unwrap());
    db.put("key", "value").unwrap();
    assert_eq!((other.get("key").unwrap(), temporary_directories()), (None, 2));
    other.shutdown().unwrap();
    assert_eq!(temporary_directories(), 1, "although a handle is left");

    let sizes = files(&std::env::temp_dir()).into_iter().flat_map(fs::metadata);
    let taken: u64 = sizes.map(|file| allocated_bytes(&file)).sum();
    assert!(taken < 8 << 20, "{taken} bytes");

    let last = db.clone();
    drop(db);
    assert!(last.get("key").unwrap().is_some());
    drop(last);
    assert_eq!(temporary_directories(), 0);

    let replicated = temporary_builder().replicas(3).start_blocking().unwrap();
    replicated.put("key", "value").unwrap();
    drop(replicated);
    assert!(temporary_builder().segment_bytes(1).start_blocking().is_err());
    assert_eq!(temporary_directories(), 0, "also after a start that failed");

    fs::remove_dir(std::env::temp_dir()).unwrap();
    let refused = BlockingEngine::temporary().unwrap_err();
    assert_eq!(refused.io_kind(), Some(ErrorKind::NotFound));
    assert!(refused.to_string().contains("TMPDIR"), "{refused}");
}

#[tokio::test]
async fn a_temporary_engine_has_the_usual_limits() {
    for replicas in [1, 3] {
        let builder = temporary_builder().replicas(replicas);
        let db = builder.start().await.unwrap();
        let (key, value) = (vec![1; KEY_BYTES_MAX as usize], vec![2; VALUE_BYTES_MAX as usize]);
        db.put(key.clone(), value.clone()).await.unwrap();
        let mut batch = WriteBatch::new();
        batch.put("a", value.clone()).put("b", value.clone()).put("c", value.clone());
        db.write(batch).await.unwrap();
        for key in [&key[..], b"c"] {
            assert!(db.get(key).await.unwrap().unwrap() == value);
        }
        db.shutdown().await.unwrap();
    }
}

#[tokio::test]
async fn an_empty_path_is_refused() {
    let Err(Error::Options(text)) = Engine::open("").await else { panic!("it is not refused") };
    assert!(text.contains("is empty") && text.contains("Engine::temporary()"), "{text}");
}

#[tokio::test]
async fn a_disk_with_less_than_the_reserve_names_its_setting() {
    let db = temporary_builder().disk_reserve_bytes(u64::MAX).start().await.unwrap();
    let refused = db.put("key", "value").await.unwrap_err();
    assert_eq!(refused, Error::DiskFull);
    let text = refused.to_string();
    assert!(text.contains("disk_reserve_bytes") && text.contains("storage.disk_reserve"), "{text}");
}

#[cfg(target_os = "linux")]
fn resident_bytes() -> u64 {
    let status = fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).unwrap();
    line.trim_end_matches("kB").trim().parse::<u64>().unwrap() << 10
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn memory_is_freed_by_a_shutdown_although_handles_are_left() {
    let name = "embedded_lifecycle::memory_is_freed_by_a_shutdown_although_handles_are_left";
    // glibc then returns large blocks to the system as soon as they are freed.
    if !runs_alone(name, |command| _ = command.env("MALLOC_MMAP_THRESHOLD_", "65536")) {
        return;
    }
    let before = resident_bytes();
    let builder = temporary_builder();
    let db = builder.start().await.unwrap();
    for key in 0..200 {
        db.put([key], vec![key; 400 << 10]).await.unwrap();
    }
    for key in 0..200 {
        assert!(db.get([key]).await.unwrap().is_some());
    }
    let _handles = (db.clone(), db.subscribe(), db.registry().clone(), db.scan_prefix("a"));
    let used = resident_bytes() - before;
    db.shutdown().await.unwrap();
    let left = resident_bytes().saturating_sub(before);
    assert!(used > 64 << 20 && left < 16 << 20, "{left} of {used} bytes are left");
}
