//! Replicated state machines: order, outputs, refusals, and the ways in which a copy ends.

mod deployments;
mod habits;
#[cfg(feature = "server")]
mod processes;
mod recovery;
mod trims;

use crate::kit::{
    DEADLINE, REQUEST_TIMEOUT, TestCluster, eventually, eventually_async, open_blocking, shut_down,
    start_engine, temporary_builder,
};
use flotilla::{Engine, Error, KeyRange, Replicated, StateMachine};
use flotilla_engine::host::Host;
use futures_util::future::join_all;
use std::io::{self, Read, Write};
use std::sync::{Arc, Mutex, mpsc};
use tokio::sync::oneshot;

/// The list of all commands, which are numbers with any padding. It takes snapshots after `BYTES`.
#[derive(Default)]
struct List<const BYTES: u64> {
    numbers: Vec<u64>,
    restores: u32,
    in_apply: Arc<Gate>,
    in_snapshot: Arc<Gate>,
}

/// Takes snapshots only on request.
type Plain = List<{ 1 << 60 }>;
type Trimming = List<200>;

impl<const BYTES: u64> StateMachine for List<BYTES> {
    type Command = String;
    /// The index and the number.
    type Output = (u64, u64);
    const SNAPSHOT_AFTER_BYTES: u64 = BYTES;

    fn apply(&mut self, index: u64, command: String) -> (u64, u64) {
        self.in_apply.pass();
        let number = command.split(' ').next().unwrap().parse().expect("not a number");
        self.numbers.push(number);
        assert_eq!(index, self.applied());
        (index, number)
    }

    fn snapshot(&self, to: &mut dyn Write) -> io::Result<()> {
        self.in_snapshot.pass();
        self.numbers.iter().try_for_each(|number| writeln!(to, "{number}"))
    }

    fn restore(&mut self, index: u64, from: &mut dyn Read) -> io::Result<()> {
        self.numbers = io::read_to_string(from)?.lines().map(|it| it.parse().unwrap()).collect();
        self.restores += 1;
        assert_eq!(index, self.applied());
        Ok(())
    }

    fn applied(&self) -> u64 {
        self.numbers.len() as u64
    }
}

/// Pauses a method of the state.
#[derive(Default)]
struct Gate(Mutex<Option<(oneshot::Sender<()>, mpsc::Receiver<()>)>>);

impl Gate {
    /// The next call reports its arrival to the receiver, and waits until the sender is dropped.
    fn close(&self) -> (oneshot::Receiver<()>, mpsc::Sender<()>) {
        let ((arrive, arrived), (resume, resumed)) = (oneshot::channel(), mpsc::channel());
        *self.0.lock().unwrap() = Some((arrive, resumed));
        (arrived, resume)
    }

    fn pass(&self) {
        let closed = self.0.lock().unwrap().take();
        if let Some((arrive, resumed)) = closed {
            let _ = (arrive.send(()), resumed.recv());
        }
    }
}

async fn soon<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(DEADLINE, future).await.unwrap()
}

async fn connect(cluster: &TestCluster) -> Engine {
    let client = Engine::client([cluster.address(1)]).request_timeout(REQUEST_TIMEOUT);
    eventually_async("the client is admitted", async || client.clone().connect().await).await
}

async fn open(db: &Engine, name: &str) -> Replicated<Plain> {
    db.replicated(name, Plain::default()).await.unwrap()
}

/// Appends one record for each number.
async fn push<const BYTES: u64>(
    list: &Replicated<List<BYTES>>,
    numbers: impl IntoIterator<Item = u64>,
) {
    for number in numbers {
        list.start(&number.to_string()).await.unwrap();
    }
}

async fn numbers<const BYTES: u64>(list: &Replicated<List<BYTES>>) -> Vec<u64> {
    list.read(|state| state.numbers.clone()).await.unwrap()
}

#[track_caller]
fn assert_stopped<T: std::fmt::Debug>(result: Result<T, Error>, words: &str) {
    assert!(
        matches!(&result, Err(Error::StateMachine { why, .. }) if why.contains(words)),
        "{result:?}"
    );
}

