//! Transactions as values, the program's own errors, and views.

use crate::kit::{borders_or, eventually_async, start_engine, such_that, temporary_builder};
use flotilla::{
    Bytes, Engine, Error, Expect, KeyRange, PutOptions, Transaction, Version, View, WriteBatch,
};
use futures_util::FutureExt;
use proptest::prelude::*;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::Duration;

const CONFLICT: Result<Option<Version>, Error> = Err(Error::Conflict { attempts: 1 });

async fn open() -> Engine {
    start_engine(temporary_builder().split_at(borders_or(&["d", "m", "r/3"]))).await
}

async fn put_all(db: &Engine, keys: &[&str]) {
    let mut batch = WriteBatch::new();
    keys.iter().for_each(|key| _ = batch.put(key, "1"));
    db.write(batch).await.unwrap();
}

#[tokio::test]
async fn a_commit_returns_the_version_of_all_its_rows() {
    let db = open().await;
    for (other, scans) in [("b", false), ("z", false), ("b", true), ("z", true)] {
        let tx = db.begin();
        tx.add("a", 1).await.unwrap();
        if scans {
            tx.scan(.., 9).await.unwrap();
        }
        tx.put(other, "1");
        assert_eq!(tx.view().get_entry("a").await.unwrap().unwrap().version, Version::PENDING);
        let version = tokio::spawn(tx.commit()).await.unwrap().unwrap().unwrap();
        for key in ["a", other] {
            assert_eq!(db.view().get_entry(key).await.unwrap().unwrap().version, version);
        }
    }
    let mut pending = WriteBatch::new();
    pending.require("a", Expect::Version(Version::PENDING)).delete("a");
    let tx = db.begin();
    tx.put("a", "own");
    tx.write(pending);
    assert_eq!(tx.commit().await, Err(Error::Unmet { key: "a".into() }));
    assert_eq!(db.get("a").await.unwrap().unwrap(), "4");
    db.shutdown().await.unwrap();
}

