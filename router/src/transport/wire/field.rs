//! The fields of messages. Every type that a message contains implements [`Field`].

use super::message::ForwardedRequest;
use crate::metadata::format_report::Report;
use crate::metadata::load_stats::{NodeStats as NodeFigures, ShardStats as ShardFigures};
use crate::metadata::node_list::{ListedNode, NodeList};
use crate::metadata::order::Order;
use crate::metadata::user_list::UserList;
use bytes::Bytes;
use flotilla_shard::request::{decode_result, encode_result};
use flotilla_shard::{
    Answer, Consistency, CutAnswer, DecodeError, Entry, Epoch, GroupId, HandoverAnswer,
    LaneHeartbeat, Operation, Origin, Placement, Reader, Refusal, ReplicaNews, ReplicaNote,
    ShardReport, SnapshotMessage, WriteOutcome, Writer,
};
use std::time::Duration;

/// A part of a message.
pub(super) trait Field: Sized {
    /// The least number of its bytes.
    const BYTES_MIN: usize = 1;

    /// Appends the field's bytes to `out`.
    fn encode(&self, out: &mut Writer<'_>);

    /// Reads the bytes that [`Field::encode`] wrote.
    fn decode(input: &mut Reader) -> Result<Self, DecodeError>;

    /// Approximate length of those bytes, as far as it varies.
    fn payload_bytes(&self) -> usize {
        0
    }
}

impl Field for u8 {
    fn encode(&self, out: &mut Writer<'_>) {
        out.u8(*self);
    }

    fn decode(input: &mut Reader) -> Result<u8, DecodeError> {
        input.u8()
    }
}

impl Field for bool {
    fn encode(&self, out: &mut Writer<'_>) {
        out.bool(*self);
    }

    fn decode(input: &mut Reader) -> Result<bool, DecodeError> {
        input.bool()
    }
}

impl Field for GroupId {
    const BYTES_MIN: usize = 8;

    fn encode(&self, out: &mut Writer<'_>) {
        out.u64(self.0);
    }

    fn decode(input: &mut Reader) -> Result<GroupId, DecodeError> {
        input.u64().map(GroupId)
    }
}

impl Field for u64 {
    fn encode(&self, out: &mut Writer<'_>) {
        out.u64(*self);
    }

    fn decode(input: &mut Reader) -> Result<u64, DecodeError> {
        input.u64()
    }
}

impl Field for Bytes {
    fn encode(&self, out: &mut Writer<'_>) {
        out.bytes(self);
    }

    fn decode(input: &mut Reader) -> Result<Bytes, DecodeError> {
        input.bytes()
    }

    fn payload_bytes(&self) -> usize {
        self.len()
    }
}

impl Field for String {
    fn encode(&self, out: &mut Writer<'_>) {
        out.bytes(self.as_bytes());
    }

    fn decode(input: &mut Reader) -> Result<String, DecodeError> {
        String::from_utf8(input.bytes()?.to_vec()).map_err(|_| DecodeError("an address is no text"))
    }

    fn payload_bytes(&self) -> usize {
        self.len()
    }
}

impl<T: Field> Field for Option<T> {
    fn encode(&self, out: &mut Writer<'_>) {
        out.bool(self.is_some());
        self.iter().for_each(|value| value.encode(out));
    }

    fn decode(input: &mut Reader) -> Result<Option<T>, DecodeError> {
        Ok(if input.bool()? { Some(T::decode(input)?) } else { None })
    }

    fn payload_bytes(&self) -> usize {
        self.as_ref().map_or(0, T::payload_bytes)
    }
}

impl<T: Field> Field for Vec<T> {
    fn encode(&self, out: &mut Writer<'_>) {
        out.u32(self.len() as u32);
        self.iter().for_each(|item| item.encode(out));
    }

    fn decode(input: &mut Reader) -> Result<Vec<T>, DecodeError> {
        let count = input.count(T::BYTES_MIN)?;
        (0..count).map(|_| T::decode(input)).collect()
    }

