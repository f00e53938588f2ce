//! A cluster that has lost most copies of some shards for good goes on with those that are left.
//!
//! The cluster's own data come first, because the list of nodes must exclude the lost ones before any other shard goes
//! on without them. What is interrupted is repeated: each step finds what those before it have done.
//!
//! What is absent: the choice of the copies, and the steps of a shard (the router's `recovering`).

use crate::engine::Engine;
use crate::error::Error;
use flotilla_router::cluster::forced_recovery::{
    Fate, ForcedRecoveryError, Plan, RecoveryAssessment, SetAsideRows,
};
use flotilla_shard::{GroupId, META_GROUP, NodeId};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// Longest time for a look.
const LOOK_TIMEOUT: Duration = Duration::from_secs(10);

/// Longest time for everything. The admin port closes connections after half a minute without data: the reason of
/// a failure must arrive before.
const TIMEOUT: Duration = Duration::from_secs(25);

/// How often the node looks whether the others know the new list of nodes.
const PAUSE: Duration = Duration::from_millis(50);

/// What the node of this engine does for an operator after the loss of most nodes.
pub struct ForcedRecovery<'a>(pub &'a Engine);

impl ForcedRecovery<'_> {
    /// What is left without the `lost` nodes. Changes nothing. [`ForcedRecovery::apply`] on this node will keep no less.
    ///
    /// # Errors
    ///
    /// [`Error::Cluster`] if one of them responds, or another node does not.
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
        let deadline = Instant::now() + LOOK_TIMEOUT;
        let remains = self.0.router().look_at_remains(lost, false, deadline).await;
        Ok(remains.map_err(refused)?.plan)
    }

    /// Gives up the `lost` nodes for good, and has the shards without a majority go on. Those without a usable copy begin
    /// empty if `begins_empty`. Returns the plan that was carried out, and the rows that were set aside. `is_wanted` is asked once, after the wait for
    /// their silence and before the first change.
    ///
    /// # Errors
    ///
    /// [`Error::Cluster`], also if less is left than at the last look. The call may be repeated: it goes on where it was interrupted.
    pub async fn apply(
        &self,
        lost: &BTreeSet<NodeId>,
        begins_empty: bool,
        is_wanted: impl FnOnce() -> bool,
    ) -> Result<(Plan, Vec<SetAsideRows>), Error> {
        let (router, deadline) = (self.0.router(), Instant::now() + TIMEOUT);
        // Nodes do not listen to the lost ones after the preparation, which would harm a healthy cluster.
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
        // Its rows are known to all nodes, except for scripts, which clients send again.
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

    /// Waits until all nodes that are left exclude the lost ones.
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
