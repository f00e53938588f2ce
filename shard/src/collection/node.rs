//! The bytes of a node of a tree: its level, then slots with a key and a value each.
//!
//! The slots of a leaf (level 0) are the items. The slots of an inner node are [`Link`]s with
//! separator keys: each separator is greater than all keys left of its child, and at most the
//! child's smallest key. The first separator is empty. Nodes are edited by splicing their bytes,
//! without decoding them.

use bytes::Bytes;
use std::ops::Range;

/// A node larger than this is split, unless it has too few slots.
pub(super) const NODE_BYTES_MAX: usize = 1024;

/// An encoded B+ tree node in which no slot is truncated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Node(Bytes);

/// One slot of a node.
#[derive(Clone, Debug)]
pub(super) struct Slot<'a> {
    /// The slot's byte range in the node.
    pub locator: Range<usize>,
    pub key: &'a [u8],
    pub value: &'a [u8],
}

/// An inner node's reference to a child, with the totals of the child's subtree.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Link {
    pub page: u64,
    /// The number of items in the subtree; `bytes` is the size of their slots.
    pub count: u64,
    pub bytes: u64,
}

/// A child of an inner node, as far as its parent describes it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Child {
    pub page: u64,
    pub level: u8,
    /// The size of the child's page: exact for a leaf, and an estimate for an inner node.
    pub bytes: usize,
}

/// Appends a varint: seven bits per byte, the lowest first.
pub(super) fn put_number(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

#[inline]
pub(super) fn take_number(input: &mut &[u8]) -> Option<u64> {
    let (mut number, mut shift) = (0, 0);
    while shift < 64 {
        let (byte, rest) = input.split_first()?;
        *input = rest;
        number |= u64::from(byte & 0x7f) << shift;
        if *byte < 0x80 {
            return Some(number);
        }
        shift += 7;
    }
    None
}

pub(super) fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_number(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

#[inline]
pub(super) fn take_bytes<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = usize::try_from(take_number(input)?).ok()?;
    let (bytes, rest) = input.split_at_checked(length)?;
    *input = rest;
    Some(bytes)
}

/// Appends a slot.
pub(super) fn put_slot(out: &mut Vec<u8>, key: &[u8], value: &[u8]) {
    put_bytes(out, key);
    put_bytes(out, value);
}

impl Link {
    /// Appends the link as a slot with `key`.
    pub(super) fn put(self, out: &mut Vec<u8>, key: &[u8]) {
        put_bytes(out, key);
        out.push(0);
        let start = out.len();
        [self.page, self.count, self.bytes].into_iter().for_each(|number| put_number(out, number));
        out[start - 1] = (out.len() - start) as u8;
    }
}

impl Slot<'_> {
    /// Decodes the slot's value as a link. Only for slots of inner nodes.
    #[inline]
    pub(super) fn link(&self) -> Link {
        let mut input = self.value;
        let mut next = || take_number(&mut input).unwrap_or(0);
        Link { page: next(), count: next(), bytes: next() }
    }
}

impl Node {
    pub(super) const EMPTY: Node = Node(Bytes::from_static(&[0]));

    /// Validates an encoded node; `None` if the bytes are invalid.
    pub(crate) fn read(bytes: Bytes) -> Option<Node> {
        let node = Node(bytes);
        let end = node.slots().last().map_or(1, |slot| slot.locator.end);
        (end == node.0.len() && (node.level() == 0 || !node.is_empty())).then_some(node)
    }

    /// A node with these encoded slots. An inner node's first key is dropped.
    pub(super) fn of(level: u8, slots: &[&[u8]]) -> Node {
        let mut bytes = Vec::with_capacity(1 + slots.iter().map(|it| it.len()).sum::<usize>());
        bytes.push(level);
        slots.iter().for_each(|part| bytes.extend_from_slice(part));
        let mut rest = &bytes[1..];
        if level > 0 && take_bytes(&mut rest).is_some_and(|key| !key.is_empty()) {
            let end = bytes.len() - rest.len();
            bytes.splice(1..end, [0]);
        }
        if bytes.len() == 1 { Node::EMPTY } else { Node(bytes.into()) }
    }

    pub(crate) fn bytes(&self) -> &Bytes {
        &self.0
    }

    pub(crate) fn level(&self) -> u8 {
        self.0[0]
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.len() == 1
    }

    pub(super) fn slots(&self) -> impl Iterator<Item = Slot<'_>> {
        let (length, mut rest) = (self.0.len(), self.0.get(1..).unwrap_or_default());
        std::iter::from_fn(move || {
            let start = length - rest.len();
            let (key, value) = (take_bytes(&mut rest)?, take_bytes(&mut rest)?);
            Some(Slot { locator: start..length - rest.len(), key, value })
        })
    }

    /// The page numbers of the node's children.
    pub(crate) fn children(&self) -> impl Iterator<Item = u64> {
        self.slots().take_while(|_| self.level() > 0).map(|slot| slot.link().page)
    }

    /// The node's children, with their sizes.
    pub(crate) fn sized_children(&self) -> impl Iterator<Item = Child> {
        self.slots().map_while(|slot| {
            let (level, link) = (self.level().checked_sub(1)?, slot.link());
            let bytes = if level == 0 { link.bytes as usize + 1 } else { NODE_BYTES_MAX };
            Some(Child { page: link.page, level, bytes })
        })
    }

    /// The node with `slots` instead of those at `locator`.
    pub(super) fn splice(&self, locator: Range<usize>, slots: &[u8]) -> Node {
        Node::of(self.level(), &[&self.0[1..locator.start], slots, &self.0[locator.end..]])
    }

    /// The link by which a parent refers to this node if it is stored in `page`.
    pub(super) fn link(&self, page: u64) -> Link {
        if self.level() == 0 {
            return Link {
                page,
                count: self.slots().count() as u64,
                bytes: self.0.len() as u64 - 1,
            };
        }
        self.slots().map(|slot| slot.link()).fold(Link { page, ..Link::default() }, |sum, link| {
            Link { page, count: sum.count + link.count, bytes: sum.bytes + link.bytes }
        })
    }

    /// Splits the node into two halves and their separator key; `None` if it is small enough or has
    /// too few slots. Each half of an inner node keeps at least two slots, however long the keys
    /// are, or the tree's height would grow without bound.
    pub(super) fn halves(&self) -> Option<(Node, Bytes, Node)> {
        if self.0.len() <= NODE_BYTES_MAX {
            return None;
        }
        let slots: Vec<Slot<'_>> = self.slots().collect();
        let least = if self.level() == 0 { 1 } else { 2 };
        let places = least..(slots.len() + 1).saturating_sub(least);
        let at = places.min_by_key(|at| slots[*at].locator.start.abs_diff(self.0.len() / 2))?;
        let (last, first) = (slots[at - 1].key, slots[at].key);
        let common = last.iter().zip(first).take_while(|(one, other)| one == other).count();
        let key = if self.level() == 0 { &first[..first.len().min(common + 1)] } else { first };
        let (low, high) = self.0[1..].split_at(slots[at].locator.start - 1);
        let half = |slots| Node::of(self.level(), &[slots]);
        Some((half(low), self.0.slice_ref(key), half(high)))
    }

    /// Merges this node with its right sibling `next`; `key` is their separator.
    pub(super) fn join(&self, key: &[u8], next: &Node) -> Node {
        if self.level() == 0 {
            return Node::of(0, &[&self.0[1..], &next.0[1..]]);
        }
        let mut first_key = Vec::new();
        put_bytes(&mut first_key, key);
        Node::of(self.level(), &[&self.0[1..], &first_key, &next.0[2..]])
    }
}
