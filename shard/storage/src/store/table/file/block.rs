//! A block of a table file in memory: a list of keys and values, in key order. Rows and indexes both have this form.

use std::ops::Range;

use bytes::BufMut;

use crate::range::KeyRange;

/// The two lengths before each entry.
pub(super) const LENGTHS_BYTES: usize = 8;

/// Appends an entry to the bytes of a block.
pub(super) fn put_entry(block: &mut Vec<u8>, key: &[u8], value: &[u8]) {
    for part in [key, value] {
        block.put_u32_le(u32::try_from(part.len()).expect("keys and rows stay far below 4 GiB"));
    }
    block.extend_from_slice(key);
    block.extend_from_slice(value);
}

/// A verified and decompressed block.
pub(crate) struct Block {
    bytes: Vec<u8>,
    /// For each entry, the offsets of its key, of its value, and of its end.
    entries: Vec<[u32; 3]>,
}

impl Block {
    /// Finds the entries of a block; `None` if it ends inside one.
    pub(super) fn parse(bytes: Vec<u8>) -> Option<Block> {
        let number = |at: u32| Some(u32::from_le_bytes(*bytes.get(at as usize..)?.first_chunk()?));
        let (mut entries, mut end) = (Vec::with_capacity(32), 0_u32);
        while end as usize != bytes.len() {
            let key = end.checked_add(LENGTHS_BYTES as u32)?;
            let value = key.checked_add(number(end)?)?;
            end = value.checked_add(number(end + 4)?)?;
            entries.push([key, value, end]);
        }
        Some(Block { bytes, entries })
    }

    /// A block that has no entries, but the bits of a filter.
    pub(super) fn of_bits(bytes: Vec<u8>) -> Option<Block> {
        Some(Block { bytes, entries: Vec::new() })
    }

    pub(super) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.bytes.capacity() + self.entries.capacity() * size_of::<[u32; 3]>()
    }

    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    #[inline]
    pub(crate) fn key(&self, at: usize) -> &[u8] {
        self.key_of(&self.entries[at])
    }

    #[inline]
    pub(crate) fn value(&self, at: usize) -> &[u8] {
        let [_, value, end] = self.entries[at];
        &self.bytes[value as usize..end as usize]
    }

    #[inline]
    fn key_of(&self, [key, value, _]: &[u32; 3]) -> &[u8] {
        &self.bytes[*key as usize..*value as usize]
    }

    /// The number of entries below `key`.
    pub(super) fn count_below(&self, key: &[u8]) -> usize {
        self.entries.partition_point(|entry| self.key_of(entry) < key)
    }

    /// The last entry that is not above `key`. In an index, it leads to the only block that may have the key.
    pub(super) fn floor(&self, key: &[u8]) -> Option<usize> {
        self.entries.partition_point(|entry| self.key_of(entry) <= key).checked_sub(1)
    }

    /// The rows in `range`, or the entries of an index that may lead to such rows.
    pub(super) fn span(&self, range: &KeyRange, is_index: bool) -> Range<usize> {
        let start = match is_index {
            true => self.floor(&range.start).unwrap_or(0),
            false => self.count_below(&range.start),
        };
        start..range.end.as_ref().map_or(self.len(), |end| self.count_below(end))
    }
}
