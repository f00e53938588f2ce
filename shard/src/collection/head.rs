//! The encoding of a collection's head, as specified in `docs/internals/collections.md`, and the kinds
//! of values.

use super::node::{NODE_BYTES_MAX, Node, put_bytes, put_number, take_bytes, take_number};
use super::stale::Staleness;
use super::tree::Tree;
use crate::codec::DecodeError;
use bytes::Bytes;
use flotilla_storage::pages::{HAS_PAGES, OWNER, SUFFIX_BYTES, number_in_head};
use flotilla_storage::store::Row;

/// The sequence of the subtrees that were cut off, and whose pages are still stored.
pub(super) const LITTER: Tree = Tree(8);

static EMPTY: Node = Node::EMPTY;

/// The type of a key's value. The discriminant is stored in the flags of the row.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Kind {
    /// Bytes: no collection.
    #[default]
    String = 0,
    /// Fields with values.
    Hash = 1,
    /// Members.
    Set = 2,
    /// Members in the order of their scores.
    SortedSet = 3,
    /// A sequence.
    List = 4,
    /// Entries in the order of their ids, and groups that consume them.
    Stream = 5,
}

impl Kind {
    const ALL: [Kind; 6] =
        [Kind::String, Kind::Hash, Kind::Set, Kind::SortedSet, Kind::List, Kind::Stream];

    /// The kind of a row with these flags.
    pub fn of(flags: u8) -> Kind {
        Kind::decode(flags).unwrap_or_default()
    }

    pub(crate) fn decode(number: u8) -> Result<Kind, DecodeError> {
        Kind::ALL.get(usize::from(number)).copied().ok_or(DecodeError("unknown kind of value"))
    }

    /// The type's name in Redis.
    pub fn name(self) -> &'static str {
        ["string", "hash", "set", "zset", "list", "stream"][self as usize]
    }

    /// The encoding that was set for the collection with this `head`.
    pub fn encoding_in(head: &[u8]) -> u8 {
        head.first().map_or(0, |first| first & !HAS_PAGES)
    }

    /// Estimates the bytes that the pages of this `value` take in a log entry, where the name of each
    /// repeats `key`. 0 if the value has no pages.
    pub fn bytes_of_pages(self, key: &[u8], value: &Bytes) -> u64 {
        let has_pages = self != Kind::String && number_in_head(value).is_some();
        let Some(head) = has_pages.then(|| Head::read(value)).flatten() else { return 0 };
        // A node is half full after it has split. The owner page has no items.
        let bytes = head.stored_bytes();
        let pages = bytes.div_ceil(NODE_BYTES_MAX as u64 / 2).min(head.last_page) + 1;
        bytes.saturating_add(pages.saturating_mul((key.len() + SUFFIX_BYTES) as u64))
    }
}

/// The value stored under a collection's key: its metadata and the roots of its trees.
#[derive(Clone, Debug, Default)]
pub(crate) struct Head {
    /// The encoding tag that was set for the collection. Below 128.
    pub encoding: u8,
    /// The pseudo-random id in the keys of the collection's pages, assigned with the first page.
    pub number: Option<u128>,
    /// The highest page number allocated so far.
    pub last_page: u64,
    pub meta: Bytes,
    pub roots: Vec<Node>,
    /// The size of the items in the litter.
    pub(super) litter_bytes: u64,
    /// Set while a tree has stale items.
    pub(super) staleness: Option<Box<Staleness>>,
}

/// True if `row` is the head of a collection with litter or stale items.
pub fn has_chores(row: &Row) -> bool {
    row.flags != 0 && head_has_chores(&row.value)
}

/// As [`has_chores`], for the value of a row that is a head.
pub(super) fn head_has_chores(value: &[u8]) -> bool {
    let Some(mut rest) = number_in_head(value).and(value.get(17..)) else { return false };
    take_number(&mut rest);
    std::iter::from_fn(|| take_bytes(&mut rest)).skip(1).any(<[u8]>::is_empty)
}

impl Head {
    /// Decodes a head; `None` if the bytes are invalid.
    pub(crate) fn read(value: &Bytes) -> Option<Head> {
        let (number, encoding) = (number_in_head(value), Kind::encoding_in(value));
        let mut rest = value.get(if number.is_some() { 17 } else { 1 }..)?;
        let last_page = if number.is_some() { take_number(&mut rest)? } else { OWNER };
        let meta = value.slice_ref(take_bytes(&mut rest)?);
        let mut head = Head { encoding, number, last_page, meta, ..Head::default() };
        let root = |rest: &mut &[u8]| Node::read(value.slice_ref(take_bytes(rest)?));
        while rest.first().is_some_and(|length| *length != 0) {
            head.roots.push(root(&mut rest)?);
        }
        if rest.split_off_first().is_some() {
            *head.root_mut(LITTER) = root(&mut rest)?;
            head.litter_bytes = take_number(&mut rest)?;
            if !rest.is_empty() {
                head.staleness = Some(Box::new(Staleness::read(rest)?));
            }
        }
        Some(head)
    }

    pub(super) fn encode(&self) -> Bytes {
        let roots: usize = self.roots.iter().map(|root| root.bytes().len() + 2).sum();
        let mut out = Vec::with_capacity(24 + self.meta.len() + roots);
        out.push(self.encoding | if self.number.is_some() { HAS_PAGES } else { 0 });
        if let Some(number) = self.number {
            out.extend_from_slice(&number.to_be_bytes());
            put_number(&mut out, self.last_page);
        }
        put_bytes(&mut out, &self.meta);
        self.item_roots().for_each(|root| put_bytes(&mut out, root.bytes()));
        if self.has_chores() {
            // Earlier releases take this for an invalid root, so they cannot revive stale items.
            out.push(0);
            put_bytes(&mut out, self.root(LITTER).bytes());
            put_number(&mut out, self.litter_bytes);
            self.staleness.iter().for_each(|staleness| staleness.put(&mut out));
        }
        out.into()
    }

    pub(super) fn has_chores(&self) -> bool {
        self.staleness.is_some() || !self.root(LITTER).is_empty()
    }

    pub(super) fn root(&self, tree: Tree) -> &Node {
        self.roots.get(tree.0).unwrap_or(&EMPTY)
    }

    pub(super) fn root_mut(&mut self, tree: Tree) -> &mut Node {
        if self.roots.len() <= tree.0 {
            self.roots.resize(tree.0 + 1, Node::EMPTY);
        }
        &mut self.roots[tree.0]
    }

    /// The roots of all trees but the litter.
    pub(super) fn item_roots(&self) -> impl Iterator<Item = &Node> {
        self.roots.iter().take(LITTER.0)
    }

    /// The number of elements of a collection of this `kind`.
    pub(crate) fn elements(&self, kind: Kind) -> u64 {
        let has_stale_names = kind == Kind::SortedSet && self.staleness.is_some();
        self.root(Tree(usize::from(has_stale_names))).link(0).count
    }

    /// The bytes of the items in the pages of the trees.
    pub(crate) fn paged_bytes(&self) -> u64 {
        self.roots.iter().filter(|root| root.level() > 0).map(|root| root.link(0).bytes).sum()
    }

    /// As [`Head::paged_bytes`], with the litter.
    pub(crate) fn stored_bytes(&self) -> u64 {
        self.paged_bytes().saturating_add(self.litter_bytes)
    }

    /// The pages that the roots refer to.
    pub(crate) fn children(&self) -> impl Iterator<Item = u64> {
        self.roots.iter().flat_map(Node::children)
    }
}
