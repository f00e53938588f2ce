//! Reads the store of a stopped node without its journal, so that a writer can assert what the
//! checkpoints contain.

use flotilla_shard::machine::ShardMeta;
use flotilla_shard::pages::{self, PageId};
use flotilla_shard::{GroupId, META_GROUP, Row};
use flotilla_storage::store::{PageOptions, ShardState, Store, StoreMetrics, StoreOptions, View};
use std::path::Path;
use tempfile::TempDir;

pub struct Stored {
    shards: Vec<StoredShard>,
    store: Store,
    _copy: TempDir,
}

/// A shard as of its last checkpoint.
pub struct StoredShard {
    pub state: ShardState,
    pub meta: ShardMeta,
    view: View,
}

impl Stored {
    /// Opens a copy of the store, since opening may write to it.
    pub fn of(directory: &Path) -> Stored {
        let copy = tempfile::tempdir().unwrap();
        crate::kit::copy_directory(&directory.join("store"), copy.path());
        let options = StoreOptions { must_exist: true, ..StoreOptions::default() };
        let (store, states) = Store::open(copy.path(), options, StoreMetrics::new()).unwrap();
        let shards = states.into_iter().map(|state| {
            let meta = ShardMeta::decode(state.meta.clone()).unwrap();
            let view = store.open_shard(&state, meta.descriptor.range.clone()).view();
            StoredShard { state, meta, view }
        });
        Stored { shards: shards.collect(), store, _copy: copy }
    }

    /// The shards for which the store has a gift.
    pub fn gifts(&self) -> Vec<GroupId> {
        self.store.gifts()
    }

    /// `None` if the group has had no checkpoint.
    pub fn group(&self, group: GroupId) -> Option<&StoredShard> {
        self.shards.iter().find(|shard| shard.state.group == group)
    }

    /// The shard that has `key`.
    pub fn shard_of(&self, key: &[u8]) -> &StoredShard {
        let mut shards = self.shards.iter().filter(|shard| shard.state.group != META_GROUP);
        shards.find(|shard| shard.meta.descriptor.range.contains(key)).unwrap()
    }

    pub fn row(&self, key: impl AsRef<[u8]>) -> Option<Row> {
        self.shard_of(key.as_ref()).row(key)
    }

    /// The pages of the collection at `key`; `None` if it has no head.
    pub fn pages(&self, key: impl AsRef<[u8]>) -> Option<Vec<Row>> {
        let number = pages::number_in(&self.row(&key)?);
        let all = self.shard_of(key.as_ref()).pages().into_iter();
        Some(all.filter(|(id, _)| Some(id.collection) == number).map(|(_, page)| page).collect())
    }
}

impl StoredShard {
    pub fn row(&self, key: impl AsRef<[u8]>) -> Option<Row> {
        self.view.get(key.as_ref()).unwrap()
    }

    /// All pages, whether their collections exist or not.
    pub fn pages(&self) -> Vec<(PageId, Row)> {
        let all = PageOptions { rows_max: 1 << 16, bytes_max: 1 << 30, ..PageOptions::default() };
        self.view.collection_pages((PageId::default(), true), all).unwrap()
    }
}
