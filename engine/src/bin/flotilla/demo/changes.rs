//! Reports the demo cluster's automatic changes: shard splits and merges, and replica moves.

use std::time::Duration;

use flotilla::{ClusterNode, ClusterShard, Engine};
use tokio::time::Instant;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Consecutive polls with the same result before replicas and leaders are reported. They change
/// several times during each split.
const STEADY_POLLS: u32 = 4;

/// The changes of a cluster, as one of its nodes sees them.
pub struct Changes {
    engine: Engine,
    began: Instant,
    /// The last line printed about the shards, and the last about the nodes.
    said: [String; 2],
}

impl Changes {
    /// Creates a reporter whose printed times count from `began`.
    pub fn new(engine: Engine, began: Instant) -> Changes {
        Changes { engine, began, said: Default::default() }
    }

    /// Passes a line to `say` whenever the shards or replicas have settled in a new state. Never
    /// returns.
    pub async fn follow(&mut self, say: &dyn Fn(&str)) {
        let mut looks = tokio::time::interval(POLL_INTERVAL);
        let (mut seen, mut equal) = (None, 0);
        loop {
            looks.tick().await;
            let shards = self.engine.shards().await.ok().and_then(|shards| of_shards(&shards));
            let nodes = self.engine.nodes().await.ok().and_then(|nodes| of_nodes(&nodes.nodes));
            equal = if nodes == seen { equal + 1 } else { 1 };
            seen.clone_from(&nodes);
            let nodes = nodes.filter(|_| equal >= STEADY_POLLS);
            for (said, line) in self.said.iter_mut().zip([shards, nodes]) {
                let Some(line) = line.filter(|line| line != said) else { continue };
                say(&format!("{:>5} s  {line}", self.began.elapsed().as_secs()));
                *said = line;
            }
        }
    }
}

/// The line with the number of shards; `None` while a split or merge moves keys.
fn of_shards(shards: &[ClusterShard]) -> Option<String> {
    let moves = |shard: &ClusterShard| shard.range.is_empty() || shard.takes_from.is_some();
    (!shards.iter().any(moves)).then(|| format!("shards: {}", shards.len()))
}

/// The line with each node's leaders and replicas; `None` while replicas move.
fn of_nodes(nodes: &[ClusterNode]) -> Option<String> {
    let held = |node: &ClusterNode| format!("node {} {}/{}", node.id, node.leaders, node.replicas);
    let held: Vec<String> = nodes.iter().map(held).collect();
    let is_at_rest = nodes.iter().all(|node| node.left_to_move == 0);
    is_at_rest.then(|| format!("leaders/replicas: {}", held.join(", ")))
}
