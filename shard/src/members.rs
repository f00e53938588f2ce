//! The members of a shard, and the messages about them that nodes exchange besides Raft's.
//!
//! Invariants:
//!
//! * A replica's id is never reused within its group, not even on the same node, and a replica
//!   never moves: an id belongs to one node for ever.
//! * [`Members::next_replica`] is above every id that the group has ever given out.
//!
//! What is absent: which changes are allowed (`flotilla_raft`), and when members change (`replica`).

use crate::codec;
use crate::codec::{Codec, DecodeError};
use crate::descriptor::{Descriptor, Epoch, NodeId, ReplicaDescriptor};
use bytes::Bytes;
use flotilla_raft::{Configuration, Index, Position, ReplicaId};
use flotilla_storage::GroupId;

/// The replicas of a shard, as of one entry of its log. Each list is in ascending order of ids.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Members {
    /// The voters; while joint, those of the new configuration.
    pub voters: Vec<ReplicaDescriptor>,
    /// The voters of the previous configuration while the group is in joint consensus; else empty.
    pub outgoing: Vec<ReplicaDescriptor>,
    /// Replicas that receive the log but do not vote.
    pub learners: Vec<ReplicaDescriptor>,
    /// The id of the next replica that is added.
    pub next_replica: ReplicaId,
}

codec! { pub struct Members { voters, outgoing, learners, next_replica } check(Members::check) }

impl Members {
    /// The members of a shard whose membership has never changed.
    pub fn of_voters(mut voters: Vec<ReplicaDescriptor>) -> Members {
        voters.sort_by_key(|voter| voter.replica);
        let next_replica = ReplicaId(voters.last().map_or(0, |voter| voter.replica.0) + 1);
        Members { voters, outgoing: Vec::new(), learners: Vec::new(), next_replica }
    }

    /// All members, in ascending order of ids.
    pub fn all(&self) -> Vec<ReplicaDescriptor> {
        let mut all = [&self.voters[..], &self.outgoing, &self.learners].concat();
        all.sort_by_key(|member| member.replica);
        all.dedup();
        all
    }

    /// The member that `node` hosts, if any.
    pub fn on(&self, node: NodeId) -> Option<ReplicaId> {
        self.all().into_iter().find(|member| member.node == node).map(|member| member.replica)
    }

    /// True if `id` is a member.
    pub fn contains(&self, id: ReplicaId) -> bool {
        [&self.voters, &self.outgoing, &self.learners]
            .into_iter()
            .any(|list| list.iter().any(|member| member.replica == id))
    }

    /// True if `id` was a member and has been removed. Only conclusive if these members are
    /// committed.
    pub fn has_removed(&self, id: ReplicaId) -> bool {
        !self.is_joint() && id < self.next_replica && !self.contains(id)
    }

    /// True while decisions need two majorities.
    pub fn is_joint(&self) -> bool {
        !self.outgoing.is_empty()
    }

    /// The members as a Raft configuration.
    ///
    /// # Errors
    ///
    /// [`DecodeError`] if Raft would refuse them, such as members without voters.
    pub fn configuration(&self) -> Result<Configuration, DecodeError> {
        let ids = |list: &[ReplicaDescriptor]| list.iter().map(|member| member.replica).collect();
        Configuration::new(ids(&self.voters), ids(&self.outgoing), ids(&self.learners))
            .map_err(|_| DecodeError("the members of a shard contradict each other"))
    }

    /// Fails if Raft would refuse the members, or if a member has a replica id that was never
    /// assigned.
    fn check(&self) -> Result<(), DecodeError> {
        self.configuration()?;
        if self.all().iter().any(|member| member.replica >= self.next_replica) {
            return Err(DecodeError("a member of a shard has an id that was not given out"));
        }
        Ok(())
    }
}

/// A shard as its leader describes it to all nodes. Ordered by the descriptor's epoch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShardReport {
    /// The shard, with its voters.
    pub descriptor: Descriptor,
    /// All members of the shard.
    pub members: Members,
}

