//! A transaction judges expiry at one time, however it reads, and rows that expire all the time do not starve it.
//!
//! The rows come in pairs, `a/N` and `z/N`, which expire at the same instant. One pair follows the other.

use crate::embedded_procedures::client_and_node;
use crate::kit::{DEADLINE, shut_down};
use flotilla::{Abort, Bytes, Engine, Error, Procedure, PutOptions, Rows, Transaction, WriteBatch};
use flotilla_engine::host::Host;
use flotilla_router::PageOptions;
use flotilla_router::route::transaction::{Commit, Footprint, ReadSet};
use flotilla_shard::KeyRange;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::{Duration, Instant, SystemTime};

/// The time between the expiries of two pairs. Together they last for half a minute.
const STEP: Duration = Duration::from_millis(20);
const PAIRS: u32 = 1500;

/// A pair expires within this time, even for scans, which may be 100 ms late.
const PAUSE: Duration = Duration::from_millis(130);

/// The borders of one shard, and of two that divide each pair.
const LAYOUTS: [&[&str]; 2] = [&["~"], &["m"]];

fn key(side: &str, pair: u32) -> String {
    format!("{side}/{pair:04}")
}

/// A client and its node, whose pairs have begun to expire.
async fn start(borders: &'static [&'static str]) -> [Engine; 2] {
    let engines = client_and_node(|builder| builder.split_at(borders.iter().copied())).await;
    let (mut batch, now) = (WriteBatch::new(), SystemTime::now());
    for pair in 0..PAIRS {
        let options = PutOptions::new().expires_at(now + STEP * pair);
        batch.put_with(key("a", pair), "", &options).put_with(key("z", pair), "", &options);
    }
    engines[1].write(batch).await.unwrap();
    engines.map(|engine| engine.with_timeout(DEADLINE))
}

/// Checks the numbers of rows that a committed transaction has seen on each side.
async fn check(db: &Engine, [a, z]: [u32; 2]) {
    assert_eq!(a, z, "the transaction has seen half a pair");
    assert!(a > 0, "the transaction has starved until all rows were gone");
    for side in ["a", "z"] {
        let last_absent = db.get(key(side, PAIRS - a - 1)).await.unwrap();
        assert_eq!(last_absent, None, "a row has reappeared");
    }
}

async fn count(tx: &Transaction, side: &str, scans: bool) -> Result<u32, Error> {
    if scans {
        let first = tx.scan_prefix(side, 1).await?.pop();
        let pair = first.map(|(key, _)| String::from_utf8_lossy(&key[2..]).parse().unwrap());
        return Ok(PAIRS - pair.unwrap_or(PAIRS));
    }
    let found = tx.get_many((0..PAIRS).map(|pair| key(side, pair))).await?;
    Ok(found.iter().flatten().count() as u32)
}

#[tokio::test]
async fn a_closure_sees_whole_pairs() {
    for borders in LAYOUTS {
        for scans in [[false, true], [true, true]] {
            let [client, node] = start(borders).await;
            let counts = node.transaction(|tx| async move {
                let a = count(&tx, "a", scans[0]).await?;
                // A pair must expire between the reads.
                tokio::time::sleep(PAUSE).await;
                tx.put("order", "");
                Ok([a, count(&tx, "z", scans[1]).await?])
            });
            check(&node, counts.await.unwrap()).await;
            shut_down([client, node]).await;
        }
    }
}

/// The shard of `a` has logged its time shortly before the expiry, so its read points still show the row.
#[tokio::test]
async fn an_open_transaction_does_not_commit_on_half_a_pair() {
    let [client, db] = client_and_node(|builder| builder.split_at(["m"])).await;
    for round in 0..20 {
        let options = PutOptions::new().expires_at(SystemTime::now() + STEP * 3);
        let mut batch = WriteBatch::new();
        batch.put_with("a", "", &options).put_with("z", "", &options);
        db.write(batch).await.unwrap();
        let tx = db.begin();
        let first = tx.get("a").await.unwrap();
        while db.get("z").await.unwrap().is_some() {
            // The row must expire.
            tokio::time::sleep(STEP / 4).await;
        }
        assert_eq!(tx.get("z").await.unwrap(), None);
        if round % 2 == 1 {
            tx.put("order", "");
        }
        let result = tx.commit().await;
        assert!(first.is_none() || matches!(result, Err(Error::Conflict { .. })), "{result:?}");
    }
    shut_down([client, db]).await;
}

