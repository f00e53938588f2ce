//! Forced recovery from quorum loss: a cluster that has permanently lost most replicas of some
//! shards continues with the surviving replicas.
//!
//! The meta group is recovered first, because the node list must exclude the lost nodes before any
//! other shard continues without them. An interrupted recovery can be retried: each step detects
//! what earlier attempts have done.
//!
//! What is absent: the choice of the surviving replicas, and the steps for one shard (the router's
//! `cluster::forced_recovery`).

use crate::engine::Engine;
use crate::error::Error;
use flotilla_router::cluster::forced_recovery::{
    Fate, ForcedRecoveryError, Plan, RecoveryAssessment, SetAsideRows,
};
use flotilla_shard::{GroupId, META_GROUP, NodeId};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// Timeout for assessing the surviving replicas.
const QUERY_TIMEOUT: Duration = Duration::from_secs(10);

/// Timeout for the whole recovery. The admin port closes connections after half a minute without
/// data, and the reason for a failure must arrive before that.
const TIMEOUT: Duration = Duration::from_secs(25);

/// Interval between checks whether the other nodes have the new node list.
const PAUSE: Duration = Duration::from_millis(50);

/// Runs an operator's forced recovery from quorum loss on this engine's node.
pub struct ForcedRecovery<'a>(pub &'a Engine);

impl ForcedRecovery<'_> {
    /// Returns the recovery plan: what survives without the `lost` nodes. Changes nothing. A later
    /// [`ForcedRecovery::apply`] on this node fails rather than keep less than this plan.
    ///
    /// # Errors
    ///
    /// [`Error::Cluster`] if one of the `lost` nodes responds, or another node does not.
    pub async fn look(&self, lost: &BTreeSet<NodeId>) -> Result<Plan, Error> {
        let plan = self.plan(lost).await?;
        self.0.router().note_shown(&plan);
        Ok(plan)
    }

    async fn plan(&self, lost: &BTreeSet<NodeId>) -> Result<Plan, Error> {
        self.0.node("recover")?.learn_shards()?;
        if let Some(node) = self.0.unknown_callers().first() {
            return Err(Error::Cluster(format!(
                "node {node} has joined while this one was away, and only those that are lost could have told it: ask node \
                 {node} instead. Name this one as lost, too; `flotilla backup create --data-dir` reads what it has"
            )));
        }
        let deadline = Instant::now() + QUERY_TIMEOUT;
        let remains = self.0.router().look_at_remains(lost, false, deadline).await;
        Ok(remains.map_err(refused)?.plan)
    }

    /// Gives up the `lost` nodes for good, and forces the shards without a quorum to continue.
    /// Shards without a usable replica start empty if `begins_empty` is set. Returns the plan that
    /// was carried out, and the rows that were set aside. `is_wanted` can abort: it is called once,
    /// after waiting for the lost nodes to stay silent and before the first change.
    ///
    /// # Errors
    ///
    /// [`Error::Cluster`], also if less survives than the last `look` showed. The call may be
    /// retried, and resumes where it was interrupted.
    pub async fn apply(
        &self,
        lost: &BTreeSet<NodeId>,
        begins_empty: bool,
        is_wanted: impl FnOnce() -> bool,
    ) -> Result<(Plan, Vec<SetAsideRows>), Error> {
        let (router, deadline) = (self.0.router(), Instant::now() + TIMEOUT);
        // Check before preparing: prepared nodes fence off the lost ones, which would harm a
        // healthy cluster.
        let plan = self.plan(lost).await?;
        if plan.is_whole() && !self.0.has_given_up(lost) {
            return Err(Error::Cluster(
                "all shards have a majority: run `flotilla node replace` for each of the lost nodes"
                    .to_owned(),
            ));
        }
        let shown = router.shown(lost).unwrap_or_else(|| plan.clone());
        let check = |plan: &Plan| check(plan, &shown, begins_empty);
        check(&plan)?;
        tracing::warn!(
            ?lost,
            "going on without lost nodes, once they have been silent for a while"
        );
        let mut first = router.prepare_recovery(lost, deadline).await.map_err(refused)?;
        let agreed = match is_wanted() {
            true => check(&first.plan),
            false => Err(Error::Cluster("the order was interrupted".to_owned())),
        };
        if let Err(error) = agreed {
            router.withdraw_recovery(first).await;
            tracing::warn!(?lost, %error, "not going on without lost nodes");
            return Err(error);
        }
        let is_meta = |group: GroupId| group == META_GROUP;
        router.go_on(&first, is_meta, deadline).await.map_err(refused)?;
        // The meta group can start empty: all nodes know its rows, except for scripts, which
        // clients send again.
        router.begin_anew(&first.plan, is_meta, deadline).await.map_err(refused)?;
        let version = self.0.give_up(lost, deadline).await?;
        let remains = self.await_list(lost, version, deadline).await?;
        check(&remains.plan)?;
        let mended =
            router.recover_shards(&remains, begins_empty, deadline).await.map_err(refused)?;
        let mut done = mended.plan;
        done.shards.extend(first.plan.shards.remove_entry(&META_GROUP));
        Ok((done, mended.set_aside))
    }

    /// Waits until all surviving nodes have the node list `version`, which excludes the lost nodes.
    async fn await_list(
        &self,
        lost: &BTreeSet<NodeId>,
        version: u64,
        deadline: Instant,
    ) -> Result<RecoveryAssessment, Error> {
        loop {
            let remains =
                self.0.router().prepare_recovery(lost, deadline).await.map_err(refused)?;
            if remains.list_version >= version {
                return Ok(remains);
            }
            if Instant::now() >= deadline {
                return Err(refused(ForcedRecoveryError::Changed));
            }
            tokio::time::sleep(PAUSE).await;
        }
    }
}

/// Fails unless the operator has agreed to all that `plan` gives up.
fn check(plan: &Plan, shown: &Plan, begins_empty: bool) -> Result<(), Error> {
    if let Some(group) = plan.worse_than(shown) {
        return Err(refused(ForcedRecoveryError::Worse(group)));
    }
    plan.check_gaps(shown).map_err(refused)?;
    let meta = plan.shards.get(&META_GROUP);
    if meta.is_some_and(|meta| meta.fate == Fate::Unusable) && !begins_empty {
        return Err(Error::Cluster(
            "the cluster's own data are damaged on all nodes that are left: --begin-empty makes them again from what these \
             know, without scripts. Or use `flotilla recover --data-dir`"
                .to_owned(),
        ));
    }
    Ok(())
}

fn refused(error: ForcedRecoveryError) -> Error {
    Error::Cluster(error.to_string())
}
