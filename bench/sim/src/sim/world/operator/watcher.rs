//! A watcher of some counters, through the product's router. It pauses again and again, and resumes
//! through another node. A sample of its changes is looked up in the watch of keys too.

use std::future::poll_fn;
use std::time::Duration;

use bytes::Bytes;
use flotilla_router::Router;
use flotilla_router::route::watch::WatchError;
use flotilla_shard::{
    Answer, Changes, FORMAT_20, Happened, KeyChange, KeyRange, Operation, Seen, WatchKind,
};

use super::{Progress, WATCHER, WatchedChanges};
use crate::sim::state::{Phase, SimEvent};
use crate::sim::world::World;

/// How long the watcher tolerates an unreachable shard.
const PATIENCE: Duration = Duration::from_secs(2);

/// The longest pause, in which leaders change and keys move.
const PAUSE_MAX: Duration = Duration::from_millis(1500);

/// The most changes between two pauses.
const CHANGES_MAX: u64 = 200;

/// How many of the first changes after a pause are looked up in the watch of keys.
const SAMPLE: usize = 4;

impl World {
    /// Resumes the watcher from its last position, or starts it.
    pub(crate) fn watch_counters(&mut self) {
        if self.phase != Phase::Faults {
            return;
        }
        let pause = self.sim.delay(PAUSE_MAX);
        self.sim.after(pause, SimEvent::Watch);
        if self.watching.task.is_none() {
            let (seen, count) =
                (self.watching.seen.clone(), self.sim.random.between(1, CHANGES_MAX));
            self.watching.task = self.send(move |router, _| watch(router, seen, count));
        }
        self.poll_watcher();
    }

    /// Polls the watcher.
    pub(crate) fn poll_watcher(&mut self) {
        let Some(task) = self.watching.task.take().filter(|_| self.phase == Phase::Faults) else {
            return;
        };
        match self.poll_task(WATCHER, task) {
            Progress::Waits(task) => self.watching.task = Some(task),
            Progress::Lost => {}
            Progress::Done(WatchedChanges { changes, seen, omitted }) => {
                if let Some(key) = omitted {
                    self.sim.judges.key_change_omitted(&key);
                }
                for change in changes {
                    self.sim.count("changes that were watched");
                    let Happened::Put(key, entry) = change else { continue };
                    if entry.kind != flotilla_shard::Kind::String {
                        continue;
                    }
                    let value = String::from_utf8_lossy(&entry.value).parse().unwrap_or(0);
                    self.sim.judges.counter_watched(&key, value);
                }
                if seen.is_none() && self.watching.seen.is_some() {
                    self.sim.count("watchers that fell behind");
                    self.sim.judges.watcher_fell_behind();
                }
                self.watching.seen = seen;
            }
        }
    }
}

/// Watches up to `count` changes, starting at the position `seen`.
async fn watch(router: Router, seen: Option<Seen>, count: u64) -> WatchedChanges {
    let watcher = match seen.clone() {
        Some(seen) => router.watch_from(seen, PATIENCE).await,
        None => router.watch_range(KeyRange::prefix("00/n"), PATIENCE).await,
    };
    let (mut changes, mut omitted) = (Vec::new(), None);
    let Ok(mut watcher) = watcher else { return WatchedChanges { changes, seen, omitted } };
    for _ in 0..count {
        match poll_fn(|context| watcher.poll_next(context)).await {
            Ok(change) => {
                if changes.len() < SAMPLE && omitted.is_none() {
                    omitted = omitted_key(&router, &change).await;
                }
                changes.push(change.what);
            }
            Err(WatchError::Behind) => return WatchedChanges { changes, seen: None, omitted },
            Err(WatchError::Route(_)) => break,
        }
    }
    WatchedChanges { changes, seen: Some(watcher.seen()), omitted }
}

/// The key of `change`, if a watch of keys passes over that change without falling behind.
async fn omitted_key(router: &Router, change: &KeyChange) -> Option<Bytes> {
    let Happened::Put(key, _) = &change.what else { return None };
    router.cluster().require_format(FORMAT_20).ok()?;
    let seen = Seen::new(KeyRange::only(key), change.version - 1).with_kind(WatchKind::Keys);
    let read = Operation::Changes { seen: Box::new(seen), bytes_max: 1, wait_ms: 0 };
    let answer = router.start(read, router.environment().now() + PATIENCE).await;
    let Ok(Answer::Changes(Changes::Next { changes, .. })) = answer else { return None };
    changes.first().is_none_or(|first| first.version != change.version).then(|| key.clone())
}
