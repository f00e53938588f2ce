//! Shards split and merge, and clients do not notice.

use crate::kit::{builder_in, open_engine};
use flotilla::backup::{BackupOptions, RestoreOptions, restore};
use flotilla::{Engine, Error, GroupId, KeyValue, PutOptions, SessionName, Transaction, WriteName};
use futures_util::future::join_all;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, SystemTime};

const ROWS: usize = 600;

async fn open(path: &Path, replicas: u64) -> Engine {
    // Set the number of shards explicitly. Otherwise the planner would change them during the test.
    let builder = builder_in(path).replicas(replicas).shards(1);
    builder.start().await.unwrap()
}

fn key(number: usize) -> String {
    format!("row/{number:04}")
}

async fn fill(db: &Engine) {
    let puts = (0..ROWS).map(|number| db.put(key(number), vec![b'v'; 100]));
    assert!(join_all(puts).await.iter().all(Result::is_ok));
}

async fn rows(db: &Engine, prefix: &str, is_reverse: bool) -> Vec<KeyValue> {
    let (mut scan, mut rows) = (db.scan_prefix(prefix), Vec::new());
    if is_reverse {
        scan = scan.reverse();
    }
    while let Some(row) = scan.next().await {
        rows.push(row.unwrap());
    }
    rows
}

/// The shards with their first keys, once all have reported.
async fn starts(db: &Engine) -> Vec<(GroupId, String)> {
    let shards = db.shards().await.unwrap().into_iter();
    shards.map(|it| (it.id, String::from_utf8(it.range.start.to_vec()).unwrap())).collect()
}

