//! Scans whose pages end early or empty, because they pass large rows that they do not return.

use crate::kit::{eventually_async, metric_sum, temporary_builder};
use flotilla::{Scan, WriteBatch};
use std::time::Duration;

async fn keys(scan: Scan) -> Vec<u8> {
    scan.keys_only().into_vec().await.unwrap().iter().map(|row| row.key[0]).collect()
}

#[tokio::test]
#[ignore = "slow"]
async fn each_living_key_appears_once_through_snapshots_transactions_and_a_split() {
    let db = temporary_builder()
        .cache_bytes(4 << 20)
        .memtable_bytes(4 << 20)
        .checkpoint_age(Duration::from_secs(3600))
        .start()
        .await
        .unwrap();
    let (mut deletes, living) = (WriteBatch::new(), [20, 21, 45]);
    for key in 0..70_u8 {
        db.put([key], vec![key; 1 << 20]).await.unwrap();
        if !living.contains(&key) {
            deletes.delete([key]);
        }
    }
    eventually_async("the rows are in files", async || {
        metric_sum(&db, "flotilla_store_table_row_bytes") > 68e6
    })
    .await;
    assert!(keys(db.scan(..)).await.into_iter().eq(0..70));
    db.write(deletes).await.unwrap();
    // Each scan has a part of its own, because later ones would jump over the deleted rows.
    let transaction = db.begin();
    assert_eq!(transaction.scan(..&[21_u8][..], 10).await.unwrap().len(), 1);
    transaction.put([90], "written");
    transaction.commit().await.unwrap();
    assert_eq!(
        keys(db.snapshot(..).await.unwrap().view().scan(&[45_u8][..]..).reverse()).await,
        [90, 45]
    );
    let mut paused = db.scan(..).keys_only();
    assert_eq!(paused.next().await.unwrap().unwrap().key[0], 20);
    db.split([35]).await.unwrap();
    assert_eq!(keys(paused).await, [21, 45, 90]);
    db.shutdown().await.unwrap();
}

#[tokio::test]
#[ignore = "slow"]
async fn one_early_expiry_in_each_of_many_shards_does_not_delay_the_rest() {
    let builder = temporary_builder().split_at((1..=100).map(|shard| vec![shard])).lanes(1);
    let db =
        builder.cache_bytes(4 << 20).checkpoint_age(Duration::from_secs(1)).start().await.unwrap();
    let ttl = |seconds| flotilla::PutOptions::new().expires_in(Duration::from_secs(seconds));
    for row in 0..160 {
        db.put_with([0, row], vec![row; 256 << 10], &ttl(6)).await.unwrap();
    }
    for shard in 0..=100 {
        db.put_with([shard], "early", &ttl(1)).await.unwrap();
    }
    let stored = || metric_sum(&db, "flotilla_store_table_row_bytes");
    eventually_async("the rows are in files", async || {
        metric_sum(&db, "flotilla_store_table_written_bytes_total") > 0.0
    })
    .await;
    eventually_async("their space is free", async || stored() < 2e6).await;
    db.shutdown().await.unwrap();
}
