//! The cluster's shards: listed, split and merged by hand.

use super::Engine;
use crate::error::Error;
use bytes::Bytes;

use flotilla_router::handover::{HandoverError, SplitAt};
use flotilla_shard::{GroupId, HandoverRole, HandoverState, KeyRange, NodeId, ShardReport};
use futures_util::StreamExt;
use std::time::{Duration, Instant};

/// Longest time for the answers of all shards.
const LOOK_TIMEOUT: Duration = Duration::from_secs(3);

/// So many shards are asked at a time.
const ASKED_MAX: usize = 1024;

/// Longest wait for a split or a merge: a large shard under load takes minutes.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(600);

/// A shard of the cluster. See [`Engine::shards`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClusterShard {
    /// Its number, which no other shard ever gets.
    pub id: GroupId,
    /// Its keys; none before a new shard has taken its first ones.
    pub range: KeyRange,
    /// The nodes of the replicas that vote.
    pub voters: Vec<NodeId>,
    /// The node that leads it, as far as known.
    pub leader: Option<NodeId>,
    /// About how many keys it has; `None` if it has not answered, or before the upgrade to format 16.
    pub keys_estimate: Option<u64>,
    /// The shard that is taking keys from it.
    pub gives_to: Option<GroupId>,
    /// The shard from which it is taking keys.
    pub takes_from: Option<GroupId>,
}

impl Engine {
    /// Lists all shards of the cluster in key order, and last those without keys. Each one is asked, so the list may show
    /// keys that are moving twice, or not at all.
    ///
    /// # Errors
    ///
    /// [`Error::Shutdown`] if the engine has ended.
    pub async fn shards(&self) -> Result<Vec<ClusterShard>, Error> {
        self.learn_shards()?;
        let (router, deadline) = (self.router(), Instant::now() + LOOK_TIMEOUT);
        let asked = futures_util::stream::iter(router.known_shards()).map(|known| async move {
            let state = router.shard_state(known.descriptor.group, deadline).await;
            (known, state.ok())
        });
        let answers: Vec<_> = asked.buffer_unordered(ASKED_MAX).collect().await;
        let leaders = match self.shared.nodes.client() {
            Some(client) => client.client.leaders(),
            None => self.node("shard")?.leaders(),
        };
        let shards = answers.into_iter().map(|(known, state)| {
            let leader = leaders.get(&known.descriptor.group).copied();
            ClusterShard::of(known, state, leader)
        });
        let mut shards: Vec<_> = shards.filter(|it| !router.cluster().has_ended(it.id)).collect();
        shards.sort_by_key(|shard| (shard.range.is_empty(), shard.range.start.clone(), shard.id));
        Ok(shards)
    }

    /// Makes `key` the first key of a shard, and returns that. Clients go on meanwhile. Does nothing if a shard begins there.
    ///
    /// The rows from `key` on are copied, so it takes the longer the more there are. Once keys move, the split goes on to its
    /// end also if this call is dropped, or the node stops.
    ///
    /// # Examples
    ///
    /// ```
    /// # use flotilla_engine as flotilla;
    /// # use flotilla::{Engine, Error};
    /// async fn split_and_merge(db: &Engine) -> Result<(), Error> {
    ///     let upper = db.split("user:m").await?;
    ///     let lower = db.shards().await?[0].id;
    ///     db.merge(lower, upper).await.map(drop)
    /// }
    /// ```
    ///
    /// # Errors
    ///
    /// * [`Error::Cluster`] if the shard cannot split now, with what to do instead; also if it has not ended after ten
    ///   minutes.
    /// * As [`Engine::get`] for the key, and if the shard has no leader.
    pub async fn split(&self, key: impl AsRef<[u8]>) -> Result<GroupId, Error> {
        self.node("shard split")?;
        self.check_key(key.as_ref())?;
        if flotilla_shard::pages::has_marker(key.as_ref()) {
            let words = "a border must not look like the name of a page: split at a shorter key";
            return Err(Error::InvalidArgument(words.to_owned()));
        }
        let (router, key) = (self.router(), Bytes::copy_from_slice(key.as_ref()));
        let shard = router.shard_of(&key, self.deadline(None)).await?;
        if shard.range.start == key {
            return Ok(shard.group);
        }
        let deadline = Instant::now() + HANDOVER_TIMEOUT;
        router.split(shard.group, SplitAt::Key(key), deadline).await.map_err(refused)
    }

    /// Splits `shard` where each part gets half of its bytes, and returns the upper one. Otherwise as [`Engine::split`].
    ///
    /// # Errors
    ///
    /// As [`Engine::split`].
    pub async fn split_in_halves(&self, shard: GroupId) -> Result<GroupId, Error> {
        self.node("shard split")?;
        let deadline = Instant::now() + HANDOVER_TIMEOUT;
        self.router().split(shard, SplitAt::Middle, deadline).await.map_err(refused)
    }

    /// Makes one shard of two neighbours, and returns it: the one with more keys stays. Otherwise as [`Engine::split`].
    ///
    /// # Errors
    ///
    /// As [`Engine::split`].
    pub async fn merge(&self, one: GroupId, other: GroupId) -> Result<GroupId, Error> {
        self.node("shard merge")?;
        let (router, soon) = (self.router(), self.deadline(None));
        let keys_of_one = router.shard_state(one, soon).await.map_err(refused)?.keys_estimate;
        let keys_of_other = router.shard_state(other, soon).await.map_err(refused)?.keys_estimate;
        let (taker, giver) = if keys_of_one >= keys_of_other { (one, other) } else { (other, one) };
        router.merge(giver, taker, Instant::now() + HANDOVER_TIMEOUT).await.map_err(refused)?;
        Ok(taker)
    }
}

impl ClusterShard {
    fn of(
        known: ShardReport,
        state: Option<HandoverState>,
        leader: Option<NodeId>,
    ) -> ClusterShard {
        let keys_estimate = state.as_ref().map(|state| state.keys_estimate);
        let (report, role) = state.map_or((known, HandoverRole::Idle), |it| (it.report, it.role));
        let (gives_to, takes_from) = match role {
            HandoverRole::Giving(handover) => (Some(handover.taker), None),
            HandoverRole::Taking(handover) => (None, Some(handover.giver.group)),
            HandoverRole::Idle | HandoverRole::Ended => (None, None),
        };
        let descriptor = report.descriptor;
        ClusterShard {
            id: descriptor.group,
            range: descriptor.range,
            voters: descriptor.replicas.iter().map(|voter| voter.node).collect(),
            leader,
            keys_estimate,
            gives_to,
            takes_from,
        }
    }
}

fn refused(error: HandoverError) -> Error {
    match error {
        HandoverError::Route(error) => error.into(),
        refusal => Error::Cluster(refusal.to_string()),
    }
}
