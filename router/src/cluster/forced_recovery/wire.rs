//! The requests and responses of a forced recovery, and their encoding.
//!
//! They are sent as RPCs of [`Topic::Recovery`](crate::cluster::rpc::Topic::Recovery). A release that does not know a
//! request sends an empty response.

use crate::metadata::group_list::GroupList;
use crate::metadata::node_list::NodeList;
use crate::transport::RECOVERY_TAGS;
use bytes::{Bytes, BytesMut};
use flotilla_shard::forced_recovery::{ForcedReconfiguration, Survivor};
use flotilla_shard::{
    DecodeError, Descriptor, Format, GroupId, KeyRange, NodeId, Reader, ReplicaNote, ShardReport,
    Writer,
};
use std::collections::BTreeSet;

const INVENTORY: u8 = 64;
const GO_ON: u8 = 65;
const BEGIN: u8 = 66;
const WITHDRAW: u8 = 67;
// The following tags exist from format 20 on.
const INVENTORY_WITH_HANDOVERS: u8 = 68;
const LEARN: u8 = 69;
const SET_ASIDE: u8 = 70;
const RESUME_HANDOVERS: u8 = 71;

const _: () =
    assert!(INVENTORY == *RECOVERY_TAGS.start() && RESUME_HANDOVERS == *RECOVERY_TAGS.end());

/// Minimum size of an encoded descriptor: its group id and its epoch.
const DESCRIPTOR_BYTES_MIN: usize = 3 * 8;

/// An RPC request to a surviving node during a forced recovery.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum RecoveryRequest {
    /// Asks for the node's replicas. The response is a [`NodeInventory`].
    Inventory {
        /// The lost nodes.
        lost: BTreeSet<NodeId>,
        /// If true, the node fences off the lost nodes for a while.
        prepares: bool,
        /// If true, the node reports which rows the source shards of handovers still store. With
        /// `prepares` it also pauses all handovers while the fence lasts.
        with_handovers: bool,
    },
    /// Orders replicas to continue as the only voter of their shard. The response is empty if the
    /// token is stale.
    GoOn {
        /// The token from the node's response to the latest preparation.
        token: u64,
        /// The orders for the replicas on the receiving node.
        orders: Vec<(GroupId, ForcedReconfiguration)>,
    },
    /// Creates new replicas on the receiving node for shards that restart empty, or removes the old
    /// replicas that are in the way.
    Begin {
        /// As for [`RecoveryRequest::GoOn`].
        token: u64,
        /// The creations and removals, in the form in which a leader would send them.
        notes: Vec<ReplicaNote>,
    },
    /// Withdraws a preparation that led to no order. The node restores its previous fence.
    Withdraw {
        /// As for [`RecoveryRequest::GoOn`].
        token: u64,
    },
    /// Distributes the group list and the shard descriptors just before the shards are recovered.
    Learn {
        /// The meta group's current group list.
        groups: GroupList,
        /// The ranges whose rows the surviving replicas store.
        shards: Vec<Descriptor>,
    },
    /// Asks a replica to save rows that it is about to delete. The response is a
    /// [`SetAsideOutcome`](super::SetAsideOutcome).
    SetAside {
        /// The replica's group.
        group: GroupId,
        /// The keys of the rows.
        keys: Vec<KeyRange>,
    },
    /// Lets handovers continue, because the ranges are repaired.
    ResumeHandovers {
        /// The token of the preparation that paused them.
        token: u64,
    },
}

/// A surviving node's replicas, and its metadata about the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeInventory {
    /// Identifies this preparation in later requests. 0 if the request prepared nothing.
    pub(super) token: u64,
    /// The newest node list that the node knows.
    pub(super) nodes: Option<NodeList>,
    /// The version of the node list in the node's data directory.
    pub(super) stored: u64,
    /// The format to which the cluster is upgraded.
    pub(super) risen: Format,
    /// The supposedly lost nodes to which this node is connected.
    pub(super) connected: Vec<NodeId>,
    /// Milliseconds since the node was last connected to any lost node.
    pub(super) silent_ms: u64,
    /// The shards as their leaders have described them.
    pub(super) reports: Vec<ShardReport>,
    /// The node's replicas.
    pub(super) survivors: Vec<Survivor>,
    /// The next unused group id, as far as the node knows. `None` if the request did not set
    /// `with_handovers`; the replicas then also omit their state [before
    /// giving](Survivor::before_giving).
    pub(super) next_group: Option<u64>,
}

