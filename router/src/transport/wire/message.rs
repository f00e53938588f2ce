//! Messages between nodes, and their encoding within a frame.
//!
//! [`PeerMessage`] defines the messages, the table below it their bytes, and
//! `router/src/inbound.rs` what the receiver does with them.
//!
//! Keys, values and log entries of a decoded message are slices of its frame. Copy them to keep them for
//! long, since a slice keeps the whole frame in memory.

use super::field::{list_bytes, result_bytes};
use crate::metadata::format_report::Report;
use crate::metadata::load_stats::{NodeStats, ShardStats};
use crate::metadata::node_list::NodeList;
use crate::metadata::order::Order;
use crate::metadata::user_list::UserList;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use flotilla_shard::request::{BackupStep, Purpose};
use flotilla_shard::{
    Answer, Codec, Consistency, DecodeError, Epoch, FORMAT_10, FORMAT_19, FORMAT_20, FORMAT_OLDEST,
    FORMAT_WITH_USERS, Format, GroupId, GroupMessage, HandoverQuery, LaneHeartbeat, NodeId,
    Operation, Origin, OutboundMessage, Placement, Reader, Refusal, ReplicaNote, ShardReport,
    SnapshotMessage, Write, Writer, codec, is_counted,
};
use std::time::Duration;

/// The message kind of a fragment of another message. It is not in the table of [`kinds`].
pub(crate) const FRAGMENT: u8 = 5;

/// A pseudo group id that keeps RPC requests in order, like the messages of one group. No shard has
/// this id.
const QUESTIONS: GroupId = GroupId(u64::MAX);

/// The bytes that every message has: length and kind.
pub(crate) const MESSAGE_BYTES_MIN: usize = 4 + 1;

/// Memory that the outbox charges per message in addition to its content. Generous, so that many tiny
/// messages count too.
const OVERHEAD_BYTES: usize =
    if size_of::<PeerMessage>() > 96 { size_of::<PeerMessage>() } else { 96 };

/// The connection on which a message is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Class {
    /// Small messages on which elections depend.
    Liveness,
    /// Messages on which requests wait.
    Data,
    /// Snapshots: large amounts of data that may take long.
    Bulk,
}

impl Class {
    /// Number of classes.
    pub const COUNT: usize = 3;

    /// All classes in a fixed order.
    pub const ALL: [Class; Class::COUNT] = [Class::Liveness, Class::Data, Class::Bulk];

    /// The name of the class in metrics and logs.
    pub fn name(self) -> &'static str {
        match self {
            Class::Liveness => "liveness",
            Class::Data => "data",
            Class::Bulk => "bulk",
        }
    }
}

/// A request that is forwarded to the presumed leader of its group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ForwardedRequest {
    /// The group that holds the keys, according to the sender's map.
    pub group: GroupId,
    /// The epoch of the group's descriptor in that map.
    pub epoch: Epoch,
    /// The operation.
    pub operation: Operation,
    /// The required consistency of a read.
    pub consistency: Consistency,
    /// The request id (session and sequence number) of a write. Ignored for reads.
    pub origin: Origin,
    /// Time until the caller's deadline. Sent in whole milliseconds, rounded up.
    pub timeout: Duration,
}

codec! {
    struct ForwardedRequest {
        group, epoch, timeout via milliseconds_up, origin, consistency, operation,
    }
}

/// A timeout in milliseconds. Rounded up, so that a request always has some time left. At most a year, so that the
/// receiver can add it to its clock.
mod milliseconds_up {
    use flotilla_shard::{DecodeError, Reader, Writer};
    use std::time::Duration;

    const YEAR_MS: u128 = 365 * 24 * 3600 * 1000;

    pub(super) fn encode(timeout: &Duration, out: &mut Writer<'_>) {
        out.u64(timeout.as_nanos().div_ceil(1_000_000).min(YEAR_MS) as u64);
    }

