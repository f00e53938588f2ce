//! Bundles: log entries with several writes.
//!
//! A log entry costs every replica about as much as a small write: in Raft, in the journal and on
//! the network. So writes that wait together share one entry. A bundled write is otherwise a normal
//! command, with its own origin, version and outcome.
//!
//! Invariants:
//!
//! * No bundled write reads existing rows. So applying never pauses inside a bundle, and the
//!   applied index covers all of it.
//! * The writes of a bundle share timestamp and limits, and take effect in order.
//!
//! What is absent: which writes wait together (`replica::writes`).

use super::{BUNDLE, COMMAND_VERSION, Command, KIND_AT, Origin, Write, encode_header};
use crate::codec::{Codec, DecodeError, Reader, Writer};
use bytes::{Bytes, BytesMut};

/// The most writes in a bundle.
pub const BUNDLED_WRITES_MAX: usize = 1024;

/// The most bytes of keys and values in a bundle. Larger entries would save nothing.
pub const BUNDLED_BYTES_MAX: u64 = 64 << 10;

/// Minimum encoded size of a bundled write, without key and value: its origin and kind.
const WRITE_BYTES_MIN: usize = 33;

impl Write {
    /// True if the write may be part of a bundle.
    pub fn may_share_entry(&self) -> bool {
        matches!(self, Write::Put { .. } | Write::Batch { .. }) && !self.needs_previous()
    }
}

/// A bundle that is being encoded.
pub struct Bundle {
    buffer: BytesMut,
    count: u32,
}

impl Bundle {
    /// An empty bundle for writes of about `payload_bytes` together.
    pub fn new(stamp_ms: u64, value_bytes_max: u64, payload_bytes: usize) -> Bundle {
        let mut buffer = BytesMut::with_capacity(payload_bytes);
        let mut out = Writer::new(&mut buffer);
        encode_header(&Origin::default(), stamp_ms, value_bytes_max, &mut out);
        out.u8(BUNDLE);
        out.u32(0);
        Bundle { buffer, count: 0 }
    }

    /// Adds a write.
    pub fn push(&mut self, origin: &Origin, write: &Write) {
        debug_assert!(write.may_share_entry(), "{write:?} needs an entry of its own");
        let mut out = Writer::new(&mut self.buffer);
        origin.encode(&mut out);
        write.encode(&mut out);
        self.count += 1;
    }

    /// The bytes of the entry.
    pub fn finish(mut self) -> Bytes {
        let count_at = KIND_AT + 1;
        self.buffer[count_at..count_at + 4].copy_from_slice(&self.count.to_le_bytes());
        self.buffer.freeze()
    }
}

/// The commands in a log entry, in the order in which they are applied.
pub struct Commands {
    /// The input that is not decoded yet; `None` after the last command.
    unread: Option<Unread>,
}

enum Unread {
    /// An entry with a single command.
    Command(Bytes),
    Bundle {
        stamp_ms: u64,
        value_bytes_max: u64,
        left: usize,
        input: Reader,
    },
}

impl Commands {
    /// The commands in `payload`, which is not empty.
    ///
    /// # Errors
    ///
    /// [`DecodeError`] when the head of a bundle is invalid.
    pub fn of(payload: Bytes) -> Result<Commands, DecodeError> {
        let is_bundle =
            payload[0] == COMMAND_VERSION && payload.get(KIND_AT).is_some_and(|it| *it == BUNDLE);
        if !is_bundle {
            return Ok(Commands { unread: Some(Unread::Command(payload)) });
        }
        let mut input = Reader::new(payload);
        input.u8()?;
        Origin::decode(&mut input)?;
        let (stamp_ms, value_bytes_max) = (input.u64()?, input.u64()?);
        input.u8()?;
        let left = input.count(WRITE_BYTES_MIN)?;
        if left == 0 {
            return Err(DecodeError("a bundle without writes"));
        }
        Ok(Commands { unread: Some(Unread::Bundle { stamp_ms, value_bytes_max, left, input }) })
    }

    /// True if the entry is a bundle.
    pub fn is_bundle(&self) -> bool {
        matches!(self.unread, Some(Unread::Bundle { .. }))
    }
}

impl Iterator for Commands {
    type Item = Result<Command, DecodeError>;

    fn next(&mut self) -> Option<Self::Item> {
        match self.unread.take()? {
            Unread::Command(payload) => Some(Command::decode(payload)),
            Unread::Bundle { stamp_ms, value_bytes_max, left, mut input } => {
                let decoded = decode_one(stamp_ms, value_bytes_max, &mut input);
                if decoded.is_ok() && left > 1 {
                    self.unread =
                        Some(Unread::Bundle { stamp_ms, value_bytes_max, left: left - 1, input });
                } else if decoded.is_ok()
                    && let Err(error) = input.finish()
                {
                    return Some(Err(error));
                }
                Some(decoded)
            }
        }
    }
}

fn decode_one(
    stamp_ms: u64,
    value_bytes_max: u64,
    input: &mut Reader,
) -> Result<Command, DecodeError> {
    let origin = Origin::decode(input)?;
    let write = Write::decode(input)?;
    if !write.may_share_entry() {
        return Err(DecodeError("a write in a bundle needs an entry of its own"));
    }
    Ok(Command { origin, stamp_ms, value_bytes_max, change: super::Change::Write(write) })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{Change, Condition, Expiry};

    fn put(key: &'static str) -> Write {
        Write::Put {
            key: key.into(),
            value: "value".into(),
            condition: Condition::Always,
            return_previous: false,
            expiry: Expiry::Never,
        }
    }

    fn origin(sequence: u64) -> Origin {
        Origin { session: 7, session_born_ms: 8, sequence, lowest_unacknowledged: 1 }
    }

    fn bundle(keys: &[&'static str]) -> Bytes {
        let mut bundle = Bundle::new(5, 6, 0);
        for (at, key) in keys.iter().enumerate() {
            bundle.push(&origin(at as u64), &put(key));
        }
        bundle.finish()
    }

    fn decoded(payload: Bytes) -> Result<Vec<Command>, DecodeError> {
        Commands::of(payload)?.collect()
    }

    #[test]
    fn each_write_is_a_command_of_its_own() {
        let command = |sequence, key| Command {
            origin: origin(sequence),
            stamp_ms: 5,
            value_bytes_max: 6,
            change: Change::Write(put(key)),
        };
        assert_eq!(decoded(bundle(&["a", "b"])), Ok(vec![command(0, "a"), command(1, "b")]));
        assert_eq!(decoded(command(3, "c").encode()), Ok(vec![command(3, "c")]));
        assert!(Command::decode(bundle(&["a", "b"])).is_err(), "releases before it refuse it");
    }

    #[test]
    fn damaged_bundles_are_refused() {
        let whole = bundle(&["a", "b"]);
        for len in 1..whole.len() {
            assert!(decoded(whole.slice(..len)).is_err(), "cut to {len}");
        }
        assert!(decoded([&whole[..], b"x"].concat().into()).is_err());
        assert!(decoded(bundle(&[])).is_err());
        let mut reads = Bundle::new(5, 6, 0);
        reads.push(&origin(1), &put("a"));
        let mut out = Writer::new(&mut reads.buffer);
        origin(2).encode(&mut out);
        Write::Take { key: "a".into() }.encode(&mut out);
        reads.count += 1;
        assert!(decoded(reads.finish()).is_err(), "it needs the row before it");
    }
}
