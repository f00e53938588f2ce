//! The messages of a forced recovery, after a shard has lost its quorum for good: what each surviving replica has, and the
//! order that makes one of them the sole voter.
//!
//! Invariant: the encodings are part of the protocol between nodes.
//!
//! What is absent: choosing the replica (the router), and carrying out the order (`replica::membership`).

use crate::codec;
use crate::descriptor::{Descriptor, NodeId, ReplicaDescriptor};
use crate::format::Format;
use crate::members::Members;
use bytes::Bytes;
use flotilla_raft::{Index, Position, ReplicaId, Term};
use flotilla_storage::KeyRange;
use flotilla_storage::store::PinnedRows;

/// How far a forced recovery skips terms, replica ids and versions. The lost voters may have used
/// up to this many, and none may be reused.
pub const SKIPPED: u64 = 1 << 32;

/// The key of the internal row that is written to skip versions in a shard with this `range`. No
/// client uses it. `None` if the key lies outside the range.
pub(crate) fn version_skip_key(range: &KeyRange) -> Option<Bytes> {
    let key = Bytes::from([&range.start[..], b"\0flotilla:recovered:5b1f0a6e"].concat());
    range.contains(&key).then_some(key)
}

/// Maximum number of runs of equal terms that are sent; the latest are kept.
const RUNS_MAX: usize = 1000;

/// A surviving replica's report of its state and log, for a forced recovery.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Survivor {
    /// The replica's node.
    pub node: NodeId,
    /// The replica's id.
    pub replica: ReplicaId,
    /// The shard as of the last applied entry.
    pub descriptor: Descriptor,
    /// If the shard is a handover's source: its descriptor from before the handover, whose rows it
    /// still has. [`Survivor::encode`] leaves it out, as earlier releases expect.
    pub before_giving: Option<Descriptor>,
    /// The format of the shard.
    pub format: Format,
    /// The latest members in the replica's log, committed or not.
    pub members: Members,
    /// The highest membership version that was ever in the replica's log.
    pub conf_version: u64,
    /// The replica's current term.
    pub term: Term,
    /// The position just before the log's first entry. Everything up to here is committed.
    pub base: Position,
    /// The first position of each run of entries with equal terms.
    pub runs: Vec<Position>,
    /// The last entry.
    pub last: Position,
    /// The replica's commit index.
    pub commit: Index,
    /// The version of the replica's last write.
    pub version: u64,
    /// Whether the replica's log and rows are intact.
    pub condition: Condition,
    /// True if the replica leads the shard.
    pub leads: bool,
    /// Time since the replica last heard from a leader; 0 if it leads.
    pub leaderless_ms: u64,
    /// The replica has all writes that were acknowledged up to this time, in milliseconds since the
    /// Unix epoch.
    pub complete_until_ms: u64,
}

codec! {
    pub struct Survivor {
        node, replica, descriptor, before_giving via omitted, format, members, conf_version, term,
        base, runs via latest_runs, last, commit, version, condition, leads, leaderless_ms,
        complete_until_ms,
    }
}

/// An `Option` that takes no bytes, and is `None` after decoding.
mod omitted {
    use crate::codec::{DecodeError, Reader, Writer};

    pub(super) fn encode<T>(_: &Option<T>, _: &mut Writer<'_>) {}

    pub(super) fn decode<T>(_: &mut Reader) -> Result<Option<T>, DecodeError> {
        Ok(None)
    }
}

/// A list of which only the last [`RUNS_MAX`] items are sent.
mod latest_runs {
    use super::{Position, RUNS_MAX};
    use crate::codec::{Codec, DecodeError, Reader, Writer};

    pub(super) fn encode(runs: &[Position], out: &mut Writer<'_>) {
        out.list(&runs[runs.len().saturating_sub(RUNS_MAX)..], Position::encode);
    }

    pub(super) fn decode(input: &mut Reader) -> Result<Vec<Position>, DecodeError> {
        input.take()
    }
}

/// Rows of a replica as of one moment.
pub struct PinnedCopy {
    /// The shard's descriptor.
    pub descriptor: Descriptor,
    /// The replica's id.
    pub replica: ReplicaId,
    /// The format of the shard.
    pub format: Format,
    /// The version of the replica's last write.
    pub version: u64,
    /// No row expires after this; 0: none expires.
    pub expiring_until_ms: u64,
    /// The rows, by key range.
    pub parts: Vec<(KeyRange, PinnedRows)>,
    /// Estimated size of all rows of the replica.
    pub bytes_estimate: u64,
    /// The id of the comparison in which a majority has contradicted the rows; `None` in a forced recovery.
    pub comparison: Option<u64>,
}

/// Whether a replica's data is fit for a forced recovery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    /// The replica has its log and its rows.
    Whole,
    /// The replica has its log, but its rows are lost. Another replica must receive that log and
    /// then supply the rows.
    LacksRows,
    /// A snapshot is replacing the replica's log and rows.
    Installing,
    /// The replica may have lost entries that it acknowledged.
    Suspect,
}

