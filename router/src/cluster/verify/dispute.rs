//! Disputes: what the open findings of a shard forbid, and which majority may decide them.

use super::record::{self, Difference, Repair, VerifyRow};
use crate::cluster::handover::requests::known_descriptor;
use crate::cluster::meta_row::MetaRowError;
use crate::router::Router;
use flotilla_mutation::all::{Mutation, planted};
use flotilla_shard::{FORMAT_20, FORMAT_21, GroupId, NodeId, ReplicaDescriptor, codec};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How long work that must go on without the meta group waits for the findings.
pub(super) const REFRESH_TIMEOUT: Duration = Duration::from_secs(1);

/// The shards with open findings.
#[doc(hidden)]
pub type Disputes = BTreeMap<GroupId, Dispute>;

/// The stored facts that can decide the open findings of a shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Evidence {
    /// The voters at the first finding that have taken no snapshot since, so that their rows are their own.
    pub(super) originals: Vec<ReplicaDescriptor>,
    /// The node whose replica an operator has declared right.
    pub(super) trusted: Option<NodeId>,
}

codec! { struct Evidence { originals, trusted } }

/// The summary of a shard's open findings.
#[doc(hidden)]
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Dispute {
    /// The nodes that the findings name.
    pub(super) named: BTreeSet<NodeId>,
    /// True if a finding has no majority, so that any of the named replicas may be the right one.
    pub(super) lacks_majority: bool,
    pub(super) trusted: Option<NodeId>,
}

impl Dispute {
    /// True if a majority or an operator has decided against the replica on `node`.
    pub fn distrusts(&self, node: NodeId) -> bool {
        match self.trusted {
            Some(trusted) => node != trusted,
            None => !self.lacks_majority && self.named.contains(&node),
        }
    }

    /// True if all replicas that are not distrusted agree. Each of `classes` has the replicas with the same rows.
    pub(super) fn explains(&self, classes: &[Vec<ReplicaDescriptor>]) -> bool {
        classes.iter().filter(|class| class.iter().any(|it| !self.distrusts(it.node))).count() <= 1
    }

    /// True if equal replicas end the findings while `node` is away. If it was in a majority, it may have the last right copy.
    pub(super) fn can_end_without(&self, node: NodeId) -> bool {
        self.lacks_majority && !self.named.contains(&node)
    }

    /// True if the snapshot would spread distrusted rows, or replace what may be the only right ones.
    pub(super) fn forbids_snapshot(&self, from: NodeId, to: NodeId) -> bool {
        let may_be_right = self.named.contains(&to) && !self.distrusts(to);
        (self.distrusts(from) || may_be_right) && !planted(Mutation::OverwriteDisputedCopy)
    }
}

impl VerifyRow {
    fn open_findings(&self, shard: GroupId) -> impl Iterator<Item = &Difference> {
        self.record.findings.iter().filter(move |it| it.shard == shard && !it.is_repaired())
    }

    pub(super) fn dispute(&self, shard: GroupId) -> Option<Dispute> {
        self.open_findings(shard).next()?;
        Some(Dispute {
            named: self.open_findings(shard).flat_map(|it| &it.nodes).copied().collect(),
            lacks_majority: self.open_findings(shard).any(|it| it.repair == Repair::NoMajority),
            trusted: self.evidence.get(&shard).and_then(|it| it.trusted),
        })
    }

    pub(super) fn disputes(&self) -> Disputes {
        let shards = self.record.findings.iter().map(|it| it.shard);
        shards.filter_map(|shard| Some((shard, self.dispute(shard)?))).collect()
    }

