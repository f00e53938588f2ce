//! Pages: the rows that hold a large collection, in addition to its *head*, the row under the
//! collection's key.
//!
//! ```text
//! name of a page:   key   MARKER   number of the collection   number of the page
//! stored under:           MARKER   number of the collection   number of the page
//! ```
//!
//! Above the store a page is addressed by its *name*, which counts as the collection's key for
//! ranges, routing and locks. The store keeps the page without that key, in a part of the key space
//! that scans, counts and range deletions skip. So removing or renaming a collection touches only
//! its head.
//!
//! Releases without collections accepted every key. A key that looks like a page name is stored and
//! scanned unchanged, and is escaped by an [`alias`] wherever page names may occur too. A key that
//! begins with the marker is [`renamed`] once its shard may have pages.
//!
//! Invariants:
//!
//! * No two collections in the rows of a shard ever have the same number, whether their heads exist
//!   or not.
//! * Page [`OWNER`] contains the key of the head. It is written first and removed last, because
//!   garbage collection finds dead pages through it.
//! * A shard that [cannot have pages](crate::store::Shard::set_pages_since) treats no key as a page
//!   name, and hides no key.
//!
//! What is absent: the content of heads and pages, and the removal of dead pages. Both belong to
//! the shard crate.

use crate::page_names::MARKER;
use crate::range::KeyRange;
use crate::store::Row;
use bytes::Bytes;
use std::cmp::Ordering;

pub use crate::page_names::{
    SUFFIX_BYTES, alias, has_marker, is_alias, is_name, key_of, name, position, stored, unaliased,
};

/// The first key after all stored pages.
const BEHIND_MARKER: &[u8] = b"\xff\xffredit";

/// The prefix that replaces the marker in a key that is [`renamed`].
const RENAMED: &[u8] = b"\xff\xffredit\0";

/// Number of the page that contains the key of its collection's head.
pub const OWNER: u64 = 0;

/// Upper bound of page numbers. Pages are numbered consecutively, so no collection reaches it.
pub(crate) const PAGES_MAX: u64 = 1 << 56;

/// Flag in the first byte of a collection's head: the collection has pages, and its number follows.
pub const HAS_PAGES: u8 = 0x80;

/// Identifies a collection page within a shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct PageId {
    /// The number of the collection.
    pub collection: u128,
    /// The number of the page.
    pub page: u64,
}

impl PageId {
    /// Parses the page id from a page's name or stored key; `None` if `key` does not end like one.
    pub fn of(key: &[u8]) -> Option<PageId> {
        let numbers = key.last_chunk::<SUFFIX_BYTES>()?.strip_prefix(MARKER)?;
        let collection = u128::from_be_bytes(*numbers.first_chunk()?);
        Some(PageId { collection, page: u64::from_be_bytes(*numbers.last_chunk()?) })
    }

    /// The page's key in the store.
    pub fn stored(self) -> Bytes {
        name(&[], self.collection, self.page)
    }
}

/// True for keys that no client may use.
pub fn is_reserved(key: &[u8]) -> bool {
    is_alias(key) || key.starts_with(MARKER)
}

/// Returns the new key for a client key of an earlier release that lies in the range of stored
/// pages; `None` for all other keys.
pub fn renamed(key: &[u8]) -> Option<Bytes> {
    Some([RENAMED, key.strip_prefix(MARKER)?].concat().into())
}

/// The part of the key space in which pages are stored.
pub fn range() -> KeyRange {
    KeyRange::new(&MARKER[..], Some(Bytes::from_static(BEHIND_MARKER)))
}

/// As [`unaliased`], without copying.
pub fn into_unaliased(key: Bytes) -> Bytes {
    if is_alias(&key) { key.slice(..key.len() - SUFFIX_BYTES) } else { key }
}

/// Compares keys in the order in which rows are transferred: by client key, with each collection's
/// head before its pages.
pub fn order(one: &[u8], other: &[u8]) -> Ordering {
    position(one).cmp(position(other)).then_with(|| one.cmp(other))
}

/// The number of the collection if `row` is a head that has pages.
pub fn number_in(row: &Row) -> Option<u128> {
    number_in_head(&row.value).filter(|_| row.flags != 0)
}

/// The number of the collection if `value`, the value of a head row, says that it has pages.
pub fn number_in_head(value: &[u8]) -> Option<u128> {
    let (first, rest) = value.split_first()?;
    rest.first_chunk().copied().map(u128::from_be_bytes).filter(|_| first & HAS_PAGES != 0)
}

/// Returns the value `head` with its collection number replaced by `collection`. The head must have
/// pages.
pub fn with_number(head: &[u8], collection: u128) -> Bytes {
    [&head[..1], &collection.to_be_bytes(), &head[17..]].concat().into()
}

