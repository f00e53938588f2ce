//! The periodic run. The node that leads the meta group drives it, and records its progress after each shard, so that the
//! next leader continues there.

use super::Run;
use super::record::{self, VerifyRecord};
use crate::cluster::meta_row::MetaRowError;
use crate::router::Router;
use flotilla_shard::{FORMAT_20, GroupId, META_GROUP};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The shortest and the longest pause between two reads of the record.
const POLL_INTERVALS: [Duration; 2] = [Duration::from_millis(100), Duration::from_secs(30)];

impl Router {
    /// Starts the task that keeps this node's findings current, and compares all replicas every `interval`. With an
    /// interval of zero this node starts no comparison.
    pub fn verify_periodically(&self, interval: Duration, bytes_per_second: u64) {
        let [shortest, longest] = POLL_INTERVALS;
        let poll = if interval.is_zero() { longest } else { interval.clamp(shortest, longest) };
        let (weak, environment) = (Arc::downgrade(&self.core), self.core.environment.clone());
        self.core.spawn(async move {
            while environment.after(poll).await.is_ok()
                && let Some(core) = weak.upgrade()
                && !core.closed.load(Ordering::Acquire)
            {
                if core.cluster.has_format(FORMAT_20)
                    && let Err(error) =
                        run_if_due(&Router { core }, interval, bytes_per_second).await
                {
                    tracing::debug!(%error, "the periodic comparison of replicas waits");
                }
            }
        });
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
