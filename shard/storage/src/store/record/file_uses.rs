//! Which parts of each table file the records refer to. A commit updates this for the records that it changes, so its cost
//! does not depend on the other shards.

use std::collections::{BTreeMap, BTreeSet};

use super::sharing::TableUsers;
use super::{Extent, ShardState};
use crate::GroupId;
use crate::range::KeyRange;
use crate::store::table::TableId;
use crate::store::table::file::layout::Seal;

/// Sums over the table files that records refer to.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct FileSizes {
    pub(crate) files: u64,
    pub(crate) file_bytes: u64,
    /// All entries, before compression.
    pub(crate) row_bytes: u64,
    /// The entries within clips. Shared ones count once.
    pub(crate) live_bytes: u64,
}

/// The extents of all records in table files.
#[derive(Default)]
pub(crate) struct FileUses {
    files: BTreeMap<TableId, TableUsers>,
    /// All files, each after the percentage of its bytes that lie within clips.
    by_density: BTreeSet<(u64, TableId)>,
    sizes: FileSizes,
}

impl FileUses {
    pub(crate) fn add(&mut self, state: &ShardState) {
        for extent in &state.extents {
            self.change(extent, |users| users.add(state.group, extent.clone()));
        }
    }

    pub(crate) fn remove(&mut self, state: &ShardState) {
        for extent in &state.extents {
            self.change(extent, |users| users.remove(state.group));
        }
    }

    fn change(&mut self, extent: &Extent, change: impl FnOnce(&mut TableUsers)) {
        let Extent { table, seal: Some(seal), .. } = *extent else { return };
        let mut users = self.files.remove(&table).unwrap_or_default();
        if let Some(percent) = self.count(&users, seal, u64::wrapping_sub) {
            self.by_density.remove(&(percent, table));
        }
        change(&mut users);
        if let Some(percent) = self.count(&users, seal, u64::wrapping_add) {
            self.by_density.insert((percent, table));
            self.files.insert(table, users);
        }
    }

    /// Adds a file to the sums or subtracts it, and returns its density; `None` if it has no users.
    fn count(
        &mut self,
        users: &TableUsers,
        seal: Seal,
        operation: fn(u64, u64) -> u64,
    ) -> Option<u64> {
        users.groups().next()?;
        let (sizes, live_bytes) = (self.sizes, users.bytes());
        self.sizes = FileSizes {
            files: operation(sizes.files, 1),
            file_bytes: operation(sizes.file_bytes, seal.file_bytes),
            row_bytes: operation(sizes.row_bytes, seal.row_bytes),
            live_bytes: operation(sizes.live_bytes, live_bytes),
        };
        Some(100 * live_bytes / seal.row_bytes.max(1))
    }

    pub(crate) fn sizes(&self) -> FileSizes {
        self.sizes
    }

    /// True if a clip of another record overlaps `extent` of `group`.
    pub(crate) fn is_shared(&self, group: GroupId, extent: &Extent) -> bool {
        self.files.get(&extent.table).is_some_and(|users| users.overlap(group, &extent.clip))
    }

    /// True if a clip of any record overlaps `keys` in `file`.
    pub(crate) fn overlaps(&self, file: TableId, keys: &KeyRange) -> bool {
        // No record has this number, so none is left out.
        self.files.get(&file).is_some_and(|users| users.overlap(GroupId(u64::MAX), keys))
    }

    /// The files of which less than `percent` lies within clips, the emptiest first.
    pub(crate) fn sparse(&self, percent: u64) -> impl Iterator<Item = (TableId, &TableUsers)> {
        self.by_density
            .range(..(percent, TableId(0)))
            .map(|(_, table)| (*table, &self.files[table]))
    }
}
