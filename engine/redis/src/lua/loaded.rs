//! The scripts of `SCRIPT LOAD`: rows of the cluster's meta group, so that every node can find them.

use super::digest::hex;
use bytes::Bytes;
use flotilla_router::{RouteError, Router};
use flotilla_shard::{Answer, Condition, Expiry, KeyRange, Operation, Write};
use std::time::Instant;

/// The key prefix of the rows that hold loaded scripts.
const PREFIX: &str = "script/";

/// The first key after all rows of loaded scripts.
const END: &[u8] = b"script0";

/// Maximum number of loaded scripts. Without it, clients that embed values in their scripts instead
/// of passing them would fill the disk.
pub const SCRIPTS_MAX: u64 = 10_000;

/// Maximum length of a script for `SCRIPT LOAD`.
pub const SOURCE_BYTES_MAX: usize = 256 << 10;

fn row(digest: [u8; 20]) -> Bytes {
    Bytes::from(format!("{PREFIX}{}", hex(&digest)))
}

fn all() -> KeyRange {
    KeyRange { start: Bytes::from_static(PREFIX.as_bytes()), end: Some(Bytes::from_static(END)) }
}

/// The source of a loaded script; `None` if it is not loaded.
pub async fn find(
    router: Router,
    digest: [u8; 20],
    deadline: Instant,
) -> Result<Option<Bytes>, RouteError> {
    let asked = router.start_meta(Operation::Get { key: row(digest) }, deadline);
    Ok(match asked.await? {
        Answer::Value(Some(entry)) => Some(entry.value),
        _ => None,
    })
}

/// Stores a script in the meta group. Returns false if too many are loaded.
pub async fn keep(
    router: Router,
    digest: [u8; 20],
    source: Bytes,
    deadline: Instant,
) -> Result<bool, RouteError> {
    if find(router.clone(), digest, deadline).await?.is_some() {
        return Ok(true);
    }
    let counted = router.start_meta(Operation::Count { range: all() }, deadline).await?;
    if matches!(counted, Answer::Count(count) if count >= SCRIPTS_MAX) {
        return Ok(false);
    }
    let write = Write::Put {
        key: row(digest),
        value: source,
        condition: Condition::Always,
        return_previous: false,
        expiry: Expiry::Never,
    };
    router.start_meta(Operation::Write(write), deadline).await.map(|_| true)
}

/// Forgets all scripts.
pub async fn clear(router: Router, deadline: Instant) -> Result<(), RouteError> {
    let write = Write::DeleteRange { range: all() };
    router.start_meta(Operation::Write(write), deadline).await.map(drop)
}