    pub(super) fn decode(input: &mut Reader) -> Result<Duration, DecodeError> {
        input.u64().map(Duration::from_millis)
    }
}

/// A message between two nodes.
#[derive(Clone, Debug, PartialEq)]
pub enum PeerMessage {
    /// A Raft message from one replica of a group to another. May be lost: Raft resends it.
    Raft(GroupMessage),
    /// A heartbeat from one lane to all lanes of the other node. May be lost: it is resent.
    LaneHeartbeat(LaneHeartbeat),
    /// The sender's state in the agreement on the data format. May be lost: it is repeated.
    Formats(Report),
    /// A forwarded request.
    Request {
        /// Id of the request, chosen by the sender.
        id: u64,
        /// The request.
        body: ForwardedRequest,
    },
    /// The response to a forwarded request.
    Reply {
        /// The id of the request.
        id: u64,
        /// The result.
        result: Result<Answer, Refusal>,
    },
    /// Requests the key behind a scan cursor that the receiver issued. May be lost: it is repeated.
    CursorLookup {
        /// The cursor.
        cursor: u64,
    },
    /// The response to [`PeerMessage::CursorLookup`]. May be lost.
    CursorPosition {
        /// The cursor.
        cursor: u64,
        /// The key at which the scan continues; `None`: the cursor is unknown or was dropped.
        next: Option<Bytes>,
    },
    /// An RPC request from a service of one node to the same service of another. May be lost.
    Question {
        /// The id of the RPC, chosen by the sender.
        id: u64,
        /// The request's payload.
        question: Bytes,
    },
    /// The response to [`PeerMessage::Question`]. May be lost.
    Answer {
        /// The id of the RPC request.
        id: u64,
        /// The response's payload. Empty if the node has no handler for the request.
        answer: Bytes,
    },
    /// A message from one node's snapshot service to another's. May be lost: it is resent.
    Snapshot(SnapshotMessage),
    /// A note about the creation or removal of a replica. May be lost: it is resent.
    Note(ReplicaNote),
    /// The newest list of nodes that the sender knows. May be lost: it is repeated.
    Nodes(NodeList),
    /// Reports of shards that the sender leads. May be lost: they are resent.
    Shards(Vec<ShardReport>),
    /// Replica placements from the planner to the leader of these shards. May be lost: they are
    /// resent.
    Placements(Vec<Placement>),
    /// The sender's peer address, if it is not the listed one. May be lost: it is repeated.
    Address(String),
    /// The newest list of users that the sender knows. May be lost: it is repeated.
    Users(UserList),
    /// The load statistics that the sender has measured. May be lost: they are resent.
    Figures {
        /// The statistics of the sending node.
        node: NodeStats,
        /// The statistics of some shards that the sender leads.
        shards: Vec<ShardStats>,
    },
    /// Orders from the planner to the leader of these shards. May be lost: they are resent.
    Orders(Vec<Order>),
    /// Tells a client without data which groups the sender leads, after each change. Lost only with
    /// the connection.
    Leading {
        /// The format to which the cluster is upgraded.
        risen: Format,
        /// True if a format upgrade is imminent.
        is_rising: bool,
        /// All groups that the sender leads.
        groups: Vec<GroupId>,
    },
}

impl From<OutboundMessage> for PeerMessage {
    fn from(message: OutboundMessage) -> PeerMessage {
        match message {
            OutboundMessage::Raft(message) => PeerMessage::Raft(message),
            OutboundMessage::LaneHeartbeat(heartbeat) => PeerMessage::LaneHeartbeat(heartbeat),
            OutboundMessage::Reply { id, result } => PeerMessage::Reply { id, result },
            OutboundMessage::Snapshot(message) => PeerMessage::Snapshot(message),
            OutboundMessage::Note(note) => PeerMessage::Note(note),
        }
    }
}

