//! A map from keys to values for memtables: lookups by hash, scans in key order.
//!
//! Lookups and overwrites are nearly all that a memtable does. They take one hash table probe
//! instead of a descent through a tree, where every level is a cache miss. Only scans and
//! checkpoints need the key order. It is kept in a separate tree, which the first of them builds from all keys at once.
//! That costs a fraction of inserting them one by one. From then on new keys are inserted in small, sorted groups.
//!
//! Invariants:
//!
//! * Keys are added, never removed: an entry keeps its position.
//! * The tree has the entries up to some position. Adding to it takes a fraction of a millisecond at a time.
//! * Nothing depends on hash values: hash tables are searched, never iterated.
//!
//! What is absent: locks, versions, the meaning of values.

use std::collections::BTreeMap;
use std::hash::BuildHasher;
use std::ops::Bound;

use bytes::Bytes;
use foldhash::fast::RandomState;

use super::hash_index::{HashIndex, Position};
use super::key::Key;

/// Number of new keys that are inserted into the ordered tree together: enough to profit from
/// shared paths through the tree, few enough to take a fraction of a millisecond.
const UNORDERED_MAX: usize = 1024;

/// Number of entries per allocation. A full piece is never reallocated.
const PIECE_ENTRIES: usize = 128;

/// A map from keys to values of type `V`.
#[derive(Debug)]
pub(crate) struct KeyMap<V> {
    hasher: RandomState,
    by_hash: HashIndex,
    /// The entries, in pieces of [`PIECE_ENTRIES`]; all pieces but the last are full.
    pieces: Vec<Vec<(Key, V)>>,
    /// `None` until a reader has needed the order.
    ordered: Option<KeyOrder>,
}

/// The positions of entries by their keys.
pub(crate) type KeyOrder = BTreeMap<Key, Position>;

/// The value of a key, or a place to insert it.
pub(crate) enum Entry<'a, V> {
    Occupied(&'a mut V),
    Vacant(Vacant<'a, V>),
}

/// A place to insert a missing key.
pub(crate) struct Vacant<'a, V> {
    rows: &'a mut KeyMap<V>,
    hash: u32,
}

impl<V> Default for KeyMap<V> {
    fn default() -> KeyMap<V> {
        KeyMap {
            hasher: RandomState::default(),
            by_hash: HashIndex::default(),
            pieces: Vec::new(),
            ordered: None,
        }
    }
}

impl<V> KeyMap<V> {
    /// The value of `key`.
    pub(crate) fn get(&self, key: &[u8]) -> Option<&V> {
        self.find(self.hash(key), key).map(|position| &self.entry_at(position).1)
    }

    /// The value of `key`, or a place to insert it.
    pub(crate) fn entry(&mut self, key: &[u8]) -> Entry<'_, V> {
        let hash = self.hash(key);
        match self.find(hash, key) {
            Some(position) => {
                let (piece, at) = split(position);
                Entry::Occupied(&mut self.pieces[piece][at].1)
            }
            None => Entry::Vacant(Vacant { rows: self, hash }),
        }
    }

    /// Fills `found` with the entries that writes of `keys` will probably touch, for prefetching.
    /// No key is compared, so that the cache misses of different keys overlap. A missing or
    /// wrong candidate only costs a cache miss later.
    pub(crate) fn candidates<'a>(&'a self, keys: &[Bytes], found: &mut [Option<&'a (Key, V)>]) {
        for (found, key) in found.iter_mut().zip(keys) {
            *found = self.by_hash.candidate(self.hash(key)).map(|at| self.entry_at(at));
        }
    }

    /// True if [`KeyMap::range`] may be called.
    pub(crate) fn is_ordered(&self) -> bool {
        self.has_tree() && self.unordered() == 0
    }

    /// True after [`KeyMap::set_tree`].
    pub(crate) fn has_tree(&self) -> bool {
        self.ordered.is_some()
    }

    pub(crate) fn len(&self) -> usize {
        self.pieces.last().map_or(0, |last| (self.pieces.len() - 1) * PIECE_ENTRIES + last.len())
    }

    fn unordered(&self) -> usize {
        self.len() - self.ordered.as_ref().map_or(0, BTreeMap::len)
    }

    /// Copies of the keys from position `first` on, [`UNORDERED_MAX`] at most.
    pub(crate) fn keys_from(&self, first: usize) -> impl Iterator<Item = (Key, Position)> {
        let positions = first as Position..self.len().min(first + UNORDERED_MAX) as Position;
        positions.map(|position| (self.entry_at(position).0.clone(), position))
    }

    /// Takes over the tree of the keys up to some position.
    pub(crate) fn set_tree(&mut self, tree: KeyOrder) {
        assert!(self.ordered.replace(tree).is_none(), "the tree is built once");
    }

    /// Inserts up to [`UNORDERED_MAX`] new keys into the tree.
    pub(crate) fn order(&mut self) {
        let mut keys: Vec<_> = self.keys_from(self.len() - self.unordered()).collect();
        keys.sort_unstable();
        self.ordered.get_or_insert_default().extend(keys);
    }

    /// The keys within `bounds` and their values, in key order.
    ///
    /// # Panics
    ///
    /// If new keys were not put in order ([`KeyMap::order`]).
    pub(crate) fn range<'a>(
        &'a self,
        bounds: (Bound<&[u8]>, Bound<&[u8]>),
    ) -> impl DoubleEndedIterator<Item = (&'a Key, &'a V)> {
        let Some(ordered) = self.ordered.as_ref().filter(|_| self.is_ordered()) else {
            panic!("{} new keys are not in order yet", self.unordered());
        };
        let range = ordered.range::<[u8], _>(bounds);
        range.map(|(key, position)| (key, &self.entry_at(*position).1))
    }

    /// All keys and their values, in key order.
    ///
    /// # Panics
    ///
    /// As [`KeyMap::range`].
    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = (&Key, &V)> {
        self.range((Bound::Unbounded, Bound::Unbounded))
    }

    fn hash(&self, key: &[u8]) -> u32 {
        (self.hasher.hash_one(key) >> 32) as u32
    }

    fn find(&self, hash: u32, key: &[u8]) -> Option<Position> {
        self.by_hash.find(hash, |position| self.entry_at(position).0.as_slice() == key)
    }

    fn entry_at(&self, position: Position) -> &(Key, V) {
        let (piece, at) = split(position);
        &self.pieces[piece][at]
    }

    fn push(&mut self, key: Key, value: V) -> Position {
        if self.pieces.last().is_none_or(|piece| piece.len() == PIECE_ENTRIES) {
            // The first piece grows on demand: a node has many shards, and most hold few rows.
            let is_first = self.pieces.is_empty();
            let piece = if is_first { Vec::new() } else { Vec::with_capacity(PIECE_ENTRIES) };
            self.pieces.push(piece);
        }
        let number = self.pieces.len() - 1;
        let piece = &mut self.pieces[number];
        let position = number * PIECE_ENTRIES + piece.len();
        piece.push((key, value));
        Position::try_from(position).expect("a memtable is cut off long before 2^32 keys")
    }
}

