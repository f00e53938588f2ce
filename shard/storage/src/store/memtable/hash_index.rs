//! An open-addressing hash table that maps the hashes of keys to the positions of their entries.
//!
//! The table uses linear probing. Unlike a general hash table it can return a candidate without
//! comparing its key ([`HashIndex::candidate`]), so that the entries of many keys can be prefetched
//! at once.
//!
//! Invariants:
//!
//! * At least a quarter of the slots is free, so every probe sequence is short.
//! * Positions are added, never removed.
//!
//! What is absent: keys, which the caller compares.

/// Index of an entry, in order of insertion.
pub(super) type Position = u32;

/// Number of slots of the first allocation. Always a power of two.
const SLOTS_MIN: usize = 8;

/// A slot of the table. The upper half is the key's hash, which is needed to grow the table and
/// saves most key comparisons. The lower half is the position plus one; 0 marks a free slot.
type Slot = u64;

/// A hash table from the hashes of keys to the positions of their entries.
#[derive(Debug, Default)]
pub(super) struct HashIndex {
    slots: Vec<Slot>,
    count: usize,
}

impl HashIndex {
    /// The position with this `hash` that `is_it` accepts.
    pub(super) fn find(&self, hash: u32, is_it: impl Fn(Position) -> bool) -> Option<Position> {
        let mut at = self.first_slot(hash)?;
        loop {
            match self.slots[at] {
                0 => return None,
                slot if hash_of(slot) == hash && is_it(position_of(slot)) => {
                    return Some(position_of(slot));
                }
                _ => at = (at + 1) & (self.slots.len() - 1),
            }
        }
    }

    /// The first position with this `hash`, without reading its key: nearly always the right one if the key is present.
    pub(super) fn candidate(&self, hash: u32) -> Option<Position> {
        self.find(hash, |_| true)
    }

    /// Adds a position that is not in the table.
    pub(super) fn insert(&mut self, hash: u32, position: Position) {
        if self.count + self.slots.len() / 4 >= self.slots.len() {
            self.grow();
        }
        self.count += 1;
        self.place(u64::from(hash) << 32 | (u64::from(position) + 1));
    }

    fn grow(&mut self) {
        let slots = vec![0; (self.slots.len() * 2).max(SLOTS_MIN)];
        let old = std::mem::replace(&mut self.slots, slots);
        old.into_iter().filter(|slot| *slot != 0).for_each(|slot| self.place(slot));
    }

    fn place(&mut self, slot: Slot) {
        let mut at = self.first_slot(hash_of(slot)).expect("there is a free slot");
        while self.slots[at] != 0 {
            at = (at + 1) & (self.slots.len() - 1);
        }
        self.slots[at] = slot;
    }

    /// Where the search for `hash` begins; `None` if there are no slots yet.
    fn first_slot(&self, hash: u32) -> Option<usize> {
        (!self.slots.is_empty()).then(|| hash as usize & (self.slots.len() - 1))
    }
}

fn hash_of(slot: Slot) -> u32 {
    (slot >> 32) as u32
}

fn position_of(slot: Slot) -> Position {
    slot as u32 - 1
}
