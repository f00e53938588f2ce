//! Hides keys from read-only users: keys often hold names, addresses or tokens.

use std::hash::{BuildHasher, RandomState};
use std::sync::LazyLock;

use crate::admin::access::guard::SeesKeys;

/// The random key of the digests. It is unknown outside this process, so a reader cannot test which
/// key has a given digest.
static SECRET: LazyLock<RandomState> = LazyLock::new(RandomState::new);

/// Returns `key` if the caller may see keys, and otherwise a digest that is stable until this node
/// restarts.
pub(super) fn shown(key: String, SeesKeys(sees): SeesKeys) -> String {
    if sees { key } else { format!("#{:08x}", SECRET.hash_one(key) as u32) }
}
