//! The encoding of a collection's head, as specified in `docs/internals/collections.md`, and the kinds
//! of values.

use super::node::{NODE_BYTES_MAX, Node, put_bytes, put_number, take_bytes, take_number};
use crate::codec::DecodeError;
use bytes::Bytes;
use flotilla_storage::pages::{HAS_PAGES, OWNER, SUFFIX_BYTES, number_in_head};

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
        let bytes = head.paged_bytes();
        let pages = bytes.div_ceil(NODE_BYTES_MAX as u64 / 2).min(head.last_page) + 1;
        bytes.saturating_add(pages.saturating_mul((key.len() + SUFFIX_BYTES) as u64))
    }
}

/// The value stored under a collection's key: its metadata and the roots of its trees.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Head {
    /// The encoding tag that was set for the collection. Below 128.
    pub encoding: u8,
    /// The pseudo-random id in the keys of the collection's pages, assigned with the first page.
    pub number: Option<u128>,
    /// The highest page number allocated so far.
    pub last_page: u64,
    pub meta: Bytes,
    pub roots: Vec<Node>,
}

impl Head {
    /// Decodes a head; `None` if the bytes are invalid.
    pub(crate) fn read(value: &Bytes) -> Option<Head> {
        let (number, encoding) = (number_in_head(value), Kind::encoding_in(value));
        let mut rest = value.get(if number.is_some() { 17 } else { 1 }..)?;
        let last_page = if number.is_some() { take_number(&mut rest)? } else { OWNER };
        let (meta, mut roots) = (value.slice_ref(take_bytes(&mut rest)?), Vec::new());
        while !rest.is_empty() {
            roots.push(Node::read(value.slice_ref(take_bytes(&mut rest)?))?);
        }
        Some(Head { encoding, number, last_page, meta, roots })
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
        self.roots.iter().for_each(|root| put_bytes(&mut out, root.bytes()));
        out.into()
    }

    /// The number of items in the first tree.
    pub(crate) fn first_count(&self) -> u64 {
        self.roots.first().map_or(0, |root| root.link(0).count)
    }

    /// The bytes of the items in pages.
    pub(crate) fn paged_bytes(&self) -> u64 {
        self.roots.iter().filter(|root| root.level() > 0).map(|root| root.link(0).bytes).sum()
    }

    /// The pages that the roots refer to.
    pub(crate) fn children(&self) -> impl Iterator<Item = u64> {
        self.roots.iter().flat_map(Node::children)
    }
}
