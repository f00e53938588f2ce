//! The bytes of a node of a tree: its level, then slots with a key and a value each.
//!
//! The slots of a leaf (level 0) are the items. The slots of an inner node are [`Link`]s with
//! separator keys: each separator is greater than all keys left of its child, and at most the
//! child's smallest key. The first separator is empty. A node stays encoded: reading it only notes
//! where its slots begin, and editing it splices its bytes in place.

use bytes::Bytes;
use std::ops::Range;

/// A node larger than this is split, unless it has too few slots.
pub(super) const NODE_BYTES_MAX: usize = 1024;

/// An encoded B+ tree node in which no slot is truncated.
#[derive(Clone, Debug)]
pub(crate) struct Node {
    body: Body,
    /// The offset of each slot.
    starts: Vec<u32>,
}

/// The bytes of a node, which are copied at its first change.
#[derive(Clone, Debug)]
enum Body {
    Shared(Bytes),
    Changed(Vec<u8>),
}

/// One slot of a node.
#[derive(Clone, Copy, Debug)]
pub(super) struct Slot<'a> {
    pub key: &'a [u8],
    pub value: &'a [u8],
}

/// Which part of a split node is filled. A tree that grows at one end leaves full pages behind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fill {
    Even,
    Low,
    High,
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

#[inline(always)]
pub(super) fn take_number(input: &mut &[u8]) -> Option<u64> {
    let (number, rest) = match *input {
        [low @ ..0x80, rest @ ..] => (u64::from(*low), rest),
        [low, high @ ..0x80, rest @ ..] => (u64::from(low & 0x7f) | u64::from(*high) << 7, rest),
        long => split_number(long)?,
    };
    *input = rest;
    Some(number)
}

fn split_number(mut input: &[u8]) -> Option<(u64, &[u8])> {
    let (mut number, mut shift) = (0, 0);
    while shift < 64 {
        let byte = input.split_off_first()?;
        number |= u64::from(byte & 0x7f) << shift;
        if *byte < 0x80 {
            return Some((number, input));
        }
        shift += 7;
    }
    None
}

pub(super) fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_number(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

#[inline(always)]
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
    /// Estimates the pages of the subtree. A node is half full after it has split.
    pub(super) fn pages(self) -> u64 {
        self.bytes.div_ceil(NODE_BYTES_MAX as u64 / 2).min(self.count)
    }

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

/// Appends the offsets of the encoded `slots`, of which the first is at `offset`; `None` if one is truncated.
fn index(slots: &[u8], offset: usize, starts: &mut Vec<u32>) -> Option<()> {
    let (end, mut rest) = (u32::try_from(offset + slots.len()).ok()?, slots);
    while !rest.is_empty() {
        starts.push(end - rest.len() as u32);
        take_bytes(&mut rest)?;
        take_bytes(&mut rest)?;
    }
    Some(())
}

impl Default for Node {
    fn default() -> Node {
        Node::EMPTY
    }
}

/// Reading.
impl Node {
    pub(super) const EMPTY: Node =
        Node { body: Body::Shared(Bytes::from_static(&[0])), starts: Vec::new() };

    /// Validates an encoded node; `None` if the bytes are invalid.
    pub(crate) fn read(bytes: Bytes) -> Option<Node> {
        let (level, slots) = bytes.split_first()?;
        let mut starts = Vec::with_capacity(slots.len().min(NODE_BYTES_MAX) / 6);
        index(slots, 1, &mut starts)?;
        (*level == 0 || !starts.is_empty()).then_some(Node { body: Body::Shared(bytes), starts })
    }

    #[inline]
    pub(super) fn bytes(&self) -> &[u8] {
        match &self.body {
            Body::Shared(bytes) => bytes,
            Body::Changed(bytes) => bytes,
        }
    }

    pub(crate) fn into_bytes(self) -> Bytes {
        match self.body {
            Body::Shared(bytes) => bytes,
            Body::Changed(bytes) => bytes.into_boxed_slice().into(),
        }
    }

    /// `part` of the node's bytes, without a copy unless the node was changed.
    pub(super) fn share(&self, part: &[u8]) -> Bytes {
        match &self.body {
            Body::Shared(bytes) => bytes.slice_ref(part),
            Body::Changed(_) => Bytes::copy_from_slice(part),
        }
    }

    #[inline]
    pub(crate) fn level(&self) -> u8 {
        self.bytes()[0]
    }

    /// The number of slots.
    #[inline]
    pub(super) fn len(&self) -> usize {
        self.starts.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.starts.is_empty()
    }

    /// Where the slot `at` begins, or else where the last one ends.
    #[inline]
    fn offset(&self, at: usize) -> usize {
        self.starts.get(at).map_or(self.bytes().len(), |start| *start as usize)
    }

    #[inline]
    pub(super) fn slot(&self, at: usize) -> Slot<'_> {
        let mut rest = &self.bytes()[self.starts[at] as usize..];
        let mut next = || take_bytes(&mut rest).unwrap_or_default();
        Slot { key: next(), value: next() }
    }

    /// The links in these slots of an inner node.
    pub(super) fn links(&self, slots: Range<usize>) -> impl Iterator<Item = Link> {
        slots.map(|at| self.slot(at).link())
    }

    /// The first slot with `key`, or else the place for one.
    pub(super) fn search(&self, key: &[u8]) -> Result<usize, usize> {
        let bytes = self.bytes();
        let key_at = |start: &u32| take_bytes(&mut &bytes[*start as usize..]).unwrap_or_default();
        let at = self.starts.partition_point(|start| key_at(start) < key);
        if self.starts.get(at).map(key_at) == Some(key) { Ok(at) } else { Err(at) }
    }

    /// The slot of an inner node whose child has the place of `key`.
    pub(super) fn child_for_key(&self, key: &[u8]) -> usize {
        self.search(key).unwrap_or_else(|at| at.saturating_sub(1))
    }

    /// The slot of an inner node whose child has `rank`, and the rank within that child. A rank past
    /// the last item belongs to the last child.
    pub(super) fn child_for_rank(&self, mut rank: u64) -> (usize, u64) {
        let last = self.len() - 1;
        if rank == u64::MAX {
            return (last, rank);
        }
        for (at, link) in self.links(0..last).enumerate() {
            if rank < link.count {
                return (at, rank);
            }
            rank -= link.count;
        }
        (last, rank)
    }

    /// The page numbers of the node's children.
    pub(crate) fn children(&self) -> impl Iterator<Item = u64> {
        self.sized_children().map(|child| child.page)
    }

    /// The node's children, with their sizes.
    pub(crate) fn sized_children(&self) -> impl Iterator<Item = Child> {
        self.links(0..self.len()).map_while(|link| {
            let level = self.level().checked_sub(1)?;
            let bytes = if level == 0 { link.bytes as usize + 1 } else { NODE_BYTES_MAX };
            Some(Child { page: link.page, level, bytes })
        })
    }

    /// The link by which a parent refers to this node if it is stored in `page`.
    pub(super) fn link(&self, page: u64) -> Link {
        if self.level() == 0 {
            return Link { page, count: self.len() as u64, bytes: self.bytes().len() as u64 - 1 };
        }
        self.links(0..self.len()).fold(Link { page, ..Link::default() }, |sum, link| Link {
            page,
            count: sum.count + link.count,
            bytes: sum.bytes + link.bytes,
        })
    }
}

