//! Batches, transactions and snapshots over several shards are atomic and isolated.

use crate::kit::{borders_or, builder_in, start_engine};
use flotilla::{
    Bytes, Engine, Error, Expect, PutOptions, ReadOptions, SessionName, Transaction, WriteBatch,
    WriteName,
};
use futures_util::future::join_all;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tempfile::TempDir;

const ACCOUNTS: u64 = 5;
const TOTAL: u64 = 100 * ACCOUNTS;

/// Usually the accounts lie in three shards, `a` and `b` in two, and `m` begins the last one.
async fn open(directory: &TempDir) -> Engine {
    let borders = borders_or(&["account/2", "account/4", "b", "m"]);
    start_engine(builder_in(directory).split_at(borders)).await
}

fn batch(rows: &[(&str, &str)]) -> WriteBatch {
    let mut batch = WriteBatch::new();
    for (key, value) in rows {
        batch.put(key, value);
    }
    batch
}

fn total(values: impl IntoIterator<Item = Bytes>) -> u64 {
    values.into_iter().map(|text| String::from_utf8_lossy(&text).parse::<u64>().unwrap()).sum()
}

async fn number(tx: &Transaction, key: &str) -> Result<u64, Error> {
    Ok(tx.get(key).await?.map_or(0, |text| String::from_utf8_lossy(&text).parse().unwrap()))
}

async fn transfer(tx: Transaction, from: u64, to: u64, amount: u64) -> Result<bool, Error> {
    let (from, to) = (format!("account/{from}"), format!("account/{to}"));
    let Some(left) = number(&tx, &from).await?.checked_sub(amount) else { return Ok(false) };
    tx.put(&from, left.to_string());
    tx.put(&to, (number(&tx, &to).await? + amount).to_string());
    Ok(true)
}