/// Hashes `parts` to a 128-bit number. The result is the same in every release.
pub fn draw(parts: &[&[u8]]) -> u128 {
    const ODD: u128 = 0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835;
    let mix = |state: u128, word: u128| {
        let mixed = (state ^ word).wrapping_mul(ODD);
        let mixed = (mixed ^ (mixed >> 64)).wrapping_mul(ODD);
        mixed ^ (mixed >> 61)
    };
    let word = |bytes: &[u8]| bytes.iter().fold(0, |word, byte| word << 8 | u128::from(*byte));
    parts.iter().fold(ODD, |state, part| {
        part.chunks(16).map(word).fold(mix(state, part.len() as u128), mix)
    })
}

/// Gives a new collection number to a head or page that is handed over or restored into this shard:
/// its old number may be in use here, or dead pages with that number may be about to be removed.
/// All rows of a collection must get the same `salt`, and no earlier transfer may have used it.
pub fn renumber(key: &mut Bytes, row: &mut Row, salt: u128) {
    let new = |number: u128| draw(&[&number.to_be_bytes(), &salt.to_be_bytes()]);
    if let Some(PageId { collection, page }) = PageId::of(key).filter(|_| is_name(key)) {
        *key = name(key_of(key), new(collection), page);
    } else if let Some(number) = number_in(row) {
        row.value = with_number(&row.value, new(number));
    }
}

/// The range of stored page keys from `first` on: to the end of its collection or, with `goes_on`,
/// to the end of all pages.
pub(crate) fn from(first: PageId, goes_on: bool) -> KeyRange {
    let next = first.collection.checked_add(1).filter(|_| !goes_on);
    let end = next.map_or(Bytes::from_static(BEHIND_MARKER), |next| name(&[], next, OWNER));
    KeyRange::new(first.stored(), Some(end))
}

/// The part of the stored pages' range that follows all pages of the collections numbered below
/// `collection`.
pub(crate) fn range_from_collection(collection: u128) -> KeyRange {
    // Strip trailing zero bytes, to include shorter keys that sort just before the collection's
    // first page.
    let zeros = collection.trailing_zeros() as usize / 8;
    let start = [MARKER, &collection.to_be_bytes()[..16 - zeros]].concat();
    KeyRange { start: start.into(), ..range() }
}

/// Splits `range` into its parts below and above the stored pages; `None` if it does not overlap
/// them.
pub(crate) fn around(range: &KeyRange) -> Option<[Option<KeyRange>; 2]> {
    let ends_below = range.end.as_ref().is_some_and(|end| end[..] <= MARKER[..]);
    if ends_below || range.start[..] >= *BEHIND_MARKER {
        return None;
    }
    let below = KeyRange::new(Bytes::new(), Some(Bytes::from_static(MARKER)));
    Some([range.clip(&below), range.clip(&KeyRange::new(BEHIND_MARKER, None))])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_counts_as_its_key() {
        let page = name(b"k", 7, 9);
        let id = PageId { collection: 7, page: 9 };
        assert_eq!((key_of(&page), stored(&page)), (&b"k"[..], &id.stored()[..]));
        assert_eq!([PageId::of(&page), PageId::of(&id.stored())], [Some(id); 2]);
        assert!(is_name(&page) && is_reserved(&id.stored()) && !is_name(&id.stored()));
        assert!(KeyRange::only(&"k".into()).contains(&page));
        assert!(!KeyRange::new("k\0", None).contains(&page));
        assert!(order(b"k", &page).is_lt() && order(&page, b"k\0").is_lt());
    }

    /// The expected bytes are fixed: existing logs and backups contain them.
    #[test]
    fn a_key_that_looks_like_a_name_keeps_its_place_under_its_alias() {
        let key = name(b"k", 7, 9);
        let (alias, only) = (alias(key.clone()), KeyRange::only(&key));
        assert_eq!(alias, [&key[..], b"\xff\xffredis\xffflotilla:key:7c41e9d20b5"].concat());
        assert_eq!((stored(&alias), key_of(&alias)), (&key[..], &alias[..]));
        let page = name(&alias, 1, 2);
        assert!(only.contains(&alias) && only.contains(&page) && only.encloses(&key));
        assert!(order(b"k\0", &alias).is_lt() && order(&alias, &page).is_lt());
        assert!(order(&page, &KeyRange::successor(&key)).is_lt());
    }

    #[test]
    fn a_head_and_its_pages_get_the_same_new_number() {
        let row = |flags, value: Bytes| Row { version: 1, flags, expires_at_ms: None, value };
        let value = Bytes::from([&[HAS_PAGES][..], &7_u128.to_be_bytes(), b"rest"].concat());
        let mut rows = [
            (Bytes::from("k"), row(1, value.clone())),
            (name(b"k", 7, 9), row(0, value.clone())),
            (Bytes::from("string"), row(0, value.clone())),
        ];
        rows.iter_mut().for_each(|(key, row)| renumber(key, row, 1));
        let number = number_in(&rows[0].1).unwrap();
        assert!(number != 7 && rows[0].1.value.ends_with(b"rest"));
        assert_eq!(rows[1].0, name(b"k", number, 9));
        assert_eq!([&rows[1].1.value, &rows[2].1.value], [&value; 2]);
    }
}
