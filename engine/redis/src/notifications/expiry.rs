//! Checks whether keys whose timers are due have really expired.
//!
//! Expiry is not a change that a watch reports: replicas drop expired rows silently. So the keys
//! are read, which makes the Raft log decide between expiry and a renewal in flight. A key has
//! expired if it is then absent and has no change that the feed has yet to receive.

use bytes::Bytes;
use flotilla_router::Router;
use flotilla_shard::{Answer, Changes, Entry, Happened, KeyRange, Operation, Seen};
use futures_util::future::join_all;
use std::collections::BTreeSet;
use std::time::Instant;

/// Maximum bytes of changes that are searched for the absent keys.
const CHANGES_BYTES_MAX: u32 = 1 << 20;

/// The state of a key whose expiry timer is due.
#[derive(Clone, Debug)]
pub enum KeyStatus {
    /// The key still exists, with this row.
    Present(Entry),
    Expired,
    /// The key is absent, and has a change that the feed will still receive.
    Changed,
    /// The key is absent, but the reason is not known yet.
    Absent,
    /// The key's shard did not answer.
    Unknown,
}

/// The status of each of `keys`, for a feed that has received the changes up to `seen`.
pub async fn statuses(
    router: &Router,
    mut keys: Vec<Bytes>,
    seen: &Seen,
    deadline: Instant,
) -> Vec<(Bytes, KeyStatus)> {
    keys.sort_unstable();
    let map = router.map();
    let shard_of = |key: &Bytes| map.lookup(key).map(|piece| &piece.range);
    let shards = keys.chunk_by(|key, next| shard_of(key) == shard_of(next));
    let asked: Vec<_> = shards.map(|keys| in_shard(router, keys, seen, deadline)).collect();
    let statuses = join_all(asked).await;
    keys.iter().cloned().zip(statuses.into_iter().flatten()).collect()
}

/// As `statuses`, for sorted keys of one shard.
async fn in_shard(
    router: &Router,
    keys: &[Bytes],
    seen: &Seen,
    deadline: Instant,
) -> Vec<KeyStatus> {
    let Ok(rows) = router.get_within(keys.to_vec(), u64::MAX, true, deadline).await else {
        return vec![KeyStatus::Unknown; keys.len()];
    };
    let changed = match rows.iter().any(Option::is_none) {
        true => changed(router, keys, seen, deadline).await,
        false => None,
    };
    let status = |(key, row)| match (row, &changed) {
        (Some(row), _) => KeyStatus::Present(row),
        (None, None) => KeyStatus::Absent,
        (None, Some(changed)) if changed.contains::<Bytes>(key) => KeyStatus::Changed,
        (None, Some(_)) => KeyStatus::Expired,
    };
    keys.iter().zip(rows).map(status).collect()
}

/// The `keys` that have changes after `seen`; `None` if that cannot be determined now.
async fn changed(
    router: &Router,
    keys: &[Bytes],
    seen: &Seen,
    deadline: Instant,
) -> Option<BTreeSet<Bytes>> {
    let range = KeyRange::new(keys.first()?.clone(), Some(KeyRange::successor(keys.last()?)));
    let seen = Box::new(seen.clip(&range));
    let read = Operation::Changes { seen, bytes_max: CHANGES_BYTES_MAX, wait_ms: 0 };
    let Ok(Answer::Changes(Changes::Next { changes, through: Some(_) })) =
        router.start(read, deadline).await
    else {
        return None;
    };
    let mut changed = BTreeSet::new();
    for change in changes {
        match change.what {
            Happened::Put(key, _) | Happened::Deleted(key) => changed.extend([key]),
            Happened::Cleared(range) => {
                changed.extend(keys.iter().filter(|key| range.contains(key)).cloned());
            }
        }
    }
    Some(changed)
}
