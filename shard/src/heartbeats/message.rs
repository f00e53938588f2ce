//! The heartbeat messages between lanes, and their encoding.

use crate::codec;
use crate::codec::Codec;
use flotilla_storage::GroupId;

/// Identifies a period of a lane in which no replica that the other side relies on has departed.
/// Unique across restarts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LaneGeneration(pub u64);

codec! { struct LaneGeneration(u64) }

impl LaneGeneration {
    /// No generation: the replica exchanges heartbeats itself.
    pub const NONE: LaneGeneration = LaneGeneration(0);
}

/// The lane generations on a heartbeat or its reply.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LaneGenerations {
    /// Of the leader's lane.
    pub leader: LaneGeneration,
    /// Of the follower's lane; none on a heartbeat.
    pub follower: LaneGeneration,
}

codec! {
    #[inline]
    struct LaneGenerations { leader, follower }
}

/// The replicas whose departure ended a generation of their lane. All other replicas continue in
/// the next generation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Departures {
    /// The generation that has ended.
    pub generation: LaneGeneration,
    /// The groups of the replicas.
    pub groups: Vec<GroupId>,
}

codec! { struct Departures { generation, groups } size(12 + 8 * groups.len()) }

/// Heartbeat between two lanes, on behalf of all their groups, or the reply to one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LaneHeartbeat {
    /// The sending lane's number on its node.
    pub lane: u16,
    /// Number of the heartbeat, counted by the leaders' lane. A reply repeats it.
    pub number: u64,
    /// The leaders' generation, and on a reply the followers'.
    pub generations: LaneGenerations,
    /// The generations of the sending lane directly before its present one, oldest first. `None`:
    /// one of the two nodes does not read [`FORMAT_19`](crate::FORMAT_19).
    pub departures: Option<Vec<Departures>>,
}

codec! {
    // A heartbeat must be the last field of its message.
    pub struct LaneHeartbeat { lane via lane_number, number, generations, departures via trailing }
    size(departures.payload_len())
}

/// The number of a lane as a u32.
mod lane_number {
    use crate::codec::{DecodeError, Reader, Writer};

    pub(super) fn encode(lane: &u16, out: &mut Writer<'_>) {
        out.u32(u32::from(*lane));
    }

    pub(super) fn decode(input: &mut Reader) -> Result<u16, DecodeError> {
        u16::try_from(input.u32()?).map_err(|_| DecodeError("no such lane"))
    }
}

/// An `Option` without a flag, which is `None` if the message ends here.
mod trailing {
    use crate::codec::{Codec, DecodeError, Reader, Writer};

    pub(super) fn encode<T: Codec>(value: &Option<T>, out: &mut Writer<'_>) {
        value.iter().for_each(|value| out.put(value));
    }

    pub(super) fn decode<T: Codec>(input: &mut Reader) -> Result<Option<T>, DecodeError> {
        (input.remaining() > 0).then(|| input.take()).transpose()
    }
}

impl LaneHeartbeat {
    /// Length of the encoded departures.
    pub fn payload_bytes(&self) -> usize {
        self.payload_len()
    }

    /// The groups that have departed since the sender's lane had the earlier generation `known`.
    /// `None` if the message does not list that generation.
    pub(super) fn departed_since(
        &self,
        known: LaneGeneration,
    ) -> Option<impl Iterator<Item = GroupId>> {
        let departures = self.departures.as_ref()?;
        let first = departures.iter().position(|it| it.generation == known)?;
        Some(departures[first..].iter().flat_map(|it| &it.groups).copied())
    }
}