fn refusal<T: std::fmt::Debug>(result: Result<T, Error>) -> String {
    match result {
        Err(Error::Cluster(text)) => text,
        other => panic!("not refused: {other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rows_keep_their_versions_and_times_through_splits_merges_and_restarts() {
    let directory = tempfile::tempdir().unwrap();
    let db = open(directory.path(), 1).await;
    fill(&db).await;
    let at = SystemTime::UNIX_EPOCH + Duration::from_secs(4_000_000_000);
    db.put_with(key(500), "lease", &PutOptions::new().expires_at(at)).await.unwrap();
    let before = rows(&db, "", false).await;

    let upper = db.split_in_halves(GroupId(1)).await.unwrap();
    let middle = db.split(key(100)).await.unwrap();
    assert_eq!(db.split(key(100)).await.unwrap(), middle);
    let split = starts(&db).await;
    assert_eq!(split[..2], [(GroupId(1), String::new()), (middle, key(100))]);
    assert!(split[2].0 == upper && (key(290)..key(310)).contains(&split[2].1), "{split:?}");
    db.shutdown().await.unwrap();

    let db = open(directory.path(), 1).await;
    let late = |row: &KeyValue| row.expires_at.map(|time| time.duration_since(at).unwrap());
    let after = rows(&db, "", false).await;
    assert!(late(&after[500]).unwrap() < Duration::from_secs(60));
    assert_eq!(after[..500], before[..500]);
    assert_eq!(starts(&db).await, split);
    let left = db.merge(middle, upper).await.unwrap();
    let left = db.merge(GroupId(1), left).await.unwrap();
    assert_eq!(starts(&db).await, [(left, String::new())]);
    db.shutdown().await.unwrap();

    // The initial shard was merged away.
    let db = open(directory.path(), 1).await;
    assert_eq!(rows(&db, "", false).await[..500], before[..500]);
    assert!(left != GroupId(1) && db.split(key(7)).await.unwrap() > middle);
    db.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_cannot_be_split_or_merged_is_refused_with_a_reason() {
    let directory = tempfile::tempdir().unwrap();
    let db = open(directory.path(), 1).await;
    assert!(refusal(db.split_in_halves(GroupId(1)).await).contains("fewer than two keys"));
    assert!(refusal(db.split_in_halves(GroupId(9)).await).contains("no shard 9"));
    assert!(refusal(db.split_in_halves(GroupId(0)).await).contains("no shard 0"));
    let (second, third) = (db.split("b").await.unwrap(), db.split("c").await.unwrap());
    assert!(refusal(db.merge(GroupId(1), third).await).contains("not neighbours"));
    assert!(refusal(db.merge(second, second).await).contains("not neighbours"));
    assert_eq!(db.merge(second, third).await.unwrap(), second);
    assert!(refusal(db.merge(second, third).await).contains("no shard"));
    db.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_named_write_and_a_snapshot_outlast_the_move_of_their_keys() {
    let directory = tempfile::tempdir().unwrap();
    let db = open(directory.path(), 1).await;
    let (session, name) =
        (db.session(SessionName::new()), WriteName { sequence: 1, lowest_unacknowledged: 1 });
    let version = session.put(name, "x", "first").await.unwrap();
    let snapshot = db.snapshot(..).await.unwrap();
    db.split("m").await.unwrap();
    db.put("x", "second").await.unwrap();
    assert_eq!(session.put(name, "x", "first").await.unwrap(), version);
    assert_eq!(db.get("x").await.unwrap().unwrap(), "second");
    assert_eq!(snapshot.get("x").await.unwrap().unwrap(), "first");
    drop(snapshot);
    db.shutdown().await.unwrap();
}

const ACCOUNTS: usize = 6;

/// The key of an account. The accounts are spread among the other rows.
fn account(number: usize) -> String {
    format!("{}/account", key(number * ROWS / ACCOUNTS + 50))
}

fn amount(value: Option<&[u8]>) -> i64 {
    value.map_or(0, |text| String::from_utf8_lossy(text).parse().unwrap())
}

async fn transfer(tx: Transaction, from: usize, to: usize) -> Result<(), Error> {
    for (key, change) in [(account(from % ACCOUNTS), -1), (account(to % ACCOUNTS), 1)] {
        tx.put(&key, (amount(tx.get(&key).await?.as_deref()) + change).to_string());
    }
    Ok(())
}

fn check(rows: &[KeyValue]) {
    let plain = rows.iter().filter(|row| !row.key.ends_with(b"/account")).map(|row| &row.key[..]);
    assert!(plain.eq((0..ROWS).map(key).collect::<Vec<_>>().iter().map(String::as_bytes)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn scans_transfers_and_backups_stay_right_while_borders_move() {
    let directory = tempfile::tempdir().unwrap();
    let db = open(&directory.path().join("data"), 3).await;
    fill(&db).await;
    let (is_over, file) = (AtomicBool::new(false), directory.path().join("keys.backup"));
    let change = async {
        for round in 0..3 {
            for number in [400, 200, 130] {
                db.split(key(number + round)).await.unwrap();
            }
            while let [first, second, ..] = &starts(&db).await[..] {
                db.merge(first.0, second.0).await.unwrap();
            }
        }
        is_over.store(true, Relaxed);
    };
    let pay = async |payer: usize| {
        for round in (0..).take_while(|_| !is_over.load(Relaxed)) {
            db.transaction(|tx| transfer(tx, payer + round, payer * round)).await.unwrap();
        }
    };
    let read = async {
        while !is_over.load(Relaxed) {
            check(&rows(&db, "", false).await);
            check(&Vec::from_iter(rows(&db, "", true).await.into_iter().rev()));
            let values = db.get_many((0..ACCOUNTS).map(account)).await.unwrap();
            assert_eq!(values.iter().map(|it| amount(it.as_deref())).sum::<i64>(), 0);
        }
    };
    let back_up = async {
        for round in (0..).take_while(|round| *round == 0 || !is_over.load(Relaxed)) {
            db.backup_to(&file, BackupOptions::default()).await.unwrap();
            let restored = directory.path().join(format!("restored{round}"));
            restore(
                std::fs::File::open(&file).unwrap(),
                &restored,
                &RestoreOptions::default(),
                &mut |_| {},
            )
            .unwrap();
            let copy = open_engine(&restored).await;
            let found = rows(&copy, "", false).await;
            check(&found);
            let accounts = found.iter().filter(|row| row.key.ends_with(b"/account"));
            assert_eq!(accounts.map(|row| amount(Some(&row.value))).sum::<i64>(), 0);
            copy.shutdown().await.unwrap();
            std::fs::remove_dir_all(restored).and(std::fs::remove_file(&file)).unwrap();
        }
    };
    tokio::join!(change, join_all((0..3).map(pay)), read, back_up);
    assert_eq!(db.shards().await.unwrap()[0].voters.len(), 3);
    db.shutdown().await.unwrap();
}

#[cfg(feature = "server")]
mod served {
    use crate::kit::{Node, TestCluster, run_with};
    use rustix::process::Signal;

    fn shard(node: &Node, words: &[&str]) -> String {
        let ended = run_with(&[&["shard"], words, &["--admin-addr", &node.admin]].concat());
        assert_eq!(ended.code, Some(0), "{ended:?}");
        ended.stdout
    }

    /// An index in the source shard's log must not be compared with indexes in the destination
    /// shard's log, which are lower.
    #[test]
    fn a_watched_key_that_was_absent_is_watched_in_its_new_shard() {
        let directory = tempfile::tempdir().unwrap();
        let node = Node::serve(directory.path(), &[]);
        node.await_ready();
        let (mut watcher, mut other) = (node.client(), node.client());
        (0..200).for_each(|_| drop(other.ask_value("INCR a")));
        assert_eq!(watcher.ask_value("WATCH x"), "+OK");
        assert!(shard(&node, &["split", "--at", "m"]).starts_with("Shard 2 is new."));
        for request in ["SET x 1", "DEL x", "WATCH x"] {
            other.ask_value(request);
        }
        for request in ["MULTI", "SET x 2"] {
            watcher.ask_value(request);
        }
        assert_eq!(watcher.ask_value("EXEC"), "*-1");

        let wrong = run_with(&["shard", "merge", "1", "7", "--admin-addr", &node.admin]);
        assert!(wrong.code == Some(1) && wrong.stderr.contains("there is no shard 7"), "{wrong:?}");
        assert!(shard(&node, &["merge", "g1", "2"]).starts_with("Shard 1 has the keys of both."));
        assert!(shard(&node, &["list"]).contains("(lowest)   (highest)"));
    }

    #[test]
    fn the_last_of_three_nodes_goes_on_with_shards_that_have_split_and_merged() {
        let (_cluster, mut nodes) = TestCluster::new(3).short_waits().serve_four_shards();
        assert_eq!(nodes[0].redis("MSET 1 one b two x three"), "+OK\r\n");
        shard(&nodes[1], &["split", "--at", "m"]);
        shard(&nodes[2], &["merge", "1", "2"]);
        // With the third node down, the first node has every acknowledged write.
        nodes.pop().unwrap().process.end_by(Signal::KILL);
        nodes[0].await_reply("MSET 1 one b two x three", "+OK\r\n");
        nodes.pop().unwrap().process.end_by(Signal::KILL);

        nodes[0].await_disconnected(&[2, 3]);
        let ended =
            run_with(&["recover", "--lost", "2,3", "--apply", "--admin-addr", &nodes[0].admin]);
        assert_eq!(ended.code, Some(0), "{ended:?}");
        assert_eq!(nodes[0].redis("DBSIZE"), ":3\r\n");
        assert!(shard(&nodes[0], &["split", "--at", "y"]).contains("is new"));
        assert_eq!(nodes[0].redis("EXISTS 1 b x"), ":3\r\n");
    }
}
