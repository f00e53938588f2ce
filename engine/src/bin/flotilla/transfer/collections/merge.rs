//! Builds the transaction that adds a part's absent elements to a hash, set or sorted set, and
//! interprets its reply.
//!
//! The transaction changes no existing element, so it is idempotent. Lists and streams are never
//! merged: a list element has no identity to recognize it by, and a stream accepts no entry below
//! its last id.

use std::collections::BTreeSet;

use flotilla_shard::collection::Kind;

use super::part::Part;
use crate::client::resp::{Reply, encode};
use crate::transfer::pipeline::Request;

/// The result of merging one part of a collection.
#[derive(Debug, PartialEq, Eq)]
pub enum MergeOutcome {
    /// `count` elements were absent, and were added.
    Added {
        count: u64,
        /// True if the key did not exist either.
        is_new: bool,
    },
    /// The key has another type, and is kept.
    OtherType,
    Refused(String),
}

/// True for the collection types whose elements have an identity: hashes, sets and sorted sets.
pub fn is_mergeable(kind: Kind) -> bool {
    matches!(kind, Kind::Hash | Kind::Set | Kind::SortedSet)
}

/// The transaction for a part that [can be merged](is_mergeable).
pub fn request(part: &Part) -> Request {
    let key = &part.key[..];
    let with = |words: &[&[u8]], strings: Vec<&Vec<u8>>| {
        encode(
            &words
                .iter()
                .copied()
                .chain(strings.into_iter().map(Vec::as_slice))
                .collect::<Vec<_>>(),
        )
    };
    let mut commands = vec![encode(&[b"MULTI"]), encode(&[b"TYPE", key])];
    let items = part.items.iter();
    match part.kind {
        _ if part.items.is_empty() => {}
        Kind::Hash => {
            commands.extend(items.map(|item| with(&[b"HSETNX", key], item.iter().collect())))
        }
        Kind::SortedSet => {
            commands.push(with(
                &[b"ZADD", key, b"NX"],
                items.flat_map(|item| item.iter().rev()).collect(),
            ));
        }
        _ => commands.push(with(&[b"SADD", key], items.flatten().collect())),
    }
    commands.push(encode(&[b"EXEC"]));
    Request { bytes: commands.concat(), commands: commands.len() }
}

/// Builds the transaction of a dry run, which only checks whether each element of `part` exists.
pub fn question(part: &Part) -> Request {
    let name: &[u8] = match part.kind {
        Kind::Hash => b"HEXISTS",
        Kind::SortedSet => b"ZSCORE",
        _ => b"SISMEMBER",
    };
    let elements: BTreeSet<&Vec<u8>> = part.items.iter().filter_map(|item| item.first()).collect();
    let mut commands = vec![encode(&[b"MULTI"]), encode(&[b"TYPE", &part.key])];
    commands.extend(elements.into_iter().map(|element| encode(&[name, &part.key, element])));
    commands.push(encode(&[b"EXEC"]));
    Request { bytes: commands.concat(), commands: commands.len() }
}

/// Converts the replies to a dry run's [`question`] into the replies that the real [`request`]
/// would get: 1 for each absent element.
pub fn as_if_merged(replies: Vec<Reply>) -> Vec<Reply> {
    let added = |reply| match reply {
        Reply::Integer(0) | Reply::Bulk(None) => Reply::Integer(1),
        Reply::Integer(_) | Reply::Bulk(_) => Reply::Integer(0),
        other => other,
    };
    replies.into_iter().map(added).collect()
}

/// Interprets the elements of the reply to `EXEC`; `None` if they do not match the transaction.
pub fn judge(kind: Kind, replies: &[Reply]) -> Option<MergeOutcome> {
    let [Reply::Simple(found), added @ ..] = replies else { return None };
    let is_new = found == b"none";
    if !is_new && found != kind.name().as_bytes() {
        return Some(MergeOutcome::OtherType);
    }
    let mut count = 0;
    for reply in added {
        match reply {
            Reply::Integer(added) => count += added.unsigned_abs(),
            Reply::Error(error) => {
                let reason = error.strip_prefix("ERR ").unwrap_or(error);
                return Some(MergeOutcome::Refused(reason.to_owned()));
            }
            _ => return None,
        }
    }
    Some(MergeOutcome::Added { count, is_new })
}