    fn payload_bytes(&self) -> usize {
        self.iter().map(|item| T::BYTES_MIN + item.payload_bytes()).sum()
    }
}

/// Implements [`Field`] for types that have the functions `encode` and `decode`. Behind each: its least
/// length, and what it may have beyond that.
macro_rules! fields {
    ($($field:ty: $bytes_min:expr, $payload_bytes:expr;)*) => {$(
        impl Field for $field {
            const BYTES_MIN: usize = $bytes_min;

            fn encode(&self, out: &mut Writer<'_>) {
                <$field>::encode(self, out);
            }

            fn decode(input: &mut Reader) -> Result<$field, DecodeError> {
                <$field>::decode(input)
            }

            fn payload_bytes(&self) -> usize {
                let payload_bytes: fn(&$field) -> usize = $payload_bytes;
                payload_bytes(self)
            }
        }
    )*};
}

fields! {
    LaneHeartbeat: 1, LaneHeartbeat::payload_bytes;
    SnapshotMessage: 1, SnapshotMessage::payload_bytes;
    ReplicaNote: 1, |note| match &note.news {
        ReplicaNews::Birth { meta } => meta.len(),
        _ => 0,
    };
    NodeList: NodeList::ENCODED_BYTES_MIN, |list| {
        let bytes = |listed: &ListedNode| 8 + 8 + 4 + listed.address.len() + 2;
        list.nodes.values().map(bytes).sum()
    };
    UserList: UserList::ENCODED_BYTES_MIN, UserList::text_bytes;
    ShardReport: ShardReport::ENCODED_BYTES_MIN, |report| {
        let (range, members) = (&report.descriptor.range, &report.members);
        let lists =
            [&report.descriptor.replicas, &members.voters, &members.outgoing, &members.learners];
        let replicas: usize = lists.iter().map(|list| list.len()).sum();
        range.start.len() + range.end.as_ref().map_or(0, |end| 4 + end.len()) + 16 * replicas
    };
    NodeFigures: NodeFigures::ENCODED_BYTES_MIN, |node| node.zone.len() + 8 * node.away.len();
    ShardFigures: ShardFigures::ENCODED_BYTES, |_| 0;
    Order: Order::ENCODED_BYTES, |_| 0;
    Placement: Placement::ENCODED_BYTES_MIN, |placement| {
        8 * (placement.voters.len() + placement.learners.len())
    };
}

impl Field for Report {
    fn encode(&self, out: &mut Writer<'_>) {
        Report::encode(self, out);
    }

    /// Ignores the rest, which a later release may add.
    fn decode(input: &mut Reader) -> Result<Report, DecodeError> {
        let report = Report::decode(input)?;
        *input = Reader::new(Bytes::new());
        Ok(report)
    }
}

impl Field for ForwardedRequest {
    fn encode(&self, out: &mut Writer<'_>) {
        out.u64(self.group.0);
        out.u64(self.epoch.version);
        out.u64(self.epoch.conf_version);
        out.u64(milliseconds_up(self.timeout));
        out.u64(self.origin.session);
        out.u64(self.origin.session_born_ms);
        out.u64(self.origin.sequence);
        out.u64(self.origin.lowest_unacknowledged);
        encode_consistency(self.consistency, out);
        self.operation.encode(out);
    }

    fn decode(input: &mut Reader) -> Result<ForwardedRequest, DecodeError> {
        Ok(ForwardedRequest {
            group: GroupId(input.u64()?),
            epoch: Epoch { version: input.u64()?, conf_version: input.u64()? },
            timeout: Duration::from_millis(input.u64()?),
            origin: Origin {
                session: input.u64()?,
                session_born_ms: input.u64()?,
                sequence: input.u64()?,
                lowest_unacknowledged: input.u64()?,
            },
            consistency: decode_consistency(input)?,
            operation: Operation::decode(input)?,
        })
    }

    fn payload_bytes(&self) -> usize {
        usize::try_from(self.operation.payload_bytes()).unwrap_or(usize::MAX)
    }
}

impl Field for Result<Answer, Refusal> {
    fn encode(&self, out: &mut Writer<'_>) {
        encode_result(self, out);
    }

    fn decode(input: &mut Reader) -> Result<Self, DecodeError> {
        decode_result(input)
    }

