//! Stale items: those that were removed from their index, but not yet from their own tree.
//!
//! A sorted set has each member in two trees, and a stream each pending entry. A range of the one tree, the *index*, is
//! scattered over all pages of the other. So a large removal cuts only the index, and chores filter the other tree later.
//!
//! Invariants:
//!
//! * An item counts if and only if the index has it. Commands add an item to both trees at once, so none revives.
//! * The index keys of all stale items lie within the head's bounds. Other items need no second lookup.

use super::head::{Head, Kind};
use super::node::{NODE_BYTES_MAX, put_number, take_number};
use super::tree::{Collection, Source, Tree};
use bytes::Bytes;
use flotilla_mutation::{Mutation, planted};
use std::ops::Range;

/// Filtering reads the whole tree, so it waits until one of this many items is stale, or for a day.
const STALE_SHARE: u64 = 8;
const STALE_MS_MAX: u64 = 24 * 60 * 60 * 1000;

/// The filter's cursor is this much of a key, since members may be as long as values.
const CURSOR_BYTES_MAX: usize = 24;

/// What a head records while its collection has stale items.
#[derive(Clone, Debug)]
pub(super) struct Staleness {
    /// The lowest and the highest [`prefix`] of the index keys that were cut.
    bounds: (u128, u128),
    /// When a chore first postponed the filter; 0 before that.
    since_ms: u64,
    /// Where the filter goes on; empty unless it has begun.
    cursor: Vec<u8>,
}

impl Staleness {
    pub(super) fn read(bytes: &[u8]) -> Option<Staleness> {
        let (bounds, mut rest) = bytes.split_at_checked(32)?;
        let (bounds, since_ms) = ((prefix(bounds), prefix(&bounds[16..])), take_number(&mut rest)?);
        Some(Staleness { bounds, since_ms, cursor: rest.to_vec() })
    }

    pub(super) fn put(&self, out: &mut Vec<u8>) {
        out.extend_from_slice([self.bounds.0, self.bounds.1].map(u128::to_be_bytes).as_flattened());
        put_number(out, self.since_ms);
        out.extend_from_slice(&self.cursor);
    }
}

/// The first 16 bytes of a key, which sort as the keys do.
fn prefix(key: &[u8]) -> u128 {
    let (mut bytes, length) = ([0; 16], key.len().min(16));
    bytes[..length].copy_from_slice(&key[..length]);
    u128::from_be_bytes(bytes)
}

/// Maps the score of a sorted set to an integer with the same order. Even infinity maps below `u64::MAX`.
pub fn score_order(score: f64) -> u64 {
    if score < 0.0 { !score.to_bits() } else { score.to_bits() | 1 << 63 }
}

impl Kind {
    /// The tree that may have stale items, and its index.
    fn indexed_trees(self) -> Option<(Tree, Tree)> {
        match self {
            Kind::SortedSet => Some((Tree(0), Tree(1))),
            Kind::Stream => Some((Tree(4), Tree(5))),
            Kind::String | Kind::Hash | Kind::Set | Kind::List => None,
        }
    }

    /// The key of an item in the index, by the layouts in `docs/internals/collections.md`.
    fn index_key(self, key: &[u8], value: &[u8]) -> Option<Vec<u8>> {
        let number: &[u8; 8] = value.first_chunk()?;
        if self == Kind::SortedSet {
            let (score, member) = (f64::from_be_bytes(*number), key.get(4..)?);
            return Some([&score_order(score).to_be_bytes(), member].concat());
        }
        let (group, id) = key.split_at_checked(8)?;
        Some([group, number, id].concat())
    }
}

impl Head {
    /// The number and the size of the stale items.
    pub(super) fn stale(&self, kind: Kind) -> (u64, u64) {
        let Some(trees) = self.staleness.as_ref().and(kind.indexed_trees()) else { return (0, 0) };
        let (all, living) = (self.root(trees.0).link(0), self.root(trees.1).link(0));
        // An item is this much longer than its entry in the index.
        let extra_bytes = if kind == Kind::SortedSet { 4 } else { 16 };
        let living_bytes = living.bytes + extra_bytes * living.count;
        (all.count.saturating_sub(living.count), all.bytes.saturating_sub(living_bytes))
    }

    /// True if stale items are to be removed now.
    pub(super) fn is_filter_due(&self, kind: Kind, now_ms: u64) -> bool {
        let Some(staleness) = &self.staleness else { return false };
        let ((count, bytes), names) = (self.stale(kind), self.root(Tree(0)).link(0));
        // Stale pending entries may lie together, and every `XAUTOCLAIM` would pass them all.
        kind == Kind::Stream
            || count >= names.count / STALE_SHARE
            || bytes >= names.bytes / STALE_SHARE
            || !staleness.cursor.is_empty()
            || staleness.since_ms > 0 && now_ms.saturating_sub(staleness.since_ms) >= STALE_MS_MAX
    }

    /// True if a chore has noted since when the stale items wait.
    pub(super) fn is_filter_postponed(&self) -> bool {
        self.staleness.as_ref().is_some_and(|staleness| staleness.since_ms > 0)
    }
}

