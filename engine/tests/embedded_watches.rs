//! Watches deliver each change once and in order, across restarts, splits, merges and leader
//! changes, or end with a clear error.

use crate::kit::{
    TestCluster, builder_in, eventually_async, metric_sum, shut_down, start_engine, such_that,
    temporary_builder,
};
use flotilla::{
    Change, Engine, Error, KeyRange, PutOptions, Role, Watch, WatchPosition, WriteBatch,
};
use futures_util::future::{join_all, try_join_all};
use std::collections::BTreeMap;
use std::time::Duration;

async fn next(watch: &mut Watch) -> String {
    match watch.next().await.unwrap().unwrap() {
        Change::Put(row) => format!("{}={}", row.key.escape_ascii(), row.value.escape_ascii()),
        Change::Delete(key) => format!("-{}", key.escape_ascii()),
        Change::DeleteRange(KeyRange { start, end }) => {
            format!("-{}..{end:?}", start.escape_ascii())
        }
        other => panic!("{other:?}"),
    }
}

fn stored(watch: &Watch) -> WatchPosition {
    WatchPosition::from_bytes(&watch.position().to_bytes()).unwrap()
}

#[tokio::test]
async fn all_kinds_of_writes_are_changes_and_any_place_between_them_is_a_position() {
    let db = start_engine(temporary_builder().split_at(["r"])).await;
    let queue = db.keyspace("queue");
    queue.put("before", "").await.unwrap();
    let mut watch = queue.watch(..).await.unwrap();
    let version = queue.put("a", "1").await.unwrap();
    db.put("other", "").await.unwrap();
    queue.add("a", 1).await.unwrap();
    queue.expire_with("a", &PutOptions::new().expires_in(Duration::from_secs(3600))).await.unwrap();
    db.write(WriteBatch::new().put("queue/c", "0").put("queue/b", "3").put("queue/c", "4").clone())
        .await
        .unwrap();
    db.write(WriteBatch::new().delete("queue/b").put("z", "elsewhere").add("queue/d", 5).clone())
        .await
        .unwrap();
    db.delete_range(..).await.unwrap();
    queue.put("last", "").await.unwrap();

    assert!(matches!(watch.next().await, Some(Ok(Change::Put(row))) if row.version == version));
    for wanted in ["a=2", "a=2", "b=3", "c=4", "-b", "d=5", "-..None", "last="] {
        let mut resumed = queue.watch_from(&stored(&watch)).await.unwrap();
        assert_eq!([next(&mut watch).await, next(&mut resumed).await], [wanted; 2]);
    }
    let elsewhere = db.keyspace("jobs").watch_from(&watch.position()).await;
    assert!(matches!(elsewhere, Err(Error::InvalidArgument(_))));
    let mut bytes = watch.position().to_bytes().to_vec();
    bytes[9] ^= 1;
    assert!(WatchPosition::from_bytes(&bytes).is_err() && WatchPosition::from_bytes(b"").is_err());

    db.shutdown().await.unwrap();
    assert_eq!((watch.next().await, watch.next().await), (Some(Err(Error::Shutdown)), None));
}

#[tokio::test]
async fn a_watch_goes_on_after_a_restart_with_what_was_written_meanwhile() {
    let directory = tempfile::tempdir().unwrap();
    let db = start_engine(builder_in(directory.path())).await;
    let position = stored(&db.watch_prefix("k").await.unwrap());
    db.put("k", "1").await.unwrap();
    db.shutdown().await.unwrap();
    let db = start_engine(builder_in(directory.path())).await;
    db.put("k", "2").await.unwrap();
    let mut watch = db.watch_from(&position).await.unwrap();
    assert_eq!([next(&mut watch).await, next(&mut watch).await], ["k=1", "k=2"]);
    db.shutdown().await.unwrap();
}

