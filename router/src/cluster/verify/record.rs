//! The findings of comparisons and the state of the periodic run. They are one row of the meta group, so they survive
//! restarts, and every node caches that row.

use super::dispute::{Dispute, Disputes, Evidence};
use super::round::REQUEST_TIMEOUT;
use super::wire::VerifyRequest;
use crate::cluster::meta_row::{MetaRow, MetaRowError};
use crate::cluster::rpc::Topic;
use crate::router::Router;
use bytes::Bytes;
use flotilla_shard::{DecodeError, GroupId, KeyRange, NodeId, Reader, codec};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

pub(super) const KEY: &[u8] = b"verify";

const ROW: MetaRow<VerifyRow> = MetaRow::new(KEY, VerifyRow::encode, VerifyRow::decode).internal();

/// Beyond this many findings in the row, repaired ones are dropped, and open ones lose their keys.
const FINDINGS_MAX: usize = 64;

/// The most open findings in the row. It is high because a finding that is dropped no longer holds its shard.
const OPEN_FINDINGS_MAX: usize = 1024;

/// Longer bounds of a finding's range are shortened, which widens the range.
const BOUND_BYTES_MAX: usize = 256;

/// The reason in a finding from before the order to rebuild until the replica confirms its snapshot.
pub(super) const REPAIR_UNENDED: &str = "the end of its repair is not confirmed";

/// Replicas of a shard had different rows at the same entry of its log.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Difference {
    /// The shard. Shard 0 is the group with the lists of nodes and users.
    pub shard: GroupId,
    /// The keys from the first difference to the last.
    pub range: KeyRange,
    /// The node whose replica a majority contradicts. Without a majority, all nodes that were compared.
    pub nodes: Vec<NodeId>,
    /// What was done about it.
    pub repair: Repair,
}

codec! { struct Difference { shard, range, nodes, repair } }

impl Difference {
    pub(super) fn new(
        shard: GroupId,
        KeyRange { mut start, mut end }: KeyRange,
        nodes: Vec<NodeId>,
        repair: Repair,
    ) -> Difference {
        start.truncate(BOUND_BYTES_MAX);
        if let Some(long) = end.take_if(|end| end.len() > BOUND_BYTES_MAX) {
            end = KeyRange::prefix(long.slice(..BOUND_BYTES_MAX)).end;
        }
        Difference { shard, range: KeyRange { start, end }, nodes, repair }
    }

    /// True if the replica was rebuilt.
    pub fn is_repaired(&self) -> bool {
        matches!(self.repair, Repair::Rebuilt { .. })
    }

    /// True if the replicas on `majority` may agree only because snapshots have spread this difference.
    pub(super) fn discredits(&self, majority: &[NodeId]) -> bool {
        match self.repair {
            Repair::Rebuilt { .. } => false,
            Repair::NotRebuilt { .. } => self.nodes.iter().any(|node| majority.contains(node)),
            Repair::NoMajority => true,
        }
    }

    /// True if this finding makes the `earlier` one redundant.
    fn supersedes(&self, earlier: &Difference) -> bool {
        self.shard == earlier.shard
            && match (&self.repair, &earlier.repair) {
                (Repair::NoMajority, Repair::NoMajority) => true,
                (Repair::Rebuilt { .. }, Repair::Rebuilt { .. })
                | (Repair::Rebuilt { .. } | Repair::NotRebuilt { .. }, Repair::NotRebuilt { .. }) => {
                    self.nodes == earlier.nodes
                }
                _ => false,
            }
    }
}

/// What was done about a [`Difference`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Repair {
    /// The replica has got the rows of the others.
    Rebuilt {
        /// The backup file on its node that has its former rows; `None` if it had none, or if the answer to the order was lost.
        file: Option<String>,
    },
    /// A majority contradicts the replica, but it may still have its rows.
    NotRebuilt {
        /// Why, as a clause about the replica.
        reason: String,
    },
    /// No majority of the voters agrees, so nothing was changed.
    NoMajority,
}

codec! {
    enum Repair, unknown "unknown kind of repair" {
        [1] => Rebuilt { file },
        [2] => NotRebuilt { reason },
        [3] => NoMajority,
    }
}

/// The findings and the schedule. Times are milliseconds since the Unix epoch, and 0 stands for never.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct VerifyRecord {
    /// When the last periodic run began. Before the first, when the schedule began.
    pub(super) begun_ms: u64,
    /// The group with which the periodic run continues; `None` between runs.
    pub(super) next: Option<GroupId>,
    /// When the last periodic run ended.
    pub(super) ended_ms: u64,
    /// The number of shards that the latest periodic run could not compare completely.
    pub(super) uncompared: u64,
    pub(super) findings: Vec<Difference>,
}

