//! The keys at which reads have met damage in table files. Nothing of this is stored.

use std::collections::BTreeMap;

use bytes::Bytes;
use parking_lot::Mutex;

use crate::GroupId;
use crate::store::table::TableId;

/// The keys that are kept for one file of a shard. A further bad block is noted when it is met after these are gone.
const KEYS_MAX: usize = 64;

/// For each shard and file, keys that lie in bad blocks.
#[derive(Default)]
pub(crate) struct FailedReads(Mutex<BTreeMap<(GroupId, TableId), Vec<Bytes>>>);

impl FailedReads {
    pub(super) fn note(&self, group: GroupId, file: TableId, key: &[u8]) {
        let mut all = self.0.lock();
        let keys = all.entry((group, file)).or_default();
        if keys.len() < KEYS_MAX && !keys.iter().any(|known| known[..] == *key) {
            keys.push(Bytes::copy_from_slice(key));
        }
    }

    /// For each shard, one of its keys that `is_in_use`.
    pub(crate) fn in_use(
        &self,
        is_in_use: impl Fn(GroupId, TableId, &[u8]) -> bool,
    ) -> BTreeMap<GroupId, Bytes> {
        let all = self.0.lock();
        let found = all.iter().filter_map(|(&(group, file), keys)| {
            Some((group, keys.iter().find(|key| is_in_use(group, file, key))?.clone()))
        });
        found.collect()
    }

    /// Forgets the keys that are no longer in use, and returns the shards and files that have none left.
    pub(crate) fn forget_unused(
        &self,
        is_in_use: impl Fn(GroupId, TableId, &[u8]) -> bool,
    ) -> Vec<(GroupId, TableId)> {
        let mut mended = Vec::new();
        self.0.lock().retain(|&(group, file), keys| {
            keys.retain(|key| is_in_use(group, file, key));
            mended.extend(keys.is_empty().then_some((group, file)));
            !keys.is_empty()
        });
        mended
    }
}
