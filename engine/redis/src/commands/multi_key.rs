//! Reads of many keys.
//!
//! Invariants:
//!
//! * The keys of one shard are read from one snapshot, by a single request. If their values are too
//!   large for one message between nodes, they are read in chunks, and any that change before all
//!   have arrived are read again.
//! * The total size of the values in a reply is bounded. A shard refuses to collect more.
//!
//! What is absent: a single snapshot over several shards. The router only ensures that no write is
//! seen partially.

use super::answer::CompoundAnswer;
use crate::backend::Backend;
use crate::clients::transaction::WatchedKey;
use crate::context::ServerContext;
use crate::error::CommandError;
use bytes::Bytes;
use flotilla_router::RouteError;
use flotilla_shard::{Entry, Guard};
use std::sync::Arc;
use std::time::Instant;

/// Number of keys in the first chunk of a read, while the size of the values is unknown.
const FIRST_PART_KEYS: usize = 128;

/// Maximum number of keys in one chunk of a read.
const PART_KEYS_MAX: usize = 4096;

/// `MGET`.
pub async fn read_many<B: Backend>(
    context: Arc<ServerContext<B>>,
    keys: Vec<Bytes>,
    deadline: Instant,
) -> Result<CompoundAnswer, CommandError> {
    let bytes_max = context.server.options.reply_bytes_max;
    let asked = context.backend.get_within(keys.clone(), bytes_max as u64, false, deadline);
    let values = match asked.await {
        Ok(values) => values,
        Err(RouteError::TooLarge { .. }) => read_in_chunks(&context, &keys, deadline).await?,
        Err(error) => return Err(CommandError::of_route(&error, false)),
    };
    check_size(&values, bytes_max)?;
    Ok(CompoundAnswer::Values(values))
}

/// `EXISTS`.
pub async fn count_existing<B: Backend>(
    context: Arc<ServerContext<B>>,
    keys: Vec<Bytes>,
    deadline: Instant,
) -> Result<CompoundAnswer, CommandError> {
    let asked = context.backend.get_within(keys.clone(), u64::MAX, true, deadline);
    let found = match asked.await {
        Ok(found) => found,
        // Leaders of earlier releases send the values too.
        Err(RouteError::TooLarge { .. }) => {
            let mut parts = ChunkReader::new(false);
            let mut found = Vec::with_capacity(keys.len());
            while found.len() < keys.len() {
                let bytes_max = context.server.options.reply_bytes_max;
                let part = parts.fetch(&context, &keys[found.len()..], bytes_max, deadline).await?;
                found.extend(part.into_iter().map(without_value));
            }
            found
        }
        Err(error) => return Err(CommandError::of_route(&error, false)),
    };
    let (asked, found) = (found.len(), found.iter().flatten().count());
    Ok(CompoundAnswer::Existing { found: found as u64, missing: (asked - found) as u64 })
}

fn without_value(entry: Option<Entry>) -> Option<Entry> {
    entry.map(|entry| Entry { value: Bytes::new(), ..entry })
}

/// `WATCH`: reads the versions of `keys`. Each is checked separately later, so they need not come
/// from one snapshot.
pub async fn watch<B: Backend>(
    context: Arc<ServerContext<B>>,
    keys: Vec<Bytes>,
    deadline: Instant,
) -> Result<CompoundAnswer, CommandError> {
    let bytes_max = context.server.options.reply_bytes_max;
    let mut watched = Vec::with_capacity(keys.len());
    // Nodes of earlier releases send the values too.
    let mut parts = ChunkReader::new(true);
    while watched.len() < keys.len() {
        let rest = &keys[watched.len()..];
        let found = parts.fetch(&context, rest, bytes_max, deadline).await?;
        watched.extend(rest.iter().zip(found).map(|(key, entry)| WatchedKey {
            key: key.clone(),
            version: entry.map_or(0, |entry| entry.version),
        }));
    }
    Ok(CompoundAnswer::Watched(watched))
}

/// Fails if the values exceed the limit on replies.
fn check_size(values: &[Option<Entry>], bytes_max: usize) -> Result<(), CommandError> {
    let bytes: usize = values.iter().flatten().map(|entry| entry.value.len()).sum();
    match bytes <= bytes_max {
        true => Ok(()),
        false => Err(CommandError::request(format!(
            "ERR the values exceed the limit of {bytes_max} bytes in one reply; ask for fewer"
        ))),
    }
}

