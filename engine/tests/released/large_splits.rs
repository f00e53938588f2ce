//! A large shard of an earlier release adopts no tables before the upgrade.

use super::{Kind, finish_upgrade, folder, write};
use crate::adoption::total;
use crate::kit::{builder_in, start_engine};
use std::time::Duration;

const VALUE_BYTES: usize = 1_000_000;

#[tokio::test]
async fn a_large_shard_splits_by_pieces_below_format_20() {
    let cluster = Kind::OneReplica.unpack(&folder("631e5e29"));
    let builder = write::small(builder_in(cluster.path()));
    let db = start_engine(builder.upgrade_after(Duration::from_secs(86_400))).await;
    let key = |number: usize| format!("large/{number:02}");
    for number in 0..48 {
        db.put(key(number), vec![7; VALUE_BYTES]).await.unwrap();
    }
    let copied = || total(std::slice::from_ref(&db), "flotilla_router_handed_bytes_total");
    db.split(key(47)).await.unwrap();
    assert!(db.upgrade_status().iter().all(|node| node.risen == 19));
    let by_pieces = copied();
    assert!(by_pieces >= VALUE_BYTES as f64, "{by_pieces}");

    finish_upgrade(&db).await;
    db.split(key(46)).await.unwrap();
    assert_eq!(copied() - by_pieces, 0.0);
    for number in 45..48 {
        assert_eq!(db.get(key(number)).await.unwrap().map(|it| it.len()), Some(VALUE_BYTES));
    }
    db.shutdown().await.unwrap();
}
