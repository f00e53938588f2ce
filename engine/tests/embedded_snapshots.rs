//! Snapshots show one moment beside transactions, splits and merges, and any number of them leaves room for other work.

use crate::kit::{
    REQUEST_TIMEOUT, TestCluster, builder_in, eventually_async, shut_down, start_engine, such_that,
};
use crate::released::archive;
use flotilla::backup::BackupOptions;
use flotilla::{
    Builder, Bytes, Engine, Error, KeyValue, PutOptions, UpgradeOrder, View, WriteBatch,
};
use flotilla_engine::host::Host;
use flotilla_router::PageOptions;
use flotilla_shard::{
    Answer, Decision, Expiry, FORMAT_20, KeyRange, Kind, Lock, NewRow, Operation, Origin,
    Transaction, TransactionOutcome, TransactionStep, Write, WriteOutcome,
};
use futures_util::future::{join, join_all, try_join_all};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

async fn await_newest_format(db: &Engine) {
    let has_format = async || db.router().cluster().has_format(FORMAT_20);
    eventually_async("the cluster has the newest format", has_format).await;
}

async fn open(builder: Builder) -> Engine {
    let db = start_engine(builder).await;
    await_newest_format(&db).await;
    db
}

fn deadline() -> Instant {
    Instant::now() + REQUEST_TIMEOUT
}

fn gauge(db: &Engine, name: &str) -> u64 {
    let families = db.registry().gather();
    let family = families.iter().find(|family| family.name() == name).unwrap();
    family.get_metric()[0].get_gauge().get_value() as u64
}

/// All rows of `view`, which must be the same in both directions.
async fn rows(view: &View) -> Vec<KeyValue> {
    let forwards = view.scan(..).into_vec().await.unwrap();
    let mut backwards = view.scan(..).reverse().into_vec().await.unwrap();
    backwards.reverse();
    assert_eq!(forwards, backwards);
    forwards
}

fn text(rows: &[KeyValue]) -> String {
    let pairs =
        rows.iter().map(|row| format!("{}={}", row.key.escape_ascii(), row.value.escape_ascii()));
    pairs.collect::<Vec<_>>().join(" ")
}

