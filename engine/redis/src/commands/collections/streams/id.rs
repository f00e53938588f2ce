//! Stream entry ids, and their syntax in commands.

use crate::codec::Replies;
use crate::error::CommandError;
use std::fmt;

const INVALID: CommandError =
    CommandError::fixed("ERR Invalid stream ID specified as stream command argument");

/// The longest text that Redis reads as an id.
const TEXT_BYTES_MAX: usize = 127;

/// The id of an entry: a time in the upper half, and a sequence number in the lower.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Id(pub u128);

impl Id {
    /// `0-0`, which no entry has.
    pub const ZERO: Id = Id(0);
    pub const MAX: Id = Id(u128::MAX);

    pub fn new(ms: u64, sequence: u64) -> Id {
        Id(u128::from(ms) << 64 | u128::from(sequence))
    }

    pub fn ms(self) -> u64 {
        (self.0 >> 64) as u64
    }

    pub fn next(self) -> Option<Id> {
        self.0.checked_add(1).map(Id)
    }

    /// The stored form, which sorts as ids do.
    pub fn bytes(self) -> [u8; 16] {
        self.0.to_be_bytes()
    }

    /// Reads `ms-sequence`, or `ms` for `ms-0`.
    pub fn parse(text: &[u8]) -> Result<Id, CommandError> {
        Id::parse_with(text, 0)
    }

    /// As [`Id::parse`], and also `-` and `+` for the least and the greatest id.
    pub fn parse_or_extreme(text: &[u8]) -> Result<Id, CommandError> {
        Id::parse_border(text, 0)
    }

    /// Parses the first id of an interval. A leading `(` excludes the given id.
    pub fn parse_start(text: &[u8]) -> Result<Id, CommandError> {
        let Some(excluded) = text.strip_prefix(b"(") else { return Id::parse_border(text, 0) };
        let start = Id::parse(excluded)?.next();
        start.ok_or(CommandError::fixed("ERR invalid start ID for the interval"))
    }

    /// Parses the last id of an interval. A leading `(` excludes the given id.
    pub fn parse_end(text: &[u8]) -> Result<Id, CommandError> {
        let Some(excluded) = text.strip_prefix(b"(") else {
            return Id::parse_border(text, u64::MAX);
        };
        let end = Id::parse_with(excluded, u64::MAX)?.0.checked_sub(1).map(Id);
        end.ok_or(CommandError::fixed("ERR invalid end ID for the interval"))
    }

    fn parse_border(text: &[u8], missing_sequence: u64) -> Result<Id, CommandError> {
        match text {
            b"-" => Ok(Id::ZERO),
            b"+" => Ok(Id::MAX),
            _ => Id::parse_with(text, missing_sequence),
        }
    }

    fn parse_with(text: &[u8], missing_sequence: u64) -> Result<Id, CommandError> {
        let (ms, sequence) = split(text)?;
        Ok(Id::new(ms, sequence.map_or(Ok(missing_sequence), number)?))
    }

    /// Writes the id as a reply.
    pub fn write(self, replies: &mut Replies<'_>) {
        replies.bulk(self.to_string().as_bytes());
    }
}

impl fmt::Display for Id {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}-{}", self.ms(), self.0 as u64)
    }
}

/// The id that `XADD` asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NewId {
    /// `*`: both the time and the sequence number are generated.
    Any,
    /// `ms-*`: only the sequence number is generated.
    At(u64),
    Exactly(Id),
}

impl NewId {
    pub fn parse(text: &[u8]) -> Result<NewId, CommandError> {
        if text == b"*" {
            return Ok(NewId::Any);
        }
        match split(text)? {
            (ms, Some(b"*")) => Ok(NewId::At(ms)),
            _ => Id::parse(text).map(NewId::Exactly),
        }
    }

    /// The id of a new entry after `last`; `None` if the requested id is not greater than `last`.
    pub fn after(self, last: Id, now_ms: u64) -> Option<Id> {
        let next = last.next()?;
        match self {
            NewId::Any => Some(next.max(Id::new(now_ms, 0))),
            NewId::At(ms) => Some(next.max(Id::new(ms, 0))).filter(|id| id.ms() == ms),
            NewId::Exactly(id) => (id >= next).then_some(id),
        }
    }
}

/// The time of an id, and the text behind its dash.
fn split(text: &[u8]) -> Result<(u64, Option<&[u8]>), CommandError> {
    if text.len() > TEXT_BYTES_MAX {
        return Err(INVALID);
    }
    let mut parts = text.splitn(2, |byte| *byte == b'-');
    Ok((number(parts.next().unwrap_or_default())?, parts.next()))
}

/// Unlike in other numbers, Redis accepts spaces, a plus sign and zeros before the digits.
fn number(text: &[u8]) -> Result<u64, CommandError> {
    let text = std::str::from_utf8(text.trim_ascii_start()).map_err(|_| INVALID)?;
    text.parse().map_err(|_| INVALID)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_grow_although_the_clock_goes_back() {
        assert_eq!(NewId::Any.after(Id::new(7, 3), 9), Some(Id::new(9, 0)));
        assert_eq!(NewId::Any.after(Id::new(7, 3), 7), Some(Id::new(7, 4)));
        assert_eq!(NewId::Any.after(Id::new(7, 3), 2), Some(Id::new(7, 4)));
        assert_eq!(NewId::Any.after(Id::new(7, u64::MAX), 2), Some(Id::new(8, 0)));
        assert_eq!(NewId::At(7).after(Id::new(7, u64::MAX), 2), None);
        assert_eq!(NewId::Any.after(Id::MAX, 2), None);
    }
}
