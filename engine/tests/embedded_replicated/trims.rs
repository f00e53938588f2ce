//! Snapshots and trims: trimmers that are killed, paused or out of space, and copies that sleep.

use super::{Plain, Trimming, connect, numbers, open, push, soon};
use crate::kit::{TestCluster, eventually_async, shut_down, start_engine, temporary_builder};
use flotilla::{Change, Engine, Error, KeyRange, Replicated, StateMachine};
use flotilla_engine::host::Host;
use futures_util::future::join_all;
use std::io::{self, Read, Write};

/// Waits until the snapshot at `index` is published, and its trimmer is done.
pub(super) async fn await_snapshot(db: &Engine, name: &str, index: u64) {
    let rows = db.keyspace(name);
    eventually_async("the log is trimmed", async || {
        rows.get("snapshot").await.unwrap().is_some_and(|it| it[4..12] == index.to_be_bytes())
            && rows.get("trimmer").await.unwrap().is_none()
    })
    .await;
}

/// Lets a new copy trim the log once.
pub(super) async fn trim(db: &Engine, name: &str) {
    let trimmer = db.replicated(name, Trimming::default()).await.unwrap();
    await_snapshot(db, name, trimmer.applied()).await;
}

/// Appends about 1.2 KB of state and 6 KB of log.
pub(super) async fn grow(list: &Replicated<Plain>) {
    let first = (1 << 60) + numbers(list).await.len() as u64;
    let append = async |number: u64| list.start(&format!("{number:<100}")).await.unwrap();
    join_all((first..first + 60).map(append)).await;
}

async fn count(db: &Engine, prefix: String) -> u64 {
    db.count(KeyRange::prefix(prefix)).await.unwrap()
}

/// Records the writes of a real trimmer, and then builds one machine from each prefix of them.
#[tokio::test]
async fn a_trimmer_may_die_after_any_of_its_writes() {
    let db = start_engine(temporary_builder().value_bytes_max(1024)).await;
    let list = open(&db, "m").await;
    for _ in 0..2 {
        grow(&list).await;
        trim(&db, "m").await;
    }
    grow(&list).await;
    let before = db.keyspace("m").scan(..).into_vec().await.unwrap();
    let mut watch = db.keyspace("m").watch(..).await.unwrap();
    trim(&db, "m").await;
    let mut steps = Vec::new();
    loop {
        match soon(watch.next()).await.unwrap().unwrap() {
            // The lock of a dead trimmer expires.
            Change::Put(row) if row.key == "trimmer" => {}
            Change::Delete(key) if key == "trimmer" => break,
            step => steps.push(step),
        }
    }
    assert!(steps.len() >= 9, "four new chunks, the manifest, three old chunks, and the records");

    for done in 0..=steps.len() {
        let name = format!("after-{done}");
        let rows = db.keyspace(&name);
        join_all(before.iter().map(async |it| rows.put(&it.key, &it.value).await.unwrap())).await;
        for step in &steps[..done] {
            match step {
                Change::Put(row) => _ = rows.put(&row.key, &row.value).await.unwrap(),
                Change::Delete(key) => _ = rows.delete(key).await.unwrap(),
                other => panic!("{other:?}"),
            }
        }
        let copy = open(&db, &name).await;
        assert_eq!(numbers(&copy).await, numbers(&list).await, "{name}");
        grow(&copy).await;
        trim(&db, &name).await;
        assert_eq!(numbers(&open(&db, &name).await).await, numbers(&copy).await, "{name}");
        assert_eq!(count(&db, format!("{name}/state/")).await, 5, "{name} has one snapshot");
        assert_eq!(rows.count(format!("log/{:016x}", !120u64).."m".to_owned()).await, Ok(0));
    }
}

#[tokio::test]
async fn a_trimmer_that_was_paused_beyond_its_lock_writes_nothing() {
    let db = start_engine(temporary_builder().split_at(["m/state", "m/t"])).await;
    let list = open(&db, "m").await;
    grow(&list).await;
    let state = Trimming::default();
    let gate = state.in_snapshot.clone();
    let (arrived, resume) = gate.close();
    let paused = db.replicated("m", state).await.unwrap();
    soon(arrived).await.unwrap();
    db.delete("m/trimmer").await.unwrap();
    grow(&list).await;
    trim(&db, "m").await;
    let snapshot = db.scan_prefix("m/s").into_vec().await.unwrap();

    // When its next attempt arrives at the gate, the first one is over.
    grow(&list).await;
    let (arrived, resume_again) = gate.close();
    drop(resume);
    soon(arrived).await.unwrap();
    assert_eq!(db.scan_prefix("m/s").into_vec().await.unwrap(), snapshot);
    drop(resume_again);
    assert_eq!(numbers(&paused).await, numbers(&list).await);
}