codec! {
    enum Condition, unknown "a replica in an unknown condition" {
        [0] => Whole,
        [1] => LacksRows,
        [2] => Installing,
        [3] => Suspect,
    }
}

impl Survivor {
    /// True if the replica was just created and has neither entries nor rows, so it is no copy of
    /// the shard.
    pub fn is_newborn(&self) -> bool {
        self.condition == Condition::Whole && self.last.index == Index(0)
    }

    /// The descriptor of the range whose rows the replica stores, at the version at which the shard
    /// served that whole range.
    pub fn stored(&self) -> &Descriptor {
        self.before_giving.as_ref().unwrap_or(&self.descriptor)
    }

    /// True if the log has this entry, which is committed.
    pub fn has(&self, committed: Position) -> bool {
        committed.index <= self.base.index || self.term_at(committed.index) == Some(committed.term)
    }

    /// The last entry that the replica knows to be committed.
    pub fn committed(&self) -> Position {
        let term = self.term_at(self.commit).unwrap_or(self.base.term);
        Position { index: self.commit, term }
    }

    fn term_at(&self, index: Index) -> Option<Term> {
        if index < self.base.index || index > self.last.index {
            return None;
        }
        let run = self.runs.iter().rev().find(|run| run.index <= index);
        Some(run.map_or(self.base.term, |run| run.term))
    }
}

/// The order that makes a replica the sole voter of its shard. If the replica [is
/// newborn](Survivor::is_newborn), that is, just created, the shard starts empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ForcedReconfiguration {
    /// The replica.
    pub voter: ReplicaDescriptor,
    /// The expected end of the replica's log. If the log has changed since, another replica may be
    /// the better choice.
    pub last: Position,
    /// The shard is upgraded to this format if its own is lower. All nodes of the cluster can read
    /// this format.
    pub format: Format,
    /// The replicas that get the log from the new voter, and vote again when they have caught up.
    pub learners: Vec<ReplicaDescriptor>,
    /// The term of the change, above all terms that were ever used.
    pub term: Term,
    /// The version of the members.
    pub conf_version: u64,
    /// The id of the next replica.
    pub next_replica: ReplicaId,
    /// Later writes get versions above this.
    pub version: u64,
}

codec! {
    pub struct ForcedReconfiguration {
        voter, last, format, learners, term, conf_version, next_replica, version,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::{Reader, Writer};
    use crate::descriptor::Epoch;
    use bytes::BytesMut;
    use flotilla_storage::GroupId;

    fn survivor() -> Survivor {
        let voters = vec![ReplicaDescriptor { node: NodeId(3), replica: ReplicaId(7) }];
        let (group, range) = (GroupId(4), KeyRange::whole());
        Survivor {
            node: NodeId(3),
            replica: ReplicaId(7),
            descriptor: Descriptor { group, range, epoch: Epoch::FIRST, replicas: voters.clone() },
            before_giving: None,
            format: 10,
            members: Members::of_voters(voters),
            conf_version: 5,
            term: Term(9),
            base: Position::new(10, 2),
            runs: vec![Position::new(11, 2), Position::new(15, 4)],
            last: Position::new(20, 4),
            commit: Index(13),
            version: 8,
            condition: Condition::LacksRows,
            leads: false,
            leaderless_ms: 12,
            complete_until_ms: 34,
        }
    }

    #[test]
    fn a_log_has_the_committed_entries_of_its_terms() {
        let survivor = survivor();
        assert_eq!(survivor.committed(), Position::new(13, 2));
        for (index, term, has) in [
            (3, 1, true),
            (10, 2, true),
            (14, 2, true),
            (14, 3, false),
            (15, 4, true),
            (21, 4, false),
        ] {
            assert_eq!(survivor.has(Position::new(index, term)), has, "{index} of term {term}");
        }
    }

    #[test]
    fn what_is_encoded_is_decoded() {
        let survivor = survivor();
        let order = ForcedReconfiguration {
            voter: survivor.members.voters[0],
            last: survivor.last,
            format: 10,
            learners: survivor.members.voters.clone(),
            term: Term(SKIPPED),
            conf_version: 6,
            next_replica: ReplicaId(9),
            version: 7,
        };
        let mut buffer = BytesMut::new();
        survivor.encode(&mut Writer::new(&mut buffer));
        order.encode(&mut Writer::new(&mut buffer));
        let bytes = buffer.freeze();
        let mut input = Reader::new(bytes.clone());
        assert_eq!(Survivor::decode(&mut input), Ok(survivor));
        assert_eq!(ForcedReconfiguration::decode(&mut input), Ok(order));
        input.finish().unwrap();
        for length in 0..bytes.len() {
            let mut input = Reader::new(bytes.slice(..length));
            let both = Survivor::decode(&mut input)
                .and_then(|_| ForcedReconfiguration::decode(&mut input));
            assert!(both.is_err(), "cut at {length}");
        }
    }
}
