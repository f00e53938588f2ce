//! What lanes send to each other, and its bytes.

use crate::codec::{DecodeError, Reader, Writer};
use flotilla_storage::GroupId;

/// Identifies a period of a lane in which no replica that the other side relies on has departed.
/// Unique across restarts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LaneGeneration(pub u64);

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

/// The replicas that have ended a generation of their lane. All others go on in the next one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Departures {
    /// The generation that has ended.
    pub generation: LaneGeneration,
    /// The groups of the replicas.
    pub groups: Vec<GroupId>,
}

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
    /// one of the two nodes does not read [`FORMAT_WITH_SPLITS`](crate::FORMAT_WITH_SPLITS).
    pub departures: Option<Vec<Departures>>,
}

impl LaneHeartbeat {
    /// Appends the heartbeat, which must be the end of its message.
    pub fn encode(&self, out: &mut Writer<'_>) {
        out.u32(u32::from(self.lane));
        out.u64(self.number);
        out.u64(self.generations.leader.0);
        out.u64(self.generations.follower.0);
        if let Some(departures) = &self.departures {
            out.list(departures, |departures, out| {
                out.u64(departures.generation.0);
                out.list(&departures.groups, |group, out| out.u64(group.0));
            });
        }
    }

    /// Reads a heartbeat.
    ///
    /// # Errors
    ///
    /// If it ends early, or the lane's number is out of range.
    pub fn decode(reader: &mut Reader) -> Result<LaneHeartbeat, DecodeError> {
        let lane = u16::try_from(reader.u32()?).map_err(|_| DecodeError("no such lane"))?;
        let number = reader.u64()?;
        let generations = LaneGenerations {
            leader: LaneGeneration(reader.u64()?),
            follower: LaneGeneration(reader.u64()?),
        };
        let decode = |reader: &mut Reader| {
            let generation = LaneGeneration(reader.u64()?);
            let groups = reader.list(8, |reader| reader.u64().map(GroupId))?;
            Ok(Departures { generation, groups })
        };
        let departures = (reader.remaining() > 0).then(|| reader.list(12, decode)).transpose()?;
        Ok(LaneHeartbeat { lane, number, generations, departures })
    }

    /// Length of the encoded departures.
    pub fn payload_bytes(&self) -> usize {
        self.departures.iter().flatten().map(|it| 12 + 8 * it.groups.len()).sum()
    }

    /// The groups that have departed since the sender's lane had the generation `known`, which is
    /// not its present one. `None` if the message does not show that.
    pub(super) fn departed_since(
        &self,
        known: LaneGeneration,
    ) -> Option<impl Iterator<Item = GroupId>> {
        let departures = self.departures.as_ref()?;
        let first = departures.iter().position(|it| it.generation == known)?;
        Some(departures[first..].iter().flat_map(|it| &it.groups).copied())
    }
}