impl RecoveryRequest {
    pub(super) fn encode(&self) -> Bytes {
        let mut buffer = BytesMut::new();
        let mut out = Writer::new(&mut buffer);
        match self {
            RecoveryRequest::Inventory { lost, prepares, with_handovers } => {
                out.u8(if *with_handovers { INVENTORY_WITH_HANDOVERS } else { INVENTORY });
                out.bool(*prepares);
                out.u32(lost.len() as u32);
                lost.iter().for_each(|node| out.u64(node.0));
            }
            RecoveryRequest::GoOn { token, orders } => {
                out.u8(GO_ON);
                out.u64(*token);
                out.u32(orders.len() as u32);
                for (group, order) in orders {
                    out.u64(group.0);
                    order.encode(&mut out);
                }
            }
            RecoveryRequest::Begin { token, notes } => {
                out.u8(BEGIN);
                out.u64(*token);
                out.u32(notes.len() as u32);
                notes.iter().for_each(|note| note.encode(&mut out));
            }
            RecoveryRequest::Withdraw { token } => {
                out.u8(WITHDRAW);
                out.u64(*token);
            }
            RecoveryRequest::Learn { groups, shards } => {
                out.u8(LEARN);
                groups.encode(&mut out);
                out.list(shards, Descriptor::encode);
            }
            RecoveryRequest::SetAside { group, keys } => {
                out.u8(SET_ASIDE);
                out.u64(group.0);
                out.ranges(keys);
            }
            RecoveryRequest::ResumeHandovers { token } => {
                out.u8(RESUME_HANDOVERS);
                out.u64(*token);
            }
        }
        buffer.freeze()
    }

    pub(super) fn decode(bytes: Bytes) -> Result<RecoveryRequest, DecodeError> {
        let mut input = Reader::new(bytes);
        let request = match input.u8()? {
            kind @ (INVENTORY | INVENTORY_WITH_HANDOVERS) => {
                let (prepares, with_handovers) = (input.bool()?, kind != INVENTORY);
                let count = input.count(8)?;
                let lost = (0..count).map(|_| Ok(NodeId(input.u64()?)));
                RecoveryRequest::Inventory {
                    lost: lost.collect::<Result<_, _>>()?,
                    prepares,
                    with_handovers,
                }
            }
            GO_ON => {
                let (token, count) = (input.u64()?, input.count(8 + 16 + 16 + 4 + 24)?);
                let orders = (0..count)
                    .map(|_| {
                        Ok((GroupId(input.u64()?), ForcedReconfiguration::decode(&mut input)?))
                    })
                    .collect::<Result<_, _>>()?;
                RecoveryRequest::GoOn { token, orders }
            }
            BEGIN => {
                let (token, count) = (input.u64()?, input.count(8 + 8 + 1)?);
                let notes = (0..count).map(|_| ReplicaNote::decode(&mut input));
                RecoveryRequest::Begin { token, notes: notes.collect::<Result<_, _>>()? }
            }
            WITHDRAW => RecoveryRequest::Withdraw { token: input.u64()? },
            LEARN => RecoveryRequest::Learn {
                groups: GroupList::decode(&mut input)?,
                shards: input.list(DESCRIPTOR_BYTES_MIN, Descriptor::decode)?,
            },
            SET_ASIDE => {
                RecoveryRequest::SetAside { group: GroupId(input.u64()?), keys: input.ranges()? }
            }
            RESUME_HANDOVERS => RecoveryRequest::ResumeHandovers { token: input.u64()? },
            _ => return Err(DecodeError("unknown question")),
        };
        input.finish()?;
        Ok(request)
    }
}