codec! {
    pub struct ShardReport { descriptor, members }
    size({
        let lists = [&descriptor.replicas, &members.voters, &members.outgoing, &members.learners];
        let replicas: usize = lists.iter().map(|list| list.len()).sum();
        let range = &descriptor.range;
        range.payload_len() + 4 * usize::from(range.end.is_some()) + 16 * replicas
    })
}

impl ShardReport {
    /// The least number of bytes of an encoded report.
    pub const ENCODED_BYTES_MIN: usize = <ShardReport as Codec>::BYTES_MIN;
}

/// The nodes on which the replicas of a shard should be. The shard's leader changes the members
/// step by step until they match.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Placement {
    /// The shard.
    pub group: GroupId,
    /// The epoch of the descriptor for which the placement was planned. Once the members have
    /// changed, the placement has no effect.
    pub epoch: Epoch,
    /// The nodes of the voters; never empty.
    pub voters: Vec<NodeId>,
    /// The nodes of the learners.
    pub learners: Vec<NodeId>,
}

codec! {
    pub struct Placement { group, epoch, voters, learners }
    size(8 * (voters.len() + learners.len()))
}

impl Placement {
    /// The least number of bytes of an encoded placement.
    pub const ENCODED_BYTES_MIN: usize = <Placement as Codec>::BYTES_MIN;
}

/// A message outside Raft about whether a replica exists. It may be lost, so it is repeated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaNote {
    /// The group.
    pub group: GroupId,
    /// The replica that the note is about.
    pub replica: ReplicaId,
    /// The note's content.
    pub news: ReplicaNews,
}

codec! { pub struct ReplicaNote { group, replica, news } }

/// The content of a [`ReplicaNote`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReplicaNews {
    /// From the replica's node to a member that has addressed the replica: no replica with this id
    /// has ever existed there. If it is a learner, the leader then orders its creation.
    Unborn,
    /// From the replica's node to a member that has addressed the replica: it existed there, and
    /// its state is lost, or may be. Its group must replace it.
    Lost,
    /// From a leader to the node of a learner: create the replica. Contains the record of a shard
    /// to which nothing has been applied.
    Birth {
        /// As [`ShardMeta::encode`](crate::machine::ShardMeta::encode).
        meta: Bytes,
    },
    /// From a member to the replica's node: the group has removed the replica, which stops and is
    /// deleted.
    Gone,
    /// From a replica that knows no leader to a node that may host a member: asks whether the
    /// sender is still a member.
    Question,
    /// From the leader of a shard that is about to split to a member: begin a checkpoint. From format
    /// 20 on, like the following notes.
    Checkpoint,
    /// From the leader of a shard that adopts a gift to a member: asks for a [`ReplicaNews::GiftReport`].
    GiftQuestion {
        /// The shard's clock.
        clock_ms: u64,
    },
    /// From the replica to its leader.
    GiftReport {
        /// The source's entry at which the gift on this node was made; zero without a gift.
        given_at: Position,
        /// True if the replica has the adopted rows.
        has_adopted: bool,
    },
}

codec! {
    enum ReplicaNews, unknown "an unknown note about a replica" {
        [1] => Unborn,
        [2] => Lost,
        [3] => Birth { meta },
        [4] => Gone,
        [5] => Question,
        [6] => Checkpoint,
        [7] => GiftQuestion { clock_ms },
        [8] => GiftReport { given_at, has_adopted },
    }
}

/// The term of a [`ReplicaNews::GiftReport`] that is about a checkpoint. No entry has it.
const CHECKPOINT_TERM: u64 = u64::MAX;

impl ReplicaNews {
    /// A leader's request for a checkpoint that includes `index`, or with `is_done` a voter's answer. From format 21 on.
    /// Programs match on all variants, so this travels as a report that names no gift.
    #[doc(hidden)]
    pub fn checkpoint_through(index: Index, is_done: bool) -> ReplicaNews {
        ReplicaNews::GiftReport {
            given_at: Position::new(index.0, CHECKPOINT_TERM),
            has_adopted: is_done,
        }
    }

