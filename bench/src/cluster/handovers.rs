//! Splits and merges shards of a running cluster through the admin API, as an operator would.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::bail;
use flotilla::server::admin::shards::{
    ClusterShardView, ShardOrderResult, ShardOrderView, ShardsView,
};
use flotilla::splits::escape_key;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use super::{Cluster, admin};

/// Pause between two random split or merge requests.
const PAUSE: Duration = Duration::from_millis(200);

/// The shards with a non-empty key range, in key order, as the node with this admin address reports
/// them.
///
/// # Errors
///
/// If the node does not reply.
pub async fn shards(admin: SocketAddr) -> anyhow::Result<Vec<ClusterShardView>> {
    let (code, body) = admin::get(admin, "/shards").await?;
    if code != 200 {
        bail!("{admin} returned {code} for /shards");
    }
    let mut shards = serde_json::from_slice::<ShardsView>(&body)?.shards;
    shards.retain(|shard| shard.end.as_ref() != Some(&shard.start));
    Ok(shards)
}

/// Requests a split or merge. Returns the resulting shard; `None` if keys are still moving.
///
/// # Errors
///
/// If the node does not reply, or refuses.
pub async fn order(admin: SocketAddr, order: &ShardOrderView) -> anyhow::Result<Option<u64>> {
    let (code, body) = admin::post(admin, "/shards", serde_json::to_string(order)?).await?;
    if code != 200 {
        bail!("{admin} returned {code} for {order:?}: {}", String::from_utf8_lossy(&body));
    }
    Ok(serde_json::from_slice::<ShardOrderResult>(&body)?.shard)
}

/// A task that requests random splits and merges through any of the cluster's initial nodes,
/// regardless of faults.
pub struct RandomHandovers {
    stop: oneshot::Sender<()>,
    task: JoinHandle<[u64; 3]>,
}

impl RandomHandovers {
    /// Starts the task. It splits shards at some of the `keys`, up to about twice the initial
    /// number of shards.
    pub fn start(cluster: &Cluster, keys: Vec<Vec<u8>>, seed: u64) -> RandomHandovers {
        let admins: Vec<_> = cluster.nodes().iter().map(|id| cluster.admin_address(*id)).collect();
        let shards_max = (cluster.layout().shards() as usize * 2).max(4);
        let (stop, mut stopped) = oneshot::channel();
        let task = tokio::spawn(async move {
            let (mut random, mut ends) = (SmallRng::seed_from_u64(seed), [0; 3]);
            while tokio::time::timeout(PAUSE, &mut stopped).await.is_err() {
                let admin = *admins.choose(&mut random).expect("a cluster has nodes");
                let Ok(shards) = shards(admin).await else { continue };
                let Some(drawn) = draw(&shards, shards_max, &keys, &mut random) else { continue };
                let end = match order(admin, &drawn).await {
                    Ok(Some(_)) => usize::from(matches!(drawn, ShardOrderView::Merge { .. })),
                    Ok(None) | Err(_) => 2,
                };
                ends[end] += 1;
            }
            ends
        });
        RandomHandovers { stop, task }
    }

    /// Stops the task and prints its counts. Adds to `violations` if no split or merge completed,
    /// because the run then proves nothing.
    pub async fn stop(self, violations: &mut Vec<String>) {
        drop(self.stop);
        let [splits, merges, others] = self.task.await.unwrap_or_default();
        println!("{splits} splits, {merges} merges; {others} more were refused, or not waited for");
        if splits + merges == 0 {
            violations.push("no shard has split or merged".to_owned());
        }
    }
}

fn draw(
    shards: &[ClusterShardView],
    shards_max: usize,
    keys: &[Vec<u8>],
    random: &mut SmallRng,
) -> Option<ShardOrderView> {
    if random.random_range(1..=shards_max) < shards.len() {
        let at = random.random_range(1..shards.len());
        return Some(ShardOrderView::Merge { shards: [shards[at - 1].shard, shards[at].shard] });
    }
    let at = escape_key(keys.choose(random)?);
    shards.iter().all(|shard| shard.start != at).then_some(ShardOrderView::Split { at })
}
