//! Reads what the nodes of a cluster have done so far, and divides the increase by operations.
//!
//! The counters are read while no load runs, so that they cover exactly the measured operations.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::cluster::Cluster;
use crate::measure::sampling::metric;
use crate::report::result::ClusterWork;

const SYNCS: &str = "flotilla_journal_sync_duration_seconds_count";
const FRAMES: &str = "flotilla_peer_sent_frames_total";
const FORWARDS: &str = "flotilla_router_forwarded_total";

/// The counters of a cluster at one time.
pub(super) struct Counters {
    /// The highest commit index among the replicas of each shard.
    committed: BTreeMap<u64, u64>,
    /// The text of each node's `/metrics`.
    metrics: Vec<String>,
}

impl Counters {
    pub(super) async fn read(cluster: &Cluster) -> anyhow::Result<Counters> {
        let mut counters = Counters { committed: BTreeMap::new(), metrics: Vec::new() };
        for node in cluster.nodes() {
            for shard in cluster.status(node).await?.shards {
                let index = counters.committed.entry(shard.group).or_default();
                *index = shard.commit_index.max(*index);
            }
            counters.metrics.push(cluster.metrics(node).await?);
        }
        Ok(counters)
    }

    /// The work since `before` for each of `operations`, in which the nodes used `cpu`. A figure is
    /// absent if a node lacks its metric, or no operation succeeded.
    pub(super) fn work_since(
        &self,
        before: &Counters,
        cpu: &[Duration],
        operations: u64,
    ) -> ClusterWork {
        let each = |total: f64| (operations > 0).then(|| total / operations as f64);
        let increase = |name| each(self.sum(name)? - before.sum(name)?);
        let entries = self.committed.iter().map(|(group, index)| {
            index.saturating_sub(before.committed.get(group).copied().unwrap_or(0))
        });
        ClusterWork {
            node_cpu_us_per_op: cpu.iter().filter_map(|it| each(it.as_micros() as f64)).collect(),
            entries_per_op: each(entries.sum::<u64>() as f64),
            syncs_per_op: increase(SYNCS),
            frames_per_op: increase(FRAMES),
            forwards_per_op: increase(FORWARDS),
            ..ClusterWork::default()
        }
    }

    fn sum(&self, name: &str) -> Option<f64> {
        self.metrics.iter().map(|text| metric(text, name)).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Two shards on two nodes, of which only the first counts forwards.
    fn counters(committed: [u64; 2], syncs: u64, frames: u64) -> Counters {
        let both = format!("{SYNCS} {syncs}\n{FRAMES} {frames}\n");
        let metrics = vec![format!("{both}{FORWARDS} 7\n"), both];
        Counters { committed: (1..).zip(committed).collect(), metrics }
    }

    #[test]
    fn increases_are_summed_over_nodes_and_divided_by_operations() {
        let (before, after) = (counters([5, 7], 10, 100), counters([15, 22], 15, 140));
        let cpu = [2, 3].map(Duration::from_millis);
        let work = after.work_since(&before, &cpu, 100);
        assert_eq!((work.entries_per_op, work.syncs_per_op), (Some(0.25), Some(0.1)));
        assert_eq!((work.frames_per_op, work.forwards_per_op), (Some(0.8), None));
        assert_eq!(work.node_cpu_us_per_op, [20.0, 30.0]);
        assert_eq!(work.busiest_cpu_us_per_op(), Some(30.0));
        assert_eq!(after.work_since(&before, &cpu, 0), ClusterWork::default());
    }
}