impl<S: Source> Collection<S> {
    /// True if changing the items at `ranks` of `tree`, each in a page of its own, is too much for one removal.
    pub fn exceeds_removal(&self, tree: Tree, ranks: Range<u64>) -> Result<bool, S::Error> {
        let Some(pages_max) = self.head.number.and(self.removal_pages_max()) else {
            return Ok(false);
        };
        let mut pages = ranks.end.saturating_sub(ranks.start);
        let mut items = self.stored_items(tree, ranks, false);
        while pages <= pages_max
            && let Some(item) = items.next()
        {
            pages += (item?.key.len() / NODE_BYTES_MAX) as u64;
        }
        Ok(pages > pages_max)
    }

    /// Removes the items at `ranks` of an index: of a sorted set's scores, or of a stream's pending entries by
    /// consumer. `key_of` maps their keys to those in the other tree. If they are many, they stay there as *stale*
    /// items, which reads skip and chores remove.
    pub fn remove_indexed(
        &mut self,
        ranks: Range<u64>,
        key_of: impl Fn(&[u8]) -> Vec<u8>,
    ) -> Result<(), S::Error> {
        let (tree, index) = self.kind().indexed_trees().ok_or_else(|| self.broken())?;
        let key_at = |it: &Self, rank| Ok(it.at(index, rank)?.ok_or_else(|| it.broken())?.key);
        if ranks.end > ranks.start + 1 && self.exceeds_removal(index, ranks.clone())? {
            let bounds =
                (prefix(&key_at(self, ranks.start)?), prefix(&key_at(self, ranks.end - 1)?));
            let first = || Box::new(Staleness { bounds, since_ms: 0, cursor: Vec::new() });
            let known = &mut self.head.staleness.get_or_insert_with(first).bounds;
            *known = match planted(Mutation::ForgetEarlierCuts) {
                true => bounds,
                false => (known.0.min(bounds.0), known.1.max(bounds.1)),
            };
        } else {
            for rank in ranks.clone() {
                self.remove(tree, &key_of(&key_at(self, rank)?))?;
            }
        }
        self.remove_range(index, ranks)
    }

    /// The tree with stale items, if there may be any.
    pub(super) fn stale_tree(&self) -> Option<Tree> {
        self.head.staleness.as_ref().and(self.kind().indexed_trees()).map(|(tree, _)| tree)
    }

    pub(super) fn is_stale(&self, tree: Tree, key: &[u8], value: &[u8]) -> Result<bool, S::Error> {
        let Some(staleness) = &self.head.staleness else { return Ok(false) };
        let Some((_, index)) = self.kind().indexed_trees().filter(|it| it.0 == tree) else {
            return Ok(false);
        };
        let key = self.kind().index_key(key, value).ok_or_else(|| self.broken())?;
        let (lowest, highest) = staleness.bounds;
        Ok((lowest..=highest).contains(&prefix(&key)) && self.get(index, &key)?.is_none())
    }

    /// The `value` that `key` has in `tree`, unless that item is stale.
    pub(super) fn unless_stale(
        &self,
        tree: Tree,
        key: &[u8],
        value: Option<Bytes>,
    ) -> Result<Option<Bytes>, S::Error> {
        let Some(value) = value else { return Ok(None) };
        Ok((!self.is_stale(tree, key, &value)?).then_some(value))
    }

    /// Notes since when the stale items wait, unless that is known.
    pub(super) fn postpone_filter(&mut self, now_ms: u64) {
        if let Some(staleness) = self.head.staleness.as_mut().filter(|it| it.since_ms == 0) {
            (staleness.since_ms, self.is_changed) = (now_ms.max(1), true);
        }
    }

    /// Removes the next stale items, from about `bytes_max` of items.
    pub(super) fn filter(&mut self, bytes_max: usize) -> Result<(), S::Error> {
        let (Some(tree), Some(staleness)) = (self.stale_tree(), &self.head.staleness) else {
            return Ok(());
        };
        let first = self.rank(tree, &staleness.cursor)?;
        let (mut runs, mut cursor) = (Vec::<Range<u64>>::new(), Vec::new());
        let mut passed_bytes = 0;
        for (rank, item) in (first..).zip(self.stored_items(tree, first..u64::MAX, false)) {
            let item = item?;
            let next = &item.key[..item.key.len().min(CURSOR_BYTES_MAX)];
            passed_bytes += item.key.len() + item.value.len();
            // Lookups in the index may read more pages than the items themselves have.
            if rank > first
                && passed_bytes.max(self.pages.read_bytes() / 4) >= bytes_max
                && next > &staleness.cursor[..]
            {
                cursor = next.to_vec();
                break;
            }
            if self.is_stale(tree, &item.key, &item.value)? {
                match runs.last_mut().filter(|run| run.end == rank) {
                    Some(run) => run.end += 1,
                    None => runs.push(rank..rank + 1),
                }
            }
        }
        for run in runs.into_iter().rev() {
            let subtrees = self.unlink(tree, run)?;
            self.discard(subtrees, None)?;
        }
        if let Some(staleness) = &mut self.head.staleness {
            // Items that were cut behind the cursor wait for a pass of their own.
            staleness.since_ms = if cursor.is_empty() { 0 } else { staleness.since_ms };
            (staleness.cursor, self.is_changed) = (cursor, true);
        }
        Ok(())
    }
}
