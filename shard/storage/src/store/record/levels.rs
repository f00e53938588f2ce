//! The LSM levels of a large shard: sets of extents, where newer levels hide older ones.
//!
//! The cost of rewriting a table is proportional to its size, however few of its rows change. So a
//! checkpoint of a large shard writes only what has changed, as a new *level*. Within a level the
//! clips of the extents do not overlap. A lookup searches the newest level first; a deleted key has
//! a tombstone there, which hides the older row. The oldest level is the *base*: it has no
//! tombstones. Levels are merged later, in small steps.
//!
//! What is absent: when and how to merge levels (`store::merge`), and their encoding (`record`).

use std::ops::Range;

use flotilla_mutation::all::{Mutation, planted};

use super::{Extent, ShardState};
use crate::range::KeyRange;
use crate::store::table::totals::Totals;

impl ShardState {
    /// True if the shard has levels. Otherwise its totals are those of the record, and rows that it
    /// does not share may be changed in place.
    pub(crate) fn has_levels(&self) -> bool {
        self.above.is_some()
    }

    /// The index range of each level in the list of extents: the newest level first, the base last.
    pub(crate) fn levels(&self) -> Vec<Range<usize>> {
        let mut start = 0;
        let mut levels = Vec::with_capacity(self.above.as_ref().map_or(1, |above| above.len() + 1));
        for extents in self.above.iter().flatten() {
            levels.push(start..start + extents);
            start += extents;
        }
        levels.push(start..self.extents.len());
        levels
    }

    /// The extents above the base.
    pub(crate) fn extents_above(&self) -> &[Extent] {
        &self.extents[..self.above.iter().flatten().sum()]
    }

    /// The extents of each level, the newest level first.
    pub(crate) fn to_levels(&self) -> Vec<Vec<Extent>> {
        let mut levels: Vec<Vec<Extent>> =
            self.levels().into_iter().map(|level| self.extents[level].to_vec()).collect();
        if let (false, [extent]) = (self.has_levels(), &mut levels[0][..]) {
            extent.totals = Some(self.totals());
        }
        levels
    }

    /// Returns this record with its extents replaced by `levels`. The totals are not updated, so
    /// the result is for reading only.
    pub(crate) fn with_extents(mut self, levels: &[Vec<Extent>]) -> ShardState {
        let above = &levels[..levels.len() - 1];
        self.above = Some(above.iter().map(Vec::len).collect());
        self.extents = levels.concat();
        self
    }

    /// Replaces the extents. Levels without rows are left out, except for the base; a shard with a
    /// single extent in redb has no levels any more.
    pub(crate) fn set_levels(&mut self, mut levels: Vec<Vec<Extent>>) {
        let is_empty = |extent: &Extent| extent.totals.is_some_and(|totals| totals.rows == 0);
        levels.iter_mut().for_each(|level| level.retain(|extent| !is_empty(extent)));
        let base = levels.pop().expect("there is a base");
        levels.retain(|level| !level.is_empty());
        let known = |extent: &Extent| extent.totals.unwrap_or_default();
        if levels.is_empty() {
            self.rows = base.iter().map(|extent| known(extent).rows).sum();
        }
        self.bytes = levels.iter().flatten().chain(&base).map(|extent| known(extent).bytes).sum();
        let own = match &base[..] {
            _ if !levels.is_empty() => None,
            [] => Some(Totals::default()),
            // Without levels the table would be changed in place, which a file cannot be.
            [extent] if !extent.table.is_file() || planted(Mutation::LoneFileLosesLevels) => {
                extent.totals
            }
            _ => None,
        };
        self.checksum = own.and_then(|totals| totals.checksum);
        self.above = own.is_none().then(|| levels.iter().map(Vec::len).collect());
        self.extents = levels.into_iter().flatten().chain(base).collect();
        if !self.has_levels() {
            self.now_ms = 0;
            self.extents.iter_mut().for_each(|extent| extent.totals = None);
        }
    }
}

