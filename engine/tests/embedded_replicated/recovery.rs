//! Machines whose rows were deleted, or set back in part as by a forced recovery of one of their shards.

use super::trims::{grow, trim};
use super::{Plain, assert_stopped, connect, numbers, open, push, store_golden_rows};
use crate::kit::{TestCluster, eventually_async, shut_down, start_engine, temporary_builder};
use flotilla::{Engine, KeyRange, KeyValue, Replicated, WriteBatch};

/// A machine with 240 commands, and its rows after the first 120.
pub(super) async fn machine_with_a_past(db: &Engine) -> (Replicated<Plain>, Vec<KeyValue>) {
    let (list, mut past) = (open(db, "m").await, Vec::new());
    for round in 1..=4 {
        grow(&list).await;
        trim(db, "m").await;
        if round == 2 {
            past = db.scan_prefix("m/").into_vec().await.unwrap();
        }
    }
    assert_eq!(numbers(&list).await.len(), 240);
    (list, past)
}

/// Replaces the rows from `start` up to `end` by those of `past`, atomically.
pub(super) async fn set_back(db: &Engine, start: &str, end: &str, past: &[KeyValue]) {
    let mut batch = WriteBatch::new();
    for row in db.scan(start..end).into_vec().await.unwrap() {
        batch.delete(row.key);
    }
    for row in past.iter().filter(|row| row.key >= start && row.key < end) {
        batch.put(&row.key, &row.value);
    }
    db.write(batch).await.unwrap();
}

#[tokio::test]
async fn a_head_that_is_set_back_or_lost_advances_to_the_snapshot_or_the_records() {
    for (end, is_lost, kept) in
        [("m/s", false, 240), ("m/s", true, 240), ("m/i", false, 241), ("m/i", true, 241)]
    {
        let db = start_engine(temporary_builder().split_at([end])).await;
        let (list, past) = machine_with_a_past(&db).await;
        push(&list, [1]).await;
        let all = numbers(&list).await;
        list.close().await;
        set_back(&db, "m/", end, if is_lost { &[] } else { &past }).await;
        let (one, other) = tokio::join!(open(&db, "m"), open(&db, "m"));
        assert_eq!(one.start(&"2".to_owned()).await, Ok(kept as u64 + 1));
        assert_eq!(numbers(&other).await, [&all[..kept], &[2]].concat());
        grow(&one).await;
        trim(&db, "m").await;
        assert_eq!(numbers(&open(&db, "m").await).await, numbers(&one).await);
    }
}

#[tokio::test]
async fn a_copy_that_has_missed_a_recovery_appends_after_the_snapshot() {
    let db = start_engine(temporary_builder()).await;
    let (list, past) = machine_with_a_past(&db).await;
    list.close().await;
    let present = db.scan_prefix("m/").into_vec().await.unwrap();
    set_back(&db, "m/", "n", &past).await;
    let behind = open(&db, "m").await;
    // Its follower is held, so that only the append can notice.
    let (arrived, resume) = behind.local(|state| state.in_apply.close()).await.unwrap();
    push(&open(&db, "m").await, [0]).await;
    super::soon(arrived).await.unwrap();
    set_back(&db, "m/s", "n", &present).await;
    assert_eq!(behind.start(&"1".to_owned()).await, Ok(241));
    drop(resume);
    assert_eq!(numbers(&behind).await[240..], [1]);
}

#[tokio::test]
async fn a_running_copy_replaces_a_snapshot_that_is_set_back_or_lost() {
    let db = start_engine(temporary_builder().split_at(["m/s"])).await;
    let (list, past) = machine_with_a_past(&db).await;
    for (start, end, past) in [
        ("m/s", "m/t", &past[..]),
        ("m/s", "m/t", &[]),
        ("m/st", "m/t", &past),
        ("m/s", "m/st", &past),
    ] {
        set_back(&db, start, end, past).await;
        let new =
            eventually_async("a copy opens", async || db.replicated("m", Plain::default()).await)
                .await;
        assert_eq!(numbers(&new).await, numbers(&list).await);
        new.close().await;
        super::trims::await_snapshot(&db, "m", 240).await;
    }
}

