//! The upgrade to the next format, as a program sees it.

use crate::kit::{builder_in, eventually_async, such_that};
use flotilla::{Engine, FORMATS, UpgradeOrder, UpgradeStatus};
use std::time::Duration;

const DAY: Duration = Duration::from_secs(86_400);

async fn await_status(db: &Engine, is_wanted: impl Fn(&UpgradeStatus) -> bool) {
    eventually_async("all nodes have the newest format", async || {
        such_that(db.upgrade_status(), |nodes| nodes.iter().all(&is_wanted))
    })
    .await;
}

#[tokio::test]
async fn new_engines_begin_with_the_newest_format() {
    let [_, newest] = FORMATS;
    for replicas in [1, 3] {
        let directory = tempfile::tempdir().unwrap();
        let builder = || builder_in(directory.path()).replicas(replicas).shards(4);
        let db = builder().upgrade_after(DAY).start().await.unwrap();
        db.put("a", "1").await.unwrap();
        await_status(&db, |status| status.shards == newest && status.waiting_for.is_none()).await;
        let late = db.upgrade(UpgradeOrder::Back).unwrap_err();
        assert!(late.to_string().contains("too late"), "{late}");
        db.shutdown().await.unwrap();

        // The format does not change at the next start.
        let db = builder().start().await.unwrap();
        assert_eq!(db.get("a").await.unwrap().as_deref(), Some(&b"1"[..]));
        await_status(&db, |status| status.shards == newest && status.risen == newest).await;
        db.shutdown().await.unwrap();
    }
}
