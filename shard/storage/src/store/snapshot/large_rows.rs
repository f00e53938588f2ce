//! Finds the large rows that tombstones hide, from the filters and indexes of files alone. The results only feed estimates,
//! so read errors are ignored.

use bytes::Bytes;

use super::shard_rows::ShardRows;
use crate::store::record::levels::position_of;
use crate::store::table::bloom;
use crate::store::table::summary::LargeRow;

/// A search for ascending keys.
pub(crate) struct LargeRows {
    /// The index of the newest level that is searched.
    level: usize,
    /// No level has a large row between the last key and this one, so most tombstones cost one comparison. `None` is the end.
    small_until: Option<Bytes>,
}

impl LargeRows {
    pub(crate) fn from_level(level: usize) -> LargeRows {
        LargeRows { level, small_until: Some(Bytes::new()) }
    }

    /// The newest entry of `key`, if it seems to be a large row.
    pub(crate) fn find(&mut self, rows: &ShardRows, key: &[u8]) -> Option<LargeRow> {
        self.small_until.as_ref().filter(|bound| *bound <= key)?;
        let (levels, extents) = (&rows.levels()[self.level..], &rows.state.extents);
        let bounds = levels.iter().filter_map(|level| {
            let Some(position) = position_of(extents, level, key) else {
                let level = &extents[level.clone()];
                return Some(
                    level.get(level.partition_point(|it| it.clip.start <= key))?.clip.start.clone(),
                );
            };
            let in_file = rows.file(position).and_then(|file| file.small_until(key).ok()?);
            in_file.into_iter().chain(extents[position].clip.end.clone()).min()
        });
        self.small_until = bounds.min();
        self.small_until.as_ref().filter(|bound| *bound <= key)?;
        let hash = bloom::hash(key);
        levels.iter().find_map(|level| {
            let position = position_of(extents, level, key)?;
            match rows.file(position) {
                Some(file) => file.find_large(key, hash).unwrap_or(Some(None)),
                None => rows.may_have_at(position, hash).then_some(None),
            }
        })?
    }
}