/// Sums the accounts with one read each, so that transfers can run in between.
async fn sum(tx: Transaction) -> Result<u64, Error> {
    let mut sum = 0;
    for account in 0..ACCOUNTS {
        sum += number(&tx, &format!("account/{account}")).await?;
    }
    Ok(sum)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn money_is_neither_made_nor_lost() {
    let directory = tempfile::tempdir().unwrap();
    let db = open(&directory).await;
    for account in 0..ACCOUNTS {
        db.put(format!("account/{account}"), "100").await.unwrap();
    }
    let is_over = AtomicBool::new(false);
    let runs = AtomicU64::new(0);
    let pay = async |payer: u64| {
        for round in 0..100 {
            let (from, to) = ((payer + round) % ACCOUNTS, (payer * round) % ACCOUNTS);
            let paying = db.transaction(|tx| {
                runs.fetch_add(1, Ordering::Relaxed);
                transfer(tx, from, to, 7 * payer + 1)
            });
            paying.await.unwrap();
        }
    };
    let watch = async || {
        let mut sums = 0;
        while !is_over.load(Ordering::Relaxed) || sums == 0 {
            assert_eq!(db.transaction(sum).await.unwrap(), TOTAL);
            let keys = || (0..ACCOUNTS).map(|account| format!("account/{account}"));
            assert_eq!(total(db.get_many(keys()).await.unwrap().into_iter().flatten()), TOTAL);
            let scanned = db.transaction(async |tx| tx.scan_prefix("account/", 99).await);
            assert_eq!(total(scanned.await.unwrap().into_iter().map(|row| row.1)), TOTAL);
            let snapshot = db.snapshot(..).await.unwrap();
            assert_eq!(
                total(snapshot.get_many(keys()).await.unwrap().into_iter().flatten()),
                TOTAL
            );
            sums += 1;
        }
    };
    let paid = async {
        tokio::join!(pay(1), pay(2), pay(3), pay(4));
        is_over.store(true, Ordering::Relaxed);
    };
    tokio::join!(paid, watch());
    assert!(runs.into_inner() > 400, "no transaction met another one");
    db.shutdown().await.unwrap();
}

#[tokio::test]
async fn what_never_was_together_does_not_count() {
    let directory = tempfile::tempdir().unwrap();
    let db = open(&directory).await;
    let both = |value: &str| batch(&[("a", value), ("b", value)]);
    db.write(both("1")).await.unwrap();
    for is_panic in [false, true] {
        let runs = AtomicU64::new(0);
        let seen = db.transaction(async |tx| {
            let a = tx.get("a").await?;
            let run = runs.fetch_add(1, Ordering::Relaxed);
            if run == 0 {
                db.write(both(&format!("{is_panic}{run}"))).await?;
            }
            let b = tx.get("b").await?;
            assert!(a == b || !is_panic, "half of a write");
            if a == b { Ok((a, tx.get("a").await?)) } else { Err(Error::EmptyBatch) }
        });
        let (first, again) = seen.await.unwrap();
        assert_eq!(first.as_deref(), Some(format!("{is_panic}0").as_bytes()));
        assert_eq!((first, runs.into_inner()), (again, 2));
    }
    // A read of an absent key also conflicts with a concurrent write.
    let runs = AtomicU64::new(0);
    let added = db.transaction(async |tx| {
        let is_absent = tx.get("c").await?.is_none();
        if runs.fetch_add(1, Ordering::Relaxed) == 0 {
            db.put("c", "other").await?;
        }
        tx.put("d", if is_absent { "first" } else { "second" });
        Ok(is_absent)
    });
    assert!(!added.await.unwrap());
    assert_eq!(db.get("d").await.unwrap().as_deref(), Some(&b"second"[..]));
    db.shutdown().await.unwrap();
}

#[tokio::test]
async fn refused_transactions_change_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let db = open(&directory).await;
    db.put("a", "1").await.unwrap();
    let failed = db.transaction(async |tx| {
        tx.put("a", "2");
        tx.delete("b");
        assert_eq!(tx.get_many(["a", "b"]).await?, [Some("2".into()), None], "its own writes");
        Err::<(), _>(Error::EmptyBatch)
    });
    assert_eq!(failed.await, Err(Error::EmptyBatch));
    let with = async |refused: WriteBatch| {
        let ran = db.transaction(async |tx| {
            tx.put("z", "2");
            tx.write(refused.clone());
            Ok(())
        });
        ran.await.unwrap_err()
    };
    assert!(matches!(with(batch(&[("", "2")])).await, Error::InvalidKey { .. }));
    let mut unmet = batch(&[("a", "2")]);
    unmet.require("z", Expect::Absent);
    assert_eq!(with(unmet).await, Error::Unmet { key: "z".into() });
    let mut large = WriteBatch::new();
    for key in ["a", "b", "c", "m", "n"] {
        large.put(key, vec![0; 7 << 20]);
    }
    assert!(matches!(db.write(large.clone()).await, Err(Error::TooLarge { .. })));
    assert!(matches!(with(large).await, Error::TooLarge { .. }));
    assert_eq!(db.get_many(["a", "b", "z"]).await.unwrap(), [Some("1".into()), None, None]);
    db.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_batch_has_one_version_and_conditions_on_any_keys() {
    let directory = tempfile::tempdir().unwrap();
    let db = open(&directory).await;
    for _ in 0..9 {
        db.put("z", "ahead").await.unwrap();
    }
    let version = db.write(batch(&[("a", "1"), ("z", "1")])).await.unwrap();
    let hour = PutOptions::new().expires_in(Duration::from_secs(3600));
    let conditional = |expect| {
        let mut batch = WriteBatch::new();
        batch.put_with("b", "2", &hour.if_absent()).put_with("z", "2", &hour.if_present());
        batch.require("a", Expect::Version(version)).require("z", expect);
        batch
    };
    assert_eq!(
        db.write(conditional(Expect::Value(b"0"))).await,
        Err(Error::Unmet { key: "z".into() })
    );
    let next = db.write(conditional(Expect::Version(version))).await.unwrap();
    assert_eq!(
        db.write(conditional(Expect::Value(b"2"))).await,
        Err(Error::Unmet { key: "b".into() })
    );
    let entries = async || db.get_many_with(["b", "z"], &ReadOptions::new()).await.unwrap();
    let before: Vec<_> = entries().await.into_iter().flatten().collect();
    assert!(
        before.len() == 2 && before.iter().all(|it| it.version == next && it.expires_at.is_some())
    );
    let mut keeping = WriteBatch::new();
    keeping.put_with("b", "3", &PutOptions::new().keep_expiry()).put("z", "3");
    db.write(keeping).await.unwrap();
    let expiries: Vec<_> = entries().await.into_iter().flatten().map(|it| it.expires_at).collect();
    assert_eq!(expiries, [before[0].expires_at, None]);
    db.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_named_batch_counts_once_in_any_order_and_over_a_restart() {
    let directory = tempfile::tempdir().unwrap();
    let (session, name) = (SessionName::new(), WriteName { sequence: 1, lowest_unacknowledged: 1 });
    let once = |rows| {
        let mut batch = batch(rows);
        batch.require("b", Expect::Absent);
        batch
    };
    let db = open(&directory).await;
    let first = db.session(session).write(name, once(&[("a", "1"), ("z", "1")])).await.unwrap();
    db.write(batch(&[("b", "2"), ("z", "2")])).await.unwrap();
    db.shutdown().await.unwrap();
    let db = open(&directory).await;
    assert_eq!(db.session(session).write(name, once(&[("z", "1"), ("a", "1")])).await, Ok(first));
    assert_eq!(db.get("z").await.unwrap().as_deref(), Some(&b"2"[..]));
    db.shutdown().await.unwrap();
}

/// Each transaction takes the next free number. Only a lock on the range makes these numbers
/// unique.
#[tokio::test]
async fn no_key_appears_in_a_range_that_was_read() {
    let directory = tempfile::tempdir().unwrap();
    let db = open(&directory).await;
    let append = || {
        db.transaction(async |tx| {
            let count = tx.scan_prefix("account/", 99).await?.len();
            tx.put(format!("account/{count}"), "");
            let rows = tx.scan_prefix("account/", 99).await?;
            assert_eq!(rows.len(), count + 1, "its own write");
            Ok(count)
        })
    };
    let mut taken: Vec<usize> =
        join_all((0..9).map(|_| append())).await.into_iter().flatten().collect();
    taken.sort_unstable();
    assert_eq!(taken, Vec::from_iter(0..9));
    let first = db.transaction(async |tx| {
        tx.delete("account/0");
        tx.put("account/1", "own");
        tx.scan(.., 2).await
    });
    assert_eq!(
        first.await.unwrap(),
        [("account/1".into(), "own".into()), ("account/2".into(), "".into())]
    );
    db.shutdown().await.unwrap();
}

/// The stuck transaction's second run holds locks, and never ends.
#[tokio::test]
async fn a_transaction_that_is_dropped_or_forgotten_leaves_no_lock() {
    let directory = tempfile::tempdir().unwrap();
    let db = open(&directory).await;
    for is_dropped in [true, false] {
        let (runs, has_locks) = (AtomicU64::new(0), tokio::sync::Notify::new());
        let mut stuck = Box::pin(db.transaction(async |tx| {
            tx.scan(.., 1).await?;
            tx.put("z", "stuck");
            if runs.fetch_add(1, Ordering::Relaxed) == 1 {
                has_locks.notify_one();
                std::future::pending::<()>().await;
            }
            db.put("a", "a conflict").await?;
            Ok(())
        }));
        tokio::select! {
            _ = &mut stuck => panic!("it has ended"),
            () = has_locks.notified() => {}
        }
        let _kept = (!is_dropped).then_some(stuck);
        db.put("z", "free").await.unwrap();
        db.write(batch(&[("a", "free"), ("z", "free")])).await.unwrap();
    }
    db.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_snapshot_stays_as_it_was() {
    let directory = tempfile::tempdir().unwrap();
    let db = open(&directory).await;
    db.write(batch(&[("a", "1"), ("c", "1"), ("n", "1"), ("z", "1")])).await.unwrap();
    db.put_with("d", "1", &PutOptions::new().expires_in(Duration::from_secs(3600))).await.unwrap();
    let snapshot = db.snapshot(b"c".to_vec()..b"z".to_vec()).await.unwrap();
    db.delete_range(..).await.unwrap();
    db.put("e", "2").await.unwrap();
    assert_eq!(
        snapshot.get_many(["n", "e", "c"]).await.unwrap(),
        [Some("1".into()), None, Some("1".into())]
    );
    assert_eq!(snapshot.get("a").await, Err(Error::OutsideSnapshot));
    let (mut scan, mut rows) = (snapshot.scan(..), Vec::new());
    drop(snapshot);
    while let Some(row) = scan.next().await {
        rows.push(row.map(|row| (row.key, row.expires_at.is_some())).unwrap());
    }
    assert_eq!(rows, [("c".into(), false), ("d".into(), true), ("n".into(), false)]);
    db.shutdown().await.unwrap();
}
