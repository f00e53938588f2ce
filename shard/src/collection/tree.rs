//! An open collection: item lookups, and the rows that saving it writes.

use crate::collection::head::{Head, Kind};
use crate::collection::node::{Link, Node, Slot};
use bytes::Bytes;
use flotilla_storage::pages::{self, OWNER};
use std::collections::BTreeMap;
use std::ops::Range;

/// The storage from which a collection reads its pages.
pub trait Source {
    /// Why a page cannot be read.
    type Error;

    /// The page stored under the key `name`; `None` if there is no such row.
    ///
    /// # Errors
    ///
    /// If the source cannot read the row.
    fn page(&self, name: &Bytes) -> Result<Option<Bytes>, Self::Error>;

    /// Generates an id for the pages of the collection at `key`, which no collection of the shard
    /// has had.
    fn draw(&self, key: &[u8]) -> u128;

    /// The error for a head or a page that is missing or invalid.
    fn broken(&self, key: &[u8]) -> Self::Error;
}

/// One of the trees of a collection, from 0 to 7.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tree(pub usize);

/// An item of a tree.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Item {
    /// The item's key; empty in a sequence.
    pub key: Bytes,
    /// The item's value.
    pub value: Bytes,
}

/// The data that is written when a collection is saved.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CollectionWrite {
    /// The collection's key.
    pub key: Bytes,
    /// The collection's type.
    pub kind: Kind,
    /// The new head. `None` deletes the key, because the last item was removed.
    pub head: Option<Bytes>,
    /// The collection existed before, so its key keeps its expiry.
    pub existed: bool,
    /// The changed pages, by stored key; `None` deletes the page.
    pub pages: Vec<(Bytes, Option<Bytes>)>,
}

/// Addresses an item by key or by rank.
#[derive(Clone, Copy, Debug)]
pub(super) enum Locator<'a> {
    Key(&'a [u8]),
    Rank(u64),
}

/// A collection with buffered changes, which take effect only once it is [saved](Collection::save).
pub struct Collection<S> {
    source: S,
    key: Bytes,
    kind: Kind,
    pub(super) head: Head,
    existed: bool,
    pub(super) is_changed: bool,
    /// The changed pages, by page number; `None` if the page was removed.
    pub(super) written: BTreeMap<u64, Option<Node>>,
    had_pages: bool,
}

static EMPTY: Node = Node::EMPTY;

impl<S: Source> Collection<S> {
    /// Creates an empty collection. Saving it replaces the value of `key`.
    pub fn new(source: S, key: Bytes, kind: Kind) -> Collection<S> {
        let (head, written) = (Head::default(), BTreeMap::new());
        let (existed, is_changed, had_pages) = (false, false, false);
        Collection { source, key, kind, head, existed, is_changed, written, had_pages }
    }

    /// Opens the collection whose `key` has the value `head`.
    ///
    /// # Errors
    ///
    /// [`Source::broken`] if `head` is invalid.
    pub fn open(
        source: S,
        key: Bytes,
        kind: Kind,
        head: &Bytes,
    ) -> Result<Collection<S>, S::Error> {
        let head = Head::read(head).ok_or_else(|| source.broken(&key))?;
        let had_pages = head.number.is_some();
        Ok(Collection { head, existed: true, had_pages, ..Collection::new(source, key, kind) })
    }

    /// Marks the collection as changed, so that it is saved even if nothing else changes.
    pub fn touch(&mut self) {
        self.is_changed = true;
    }

    /// True if the collection was already stored when it was opened.
    pub fn exists(&self) -> bool {
        self.existed
    }

    /// The collection's type.
    pub fn kind(&self) -> Kind {
        self.kind
    }

    /// The number of items in a tree.
    pub fn len(&self, tree: Tree) -> u64 {
        self.root(tree).link(0).count
    }

    /// True if no tree has an item.
    pub fn is_empty(&self) -> bool {
        self.head.roots.iter().all(Node::is_empty)
    }

    /// Type-specific metadata that is stored beside the trees.
    pub fn meta(&self) -> &[u8] {
        &self.head.meta
    }

    /// Replaces the metadata. Keep it small: it is written with every change.
    pub fn set_meta(&mut self, meta: Vec<u8>) {
        self.is_changed |= self.head.meta != meta;
        self.head.meta = meta.into();
    }

    /// The encoding that Redis would use for this collection; 0 for the compact one.
    pub fn encoding(&self) -> u8 {
        self.head.encoding
    }

    /// Sets the encoding, a number below 128.
    pub fn set_encoding(&mut self, encoding: u8) {
        let encoding = encoding & !pages::HAS_PAGES;
        self.is_changed |= std::mem::replace(&mut self.head.encoding, encoding) != encoding;
    }

    /// The value of `key`.
    ///
    /// # Errors
    ///
    /// If the source cannot read a page. The same holds for all methods that read pages.
    pub fn get(&self, tree: Tree, key: &[u8]) -> Result<Option<Bytes>, S::Error> {
        let (leaf, _) = self.leaf(tree, Locator::Key(key))?;
        let slot = leaf.slots().find(|slot| slot.key == key);
        Ok(slot.map(|slot| leaf.bytes().slice_ref(slot.value)))
    }

    /// The number of items with smaller keys.
    pub fn rank(&self, tree: Tree, key: &[u8]) -> Result<u64, S::Error> {
        let (leaf, before) = self.leaf(tree, Locator::Key(key))?;
        Ok(before + leaf.slots().take_while(|slot| slot.key < key).count() as u64)
    }

