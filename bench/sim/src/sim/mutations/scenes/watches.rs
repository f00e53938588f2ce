//! A watcher whose keys move to another shard before it has read their changes.

use std::future::poll_fn;
use std::time::Duration;

use flotilla_router::cluster::handover::SplitAt;
use flotilla_shard::{Happened, KeyRange, WatchKind};

use crate::sim::clients::embedded::table::key_of;
use crate::sim::judges::{Rule, Violation};
use crate::sim::world::stage::{A, SHARDS, Stage};

/// One key is written before a split and one after it. A watch of keys must begin with the first.
pub fn keys_move_before_they_are_reported() -> Result<(), Violation> {
    let mut stage = Stage::new()?;
    let mut watcher = stage.run(2, |it| async move {
        let range = KeyRange::new(key_of(A + 1), Some(KeyRange::successor(&key_of(A + 2))));
        it.router.watch_for(WatchKind::Keys, range, Duration::from_secs(2)).await.ok()
    })?;
    stage.put(1, A + 2)?;
    stage.run(0, |it| async move {
        it.router.split(SHARDS[0], SplitAt::Key(key_of(A + 1)), it.deadline).await.ok()
    })?;
    stage.put(1, A + 1)?;
    let first = stage
        .run(2, |_| async move { poll_fn(|context| watcher.poll_next(context)).await.ok() })?;
    match first.what {
        Happened::Put(key, _) if key == key_of(A + 2) => Ok(()),
        _ => Err(Violation::new(Rule::ExactlyOnce, "a watch of keys has omitted a change")),
    }
}
