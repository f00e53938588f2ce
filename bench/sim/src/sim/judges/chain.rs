//! The committed entries of a group, as first observed.
//!
//! Memory is bounded: entries that all replicas have compacted are dropped, and only the newest of
//! the rest are kept.

use std::collections::BTreeMap;

use super::Replica;

/// Maximum number of committed entries that are kept for a group.
const LINKS_MAX: usize = 65_536;

/// A committed entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Link {
    pub(super) term: u64,
    pub(super) hash: u64,
    /// The term in which the entry was committed: that of the last entry committed together with
    /// it.
    pub(super) committed_in: u64,
    /// The replica that committed the entry first.
    pub(super) by: Replica,
}

/// The committed entries of a group.
#[derive(Debug, Default)]
pub(super) struct Chain {
    links: BTreeMap<u64, Link>,
    end: u64,
}

impl Chain {
    /// The last committed index; 0 if nothing is committed.
    pub(super) fn end(&self) -> u64 {
        self.end
    }

    /// The entry that was committed at `index`, if it is still kept.
    pub(super) fn at(&self, index: u64) -> Option<Link> {
        self.links.get(&index).copied()
    }

    /// The last entry that was committed in a term before `term`, and its index.
    pub(super) fn last_before(&self, term: u64) -> Option<(u64, Link)> {
        // Search backwards, because the entry is nearly always the last one.
        let mut links = self.links.iter().rev();
        links.find(|(_, link)| link.committed_in < term).map(|(index, link)| (*index, *link))
    }

    /// Adds the committed entry `index`, which follows the end.
    pub(super) fn add(&mut self, index: u64, link: Link) {
        self.links.insert(index, link);
        self.end = self.end.max(index);
        while self.links.len() > LINKS_MAX {
            self.links.pop_first();
        }
    }

    /// Drops entries at or before `floor`, except the last.
    pub(super) fn prune(&mut self, floor: u64) {
        while let Some((&index, _)) = self.links.first_key_value()
            && index <= floor
            && index < self.end
        {
            self.links.remove(&index);
        }
    }

    /// Number of entries that are kept.
    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.links.len()
    }
}
