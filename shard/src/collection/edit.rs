//! Changing the trees of a collection.
//!
//! A change splices its leaf, and corrects the totals in the nodes above. On the way up a long node is split, an empty one is
//! dropped, and a short one is joined with a neighbour if both fit into one.
//!
//! A collection must not be saved after a change has failed.

use super::litter::Subtree;
use super::node::{Fill, Link, NODE_BYTES_MAX, Node, put_slot};
use super::tree::{Collection, Source, Tree};
use bytes::Bytes;
use std::mem::take;
use std::ops::Range;

/// A node that has shrunk below this size is merged with a sibling if both fit into one node.
const SHORT_BYTES: usize = NODE_BYTES_MAX / 4;

/// Maximum size of a node that results from a merge or moves up into the head. The slack keeps the
/// next insert from splitting it again.
const JOINED_BYTES_MAX: usize = NODE_BYTES_MAX * 3 / 4;

/// Addresses an item by key or by rank.
#[derive(Clone, Copy)]
enum Locator<'a> {
    Key(&'a [u8]),
    Rank(u64),
}

#[derive(Clone, Copy)]
enum Change<'a> {
    Put(&'a [u8]),
    /// Inserts these encoded slots before the item.
    Insert(&'a [u8]),
    Remove,
}

/// How a change has altered the totals of the nodes above it, and how these are to be split.
#[derive(Clone, Copy)]
struct Growth {
    count: i64,
    bytes: i64,
    fill: Fill,
}

/// Whether a node is the first of its level, and whether it is the last.
#[derive(Clone, Copy)]
struct Edges {
    is_first: bool,
    is_last: bool,
}

/// The effect of a change (`None` if it had none), and the item's previous value.
type EditResult = (Option<Growth>, Option<Bytes>);

impl<S: Source> Collection<S> {
    /// Sets the value of `key`, and returns the previous value.
    pub fn put(&mut self, tree: Tree, key: &[u8], value: &[u8]) -> Result<Option<Bytes>, S::Error> {
        let before = self.change(tree, Locator::Key(key), Change::Put(value))?;
        self.unless_stale(tree, key, before)
    }

    /// Removes `key`, and returns its value.
    pub fn remove(&mut self, tree: Tree, key: &[u8]) -> Result<Option<Bytes>, S::Error> {
        let before = self.change(tree, Locator::Key(key), Change::Remove)?;
        self.unless_stale(tree, key, before)
    }

    /// Inserts an item into a sequence at position `rank`, or at the end if the sequence is
    /// shorter.
    pub fn insert_at(&mut self, tree: Tree, rank: u64, value: &[u8]) -> Result<(), S::Error> {
        let mut slot = Vec::with_capacity(value.len() + 8);
        put_slot(&mut slot, &[], value);
        self.change(tree, Locator::Rank(rank), Change::Insert(&slot)).map(drop)
    }

    /// Adds `values`, one after the other, at the front or the back of a sequence.
    pub fn push<'v>(
        &mut self,
        tree: Tree,
        at_front: bool,
        values: impl Iterator<Item = &'v [u8]>,
    ) -> Result<(), S::Error> {
        let end = Locator::Rank(if at_front { 0 } else { u64::MAX });
        let (mut values, mut slots) = (values.peekable(), Vec::with_capacity(SHORT_BYTES));
        while let Some(value) = values.next() {
            let earlier = slots.len();
            put_slot(&mut slots, &[], value);
            if at_front {
                slots.rotate_left(earlier);
            }
            if slots.len() >= NODE_BYTES_MAX || values.peek().is_none() {
                self.change(tree, end, Change::Insert(&slots))?;
                slots.clear();
            }
        }
        Ok(())
    }

    /// Replaces the value of the item with this rank, if there is one.
    pub fn set_at(&mut self, tree: Tree, rank: u64, value: &[u8]) -> Result<(), S::Error> {
        self.change(tree, Locator::Rank(rank), Change::Put(value)).map(drop)
    }

    /// Removes the items with these ranks. Leaves that go as a whole are not read, and pages beyond
    /// [`Source::removal_pages_max`] are left to chores.
    pub fn remove_range(&mut self, tree: Tree, ranks: Range<u64>) -> Result<(), S::Error> {
        let subtrees = self.unlink(tree, ranks)?;
        self.discard(subtrees, self.removal_pages_max())
    }

    /// Removes the items with these ranks, and returns the whole subtrees among them, whose pages remain.
    pub(super) fn unlink(
        &mut self,
        tree: Tree,
        ranks: Range<u64>,
    ) -> Result<Vec<Subtree>, S::Error> {
        let (ranks, mut subtrees) = (ranks.start..ranks.end.min(self.len(tree)), Vec::new());
        if !ranks.is_empty() {
            let mut root = take(self.head.root_mut(tree));
            let cut = self.cut(&mut root, ranks, &mut subtrees);
            *self.head.root_mut(tree) = root;
            self.settle_root(tree, cut?)?;
        }
        Ok(subtrees)
    }

    fn change(
        &mut self,
        tree: Tree,
        locator: Locator<'_>,
        change: Change<'_>,
    ) -> Result<Option<Bytes>, S::Error> {
        self.scratch.reserve(SHORT_BYTES.saturating_sub(self.scratch.len()));
        let mut root = take(self.head.root_mut(tree));
        let edited = self.edit(&mut root, Edges { is_first: true, is_last: true }, locator, change);
        *self.head.root_mut(tree) = root;
        let (growth, before) = edited?;
        growth.map_or(Ok(()), |growth| self.settle_root(tree, growth))?;
        Ok(before)
    }

    fn edit(
        &mut self,
        node: &mut Node,
        edges: Edges,
        locator: Locator<'_>,
        change: Change<'_>,
    ) -> Result<EditResult, S::Error> {
        if node.level() == 0 {
            return Ok(edit_leaf(node, edges, locator, change, &mut self.scratch));
        }
        let (at, within) = match locator {
            Locator::Key(key) => (node.child_for_key(key), locator),
            Locator::Rank(rank) => {
                let (at, rank) = node.child_for_rank(rank);
                (at, Locator::Rank(rank))
            }
        };
        let edges = Edges {
            is_first: edges.is_first && at == 0,
            is_last: edges.is_last && at + 1 == node.len(),
        };
        let page = node.slot(at).link().page;
        let mut child = self.take_child(node, page)?;
        match self.edit(&mut child, edges, within, change) {
            // With the same totals, the nodes above need not be written.
            Ok((Some(Growth { count: 0, bytes: 0, .. }), before)) => {
                self.pages.write(page, Some(child));
                self.is_changed = true;
                self.source.check_written(self.written_bytes())?;
                Ok((None, before))
            }
            Ok((Some(growth), before)) => {
                self.replace_child(node, at, child, growth)?;
                Ok((Some(growth), before))
            }
            unchanged => {
                self.pages.put_back(page, child);
                unchanged
            }
        }
    }

    /// Removes the items of `node` at `ranks`, all of which must exist.
    fn cut(
        &mut self,
        node: &mut Node,
        ranks: Range<u64>,
        subtrees: &mut Vec<Subtree>,
    ) -> Result<Growth, S::Error> {
        let Some(level) = node.level().checked_sub(1) else {
            if ranks.end > node.len() as u64 {
                return Err(self.broken());
            }
            return Ok(splice_leaf(
                node,
                ranks.start as usize..ranks.end as usize,
                &[],
                Fill::Even,
            ));
        };
        let mut left = ranks.end - ranks.start;
        let mut growth = Growth { count: -(left as i64), bytes: 0, fill: Fill::Even };
        while left > 0 && !node.is_empty() {
            let (at, start) = node.child_for_rank(ranks.start);
            let link = node.slot(at).link();
            let rest = link.count.checked_sub(start).filter(|rest| *rest > 0);
            let count = left.min(rest.ok_or_else(|| self.broken())?);
            if count == link.count {
                subtrees.push(Subtree { level, link });
                node.splice(at..at + 1, &[]);
                growth.bytes -= link.bytes as i64;
            } else {
                let mut child = self.take_child(node, link.page)?;
                let part = self.cut(&mut child, start..start + count, subtrees)?;
                self.replace_child(node, at, child, part)?;
                growth.bytes += part.bytes;
            }
            left -= count;
        }
        Ok(growth)
    }

    /// Writes the changed `child` of the slot `at`, and corrects `parent`.
    fn replace_child(
        &mut self,
        parent: &mut Node,
        at: usize,
        child: Node,
        growth: Growth,
    ) -> Result<(), S::Error> {
        let is_short = growth.bytes < 0 && !child.is_empty() && child.bytes().len() < SHORT_BYTES;
        if is_short && self.join(parent, at, &child)? {
            return Ok(());
        }
        let (slot, mut links) = (parent.slot(at), take(&mut self.scratch));
        let Link { page, count, bytes } = slot.link();
        links.clear();
        if child.is_empty() {
            self.pages.write(page, None);
        } else if child.must_split() {
            self.store(page, slot.key, child, growth.fill, &mut links);
        } else {
            let count = count.saturating_add_signed(growth.count);
            let bytes = bytes.saturating_add_signed(growth.bytes);
            Link { page, count, bytes }.put(&mut links, slot.key);
            self.pages.write(page, Some(child));
        }
        parent.splice(at..at + 1, &links);
        self.scratch = links;
        Ok(())
    }

    /// Merges the `child` of the slot `at` with its smaller sibling. False if they do not fit into one node.
    fn join(&mut self, parent: &mut Node, at: usize, child: &Node) -> Result<bool, S::Error> {
        let siblings = [at.wrapping_sub(1), at + 1].into_iter().filter(|it| *it < parent.len());
        let other = siblings.min_by_key(|it| parent.slot(*it).link().bytes);
        let Some(other) = other.filter(|it| may_fit(parent, *it, child.bytes().len())) else {
            return Ok(false);
        };
        let (first, sibling) = (at.min(other), self.child(parent, other)?);
        let (low, high) = (parent.slot(first), parent.slot(first + 1));
        let joined =
            if other < at { sibling.join(high.key, child) } else { child.join(high.key, &sibling) };
        if joined.bytes().len() > JOINED_BYTES_MAX {
            return Ok(false);
        }
        let mut links = Vec::new();
        self.pages.write(high.link().page, None);
        self.store(low.link().page, low.key, joined, Fill::Even, &mut links);
        parent.splice(first..first + 2, &links);
        Ok(true)
    }

    /// Writes `node` to `page`, splitting it into new pages if it is too large. Appends the
    /// parent's slots for these pages to `links`.
    fn store(&mut self, page: u64, key: &[u8], mut node: Node, fill: Fill, links: &mut Vec<u8>) {
        match node.split_off(fill) {
            Some((separator, high)) => {
                self.store(page, key, node, fill, links);
                let page = self.new_page();
                self.store(page, &separator, high, fill, links);
            }
            None => {
                node.link(page).put(links, key);
                self.pages.write(page, Some(node));
            }
        }
    }

    /// Ends a change of `tree`. A large root moves into pages, even if it is a single item, because
    /// every change rewrites the head. A small only child replaces the root.
    fn settle_root(&mut self, tree: Tree, growth: Growth) -> Result<(), S::Error> {
        self.is_changed = true;
        let is_large = |root: &Node| {
            root.must_split() || root.level() == 0 && root.bytes().len() > NODE_BYTES_MAX
        };
        while is_large(self.head.root(tree)) {
            let root = take(self.head.root_mut(tree));
            let (level, page, mut links) = (root.level() + 1, self.new_page(), Vec::new());
            self.store(page, &[], root, growth.fill, &mut links);
            *self.head.root_mut(tree) = Node::of(level, &links);
        }
        loop {
            let root = self.head.root(tree);
            if root.level() == 0 || root.len() > 1 || !may_fit(root, 0, 1) {
                return self.source.check_written(self.written_bytes());
            }
            let (page, child) = (root.slot(0).link().page, self.child(root, 0)?.into_owned());
            self.pages.write(page, None);
            *self.head.root_mut(tree) = child;
        }
    }
}

