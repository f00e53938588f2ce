//! An open collection: item lookups, and the rows that saving it writes.

use crate::collection::head::{Head, Kind};
use crate::collection::node::Node;
use crate::collection::open_pages::OpenPages;
use bytes::Bytes;
use flotilla_mutation::{Mutation, planted};
use flotilla_storage::pages::{self, OWNER};
use std::borrow::Cow;
use std::cell::Cell;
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

    /// About the most pages that one removal deletes or rewrites; it leaves the others to chores. With
    /// `None`, as below format 20, it does all the work.
    fn removal_pages_max(&self) -> Option<u64> {
        None
    }

    /// Ends a change early if the changed pages, which have `bytes` so far, could not be saved.
    ///
    /// # Errors
    ///
    /// If they are too large.
    fn check_written(&self, _bytes: usize) -> Result<(), Self::Error> {
        Ok(())
    }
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

/// A collection with buffered changes, which take effect only once it is [saved](Collection::save).
pub struct Collection<S> {
    pub(super) source: S,
    pub(super) key: Bytes,
    kind: Kind,
    pub(super) head: Head,
    existed: bool,
    pub(super) is_changed: bool,
    pub(super) pages: OpenPages,
    had_pages: bool,
    /// A buffer for encoding slots, so that an edit allocates nothing.
    pub(super) scratch: Vec<u8>,
}

