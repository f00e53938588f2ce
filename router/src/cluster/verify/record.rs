//! The findings of comparisons and the state of the periodic run. They are one row of the meta group, so they survive
//! restarts, and every node caches that row.

use super::round::REQUEST_TIMEOUT;
use super::wire::VerifyRequest;
use crate::cluster::meta_row::{MetaRow, MetaRowError};
use crate::cluster::rpc::Topic;
use crate::router::Router;
use flotilla_shard::{Codec, GroupId, KeyRange, NodeId, codec};
use parking_lot::Mutex;
use std::ops::ControlFlow;
use std::sync::Arc;

pub(super) const KEY: &[u8] = b"verify";

const ROW: MetaRow<VerifyRecord> =
    MetaRow::new(KEY, codec::to_bytes, <VerifyRecord as Codec>::decode).internal();

/// The most findings in the row. Repaired ones are dropped first.
const FINDINGS_MAX: usize = 64;

/// Longer bounds of a finding's range are shortened, which widens the range.
const BOUND_BYTES_MAX: usize = 256;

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
}

/// What was done about a [`Difference`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Repair {
    /// The replica has got the rows of the others.
    Rebuilt {
        /// The backup file on its node that has its former rows; `None` if it had none.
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

/// The content of the row. Times are milliseconds since the Unix epoch, and 0 stands for never.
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

/// A node's copy of the cluster's findings. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct VerifyStatus(Arc<Mutex<VerifyRecord>>);

impl VerifyStatus {
    /// The differences that the latest comparison of each shard has found.
    pub fn findings(&self) -> Vec<Difference> {
        self.0.lock().findings.clone()
    }

    /// When the last periodic run ended, in milliseconds since the Unix epoch; 0 if none has.
    pub fn ended_ms(&self) -> u64 {
        self.0.lock().ended_ms
    }

    /// The number of shards that the latest periodic run could not compare completely.
    pub fn uncompared(&self) -> u64 {
        self.0.lock().uncompared
    }

    pub(super) fn learn(&self, record: VerifyRecord) {
        *self.0.lock() = record;
    }
}

/// Applies `change` to the row, and caches the result. Writes nothing if the row stays the same. `change` may be applied
/// more than once.
pub(super) async fn update(
    router: &Router,
    change: impl Fn(&mut VerifyRecord),
) -> Result<VerifyRecord, MetaRowError> {
    let deadline = router.core.environment.now() + REQUEST_TIMEOUT;
    let updated = ROW.update(router, deadline, |before| {
        let before = before.unwrap_or_default();
        let mut record = before.clone();
        change(&mut record);
        if record == before { ControlFlow::Break(record) } else { ControlFlow::Continue(record) }
    });
    let (ControlFlow::Break(record) | ControlFlow::Continue(record)) = updated.await?;
    router.core.verify_status.learn(record.clone());
    Ok(record)
}

/// Replaces the findings about `group`, drops those about ended groups, and tells the other nodes.
pub(super) async fn set_findings(router: &Router, group: GroupId, found: &[Difference]) {
    let core = &router.core;
    let change = |record: &mut VerifyRecord| {
        record.findings.retain(|it| it.shard != group && !core.cluster.has_ended(it.shard));
        record.findings.extend_from_slice(found);
        record.findings.sort_by_key(|it| (it.is_repaired(), it.shard));
        record.findings.truncate(FINDINGS_MAX);
    };
    let before = core.verify_status.findings();
    match update(router, change).await {
        Ok(record) if record.findings == before => {}
        Ok(record) => {
            let request = codec::to_bytes(&VerifyRequest::Learn { record });
            let deadline = core.environment.now() + REQUEST_TIMEOUT;
            // A node that misses this reads the row later.
            router.broadcast_rpc(Topic::Verify, request, deadline).await;
        }
        Err(error) => {
            tracing::warn!(group = group.0, %error, "cannot record the result of a comparison");
            change(&mut core.verify_status.0.lock());
        }
    }
}
