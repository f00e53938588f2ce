//! Watchers whose keys move, or whose replicas restart, before they have read the changes.

use std::future::poll_fn;
use std::time::Duration;

use flotilla_router::cluster::handover::SplitAt;
use flotilla_shard::{Answer, Changes, Happened, KeyRange, Operation, WatchKind};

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

/// All replicas restart from a checkpoint while two watchers lag. That of values misses nothing, and that of keys is told.
pub(crate) fn watchers_lag_behind_a_restart() -> Result<(), Violation> {
    for kind in [WatchKind::Values, WatchKind::Keys] {
        let mut stage = Stage::with(|options| options.checkpoint_age = Duration::from_millis(200))?;
        let ask = |stage: &mut Stage, seen| {
            let read = Operation::Changes { seen: Box::new(seen), bytes_max: u32::MAX, wait_ms: 0 };
            stage.run(2, |it| async move { it.router.start(read, it.deadline).await.ok() })
        };
        let range = KeyRange::only(&key_of(A));
        let seen = stage.run(2, |it| async move {
            Some(
                it.router
                    .watch_for(kind, range, Duration::from_secs(2))
                    .await
                    .ok()?
                    .seen()
                    .clone()
                    .with_kind(kind),
            )
        })?;
        stage.put(1, A)?;
        stage.wait(1000)?;
        stage.restart_all()?;
        match ask(&mut stage, seen)? {
            Answer::Changes(Changes::Gone) if kind == WatchKind::Keys => {}
            Answer::Changes(Changes::Next { changes, .. })
                if kind == WatchKind::Values && changes.len() == 1 => {}
            other => {
                return Err(Violation::new(
                    Rule::ExactlyOnce,
                    format!("a watch of {kind:?} gets {other:?}"),
                ));
            }
        }
    }
    Ok(())
}
