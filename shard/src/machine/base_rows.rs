//! The rows below an [overlay](super::overlay): one version of a shard, or those that a transaction has locked.

use super::locks::Locks;
use super::overlay::OverlayError;
use crate::command::{Claim, Entry};
use bytes::Bytes;
use flotilla_storage::KeyRange;
use flotilla_storage::store::{PinnedRows, Row, StoreError};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Rows without their values, and the start of the keys that are not among them, if there may be any.
type Listing = (Vec<(Bytes, Row)>, Option<Bytes>);

/// The rows that a transaction has locked and read, with expiry times converted to the clients'
/// clocks.
#[derive(Clone, Debug, Default)]
pub struct LockedRows {
    /// The locked rows by key; `None` if the key is absent.
    pub rows: BTreeMap<Bytes, Option<Entry>>,
    /// The locked ranges, each with all its keys.
    pub ranges: Vec<(KeyRange, BTreeSet<Bytes>)>,
    /// The version of the rows that the transaction writes.
    pub version: u64,
    /// The clock of the transaction's anchor shard, in milliseconds since the Unix epoch.
    pub now_ms: u64,
    /// Maximum size of a value.
    pub value_bytes_max: u64,
}

/// The keys and ranges that an overlay has read beyond its [`LockedRows`]. The overlay treated them
/// as absent, to discover more keys to lock, so its result must be discarded.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UnlockedReads {
    /// Single keys.
    pub keys: BTreeSet<Bytes>,
    /// Ranges whose keys were listed.
    pub ranges: Vec<KeyRange>,
}

/// The rows below an overlay.
pub(super) enum BaseRows {
    /// A shard's pinned rows, and its locks at that version.
    Pinned(Arc<PinnedRows>, Arc<Locks>),
    Locked(Arc<LockedRows>, RefCell<UnlockedReads>),
}

impl LockedRows {
    /// Converts a locked entry to a row. For its transaction the row stays present, even if it
    /// expires meanwhile.
    pub(super) fn row(&self, entry: &Entry) -> Row {
        let expires_at_ms = entry.expires_at_ms.map(|at_ms| at_ms.max(self.now_ms + 1));
        Row {
            version: entry.version,
            flags: entry.kind as u8,
            expires_at_ms,
            value: entry.value.clone(),
        }
    }
}

impl BaseRows {
    pub(super) fn get(&self, key: &Bytes) -> Result<Option<Row>, StoreError> {
        match self {
            BaseRows::Pinned(rows, _) => rows.get(key),
            BaseRows::Locked(locked, unlocked) => {
                let known = locked.rows.get(key);
                if known.is_none() {
                    unlocked.borrow_mut().keys.insert(key.clone());
                }
                Ok(known.and_then(Option::as_ref).map(|entry| locked.row(entry)))
            }
        }
    }

    /// Up to `count` rows from the start of `range`.
    pub(super) fn keys(&self, range: &KeyRange, count: usize) -> Result<Listing, StoreError> {
        let listing = |rows: Vec<(Bytes, Row)>, end: Option<Bytes>| {
            let next = rows.get(count - 1).map(|(last, _)| KeyRange::successor(last));
            Ok((rows, next.or(end)))
        };
        let (locked, unlocked) = match self {
            BaseRows::Pinned(rows, _) => return listing(rows.keys(range.clone(), count)?, None),
            BaseRows::Locked(locked, unlocked) => (locked, unlocked),
        };
        if range.is_empty() {
            return Ok((Vec::new(), None));
        }
        let Some((known, keys)) =
            locked.ranges.iter().find(|(known, _)| known.encloses(&range.start))
        else {
            let ranges = &mut unlocked.borrow_mut().ranges;
            if !ranges.contains(range) {
                ranges.push(range.clone());
            }
            return Ok((Vec::new(), None));
        };
        let row = Row { version: 0, flags: 0, expires_at_ms: None, value: Bytes::new() };
        let keys = keys.range::<[u8], _>(range.bounds()).take(count);
        let end = known.end.clone().filter(|_| !known.covers(range));
        listing(keys.map(|key| (key.clone(), row.clone())).collect(), end)
    }

    pub(super) fn check_readable(&self, claim: Claim<'_>) -> Result<(), OverlayError> {
        let BaseRows::Pinned(_, locks) = self else { return Ok(()) };
        locks.exclusive_holder(claim, |_| true).map(OverlayError::Locked).map_or(Ok(()), Err)
    }

    pub(super) fn check_writable(&self, key: &Bytes) -> Result<(), OverlayError> {
        let BaseRows::Pinned(_, locks) = self else { return Ok(()) };
        locks.holder(Claim::Key(key), |_| true).map(OverlayError::Locked).map_or(Ok(()), Err)
    }
}
