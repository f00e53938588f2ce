//! Watches: the changes of a key range as a stream, and the position from which another watch can
//! resume.
//!
//! What is absent: finding and keeping the changes (the router's `watch`, and the shards).

use crate::engine::Engine;
use crate::entry::{Entry, KeyValue, check_string};
use crate::error::Error;
use bytes::{Bytes, BytesMut};
use flotilla_router::route::watch::{WatchError, Watcher};
use flotilla_shard::{Happened, KeyRange, Reader, Seen, Writer};
use futures_core::Stream;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

/// The version of a position's encoding, stored as its first byte.
const POSITION_VERSION: u8 = 1;

/// A change of watched keys.
///
/// The expiry of a value is not reported as a change: its [`KeyValue::expires_at`] says when it
/// ends.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Change {
    /// The key was set to this value, or got a new expiry.
    Put(KeyValue),
    /// The key was deleted. A batch or a transaction may also report this for a key that was
    /// already absent.
    Delete(Bytes),
    /// All keys in this range are now absent.
    DeleteRange(KeyRange),
}

/// The position of a [`Watch`]: its key range, and which changes it has returned.
///
/// Each shard has its own version counter, so a position has one version per shard. It is valid for
/// any engine of the same cluster, also after shards have split, merged or moved. In another
/// cluster, such as one restored from a backup, the watch ends with `Error::FellBehind`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchPosition {
    pub(crate) cluster: u64,
    pub(crate) seen: Seen,
}

/// A stream of the changes of a key range. Each change is returned once, and those of one key in
/// order. Created by [`Engine::watch`].
///
/// It implements [`futures_core::Stream`]; programs without the `futures` crates can call [`Watch::next`].
#[must_use = "a watch returns nothing until it is polled"]
#[derive(Debug)]
pub struct Watch {
    watcher: Watcher,
    /// The id of the cluster to which the watcher's versions belong.
    cluster: u64,
    /// True if `cluster` is not the engine's cluster, in which the same versions stand for other
    /// changes.
    is_foreign: bool,
    /// The keyspace prefix, which is stripped from all returned keys.
    prefix: Bytes,
    /// The error with which the watch has ended.
    end: Option<Error>,
}

impl Watch {
    pub(crate) fn new(engine: &Engine, watcher: Watcher, cluster: u64) -> Watch {
        let is_foreign = cluster != engine.cluster_id();
        Watch { watcher, cluster, is_foreign, prefix: Bytes::new(), end: None }
    }

    /// Strips `prefix`, which all watched keys have, from the returned keys.
    pub(crate) fn below(self, prefix: Bytes) -> Watch {
        Watch { prefix, ..self }
    }

    /// Waits for the next change. Dropping the future loses none.
    ///
    /// # Errors
    ///
    /// * [`Error::FellBehind`] and [`Error::Shutdown`]: the next call returns `None`.
    /// * [`Error::WrongType`] for a change of a Redis collection, which has no plain value. The
    ///   next call continues.
    /// * Another [`Error`] if a shard was unreachable for the engine's request timeout. The next
    ///   call retries, and no change is missed.
    pub async fn next(&mut self) -> Option<Result<Change, Error>> {
        std::future::poll_fn(|context| Pin::new(&mut *self).poll_next(context)).await
    }

    /// The position after the last change that was returned.
    pub fn position(&self) -> WatchPosition {
        WatchPosition { cluster: self.cluster, seen: self.watcher.seen() }
    }

    pub(crate) fn end(&self) -> Option<&Error> {
        self.end.as_ref()
    }

    fn change_of(&self, happened: Happened) -> Result<Change, Error> {
        let cut = |key: Bytes| key.slice(self.prefix.len()..);
        let cut_key = |key| cut(flotilla_shard::pages::into_unaliased(key));
        Ok(match happened {
            Happened::Put(key, entry) => {
                check_string(&key, Some(&entry))?;
                Change::Put(KeyValue::of(cut_key(key), Entry::from(entry)))
            }
            Happened::Deleted(key) => Change::Delete(cut_key(key)),
            Happened::Cleared(KeyRange { start, end }) => {
                let end = end.filter(|end| end.starts_with(&self.prefix));
                Change::DeleteRange(KeyRange::new(cut(start), end.map(cut)))
            }
        })
    }
}

impl Stream for Watch {
    type Item = Result<Change, Error>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if self.end.is_some() {
            return Poll::Ready(None);
        }
        let next = match self.is_foreign {
            true => Err(WatchError::Behind),
            false => ready!(self.watcher.poll_next(context)),
        };
        let result = match next {
            Ok(change) => self.change_of(change.what),
            Err(WatchError::Behind) => Err(Error::FellBehind),
            Err(WatchError::Route(error)) => Err(error.into()),
        };
        if let Err(end @ (Error::FellBehind | Error::Shutdown)) = &result {
            self.end = Some(end.clone());
        }
        Poll::Ready(Some(result))
    }
}

impl WatchPosition {
    /// The watched keys.
    pub fn range(&self) -> &KeyRange {
        self.seen.range()
    }

    /// Encodes the position for storage. [`WatchPosition::from_bytes`] of this or any later release
    /// can read it.
    pub fn to_bytes(&self) -> Bytes {
        let mut bytes = BytesMut::from(&[POSITION_VERSION][..]);
        bytes.extend_from_slice(&self.cluster.to_le_bytes());
        self.seen.encode(&mut Writer::new(&mut bytes));
        let checksum = crc32c::crc32c(&bytes);
        bytes.extend_from_slice(&checksum.to_le_bytes());
        bytes.freeze()
    }

    /// Decodes a position from the output of [`WatchPosition::to_bytes`].
    ///
    /// # Errors
    ///
    /// [`Error::InvalidArgument`] if the bytes are not an encoded position.
    pub fn from_bytes(bytes: &[u8]) -> Result<WatchPosition, Error> {
        let read = || {
            let (body, checksum) = bytes.split_last_chunk()?;
            let is_sound = crc32c::crc32c(body) == u32::from_le_bytes(*checksum);
            let body = body.strip_prefix(&[POSITION_VERSION]).filter(|_| is_sound)?;
            let (cluster, seen) = body.split_first_chunk()?;
            let seen = Seen::decode(&mut Reader::new(Bytes::copy_from_slice(seen))).ok()?;
            Some(WatchPosition { cluster: u64::from_le_bytes(*cluster), seen })
        };
        let words =
            "these bytes are not a watch position: store those of `WatchPosition::to_bytes`";
        read().ok_or_else(|| Error::InvalidArgument(words.to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_testkit::golden::{self, Samples};

    #[test]
    fn a_position_keeps_its_bytes() {
        let mut seen = Seen::new(KeyRange::new("from", Some("to".into())), 9);
        seen.raise(&KeyRange::new("middle", None), 10);
        let position = WatchPosition { cluster: 0x0102_0304_0506_0708, seen };
        golden::check(env!("CARGO_MANIFEST_DIR"), "src/watch.golden.txt", |file| {
            let decode = |bytes: Vec<u8>| WatchPosition::from_bytes(&bytes);
            let samples = Samples::of([("two_parts", position)]);
            file.codec("position", samples, WatchPosition::to_bytes, decode);
        });
    }
}