#[tokio::test]
async fn concurrent_callers_get_their_own_outputs_across_any_borders() {
    let cluster = TestCluster::new(1);
    // With this limit, batches fill their records.
    let node = start_engine(cluster.builder(1).value_bytes_max(1024)).await;
    let client = connect(&cluster).await;
    let copies = [open(&node, "m").await, open(&node, "m").await, open(&client, "m").await];
    for round in 0..4 {
        let calls = (0..60).map(|call| {
            let (copy, number) = (copies[call as usize % 3].clone(), round * 100 + call);
            tokio::spawn(async move { (number, copy.execute(&format!("{number:<100}")).await) })
        });
        let outputs = join_all(calls).await;
        let all = numbers(&copies[0]).await;
        assert_eq!(all.len() as u64, (round + 1) * 60);
        for (number, output) in outputs.into_iter().map(Result::unwrap) {
            let (index, applied) = output.unwrap();
            assert_eq!((applied, all[index as usize - 1]), (number, number));
        }
        assert_eq!(numbers(&copies[2]).await, all);
        assert_eq!(numbers(&open(&client, "m").await).await, all);
        let shards = node.shards().await.unwrap();
        match round {
            0 => node.split(node.first("m/log/"..).await.unwrap().unwrap().key).await.unwrap(),
            // This border separates the head from new records.
            1 => node.split("m/i").await.unwrap(),
            _ => node.merge(shards[0].id, shards[1].id).await.unwrap(),
        };
    }
    let refusal = copies[0].start(&"1".repeat(1024)).await;
    let Err(Error::TooLarge { bytes_max, .. }) = refusal else { panic!("{refusal:?}") };
    assert_eq!(copies[0].execute(&"0".repeat(bytes_max as usize)).await, Ok((241, 0)));
    shut_down([client, node]).await;
}

/// A stored value that begins with these numbers.
fn row(numbers: &[u64], rest: &[u8]) -> Vec<u8> {
    let numbers: Vec<u8> = numbers.iter().flat_map(|number| number.to_be_bytes()).collect();
    [&b"rsm1"[..], &numbers, rest].concat()
}

/// Stores the machine `m`, with the commands 5 and 6 in its snapshot, and 7 and 80 in one record. Never change these
/// bytes: released programs have stored them.
async fn store_golden_rows(db: &Engine) {
    for (key, value) in [
        ("m/head", row(&[4, 0xbb, 137], b"")),
        ("m/log/fffffffffffffffb", row(&[4, 0xbb, 137, 0xaa], b"\0\0\0\x017\0\0\0\x0280")),
        ("m/snapshot", row(&[2, 0xaa, 68, 4], b"\xe5\x1c\x72\x7b")),
        ("m/state/0000000000000002/0000000000000000", b"5\n6".to_vec()),
        ("m/state/0000000000000002/0000000000000003", b"\n".to_vec()),
    ] {
        db.put(key, value).await.unwrap();
    }
}

#[tokio::test]
async fn a_machine_keeps_its_bytes() {
    let db = start_engine(temporary_builder()).await;
    store_golden_rows(&db).await;
    let list = db.replicated("m", List::<100>::default()).await.unwrap();
    assert_eq!(numbers(&list).await, [5, 6, 7, 80]);
    push(&list, [9]).await;
    trims::await_snapshot(&db, "m", 5).await;
    let rows = db.keyspace("m").scan(..).into_vec().await.unwrap();
    let id = u64::from_be_bytes(rows[0].value[12..20].try_into().unwrap());
    let rows: Vec<_> =
        rows.iter().map(|it| (str::from_utf8(&it.key).unwrap(), it.value.to_vec())).collect();
    let expected = [
        ("head", row(&[5, id, 200], b"")),
        ("log/fffffffffffffffa", row(&[5, id, 200, 0xbb], b"\0\0\0\x019")),
        ("log/fffffffffffffffb", row(&[4, 0xbb, 137, 0xaa], b"\0\0\0\x017\0\0\0\x0280")),
        ("snapshot", row(&[5, id, 200, 11], b"\x9e\x72\x8a\x27")),
        ("state/0000000000000005/0000000000000000", b"5\n6\n7\n80\n9\n".to_vec()),
    ];
    assert_eq!(rows, expected);
}

#[tokio::test]
async fn a_stored_state_continues_at_its_index() {
    let db = start_engine(temporary_builder()).await;
    store_golden_rows(&db).await;
    let stored = |length| Plain { numbers: vec![0; length], ..Plain::default() };
    for (length, expected) in (1..).zip([[5, 6, 7, 80], [0, 0, 7, 80], [0, 0, 0, 80], [0; 4]]) {
        assert_eq!(numbers(&db.replicated("m", stored(length)).await.unwrap()).await, expected);
    }
    assert_stopped(db.replicated("m", stored(5)).await, "initial state");
}

#[tokio::test]
async fn foreign_and_damaged_rows_are_refused_and_left_alone() {
    let db = start_engine(temporary_builder()).await;
    for (name, key) in [("users", "ann"), ("git", "head")] {
        db.keyspace(name).put(key, "mine").await.unwrap();
        assert_stopped(db.replicated(name, Plain::default()).await, "another name");
        let rows = db.keyspace(name).scan(..).into_vec().await.unwrap();
        assert!(matches!(&rows[..], [row] if row.value == "mine"));
    }
    let long = db.replicated(&"n".repeat(4090), Plain::default()).await;
    assert!(matches!(long, Err(Error::InvalidKey { .. })));

    let record = "m/log/fffffffffffffffb";
    for (key, value, words) in [
        (record, b"mine".to_vec(), record),
        (record, row(&[4, 0xbb, 137, 0xaa], b"\xff\xff\xff\xff"), record),
        (record, row(&[4, 0xbb, 137, 0xaa], b"\0\0\0\x017"), "command 3"),
        (record, row(&[4, 0xbb, 137, 0xcc], b"\0\0\0\x017\0\0\0\x018"), "salvage"),
        (record, row(&[4, 0xbb, 137, 0xaa], b"\0\0\0\x017\0\0\0\x01\xff"), "decode command 4"),
        ("m/head", row(&[u64::MAX, 1, 1], b""), "command 5"),
        ("m/snapshot", b"mine".to_vec(), "m/snapshot"),
        ("m/state/0000000000000002/0000000000000000", b"5\n7".to_vec(), "intact snapshot"),
        ("m/state/0000000000000002/0000000000000003", Vec::new(), "intact snapshot"),
    ] {
        store_golden_rows(&db).await;
        db.put(key, value).await.unwrap();
        assert_stopped(db.replicated("m", Plain::default()).await, words);
    }
}

