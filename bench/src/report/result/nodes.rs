//! What the nodes of a cluster did during one measurement of a sweep over numbers of nodes.

use serde::{Deserialize, Serialize};

/// A thread or a node that uses this much of its time or of its share counts as saturated.
const SATURATED: f64 = 0.9;

/// The cluster of a measurement, and its work for each successful operation.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ClusterWork {
    /// How the clients reached the cluster: `redis` or `connect`.
    pub access: String,
    /// True if the servers ran the binary against which the other one is compared.
    pub is_baseline: bool,
    /// The share of a core to which each node was limited; `None` without a limit.
    pub cpu_share: Option<f64>,
    /// Number of shards that each node led at the start, in the order of the nodes' ids.
    pub leaders: Vec<u32>,
    /// CPU time of each node in microseconds, in the same order.
    pub node_cpu_us_per_op: Vec<f64>,
    /// Committed log entries, each counted once for all its replicas.
    pub entries_per_op: Option<f64>,
    /// Syncs of the journals of all nodes.
    pub syncs_per_op: Option<f64>,
    /// Frames that all nodes sent on peer connections.
    pub frames_per_op: Option<f64>,
    /// Requests that nodes forwarded to other nodes.
    pub forwards_per_op: Option<f64>,
    /// The part of its share that the busiest node used, about 1 at most.
    pub node_utilization: Option<f64>,
    /// The part of the time in which the load generator's busiest thread ran or waited for a core.
    pub generator_utilization: Option<f64>,
}

/// What limited the throughput of a measurement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bottleneck {
    /// A node used up its share of a core.
    Nodes,
    /// A thread of the load generator was saturated.
    Generator,
    /// Neither is known to have been saturated.
    Other,
}

impl ClusterWork {
    /// Number of nodes.
    pub fn nodes(&self) -> usize {
        self.leaders.len()
    }

    /// CPU time of the busiest node for each operation of the whole cluster, in microseconds.
    pub fn busiest_cpu_us_per_op(&self) -> Option<f64> {
        self.node_cpu_us_per_op.iter().copied().max_by(f64::total_cmp)
    }

    /// What limited the throughput. A saturated generator takes precedence: nodes that get fewer
    /// requests make smaller batches, and so may use up their shares without being the limit.
    pub fn bottleneck(&self) -> Bottleneck {
        let is_saturated = |utilization: Option<f64>| utilization.is_some_and(|it| it >= SATURATED);
        if is_saturated(self.generator_utilization) {
            Bottleneck::Generator
        } else if is_saturated(self.node_utilization) {
            Bottleneck::Nodes
        } else {
            Bottleneck::Other
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_are_the_bottleneck_only_if_the_generator_keeps_up() {
        for (node_utilization, generator_utilization, want) in [
            (Some(0.99), Some(0.4), Bottleneck::Nodes),
            (Some(0.99), Some(0.95), Bottleneck::Generator),
            (None, Some(0.95), Bottleneck::Generator),
            (Some(0.6), Some(0.4), Bottleneck::Other),
            (None, None, Bottleneck::Other),
        ] {
            let work =
                ClusterWork { node_utilization, generator_utilization, ..Default::default() };
            assert_eq!(work.bottleneck(), want, "{work:?}");
        }
    }
}