    /// True if the `agreeing` replicas, out of this many `voters`, may overwrite the others in spite of the open findings.
    pub(super) fn credits(
        &self,
        shard: GroupId,
        agreeing: &[ReplicaDescriptor],
        voters: usize,
    ) -> bool {
        let Evidence { originals, trusted } =
            self.evidence.get(&shard).cloned().unwrap_or_default();
        let nodes: Vec<NodeId> = agreeing.iter().map(|it| it.node).collect();
        if let Some(trusted) = trusted {
            return nodes.contains(&trusted);
        }
        let is_original = |it: &&ReplicaDescriptor| {
            originals.contains(it) || planted(Mutation::CountCopiedReplica)
        };
        let independent = || agreeing.iter().filter(is_original);
        let decides = |finding: &Difference| {
            finding.repair == Repair::NoMajority
                && independent().count() > voters / 2
                && independent().any(|it| !finding.nodes.contains(&it.node))
        };
        agreeing.len() > voters / 2
            && self.open_findings(shard).all(|it| !it.discredits(&nodes) || decides(it))
    }
}

/// Why a replica cannot be declared right.
#[doc(hidden)]
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TrustError {
    /// The upgrade is not complete.
    #[error("{}", flotilla_shard::until_upgraded!("no replica can be declared right"))]
    OlderFormat,
    /// This node knows no such shard.
    #[error("there is no shard {}: `flotilla shard list` shows the shards", .0.0)]
    NoShard(GroupId),
    /// There is nothing to decide.
    #[error("shard {} has no open finding: `flotilla status` shows those that have one", .0.0)]
    Undisputed(GroupId),
    /// The node has nothing to trust.
    #[error("node {1} has no voter of shard {shard}: `flotilla shard list` shows its voters", shard = .0.0)]
    NoVoter(GroupId, NodeId),
    /// The meta group cannot be reached.
    #[error("the decision cannot be recorded: {0}")]
    Unrecorded(#[from] MetaRowError),
}

impl Router {
    /// The shards with open findings, according to the meta group, or to this node's cache if that does not answer soon.
    #[doc(hidden)]
    pub async fn read_disputes(&self) -> Disputes {
        if self.core.cluster.has_format(FORMAT_20)
            && let Err(error) = record::update_row(self, REFRESH_TIMEOUT, |_| {}).await
        {
            tracing::debug!(%error, "the findings of comparisons cannot be read now");
        }
        self.core.verify_status.disputes()
    }

    /// Decides the open findings of `shard` for the replica on `node`. The next comparison rebuilds those that differ from it.
    ///
    /// # Errors
    ///
    /// [`TrustError`].
    #[doc(hidden)]
    pub async fn trust_replica(&self, shard: GroupId, node: NodeId) -> Result<(), TrustError> {
        if !self.core.cluster.has_format(FORMAT_21) {
            return Err(TrustError::OlderFormat);
        }
        let descriptor = known_descriptor(&self.core, shard).ok_or(TrustError::NoShard(shard))?;
        if descriptor.replica_on(node).is_none() {
            return Err(TrustError::NoVoter(shard, node));
        }
        let trust =
            |row: &mut VerifyRow| row.evidence.entry(shard).or_default().trusted = Some(node);
        record::publish(self, trust).await?.dispute(shard).ok_or(TrustError::Undisputed(shard))?;
        tracing::warn!(group = shard.0, node = node.0, "an operator declares a replica right");
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_shard::ReplicaId;

    #[test]
    fn a_verdict_stands_while_one_of_its_majority_is_away() {
        let class = |id| vec![ReplicaDescriptor { node: NodeId(id), replica: ReplicaId(id) }];
        let verdict = Dispute { named: [NodeId(1)].into(), ..Dispute::default() };
        assert!(verdict.explains(&[class(1), class(2)]) && !verdict.can_end_without(NodeId(3)));
        assert!(!verdict.explains(&[class(2), class(3)]), "a new difference");
        let named = [NodeId(1), NodeId(2)].into();
        let undecided = Dispute { named, lacks_majority: true, trusted: None };
        assert!(!undecided.explains(&[class(1), class(2)]) && undecided.can_end_without(NodeId(3)));
    }
}