#[tokio::test]
async fn a_read_of_two_shards_sees_whole_pairs() {
    let [client, node] = start(&["m"]).await;
    let keys = || ["a", "z"].into_iter().flat_map(|side| (0..PAIRS).map(move |n| key(side, n)));
    // The first read after a transaction is repeated anyway.
    node.get_many(keys()).await.unwrap();
    let footprint = Footprint { keys: [key("z", 0).into()].into(), ..Footprint::default() };
    let deadline = Instant::now() + DEADLINE;
    let mut locks = node.router().coordinate(footprint, false, deadline).await.unwrap();
    locks.lock().await.unwrap();
    let (found, ()) = tokio::join!(node.get_many(keys()), async move {
        // A pair must expire while the lock delays the read of one shard.
        tokio::time::sleep(PAUSE).await;
        drop(locks);
    });
    let found = found.unwrap();
    let (a, z) = found.split_at(PAIRS as usize);
    check(&node, [a, z].map(|side| side.iter().flatten().count() as u32)).await;
    shut_down([client, node]).await;
}

/// The first run meets a conflict. The second one reads a row, which expires before the run takes its last lock.
#[tokio::test]
async fn a_closure_does_not_combine_an_expired_row_with_a_later_write() {
    let [client, node] = client_and_node(|builder| builder).await;
    let (db, has_run) = (&node, &AtomicBool::new(false));
    let seen = db.transaction(|tx| async move {
        tx.add("orders", 1).await?;
        if !has_run.swap(true, SeqCst) {
            db.add("orders", 1).await?;
            db.put_with("offer", "", &PutOptions::new().expires_in(PAUSE * 2)).await?;
            return Ok([true; 2]);
        }
        let has_offer = tx.get("offer").await?.is_some();
        if has_offer {
            // The offer must expire.
            tokio::time::sleep(PAUSE * 3).await;
            db.put("closed", "").await?;
        }
        Ok([has_offer, tx.get("closed").await?.is_some()])
    });
    assert_ne!(seen.await.unwrap(), [true; 2]);
    shut_down([client, node]).await;
}

/// The first transaction is torn, so the second one hides rows that expire soon. A lock's row always expires soon.
#[tokio::test]
async fn a_retry_does_not_take_a_living_fence_for_expired() {
    let [client, db] = client_and_node(|builder| builder).await;
    let (offers, mut reads) = (KeyRange::new("o", Some("p".into())), ReadSet::new(1));
    reads.add_fence("owner".into(), "holder".into());
    let footprint = Footprint { ranges: vec![offers.clone()], ..Footprint::default() };
    let deadline = Instant::now() + DEADLINE;
    let mut locks = db.router().coordinate(footprint, false, deadline).await.unwrap();
    db.put_with("offer", "", &PutOptions::new().expires_in(PAUSE * 3)).await.unwrap();
    locks.lock().await.unwrap();
    let page = PageOptions { rows_max: 9, bytes_max: 999, reverse: false, keys_only: true };
    locks.page(&offers, page).await.unwrap();
    // The offer must expire.
    tokio::time::sleep(PAUSE * 5).await;
    locks.commit_fenced(&reads, Vec::new()).await.unwrap();

    let (taken, ttl) = (Instant::now(), PAUSE * 6);
    db.put_with("owner", "holder", &PutOptions::new().expires_in(ttl)).await.unwrap();
    locks.lock().await.unwrap();
    let scanned = locks.page(&offers, page).await.unwrap().rows;
    let is_in_time = taken.elapsed() < ttl - PAUSE;
    assert!(!is_in_time || scanned.len() == 1, "{scanned:?}");
    let commit = locks.commit_fenced(&reads, Vec::new()).await.unwrap();
    assert!(!is_in_time || !matches!(commit, Some(Commit::Fenced(_))), "{commit:?}");
    drop(locks);
    shut_down([client, db]).await;
}

