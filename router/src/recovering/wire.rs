//! What nodes ask each other when others are lost for good, as bytes.
//!
//! They travel as questions of servers do ([`questions`](crate::questions)). A release that does not know them answers
//! with nothing.

use crate::nodes::NodeList;
use bytes::{Bytes, BytesMut};
use flotilla_shard::survivors::{GoOnAlone, Survivor};
use flotilla_shard::{
    DecodeError, Format, GroupId, NodeId, Reader, ReplicaNote, ShardReport, Writer,
};
use std::collections::BTreeSet;

const LOOK: u8 = 64;
const GO_ON: u8 = 65;
const BEGIN: u8 = 66;
const WITHDRAW: u8 = 67;

/// What a node is asked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Question {
    /// Which replicas do you have? The answer is a [`Look`].
    Look {
        /// The lost nodes.
        lost: BTreeSet<NodeId>,
        /// Do not listen to them for a while.
        prepares: bool,
    },
    /// These replicas go on alone. The answer is empty if the token is an old one.
    GoOn {
        /// From the answer to the last question.
        token: u64,
        /// Those of the asked node.
        orders: Vec<(GroupId, GoOnAlone)>,
    },
    /// Replicas are born on the asked node, or make room for that: their shards are to begin empty.
    Begin {
        /// As for [`Question::GoOn`].
        token: u64,
        /// What a leader would say about them.
        notes: Vec<ReplicaNote>,
    },
    /// No node gets an order by this preparation: listen as before it.
    Withdraw {
        /// As for [`Question::GoOn`].
        token: u64,
    },
}

/// What a node has and knows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Look {
    /// Identifies the question in later ones; 0: it prepared nothing.
    pub(super) token: u64,
    /// The newest list of nodes that it knows.
    pub(super) nodes: Option<NodeList>,
    /// The version of the list in its directory.
    pub(super) stored: u64,
    /// The format to which the cluster has risen.
    pub(super) risen: Format,
    /// The lost nodes that it is connected to.
    pub(super) connected: Vec<NodeId>,
    /// It has had no connection to any of them for so long.
    pub(super) silent_ms: u64,
    /// The shards as their leaders have described them.
    pub(super) reports: Vec<ShardReport>,
    /// Its replicas.
    pub(super) survivors: Vec<Survivor>,
}

/// True for the bytes of a [`Question`].
pub(super) fn is_question(bytes: &[u8]) -> bool {
    matches!(bytes.first(), Some(&(LOOK | GO_ON | BEGIN | WITHDRAW)))
}

impl Question {
    pub(super) fn encode(&self) -> Bytes {
        let mut buffer = BytesMut::new();
        let mut out = Writer::new(&mut buffer);
        match self {
            Question::Look { lost, prepares } => {
                out.u8(LOOK);
                out.bool(*prepares);
                out.u32(lost.len() as u32);
                lost.iter().for_each(|node| out.u64(node.0));
            }
            Question::GoOn { token, orders } => {
                out.u8(GO_ON);
                out.u64(*token);
                out.u32(orders.len() as u32);
                for (group, order) in orders {
                    out.u64(group.0);
                    order.encode(&mut out);
                }
            }
            Question::Begin { token, notes } => {
                out.u8(BEGIN);
                out.u64(*token);
                out.u32(notes.len() as u32);
                notes.iter().for_each(|note| note.encode(&mut out));
            }
            Question::Withdraw { token } => {
                out.u8(WITHDRAW);
                out.u64(*token);
            }
        }
        buffer.freeze()
    }

    pub(super) fn decode(bytes: Bytes) -> Result<Question, DecodeError> {
        let mut input = Reader::new(bytes);
        let question = match input.u8()? {
            LOOK => {
                let prepares = input.bool()?;
                let count = input.count(8)?;
                let lost = (0..count).map(|_| Ok(NodeId(input.u64()?)));
                Question::Look { lost: lost.collect::<Result<_, _>>()?, prepares }
            }
            GO_ON => {
                let (token, count) = (input.u64()?, input.count(8 + 16 + 16 + 4 + 24)?);
                let orders = (0..count)
                    .map(|_| Ok((GroupId(input.u64()?), GoOnAlone::decode(&mut input)?)))
                    .collect::<Result<_, _>>()?;
                Question::GoOn { token, orders }
            }
            BEGIN => {
                let (token, count) = (input.u64()?, input.count(8 + 8 + 1)?);
                let notes = (0..count).map(|_| ReplicaNote::decode(&mut input));
                Question::Begin { token, notes: notes.collect::<Result<_, _>>()? }
            }
            WITHDRAW => Question::Withdraw { token: input.u64()? },
            _ => return Err(DecodeError("unknown question")),
        };
        input.finish()?;
        Ok(question)
    }
}

impl Look {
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
        buffer.freeze()
    }

    pub(super) fn decode(bytes: Bytes) -> Result<Look, DecodeError> {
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
        let survivors = survivors.collect::<Result<_, _>>()?;
        input.finish()?;
        Ok(Look { token, nodes, stored, risen, connected, silent_ms, reports, survivors })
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
        let order = GoOnAlone {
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
        for question in [
            Question::Look { lost: [NodeId(1), NodeId(2)].into(), prepares: true },
            Question::GoOn { token: 7, orders: vec![(GroupId(4), order)] },
            Question::Begin { token: 7, notes: vec![birth] },
            Question::Withdraw { token: 7 },
        ] {
            let bytes = question.encode();
            assert!(is_question(&bytes));
            assert_eq!(Question::decode(bytes.clone()), Ok(question));
            for length in 0..bytes.len() {
                assert!(Question::decode(bytes.slice(..length)).is_err(), "cut at {length}");
            }
        }
    }
}
