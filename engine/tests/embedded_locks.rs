//! Locks and elections: exclusion, tokens, fences, and the ways in which a lock ends.

use crate::kit::{
    DEADLINE, REQUEST_TIMEOUT, TestCluster, eventually_async, open_blocking, shut_down,
    start_engine, temporary_builder,
};
use flotilla::{Engine, Error, Lock, PutOptions, WriteBatch};
use flotilla_engine::host::Host;
use flotilla_router::route::transaction::Footprint;
use futures_util::FutureExt;
use futures_util::future::join_all;
use std::time::{Duration, Instant};
use tokio::time::timeout;

/// A time to live that no test outlasts.
const LONG: Duration = Duration::from_secs(3600);

const SHORT: Duration = Duration::from_secs(2);

async fn fenced_put(db: &Engine, lock: &Lock, key: &str, value: &str) -> Result<(), Error> {
    let mut batch = WriteBatch::new();
    batch.fence(lock).put(key, value);
    db.write(batch).await.map(drop)
}

fn unmet<T>() -> Result<T, Error> {
    Err(Error::Unmet { key: "lock".into() })
}

#[tokio::test]
async fn holders_take_turns_with_rising_tokens_while_the_shard_splits_and_merges() {
    let cluster = TestCluster::new(1);
    let node = cluster.start(1).await;
    let client = Engine::client([cluster.address(1)]).request_timeout(REQUEST_TIMEOUT);
    let client = client.connect().await.unwrap();
    let tokens = std::sync::Mutex::new(Vec::new());
    let contend = async |db: &Engine| {
        for turn in 0..5 {
            let lock = db.lock("lock", LONG).await.unwrap();
            tokens.lock().unwrap().push(lock.token());
            let count = db.get("count").await.unwrap().map_or(0, |marks| marks.len());
            if count == 5 {
                node.split("d").await.unwrap();
            } else if count == 12 {
                let shards = node.shards().await.unwrap();
                node.merge(shards[0].id, shards[1].id).await.unwrap();
            }
            fenced_put(db, &lock, "count", &"|".repeat(count + 1)).await.unwrap();
            // In the other turns, the drop releases the lock.
            if turn % 2 == 0 {
                assert_eq!(lock.release().await, Ok(true));
            }
        }
    };
    let all = [contend(&node), contend(&node), contend(&client), contend(&client)];
    timeout(DEADLINE, join_all(all)).await.unwrap();
    assert_eq!(node.get("count").await.unwrap().unwrap().len(), 20);
    assert!(tokens.lock().unwrap().is_sorted_by(|earlier, later| earlier < later));
    shut_down([client, node]).await;
}

#[tokio::test]
async fn fences_hold_across_renewals_and_fail_after_the_expiry() {
    let db = start_engine(temporary_builder().split_at(["m"])).await;
    // One key is in the shard of the lock, and one is not.
    for key in ["a", "z"] {
        let lock = db.lock("lock", LONG).await.unwrap();
        let [early, late] = ["early", "late"].map(|value| {
            let tx = db.begin();
            tx.fence(&lock);
            tx.put(key, value);
            tx
        });
        early.get("other").await.unwrap();
        late.get("other").await.unwrap();
        // Like a renewal, this changes the version.
        db.expire("lock", LONG).await.unwrap();
        early.commit().await.unwrap();

        db.expire("lock", Duration::from_millis(200)).await.unwrap();
        let next = timeout(DEADLINE, db.lock("lock", LONG)).await.unwrap().unwrap();
        assert_eq!(late.commit().await, unmet());
        assert_eq!(fenced_put(&db, &lock, key, "late").await, unmet());
        assert_eq!(db.get(key).await, Ok(Some("early".into())));
        assert_eq!(lock.release().await, Ok(false));
        assert_eq!(next.release().await, Ok(true));
    }
}

#[tokio::test]
async fn a_paused_holder_changes_nothing_once_it_has_a_successor() {
    let cluster = TestCluster::new(1);
    let node = cluster.start(1).await;
    let client = Engine::client([cluster.address(1)]).request_timeout(REQUEST_TIMEOUT);
    let client = client.connect().await.unwrap();
    let old = client.campaign("lock", "old", SHORT).await.unwrap();
    // This blocks the client's only thread, which sends its requests and renews its locks.
    let (resume, resumed) = std::sync::mpsc::channel::<()>();
    let (pause, paused) = tokio::sync::oneshot::channel();
    client.handles()[0].spawn(async move { (pause.send(()), resumed.recv()) });
    paused.await.unwrap();

    let (late, new) = tokio::join!(fenced_put(&client, &old, "key", "late"), async {
        let new = node.campaign("lock", "new", LONG).await.unwrap();
        assert!(old.is_lost() && new.token() > old.token());
        fenced_put(&node, &new, "key", "new").await.unwrap();
        drop(resume);
        new
    });
    assert_eq!(late, unmet());
    timeout(DEADLINE, old.lost()).await.unwrap();
    assert_eq!(old.release().await, Ok(false));
    assert_eq!(client.leader("lock").await, Ok(Some("new".into())));
    assert_eq!(new.release().await, Ok(true));
    assert_eq!(client.leader("lock").await, Ok(None));
    shut_down([client, node]).await;
}