/// False if the child in the slot `at` is a leaf without free space for `bytes` more. The link
/// holds the size, so the child need not be read.
fn may_fit(parent: &Node, at: usize, bytes: usize) -> bool {
    parent.level() > 1 || parent.slot(at).link().bytes as usize + bytes <= JOINED_BYTES_MAX
}

fn edit_leaf(
    leaf: &mut Node,
    edges: Edges,
    locator: Locator<'_>,
    change: Change<'_>,
    scratch: &mut Vec<u8>,
) -> EditResult {
    let place = match (locator, change) {
        (Locator::Key(key), _) => leaf.search(key),
        (Locator::Rank(rank), _) if rank >= leaf.len() as u64 => Err(leaf.len()),
        (Locator::Rank(rank), Change::Insert(_)) => Err(rank as usize),
        (Locator::Rank(rank), _) => Ok(rank as usize),
    };
    let found = place.ok().map(|at| leaf.slot(at));
    let before = found.map(|slot| leaf.share(slot.value));
    scratch.clear();
    match (change, found, locator) {
        (Change::Put(value), Some(slot), _) if slot.value == value => return (None, before),
        (Change::Put(value), Some(slot), _) => put_slot(scratch, slot.key, value),
        (Change::Put(value), None, Locator::Key(key)) => put_slot(scratch, key, value),
        (Change::Put(_) | Change::Remove, None, _) => return (None, None),
        (Change::Insert(_) | Change::Remove, ..) => {}
    }
    let (old, fill) = match place {
        Ok(at) => (at..at + 1, Fill::Even),
        Err(at) if edges.is_last && at == leaf.len() => (at..at, Fill::Low),
        Err(0) if edges.is_first => (0..0, Fill::High),
        Err(at) => (at..at, Fill::Even),
    };
    let new = if let Change::Insert(slots) = change { slots } else { scratch };
    (Some(splice_leaf(leaf, old, new, fill)), before)
}

fn splice_leaf(leaf: &mut Node, old: Range<usize>, new: &[u8], fill: Fill) -> Growth {
    let (count, bytes) = (leaf.len() as i64, leaf.bytes().len() as i64);
    leaf.splice(old, new);
    Growth { count: leaf.len() as i64 - count, bytes: leaf.bytes().len() as i64 - bytes, fill }
}