#[tokio::test]
async fn a_panic_stops_only_its_copy() {
    let db = start_engine(temporary_builder()).await;
    let (list, other) = (open(&db, "m").await, open(&db, "other").await);
    let error = list.execute(&"one".to_owned()).await.unwrap_err();
    assert!(error == Error::Skipped { index: 1 } && error.maybe_committed(), "{error}");
    assert_stopped(list.local(|_| ()).await, "not a number");
    assert_stopped(list.start(&"2".to_owned()).await, "not a number");
    assert_eq!(other.execute(&"3".to_owned()).await, Ok((1, 3)));
}

#[tokio::test]
async fn a_restored_backup_stops_copies_that_are_ahead_of_it() {
    let (db, directory) = (start_engine(temporary_builder()).await, tempfile::tempdir().unwrap());
    let file = directory.path().join("keys.backup");
    store_golden_rows(&db).await;
    db.backup_to(&file, Default::default()).await.unwrap();
    let awake = open(&db, "m").await;
    // These wake when the new log is shorter than theirs, as long, and longer.
    let mut sleepers = Vec::new();
    for _ in 0..3 {
        let list = open(&db, "m").await;
        sleepers.push((list.local(|state| state.in_apply.close()).await.unwrap(), list));
    }
    push(&awake, [1]).await;
    assert_eq!(numbers(&awake).await, [5, 6, 7, 80, 1]);
    for ((arrived, _), _) in &mut sleepers {
        soon(arrived).await.unwrap();
    }
    db.delete_range(KeyRange::prefix("m/")).await.unwrap();
    assert_stopped(awake.start(&"2".to_owned()).await, "deleted");
    db.restore_backup(&file, "").await.unwrap();

    let new = open(&db, "m").await;
    for ((_, resume), list) in sleepers {
        drop(resume);
        eventually_async("the copy stops", async || list.local(|_| ()).await.is_err()).await;
        assert_stopped(list.read(|_| ()).await, "restored backup");
        push(&new, [3]).await;
    }
    assert_eq!(numbers(&new).await, [5, 6, 7, 80, 3, 3, 3]);
}

#[test]
fn copies_end_with_their_handle_or_engine_and_need_no_runtime() {
    let directory = tempfile::tempdir().unwrap();
    for round in 1..=3 {
        let list = open_blocking(&directory).replicated("m", Plain::default()).unwrap();
        assert_eq!(list.execute(&"7".to_owned()), Ok((round, 7)));
    }
    let db = open_blocking(&directory);
    let list = db.replicated("m", Plain::default()).unwrap();
    db.shutdown().unwrap();
    assert_eq!(list.local(|_| ()), Err(Error::Shutdown));
    assert_eq!(list.start(&"7".to_owned()), Err(Error::Shutdown));

    // Not even a running `apply` keeps a directory.
    let db = temporary_builder().start_blocking().unwrap();
    let (path, state) = (db.engine().directory().to_owned(), Plain::default());
    let ((arrived, resume), alive) = (state.in_apply.close(), Arc::downgrade(&state.in_apply));
    let list = db.replicated("m", state).unwrap();
    list.start(&"1".to_owned()).unwrap();
    arrived.blocking_recv().unwrap();
    drop((list, db));
    eventually("the directory is removed", || !path.exists());
    drop(resume);
    eventually("the state is dropped", || alive.strong_count() == 0);
}

#[tokio::test]
async fn closing_waits_for_the_running_command_and_applies_no_other() {
    let db = start_engine(temporary_builder()).await;
    let list = open(&db, "m").await;
    let (arrived, resume) = list.local(|state| state.in_apply.close()).await.unwrap();
    push(&list, [1]).await;
    soon(arrived).await.unwrap();
    push(&list, [2]).await;
    let mut closing = std::pin::pin!(list.close());
    assert!(futures_util::FutureExt::now_or_never(&mut closing).is_none());
    drop(resume);
    soon(closing).await;
    assert_eq!((list.applied(), list.start(&"3".to_owned()).await), (1, Err(Error::Shutdown)));
}
