//! Bad blocks of table files: which shards have some, and which keys must be deleted to cut one out.
//!
//! A block counts from the first read that fails in it, until no clip of its shard covers that key.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::Store;
use super::error::StoreError;
use super::snapshot::ReadSnapshot;
use super::table::TableId;
use crate::GroupId;
use crate::range::KeyRange;

impl Store {
    /// The shards in which reads have met a bad block, each with a key in such a block. Does not read the disk.
    #[doc(hidden)]
    pub fn bad_blocks(&self) -> BTreeMap<GroupId, Bytes> {
        self.redb()
            .files
            .folder
            .failed_reads
            .in_use(|group, file, key| covers(&self.redb().snapshot(), group, file, key))
    }

    /// The keys of the bad block at `key`, and of all that overlap it or follow it at once; `None` if there is none.
    /// A range delete with a bound inside a bad block could not be flushed.
    ///
    /// # Errors
    ///
    /// If the disk fails.
    #[doc(hidden)]
    pub fn lost_keys(&self, group: GroupId, key: Bytes) -> Result<Option<KeyRange>, StoreError> {
        let snapshot = self.redb().snapshot();
        let Some(rows) = snapshot.shard(group, self.metrics())? else { return Ok(None) };
        let mut lost = KeyRange::new(key.clone(), Some(key));
        loop {
            let known = lost.clone();
            for bound in [&known.start].into_iter().chain(&known.end) {
                for block in rows.bad_blocks_at(bound)? {
                    lost.start = lost.start.min(block.start);
                    lost.end = lost.end.zip(block.end).map(|(one, other)| one.max(other));
                }
            }
            if lost == known {
                return Ok(Some(lost).filter(|lost| !lost.is_empty()));
            }
        }
    }

    /// Forgets the bad blocks that were cut out or replaced, and returns their shards.
    pub(crate) fn forget_removed_blocks(&self) -> Vec<GroupId> {
        let (snapshot, folder) = (self.redb().snapshot(), &self.redb().files.folder);
        let mended = folder
            .failed_reads
            .forget_unused(|group, file, key| covers(&snapshot, group, file, key));
        mended.iter().for_each(|(_, file)| folder.forget_damage(*file));
        mended.into_iter().map(|(group, _)| group).collect()
    }
}

fn covers(snapshot: &ReadSnapshot, group: GroupId, file: TableId, key: &[u8]) -> bool {
    let mut extents = snapshot.state(group).into_iter().flat_map(|state| &state.extents);
    extents.any(|extent| extent.table == file && extent.clip.encloses(key))
}