codec! { struct VerifyRecord { begun_ms, next, ended_ms, uncompared, findings } }

/// The row: the record, followed from format 21 on by the evidence about shards with open findings, if there is any.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct VerifyRow {
    pub(super) record: VerifyRecord,
    pub(super) evidence: BTreeMap<GroupId, Evidence>,
}

impl VerifyRow {
    pub(super) fn encode(&self) -> Bytes {
        let record = codec::to_bytes(&self.record);
        match self.evidence.is_empty() {
            true => record,
            false => [record, codec::to_bytes(&self.evidence)].concat().into(),
        }
    }

    pub(super) fn decode(input: &mut Reader) -> Result<VerifyRow, DecodeError> {
        let record = input.take()?;
        let evidence = if input.remaining() > 0 { input.take()? } else { BTreeMap::new() };
        Ok(VerifyRow { record, evidence })
    }
}

/// A node's copy of the cluster's findings. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct VerifyStatus {
    row: Arc<Mutex<VerifyRow>>,
    /// False from the start, and after another node has changed the row, until this node reads it.
    pub(super) is_current: Arc<AtomicBool>,
    /// The shards of which this node has taken a snapshot. The next update of the row removes their local replicas from the
    /// originals.
    pub(super) copied: Arc<Mutex<BTreeSet<GroupId>>>,
    /// Findings of this node that could not be written. The next update of the row adds them.
    unrecorded: Arc<Mutex<Vec<Difference>>>,
}

impl VerifyStatus {
    /// The differences that the latest comparison of each shard has found.
    pub fn findings(&self) -> Vec<Difference> {
        self.row.lock().record.findings.clone()
    }

    /// When the last periodic run ended, in milliseconds since the Unix epoch; 0 if none has.
    pub fn ended_ms(&self) -> u64 {
        self.row.lock().record.ended_ms
    }

    /// The number of shards that the latest periodic run could not compare completely.
    pub fn uncompared(&self) -> u64 {
        self.row.lock().record.uncompared
    }

    /// The shards with open findings.
    #[doc(hidden)]
    pub fn disputes(&self) -> Disputes {
        self.row.lock().disputes()
    }

    pub(crate) fn dispute(&self, shard: GroupId) -> Option<Dispute> {
        self.row.lock().dispute(shard)
    }

    pub(super) fn learn(&self, mut record: VerifyRecord) {
        add(&mut record.findings, &self.unrecorded.lock());
        self.row.lock().record = record;
    }
}

/// Adds `found` to `findings`, in place of those that they supersede.
pub(super) fn add(findings: &mut Vec<Difference>, found: &[Difference]) {
    for new in found {
        findings.retain(|it| !new.supersedes(it));
        findings.push(new.clone());
    }
    findings.sort_by_key(|it| (it.is_repaired(), it.shard));
    let open = findings.partition_point(|it| !it.is_repaired());
    findings.truncate(open.clamp(FINDINGS_MAX, OPEN_FINDINGS_MAX));
    findings.iter_mut().skip(FINDINGS_MAX).for_each(|it| it.range = KeyRange::whole());
}

/// Removes `ended` from `findings`. An unconfirmed repair of a shard that is equal now remains as a rebuild, which
/// would otherwise never be reported.
fn clear(findings: &mut Vec<Difference>, ended: &[Difference]) {
    let mut rebuilt = Vec::new();
    for finding in findings.iter().filter(|it| ended.contains(it)) {
        if matches!(&finding.repair, Repair::NotRebuilt { reason } if reason == REPAIR_UNENDED) {
            rebuilt.push(Difference { repair: Repair::Rebuilt { file: None }, ..finding.clone() });
        }
    }
    findings.retain(|it| !ended.contains(it));
    add(findings, &rebuilt);
}

/// As [`update_row`], for a change of the record alone.
pub(super) async fn update(
    router: &Router,
    change: impl Fn(&mut VerifyRecord),
) -> Result<VerifyRecord, MetaRowError> {
    Ok(update_row(router, REQUEST_TIMEOUT, |row| change(&mut row.record)).await?.record)
}