impl<V> Vacant<'_, V> {
    /// Inserts `key`, which must be the one passed to [`KeyMap::entry`].
    pub(crate) fn insert(self, key: &Bytes, value: V) {
        let Vacant { rows, hash } = self;
        let position = rows.push(Key::new(key), value);
        rows.by_hash.insert(hash, position);
        if rows.has_tree() && rows.len().is_multiple_of(UNORDERED_MAX) {
            rows.order();
        }
    }
}

fn split(position: Position) -> (usize, usize) {
    let position = position as usize;
    (position / PIECE_ENTRIES, position % PIECE_ENTRIES)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn put(rows: &mut KeyMap<u64>, key: &Bytes, value: u64) {
        match rows.entry(key) {
            Entry::Occupied(old) => *old = value,
            Entry::Vacant(vacant) => vacant.insert(key, value),
        }
    }

    fn walked(rows: &KeyMap<u64>) -> Vec<(Vec<u8>, u64)> {
        rows.iter().map(|(key, value)| (key.as_slice().to_vec(), *value)).collect()
    }

    #[derive(Clone, Debug)]
    enum ImportStep {
        Put(Bytes, u64),
        Range(Bytes, Bytes),
    }

    /// Short keys that repeat, and keys too long to be stored inline.
    fn keys() -> impl Strategy<Value = Bytes> {
        prop_oneof![
            proptest::collection::vec(0u8..4, 0..5).prop_map(Bytes::from),
            (0u8..20).prop_map(|tail| Bytes::from([vec![b'k'; 60], vec![tail]].concat())),
        ]
    }

    proptest! {
        #[test]
        fn rows_are_a_map(
            steps in proptest::collection::vec(
                prop_oneof![
                    9 => (keys(), any::<u64>()).prop_map(|(key, value)| ImportStep::Put(key, value)),
                    1 => (keys(), keys()).prop_map(|(from, to)| ImportStep::Range(from, to)),
                ],
                0..400,
            ),
        ) {
            let (mut rows, mut model) = (KeyMap::default(), BTreeMap::new());
            for step in steps {
                match step {
                    ImportStep::Put(key, value) => {
                        put(&mut rows, &key, value);
                        model.insert(key.clone(), value);
                        prop_assert_eq!(rows.get(&key), Some(&value));
                    }
                    ImportStep::Range(from, to) => {
                        let bounds = (Bound::Included(&from[..]), Bound::Unbounded);
                        rows.order();
                        let found: Vec<_> = rows.range(bounds).rev().map(|it| *it.1).collect();
                        let expected: Vec<_> =
                            model.range(from.clone()..).rev().map(|it| *it.1).collect();
                        prop_assert_eq!(found, expected);
                        prop_assert_eq!(rows.get(&to), model.get(&to));
                    }
                }
            }
            rows.order();
            let expected: Vec<_> = model.iter().map(|(key, it)| (key.to_vec(), *it)).collect();
            prop_assert_eq!(walked(&rows), expected);
        }
    }

    #[test]
    fn many_keys_are_found_and_in_order_while_tables_and_pieces_grow() {
        let mut rows = KeyMap::default();
        rows.set_tree(KeyOrder::new());
        // 7919 and the number of keys are coprime: each key comes once, in no order.
        let keys: Vec<_> =
            (0..20_000u64).map(|at| Bytes::from(format!("{:08}", at * 7919 % 20_000))).collect();
        for (at, key) in keys.iter().enumerate() {
            put(&mut rows, key, at as u64);
            assert!(rows.unordered() < UNORDERED_MAX);
        }
        for (at, key) in keys.iter().enumerate() {
            assert_eq!(rows.get(key), Some(&(at as u64)));
        }
        assert_eq!(rows.get(b"00020000"), None);
        rows.order();
        let walked = walked(&rows);
        assert_eq!(walked.len(), 20_000);
        assert!(walked.is_sorted_by(|a, b| a.0 < b.0));
    }

    #[test]
    #[should_panic(expected = "1 new keys are not in order yet")]
    fn unordered_keys_cannot_be_scanned() {
        let mut rows = KeyMap::default();
        put(&mut rows, &Bytes::from_static(b"a"), 1);
        let _ = rows.iter();
    }
}