impl<S: Source> Collection<S> {
    /// Creates an empty collection. Saving it replaces the value of `key`.
    pub fn new(source: S, key: Bytes, kind: Kind) -> Collection<S> {
        let (head, pages, scratch) = Default::default();
        let (existed, is_changed, had_pages) = (false, false, false);
        Collection { source, key, kind, head, existed, is_changed, pages, had_pages, scratch }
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

    /// The number of items in a tree. Lengths and ranks count [stale](Collection::remove_indexed) items.
    pub fn len(&self, tree: Tree) -> u64 {
        self.head.root(tree).link(0).count
    }

    /// True if no tree has an item.
    pub fn is_empty(&self) -> bool {
        let stale = self.stale_tree();
        let mut roots = self.head.item_roots().enumerate();
        roots.all(|(tree, root)| root.is_empty() || Some(Tree(tree)) == stale)
    }

    /// The size of all items, without the stale ones.
    pub fn bytes(&self) -> u64 {
        let all: u64 = self.head.item_roots().map(|root| root.link(0).bytes).sum();
        all - self.head.stale(self.kind).1
    }

    /// The size of the items in a tree.
    pub fn bytes_of(&self, tree: Tree) -> u64 {
        self.head.root(tree).link(0).bytes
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
        let value = |leaf: &Node| leaf.search(key).ok().map(|at| leaf.share(leaf.slot(at).value));
        let value = self.descend(tree, |inner| inner.child_for_key(key), value)?;
        self.unless_stale(tree, key, value)
    }

    /// The number of items with smaller keys.
    pub fn rank(&self, tree: Tree, key: &[u8]) -> Result<u64, S::Error> {
        let mut before = 0;
        let choose = |inner: &Node| {
            let at = inner.child_for_key(key);
            before += inner.links(0..at).map(|link| link.count).sum::<u64>();
            at
        };
        let (Ok(within) | Err(within)) = self.descend(tree, choose, |leaf| leaf.search(key))?;
        Ok(before + within as u64)
    }

    /// The item at the zero-based position `rank`, even if it is stale.
    pub fn at(&self, tree: Tree, rank: u64) -> Result<Option<Item>, S::Error> {
        let rank = Cell::new(rank);
        let choose = |inner: &Node| {
            let (at, within) = inner.child_for_rank(rank.get());
            rank.set(within);
            at
        };
        self.descend(tree, choose, |leaf| {
            (rank.get() < leaf.len() as u64).then(|| item_in(leaf, rank.get() as usize))
        })
    }

    /// Iterates over the items at `ranks`, and skips stale ones. Ranks past the end are ignored.
    pub fn items(
        &self,
        tree: Tree,
        ranks: Range<u64>,
        reverse: bool,
    ) -> impl Iterator<Item = Result<Item, S::Error>> {
        let living = move |item: Result<Item, S::Error>| {
            let item = item?;
            Ok((!self.is_stale(tree, &item.key, &item.value)?).then_some(item))
        };
        self.stored_items(tree, ranks, reverse).filter_map(move |item| living(item).transpose())
    }

    /// As [`Collection::items`], with the stale ones. Keeps only the pages of one path.
    pub(super) fn stored_items(
        &self,
        tree: Tree,
        ranks: Range<u64>,
        reverse: bool,
    ) -> impl Iterator<Item = Result<Item, S::Error>> {
        let mut path = vec![Visit::of(Cow::Borrowed(self.head.root(tree)), ranks)];
        std::iter::from_fn(move || {
            loop {
                let visit = path.last_mut()?;
                let next = if reverse { visit.slots.next_back() } else { visit.slots.next() };
                let Some(at) = next else {
                    path.pop();
                    continue;
                };
                if visit.node.level() == 0 {
                    return Some(Ok(item_in(&visit.node, at)));
                }
                let ranks = visit.ranks_in(at);
                match self.child(&visit.node, at) {
                    Ok(child) => path.push(Visit::of(child, ranks)),
                    Err(error) => {
                        path.clear();
                        return Some(Err(error));
                    }
                }
            }
        })
    }

    /// Returns the rows to write; `None` if nothing has changed. An empty collection is deleted,
    /// unless it is a stream.
    pub fn save(mut self) -> Option<CollectionWrite> {
        if !self.is_changed {
            return None;
        }
        if self.head.stale(self.kind).0 == 0 {
            self.head.staleness = None;
        }
        let stays = !self.is_empty() || self.kind == Kind::Stream;
        let Collection { key, kind, head, existed, pages: open, had_pages, .. } = self;
        let mut changed = Vec::new();
        if let Some(number) = head.number {
            // The sweep finds the litter of a deleted collection by its owner page.
            let has_pages = stays || head.has_chores() && !planted(Mutation::LitterWithoutOwner);
            if has_pages != had_pages {
                changed.push((pages::name(&key, number, OWNER), has_pages.then(|| key.clone())));
            }
            let row = |(page, bytes)| (pages::name(&key, number, page), bytes);
            changed.extend(open.into_written().map(row));
        }
        Some(CollectionWrite {
            key,
            kind,
            head: stays.then(|| head.encode()),
            existed,
            pages: changed,
        })
    }
}

fn item_in(leaf: &Node, at: usize) -> Item {
    let slot = leaf.slot(at);
    Item { key: leaf.share(slot.key), value: leaf.share(slot.value) }
}

/// A node on the path of an iteration.
struct Visit<'a> {
    node: Cow<'a, Node>,
    /// The slots that are still to be visited.
    slots: Range<usize>,
    /// For the first and the last item of the iteration: its slot, and its rank within that child.
    ends: [(usize, u64); 2],
}

impl<'a> Visit<'a> {
    /// Visits the items of `node` at `ranks`.
    fn of(node: Cow<'a, Node>, ranks: Range<u64>) -> Visit<'a> {
        if node.level() == 0 || ranks.is_empty() {
            let slot = |rank: u64| rank.min(node.len() as u64) as usize;
            let slots = slot(ranks.start)..slot(ranks.end);
            return Visit { node, slots, ends: [(0, 0); 2] };
        }
        let ends = [ranks.start, ranks.end - 1].map(|rank| node.child_for_rank(rank));
        Visit { node, slots: ends[0].0..ends[1].0 + 1, ends }
    }

    /// The ranks to visit within the child in the slot `at`.
    fn ranks_in(&self, at: usize) -> Range<u64> {
        let [first, last] = self.ends.map(|(slot, rank)| (slot == at).then_some(rank));
        first.unwrap_or(0)..last.map_or(u64::MAX, |rank| rank + 1)
    }
}
