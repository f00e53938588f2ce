//! Waits until a cluster is at rest: all copies are in place, nothing is planned, and the leaders
//! have stayed the same for a while.
//!
//! No node reports the leader transfers that it has yet to make, and it waits for 32 election
//! timeouts before the first, or longer with backoff. So only a quiet time longer than that wait
//! shows that leaders are settled.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use flotilla::server::admin::placement::PlacementView;

use super::{Cluster, READY_TIMEOUT, admin};

/// Interval between observations. They cost the nodes CPU time, of which they may have little.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Timeout of a wait, in addition to the quiet time.
const REST_TIMEOUT: Duration = Duration::from_secs(300);

/// The leading node and its term, by shard. The term reveals a leadership that left and returned.
pub type Leaderships = BTreeMap<u64, (u64, u64)>;

/// Observes one cluster, and remembers since when its leaders have not changed.
#[derive(Debug)]
pub struct Rest {
    quiet: Duration,
    /// The leaderships of the latest observation and when they were first seen; `None` if the
    /// cluster had work left then.
    unchanged: Option<(Leaderships, Instant)>,
}

impl Rest {
    /// An observer that requires no change for the time `quiet`.
    pub fn new(quiet: Duration) -> Rest {
        Rest { quiet, unchanged: None }
    }

    /// Waits until `cluster` is at rest with `voters` copies of each shard, and returns its
    /// leaderships. Returns at once if nothing has changed since the previous wait.
    ///
    /// # Errors
    ///
    /// If a node ends, or the cluster does not come to rest in time.
    pub async fn wait(
        &mut self,
        cluster: &mut Cluster,
        voters: usize,
    ) -> anyhow::Result<Leaderships> {
        let started = Instant::now();
        loop {
            cluster.wait_ready(READY_TIMEOUT).await?;
            let observed = cluster.idle_leaderships(voters).await;
            match self.judge(observed, Instant::now()) {
                Ok(leaderships) => return Ok(leaderships),
                Err(reason) => ensure!(
                    started.elapsed().saturating_sub(self.quiet) < REST_TIMEOUT,
                    "the cluster does not come to rest: {reason:#}"
                ),
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Records an observation. The error is the reason why the cluster is not at rest.
    fn judge(
        &mut self,
        observed: anyhow::Result<Leaderships>,
        now: Instant,
    ) -> anyhow::Result<Leaderships> {
        let previous = self.unchanged.take();
        let observed = observed?;
        let since = previous.filter(|(known, _)| *known == observed).map_or(now, |(_, at)| at);
        self.unchanged = Some((observed.clone(), since));
        ensure!(now - since >= self.quiet, "its leaders changed {:.1?} ago", now - since);
        Ok(observed)
    }
}

impl Cluster {
    /// The current leaderships.
    ///
    /// # Errors
    ///
    /// If a running node does not reply.
    pub async fn leaderships(&self) -> anyhow::Result<Leaderships> {
        let leaders = self.leaders().await?.into_iter();
        Ok(leaders.map(|(group, leader)| (group, (leader.node, leader.term))).collect())
    }

    /// The leaderships of a cluster without work left. The error describes that work, or a node
    /// that does not reply.
    async fn idle_leaderships(&self, voters: usize) -> anyhow::Result<Leaderships> {
        if let Some(work) = self.unsettled(voters).await? {
            anyhow::bail!(work);
        }
        let id = *self.running().first().context("no node runs")?;
        let (code, body) = admin::get(self.admin_address(id), "/placement").await?;
        let plan = admin::decode(id, "/placement", code, &body)?;
        let leaderships = self.leaderships().await?;
        check_idle(&plan, &leaderships, self.layout().shards())?;
        Ok(leaderships)
    }
}

/// Fails unless `plan` is empty and each of `shards` shards has a leader.
fn check_idle(plan: &PlacementView, leaderships: &Leaderships, shards: u32) -> anyhow::Result<()> {
    if let Some(reason) = &plan.waits_for {
        anyhow::bail!("the planner waits: {reason}");
    }
    if let Some(step) = plan.steps.first() {
        anyhow::bail!("shard {} has a planned step: {}", step.shard, step.action);
    }
    let leaderless = (shards as usize).saturating_sub(leaderships.len());
    ensure!(leaderless == 0, "{leaderless} of the shards have no leader");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn any_change_or_work_restarts_the_quiet_time() {
        let (mut rest, start) = (Rest::new(Duration::from_secs(10)), Instant::now());
        for (second, leader, is_at_rest) in [
            (0, Some((1, 1)), false),
            (9, Some((1, 1)), false),
            (10, Some((1, 1)), true),
            (60, Some((1, 1)), true),
            // Another node leads.
            (61, Some((2, 2)), false),
            (70, Some((2, 2)), false),
            // The same node leads in a later term.
            (71, Some((2, 4)), false),
            // A replica moves, and the leader stays.
            (80, None, false),
            (81, Some((2, 4)), false),
            (91, Some((2, 4)), true),
        ] {
            let observed = leader.map(|leader| Leaderships::from([(1, leader)])).context("a move");
            let judged = rest.judge(observed, start + Duration::from_secs(second));
            assert_eq!(judged.is_ok(), is_at_rest, "second {second}: {judged:?}");
        }
    }

    #[test]
    fn planned_steps_and_shards_without_a_leader_are_work() {
        let step = json!([{"shard": 2, "action": "move", "reason": ""}]);
        for (steps, waits_for, shards, work) in [
            (json!([]), None, 1, None),
            (json!([]), None, 3, Some("2 of the shards have no leader")),
            (json!([]), Some("statistics"), 1, Some("the planner waits: statistics")),
            (step, None, 1, Some("shard 2 has a planned step: move")),
        ] {
            let plan =
                json!({"paused": false, "steps": steps, "dead_nodes": [], "waits_for": waits_for});
            let plan = serde_json::from_value(plan).unwrap();
            let checked = check_idle(&plan, &Leaderships::from([(1, (1, 1))]), shards);
            assert_eq!(checked.err().map(|error| error.to_string()).as_deref(), work);
        }
    }
}
