//! `Builder::memory_bytes` bounds the resident memory of a process with the system's allocator.

use crate::kit::{builder_in, runs_alone, start_engine, temporary_builder};
use flotilla::{Engine, Error};
use futures_util::future::join_all;

const WRITERS: u64 = 64;
const VALUE_BYTES: u64 = 30_000;

/// The peak of this process's resident memory, without the code of the test program.
fn peak_mib() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let kib = |name: &str| {
        let line = status.lines().find_map(|line| line.strip_prefix(name)).unwrap();
        line.trim().strip_suffix(" kB").unwrap().parse::<u64>().unwrap()
    };
    // Code counts as shared memory if the program lies on tmpfs.
    (kib("VmHWM:") - kib("RssFile:") - kib("RssShmem:")) >> 10
}

/// Fills memtables, caches and the history of a watch that is never polled.
async fn fill(db: &Engine, mib: u64) {
    let _watch = db.watch(..).await.unwrap();
    let key = |number: u64| number.wrapping_mul(0x9E37_79B9_7F4A_7C15).to_be_bytes();
    let value = |number: u64| vec![number as u8; VALUE_BYTES as usize];
    let writer = async |first: u64| {
        let numbers = (first..(mib << 20) / VALUE_BYTES).step_by(WRITERS as usize);
        for number in numbers.clone() {
            db.put(key(number), value(number)).await.unwrap();
        }
        for number in numbers.step_by(8) {
            assert!(db.get(key(number)).await.unwrap().unwrap() == value(number));
        }
    };
    join_all((0..WRITERS).map(writer)).await;
}

async fn check_bound(replicas: u64, bound_mib: u64, written_mib: u64) {
    let directory = tempfile::tempdir().unwrap();
    let builder = builder_in(directory.path()).replicas(replicas).lanes(2).shards(8);
    // Elections on a busy machine would only repeat work.
    let builder = builder.election_timeout(std::time::Duration::from_secs(3));
    let db = start_engine(builder.memory_bytes(bound_mib << 20)).await;
    fill(&db, written_mib).await;
    db.shutdown().await.unwrap();
    let taken = peak_mib();
    assert!(taken <= bound_mib, "the engine took {taken} of {bound_mib} MiB");
}

#[tokio::test]
async fn an_engine_stays_within_its_bound() {
    if runs_alone("embedded_memory::an_engine_stays_within_its_bound", |_| {}) {
        check_bound(1, 128, 130).await;
    }
}

#[tokio::test]
async fn replicas_share_the_bound() {
    if runs_alone("embedded_memory::replicas_share_the_bound", |_| {}) {
        check_bound(3, 288, 60).await;
    }
}

/// A reply is charged only after its row was read, so the number of read threads must keep the bound.
#[cfg(target_env = "gnu")]
#[tokio::test]
async fn cold_readers_of_large_values_stay_within_the_least_bound() {
    use crate::kit::slow_disk::SlowDisk;
    const BOUND: usize = 96 << 20;
    let name = "embedded_memory::cold_readers_of_large_values_stay_within_the_least_bound";
    let mut disks = Vec::new();
    if !runs_alone(name, |command| disks.push(SlowDisk::below(command))) {
        return;
    }
    let (directory, disk) = (tempfile::tempdir().unwrap(), SlowDisk::inherited());
    let db = start_engine(builder_in(directory.path()).lanes(2).memory_bytes(BOUND as u64)).await;
    for key in 0..128_u8 {
        db.put([key], vec![key; BOUND / 100]).await.unwrap();
    }
    disk.slow_down();
    let reader = async |first: u8| {
        for key in (0..6).map(|round| (first + round * 37) % 128) {
            let value = db.get([key]).await.unwrap().unwrap();
            assert_eq!((value.len(), value[0]), (BOUND / 100, key));
        }
    };
    join_all((0..64).map(reader)).await;
    let overlap = disk.overlap();
    disk.speed_up();
    db.shutdown().await.unwrap();
    assert!(peak_mib() <= 96, "the engine took {} MiB", peak_mib());
    assert!((3..=8).contains(&overlap), "{overlap} reads at once");
}

/// The root page of each shard's table is then as large as its value.
#[tokio::test]
async fn shards_with_one_long_value_each_stay_within_the_bound() {
    if runs_alone("embedded_memory::shards_with_one_long_value_each_stay_within_the_bound", |_| {})
    {
        let directory = tempfile::tempdir().unwrap();
        let builder = builder_in(directory.path()).lanes(2).shards(128);
        let db = start_engine(builder.memory_bytes(96 << 20)).await;
        let (keys, value) = ((0..128_u8).map(|shard| [shard * 2 + 1]), vec![7_u8; 530_000]);
        for key in keys.clone() {
            db.put(key, &value).await.unwrap();
        }
        for key in keys {
            assert!(db.get(key).await.unwrap().unwrap() == value);
        }
        let mut rows = db.scan(..);
        while rows.next().await.transpose().unwrap().is_some() {}
        db.shutdown().await.unwrap();
        assert!(peak_mib() <= 96, "the engine took {} MiB", peak_mib());
    }
}

