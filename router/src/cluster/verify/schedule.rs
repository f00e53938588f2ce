//! The periodic run. The node that leads the meta group drives it, and records its progress after each shard, so that the
//! next leader continues there.

use super::Run;
use super::follow_up::{self, Rechecks};
use super::record::{self, VerifyRecord};
use crate::cluster::meta_row::MetaRowError;
use crate::core::RouterCore;
use crate::router::Router;
use flotilla_shard::{FORMAT_20, GroupId, META_GROUP};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// The shortest and the longest pause between two reads of the record.
const POLL_INTERVALS: [Duration; 2] = [Duration::from_millis(100), Duration::from_secs(30)];

impl Router {
    /// Starts the tasks that keep this node's findings current, and compare all replicas every `interval`. With an
    /// interval of zero this node compares only shards with open findings.
    pub fn verify_periodically(&self, interval: Duration, bytes_per_second: u64) {
        let [shortest, longest] = POLL_INTERVALS;
        let poll = if interval.is_zero() { longest } else { interval.clamp(shortest, longest) };
        let ticker = Ticker::new(self, poll);
        self.core.spawn(async move {
            while let Some(router) = ticker.next().await {
                if let Err(error) = run_if_due(&router, interval, bytes_per_second).await {
                    tracing::debug!(%error, "the periodic comparison of replicas waits");
                }
            }
        });
        // A comparison may take hours, so each of these jobs has its own task.
        let (ticker, mut rechecks) = (Ticker::new(self, follow_up::INTERVAL), Rechecks::default());
        self.core.spawn(async move {
            while let Some(router) = ticker.next().await {
                if let Err(error) = rechecks.run(&router, bytes_per_second).await {
                    tracing::debug!(%error, "the comparison of a disputed shard waits");
                }
            }
        });
        let ticker = Ticker::new(self, follow_up::INTERVAL);
        self.core.spawn(async move {
            while let Some(router) = ticker.next().await {
                follow_up::yield_distrusted(&router).await;
            }
        });
    }
}

/// Paces a background task without keeping its router alive.
struct Ticker {
    core: Weak<RouterCore>,
    interval: Duration,
}

impl Ticker {
    fn new(router: &Router, interval: Duration) -> Ticker {
        Ticker { core: Arc::downgrade(&router.core), interval }
    }

    /// Waits for the next tick at which the cluster can compare replicas. `None` once the router is closed.
    async fn next(&self) -> Option<Router> {
        loop {
            let environment = self.core.upgrade()?.environment.clone();
            environment.after(self.interval).await.ok()?;
            let core = self.core.upgrade().filter(|it| !it.closed.load(Ordering::Acquire))?;
            if core.cluster.has_format(FORMAT_20) {
                return Some(Router { core });
            }
        }
    }
}

impl VerifyRecord {
    /// Begins a run if one is due. A time far in the future comes from a wrong clock, and does not delay it.
    fn begin_if_due(&mut self, now_ms: u64, interval: Duration) {
        if self.begun_ms == 0 {
            self.begun_ms = now_ms;
        } else if self.next.is_none()
            && Duration::from_millis(now_ms.abs_diff(self.begun_ms)) >= interval
        {
            (self.begun_ms, self.next, self.uncompared) = (now_ms, Some(META_GROUP), 0);
        }
    }
}

async fn run_if_due(
    router: &Router,
    interval: Duration,
    bytes_per_second: u64,
) -> Result<(), MetaRowError> {
    let core = &router.core;
    let drives = || !interval.is_zero() && core.lanes.leader(META_GROUP) == Some(core.options.node);
    let mut record = record::update(router, |record| {
        if drives() {
            record.begin_if_due(core.environment.wall_ms(), interval);
        }
    })
    .await?;
    let earlier = record.findings.clone();
    while let Some(next) = record.next.filter(|_| drives()) {
        let mut ignore = |_| {};
        let mut run = Run::new(router, bytes_per_second, earlier.clone(), &mut ignore);
        let group = run.first_group_from(next);
        if let Some(group) = group {
            run.verify_shard(group).await?;
        }
        // Key ranges without a known shard count once, at the end of the run.
        let unowned = if group.is_none() { router.stranded_keys().len() } else { 0 };
        let uncompared = (run.report.uncompared.len() + unowned) as u64;
        record = record::update(router, |record| {
            if record.next == Some(next) {
                record.next = group.map(|group| GroupId(group.0 + 1));
                record.uncompared += uncompared;
                if group.is_none() {
                    record.ended_ms = core.environment.wall_ms();
                }
            }
        })
        .await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_begins_once_per_interval_and_is_not_begun_again_while_it_lasts() {
        let (mut record, interval) = (VerifyRecord::default(), Duration::from_millis(100));
        for now_ms in [1000, 1099] {
            record.begin_if_due(now_ms, interval);
            assert_eq!((record.begun_ms, record.next), (1000, None));
        }
        record.begin_if_due(1100, interval);
        assert_eq!((record.begun_ms, record.next), (1100, Some(META_GROUP)));
        record.next = Some(GroupId(7));
        record.begin_if_due(5000, interval);
        assert_eq!((record.begun_ms, record.next), (1100, Some(GroupId(7))));
        record.next = None;
        record.begin_if_due(500, interval);
        assert_eq!(record.next, Some(META_GROUP), "the clock was set back");
    }
}