/// Reads values that are too large for one message, in chunks. The result is still a snapshot as of
/// the final read of the versions, since no value has changed between its own read and that one.
async fn read_in_chunks<B: Backend>(
    context: &ServerContext<B>,
    keys: &[Bytes],
    deadline: Instant,
) -> Result<Vec<Option<Entry>>, CommandError> {
    let bytes_max = context.server.options.reply_bytes_max;
    let mut values: Vec<Option<Entry>> = vec![None; keys.len()];
    let mut missing: Vec<usize> = (0..keys.len()).collect();
    let mut parts = ChunkReader::new(false);
    while !missing.is_empty() {
        missing.iter().for_each(|at| values[*at] = None);
        let wanted: Vec<Bytes> = missing.iter().map(|at| keys[*at].clone()).collect();
        let mut read = 0;
        while read < wanted.len() {
            let found = parts.fetch(context, &wanted[read..], bytes_max, deadline).await?;
            for (at, value) in missing[read..].iter().zip(found) {
                values[*at] = value;
                read += 1;
            }
            check_size(&values, bytes_max)?;
        }
        let versions = match context.backend.watch(keys.to_vec(), deadline).await {
            Ok(versions) => versions,
            // A leader of an earlier release sends the values too.
            Err(RouteError::TooLarge { .. }) => return Ok(values),
            Err(error) => return Err(CommandError::of_route(&error, false)),
        };
        let has_changed = |at: &usize| version_of(&values[*at]) != version_of(&versions[*at]);
        missing = (0..keys.len()).filter(has_changed).collect();
    }
    Ok(values)
}

/// The version of a row, which may have been read for `WATCH`; `None` if the key is absent.
fn version_of(entry: &Option<Entry>) -> Option<u64> {
    let version = entry.as_ref()?.version;
    let is_absent = Guard { key: Bytes::new(), version }.absent_at().is_some();
    (!is_absent).then_some(version)
}

/// Reads keys in chunks, and sizes each chunk by the largest value seen so far.
struct ChunkReader {
    /// True if only the versions are needed, for `WATCH`.
    watches: bool,
    value_bytes_seen: Option<usize>,
    /// Maximum number of keys in a chunk. Lowered when a chunk exceeds the limit on messages
    /// between nodes.
    keys_max: usize,
}

impl ChunkReader {
    fn new(watches: bool) -> ChunkReader {
        ChunkReader { watches, value_bytes_seen: None, keys_max: PART_KEYS_MAX }
    }

    /// Reads the first chunk of `keys`: at least one key, if there are any.
    async fn fetch<B: Backend>(
        &mut self,
        context: &ServerContext<B>,
        keys: &[Bytes],
        bytes_max: usize,
        deadline: Instant,
    ) -> Result<Vec<Option<Entry>>, CommandError> {
        loop {
            let part = &keys[..self.keys(bytes_max).min(keys.len())];
            let asked = part.to_vec();
            let found = match self.watches {
                true => context.backend.watch(asked, deadline).await,
                false => context.backend.get_within(asked, bytes_max as u64, false, deadline).await,
            };
            match found {
                Ok(found) => {
                    self.learn(&found);
                    return Ok(found);
                }
                Err(RouteError::TooLarge { .. }) if part.len() > 1 => {
                    self.keys_max = part.len() / 2;
                }
                Err(error) => return Err(CommandError::of_route(&error, false)),
            }
        }
    }

    fn keys(&self, bytes_max: usize) -> usize {
        let wanted = match self.value_bytes_seen {
            None => FIRST_PART_KEYS,
            Some(bytes) => bytes_max / (bytes + 64),
        };
        wanted.clamp(1, self.keys_max)
    }

    fn learn(&mut self, found: &[Option<Entry>]) {
        let largest = found.iter().flatten().map(|entry| entry.value.len()).max();
        self.value_bytes_seen = self.value_bytes_seen.max(largest).or(Some(0));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_shrink_when_values_are_large() {
        let mut parts = ChunkReader::new(false);
        assert_eq!(parts.keys(1 << 20), FIRST_PART_KEYS);
        parts.learn(&[None]);
        assert_eq!(parts.keys(1 << 20), PART_KEYS_MAX);
        let value = Bytes::from(vec![0; 1 << 20]);
        parts.learn(&[
            None,
            Some(Entry {
                value,
                version: 1,
                expires_at_ms: None,
                left_ms: None,
                kind: flotilla_shard::Kind::String,
            }),
        ]);
        assert_eq!(parts.keys(10 << 20), 9);
        assert_eq!(parts.keys(0), 1);
    }
}