/// The watched row is checked in time, and expires with its twin while the transaction waits for that one's lock.
#[cfg(feature = "server")]
#[tokio::test]
async fn a_watched_row_outlives_the_reads_of_its_transaction() {
    let [client, node] = client_and_node(|builder| builder.split_at(["m"])).await;
    let server = crate::kit::serve_redis(&node, 10);
    let mut redis = crate::kit::Client::connect(server.address());
    for _ in 0..5 {
        let options = PutOptions::new().expires_at(SystemTime::now() + PAUSE);
        let mut batch = WriteBatch::new();
        batch.put_with("a", "", &options).put_with("z", "", &options);
        node.write(batch).await.unwrap();
        redis.ask("WATCH a");
        let has_seen_a = redis.ask("EXISTS a") == ":1\r\n";
        let footprint = Footprint { keys: ["z".into()].into(), ..Footprint::default() };
        let deadline = Instant::now() + DEADLINE;
        let mut locks = client.router().coordinate(footprint, false, deadline).await.unwrap();
        locks.lock().await.unwrap();
        ["MULTI", "GET z"].iter().for_each(|request| drop(redis.ask(request)));
        redis.send_inline("EXEC");
        // The pair must expire.
        tokio::time::sleep(PAUSE).await;
        drop(locks);
        let reply = redis.text();
        assert!(!has_seen_a || reply == "*-1\r\n", "{reply}");
    }
    server.shutdown().await;
    shut_down([client, node]).await;
}

/// Counts both sides, and returns `a * PAIRS + z`.
struct CountPairs;

impl Procedure for CountPairs {
    const NAME: &'static str = "count-pairs";
    type Input = u8;
    type Output = u32;
    type Error = String;

    fn keys(_: &u8) -> Vec<Bytes> {
        vec!["order".into()]
    }

    fn run(rows: &mut Rows<'_>, _: u8) -> Result<u32, Abort<String>> {
        let a = rows.get_many((0..PAIRS).map(|pair| key("a", pair)))?.iter().flatten().count();
        // A pair must expire between the reads.
        std::thread::sleep(STEP * 2);
        let z = rows.scan("z".."zz", usize::MAX)?.len();
        rows.put("order", "")?;
        Ok(a as u32 * PAIRS + z as u32)
    }
}

async fn call_from(caller: usize) {
    for borders in LAYOUTS {
        let engines = start(borders).await;
        let both = engines[caller].call::<CountPairs>(&0).await.unwrap().unwrap();
        check(&engines[1], [both / PAIRS, both % PAIRS]).await;
        shut_down(engines).await;
    }
}

#[tokio::test]
async fn the_procedure_of_a_client_sees_whole_pairs() {
    call_from(0).await;
}

#[tokio::test]
async fn a_procedure_at_its_leader_does_not_starve() {
    call_from(1).await;
}

/// The script asks for `z` only once it has the rows of `a`, and so in a later round of locks.
#[cfg(feature = "server")]
#[tokio::test]
async fn a_script_across_shards_sees_whole_pairs() {
    let [client, node] = start(&["m"]).await;
    let server = crate::kit::serve_redis(&node, 10);
    let script = format!(
        "local function count(side) local sum = 0 for n = 0, {PAIRS} - 1 do \
         sum = sum + redis.call('exists', string.format('%s/%04d', side, n)) end return sum end \
         local a = count('a') if a == 0 then return 0 end \
         redis.call('set', 'order', '') return a * {PAIRS} + count('z')"
    );
    let mut redis = crate::kit::Client::connect(server.address());
    for _ in 0..3 {
        let reply = redis.ask(&format!("EVAL \"{script}\" 2 a order"));
        let both: u32 = reply[1..].trim().parse().expect(&reply);
        check(&node, [both / PAIRS, both % PAIRS]).await;
    }
    server.shutdown().await;
    shut_down([client, node]).await;
}
