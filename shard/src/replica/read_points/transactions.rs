//! Unfinished transactions in a read point, which are resolved instead of awaited.
//!
//! A transaction with a lock in a pin has committed rows for it exactly if its anchor owes them at the same moment: the
//! anchor forgets them only after all shards have applied their release. A lock in the anchor's own shard is never of a
//! committed transaction, because the commit releases it, and neither locks nor owed rows move between shards.
//!
//! What is absent: the pages of collections, which read points do not serve.

use crate::command::{Entry, Expiry, NewRow, versioned_rows};
use crate::machine::Machine;
use crate::replica::read_clock::ReadClock;
use crate::request::{ForeignLocks, OwedRow};
use bytes::Bytes;
use flotilla_storage::{KeyRange, pages};
use std::collections::{BTreeMap, BTreeSet};

/// The most bytes of rows that an anchor returns. The router keeps them for as long as the read point lasts.
const OWED_BYTES_MAX: usize = 4 << 20;

/// The locks in `range` whose anchors lie in other shards.
pub(super) fn foreign_locks(machine: &Machine, range: &KeyRange) -> Vec<ForeignLocks> {
    let locks = machine.transactions().locks();
    let mut found = Vec::new();
    for ((id, keys, ranges), transaction) in locks.held().zip(locks.transactions()) {
        let anchor = &transaction.anchor;
        if machine.descriptor().range.contains(anchor) {
            continue;
        }
        let keys = keys.iter().filter(|key| !pages::is_name(key) && range.contains(key));
        let keys: Vec<Bytes> = keys.cloned().map(pages::into_unaliased).collect();
        let ranges: Vec<KeyRange> = ranges.iter().filter_map(|it| it.clip(range)).collect();
        if !keys.is_empty() || !ranges.is_empty() {
            let anchor = anchor.slice_ref(pages::position(anchor));
            found.push(ForeignLocks { id, anchor, keys, ranges });
        }
    }
    found
}

/// The rows that this shard owes to `locks`, with the versions under which they will be stored. `None` if the read point
/// must wait for their release: they are too large, or one may have expired, which only its own shard can decide.
pub(super) fn owed_rows(
    machine: &Machine,
    locks: &[ForeignLocks],
    clock: ReadClock,
) -> Option<Vec<OwedRow>> {
    let clock_ms = clock.clock_ms.unwrap_or(clock.revealed_ms);
    // The expiry times of owed rows are still those of the clients' clocks.
    let now_ms = clock_ms.saturating_add_signed(-clock.shift_ms);
    let (mut rows, mut bytes) = (Vec::new(), 0);
    for held in locks {
        let Some(decision) = machine.transactions().owed(held.id, clock_ms) else { continue };
        let keys = BTreeSet::from_iter(&held.keys);
        // Of a key that a group commit writes several times, the last row counts.
        let mut owed = BTreeMap::new();
        owed.extend(versioned_rows(decision.version, &decision.rows).map(|it| (&it.1.key, it)));
        for (version, row) in owed.into_values().filter(|(_, row)| !pages::is_name(&row.key)) {
            let NewRow { key, value, expiry, kind } = row.clone();
            let key = pages::into_unaliased(key);
            // A row without a lock was released already, and may have been overwritten since.
            if !keys.contains(&key) && !held.ranges.iter().any(|range| range.encloses(&key)) {
                continue;
            }
            let expires_at_ms = match expiry {
                Expiry::Keep | Expiry::Never => None,
                Expiry::At(at_ms) => Some(at_ms),
                Expiry::After(after_ms) => Some(now_ms.saturating_add(after_ms)),
            };
            let left_ms = expires_at_ms.map(|at_ms| at_ms.saturating_sub(now_ms));
            bytes += key.len() + value.as_ref().map_or(0, Bytes::len);
            if bytes > OWED_BYTES_MAX || left_ms == Some(0) {
                return None;
            }
            let entry = value.map(|value| Entry { value, version, expires_at_ms, left_ms, kind });
            rows.push((key, entry));
        }
    }
    Some(rows)
}
