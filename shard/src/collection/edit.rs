//! Changing the trees of a collection.
//!
//! A change rewrites its leaf and the nodes above. On the way up a long node is split, an empty one is dropped, and a short
//! one is joined with a neighbour if both fit into one.

use super::node::{Link, NODE_BYTES_MAX, Node, Slot, put_slot};
use super::tree::{Collection, Locator, Source, Tree, descend};
use bytes::Bytes;
use std::ops::Range;

/// A node smaller than this is merged with a sibling if both fit into one node.
const SHORT_BYTES: usize = NODE_BYTES_MAX / 4;

/// Maximum size of a node that results from a merge or moves up into the head. The slack keeps the
/// next insert from splitting it again.
const JOINED_BYTES_MAX: usize = NODE_BYTES_MAX * 3 / 4;

#[derive(Clone, Copy)]
enum Change<'a> {
    Put(&'a [u8]),
    /// Inserts before the item at the given position.
    Insert(&'a [u8]),
    Remove,
}

/// The changed node (`None` if unchanged), and the item's previous value.
type EditResult = (Option<Node>, Option<Bytes>);

impl<S: Source> Collection<S> {
    /// Sets the value of `key`, and returns the previous value.
    pub fn put(&mut self, tree: Tree, key: &[u8], value: &[u8]) -> Result<Option<Bytes>, S::Error> {
        self.change(tree, Locator::Key(key), Change::Put(value))
    }

    /// Removes `key`, and returns its value.
    pub fn remove(&mut self, tree: Tree, key: &[u8]) -> Result<Option<Bytes>, S::Error> {
        self.change(tree, Locator::Key(key), Change::Remove)
    }

    /// Inserts an item into a sequence at position `rank`, or at the end if the sequence is
    /// shorter.
    pub fn insert_at(&mut self, tree: Tree, rank: u64, value: &[u8]) -> Result<(), S::Error> {
        self.change(tree, Locator::Rank(rank), Change::Insert(value)).map(drop)
    }

    /// Replaces the value of the item with this rank, if there is one.
    pub fn set_at(&mut self, tree: Tree, rank: u64, value: &[u8]) -> Result<(), S::Error> {
        self.change(tree, Locator::Rank(rank), Change::Put(value)).map(drop)
    }

    /// Removes the items with these ranks. Leaves that go as a whole are not read.
    pub fn remove_range(&mut self, tree: Tree, ranks: Range<u64>) -> Result<(), S::Error> {
        let ranks = ranks.start..ranks.end.min(self.len(tree));
        if ranks.is_empty() {
            return Ok(());
        }
        let root = self.cut(&self.root(tree).clone(), ranks)?;
        self.set_root(tree, root)
    }

    fn change(
        &mut self,
        tree: Tree,
        locator: Locator<'_>,
        change: Change<'_>,
    ) -> Result<Option<Bytes>, S::Error> {
        let (root, before) = self.edit(&self.root(tree).clone(), locator, change)?;
        root.map_or(Ok(()), |root| self.set_root(tree, root))?;
        Ok(before)
    }

    fn edit(
        &mut self,
        node: &Node,
        locator: Locator<'_>,
        change: Change<'_>,
    ) -> Result<EditResult, S::Error> {
        if node.level() == 0 {
            return Ok(edit_leaf(node, locator, change));
        }
        let (slot, _, within) = descend(node, locator);
        let (child, before) = self.edit(&self.child(node, slot.link())?, within, change)?;
        let Some(child) = child else { return Ok((None, before)) };
        let edited = self.replace_child(node, &slot, child)?;
        Ok(((edited != *node).then_some(edited), before))
    }

    /// Returns `node` without the items at `ranks`, all of which must exist.
    fn cut(&mut self, node: &Node, ranks: Range<u64>) -> Result<Node, S::Error> {
        if node.level() == 0 {
            let mut gone = node.slots().take(ranks.end as usize).skip(ranks.start as usize);
            let first = gone.next().map_or(1..1, |slot| slot.locator);
            let end = gone.last().map_or(first.end, |slot| slot.locator.end);
            return Ok(node.splice(first.start..end, &[]));
        }
        let (mut node, mut left) = (node.clone(), ranks.end - ranks.start);
        while left > 0 && !node.is_empty() {
            let (slot, before, _) = descend(&node, Locator::Rank(ranks.start));
            let (link, start) = (slot.link(), ranks.start - before);
            let count = left.min(link.count - start);
            let child = match count == link.count && node.level() == 1 {
                true => Node::EMPTY,
                false => self.cut(&self.child(&node, link)?, start..start + count)?,
            };
            (node, left) = (self.replace_child(&node, &slot, child)?, left - count);
        }
        Ok(node)
    }

    /// Returns `parent` with `child` in place of the child in `slot`.
    fn replace_child(
        &mut self,
        parent: &Node,
        slot: &Slot<'_>,
        child: Node,
    ) -> Result<Node, S::Error> {
        let (page, mut links) = (slot.link().page, Vec::new());
        if child.is_empty() {
            self.written.insert(page, None);
        } else if child.bytes().len() < SHORT_BYTES
            && let Some(joined) = self.join(parent, slot, &child)?
        {
            return Ok(joined);
        } else {
            self.store(page, slot.key, child, &mut links);
        }
        Ok(parent.splice(slot.locator.clone(), &links))
    }

    /// Merges the `child` in `slot` with its smaller sibling and returns the new `parent`; `None`
    /// if they do not fit into one node.
    fn join(
        &mut self,
        parent: &Node,
        slot: &Slot<'_>,
        child: &Node,
    ) -> Result<Option<Node>, S::Error> {
        let touches = |it: &Slot<'_>| {
            it.locator.end == slot.locator.start || it.locator.start == slot.locator.end
        };
        let other = parent.slots().filter(touches).min_by_key(|it| it.link().bytes);
        let Some(other) = other.filter(|it| may_fit(parent, it.link(), child.bytes().len())) else {
            return Ok(None);
        };
        let neighbour = self.child(parent, other.link())?;
        let (low, high, joined) = match other.locator.start < slot.locator.start {
            true => (&other, slot, neighbour.join(slot.key, child)),
            false => (slot, &other, child.join(other.key, &neighbour)),
        };
        if joined.bytes().len() > JOINED_BYTES_MAX {
            return Ok(None);
        }
        let mut links = Vec::new();
        self.written.insert(high.link().page, None);
        self.store(low.link().page, low.key, joined, &mut links);
        Ok(Some(parent.splice(low.locator.start..high.locator.end, &links)))
    }

    /// Writes `node` to `page`, splitting it into new pages if it is too large. Appends the
    /// parent's slots for these pages to `links`.
    fn store(&mut self, page: u64, key: &[u8], node: Node, links: &mut Vec<u8>) {
        match node.halves() {
            Some((low, separator, high)) => {
                self.store(page, key, low, links);
                let page = self.new_page();
                self.store(page, &separator, high, links);
            }
            None => {
                node.link(page).put(links, key);
                self.written.insert(page, Some(node));
            }
        }
    }

    /// Sets the root of `tree`. A large root moves into pages, even if it is a single item, because
    /// every change rewrites the head. A small only child replaces the root.
    fn set_root(&mut self, tree: Tree, mut root: Node) -> Result<(), S::Error> {
        while root.bytes().len() > NODE_BYTES_MAX && (root.level() == 0 || root.halves().is_some())
        {
            let (level, page, mut links) = (root.level() + 1, self.new_page(), Vec::new());
            self.store(page, &[], root, &mut links);
            root = Node::of(level, &[&links]);
        }
        while let Some(link) = only_child(&root).filter(|link| may_fit(&root, *link, 0)) {
            let child = self.child(&root, link)?;
            if child.level() == 0 && child.bytes().len() > JOINED_BYTES_MAX {
                break;
            }
            self.written.insert(link.page, None);
            root = child;
        }
        if self.head.roots.len() <= tree.0 {
            self.head.roots.resize(tree.0 + 1, Node::EMPTY);
        }
        (self.head.roots[tree.0], self.is_changed) = (root, true);
        Ok(())
    }
}

