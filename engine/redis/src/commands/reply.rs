//! Replies from the result of one operation.

use crate::codec::Replies;
use crate::error::CommandError;
use crate::limit::Limit;
use flotilla_router::RouteError;
use flotilla_shard::{Answer, CommandFailure, Entry, Kind, WriteOutcome};

/// Converts the result of one operation into a reply. The functions are defined by the command's
/// family.
///
/// The functions return an error instead of writing it, so that the caller can count it.
#[derive(Clone, Copy, Debug)]
pub enum ReplyWriter {
    /// A read: the value, or null.
    Value,
    /// A read: a part of the value. Positions are inclusive; negative ones count from the end of
    /// the value.
    Part { start: i64, end: i64 },
    /// A read: a property of the row.
    Row(fn(Option<Entry>, &mut Replies<'_>) -> Result<(), CommandError>),
    /// A write. [`outcome`] has the errors that all writes share.
    Write(fn(WriteResult, &mut Replies<'_>) -> Result<(), CommandError>),
}

/// The result of a write.
pub type WriteResult = Result<WriteOutcome, RouteError>;

impl ReplyWriter {
    /// True if the reply may have any size.
    pub fn is_unbounded(self) -> bool {
        matches!(self, ReplyWriter::Value | ReplyWriter::Part { .. })
    }

    /// Writes the reply.
    ///
    /// # Errors
    ///
    /// The error that the caller must write instead of a reply.
    pub fn write(
        self,
        result: Result<Answer, RouteError>,
        replies: &mut Replies<'_>,
    ) -> Result<(), CommandError> {
        if let ReplyWriter::Write(write) = self {
            return match result {
                Ok(Answer::Written(outcome)) => write(Ok(outcome), replies),
                Ok(_) => Err(CommandError::unexpected_answer()),
                Err(error) => write(Err(error), replies),
            };
        }
        let answer = result.map_err(|error| CommandError::of_route(&error, false))?;
        let Answer::Value(row) = answer else { return Err(CommandError::unexpected_answer()) };
        match self {
            ReplyWriter::Value => optional(string(row)?, replies),
            ReplyWriter::Part { start, end } => {
                let value = string(row)?.map(|row| row.value).unwrap_or_default();
                replies.bulk(part_of(&value, start, end));
            }
            ReplyWriter::Row(write) => return write(row, replies),
            ReplyWriter::Write(_) => unreachable!("writes are handled above"),
        }
        Ok(())
    }
}

/// The outcome of a write that was executed.
///
/// # Errors
///
/// The reason why the write failed.
pub fn outcome(result: WriteResult) -> Result<WriteOutcome, CommandError> {
    match result {
        Ok(WriteOutcome::Failed(failure)) => Err(CommandError::of_failure(failure)),
        Ok(outcome) => Ok(outcome),
        Err(error) => Err(CommandError::of_route(&error, true)),
    }
}

/// The outcome of a transaction or a call.
///
/// # Errors
///
/// The reason why the transaction or call failed as a whole.
pub fn atomic_outcome(
    result: Result<Answer, RouteError>,
    is_write: bool,
) -> Result<WriteOutcome, CommandError> {
    match result {
        Ok(Answer::Written(WriteOutcome::Failed(CommandFailure::TooLarge))) => {
            Err(CommandError::from(Limit::Steps).ending("transaction"))
        }
        Ok(Answer::Written(WriteOutcome::Failed(failure))) => {
            Err(CommandError::of_failure(failure))
        }
        Ok(Answer::Written(outcome)) => Ok(outcome),
        Ok(_) => Err(CommandError::unexpected_answer()),
        Err(error) => Err(CommandError::of_route(&error, is_write)),
    }
}

/// The row, for a command that needs a string.
///
/// # Errors
///
/// `WRONGTYPE` if the row holds a collection.
pub fn string(row: Option<Entry>) -> Result<Option<Entry>, CommandError> {
    if row.as_ref().is_some_and(|row| row.kind != Kind::String) {
        Err(CommandError::WRONG_TYPE)
    } else {
        Ok(row)
    }
}

/// Writes the row's string value, or null if the row is absent or holds a collection.
pub fn optional(row: Option<Entry>, replies: &mut Replies<'_>) {
    match row.filter(|row| row.kind == Kind::String) {
        Some(row) => replies.bulk(&row.value),
        None => replies.null(),
    }
}

/// The number that results from a write.
pub fn number(result: WriteResult, replies: &mut Replies<'_>) -> Result<(), CommandError> {
    match outcome(result)? {
        WriteOutcome::Number(number) => replies.integer(number),
        WriteOutcome::Float(number) => replies.bulk(&number),
        WriteOutcome::Length(length) => replies.integer(length as i64),
        WriteOutcome::Deleted { count, .. } => replies.integer(count as i64),
        _ => return Err(CommandError::unexpected_answer()),
    }
    Ok(())
}

/// The bytes from `start` to `end`, both inclusive; negative positions count from the end.
fn part_of(value: &[u8], start: i64, end: i64) -> &[u8] {
    let length = value.len() as i64;
    if length == 0 || (start < 0 && end < 0 && start > end) {
        return &[];
    }
    let place = |at: i64| if at < 0 { at.saturating_add(length).max(0) } else { at };
    let (start, end) = (place(start), place(end).min(length - 1));
    if start > end { &[] } else { &value[start as usize..=end as usize] }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::Protocol;
    use crate::error::ErrorKind;
    use bytes::{Bytes, BytesMut};

    fn row(value: &'static [u8]) -> Option<Entry> {
        let value = Bytes::from_static(value);
        Some(Entry {
            value,
            version: 1,
            expires_at_ms: None,
            left_ms: None,
            kind: flotilla_shard::Kind::String,
        })
    }

    #[test]
    fn results_become_replies() {
        let part = ReplyWriter::Part { start: -2, end: -1 };
        let table: [(ReplyWriter, Answer, &[u8]); 6] = [
            (ReplyWriter::Value, Answer::Value(row(b"ab")), b"$2\r\nab\r\n"),
            (ReplyWriter::Value, Answer::Value(None), b"$-1\r\n"),
            (part, Answer::Value(row(b"abc")), b"$2\r\nbc\r\n"),
            (part, Answer::Value(None), b"$0\r\n\r\n"),
            (ReplyWriter::Write(number), Answer::Written(WriteOutcome::Number(-3)), b":-3\r\n"),
            (ReplyWriter::Write(number), Answer::Written(WriteOutcome::Length(7)), b":7\r\n"),
        ];
        for (writer, answer, expected) in table {
            let mut out = BytesMut::new();
            writer.write(Ok(answer), &mut Replies::new(&mut out, Protocol::Resp2)).unwrap();
            assert_eq!(&out[..], expected, "{writer:?}");
        }
    }

    #[test]
    fn failures_and_unexpected_results_are_errors() {
        let mut out = BytesMut::new();
        let mut replies = Replies::new(&mut out, Protocol::Resp2);
        let overflow = Answer::Written(WriteOutcome::Failed(CommandFailure::Overflow));
        let error = ReplyWriter::Write(number).write(Ok(overflow), &mut replies).unwrap_err();
        assert_eq!(&*error.text, b"ERR increment or decrement would overflow");
        for (writer, answer) in [
            (ReplyWriter::Value, Answer::Count(1)),
            (ReplyWriter::Value, Answer::Written(WriteOutcome::Number(1))),
            (ReplyWriter::Write(number), Answer::Value(None)),
        ] {
            let error = writer.write(Ok(answer), &mut replies).unwrap_err();
            assert_eq!(error.kind, ErrorKind::Internal);
        }
        assert!(out.is_empty());
    }
}