#[tokio::test]
async fn a_full_disk_refuses_commands_and_delays_trims_but_serves_copies() {
    let db = start_engine(temporary_builder()).await;
    super::store_golden_rows(&db).await;
    let list = open(&db, "m").await;
    push(&list, 1..=4).await;
    let state = Trimming::default();
    let gate = state.in_snapshot.clone();
    let (arrived, resume) = gate.close();
    let _trimmer = db.replicated("m", state).await.unwrap();
    soon(arrived).await.unwrap();
    db.lanes().unwrap().set_disk_full(true);
    eventually_async("the disk is full", async || db.put("a", "").await.is_err()).await;
    drop(resume);
    eventually_async("the trim has failed", async || db.leader("m/trimmer").await == Ok(None))
        .await;
    assert_eq!(list.execute(&"9".to_owned()).await, Err(Error::DiskFull));
    assert_eq!(numbers(&open(&db, "m").await).await, [5, 6, 7, 80, 1, 2, 3, 4]);

    db.lanes().unwrap().set_disk_full(false);
    await_snapshot(&db, "m", 8).await;
    assert_eq!(list.execute(&"10".to_owned()).await, Ok((9, 10)));
}

#[tokio::test]
async fn a_copy_sleeps_through_three_trims_and_a_restart() {
    let cluster = TestCluster::new(1);
    let node = cluster.start(1).await;
    let client = connect(&cluster).await;
    let (list, sleeper) = (open(&node, "m").await, open(&client, "m").await);
    let (arrived, resume) = sleeper.local(|state| state.in_apply.close()).await.unwrap();
    push(&sleeper, [1]).await;
    soon(arrived).await.unwrap();
    push(&sleeper, [2, 3]).await;

    let command = "4".to_owned();
    let (output, node) = tokio::join!(sleeper.execute(&command), async {
        eventually_async("the command is committed", async || list.applied() == 4).await;
        // This is more than the history of a watch.
        for number in 5..=7 {
            list.start(&format!("{number}{}", " ".repeat(6 << 20))).await.unwrap();
            trim(&node, "m").await;
        }
        node.shutdown().await.unwrap();
        let node = cluster.start(1).await;
        drop(resume);
        node
    });
    assert_eq!(output, Err(Error::Skipped { index: 4 }));
    assert_eq!(sleeper.execute(&"8".to_owned()).await, Ok((8, 8)));
    assert_eq!(numbers(&sleeper).await, [1, 2, 3, 4, 5, 6, 7, 8]);
    assert_eq!(sleeper.local(|state| state.restores).await, Ok(1));
    shut_down([client, node]).await;
}

/// The last command.
struct Register(Vec<u8>);

impl StateMachine for Register {
    type Command = Vec<u8>;
    type Output = ();
    const SNAPSHOT_AFTER_BYTES: u64 = 0;

    fn apply(&mut self, _: u64, command: Vec<u8>) {
        self.0 = command;
    }

    fn snapshot(&self, to: &mut dyn Write) -> io::Result<()> {
        to.write_all(&self.0)
    }

    fn restore(&mut self, _: u64, from: &mut dyn Read) -> io::Result<()> {
        self.0.clear();
        from.read_to_end(&mut self.0).map(drop)
    }
}

#[tokio::test]
async fn snapshots_may_be_empty_or_larger_than_their_buffer() {
    let cluster = TestCluster::new(1);
    let node = cluster.start(1).await;
    let client = connect(&cluster).await;
    let register = node.replicated("m", Register(vec![1])).await.unwrap();
    for value in [vec![2], Vec::new(), b"abcdefg".repeat(400_000)] {
        await_snapshot(&node, "m", register.start(&value).await.unwrap()).await;
        let copy = client.replicated("m", Register(vec![1])).await.unwrap();
        assert_eq!(copy.local(|state| state.0 == value).await, Ok(true));
    }
    shut_down([client, node]).await;
}
