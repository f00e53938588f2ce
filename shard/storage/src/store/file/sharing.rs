//! Which records refer to which parts of each table.
//!
//! After a [gift](crate::store::gift) several records refer to the same tables, and their clips may
//! overlap. Each extent has the exact totals of its own clip.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use super::record::{Extent, ShardState, TableId};
use super::totals::Totals;
use crate::GroupId;
use crate::range::KeyRange;

/// The extents of all records, by table.
pub(crate) type Tables = BTreeMap<TableId, TableUsers>;

/// The extents that refer to one table, with their groups. They are ordered by their first keys,
/// and the wider one comes first if those are equal.
#[derive(Debug, Default)]
pub(crate) struct TableUsers(Vec<(GroupId, Extent)>);

/// Sorts the extents of `states` by table.
pub(crate) fn tables_of<'a>(states: impl Iterator<Item = &'a Arc<ShardState>>) -> Tables {
    let mut tables = Tables::new();
    for state in states {
        for extent in state.to_levels().into_iter().flatten() {
            tables.entry(extent.table).or_default().0.push((state.group, extent));
        }
    }
    for users in tables.values_mut() {
        users.0.sort_by_key(|(_, Extent { clip, .. })| {
            (clip.start.clone(), clip.end.is_some(), Reverse(clip.end.clone()))
        });
    }
    tables
}

impl TableUsers {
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