#[tokio::test]
async fn the_least_bound_serves_the_largest_value_and_a_smaller_one_is_refused() {
    for (builder, advice) in [
        (temporary_builder().memory_bytes(0), "at least 96 MiB"),
        (temporary_builder().memory_bytes(287 << 20).replicas(3), "at least 288 MiB"),
        (temporary_builder().memory_bytes(96 << 20).value_bytes_max(10 << 20), "at least 120 MiB"),
    ] {
        let refusal = builder.start().await.err();
        assert!(
            matches!(&refusal, Some(Error::Options(why)) if why.contains(advice)),
            "{refusal:?}"
        );
    }
    let builder = temporary_builder().memory_bytes(288 << 20).value_bytes_max(8 << 20);
    let db = start_engine(builder.replicas(3)).await;
    for key in 0..3_u8 {
        db.put([key], vec![key; 8 << 20]).await.unwrap();
        assert!(db.get([key]).await.unwrap().unwrap() == vec![key; 8 << 20]);
    }
    db.shutdown().await.unwrap();
}

/// All writers lend the same value, so every copy of it is the engine's.
#[tokio::test]
async fn many_writers_of_the_largest_value_stay_within_the_bound() {
    let name = "embedded_memory::many_writers_of_the_largest_value_stay_within_the_bound";
    if runs_alone(name, |_| {}) {
        let db = start_engine(temporary_builder().lanes(2).memory_bytes(128 << 20)).await;
        let value = vec![7; db.limits().value_bytes_max as usize];
        let client = async |key: u8| {
            while let Err(error) = db.put([key], &value).await {
                let Error::Busy { retry_after } = error else { panic!("{error}") };
                // A refused writer backs off, since each attempt copies the value.
                tokio::time::sleep(retry_after * 20).await;
            }
            assert!(db.get([key / 2]).await.unwrap().is_none_or(|found| found == value));
        };
        join_all((0..100).map(client)).await;
        let scan = async |key: u8| drop(db.scan(..).after([key]).next().await.unwrap().unwrap());
        join_all((0..32).map(scan)).await;
        // A deletion reads its row.
        let deleted = join_all((0..100).map(|key| db.delete([key]))).await;
        assert_eq!(deleted, vec![Ok(true); 100]);
        db.shutdown().await.unwrap();
        assert!(peak_mib() <= 128, "the engine took {} MiB", peak_mib());
    }
}

#[tokio::test]
async fn a_bound_lowers_the_largest_value_of_its_own_clients_only() {
    let free_port = ([127, 0, 0, 1], 0).into();
    let bounded = start_engine(temporary_builder().memory_bytes(96 << 20)).await;
    let address = bounded.listen(free_port).unwrap().to_string();
    let client = Engine::connect([&address]).await.unwrap();
    let value = vec![7; 2 << 20];
    for db in [&bounded, &client] {
        let refusal = db.put("key", &value).await.unwrap_err();
        assert_eq!(refusal, Error::TooLarge { bytes: 2 << 20, bytes_max: 1 << 20 });
        assert!(refusal.to_string().contains("memory_bytes"), "{refusal}");
    }
    let joining = temporary_builder().memory_bytes(192 << 20).listen(free_port).join([address]);
    let larger = start_engine(joining).await;
    larger.put("key", &value).await.unwrap();
    assert!(bounded.get("key").await.unwrap().unwrap() == value);
    bounded.compare_and_swap("key", flotilla::Expect::Value(&value), None).await.unwrap();
    assert_eq!(bounded.get("key").await, Ok(None));
}

#[tokio::test]
async fn a_write_gets_rows_that_exceed_one_read() {
    for replicas in [1, 3] {
        let directory = tempfile::tempdir().unwrap();
        let builder =
            || builder_in(directory.path()).replicas(replicas).memory_bytes(replicas * (96 << 20));
        let (db, mut batch) = (start_engine(builder()).await, flotilla::WriteBatch::new());
        for key in 0..8 {
            db.put([key], vec![key; 400_000]).await.unwrap();
            batch.delete([key]);
        }
        db.shutdown().await.unwrap();
        let db = start_engine(builder()).await;
        let (first, all, last) = tokio::join!(db.delete([9]), db.apply(batch), db.delete([8]));
        assert_eq!((first, last), (Ok(false), Ok(false)));
        assert_eq!(all.unwrap().steps, vec![flotilla::StepResult::Deleted(true); 8]);
        db.shutdown().await.unwrap();
    }
}