    /// The item at the zero-based position `rank`.
    pub fn at(&self, tree: Tree, rank: u64) -> Result<Option<Item>, S::Error> {
        self.items(tree, rank..rank.saturating_add(1), false).next().transpose()
    }

    /// Iterates over the items at `ranks`. Ranks past the end are ignored.
    pub fn items(
        &self,
        tree: Tree,
        ranks: Range<u64>,
        reverse: bool,
    ) -> impl Iterator<Item = Result<Item, S::Error>> {
        let mut work = Vec::new();
        push_slots_in_range(self.root(tree), 0, &ranks, reverse, &mut work);
        std::iter::from_fn(move || {
            loop {
                match work.pop()? {
                    PendingSlot::Item(item) => return Some(Ok(item)),
                    PendingSlot::Child(parent, link, first) => match self.child(&parent, link) {
                        Ok(node) => push_slots_in_range(&node, first, &ranks, reverse, &mut work),
                        Err(error) => {
                            work.clear();
                            return Some(Err(error));
                        }
                    },
                }
            }
        })
    }

    /// Returns the rows to write; `None` if nothing has changed. An empty collection is deleted,
    /// unless it is a stream.
    pub fn save(self) -> Option<CollectionWrite> {
        if !self.is_changed && self.written.is_empty() {
            return None;
        }
        let stays = !self.is_empty() || self.kind == Kind::Stream;
        let Collection { key, kind, head, existed, written, had_pages, .. } = self;
        let mut changed = Vec::with_capacity(written.len());
        if let Some(number) = head.number {
            if stays != had_pages {
                changed.push((pages::name(&key, number, OWNER), stays.then(|| key.clone())));
            }
            let row = |(page, node): (u64, Option<Node>)| {
                (pages::name(&key, number, page), node.map(|node| node.bytes().clone()))
            };
            changed.extend(written.into_iter().map(row));
        }
        Some(CollectionWrite {
            key,
            kind,
            head: stays.then(|| head.encode()),
            existed,
            pages: changed,
        })
    }

    pub(super) fn root(&self, tree: Tree) -> &Node {
        self.head.roots.get(tree.0).unwrap_or(&EMPTY)
    }

    /// The leaf for `locator`, and the number of items before it.
    fn leaf(&self, tree: Tree, locator: Locator<'_>) -> Result<(Node, u64), S::Error> {
        let (mut node, mut locator, mut before) = (self.root(tree).clone(), locator, 0);
        while node.level() > 0 {
            let (slot, skipped, within) = descend(&node, locator);
            (node, locator, before) = (self.child(&node, slot.link())?, within, before + skipped);
        }
        Ok((node, before))
    }

    /// The child of `parent` that `link` refers to.
    pub(super) fn child(&self, parent: &Node, link: Link) -> Result<Node, S::Error> {
        let node = match (self.written.get(&link.page), self.head.number) {
            (Some(written), _) => written.clone(),
            (None, Some(number)) => {
                self.source.page(&pages::name(&self.key, number, link.page))?.and_then(Node::read)
            }
            (None, None) => None,
        };
        let fits = |node: &Node| Some(node.level()) == parent.level().checked_sub(1);
        node.filter(fits).ok_or_else(|| self.source.broken(&self.key))
    }

    /// Allocates a page number that this collection has never used.
    pub(super) fn new_page(&mut self) -> u64 {
        self.head.number.get_or_insert_with(|| self.source.draw(&self.key));
        self.head.last_page += 1;
        self.head.last_page
    }
}

/// Returns the slot of the child for `locator`, the number of items before that child, and the
/// locator within it. A rank past the last item belongs to the last child.
pub(super) fn descend<'a, 'b>(
    inner: &'a Node,
    locator: Locator<'b>,
) -> (Slot<'a>, u64, Locator<'b>) {
    let mut slots = inner.slots();
    let (mut found, mut before) = (slots.next().expect("an inner node has a child"), 0);
    for slot in slots {
        let through = before + found.link().count;
        match locator {
            Locator::Key(key) if key < slot.key => break,
            Locator::Rank(rank) if rank < through => break,
            _ => (found, before) = (slot, through),
        }
    }
    match locator {
        Locator::Key(_) => (found, before, locator),
        Locator::Rank(rank) => (found, before, Locator::Rank(rank - before)),
    }
}

/// An element of the stack of an iteration over a tree.
enum PendingSlot {
    Item(Item),
    /// A child of this node, and the rank of its first item.
    Child(Node, Link, u64),
}

/// Pushes the slots of `node` that overlap `ranks` onto `work`. `first` is the rank of the node's
/// first item.
fn push_slots_in_range(
    node: &Node,
    mut first: u64,
    ranks: &Range<u64>,
    reverse: bool,
    work: &mut Vec<PendingSlot>,
) {
    let start = work.len();
    for slot in node.slots() {
        if first >= ranks.end || ranks.is_empty() {
            break;
        }
        let link = (node.level() > 0).then(|| slot.link());
        let behind = first + link.map_or(1, |link| link.count);
        if behind > ranks.start {
            let part = |part| node.bytes().slice_ref(part);
            work.push(match link {
                Some(link) => PendingSlot::Child(node.clone(), link, first),
                None => PendingSlot::Item(Item { key: part(slot.key), value: part(slot.value) }),
            });
        }
        first = behind;
    }
    if !reverse {
        work[start..].reverse();
    }
}