    fn payload_bytes(&self) -> usize {
        result_bytes(self, Bytes::len)
    }
}

/// Rounds up, so that a request always has some time left. At most a year, so that the receiver can add it
/// to its clock.
fn milliseconds_up(timeout: Duration) -> u64 {
    const YEAR_MS: u128 = 365 * 24 * 3600 * 1000;
    timeout.as_nanos().div_ceil(1_000_000).min(YEAR_MS) as u64
}

fn encode_consistency(consistency: Consistency, out: &mut Writer<'_>) {
    match consistency {
        Consistency::Linearizable => out.u8(0),
        Consistency::Stale { max_lag } => {
            out.u8(1);
            // Rounded down, so that the receiver never allows more than requested.
            out.u64(u64::try_from(max_lag.as_millis()).unwrap_or(u64::MAX));
        }
        Consistency::Local => out.u8(2),
    }
}

fn decode_consistency(input: &mut Reader) -> Result<Consistency, DecodeError> {
    match input.u8()? {
        0 => Ok(Consistency::Linearizable),
        1 => Ok(Consistency::Stale { max_lag: Duration::from_millis(input.u64()?) }),
        2 => Ok(Consistency::Local),
        _ => Err(DecodeError("a request of an unknown consistency")),
    }
}

fn entry_bytes(entry: &Option<Entry>, value_bytes: impl Fn(&Bytes) -> usize) -> usize {
    entry.as_ref().map_or(0, |entry| value_bytes(&entry.value)) + 16
}

/// Approximate length of an encoded result. Values of reads count as `value_bytes` returns.
pub(super) fn result_bytes(
    result: &Result<Answer, Refusal>,
    value_bytes: impl Fn(&Bytes) -> usize + Copy,
) -> usize {
    match result {
        Ok(Answer::Written(WriteOutcome::Put { previous, .. })) => {
            entry_bytes(previous, Bytes::len)
        }
        Ok(Answer::Written(WriteOutcome::Swap { current, .. })) => entry_bytes(current, Bytes::len),
        Ok(Answer::Written(WriteOutcome::Called { reply: text }))
        | Ok(Answer::Written(WriteOutcome::Elsewhere { key: text })) => text.len(),
        Ok(Answer::Written(outcome @ WriteOutcome::Transaction(_))) => {
            48 + outcome.payload_bytes() as usize
        }
        Ok(Answer::Cut(CutAnswer::Chunk(chunk))) => value_bytes(&chunk.rows),
        Ok(Answer::Cut(CutAnswer::Record(record))) => record.len(),
        Ok(Answer::Restoring { restores, .. }) => {
            let keys = restores
                .current
                .as_ref()
                .map(|it| [Some(&it.range.start), it.range.end.as_ref(), it.last.as_ref()]);
            let keys = keys.into_iter().flatten().flatten();
            96 + keys.map(Bytes::len).sum::<usize>()
        }
        Ok(Answer::Handover(HandoverAnswer::Piece(Some(piece)))) => {
            piece.payload_bytes() + piece.rows.len() * 24
        }
        Ok(Answer::Handover(_)) => 512,
        Ok(Answer::Standing(_)) => 24,
        Ok(Answer::Changes(changes)) => {
            16 + changes.list().iter().map(|change| change.bytes()).sum::<usize>()
        }
        Ok(Answer::Written(_) | Answer::Count(_) | Answer::Cut(_) | Answer::HasKeys(_)) => 16,
        Ok(Answer::Value(entry)) => entry_bytes(entry, value_bytes),
        Ok(Answer::Values(entries) | Answer::Marked { values: entries, .. }) => {
            entries.iter().map(|entry| entry_bytes(entry, value_bytes)).sum()
        }
        Ok(Answer::Page { rows, .. }) => {
            rows.iter().map(|(key, entry)| key.len() + value_bytes(&entry.value) + 24).sum()
        }
        Err(Refusal::EpochMismatch { descriptors }) => descriptors.len() * 256,
        Err(Refusal::Storage(text) | Refusal::Corrupt(text)) => text.len(),
        Err(_) => 16,
    }
}