/// Sends a transaction's step to the shard of `key`, as a coordinator would.
async fn step(db: &Engine, key: &str, step: TransactionStep) -> TransactionOutcome {
    let range = db.router().map().lookup(key.as_bytes()).unwrap().range.clone();
    let write = Operation::Write(Write::Transaction { range, step: Box::new(step) });
    match db.router().start(write, deadline()).await {
        Ok(Answer::Written(WriteOutcome::Transaction(outcome))) => outcome,
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn a_transaction_is_whole_between_its_commit_and_its_release() {
    let directory = tempfile::tempdir().unwrap();
    let db = open(builder_in(&directory).split_at(["m"])).await;
    try_join_all(["a", "p", "q", "s"].map(|key| db.put(key, "0"))).await.unwrap();
    let name = Origin { session: 7, session_born_ms: 1, sequence: 1, lowest_unacknowledged: 1 };
    let transaction = Transaction { name, anchor: "a".into(), lifetime_ms: u32::MAX };
    for (keys, range) in [(&["a"][..], None), (&["n", "p", "s"], Some(KeyRange::new("x", None)))] {
        let lock = Lock {
            transaction: transaction.clone(),
            keys: keys.iter().copied().map(Bytes::from).collect(),
            reads: Vec::new(),
            guards: Vec::new(),
            ranges: Vec::from_iter(range),
            waits: false,
            stores: true,
        };
        step(&db, keys[0], TransactionStep::Lock(lock)).await;
    }
    let before = db.snapshot(..).await.unwrap();

    let row = |key: &'static str| {
        let value = (key != "p").then(|| Bytes::from("1"));
        NewRow { key: key.into(), value, expiry: Expiry::Never, kind: Kind::String }
    };
    let decision = Decision { version: 100, rows: ["n", "p", "s", "y", "z"].map(row).to_vec() };
    let (id, reply) = (transaction.id(), WriteOutcome::Batch { version: 100, written: true });
    let commit =
        TransactionStep::Commit { id, rows: vec![row("a")], owed: decision.clone(), reply };
    assert_eq!(step(&db, "a", commit).await, TransactionOutcome::Committed);
    let (all, without_anchor) = (db.snapshot(..).await.unwrap(), db.snapshot("m"..).await.unwrap());
    let point = db.router().read_point(vec![KeyRange::whole()], deadline()).await.unwrap();
    step(&db, "m", TransactionStep::Release { name, decision }).await;

    assert_eq!(text(&rows(&before.view()).await), "a=0 p=0 q=0 s=0");
    let stored = rows(&db.view()).await;
    assert_eq!(text(&stored), "a=1 n=1 q=0 s=1 y=1 z=1");
    assert_eq!(rows(&all.view()).await, stored, "the versions are equal too");
    assert_eq!(rows(&without_anchor.view()).await, stored[1..]);
    let values = without_anchor.get_many(["p", "q", "z"]).await.unwrap();
    assert_eq!(values, [None, Some(Bytes::from("0")), Some(Bytes::from("1"))]);
    let found = point.get_versions(vec!["a".into()], deadline()).await.unwrap().remove(0).unwrap();
    assert_eq!((found.version, found.value.len()), (100, 0));
    for (reverse, expected) in [(false, "anqsyz"), (true, "zysqna")] {
        let options = PageOptions { rows_max: 1, bytes_max: 99, reverse, keys_only: true };
        let (mut keys, mut rest) = (String::new(), Some(KeyRange::whole()));
        while let Some(range) = rest {
            let page = point.page(range, options, deadline()).await.unwrap();
            assert!(page.rows.len() <= 1 && page.rows.iter().all(|row| row.1.value.is_empty()));
            keys.extend(page.rows.iter().map(|row| char::from(row.0[0])));
            rest = page.rest;
        }
        assert_eq!(keys, expected);
    }
    db.shutdown().await.unwrap();
}

/// Runs `change` while `db` makes transfers, and `readers` check their sum in snapshots.
async fn beside_transfers<T>(
    db: &Engine,
    readers: [&Engine; 4],
    change: impl Future<Output = T>,
) -> T {
    let (begun, is_over) = (Instant::now(), AtomicBool::new(false));
    let goes_on = async |round: i64| {
        // The load eases with time, because on a slow machine keys that are always locked would not move.
        tokio::time::sleep(begun.elapsed().saturating_sub(Duration::from_secs(2)) / 8).await;
        round < 3 || !is_over.load(Relaxed)
    };
    let pay = async |payer: i64| {
        let mut round = 0;
        while goes_on(round).await {
            round += 1;
            let mut batch = WriteBatch::new();
            batch.add(((payer + round) % 8).to_string(), -round);
            batch.add(((payer + round + 3) % 8).to_string(), round);
            db.write(batch).await.unwrap();
        }
    };
    let number = |row: &KeyValue| String::from_utf8_lossy(&row.value).parse::<i64>().unwrap();
    let check = async |reader: usize| {
        let mut round = 0;
        while goes_on(round).await {
            let snapshot = readers[reader].snapshot(..).await.unwrap();
            let rows = snapshot.view().scan(..).into_vec().await.unwrap();
            assert_eq!(rows.iter().map(number).sum::<i64>(), 0, "{}", text(&rows));
            round += 1;
        }
    };
    let changed = async {
        let result = change.await;
        is_over.store(true, Relaxed);
        result
    };
    tokio::join!(changed, join(pay(0), pay(4)), check(0), check(1), check(2), check(3)).0
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sums_hold_for_nodes_and_clients_under_transfers_splits_and_merges() {
    let cluster = TestCluster::new(3);
    let nodes = cluster.start_all(|node| node.split_at(["2", "6"])).await;
    let client = Engine::client([cluster.address(2)]).request_timeout(REQUEST_TIMEOUT);
    let client = client.connect().await.unwrap();
    let readers = [&nodes[1], &nodes[1], &nodes[2], &client];
    join_all(readers.map(await_newest_format)).await;
    let db = &nodes[0];
    let lower = db.split("2").await.unwrap();
    let upper = beside_transfers(db, readers, db.split("4")).await.unwrap();
    beside_transfers(db, readers, db.merge(lower, upper)).await.unwrap();

    // Clients of earlier releases take a backup point for each snapshot.
    let mut points = Vec::new();
    for _ in 0..16 {
        points.push(client.router().take_cut(deadline()).await.unwrap());
    }
    let backups = tempfile::tempdir().unwrap();
    db.backup_to(backups.path(), BackupOptions::default()).await.unwrap();
    drop(points);
    client.shutdown().await.unwrap();
    shut_down(nodes).await;
}

#[tokio::test]
async fn each_of_many_snapshots_keeps_its_value_of_a_hot_key() {
    let directory = tempfile::tempdir().unwrap();
    let db = open(builder_in(&directory).split_at(["m"])).await;
    let mut snapshots = Vec::new();
    for number in 0..120 {
        db.put("hot", number.to_string()).await.unwrap();
        snapshots.push((number, db.snapshot(..).await.unwrap()));
        if number % 3 == 2 {
            snapshots.remove(snapshots.len() / 2);
        }
    }
    for (number, snapshot) in snapshots {
        assert_eq!(snapshot.get("hot").await.unwrap().unwrap(), number.to_string());
    }
    let is_released = async || gauge(&db, "flotilla_router_read_pins") == 0;
    eventually_async("all pins are released", is_released).await;
    db.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_shard_with_too_many_snapshots_refuses_further_ones_but_no_backup() {
    let (directory, backups) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let db = open(builder_in(&directory).shards(1)).await;
    let mut snapshots = try_join_all((0..4096).map(|_| db.snapshot(..))).await.unwrap();
    assert!(matches!(db.snapshot(..).await, Err(Error::Busy { .. })));
    db.put("k", "v").await.unwrap();
    db.backup_to(backups.path(), BackupOptions::default()).await.unwrap();
    snapshots.pop();
    assert_eq!(db.snapshot(..).await.unwrap().get("k").await, Ok(Some("v".into())));
    assert_eq!(snapshots[0].get("k").await, Ok(None));
    db.shutdown().await.unwrap();
}

#[tokio::test]
async fn the_oldest_snapshots_end_when_memory_is_short_but_never_a_lone_one() {
    let (directory, backups) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let builder = builder_in(&directory).memtable_bytes(1 << 20).merged_memtable_bytes(0);
    let db = open(builder.split_at(["m"])).await;
    db.put("z", "old").await.unwrap();
    let (lone, mut snapshots) = (db.snapshot("m"..).await.unwrap(), Vec::new());
    db.put("z", "new").await.unwrap();
    for number in 0..100_u8 {
        db.put("hot", vec![number; 200 << 10]).await.unwrap();
        snapshots.push(try_join_all((0..10).map(|_| db.snapshot(.."m"))).await.unwrap());
    }
    eventually_async("less than half of the pinned values is in memory", async || {
        such_that(gauge(&db, "flotilla_store_merged_memtable_bytes"), |bytes| *bytes < 8 << 20)
    })
    .await;
    db.backup_to(backups.path(), BackupOptions::default()).await.unwrap();
    let mut ended = 0;
    for (number, same) in (0_u8..).zip(&snapshots) {
        match same[0].get("hot").await {
            Err(Error::SnapshotOver) if number < 99 => ended += 1,
            value => assert_eq!(value.unwrap().unwrap()[0], number),
        }
    }
    assert!(ended > 0);
    assert_eq!(lone.get("z").await, Ok(Some("old".into())));
    db.shutdown().await.unwrap();
}

#[tokio::test]
async fn keys_expire_before_a_snapshot_but_never_in_it() {
    let directory = tempfile::tempdir().unwrap();
    let db = open(builder_in(&directory).split_at(["m"])).await;
    // On a slow machine the keys may expire before the snapshot is taken.
    let mut ttl = Duration::from_millis(100);
    let early = loop {
        let options = PutOptions::new().expires_in(ttl);
        try_join_all(["a", "z"].map(|key| db.put_with(key, "v", &options))).await.unwrap();
        let snapshot = db.snapshot(..).await.unwrap();
        if rows(&snapshot.view()).await.len() == 2 {
            break snapshot;
        }
        ttl *= 2;
    };
    // No read may log the time meanwhile, because the snapshots must do that themselves.
    tokio::time::sleep(ttl + Duration::from_millis(150)).await;
    assert_eq!(db.snapshot(.."m").await.unwrap().get("a").await, Ok(None));
    assert_eq!(text(&rows(&db.snapshot(..).await.unwrap().view()).await), "");
    assert_eq!(text(&rows(&early.view()).await), "a=v z=v");
    db.shutdown().await.unwrap();
}

#[tokio::test]
async fn before_an_upgrade_snapshots_are_read_only_forwards() {
    let directory = tempfile::tempdir().unwrap();
    let released =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released/f55d1e1/marked-keys.tar.gz");
    let data = directory.path().join("data");
    archive::unpack(&released, &data);
    let db = start_engine(builder_in(&data)).await;
    db.put_with("brief", "v", &PutOptions::new().expires_in(Duration::from_millis(1)))
        .await
        .unwrap();
    eventually_async("the key expires", async || db.get("brief").await == Ok(None)).await;
    let (stored, old) = (rows(&db.view()).await, db.snapshot(..).await.unwrap());
    db.put("later", "v").await.unwrap();
    for row in &stored {
        assert_eq!(old.get(&row.key).await.unwrap().as_ref(), Some(&row.value));
    }
    let refused = old.view().last(..).await.unwrap_err();
    assert!(matches!(&refused, Error::Cluster(why) if why.contains("upgrade finish")), "{refused}");

    db.upgrade(UpgradeOrder::Finish).unwrap();
    await_newest_format(&db).await;
    assert_eq!(old.view().scan(..).into_vec().await.unwrap(), stored);
    let new = db.snapshot(..).await.unwrap();
    assert_eq!(new.view().last(.."m").await.unwrap().unwrap().key, "later");
    db.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_client_of_a_new_cluster_reads_backwards_at_once() {
    let cluster = TestCluster::new(3);
    let nodes = cluster.start_all(|node| node).await;
    let client = Engine::client([cluster.address(1)]).request_timeout(REQUEST_TIMEOUT);
    let client = client.connect().await.unwrap();
    assert_eq!(client.snapshot(..).await.unwrap().view().last(..).await, Ok(None));
    shut_down([client].into_iter().chain(nodes)).await;
}

#[tokio::test]
async fn the_snapshot_of_a_client_waits_for_an_imminent_upgrade() {
    let directory = tempfile::tempdir().unwrap();
    let released =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released/631e5e29/one-replica.tar.gz");
    let data = directory.path().join("data");
    archive::unpack(&released, &data);
    let node = start_engine(builder_in(&data)).await;
    let address = node.listen("127.0.0.1:0".parse().unwrap()).unwrap().to_string();
    let client = Engine::client([address]).request_timeout(REQUEST_TIMEOUT);
    let client = client.connect().await.unwrap();
    client.put("new/key", "v").await.unwrap();
    assert!(!client.router().cluster().has_format(FORMAT_20));

    // A node reports this between its mark and the upgrade, which is too short a time for a test.
    client.router().cluster().note_rising(true);
    let mut snapshot = Box::pin(client.snapshot(KeyRange::prefix("new/")));
    assert!(futures_util::FutureExt::now_or_never(snapshot.as_mut()).is_none());
    node.upgrade(UpgradeOrder::Finish).unwrap();
    await_newest_format(&client).await;
    assert_eq!(snapshot.await.unwrap().view().last(..).await.unwrap().unwrap().key, "new/key");
    shut_down([client, node]).await;
}

#[tokio::test]
async fn snapshots_and_backups_outlast_their_shard_and_delay_no_merge() {
    let directory = tempfile::tempdir().unwrap();
    let builder = || builder_in(&directory).split_at(["m"]);
    let db = open(builder()).await;
    try_join_all(["a", "b", "c", "d", "y"].map(|key| db.put(key, "stored"))).await.unwrap();
    db.shutdown().await.unwrap();
    let db = open(builder()).await;
    db.put("z", "recent").await.unwrap();
    let snapshot = db.snapshot("m"..).await.unwrap();
    let point = db.router().take_cut(deadline()).await.unwrap();
    let read_point =
        async || (point.record(1).await.unwrap(), point.chunk(1, None, 0, 1 << 20).await.unwrap());
    let before = read_point().await;
    db.put("y", "later").await.unwrap();

    let [taker, giver] = [0, 1].map(|at| point.shards()[at].0.group);
    db.router().merge(giver, taker, deadline()).await.unwrap();
    let is_removed = async || db.status().shards.iter().all(|shard| shard.group != giver);
    eventually_async("the merged shard's replica is removed", is_removed).await;
    db.split("c").await.unwrap();
    let pinned = snapshot.view().scan("m"..).into_vec().await.unwrap();
    assert_eq!(text(&pinned), "y=stored z=recent");
    assert_eq!(read_point().await, before);
    // Pins do not keep the store open.
    db.shutdown().await.unwrap();
    open(builder()).await.shutdown().await.unwrap();
}
