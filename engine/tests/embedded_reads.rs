//! Ranges, scans from both ends, reads on the caller's thread, and keyspaces with and without types.

use crate::kit::{eventually_async, pace, start_engine, temporary_builder};
use flotilla::typed::Key;
use flotilla::{Bytes, Error, KeyRange, PutOptions, WriteBatch};
use proptest::prelude::*;
use std::collections::VecDeque;
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

#[test]
fn ranges_are_written_in_all_usual_ways() {
    let db = temporary_builder().start_blocking().unwrap();
    ["a", "b", "c"].iter().for_each(|key| _ = db.put(key, "").unwrap());
    let (text, bytes, vector) = ("b".to_owned(), Bytes::from("b"), b"b".to_vec());
    let counts = [
        db.count("a".."c"),
        db.count(.."c"),
        db.count(&text..),
        db.count(text.clone()..),
        db.count(..=b"b"),
        db.count(*b"b"..=*b"c"),
        db.count(&b"b"[..]..),
        db.count(bytes..),
        db.count(&vector..),
        db.count(vec![98]..vec![100]),
        db.count((Excluded("a"), Unbounded)),
        db.count((Excluded(vector.clone()), Included(b"c".to_vec()))).map(|one| one + 1),
        db.count(KeyRange::prefix("b")).map(|one| one + 1),
    ];
    assert!(counts.iter().all(|count| *count == Ok(2)), "{counts:?}");
    assert_eq!((db.count(..), db.count("c".."a"), db.first("c".."a")), (Ok(3), Ok(0), Ok(None)));
    db.shutdown().unwrap();
}

/// Pages end within shards and at their borders.
#[tokio::test]
async fn the_ends_of_a_scan_meet_and_never_pass() {
    let db = start_engine(temporary_builder().split_at(["k/1500", "k/1501"])).await;
    let (mut batch, space) = (WriteBatch::new(), db.keyspace("k"));
    let keys: Vec<Bytes> = (0..3000).map(|number| format!("{number:04}").into()).collect();
    keys.iter().for_each(|key| _ = batch.put(space.key(key), "value"));
    db.write(batch.put("k", "outside").put("k0", "outside").clone()).await.unwrap();
    for case in 0..96_usize {
        let (reverse, may_block, pattern) =
            (case & 1 > 0, case & 2 > 0, [0, 1, 3, 2000][case / 4 % 4]);
        let (after, limit) =
            ([None, Some(1200)][case / 16 % 2], [None, Some(5), Some(1300)][case / 32]);
        let db = if may_block { db.with_blocking_reads() } else { db.clone() };
        let (mut scan, mut model) =
            (db.keyspace("k").scan(..).keys_only(), VecDeque::from(keys.clone()));
        if let Some(at) = after {
            scan = scan.after(&keys[at]);
            model.retain(|key| if reverse { *key < keys[at] } else { *key > keys[at] });
        }
        if reverse {
            scan = scan.reverse();
            model.make_contiguous().reverse();
        }
        if let Some(rows) = limit {
            scan = scan.limit(rows as u64);
            model.truncate(rows);
        }
        for step in 0..=model.len() {
            let (row, wanted) = match pattern > 0 && step % pattern == 0 {
                true => (scan.next_back().await, model.pop_back()),
                false => (scan.next().await, model.pop_front()),
            };
            let row = row.transpose().unwrap().map(|row| (row.key, row.value.len()));
            assert_eq!(row, wanted.map(|key| (key, 0)), "case {case}, step {step}");
        }
    }
    db.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_row_in_memory_is_read_at_once_until_it_may_have_expired_or_the_engine_ends() {
    for replicas in [1, 3] {
        let db = start_engine(temporary_builder().replicas(replicas)).await;
        db.put("key", "value").await.unwrap();
        let at_once = |key| pin!(db.get(key)).poll(&mut Context::from_waker(Waker::noop()));
        let is_ready = |_| at_once("key") == Poll::Ready(Ok(Some("value".into())));
        eventually_async("a thousand reads in a row do not wait", async || (0..1000).all(is_ready))
            .await;
        db.put_with("short", "", &PutOptions::new().expires_in(Duration::from_millis(50)))
            .await
            .unwrap();
        let gone_at = std::time::Instant::now() + Duration::from_millis(100);
        while std::time::Instant::now() < gone_at {
            db.get("short").await.unwrap();
        }
        assert_eq!(db.get("short").await, Ok(None));
        db.shutdown().await.unwrap();
        assert_eq!(db.get("key").await, Err(Error::Shutdown));
    }
}

/// A get must see every write that was acknowledged before it began, including a transaction's
/// write that its shard has so far only locked.
#[test]
fn gets_on_the_callers_thread_are_current_during_transactions_splits_and_merges() {
    let builder = temporary_builder().replicas(3).split_at(["m"]);
    let (db, acknowledged) = (builder.start_blocking().unwrap(), AtomicU64::new(0));
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            for round in 1..=300 {
                db.write(WriteBatch::new().add("a", 1).add("z", 1).clone()).unwrap();
                acknowledged.store(round, SeqCst);
                if round % 100 == 0 {
                    let (left, new) = (db.shards().unwrap()[1].id, db.split("y").unwrap());
                    db.merge(left, new).unwrap();
                }
            }
        });
        while !writer.is_finished() {
            let least = acknowledged.load(SeqCst);
            let read = db
                .get("z")
                .unwrap()
                .map_or(0, |text| String::from_utf8_lossy(&text).parse().unwrap());
            assert!(read >= least, "{read} after {least} was acknowledged");
            pace(Duration::from_micros(20));
        }
    });
    db.shutdown().unwrap();
}

