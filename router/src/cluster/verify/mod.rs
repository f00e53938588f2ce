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
//! | `dispute` | what open findings forbid, and who may decide them |
//! | `snapshot_gate`, `follow_up` | snapshots of disputed shards; their leaders, and their next comparison |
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
//! * Only an operator, by trusting one replica, overrides these two rules.

mod dispute;
mod follow_up;
#[cfg(test)]
mod golden;
mod handler;
mod pass;
mod record;
mod repair;
mod round;
mod schedule;
mod snapshot_gate;
mod wire;

pub use dispute::{Dispute, Disputes, TrustError};
pub(crate) use handler::VerifyHandler;
pub use record::{Difference, Repair, VerifyStatus};
pub(crate) use snapshot_gate::{SnapshotGate, screen_snapshot};

use super::handover::requests::pause;
use crate::error::RouteError;
use crate::metadata::cluster_view::FormatMissing;
use crate::router::Router;
use flotilla_shard::{FORMAT_20, FORMAT_21, GroupId, KeyRange, META_GROUP, NodeId};
use pass::{Pass, PassError};
use record::VerifyRow;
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
    /// True if the run only clears the findings of equal shards, and rebuilds nothing.
    only_clears: bool,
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
            only_clears: false,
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
        let (mut uncompared, mut is_equal) = (Some(Vec::new()), false);
        for _ in 0..PASSES_MAX {
            let is_sound_single = |pass: &Pass| pass.voters.len() == 1 && pass.absent.is_empty();
            let pass = self.pass(group).await;
            let pass = match pass
                .and_then(|it| if is_sound_single(&it) { Err(PassError::Single) } else { Ok(it) })
            {
                Ok(pass) => pass,
                Err(PassError::Stopping(error)) => return Err(error),
                Err(PassError::MembersChanged) => continue,
                Err(PassError::NoLeader) => break,
                Err(PassError::NoKeys) => {
                    // The findings stay, because a shard that has given all its keys may get them back.
                    uncompared = None;
                    break;
                }
                Err(PassError::Single) => {
                    self.report.single.push(group);
                    (uncompared, is_equal) = (None, found.is_empty());
                    break;
                }
            };
            uncompared = Some(pass.absent.clone()).filter(|nodes| !nodes.is_empty());
            is_equal = self.settles(&pass);
            if self.only_clears || !self.conclude(&pass, &mut found).await? {
                break;
            }
            uncompared = Some(Vec::new());
        }
        // An unrepaired finding stands until a comparison finds the shard equal.
        if is_equal || !found.is_empty() {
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

    /// True if `pass` ends the shard's findings: it found no difference, and no replica that could contradict it can still return.
    fn settles(&self, pass: &Pass) -> bool {
        let core = &self.router.core;
        let covers = |dispute: Dispute| {
            pass.compared_nodes().len() > pass.voters.len() / 2
                && pass.absent.iter().all(|it| {
                    core.has_left(*it)
                        || core.cluster.has_format(FORMAT_21) && dispute.can_end_without(*it)
                })
        };
        pass.differing.is_none()
            && (pass.absent.is_empty()
                || core.verify_status.dispute(pass.group).is_some_and(covers))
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
            let status = &self.router.core.verify_status;
            // A finding without a majority would undo the verdict of one that is partly away now.
            if status.dispute(shard).is_some_and(|it| it.explains(&pass.classes)) {
                found.extend(
                    status
                        .findings()
                        .into_iter()
                        .filter(|it| it.shard == shard && !it.is_repaired()),
                );
                return Ok(false);
            }
            tracing::error!(group = shard.0, "replicas differ, and no majority agrees");
            found.push(self.record_undecided(pass, range).await);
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
        let mut begun = vec![difference(voter.node, not_rebuilt(record::REPAIR_UNENDED))];
        for other in contradicted.iter().filter(|it| **it != voter) {
            begun.push(difference(
                other.node,
                not_rebuilt("another replica has to be rebuilt first"),
            ));
        }
        begun[0].repair = match self.begin_repair(pass, found, &begun).await {
            Ok(()) => repair::rebuild(&self.router.core, pass, voter).await?,
            Err(reason) => not_rebuilt(&reason),
        };
        let is_rebuilt = begun[0].is_repaired();
        if is_rebuilt {
            begun.truncate(1);
        }
        found.extend(begun);
        Ok(is_rebuilt)
    }

    /// Records and returns a finding without a majority. With a shard's first finding, its voters become the originals.
    async fn record_undecided(&mut self, pass: &Pass, range: KeyRange) -> Difference {
        let finding = Difference::new(pass.group, range, pass.compared_nodes(), Repair::NoMajority);
        // A node of an earlier release would not report its snapshots.
        let tracks_snapshots = self.router.core.cluster.has_format(FORMAT_21);
        let change = |row: &mut VerifyRow| {
            if tracks_snapshots && row.dispute(pass.group).is_none() {
                row.evidence.entry(pass.group).or_default().originals.clone_from(&pass.voters);
            }
            record::add(&mut row.record.findings, std::slice::from_ref(&finding));
        };
        // After a failure, the result of the shard is recorded without originals.
        let _ = record::publish(self.router, change).await;
        finding
    }

    /// Records `begun`, so that the findings survive a stop of this node. The first is about the replica to rebuild. An error
    /// says why the repair must not begin.
    async fn begin_repair(
        &mut self,
        pass: &Pass,
        found: &[Difference],
        begun: &[Difference],
    ) -> Result<(), String> {
        const UNRECORDED: &str = "the finding cannot be recorded";
        if found.iter().any(|earlier| earlier.nodes == begun[0].nodes) {
            return Err("it differs again after it was rebuilt".to_owned());
        }
        let row = record::change_findings(self.router, &[], found).await.ok_or(UNRECORDED)?;
        if !row.credits(pass.group, pass.majority().unwrap_or_default(), pass.voters.len()) {
            // Without such a finding, the contradicted replica would count as wrong, and accept a snapshot.
            if row.dispute(pass.group).is_some_and(|it| !it.lacks_majority) {
                self.record_undecided(pass, begun[0].range.clone()).await;
            }
            return Err(format!(
                "the majority may have copied wrong rows since an earlier finding, so write the right values \
                 again, or choose the right replica with `flotilla verify --shard {} --trust NODE`",
                pass.group.0
            ));
        }
        let (majority, mut decided) = (pass.majority_nodes(), row.record.findings);
        decided.retain(|it| it.shard == pass.group && it.discredits(&majority));
        // A disputed replica that was not compared keeps a finding, so that it is compared when it returns.
        let mut begun = begun.to_vec();
        for node in
            pass.absent.iter().filter(|node| decided.iter().any(|it| it.nodes.contains(node)))
        {
            let repair = Repair::NotRebuilt { reason: "it could not be compared".to_owned() };
            begun.push(Difference { nodes: vec![*node], repair, ..begun[0].clone() });
        }
        record::change_findings(self.router, &decided, &begun).await.ok_or(UNRECORDED)?;
        Ok(())
    }
}