/// The position of the extent of `level` that may have `key`: there is at most one.
pub(crate) fn position_of(extents: &[Extent], level: &Range<usize>, key: &[u8]) -> Option<usize> {
    let after = extents[level.clone()].partition_point(|extent| &extent.clip.start[..] <= key);
    let position = level.start + after.checked_sub(1)?;
    extents[position].clip.encloses(key).then_some(position)
}

/// The parts of `clip` before and after `region`.
pub(crate) fn around(clip: &KeyRange, region: &KeyRange) -> (Option<KeyRange>, Option<KeyRange>) {
    let before = KeyRange { start: Default::default(), end: Some(region.start.clone()) };
    let behind = region.end.clone().map(|start| KeyRange { start, end: None });
    (clip.clip(&before), behind.and_then(|behind| clip.clip(&behind)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::GroupId;
    use crate::store::table::TableId;
    use bytes::Bytes;

    fn extent(table: u64, start: &'static str, end: &'static str, rows: u64) -> Extent {
        let totals = Some(Totals { rows, bytes: rows * 10, checksum: Some(table) });
        Extent { totals, ..Extent::new(TableId(table), KeyRange::new(start, Some(end.into()))) }
    }

    #[test]
    fn levels_come_back_as_they_were_set() {
        let mut state = ShardState::empty(GroupId(1), Bytes::new());
        assert!(state.levels()[0].is_empty() && !state.has_levels());
        let levels = vec![
            vec![extent(3, "b", "c", 1)],
            vec![extent(2, "a", "d", 2)],
            vec![extent(1, "a", "g", 9), extent(4, "g", "z", 5)],
        ];
        state.set_levels(levels.clone());
        assert_eq!(state.to_levels(), levels);
        assert_eq!((state.levels(), state.bytes), (vec![0..1, 1..2, 2..4], 170));
        let find = |key: &[u8]| -> Vec<Option<usize>> {
            state.levels().iter().map(|level| position_of(&state.extents, level, key)).collect()
        };
        assert_eq!(find(b"b"), [Some(0), Some(1), Some(2)]);
        assert_eq!(find(b"g"), [None, None, Some(3)]);
        assert_eq!(find(b"z"), [None, None, None]);
    }

    #[test]
    fn a_single_extent_is_a_shard_without_levels() {
        let mut state = ShardState::empty(GroupId(1), Bytes::new());
        let whole = extent(1, "a", "g", 9);
        state.set_levels(vec![vec![extent(2, "a", "b", 0)], vec![whole.clone()]]);
        assert!(!state.has_levels() && state.extents[0].totals.is_none());
        assert_eq!((state.rows, state.bytes, state.checksum), (9, 90, Some(1)));
        assert_eq!(state.to_levels(), [[whole]]);
        let unknown = Extent::new(TableId(1), KeyRange::whole());
        state.set_levels(vec![vec![unknown]]);
        assert!(state.has_levels(), "a record without levels needs totals");
        state.set_levels(vec![vec![], vec![]]);
        assert_eq!(state, ShardState::empty(GroupId(1), Bytes::new()));
    }

    #[test]
    fn a_region_leaves_what_lies_around_it() {
        let range = |start: &'static str, end: Option<&'static str>| {
            KeyRange::new(start, end.map(Bytes::from))
        };
        let clip = range("c", Some("g"));
        let cases = [
            (range("a", None), None, None),
            (range("a", Some("e")), None, Some(range("e", Some("g")))),
            (range("e", None), Some(range("c", Some("e"))), None),
            (range("d", Some("e")), Some(range("c", Some("d"))), Some(range("e", Some("g")))),
            (range("a", Some("c")), None, Some(clip.clone())),
        ];
        for (region, before, behind) in cases {
            assert_eq!(around(&clip, &region), (before, behind), "{region:?}");
        }
    }
}
