//! The log that followers retain, whose index is in memory.

use crate::kit::{builder_in, eventually_async, such_that};
use prometheus::Registry;
use std::time::Duration;

fn live_bytes(registry: &Registry) -> f64 {
    let families = registry.gather();
    let family = families.iter().find(|it| it.name() == "flotilla_journal_live_bytes").unwrap();
    family.get_metric()[0].get_gauge().get_value()
}

#[tokio::test]
async fn a_small_node_retains_few_single_writes_although_their_bytes_would_fit() {
    let directory = tempfile::tempdir().unwrap();
    let builder = builder_in(directory.path()).replicas(3).shards(1).log_retain_bytes(1 << 30);
    let builder = builder.cache_bytes(4 << 20).checkpoint_age(Duration::from_secs(1));
    let db = builder.start().await.unwrap();
    for _ in 0..8_000 {
        db.put("key", vec![b'v'; 1_000]).await.unwrap();
    }
    // A follower keeps at most a quarter of about 18,000 records, and compacts 1,024 at a time.
    eventually_async("no node retains more than 6,000 writes", async || {
        let sizes: Vec<f64> = db.registries().into_iter().map(live_bytes).collect();
        such_that(sizes, |sizes| sizes.len() == 3 && sizes.iter().all(|bytes| *bytes < 6e6))
    })
    .await;
    db.shutdown().await.unwrap();
}
