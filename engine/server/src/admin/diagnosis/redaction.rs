//! Hides keys from users who may only watch: keys often hold names, addresses or tokens.

use std::hash::{BuildHasher, RandomState};
use std::sync::LazyLock;

use crate::admin::access::guard::SeesKeys;

/// Unknown outside this process, so that no reader can try which key has a digest.
static SECRET: LazyLock<RandomState> = LazyLock::new(RandomState::new);

/// `key`, or a digest by which it is recognized until this node restarts.
pub(super) fn shown(key: String, SeesKeys(sees): SeesKeys) -> String {
    if sees { key } else { format!("#{:08x}", SECRET.hash_one(key) as u32) }
}