#[test]
fn a_keyspace_has_its_own_keys_only() {
    let db = temporary_builder().start_blocking().unwrap();
    let (jobs, other) = (db.keyspace("jobs"), db.keyspace("jobs2"));
    for key in [&b""[..], b"1", b"\xff\xff"] {
        jobs.put(key, "job").and(other.put(key, "other")).unwrap();
    }
    jobs.keyspace("dead").put("2", "dead").unwrap();
    let keys: Vec<Bytes> = jobs.scan(..).rev().map(|row| row.unwrap().key).collect();
    assert_eq!(keys, [&b"\xff\xff"[..], b"dead/2", b"1", b""]);
    assert_eq!(jobs.last(.."e").unwrap().unwrap().key, "dead/2");
    assert_eq!((jobs.contains_key("1"), jobs.contains_key("2")), (Ok(true), Ok(false)));
    jobs.clear().unwrap();
    assert_eq!((jobs.count(..), db.count(..)), (Ok(0), Ok(3)));
    db.shutdown().unwrap();
}

#[test]
fn rows_of_other_types_are_errors_and_stay() {
    let db = temporary_builder().start_blocking().unwrap();
    let counts = db.keyspace("counts").typed::<u16, i64>();
    assert_eq!(counts.update(&1, |count| Some(count.unwrap_or(0) + 2)), Ok(Some(2)));
    assert_eq!(db.add(counts.key(&1), 1), Ok(3));
    db.put(counts.key(&2), "many").and(db.put("counts/x", "1")).unwrap();
    let is_wrong = |error: Option<Error>| matches!(error, Some(Error::WrongType { .. }));
    assert!(is_wrong(counts.get(&2).err()) && is_wrong(counts.update(&2, |_| None).err()));
    let mut rows = counts.scan(..);
    assert_eq!(rows.next(), Some(Ok((1, 3))));
    assert_eq!(rows.map(|row| is_wrong(row.err())).collect::<Vec<_>>(), [true, true]);
    db.shutdown().unwrap();
}

fn bytes_of(key: &impl Key) -> Vec<u8> {
    let mut bytes = Vec::new();
    key.encode(&mut bytes);
    bytes
}

#[test]
fn the_bytes_of_keys_never_change() {
    assert_eq!(bytes_of(&(1_u16, -1_i8, "a\0".to_owned())), [0, 1, 0x7f, b'a', 0, 1, 0, 0]);
}

fn tuple() -> impl Strategy<Value = (Vec<u8>, i16, String, u8)> {
    let bytes = prop::collection::vec(prop::sample::select(&[0, 1, 255][..]), 0..3);
    (
        bytes,
        prop::sample::select(&[i16::MIN, -1, 0, 1, i16::MAX][..]),
        "[\\x00aä]{0,2}",
        any::<u8>(),
    )
}

proptest! {
    #[test]
    fn the_bytes_of_keys_have_their_order(one in tuple(), other in tuple()) {
        prop_assert_eq!(bytes_of(&one).cmp(&bytes_of(&other)), one.cmp(&other));
        prop_assert_eq!(Key::decode(&mut &bytes_of(&one)[..]), Some(one));
    }
}

/// The other task finishes when it is first polled, so the loop counts the gets that ran without
/// yielding the thread.
#[tokio::test]
async fn a_loop_of_gets_lets_other_tasks_of_its_thread_run() {
    let db = start_engine(temporary_builder()).await;
    db.put("key", "value").await.unwrap();
    for round in 0..6 {
        let (other, mut gets) = (tokio::spawn(async {}), 0);
        while !other.is_finished() {
            match round % 2 {
                0 => assert!(db.get("key").await.unwrap().is_some()),
                _ => assert!(db.contains_key("key").await.unwrap()),
            }
            gets += 1;
        }
        assert!(gets <= 5_000, "{gets} gets before another task had a turn");
    }
    db.shutdown().await.unwrap();
}

#[tokio::test]
async fn keyspaces_of_different_names_share_no_key() {
    let db = start_engine(temporary_builder()).await;
    let names = ["", "/", "a", "a/", "a/b", "a%2Fb", "a%"];
    for name in names {
        let numbers = db.keyspace(name).typed::<u8, String>();
        numbers.put(&1, &name.to_owned()).await.unwrap();
        numbers.put(&2, &String::new()).await.unwrap();
    }
    for name in names {
        let numbers = db.keyspace(name).typed::<u8, String>();
        assert_eq!(numbers.scan(..).into_vec().await, Ok(vec![(1, name.into()), (2, "".into())]));
        assert_eq!(numbers.scan(..).next_back().await, Some(Ok((2, String::new()))));
    }
    assert_eq!(db.keyspace("a/b").keyspace("c%").key("d/e"), "a%2Fb/c%25/d/e");
    db.shutdown().await.unwrap();
}
