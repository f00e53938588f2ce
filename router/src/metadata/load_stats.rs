//! What nodes report about themselves and about the shards that they lead, and its bytes.
//!
//! Every node receives all figures, so that any can continue the plan, or show it.
//!
//! What is absent: measuring (`meter`), and what follows from the figures (`placement`).

use super::order::Duty;
use flotilla_shard::{DecodeError, GroupId, NodeId, Reader, Writer};
use std::collections::BTreeMap;

/// The latest figures of all nodes and shards.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Figures {
    /// By node. One that is away keeps its last ones.
    pub nodes: BTreeMap<NodeId, NodeFigures>,
    /// By shard, from the last leader that has measured it.
    pub shards: BTreeMap<GroupId, ShardFigures>,
}

/// A node as it describes itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeFigures {
    /// Names the nodes that may fail together with it; empty: none does.
    pub zone: String,
    /// The number of its lanes.
    pub lanes: u32,
    /// Its disk has room.
    pub takes_replicas: bool,
    /// It has run for a while, and has no reason to leave leading to others.
    pub takes_leaderships: bool,
    /// Its machine has no processor time to spare.
    pub is_saturated: bool,
    /// It makes the plan, and placement is not paused.
    pub is_planning: bool,
    /// The members to which it has no connection.
    pub away: Vec<NodeId>,
}

/// A shard as its leader has measured it over one period.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ShardFigures {
    /// The shard.
    pub group: GroupId,
    /// The version of its range throughout that period.
    pub version: u64,
    /// About how many bytes its keys and values have.
    pub bytes: u64,
    /// Keys that were read or written each second.
    pub load: u64,
    /// Keys that were written each second, averaged over several periods.
    pub writes: u64,
    /// Its load decides where it is led.
    pub is_busy: bool,
    /// It has been small and quiet for long enough to be merged.
    pub is_small: bool,
    /// Orders that have failed a short time ago; all during a handover.
    pub declined: Declined,
}

/// Orders that a shard's leader does not want for a while.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Declined {
    /// To transfer the leadership.
    pub transfer: bool,
    /// To split by load: no key divides the requests.
    pub split_by_load: bool,
    /// To split or merge at all.
    pub handover: bool,
}

impl Declined {
    /// What a shard declines while its keys are on their way.
    pub(crate) const ALL: Declined =
        Declined { transfer: true, split_by_load: true, handover: true };

    /// What a shard with a single key declines. Others never report this, since `handover` includes splits by load.
    pub(crate) const SINGLE_KEY: Declined = Declined { transfer: false, ..Declined::ALL };

    pub(crate) fn is_handing_over(self) -> bool {
        self == Declined::ALL
    }

    pub(crate) fn has_single_key(self) -> bool {
        self == Declined::SINGLE_KEY
    }

    /// True if such an order is not wanted.
    pub fn includes(self, duty: Duty) -> bool {
        match duty {
            Duty::Transfer(_) => self.transfer,
            Duty::SplitByLoad => self.split_by_load || self.handover,
            Duty::SplitBySize | Duty::Merge(_) => self.handover,
        }
    }
}

impl NodeFigures {
    /// The least number of bytes of encoded figures.
    pub const ENCODED_BYTES_MIN: usize = 4 + 4 + 4 + 4;

    /// Appends the bytes of the figures to `out`.
    pub fn encode(&self, out: &mut Writer<'_>) {
        out.bytes(self.zone.as_bytes());
        out.u32(self.lanes);
        out.bool(self.takes_replicas);
        out.bool(self.takes_leaderships);
        out.bool(self.is_saturated);
        out.bool(self.is_planning);
        out.list(&self.away, |node, out| out.u64(node.0));
    }

    /// Reads the bytes that [`NodeFigures::encode`] wrote.
    ///
    /// # Errors
    ///
    /// [`DecodeError`] when bytes are missing or invalid.
    pub fn decode(input: &mut Reader) -> Result<NodeFigures, DecodeError> {
        let zone = String::from_utf8(input.bytes()?.to_vec());
        Ok(NodeFigures {
            zone: zone.map_err(|_| DecodeError("the zone of a node is not text"))?,
            lanes: input.u32()?,
            takes_replicas: input.bool()?,
            takes_leaderships: input.bool()?,
            is_saturated: input.bool()?,
            is_planning: input.bool()?,
            away: input.list(8, |input| input.u64().map(NodeId))?,
        })
    }
}

impl ShardFigures {
    /// The number of bytes of encoded figures.
    pub const ENCODED_BYTES: usize = 5 * 8 + 5;

    /// Appends the bytes of the figures to `out`.
    pub fn encode(&self, out: &mut Writer<'_>) {
        for number in [self.group.0, self.version, self.bytes, self.load, self.writes] {
            out.u64(number);
        }
        let Declined { transfer, split_by_load, handover } = self.declined;
        for flag in [self.is_busy, self.is_small, transfer, split_by_load, handover] {
            out.bool(flag);
        }
    }

    /// Reads the bytes that [`ShardFigures::encode`] wrote.
    ///
    /// # Errors
    ///
    /// [`DecodeError`] when bytes are missing or invalid.
    pub fn decode(input: &mut Reader) -> Result<ShardFigures, DecodeError> {
        Ok(ShardFigures {
            group: GroupId(input.u64()?),
            version: input.u64()?,
            bytes: input.u64()?,
            load: input.u64()?,
            writes: input.u64()?,
            is_busy: input.bool()?,
            is_small: input.bool()?,
            declined: Declined {
                transfer: input.bool()?,
                split_by_load: input.bool()?,
                handover: input.bool()?,
            },
        })
    }
}
