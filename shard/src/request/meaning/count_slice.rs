//! A slice of a count: as [`Operation::Count`], but it stops after half of the time until its deadline. From format 21 on.
//!
//! Request and answer travel as pages. The request has limits that no scan uses, and the answer has one row, whose version is
//! the number of keys.

use bytes::Bytes;
use flotilla_storage::KeyRange;

use crate::collection::Kind;
use crate::command::Entry;
use crate::request::{Answer, Operation};

/// The `bytes_max` that marks a page of no rows as a slice.
const MARK: u64 = u64::from_be_bytes(*b"counting");

#[doc(hidden)]
impl Operation {
    /// The first slice of a count of `range`.
    pub fn count_slice(range: KeyRange) -> Operation {
        Operation::Page { range, rows_max: 0, bytes_max: MARK, reverse: false, keys_only: true }
    }

    /// True for the result of [`Operation::count_slice`].
    pub fn is_count_slice(&self) -> bool {
        matches!(self, Operation::Page { rows_max: 0, bytes_max: MARK, .. })
    }
}

#[doc(hidden)]
impl Answer {
    /// The answer to a slice that has counted `keys`, and has left `rest`.
    pub fn counted(keys: u64, rest: Option<KeyRange>) -> Answer {
        let entry = Entry {
            value: Bytes::new(),
            version: keys,
            expires_at_ms: None,
            left_ms: None,
            kind: Kind::String,
        };
        Answer::Page { rows: vec![(Bytes::new(), entry)], rest }
    }

    /// The keys that a count or a slice has found, and the range that it has left.
    pub fn as_counted(&self) -> Option<(u64, Option<KeyRange>)> {
        match self {
            Answer::Count(keys) => Some((*keys, None)),
            Answer::Page { rows, rest } if rows.len() == 1 => {
                Some((rows[0].1.version, rest.clone()))
            }
            _ => None,
        }
    }
}