/// A [`codec!`] table of the messages with one more column: the oldest format whose nodes can read
/// the message.
macro_rules! kinds {
    ($($tag:tt $since:ident => $name:ident $fields:tt $(size $size:tt)?,)+) => {
        codec! { enum PeerMessage { $($tag => $name $fields $(size $size)?,)+ } }

        impl PeerMessage {
            /// The oldest format whose nodes can read this kind of message.
            fn since(&self) -> Format {
                match self {
                    $(PeerMessage::$name { .. } => $since,)+
                }
            }
        }
    };
}

kinds! {
    [2] FORMAT_OLDEST => Request { id, body },
    [3] FORMAT_OLDEST => Reply { id, result } size(result_bytes(result, Bytes::len)),
    [4] FORMAT_OLDEST => Snapshot(message),
    [6] FORMAT_OLDEST => LaneHeartbeat(heartbeat),
    [8] FORMAT_10 => Formats(report),
    [10] FORMAT_10 => CursorLookup { cursor },
    [11] FORMAT_10 => CursorPosition { cursor, next },
    [12] FORMAT_10 => Note(note),
    [13] FORMAT_10 => Nodes(list),
    [14] FORMAT_10 => Shards(reports) size(list_bytes(reports)),
    [15] FORMAT_10 => Placements(placements) size(list_bytes(placements)),
    [16] FORMAT_10 => Address(address),
    [17] FORMAT_10 => Question { id, question },
    [18] FORMAT_10 => Answer { id, answer },
    [19] FORMAT_WITH_USERS => Users(list),
    [20] FORMAT_19 => Figures { node, shards } size(node.payload_len() + list_bytes(shards)),
    [21] FORMAT_19 => Orders(orders) size(list_bytes(orders)),
    [22] FORMAT_19 => Leading { risen, is_rising, groups } size(list_bytes(groups)),
    [] FORMAT_OLDEST => Raft(message via raft_message) size(message.message.encoded_len()),
}

impl PeerMessage {
    /// Downgrades the message for a release that reads formats up to `reads`, by removing the parts
    /// that it does not know. Returns false if the message cannot be sent at all. Older releases
    /// would treat an unknown kind as corruption.
    pub fn fit(&mut self, reads: Format) -> bool {
        if self.since() > reads.max(FORMAT_OLDEST) {
            return false;
        }
        match self {
            PeerMessage::Request { body, .. } => return fit_operation(&mut body.operation, reads),
            PeerMessage::Raft(message) if reads < FORMAT_10 => message.piggyback = None,
            PeerMessage::LaneHeartbeat(heartbeat) if reads < FORMAT_19 => {
                heartbeat.departures = None;
            }
            PeerMessage::Reply { result: Ok(answer), .. } if reads < FORMAT_10 => {
                answer.for_each_entry(&mut |entry| entry.left_ms = None);
            }
            _ => {}
        }
        true
    }

    /// The connection on which the message is sent.
    pub fn class(&self) -> Class {
        match self {
            PeerMessage::Raft(message) if message.message.is_urgent() => Class::Liveness,
            PeerMessage::LaneHeartbeat(_) | PeerMessage::Formats(_) => Class::Liveness,
            PeerMessage::Snapshot(_) => Class::Bulk,
            _ => Class::Data,
        }
    }

    /// The group whose messages must stay in order with this one.
    pub(crate) fn ordered_by(&self) -> Option<GroupId> {
        match self {
            PeerMessage::Raft(message) => Some(message.group),
            PeerMessage::Request { body, .. } => Some(body.group),
            PeerMessage::Question { .. } => Some(QUESTIONS),
            PeerMessage::Note(note) => Some(note.group),
            _ => None,
        }
    }

    /// Approximate memory cost of the message in an outbox. Large values of reads cost nothing here,
    /// because they are counted and bounded where they were read.
    pub fn cost_bytes(&self) -> usize {
        match self {
            PeerMessage::Reply { result, .. } => {
                result_bytes(result, |value| if is_counted(value) { 0 } else { value.len() })
                    .saturating_add(OVERHEAD_BYTES)
            }
            _ => self.wire_bytes(),
        }
    }