impl NodeInventory {
    pub(super) fn encode(&self) -> Bytes {
        let mut buffer = BytesMut::new();
        let mut out = Writer::new(&mut buffer);
        out.u64(self.token);
        out.bool(self.nodes.is_some());
        self.nodes.iter().for_each(|list| list.encode(&mut out));
        out.u64(self.stored);
        out.u8(self.risen);
        out.u32(self.connected.len() as u32);
        self.connected.iter().for_each(|node| out.u64(node.0));
        out.u64(self.silent_ms);
        out.u32(self.reports.len() as u32);
        self.reports.iter().for_each(|report| report.encode(&mut out));
        out.u32(self.survivors.len() as u32);
        self.survivors.iter().for_each(|survivor| survivor.encode(&mut out));
        if let Some(next_group) = self.next_group {
            out.u64(next_group);
            for survivor in &self.survivors {
                out.list(survivor.before_giving.as_slice(), Descriptor::encode);
            }
        }
        buffer.freeze()
    }

    pub(super) fn decode(bytes: Bytes) -> Result<NodeInventory, DecodeError> {
        let mut input = Reader::new(bytes);
        let token = input.u64()?;
        let nodes = if input.bool()? { Some(NodeList::decode(&mut input)?) } else { None };
        let (stored, risen, count) = (input.u64()?, input.u8()?, input.count(8)?);
        let connected =
            (0..count).map(|_| Ok(NodeId(input.u64()?))).collect::<Result<_, DecodeError>>()?;
        let (silent_ms, count) = (input.u64()?, input.count(ShardReport::ENCODED_BYTES_MIN)?);
        let reports = (0..count).map(|_| ShardReport::decode(&mut input));
        let reports = reports.collect::<Result<_, _>>()?;
        let count = input.count(ShardReport::ENCODED_BYTES_MIN)?;
        let survivors = (0..count).map(|_| Survivor::decode(&mut input));
        let mut survivors: Vec<Survivor> = survivors.collect::<Result<_, _>>()?;
        let next_group = if input.remaining() > 0 { Some(input.u64()?) } else { None };
        for survivor in survivors.iter_mut().filter(|_| next_group.is_some()) {
            survivor.before_giving = input.list(DESCRIPTOR_BYTES_MIN, Descriptor::decode)?.pop();
        }
        input.finish()?;
        Ok(NodeInventory {
            token,
            nodes,
            stored,
            risen,
            connected,
            silent_ms,
            reports,
            survivors,
            next_group,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_shard::raft::{Position, Term};
    use flotilla_shard::{Members, ReplicaDescriptor, ReplicaId, ReplicaNews};

    #[test]
    fn questions_survive_their_encoding() {
        let voter = ReplicaDescriptor { node: NodeId(3), replica: ReplicaId(3) };
        let order = ForcedReconfiguration {
            voter,
            last: Position::new(5, 2),
            format: 10,
            learners: Members::of_voters(vec![voter]).voters,
            term: Term(9),
            conf_version: 4,
            next_replica: ReplicaId(8),
            version: 5,
        };
        let news = ReplicaNews::Birth { meta: "meta".into() };
        let birth = ReplicaNote { group: GroupId(1), replica: ReplicaId(7), news };
        for request in [
            RecoveryRequest::Inventory {
                lost: [NodeId(1), NodeId(2)].into(),
                prepares: true,
                with_handovers: true,
            },
            RecoveryRequest::Learn { groups: GroupList::default(), shards: Vec::new() },
            RecoveryRequest::SetAside { group: GroupId(4), keys: vec![KeyRange::whole()] },
            RecoveryRequest::GoOn { token: 7, orders: vec![(GroupId(4), order)] },
            RecoveryRequest::Begin { token: 7, notes: vec![birth] },
            RecoveryRequest::Withdraw { token: 7 },
        ] {
            let bytes = request.encode();
            assert!(crate::transport::RECOVERY_TAGS.contains(&bytes[0]));
            assert_eq!(RecoveryRequest::decode(bytes.clone()), Ok(request));
            for length in 0..bytes.len() {
                assert!(RecoveryRequest::decode(bytes.slice(..length)).is_err(), "cut at {length}");
            }
        }
    }
}
