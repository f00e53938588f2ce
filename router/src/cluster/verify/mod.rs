//! Verification: compares the replicas of all shards, and rebuilds those that a majority contradicts.
//!
//! The node that drives a comparison has the shard's leader propose one log entry for each slice of the rows, and fetches
//! the [sums](flotilla_shard::comparison) of all voters. Any number of nodes may do so at the same time.
//!
//! | file | subject |
//! | --- | --- |
//! | `round` | one entry, and the sums for it |
//! | `pass` | all slices of a shard: which voters agree, and where the others differ |
//! | `repair` | rebuilding a replica |
//! | `record` | the findings and the schedule, in the meta group |
//! | `schedule` | the periodic run |
//! | `wire`, `handler` | the requests between nodes |
//!
//! Invariants:
//!
//! * A voter without a sum is neither equal nor different: it was not compared.
//! * A difference counts only if a second entry shows it too.
//! * A replica is rebuilt only if all voters were compared, and a majority agrees on the whole shard. A majority for one
//!   slice is not enough: the snapshot could spread a difference in another slice, and give that one a majority.
//! * A majority that snapshots of a differing replica may have created rebuilds nothing.

#[cfg(test)]
mod golden;
mod handler;
mod pass;
mod record;
mod repair;
mod round;
mod schedule;
mod wire;

pub(crate) use handler::VerifyHandler;
pub use record::{Difference, Repair, VerifyStatus};

use super::handover::requests::pause;
use crate::error::RouteError;
use crate::metadata::cluster_view::FormatMissing;
use crate::router::Router;
use flotilla_shard::{FORMAT_20, GroupId, KeyRange, META_GROUP, NodeId};
use pass::{Pass, PassError};
use std::time::{Duration, Instant};

/// The most passes over one shard: one more after each rebuilt replica, and after each change of the members.
const PASSES_MAX: usize = 6;

/// How often a caller checks whether an imminent upgrade is complete.
const UPGRADE_POLL: Duration = Duration::from_millis(10);

/// Why replicas could not be compared.
#[derive(Debug, thiserror::Error)]
pub enum VerifyError {
    /// The upgrade is not complete.
    #[error("{}", flotilla_shard::until_upgraded!("replicas are not compared"))]
    OlderFormat,
    /// The node is stopping.
    #[error(transparent)]
    Route(#[from] RouteError),
}

/// The result of comparing the replicas of all shards. Shard 0 is the group with the lists of nodes and users.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct VerifyReport {
    /// Shards whose voters were all compared, and had the same rows.
    pub equal: Vec<GroupId>,
    /// Shards with one replica, which have nothing to compare with.
    pub single: Vec<GroupId>,
    /// The differences that were found, whether repaired or not.
    pub differences: Vec<Difference>,
    /// Shards that were not compared completely.
    pub uncompared: Vec<Uncompared>,
    /// Key ranges that were not compared, because this node knows no shard for them while other nodes are unreachable.
    pub unowned: Vec<KeyRange>,
}

impl VerifyReport {
    /// True if nothing differed, and nothing was left out.
    pub fn is_clean(&self) -> bool {
        self.differences.is_empty() && self.uncompared.is_empty() && self.unowned.is_empty()
    }
}

/// A shard that was not compared completely.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Uncompared {
    /// The shard.
    pub shard: GroupId,
    /// The nodes whose replicas gave no result; empty if the shard had no leader, or its members kept changing.
    pub nodes: Vec<NodeId>,
}

/// How far a comparison has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct VerifyProgress {
    /// The number of shards. It changes if shards split or merge meanwhile.
    pub shards: u64,
    /// The number of shards that are done.
    pub shards_done: u64,
    /// Estimated progress within the current shard, in thousandths.
    pub shard_permille: u64,
    /// About how many bytes were compared, counting one replica.
    pub bytes: u64,
}

/// One run over the shards.
struct Run<'a> {
    router: &'a Router,
    bytes_per_second: u64,
    progress: VerifyProgress,
    on_progress: &'a mut (dyn FnMut(VerifyProgress) + Send),
    report: VerifyReport,
    /// The findings at the start of the run. It clears no others.
    earlier: Vec<Difference>,
}

impl Router {
    /// Compares the replicas of all shards and of the meta group, reading `bytes_per_second` on each. `deadline` limits
    /// only the wait for an imminent upgrade.
    ///
    /// # Errors
    ///
    /// [`VerifyError`]. Shards that cannot be compared are listed in the report instead.
    pub async fn verify(
        &self,
        bytes_per_second: u64,
        deadline: Instant,
        on_progress: &mut (dyn FnMut(VerifyProgress) + Send),
    ) -> Result<VerifyReport, VerifyError> {
        let core = &self.core;
        while let Err(missing) = core.cluster.require_format(FORMAT_20) {
            if missing == FormatMissing::UntilUpgrade || core.environment.now() >= deadline {
                return Err(VerifyError::OlderFormat);
            }
            pause(core, UPGRADE_POLL).await?;
        }
        let earlier = record::update(self, |_| {}).await.unwrap_or_default().findings;
        let mut run = Run::new(self, bytes_per_second, earlier, on_progress);
        let mut next = META_GROUP;
        while let Some(group) = run.first_group_from(next) {
            run.verify_shard(group).await?;
            next = GroupId(group.0 + 1);
        }
        Ok(run.report)
    }

    /// The findings of all comparisons, as far as this node knows them.
    pub fn verify_status(&self) -> VerifyStatus {
        self.core.verify_status.clone()
    }
}