/// Applies `change` to the row, and caches the result. Writes nothing if the row stays the same. `change` may be applied
/// more than once.
pub(super) async fn update_row(
    router: &Router,
    timeout: Duration,
    change: impl Fn(&mut VerifyRow),
) -> Result<VerifyRow, MetaRowError> {
    let (core, status) = (&router.core, &router.core.verify_status);
    let unrecorded = status.unrecorded.lock().clone();
    let copied = status.copied.lock().clone();
    let updated = ROW.update(router, core.environment.now() + timeout, |before| {
        let before = before.unwrap_or_default();
        let mut row = before.clone();
        add(&mut row.record.findings, &unrecorded);
        for (_, evidence) in row.evidence.iter_mut().filter(|(it, _)| copied.contains(it)) {
            evidence.originals.retain(|it| it.node != core.options.node);
        }
        change(&mut row);
        let disputes = row.disputes();
        row.evidence.retain(|shard, _| disputes.contains_key(shard));
        if row == before { ControlFlow::Break(row) } else { ControlFlow::Continue(row) }
    });
    let (ControlFlow::Break(row) | ControlFlow::Continue(row)) = updated.await?;
    status.unrecorded.lock().retain(|it| !unrecorded.contains(it));
    status.copied.lock().retain(|it| !copied.contains(it));
    status.row.lock().evidence.clone_from(&row.evidence);
    status.learn(row.record.clone());
    Ok(row)
}

/// As [`update_row`], and tells the other nodes if findings or evidence have changed.
pub(super) async fn publish(
    router: &Router,
    change: impl Fn(&mut VerifyRow),
) -> Result<VerifyRow, MetaRowError> {
    let before = router.core.verify_status.row.lock().clone();
    let row = update_row(router, REQUEST_TIMEOUT, change).await?;
    if row.record.findings != before.record.findings || row.evidence != before.evidence {
        let request = codec::to_bytes(&VerifyRequest::Learn { record: row.record.clone() });
        let deadline = router.core.environment.now() + REQUEST_TIMEOUT;
        // A node that misses this reads the row later.
        router.broadcast_rpc(Topic::Verify, request, deadline).await;
    }
    Ok(row)
}

/// Clears the findings `ended` and those about ended groups, adds `found`, and tells the other nodes. Returns the row, or
/// `None` if it cannot be updated.
pub(super) async fn change_findings(
    router: &Router,
    ended: &[Difference],
    found: &[Difference],
) -> Option<VerifyRow> {
    let core = &router.core;
    let change = |VerifyRow { record, .. }: &mut VerifyRow| {
        record.findings.retain(|it| !core.cluster.has_ended(it.shard));
        clear(&mut record.findings, ended);
        add(&mut record.findings, found);
    };
    let published = publish(router, change).await;
    if let Err(error) = &published {
        tracing::warn!(%error, "cannot record the result of a comparison");
        add(&mut core.verify_status.unrecorded.lock(), found);
        add(&mut core.verify_status.row.lock().record.findings, found);
    }
    published.ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn finding(node: u64, repair: Repair) -> Difference {
        Difference::new(GroupId(1), KeyRange::whole(), vec![NodeId(node)], repair)
    }

    fn unended(node: u64) -> Difference {
        finding(node, Repair::NotRebuilt { reason: REPAIR_UNENDED.to_owned() })
    }

    #[test]
    fn an_unrepaired_finding_outlasts_later_ones_and_discredits_a_majority() {
        let mut findings = vec![finding(2, Repair::NoMajority), unended(1)];
        add(&mut findings, &[unended(2), unended(2)]);
        let majority = [NodeId(1), NodeId(3)];
        let discredits: Vec<bool> = findings.iter().map(|it| it.discredits(&majority)).collect();
        assert_eq!(discredits, [true, true, false]);
        add(&mut findings, &[finding(1, Repair::Rebuilt { file: None })]);
        assert!(findings.len() == 3 && !findings[2].discredits(&majority));
    }

    #[test]
    fn an_equal_shard_keeps_newer_findings_and_shows_an_unconfirmed_rebuild_once() {
        let mut findings = vec![unended(1), unended(2)];
        clear(&mut findings, &[unended(1)]);
        assert_eq!(findings, [unended(2), finding(1, Repair::Rebuilt { file: None })]);
        clear(&mut findings, &[finding(1, Repair::Rebuilt { file: None })]);
        assert_eq!(findings, [unended(2)]);
    }

    #[test]
    fn a_node_that_differs_in_many_shards_keeps_a_finding_for_each() {
        let of_shard = |shard| Difference { shard: GroupId(shard), ..unended(1) };
        let (mut findings, found) = (Vec::new(), Vec::from_iter((1..=200).map(of_shard)));
        add(&mut findings, &found);
        assert_eq!(findings, found);
    }

    #[test]
    fn an_unrecorded_finding_survives_a_read_of_the_row() {
        let status = VerifyStatus::default();
        status.unrecorded.lock().push(unended(1));
        status.learn(VerifyRecord::default());
        assert_eq!(status.findings(), [unended(1)]);
    }
}
