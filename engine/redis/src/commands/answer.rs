//! Results of compound requests, and their replies.

use super::lcs::LcsAnswer;
use super::reply::{ReplyWriter, optional};
use crate::clients::transaction::WatchedKey;
use crate::codec::Replies;
use crate::error::CommandError;
use bytes::Bytes;
use flotilla_shard::{Answer, Entry, KeyRange};
use std::pin::Pin;

/// The future of a compound request's result.
pub type CompoundFuture =
    Pin<Box<dyn Future<Output = Result<CompoundAnswer, CommandError>> + Send>>;

/// The result of a [`Compound`](super::plan::Compound) request.
#[derive(Clone, Debug)]
pub enum CompoundAnswer {
    /// Values in the order of their keys.
    Values(Vec<Option<Entry>>),
    /// A count.
    Number(u64),
    /// The numbers of keys that exist and that do not. Only `found` is in the reply.
    Existing { found: u64, missing: u64 },
    /// A page of `SCAN`: keys, and the cursor for the next request; 0 at the end.
    ScannedKeys { cursor: u64, keys: Vec<Bytes> },
    /// A page of a range read: the rows, the start of the next page (`None` at the end), and the
    /// range of a shard that was skipped, if any.
    Rows { next: Option<Bytes>, rows: Vec<(Bytes, Entry)>, missing: Option<KeyRange> },
    /// A count of keys, and the ranges of the shards that were skipped.
    Counted { keys: u64, missing: Vec<KeyRange> },
    /// An array of keys.
    Keys(Vec<Bytes>),
    /// A key, or null.
    Key(Option<Bytes>),
    /// The longest common subsequence of two values.
    Lcs(LcsAnswer),
    /// Human-readable text.
    Text(String),
    /// `OK`.
    Done,
    /// A reply that is encoded already.
    Encoded(Bytes),
    /// The keys are watched from now on: `OK`.
    Watched(Vec<WatchedKey>),
    /// The results of a transaction's commands; `None` if a watched key had changed.
    Transaction(Option<Vec<StepAnswer>>),
}

/// The result of one command of a transaction.
#[derive(Clone, Debug)]
pub enum StepAnswer {
    Encoded(Bytes),
    Failed(CommandError),
    Single(ReplyWriter, Answer),
    Compound(CompoundAnswer),
}

impl CompoundAnswer {
    /// True for a transaction that had no effect: a watched key had changed, or its call was
    /// aborted.
    pub fn is_void(&self) -> bool {
        match self {
            CompoundAnswer::Transaction(answers) => answers.is_none(),
            CompoundAnswer::Encoded(reply) => {
                reply.starts_with(b"-") || matches!(&reply[..], b"*-1\r\n" | b"_\r\n")
            }
            _ => false,
        }
    }

    /// The numbers of keys that a read has found and has missed.
    pub fn looked_up(&self) -> (u64, u64) {
        match self {
            CompoundAnswer::Values(values) => {
                let found = values.iter().flatten().count();
                (found as u64, (values.len() - found) as u64)
            }
            CompoundAnswer::Existing { found, missing } => (*found, *missing),
            _ => (0, 0),
        }
    }

    /// Writes the reply.
    pub fn write(self, replies: &mut Replies<'_>) {
        match self {
            CompoundAnswer::Values(values) => {
                replies.array(values.len());
                for value in values {
                    optional(value, replies);
                }
            }
            CompoundAnswer::Number(number) | CompoundAnswer::Existing { found: number, .. } => {
                replies.integer(number as i64);
            }
            CompoundAnswer::ScannedKeys { cursor, keys } => {
                replies.array(2);
                replies.bulk(cursor.to_string().as_bytes());
                list(&keys, replies);
            }
            CompoundAnswer::Rows { next, rows, missing } => {
                replies.array(2 + usize::from(missing.is_some()));
                replies.bulk(next.as_deref().unwrap_or_default());
                replies.array(2 * rows.len());
                for (key, entry) in rows {
                    replies.bulk(&key);
                    optional(Some(entry), replies);
                }
                if let Some(KeyRange { start, end }) = missing {
                    list(&[start, end.unwrap_or_default()], replies);
                }
            }
            CompoundAnswer::Counted { keys, missing } => {
                replies.array(1 + missing.len());
                replies.integer(keys as i64);
                for KeyRange { start, end } in missing {
                    list(&[start, end.unwrap_or_default()], replies);
                }
            }
            CompoundAnswer::Keys(keys) => list(&keys, replies),
            CompoundAnswer::Key(Some(key)) => replies.bulk(&key),
            CompoundAnswer::Key(None) => replies.null(),
            CompoundAnswer::Lcs(answer) => answer.write(replies),
            CompoundAnswer::Text(text) => replies.text(&text),
            CompoundAnswer::Done | CompoundAnswer::Watched(_) => replies.ok(),
            CompoundAnswer::Encoded(bytes) => replies.encoded(&bytes),
            CompoundAnswer::Transaction(None) => replies.null_array(),
            CompoundAnswer::Transaction(Some(answers)) => {
                replies.array(answers.len());
                for answer in answers {
                    if let Err(error) = answer.write(replies) {
                        replies.error(&error.text);
                    }
                }
            }
        }
    }
}

impl StepAnswer {
    pub fn number(number: u64) -> StepAnswer {
        StepAnswer::Encoded(Bytes::from(format!(":{number}\r\n")))
    }

    /// Writes the reply of the command.
    ///
    /// # Errors
    ///
    /// The error that takes the place of the reply.
    pub fn write(self, replies: &mut Replies<'_>) -> Result<(), CommandError> {
        match self {
            StepAnswer::Encoded(bytes) => replies.encoded(&bytes),
            StepAnswer::Failed(error) => return Err(error),
            StepAnswer::Single(writer, answer) => return writer.write(Ok(answer), replies),
            StepAnswer::Compound(answer) => answer.write(replies),
        }
        Ok(())
    }
}

fn list(keys: &[Bytes], replies: &mut Replies<'_>) {
    replies.array(keys.len());
    for key in keys {
        replies.bulk(key);
    }
}