impl<'a> Run<'a> {
    fn new(
        router: &'a Router,
        bytes_per_second: u64,
        earlier: Vec<Difference>,
        on_progress: &'a mut (dyn FnMut(VerifyProgress) + Send),
    ) -> Run<'a> {
        let (progress, report) = Default::default();
        Run {
            router,
            bytes_per_second: bytes_per_second.max(1),
            progress,
            on_progress,
            report,
            earlier,
        }
    }

    /// The lowest group from `first` on. A split creates a higher id, so a run reaches keys that move away from it.
    fn first_group_from(&mut self, first: GroupId) -> Option<GroupId> {
        let shards = self.router.known_shards().into_iter().map(|it| it.descriptor.group);
        let groups = shards.filter(|group| *group != META_GROUP).chain([META_GROUP]);
        let left: Vec<GroupId> = groups.filter(|group| *group >= first).collect();
        self.progress.shards = self.progress.shards_done + left.len() as u64;
        self.progress.shard_permille = 0;
        (self.on_progress)(self.progress);
        left.into_iter().min()
    }

    /// Compares and repairs one shard, and adds the result to the report and to the cluster's findings.
    async fn verify_shard(&mut self, group: GroupId) -> Result<(), RouteError> {
        let mut found: Vec<Difference> = Vec::new();
        let (mut uncompared, mut differs) = (Some(Vec::new()), false);
        for _ in 0..PASSES_MAX {
            let pass = match self.pass(group).await {
                Ok(pass) => pass,
                Err(PassError::Stopping(error)) => return Err(error),
                Err(PassError::MembersChanged) => continue,
                Err(PassError::NoLeader) => break,
                Err(PassError::NoKeys) => {
                    uncompared = None;
                    break;
                }
                Err(PassError::Single) => {
                    self.report.single.push(group);
                    uncompared = None;
                    break;
                }
            };
            uncompared = Some(pass.absent.clone()).filter(|nodes| !nodes.is_empty());
            differs = pass.differing.is_some();
            if !self.conclude(&pass, &mut found).await? {
                break;
            }
            uncompared = Some(Vec::new());
        }
        // An unrepaired finding stands until a complete comparison finds the shard equal.
        if uncompared.is_none() || !found.is_empty() {
            let is_equal = uncompared.is_none() && !differs;
            let ended = self
                .earlier
                .iter()
                .filter(|it| it.shard == group && (is_equal || it.is_repaired()));
            let ended: Vec<Difference> = ended.cloned().collect();
            record::change_findings(self.router, &ended, &found).await;
        }
        self.report.uncompared.extend(uncompared.map(|nodes| Uncompared { shard: group, nodes }));
        self.report.differences.extend(found);
        self.progress.shards_done += 1;
        Ok(())
    }

    /// Acts on the result of a pass. Returns true if another pass has to check a repair.
    async fn conclude(
        &mut self,
        pass: &Pass,
        found: &mut Vec<Difference>,
    ) -> Result<bool, RouteError> {
        let Some(range) = pass.differing.clone() else {
            if found.is_empty() && pass.absent.is_empty() {
                self.report.equal.push(pass.group);
            }
            return Ok(false);
        };
        let (shard, contradicted) = (pass.group, pass.contradicted());
        let Some(contradicted) = contradicted else {
            let nodes = pass.classes.iter().flatten().map(|voter| voter.node).collect();
            tracing::error!(group = shard.0, "replicas differ, and no majority agrees");
            found.push(Difference::new(shard, range, nodes, Repair::NoMajority));
            return Ok(false);
        };
        let not_rebuilt = |reason: &str| Repair::NotRebuilt { reason: reason.to_owned() };
        // The leader comes first, because the others would get its rows.
        let leader = contradicted.iter().find(|it| it.node == pass.leader);
        let Some(voter) = leader.or(contradicted.first()).copied() else {
            let repair = not_rebuilt("it has stopped answering");
            found.push(Difference::new(shard, range, pass.absent.clone(), repair));
            return Ok(false);
        };
        tracing::error!(group = shard.0, node = voter.node.0, "a majority contradicts a replica");
        let difference = |node, repair| Difference::new(shard, range.clone(), vec![node], repair);
        let begun = difference(voter.node, not_rebuilt(record::REPAIR_UNENDED));
        let repair = match self.begin_repair(pass, found, begun).await {
            Ok(()) => repair::rebuild(&self.router.core, pass, voter).await?,
            Err(reason) => not_rebuilt(reason),
        };
        let is_rebuilt = matches!(repair, Repair::Rebuilt { .. });
        found.push(difference(voter.node, repair));
        for other in contradicted.iter().filter(|it| !is_rebuilt && **it != voter) {
            found.push(difference(
                other.node,
                not_rebuilt("another replica has to be rebuilt first"),
            ));
        }
        Ok(is_rebuilt)
    }

    /// Records `begun`, so that the finding survives a stop of this node. An error says why the repair must not begin.
    async fn begin_repair(
        &mut self,
        pass: &Pass,
        found: &[Difference],
        begun: Difference,
    ) -> Result<(), &'static str> {
        const UNRECORDED: &str = "the finding cannot be recorded";
        if found.iter().any(|earlier| earlier.nodes == begun.nodes) {
            return Err("it differs again after it was rebuilt");
        }
        let stored = record::change_findings(self.router, &[], found).await.ok_or(UNRECORDED)?;
        let majority = pass.majority_nodes();
        if stored.iter().any(|it| it.shard == pass.group && it.discredits(&majority)) {
            return Err(
                "the majority may have copied wrong rows since an earlier finding, so write the right values \
                 again, or replace the replicas that you distrust with `flotilla node drain` while a trusted one leads",
            );
        }
        record::change_findings(self.router, &[], &[begun]).await.ok_or(UNRECORDED)?;
        Ok(())
    }
}