fn only_child(node: &Node) -> Option<Link> {
    let mut slots = node.slots();
    slots.next().filter(|_| node.level() > 0 && slots.next().is_none()).map(|slot| slot.link())
}

/// False if the linked child of `parent` is a leaf without free space for `bytes` more. The link
/// holds the size, so the child need not be read.
fn may_fit(parent: &Node, link: Link, bytes: usize) -> bool {
    parent.level() > 1 || link.bytes as usize + bytes <= JOINED_BYTES_MAX
}

fn edit_leaf(leaf: &Node, locator: Locator<'_>, change: Change<'_>) -> EditResult {
    let next = match locator {
        Locator::Key(key) => leaf.slots().find(|slot| slot.key >= key),
        Locator::Rank(rank) => leaf.slots().nth(usize::try_from(rank).unwrap_or(usize::MAX)),
    };
    let start = next.as_ref().map_or(leaf.bytes().len(), |slot| slot.locator.start);
    let found = next.filter(|slot| match (locator, change) {
        (Locator::Key(key), _) => slot.key == key,
        (Locator::Rank(_), change) => !matches!(change, Change::Insert(_)),
    });
    let mut new = Vec::new();
    match (change, &found, locator) {
        (Change::Put(value), Some(slot), _) if slot.value == value => {
            return (None, Some(leaf.bytes().slice_ref(slot.value)));
        }
        (Change::Put(value), Some(slot), _) => put_slot(&mut new, slot.key, value),
        (Change::Put(value), None, Locator::Key(key)) => put_slot(&mut new, key, value),
        (Change::Insert(value), ..) => put_slot(&mut new, &[], value),
        (Change::Remove, Some(_), _) => {}
        (Change::Put(_) | Change::Remove, None, _) => return (None, None),
    }
    let end = found.as_ref().map_or(start, |slot| slot.locator.end);
    (Some(leaf.splice(start..end, &new)), found.map(|slot| leaf.bytes().slice_ref(slot.value)))
}