#[tokio::test]
async fn renewals_outlast_the_time_to_live_and_never_replace_a_successor() {
    let db = start_engine(temporary_builder()).await;
    // A stalled machine may really lose the lock, so try again then.
    let lock = eventually_async("a lock is renewed four times", async || {
        let lock = db.lock("lock", SHORT).await.unwrap();
        let mut changes = db.watch_prefix("lock").await.unwrap();
        for _ in 0..4 {
            tokio::select! {
                () = lock.lost() => return None,
                _ = changes.next() => {}
            }
        }
        fenced_put(&db, &lock, "key", "held").await.ok().map(|()| lock)
    })
    .await;
    db.delete("lock").await.unwrap();
    let next = db.lock("lock", LONG).await.unwrap();
    timeout(DEADLINE, lock.lost()).await.unwrap();
    assert_eq!(next.release().await, Ok(true));
}

#[tokio::test]
async fn a_waiter_removes_the_row_that_an_earlier_attempt_of_its_own_has_left() {
    let db = start_engine(temporary_builder()).await;
    let stored = async || db.get("lock").await.unwrap();
    // The waiter sends its first attempt, and is not polled again until that row has expired.
    let (waiter, row) = loop {
        eventually_async("the lock is free", async || stored().await.is_none()).await;
        let mut waiter = Box::pin(db.lock("lock", SHORT));
        if waiter.as_mut().now_or_never().is_none() {
            db.put("later", "").await.unwrap();
            if let Some(row) = stored().await {
                break (waiter, row);
            }
        }
    };
    eventually_async("the row expires", async || stored().await.is_none()).await;
    // All attempts of one call share the first half of their ids.
    let orphan = [&row[.."lock1:".len() + 16], &b"0000000000000000:"[..]].concat();
    db.put_with("lock", orphan, &PutOptions::new().expires_in(LONG)).await.unwrap();
    drop(timeout(DEADLINE, waiter).await.unwrap().unwrap());
}

#[tokio::test]
async fn a_full_disk_loses_locks_and_still_releases_them() {
    let db = start_engine(temporary_builder()).await;
    let long = db.lock("long", LONG).await.unwrap();
    let short = db.lock("short", SHORT).await.unwrap();
    db.lanes().unwrap().set_disk_full(true);
    timeout(DEADLINE, short.lost()).await.unwrap();
    assert_eq!(db.lock("new", LONG).await.unwrap_err(), Error::DiskFull);
    assert_eq!(long.release().await, Ok(true));
}

#[tokio::test]
async fn bad_arguments_and_other_rows_are_refused() {
    let db = start_engine(temporary_builder()).await;
    for ttl in [Duration::ZERO, Duration::MAX] {
        assert!(matches!(db.lock("lock", ttl).await, Err(Error::InvalidArgument(_))));
    }
    assert!(matches!(db.lock("", LONG).await, Err(Error::InvalidKey { .. })));
    assert!(matches!(
        db.campaign("lock", vec![0; 8 << 20], LONG).await,
        Err(Error::TooLarge { .. })
    ));
    db.put("row", "mine").await.unwrap();
    assert!(matches!(db.lock("row", LONG).await, Err(Error::WrongType { .. })));
    assert!(matches!(db.leader("row").await, Err(Error::WrongType { .. })));
    assert_eq!(db.get("row").await, Ok(Some("mine".into())));
}

#[tokio::test]
async fn a_lock_keeps_its_bytes() {
    let db = start_engine(temporary_builder()).await;
    let row = "lock1:0123456789abcdef0123456789abcdef:host:80";
    db.put_with("lock", row, &PutOptions::new().expires_in(LONG)).await.unwrap();
    assert_eq!(db.leader("lock").await, Ok(Some("host:80".into())));
    assert!(db.try_lock("lock", LONG).await.unwrap().is_none());
}

#[test]
fn locks_and_waiters_end_with_their_engine_and_need_no_runtime() {
    let directory = tempfile::tempdir().unwrap();
    let db = open_blocking(&directory);
    drop((db.lock("dropped", LONG).unwrap(), db));

    let db = open_blocking(&directory);
    assert_eq!(db.leader("dropped"), Ok(None));
    let lock = db.try_lock("lock", LONG).unwrap().unwrap();
    std::thread::scope(|scope| {
        let waiter = scope.spawn(|| db.lock("lock", LONG));
        assert!(!lock.lost_within(Duration::from_millis(100)));
        db.shutdown().unwrap();
        assert_eq!(waiter.join().unwrap().unwrap_err(), Error::Shutdown);
    });
    assert!(lock.lost_within(DEADLINE) && lock.is_lost());
}

/// The value of a gauge or a counter, or the number of a histogram's samples.
fn metric(db: &Engine, name: &str) -> u64 {
    let families = db.registry().gather();
    let metric = &families.iter().find(|family| family.name() == name).unwrap().get_metric()[0];
    let value = metric.get_gauge().get_value() + metric.get_counter().get_value();
    value as u64 + metric.get_histogram().get_sample_count()
}

