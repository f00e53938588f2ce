//! Encoding support for peer messages beyond that of `flotilla_shard`: [`Codec`] for the router's
//! own types, and estimates of the length of lists and replies.

use super::handshake::Identity;
use crate::metadata::format_report::Report;
use crate::metadata::load_stats::{NodeStats, ShardStats};
use crate::metadata::node_list::{ListedNode, NodeList};
use crate::metadata::order::Order;
use crate::metadata::user_list::UserList;
use bytes::Bytes;
use flotilla_shard::{
    Answer, Codec, CutAnswer, DecodeError, Entry, HandoverAnswer, Reader, Refusal, WriteOutcome,
    Writer,
};

/// Implements [`Codec`] for types that have `encode` and `decode` functions. Each type is followed
/// by its minimum encoded length, and a function for its length beyond that.
macro_rules! fields {
    ($($field:ty: $bytes_min:expr, $payload_bytes:expr;)*) => {$(
        impl Codec for $field {
            const BYTES_MIN: usize = $bytes_min;

            fn encode(&self, out: &mut Writer<'_>) {
                <$field>::encode(self, out);
            }

            fn decode(input: &mut Reader) -> Result<$field, DecodeError> {
                <$field>::decode(input)
            }

            fn payload_len(&self) -> usize {
                let payload_bytes: fn(&$field) -> usize = $payload_bytes;
                payload_bytes(self)
            }
        }
    )*};
}

fields! {
    NodeList: NodeList::ENCODED_BYTES_MIN, |list| {
        let bytes = |listed: &ListedNode| 8 + 8 + 4 + listed.address.len() + 2;
        list.nodes.values().map(bytes).sum()
    };
    UserList: UserList::ENCODED_BYTES_MIN, UserList::text_bytes;
    NodeStats: NodeStats::ENCODED_BYTES_MIN, |node| node.zone.len() + 8 * node.away.len();
    ShardStats: ShardStats::ENCODED_BYTES, |_| 0;
    Order: Order::ENCODED_BYTES, |_| 0;
    Identity: 3 * 8, |_| 0;
}

impl Codec for Report {
    fn encode(&self, out: &mut Writer<'_>) {
        Report::encode(self, out);
    }

    /// Ignores trailing bytes, which a later release may add.
    fn decode(input: &mut Reader) -> Result<Report, DecodeError> {
        let report = Report::decode(input)?;
        input.take_rest();
        Ok(report)
    }
}

/// Approximate length of an encoded list, including the fixed part of each item.
pub(super) fn list_bytes<T: Codec>(items: &[T]) -> usize {
    items.iter().map(|item| T::BYTES_MIN + item.payload_len()).sum()
}

fn entry_bytes(entry: &Option<Entry>, value_bytes: impl Fn(&Bytes) -> usize) -> usize {
    entry.as_ref().map_or(0, |entry| value_bytes(&entry.value)) + 16
}

/// Approximate length of an encoded result. `value_bytes` gives the length to count for each value
/// of a read.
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
        Ok(Answer::Cut(CutAnswer::Moment(moment))) => {
            let keys = moment.locks.iter().map(|it| 32 + 4 * it.keys.len() + 9 * it.ranges.len());
            48 + moment.payload_len() + keys.sum::<usize>()
        }
        Ok(Answer::Cut(CutAnswer::Owed(rows))) => 16 + rows.payload_len() + rows.len() * 24,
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
        Ok(Answer::Handover(HandoverAnswer::Changed(Some(changed)))) => {
            let pages = changed.pages.iter().map(|(_, row)| row.value.len() + 32);
            64 + pages.sum::<usize>() + changed.unchanged.len() * 8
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