    /// Approximate length of the encoded message.
    pub fn wire_bytes(&self) -> usize {
        self.payload_len().saturating_add(OVERHEAD_BYTES)
    }

    /// True for a reply whose values alone are longer than `bytes_max`, so that it can be refused
    /// without encoding it. One request may have read many values.
    pub(crate) fn carries_more_than(&self, bytes_max: usize) -> bool {
        match self {
            PeerMessage::Reply { result, .. } => result_bytes(result, Bytes::len) > bytes_max,
            _ => false,
        }
    }

    /// Appends the message with its length.
    ///
    /// # Panics
    ///
    /// If the message has 4 GiB or more. Limits on requests keep all messages far below.
    pub(crate) fn encode(&self, buffer: &mut BytesMut) {
        let start = buffer.len();
        buffer.put_u32_le(0);
        Writer::new(buffer).put(self);
        let length = u32::try_from(buffer.len() - start - 4).expect("a message below 4 GiB");
        buffer[start..start + 4].copy_from_slice(&length.to_le_bytes());
    }

    /// Decodes one message from the front of `input`.
    pub(crate) fn decode(input: &mut Bytes) -> Result<PeerMessage, DecodeError> {
        if input.len() < MESSAGE_BYTES_MIN {
            return Err(DecodeError("a message ends early"));
        }
        let length = input.get_u32_le() as usize;
        if length == 0 || length > input.len() {
            return Err(DecodeError("a message reaches beyond its frame"));
        }
        let mut reader = Reader::new(input.split_to(length));
        let message = reader.take()?;
        reader.finish()?;
        Ok(message)
    }
}

/// Replaces an operation by an equivalent that a release reading formats up to `reads` knows.
/// Returns false if there is none.
fn fit_operation(operation: &mut Operation, reads: Format) -> bool {
    if reads < flotilla_shard::FORMAT_20 && !remove_aliases(operation, reads) {
        return false;
    }
    match operation.purpose() {
        Purpose::CountSlice { .. } => reads >= flotilla_shard::FORMAT_21,
        Purpose::ReadPoint { .. } | Purpose::LockedPage { reverse: true, .. } => reads >= FORMAT_20,
        Purpose::LockedPage { .. } | Purpose::Backup { step: BackupStep::Drain { .. }, .. } => {
            reads >= FORMAT_19
        }
        Purpose::Backup { .. } => reads >= FORMAT_10,
        Purpose::Plain => fit_plain_operation(operation, reads),
    }
}

fn fit_plain_operation(operation: &mut Operation, reads: Format) -> bool {
    match operation {
        Operation::Watch { keys } if reads < FORMAT_10 => {
            *operation = Operation::GetMany { keys: std::mem::take(keys) };
            true
        }
        Operation::GetWithin { keys, .. } if reads < FORMAT_19 => {
            *operation = Operation::GetMany { keys: std::mem::take(keys) };
            true
        }
        // Marks are not needed: no shard has locks while a node without transactions is a member.
        Operation::GetMarked { keys, bytes_max, keys_only } if reads < FORMAT_19 => {
            let (keys, bytes_max, keys_only) = (std::mem::take(keys), *bytes_max, *keys_only);
            *operation = Operation::GetWithin { keys, bytes_max, keys_only };
            fit_operation(operation, reads)
        }
        Operation::Handover(HandoverQuery::Summary { .. } | HandoverQuery::Halves) => {
            reads >= FORMAT_20
        }
        Operation::Changes { seen, .. } if seen.kind() != flotilla_shard::WatchKind::Values => {
            reads >= FORMAT_20
        }
        Operation::Handover(_) | Operation::Write(Write::Handover(_)) => reads >= FORMAT_19,
        Operation::Write(Write::Conditional { .. } | Write::Transaction { .. }) => {
            reads >= FORMAT_19
        }
        Operation::HasKeys { .. }
        | Operation::Restoring { .. }
        | Operation::Write(Write::Restore { .. } | Write::Call(_)) => reads >= FORMAT_10,
        _ => true,
    }
}