#[tokio::test]
async fn of_two_inserts_into_an_empty_range_one_commits_while_it_splits() {
    let db = open().await;
    let (one, two) = (db.begin(), db.begin());
    for (tx, key) in [(&one, "seat/1"), (&two, "seat/9")] {
        assert_eq!(tx.view().keyspace("seat").count(..).await, Ok(0));
        tx.put(key, "taken");
    }
    let (split, one, two) = tokio::join!(db.split("seat/5"), one.commit(), two.commit());
    split.unwrap();
    assert!(one.is_ok() && two == CONFLICT || two.is_ok() && one == CONFLICT, "{one:?} {two:?}");
    assert_eq!(db.count(..).await, Ok(1));
    db.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_key_that_expired_or_was_written_again_is_a_conflict() {
    let db = open().await;
    for (scans, expires) in [(false, false), (false, true), (true, false), (true, true)] {
        let brief = PutOptions::new().expires_in(Duration::from_millis(300));
        let options = if expires { brief } else { PutOptions::new() };
        let tx = eventually_async("a transaction has seen the key", async || {
            db.put_with("a", "1", &options).await.unwrap();
            let tx = db.begin();
            let is_seen = match scans {
                true => !tx.scan(.., 9).await.unwrap().is_empty(),
                false => tx.get("a").await.unwrap().is_some(),
            };
            such_that(tx, |_| is_seen)
        })
        .await;
        tx.put("z", "skew");
        if expires {
            let is_gone = async || such_that(db.get("a").await.unwrap(), Option::is_none);
            eventually_async("the key has expired", is_gone).await;
        } else {
            db.delete("a").await.unwrap();
            db.put("a", "1").await.unwrap();
        }
        assert_eq!(tx.commit().await, CONFLICT, "{scans} {expires}");
    }
    assert_eq!(db.get("z").await, Ok(None));
    db.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_limited_scan_conflicts_only_with_writes_up_to_its_last_row() {
    let db = open().await;
    let queue = db.keyspace("r");
    for (reverse, other, commits) in
        [(false, "5", true), (false, "1", false), (true, "3", true), (true, "5", false)]
    {
        queue.clear().await.unwrap();
        put_all(&db, &["r/4"]).await;
        let tx = db.begin();
        let view = queue.at(&tx);
        let head = if reverse { view.last(..).await } else { view.first(..).await };
        queue.delete_in(&tx, head.unwrap().unwrap().key);
        queue.put(other, "1").await.unwrap();
        let commit = tx.commit().await;
        assert!(if commits { commit.is_ok() } else { commit == CONFLICT }, "{other}: {commit:?}");
    }
    db.shutdown().await.unwrap();
}

#[tokio::test]
async fn reads_of_different_moments_do_not_commit_but_those_of_a_snapshot_do() {
    let db = open().await;
    let snapshot = db.snapshot(..).await.unwrap();
    let (torn, reader, writer) = (db.begin(), snapshot.begin(), snapshot.begin());
    for tx in [&torn, &reader, &writer] {
        assert_eq!(tx.scan(.."c", 9).await, Ok(Vec::new()));
    }
    put_all(&db, &["a", "z"]).await;
    assert_eq!((torn.get("z").await, reader.get("z").await), (Ok(Some("1".into())), Ok(None)));
    writer.put("n", "1");
    assert_eq!(torn.commit().await, CONFLICT);
    assert_eq!(reader.commit().await, Ok(None));
    assert_eq!(writer.commit().await, CONFLICT);

    let narrow = db.snapshot(.."c").await.unwrap().begin();
    assert_eq!(narrow.scan(.., 9).await, Err(Error::OutsideSnapshot));
    assert_eq!(narrow.get("z").await, Err(Error::OutsideSnapshot));
    narrow.put("z", narrow.get("a").await.unwrap().unwrap());
    assert!(narrow.commit().await.unwrap().is_some());
    db.shutdown().await.unwrap();
}

#[derive(Debug, PartialEq)]
enum Refusal {
    Rows(usize),
    Engine(Error),
}

impl From<Error> for Refusal {
    fn from(error: Error) -> Refusal {
        Refusal::Engine(error)
    }
}

#[tokio::test]
async fn an_own_error_rolls_back_and_never_rests_on_torn_reads() {
    let db = open().await;
    for (interferes, expected_runs) in [(true, 2), (false, 1)] {
        let runs = AtomicU32::new(0);
        let refused = db.try_transaction(async |tx| {
            let low = tx.scan(.."m", 9).await?.len();
            if runs.fetch_add(1, Relaxed) == 0 && interferes {
                put_all(&db, &["a", "z"]).await;
            }
            let high = tx.scan("m".., 9).await?.len();
            tx.put("b", "never");
            Err::<(), _>(Refusal::Rows(low + high))
        });
        assert_eq!(refused.await, Err(Refusal::Rows(2)));
        assert_eq!(runs.into_inner(), expected_runs);
    }
    assert_eq!(db.get("b").await, Ok(None));
    db.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_handle_that_is_used_after_its_end_says_so() {
    let db = open().await;
    let (committed, dropped) = (db.begin(), db.begin());
    let leaked = db.transaction(async |tx| Ok(tx)).await.unwrap();
    let handles = [Transaction::clone(&committed), Transaction::clone(&dropped), leaked];
    dropped.put("a", "rolled back");
    dropped.rollback();
    committed.commit().await.unwrap();
    for tx in handles {
        tx.put("a", "late");
        for error in [tx.get("a").await.unwrap_err(), tx.scan(.., 1).await.unwrap_err()] {
            assert!(error.to_string().contains("has ended") && !error.is_retryable(), "{error}");
        }
    }
    assert_eq!(db.get("a").await, Ok(None));
    db.shutdown().await.unwrap();
}

/// The closure's write through the engine is a conflict for its first run. In later runs it waits
/// until their locks have expired.
#[tokio::test]
async fn a_closure_that_outlives_its_locks_is_told() {
    let db = open().await;
    let hasty = db.with_timeout(Duration::from_secs(2));
    eventually_async("a run gets its locks before the timeout", async || {
        let ran = hasty.transaction(async |tx| {
            tx.add("a", 1).await?;
            db.put("a", "0").await
        });
        such_that(ran.await.unwrap_err(), |error| matches!(error, Error::LocksExpired { .. }))
    })
    .await;
    db.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_scan_that_is_left_unpolled_blocks_no_other_call() {
    let db = open().await;
    put_all(&db, &["a", "z"]).await;
    for _ in 0..20 {
        let tx = db.begin();
        let mut scans = [tx.view().scan(..), tx.view().scan(..).reverse()];
        scans.iter_mut().for_each(|scan| drop(scan.next().now_or_never()));
        let rest = async { tx.add("a", 1).await.and(tx.commit().await) };
        tokio::time::timeout(crate::kit::DEADLINE, rest).await.unwrap().unwrap();
    }
    db.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_scan_cannot_get_ahead_of_a_call_that_has_begun() {
    let node = open().await;
    // A client's reads always wait, so a scan that is polled once keeps the transaction.
    let address = node.listen("127.0.0.1:0".parse().unwrap()).unwrap().to_string();
    let db = Engine::client([address]).request_timeout(crate::kit::REQUEST_TIMEOUT);
    let db = db.connect().await.unwrap();
    for _ in 0..5 {
        let tx = db.begin();
        let (mut earlier, mut later) = (tx.view().scan(..), tx.view().scan(..));
        let mut add = std::pin::pin!(futures_util::future::maybe_done(tx.add("a", 1)));
        let mut row = std::pin::pin!(futures_util::future::maybe_done(later.next()));
        drop(earlier.next().now_or_never());
        add.as_mut().now_or_never();
        row.as_mut().now_or_never();
        tokio::time::timeout(crate::kit::DEADLINE, add).await.unwrap();
        row.as_mut().await;
        assert_eq!(row.take_output().flatten().map(|row| row.unwrap().key), Some("a".into()));
    }
    crate::kit::shut_down([db, node]).await;
}

#[tokio::test]
async fn typed_rows_decode_with_and_without_their_prefix() {
    let db = open().await;
    let numbers = db.keyspace("n").typed::<u64, String>();
    numbers.put(&7, &"seven".to_owned()).await.unwrap();
    for view in [db.view(), numbers.keyspace().view()] {
        let row = view.first(..).await.unwrap().unwrap();
        assert_eq!(numbers.decode(&row), Ok((7, "seven".to_owned())));
    }
    // A text key may begin like the prefix of its own keyspace.
    let (names, name) = (db.keyspace("t").typed::<String, ()>(), "t/a".to_owned());
    names.put(&name, &()).await.unwrap();
    let row = names.keyspace().first(..).await.unwrap().unwrap();
    assert_eq!(names.decode(&row).unwrap().0, name);
    assert_eq!(names.key(&name), flotilla::typed::key("t", &name));
    assert_eq!(names.decode_key(names.key(&name)), Ok(name));
    assert!(matches!(names.decode_key(numbers.key(&7)), Err(Error::WrongType { .. })));
    db.shutdown().await.unwrap();
}

type Model = BTreeMap<Bytes, Bytes>;

/// A kind of step, the bounds of a range, and a limit.
type Step = (u8, u8, u8, usize);

async fn assert_scans(
    view: &View,
    model: &Model,
    range: &KeyRange,
    limit: usize,
) -> Result<(), Error> {
    let mut expected: Vec<_> = model.iter().filter(|(key, _)| range.encloses(key)).collect();
    for scan in [view.scan(range.clone()), view.scan(range.clone()).reverse()] {
        let rows = scan.limit(limit as u64).into_vec().await?;
        let rows: Vec<_> = rows.iter().map(|row| (&row.key, &row.value)).collect();
        assert_eq!(rows, expected[..limit.min(expected.len())]);
        expected.reverse();
    }
    Ok(())
}

async fn follow(tx: &Transaction, mut model: Model, steps: &[Step]) -> Result<Model, Error> {
    for &(kind, start, end, limit) in steps {
        let (key, value) = (Bytes::from(vec![start]), Bytes::from(vec![end]));
        let range = KeyRange::new(key.clone(), Some(value.clone()));
        match kind {
            0 => {
                model.retain(|key, _| !range.encloses(key));
                tx.delete_range(range);
            }
            1..4 => {
                model.remove(&key);
                tx.delete(key);
            }
            4..12 => {
                tx.put(&key, &value);
                model.insert(key, value);
            }
            _ => assert_scans(&tx.view(), &model, &range, limit).await?,
        }
    }
    Ok(model)
}

#[test]
fn scans_see_own_writes_as_a_map_would_in_every_kind_of_transaction() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let db = runtime.block_on(open());
    let steps = proptest::collection::vec((0..18_u8, b'a'..b'p', b'e'..b'z', 1..6_usize), 1..25);
    let run = async |kind: u8, steps: Vec<Step>| {
        let rows = db.scan("a"..).into_vec().await?;
        let before: Model = rows.into_iter().map(|row| (row.key, row.value)).collect();
        let runs = AtomicU32::new(0);
        let under_locks = async |tx: Transaction| {
            tx.add("0", 1).await?;
            if runs.fetch_add(1, Relaxed) == 0 {
                db.add("0", 1).await?;
            }
            follow(&tx, before.clone(), &steps).await
        };
        let after = if kind == 0 {
            db.transaction(under_locks).await?
        } else {
            let tx = if kind == 1 { db.begin() } else { db.snapshot(..).await?.begin() };
            let after = follow(&tx, before.clone(), &steps).await?;
            tx.commit().await?;
            after
        };
        assert_scans(&db.view(), &after, &KeyRange::new("a", None), 99).await
    };
    let config = ProptestConfig {
        cases: 60,
        failure_persistence: None,
        rng_seed: proptest::test_runner::RngSeed::Fixed(1),
        ..ProptestConfig::default()
    };
    proptest!(config, |(kind in 0..3_u8, steps in steps)| {
        runtime.block_on(run(kind, steps)).unwrap();
    });
    runtime.block_on(db.shutdown()).unwrap();
}