/// A checkpoint stores 1 MiB of a shard's history, although a running shard keeps more.
#[tokio::test]
async fn a_restart_keeps_the_last_mebibyte_of_changes_and_an_older_position_is_told_so() {
    let directory = tempfile::tempdir().unwrap();
    let db = start_engine(builder_in(directory.path())).await;
    let mut watch = db.watch(..).await.unwrap();
    for key in 0..20_u8 {
        db.put([key], vec![key; 100_000]).await.unwrap();
    }
    let mut positions = Vec::new();
    for _ in 0..20 {
        positions.push(stored(&watch));
        watch.next().await.unwrap().unwrap();
    }
    db.shutdown().await.unwrap();
    let db = start_engine(builder_in(directory.path())).await;
    let mut near = db.watch_from(&positions[11]).await.unwrap();
    for key in 11..20_u8 {
        assert!(matches!(near.next().await, Some(Ok(Change::Put(row))) if row.key[..] == [key]));
    }
    let mut far = db.watch_from(&positions[9]).await.unwrap();
    let error = far.next().await.unwrap().map(drop).unwrap_err();
    assert_eq!(error, Error::FellBehind);
    assert!(error.to_string().contains("1 MiB across a restart"), "{error}");
    db.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_slow_watcher_is_told_to_read_again_and_one_of_quiet_keys_is_not() {
    let db = start_engine(temporary_builder()).await;
    let (mut slow, mut quiet) =
        (db.watch_prefix("big").await.unwrap(), db.watch_prefix("quiet").await.unwrap());
    db.put("big", "first").await.unwrap();
    for _ in 0..20 {
        db.put("big", vec![0; 1 << 20]).await.unwrap();
    }
    db.put("quiet", "1").await.unwrap();
    assert_eq!((slow.next().await, slow.next().await), (Some(Err(Error::FellBehind)), None));
    assert_eq!(next(&mut quiet).await, "quiet=1");
    db.shutdown().await.unwrap();
}

/// A watch position from one cluster is used on another. Both clusters have reached the position's
/// version, and retain all changes after it.
#[tokio::test]
async fn the_position_of_another_cluster_skips_nothing() {
    let (one, other) =
        (start_engine(temporary_builder()).await, start_engine(temporary_builder()).await);
    one.put("k", "old").await.unwrap();
    let position = stored(&one.watch_prefix("k").await.unwrap());
    let _kept = other.watch_prefix("k").await.unwrap();
    for key in ["k1", "k2", "k3"] {
        other.put(key, "new").await.unwrap();
    }
    let mut watch = other.watch_from(&position).await.unwrap();
    assert_eq!((watch.next().await, watch.next().await), (Some(Err(Error::FellBehind)), None));
    assert_eq!(watch.position(), position);
    try_join_all([one.shutdown(), other.shutdown()]).await.unwrap();
}

const KEYS: usize = 8;
const ROUNDS: u64 = 40;

async fn count_up(db: &Engine, rounds: u64) {
    let counter = |key| async move {
        for _ in 0..rounds {
            db.add(format!("n{key}"), 1).await.unwrap();
        }
    };
    join_all((0..KEYS).map(counter)).await;
}

/// Checks that the watch delivers the next `rounds` values of each counter after its `last` one, in
/// order.
async fn follow(watch: &mut Watch, last: &mut BTreeMap<String, u64>, rounds: u64) {
    for _ in 0..KEYS as u64 * rounds {
        let change = next(watch).await;
        let (key, value) = change.split_once('=').unwrap();
        let last = last.entry(key.to_owned()).or_default();
        *last += 1;
        assert_eq!(value, last.to_string(), "{key}");
    }
}

#[tokio::test]
async fn changes_follow_their_keys_through_splits_and_merges() {
    let db = start_engine(temporary_builder()).await;
    let (mut live, mut late) =
        (db.watch_prefix("n").await.unwrap(), db.watch_prefix("n").await.unwrap());
    let moves = async {
        for _ in 0..2 {
            let first = db.shards().await.unwrap()[0].id;
            let (upper, middle) = (db.split("n6").await.unwrap(), db.split("n3").await.unwrap());
            db.merge(first, db.merge(middle, upper).await.unwrap()).await.unwrap();
            count_up(&db, ROUNDS).await;
        }
        db.split("n4").await.unwrap();
    };
    let mut last = BTreeMap::new();
    tokio::join!(count_up(&db, 3 * ROUNDS), moves, follow(&mut live, &mut last, 5 * ROUNDS));
    follow(&mut late, &mut BTreeMap::new(), 5 * ROUNDS).await;
    db.shutdown().await.unwrap();
}

#[tokio::test]
async fn the_next_leader_goes_on_where_the_last_one_has_ended() {
    let cluster = TestCluster::new(3);
    let mut nodes = cluster.start_all(|node| node).await;
    let mut watches = try_join_all(nodes.iter().map(|node| node.watch_prefix("n"))).await.unwrap();
    count_up(&nodes[0], ROUNDS).await;
    let leader =
        nodes.iter().position(|node| node.status().shards[0].role == Role::Leader).unwrap_or(0);
    let (leader, mut of_leader, mut seen) =
        (nodes.remove(leader), watches.remove(leader), BTreeMap::new());
    follow(&mut of_leader, &mut seen, ROUNDS / 2).await;

    let mut last = BTreeMap::new();
    let follows = follow(&mut watches[0], &mut last, 2 * ROUNDS);
    tokio::join!(count_up(&nodes[0], ROUNDS), follows, leader.shutdown()).2.unwrap();
    let mut resumed = nodes[1].watch_from(&stored(&of_leader)).await.unwrap();
    follow(&mut resumed, &mut seen, ROUNDS * 3 / 2).await;
    assert_eq!(seen, last);
    shut_down(nodes).await;
}

#[tokio::test]
async fn one_shard_may_take_the_history_of_all_lanes_but_no_more() {
    let db = start_engine(temporary_builder().lanes(8).memory_bytes(96 << 20)).await;
    let mut watch = db.watch(..).await.unwrap();
    let write = async |count: u8| {
        for _ in 0..count {
            db.put("large", vec![7; 1_000_000]).await.unwrap();
        }
    };
    write(5).await;
    for _ in 0..5 {
        assert!(matches!(watch.next().await, Some(Ok(Change::Put(_)))));
    }
    write(5).await;
    eventually_async("a sixteenth of the memory holds six changes", async || {
        let bytes = metric_sum(&db, "flotilla_shard_watch_history_bytes");
        such_that(bytes, |bytes| (6e6..6.1e6).contains(bytes))
    })
    .await;
    db.shutdown().await.unwrap();
}

#[tokio::test]
async fn idle_shards_leave_their_memory_to_a_busy_one_and_no_range_is_empty() {
    let borders = (1..=64).map(|first: u8| vec![first]);
    let db = start_engine(temporary_builder().lanes(1).split_at(borders)).await;
    let mut watch = db.watch(..).await.unwrap();
    for _ in 0..3 {
        db.put("large", vec![7; 1 << 20]).await.unwrap();
    }
    for _ in 0..3 {
        assert!(matches!(watch.next().await, Some(Ok(Change::Put(_)))));
    }
    assert!(matches!(db.watch("b".."b").await, Err(Error::InvalidArgument(_))));
    db.shutdown().await.unwrap();
}
