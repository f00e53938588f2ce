//! Which records refer to which parts of each table.
//!
//! After a [gift](crate::store::gift) several records refer to the same tables, and their clips may
//! overlap. Each extent has the exact totals of its own clip.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use super::{Extent, ShardState};
use crate::GroupId;
use crate::range::KeyRange;
use crate::store::table::TableId;
use crate::store::table::totals::Totals;

/// The extents of all records, by table.
pub(crate) type Tables = BTreeMap<TableId, TableUsers>;

/// The extents that refer to one table, with their groups. They are ordered by their first keys,
/// and the wider one comes first if those are equal.
#[derive(Debug, Default)]
pub(crate) struct TableUsers(Vec<(GroupId, Extent)>);

/// Sorts the extents that `states` have in redb by table.
pub(crate) fn tables_of<'a>(states: impl Iterator<Item = &'a Arc<ShardState>>) -> Tables {
    let mut tables = Tables::new();
    for state in states {
        for extent in state.to_levels().into_iter().flatten().filter(|it| !it.table.is_file()) {
            tables.entry(extent.table).or_default().add(state.group, extent);
        }
    }
    tables
}

impl TableUsers {
    pub(super) fn add(&mut self, group: GroupId, extent: Extent) {
        let order = |Extent { clip, .. }: &Extent| {
            (clip.start.clone(), clip.end.is_some(), Reverse(clip.end.clone()))
        };
        let place = self.0.partition_point(|(_, other)| order(other) <= order(&extent));
        self.0.insert(place, (group, extent));
    }

    pub(super) fn remove(&mut self, group: GroupId) {
        self.0.retain(|(user, _)| *user != group);
    }

    /// True if another record than that of `group` has keys of `clip`.
    pub(crate) fn overlap(&self, group: GroupId, clip: &KeyRange) -> bool {
        self.clips_of_others(group).any(|other| other.clip(clip).is_some())
    }

    /// The groups whose records refer to the table, once for each extent.
    pub(crate) fn groups(&self) -> impl Iterator<Item = GroupId> {
        self.0.iter().map(|(group, _)| *group)
    }

    /// The clips of all records.
    pub(crate) fn clips(&self) -> impl Iterator<Item = &KeyRange> {
        self.0.iter().map(|(_, extent)| &extent.clip)
    }

    /// The clips of all records but that of `group`.
    pub(crate) fn clips_of_others(&self, group: GroupId) -> impl Iterator<Item = &KeyRange> {
        self.0.iter().filter(move |(user, _)| *user != group).map(|(_, extent)| &extent.clip)
    }

    /// The extents that no other covers, in key order. Together they have all rows that are in use.
    pub(crate) fn outermost(&self) -> Vec<&Extent> {
        let mut outermost: Vec<&Extent> = Vec::new();
        for (_, extent) in &self.0 {
            if outermost.last().is_none_or(|last| !last.clip.covers(&extent.clip)) {
                outermost.push(extent);
            }
        }
        outermost
    }

    /// The totals of the rows that are in use, each counted once. `None` if they are unknown,
    /// because two clips overlap and neither covers the other.
    pub(crate) fn totals(&self) -> Option<Totals> {
        let outermost = self.outermost();
        if outermost.windows(2).any(|pair| pair[0].clip.clip(&pair[1].clip).is_some()) {
            return None;
        }
        outermost.iter().try_fold(Totals::default(), |mut sum, extent| {
            sum.add_all(&extent.totals?);
            Some(sum)
        })
    }

    /// The bytes of the rows that are in use; too many where [`TableUsers::totals`] are unknown.
    pub(crate) fn bytes(&self) -> u64 {
        self.outermost().iter().filter_map(|extent| extent.totals).map(|totals| totals.bytes).sum()
    }
}