/// Replaces key aliases in a read by the keys as they are stored, for an older release. Returns
/// false if that release would mistake a key for the name of a collection page.
fn remove_aliases(operation: &mut Operation, reads: Format) -> bool {
    let keys = match operation {
        Operation::Get { key } => std::slice::from_mut(key),
        Operation::GetMany { keys }
        | Operation::GetWithin { keys, .. }
        | Operation::GetMarked { keys, .. }
        | Operation::Watch { keys } => keys,
        _ => return true,
    };
    if reads >= flotilla_shard::FORMAT_19 {
        return !keys.iter().any(|key| flotilla_shard::pages::is_alias(key));
    }
    for key in keys {
        *key = flotilla_shard::pages::into_unaliased(std::mem::take(key));
    }
    true
}

/// A Raft message with its addresses. Its kind says which optional fields it has, and it takes all remaining bytes.
mod raft_message {
    use flotilla_shard::{
        DecodeError, GroupMessage, LaneGenerations, Message, Piggyback, Reader, Writer,
    };

    const PLAIN: u8 = 1;
    const WITH_GENERATIONS: u8 = 7;
    /// Kind of a Raft message with a leader's piggybacked fields, followed by a `PLAIN` or
    /// `WITH_GENERATIONS` message. From format 10 on.
    const WITH_PIGGYBACK: u8 = 9;

    pub(super) fn encode(message: &GroupMessage, out: &mut Writer<'_>) {
        let GroupMessage { group, from, to, generations, piggyback, message } = message;
        if let Some(Piggyback { clock_ms, acknowledged }) = piggyback {
            out.u8(WITH_PIGGYBACK);
            out.put(clock_ms);
            out.put(acknowledged);
        }
        let names_generations = *generations != LaneGenerations::default();
        out.u8(if names_generations { WITH_GENERATIONS } else { PLAIN });
        out.put(group);
        out.put(from);
        out.put(to);
        if names_generations {
            out.put(generations);
        }
        message.encode(out.buffer());
    }

    pub(super) fn decode(input: &mut Reader) -> Result<GroupMessage, DecodeError> {
        let (piggyback, kind) = match input.u8()? {
            kind @ (PLAIN | WITH_GENERATIONS) => (None, kind),
            WITH_PIGGYBACK => {
                let piggyback = Piggyback { clock_ms: input.take()?, acknowledged: input.take()? };
                (Some(piggyback), input.u8()?)
            }
            _ => return Err(DecodeError("a message of an unknown kind")),
        };
        if kind != PLAIN && kind != WITH_GENERATIONS {
            return Err(DecodeError("only a Raft message has additional fields"));
        }
        let (group, from, to) = (input.take()?, input.take()?, input.take()?);
        let generations =
            if kind == WITH_GENERATIONS { input.take()? } else { LaneGenerations::default() };
        let message = Message::decode(input.take_rest())
            .map_err(|_| DecodeError("a Raft message is invalid"))?;
        Ok(GroupMessage { group, from, to, generations, piggyback, message })
    }
}

/// Formats the name of a node.
pub(crate) fn node_name(node: NodeId) -> String {
    format!("node {node}")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A driver asks for a summary in any format, and its shard's leader may just have changed.
    #[test]
    fn queries_of_format_20_are_not_sent_to_an_earlier_release() {
        for query in [HandoverQuery::Summary { checkpoints: false }, HandoverQuery::Halves] {
            let mut operation = Operation::Handover(query);
            assert!(!fit_operation(&mut operation, FORMAT_19));
            assert!(fit_operation(&mut operation, FORMAT_20));
        }
    }
}