/// Editing.
impl Node {
    /// A node with these encoded slots. An inner node's first key is dropped.
    pub(super) fn of(level: u8, slots: &[u8]) -> Node {
        let mut bytes = Vec::with_capacity(1 + slots.len());
        bytes.push(level);
        let mut node = Node { body: Body::Changed(bytes), starts: Vec::new() };
        node.splice(0..0, slots);
        node
    }

    /// Replaces the slots `old` by the encoded slots `new`. An inner node's first key is dropped.
    pub(super) fn splice(&mut self, old: Range<usize>, new: &[u8]) {
        let (start, end) = (self.offset(old.start), self.offset(old.end));
        match &mut self.body {
            Body::Shared(bytes) => {
                self.body = Body::Changed([&bytes[..start], new, &bytes[end..]].concat());
            }
            Body::Changed(bytes) => {
                let (length, new_end) = (bytes.len(), start + new.len());
                if new_end != end {
                    bytes.resize(length + new_end.saturating_sub(end), 0);
                    bytes.copy_within(end..length, new_end);
                    bytes.truncate(length + new_end - end);
                }
                bytes[start..new_end].copy_from_slice(new);
            }
        }
        let (shift, count) = (new.len().wrapping_sub(end - start) as u32, self.len());
        if shift != 0 {
            self.starts[old.end..].iter_mut().for_each(|it| *it = it.wrapping_add(shift));
        }
        index(new, start, &mut self.starts).expect("new slots are whole");
        let added = self.len() - count;
        if added == old.len() {
            self.starts.copy_within(count.., old.start);
            self.starts.truncate(count);
        } else {
            self.starts[old.end..].rotate_right(added);
            self.starts.drain(old);
        }
        if self.is_empty() {
            *self = Node::EMPTY;
        } else if self.level() > 0 && self.bytes()[1] != 0 {
            let mut first = Vec::new();
            put_slot(&mut first, &[], self.slot(0).value);
            self.splice(0..1, &first);
        }
    }

    /// The slots with which the high part may begin if the node is split; none if it is small enough.
    /// Each part of an inner node keeps two slots, however long the keys are, or the tree's height
    /// would grow without bound.
    fn split_places(&self) -> Range<usize> {
        let least = if self.level() == 0 { 1 } else { 2 };
        let is_large = self.bytes().len() > NODE_BYTES_MAX;
        if is_large { least..(self.len() + 1).saturating_sub(least) } else { 0..0 }
    }

    pub(super) fn must_split(&self) -> bool {
        !self.split_places().is_empty()
    }

    /// If the node must split, takes its high part away, and returns that with its separator key.
    pub(super) fn split_off(&mut self, fill: Fill) -> Option<(Vec<u8>, Node)> {
        let (mut places, size) = (self.split_places(), self.bytes().len());
        let (lowest, highest) = (places.clone().next()?, places.end - 1);
        let at = match fill {
            Fill::Even => places.min_by_key(|at| self.offset(*at).abs_diff(size / 2))?,
            Fill::Low => places.rfind(|at| self.offset(*at) <= NODE_BYTES_MAX).unwrap_or(lowest),
            Fill::High => {
                places.find(|at| size - self.offset(*at) < NODE_BYTES_MAX).unwrap_or(highest)
            }
        };
        let (last, first) = (self.slot(at - 1).key, self.slot(at).key);
        let common = last.iter().zip(first).take_while(|(one, other)| one == other).count();
        let key = if self.level() == 0 { &first[..first.len().min(common + 1)] } else { first };
        let high = (key.to_vec(), Node::of(self.level(), &self.bytes()[self.offset(at)..]));
        self.splice(at..self.len(), &[]);
        Some(high)
    }

    /// Merges this node with its right sibling `next`; `key` is their separator.
    pub(super) fn join(&self, key: &[u8], next: &Node) -> Node {
        let mut slots = self.bytes()[1..].to_vec();
        let first = next.slot(0);
        put_slot(&mut slots, if self.level() == 0 { first.key } else { key }, first.value);
        slots.extend_from_slice(&next.bytes()[next.offset(1)..]);
        Node::of(self.level(), &slots)
    }
}