#[tokio::test]
async fn a_running_copy_outlives_a_foreign_write_to_its_log() {
    let db = start_engine(temporary_builder()).await;
    store_golden_rows(&db).await;
    let list = open(&db, "m").await;
    db.put("m/log/fffffffffffffffb", "mine").await.unwrap();
    assert_eq!(list.execute(&"1".to_owned()).await, Ok((5, 1)));
    let new =
        eventually_async("a copy opens", async || db.replicated("m", Plain::default()).await).await;
    assert_eq!(numbers(&new).await, [5, 6, 7, 80, 1]);
}

#[tokio::test]
async fn a_foreign_head_can_be_deleted() {
    let db = start_engine(temporary_builder()).await;
    store_golden_rows(&db).await;
    db.put("m/head", "mine").await.unwrap();
    assert_stopped(db.replicated("m", Plain::default()).await, "`m/head`; delete it");
    db.delete("m/head").await.unwrap();
    assert_eq!(numbers(&open(&db, "m").await).await, [5, 6, 7, 80]);
}

#[tokio::test]
async fn a_state_with_only_an_index_is_rebuilt_if_its_name_has_had_another_log() {
    let cluster = TestCluster::new(1);
    let node = cluster.start(1).await;
    let db = connect(&cluster).await;
    let reopen = async || {
        let stored = Plain { numbers: vec![7, 7], ..Plain::default() };
        let copy = db.replicated("m", stored).await.unwrap();
        let seen = copy.read(|state| (state.numbers.clone(), state.restores)).await.unwrap();
        copy.close().await;
        seen
    };
    // Creators that race do not take each other for an earlier log.
    let first = tokio::join!(open(&db, "m"), open(&node, "m"));
    push(&first.0, [7, 7, 7]).await;
    drop(first);
    assert_eq!(reopen().await, (vec![7, 7, 7], 0));

    db.delete_range(KeyRange::whole()).await.unwrap();
    let second = open(&db, "m").await;
    super::trims::await_snapshot(&db, "m", 0).await;
    push(&second, [1, 2, 3]).await;
    drop(second);
    assert_eq!(reopen().await, (vec![1, 2, 3], 1));
    db.delete("m/rewound").await.unwrap();
    assert_eq!(reopen().await.1, 0);
    shut_down([db, node]).await;
}

#[tokio::test]
async fn a_complete_log_is_kept_although_a_snapshot_is_ahead() {
    let db = start_engine(temporary_builder()).await;
    push(&open(&db, "m").await, [1, 2]).await;
    let short = db.scan_prefix("m/").into_vec().await.unwrap();
    grow(&open(&db, "m").await).await;
    trim(&db, "m").await;
    set_back(&db, "m/", "m/s", &short).await;
    let list = open(&db, "m").await;
    assert_eq!(list.execute(&format!("{:<20000}", 3)).await, Ok((3, 3)));
    trim(&db, "m").await;
    assert_eq!(numbers(&open(&db, "m").await).await, [1, 2, 3]);
}

#[tokio::test]
async fn a_stored_state_is_not_overwritten_by_a_snapshot_that_leads_nowhere() {
    let db = start_engine(temporary_builder()).await;
    let (list, past) = machine_with_a_past(&db).await;
    let all = numbers(&list).await;
    list.close().await;
    set_back(&db, "m/s", "n", &past).await;
    db.put("m/rewound", "").await.unwrap();
    let stored = || Plain { numbers: all.clone(), ..Plain::default() };
    assert_stopped(db.replicated("m", stored()).await, "delete the row `m/rewound`");
    db.delete("m/rewound").await.unwrap();
    assert_eq!(numbers(&db.replicated("m", stored()).await.unwrap()).await, all);
}