/// An engine of the newest format, in which "lock" and "z" lie in different shards.
async fn two_shards() -> Engine {
    let db = start_engine(temporary_builder().split_at(["m"])).await;
    let is_upgraded =
        async || db.upgrade_status().iter().all(|it| it.shards == flotilla::FORMATS[1]);
    eventually_async("the shards have the newest format", is_upgraded).await;
    db
}

/// A fenced write of `key`: a batch, a transaction that reads a common key, or one that scans.
async fn fenced_write(db: &Engine, lock: &Lock, form: usize, key: String) -> Result<(), Error> {
    let tx = db.begin();
    match form {
        0 => return fenced_put(db, lock, &key, "").await,
        1 => drop(tx.get("config").await?),
        _ => drop(tx.scan_prefix("config", 9).await?),
    }
    tx.fence(lock);
    tx.put(key, "");
    tx.commit().await.map(drop)
}

#[tokio::test]
async fn writes_under_one_fence_overlap() {
    let db = two_shards().await;
    let lock = db.lock("lock", LONG).await.unwrap();
    let journal_writes = || metric(&db, "flotilla_journal_write_duration_seconds");
    for (form, prefix) in [(0, "z"), (1, "d"), (1, "z"), (2, "d"), (2, "z")] {
        eventually_async("the writes share the journal's batches", async || {
            let before = journal_writes();
            let write = |number| fenced_write(&db, &lock, form, format!("{prefix}{number}"));
            join_all((0..64).map(write)).await.into_iter().for_each(Result::unwrap);
            crate::kit::such_that(journal_writes() - before, |count| *count < 64)
        })
        .await;
    }
}

#[tokio::test]
async fn a_lock_passes_on_amid_fenced_writes_and_none_takes_effect_afterwards() {
    let db = two_shards().await;
    let lock = db.lock("lock", LONG).await.unwrap();
    let write = async |task: usize| {
        for round in 0.. {
            let result = fenced_write(&db, &lock, task % 3, format!("z{task}/{round}")).await;
            if result.is_err() {
                return assert_eq!(result, unmet());
            }
        }
    };
    let take_over = async {
        eventually_async("the writes run", async || db.get("z0/2").await.unwrap().is_some()).await;
        db.expire("lock", Duration::from_millis(50)).await.unwrap();
        let _next = db.lock("lock", LONG).await.unwrap();
        // Unlike a scan, a snapshot does not wait for writes that have locked their keys.
        db.snapshot("z"..).await.unwrap().view().scan("z"..).into_vec().await.unwrap()
    };
    let both = async { tokio::join!(join_all((0..24).map(write)), take_over) };
    let (_, seen) = timeout(DEADLINE, both).await.unwrap();
    assert_eq!(db.scan("z"..).into_vec().await.unwrap(), seen);
}

#[tokio::test]
async fn waits_and_losses_are_counted_once() {
    let db = start_engine(temporary_builder()).await;
    let names =
        ["flotilla_lock_waiters", "flotilla_lock_wait_seconds", "flotilla_locks_lost_total"];
    let counts = || names.map(|name| metric(&db, name));
    let one_waits = || eventually_async("a call waits", async || counts()[0] == 1);
    let held = db.lock("lock", LONG).await.unwrap();
    assert_eq!(counts(), [0, 0, 0]);
    tokio::select! {
        second = db.lock("lock", LONG) => panic!("{second:?}"),
        _ = one_waits() => {}
    }
    assert_eq!(counts(), [0, 1, 0]);
    let (next, _) = tokio::join!(db.lock("lock", LONG), one_waits().then(|_| held.release()));
    assert_eq!(counts(), [0, 2, 0]);

    let short = db.lock("short", SHORT).await.unwrap();
    db.delete_range(..).await.unwrap();
    timeout(DEADLINE, short.lost()).await.unwrap();
    assert_eq!((next.unwrap().release().await, short.release().await), (Ok(false), Ok(false)));
    eventually_async("both losses are counted", async || counts()[2] == 2).await;
}

#[tokio::test]
async fn a_transaction_over_shards_aborts_if_a_reader_has_seen_its_shared_row_expire() {
    let db = two_shards().await;
    let mut locks = eventually_async("the row is locked before it expires", async || {
        let brief = PutOptions::new().expires_in(Duration::from_millis(300));
        db.put_with("k", "", &brief).await.unwrap();
        let (reads, keys) = (["k".into()].into(), ["z".into()].into());
        let footprint = Footprint { reads, keys, ..Footprint::default() };
        let locks =
            db.router().coordinate_sharing_reads(footprint, true, Instant::now() + DEADLINE);
        let mut locks = locks.await.unwrap();
        locks.lock().await.unwrap();
        let is_alive = locks.rows().unwrap().rows.values().all(Option::is_some);
        is_alive.then_some(locks)
    })
    .await;
    // Both locks have earlier timestamps, but these do not tell when the one on "z" was applied.
    eventually_async("the row expires", async || db.get("k").await.unwrap().is_none()).await;
    assert_eq!(locks.commit(Vec::new()).await, Ok(false));
}