    /// The arguments of [`ReplicaNews::checkpoint_through`], if this is its result.
    pub(crate) fn as_checkpoint_through(&self) -> Option<(Index, bool)> {
        let ReplicaNews::GiftReport { given_at, has_adopted } = self else { return None };
        (given_at.term.0 == CHECKPOINT_TERM).then_some((given_at.index, *has_adopted))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::{Reader, Writer};
    use bytes::BytesMut;
    use flotilla_storage::KeyRange;

    fn at(replica: u64, node: u64) -> ReplicaDescriptor {
        ReplicaDescriptor { node: NodeId(node), replica: ReplicaId(replica) }
    }

    fn joint() -> Members {
        Members {
            voters: vec![at(1, 1), at(2, 2), at(7, 4)],
            outgoing: vec![at(1, 1), at(2, 2), at(3, 3)],
            learners: vec![at(8, 5)],
            next_replica: ReplicaId(9),
        }
    }

    fn decoded<T>(
        encode: impl Fn(&mut Writer<'_>),
        decode: impl Fn(&mut Reader) -> Result<T, DecodeError>,
    ) -> T {
        let mut buffer = BytesMut::new();
        encode(&mut Writer::new(&mut buffer));
        let bytes = buffer.freeze();
        for cut in 0..bytes.len() {
            assert!(decode(&mut Reader::new(bytes.slice(..cut))).is_err(), "cut at {cut}");
        }
        let mut reader = Reader::new(bytes);
        let value = decode(&mut reader).expect("the bytes are whole");
        reader.finish().expect("nothing is left");
        value
    }

    #[test]
    fn what_is_encoded_is_decoded() {
        let members = joint();
        assert_eq!(decoded(|out| members.encode(out), Members::decode), members);
        let descriptor = Descriptor {
            group: GroupId(3),
            range: KeyRange::whole(),
            epoch: Epoch::FIRST,
            replicas: members.voters.clone(),
        };
        let report = ShardReport { descriptor, members };
        assert_eq!(decoded(|out| report.encode(out), ShardReport::decode), report);
        let placement = Placement {
            group: GroupId(3),
            epoch: Epoch::FIRST,
            voters: vec![NodeId(1), NodeId(4)],
            learners: vec![NodeId(5)],
        };
        assert_eq!(decoded(|out| placement.encode(out), Placement::decode), placement);
        let birth = ReplicaNews::Birth { meta: Bytes::from_static(b"meta") };
        for news in [
            ReplicaNews::Unborn,
            ReplicaNews::Lost,
            birth,
            ReplicaNews::Gone,
            ReplicaNews::Question,
        ] {
            let note = ReplicaNote { group: GroupId(3), replica: ReplicaId(7), news };
            assert_eq!(decoded(|out| note.encode(out), ReplicaNote::decode), note);
        }
    }

    #[test]
    fn members_that_contradict_each_other_are_refused() {
        let refused = |members: Members| {
            let mut buffer = BytesMut::new();
            members.encode(&mut Writer::new(&mut buffer));
            Members::decode(&mut Reader::new(buffer.freeze())).is_err()
        };
        assert!(!refused(joint()));
        assert!(refused(Members { voters: Vec::new(), ..joint() }));
        assert!(refused(Members { next_replica: ReplicaId(8), ..joint() }));
        assert!(refused(Members { learners: vec![at(1, 1)], ..joint() }));
    }

    #[test]
    fn members_are_found_by_node() {
        let members = joint();
        assert_eq!(members.all().len(), 5);
        assert_eq!(
            [1, 3, 5, 6].map(|node| members.on(NodeId(node)).map(|id| id.0)),
            [Some(1), Some(3), Some(8), None]
        );
        assert_eq!(Members::of_voters(vec![at(5, 5), at(2, 2)]).next_replica, ReplicaId(6));
    }
}
