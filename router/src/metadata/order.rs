//! The planner's orders to a shard's leader (leader transfers, splits and merges), and their
//! encoding.

use flotilla_shard::{DecodeError, GroupId, NodeId, Reader, Writer};

/// An order to the leader of a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Order {
    /// The shard.
    pub group: GroupId,
    /// The version of the shard's range. At any other version the order has no effect, which makes
    /// it idempotent.
    pub version: u64,
    /// The action that the shard's leader is to perform.
    pub duty: OrderKind,
}

/// The content of an [`Order`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OrderKind {
    /// Transfer the leadership to the replica on this node.
    Transfer(NodeId),
    /// Split into halves of equal size.
    SplitBySize,
    /// Split into halves with equal numbers of requests.
    SplitByLoad,
    /// Hand all keys to this neighbour.
    Merge(GroupId),
}

const TRANSFER: u8 = 1;
const SPLIT_BY_SIZE: u8 = 2;
const SPLIT_BY_LOAD: u8 = 3;
const MERGE: u8 = 4;

impl Order {
    /// The number of bytes of an encoded order.
    pub const ENCODED_BYTES: usize = 8 + 8 + 1 + 8;

    /// Appends the order's bytes to `out`.
    pub fn encode(&self, out: &mut Writer<'_>) {
        let (kind, argument) = match self.duty {
            OrderKind::Transfer(node) => (TRANSFER, node.0),
            OrderKind::SplitBySize => (SPLIT_BY_SIZE, 0),
            OrderKind::SplitByLoad => (SPLIT_BY_LOAD, 0),
            OrderKind::Merge(taker) => (MERGE, taker.0),
        };
        out.u64(self.group.0);
        out.u64(self.version);
        out.u8(kind);
        out.u64(argument);
    }

    /// Reads the bytes that [`Order::encode`] wrote.
    ///
    /// # Errors
    ///
    /// [`DecodeError`] when bytes are missing or invalid.
    pub fn decode(input: &mut Reader) -> Result<Order, DecodeError> {
        let (group, version) = (GroupId(input.u64()?), input.u64()?);
        let duty = match (input.u8()?, input.u64()?) {
            (TRANSFER, node) => OrderKind::Transfer(NodeId(node)),
            (SPLIT_BY_SIZE, 0) => OrderKind::SplitBySize,
            (SPLIT_BY_LOAD, 0) => OrderKind::SplitByLoad,
            (MERGE, taker) => OrderKind::Merge(GroupId(taker)),
            _ => return Err(DecodeError("an unknown order to the leader of a shard")),
        };
        Ok(Order { group, version, duty })
    }
}
