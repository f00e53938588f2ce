//! Pages: the rows of a large collection besides its *head*, the row of its key.
//!
//! ```text
//! name of a page:   key   MARKER   number of the collection   number of the page
//! stored under:           MARKER   number of the collection   number of the page
//! ```
//!
//! Above the store a page has a *name*, which counts as its key for ranges, routes and locks. The store keeps it without
//! the key, in a part of the key space that scans, counts and range deletions leave out. So removing or renaming a
//! collection touches only its head.
//!
//! Releases without collections accepted every key. One that looks like a name is stored and scanned as it is, and has an
//! [`alias`] wherever names may occur too. One that begins with the marker is [`renamed`] once its shard may have pages.
//!
//! Invariants:
//!
//! * No two collections in the rows of a shard ever have the same number, whether their heads exist or not.
//! * Page [`OWNER`] has the key of the head. It is written first and removed last: by it dead pages are found.
//! * A shard that [cannot have pages](crate::store::Shard::set_pages_since) takes no key for a name, and hides none.
//!
//! What is absent: what heads and pages contain, and the removal of dead pages (both the shard's).

use crate::page_names::MARKER;
use crate::range::KeyRange;
use crate::store::Row;
use bytes::Bytes;
use std::cmp::Ordering;

pub use crate::page_names::{
    SUFFIX_BYTES, alias, has_marker, is_alias, is_name, key_of, name, position, stored, unaliased,
};

/// The first key behind all stored pages.
const BEHIND_MARKER: &[u8] = b"\xff\xffredit";

/// Takes the place of the marker in a key that is [`renamed`].
const RENAMED: &[u8] = b"\xff\xffredit\0";

/// The page that has the key of its collection's head.
pub const OWNER: u64 = 0;

/// Pages are numbered one after the other, so no collection gets this far.
pub(crate) const PAGES_MAX: u64 = 1 << 56;

/// In the first byte of a head: the number of its collection follows.
pub const HAS_PAGES: u8 = 0x80;

/// One page among all of a shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct PageId {
    /// The number of the collection.
    pub collection: u128,
    /// The number of the page.
    pub page: u64,
}

impl PageId {
    /// The page that `key` names, or is the stored key of.
    pub fn of(key: &[u8]) -> Option<PageId> {
        let numbers = key.last_chunk::<SUFFIX_BYTES>()?.strip_prefix(MARKER)?;
        let collection = u128::from_be_bytes(*numbers.first_chunk()?);
        Some(PageId { collection, page: u64::from_be_bytes(*numbers.last_chunk()?) })
    }

    /// Its key in the store.
    pub fn stored(self) -> Bytes {
        name(&[], self.collection, self.page)
    }
}

/// True for keys that no client may use.
pub fn is_reserved(key: &[u8]) -> bool {
    is_alias(key) || key.starts_with(MARKER)
}

/// The new key for one of an earlier release that lies among the stored pages; `None` for all others.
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

/// The order of rows in transfer: by their keys, and each head before its pages.
pub fn order(one: &[u8], other: &[u8]) -> Ordering {
    position(one).cmp(position(other)).then_with(|| one.cmp(other))
}

/// The number of the collection if `row` is a head that has pages.
pub fn number_in(row: &Row) -> Option<u128> {
    number_in_head(&row.value).filter(|_| row.flags != 0)
}

/// The same for the value of a head.
pub fn number_in_head(value: &[u8]) -> Option<u128> {
    let (first, rest) = value.split_first()?;
    rest.first_chunk().copied().map(u128::from_be_bytes).filter(|_| first & HAS_PAGES != 0)
}

/// The value of a head that has pages, with another number.
pub fn with_number(head: &[u8], collection: u128) -> Bytes {
    [&head[..1], &collection.to_be_bytes(), &head[17..]].concat().into()
}

/// A number that depends on all `parts`, and is the same in every release.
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

/// Gives a head or a page that arrives from elsewhere another number: its old one may be in use here, or its dead pages
/// may be about to be removed. All rows of a collection must get the same `salt`, and no earlier arrival.
pub fn renumber(key: &mut Bytes, row: &mut Row, salt: u128) {
    let new = |number: u128| draw(&[&number.to_be_bytes(), &salt.to_be_bytes()]);
    if let Some(PageId { collection, page }) = PageId::of(key).filter(|_| is_name(key)) {
        *key = name(key_of(key), new(collection), page);
    } else if let Some(number) = number_in(row) {
        row.value = with_number(&row.value, new(number));
    }
}

/// The stored keys of the pages from `first` on: of its collection, or of all with `goes_on`.
pub(crate) fn from(first: PageId, goes_on: bool) -> KeyRange {
    let next = first.collection.checked_add(1).filter(|_| !goes_on);
    let end = next.map_or(Bytes::from_static(BEHIND_MARKER), |next| name(&[], next, OWNER));
    KeyRange::new(first.stored(), Some(end))
}

/// The stored keys behind all pages of the collections below `collection`.
pub(crate) fn behind_those_below(collection: u128) -> KeyRange {
    // A key that lacks these zeros lies before the first page.
    let zeros = collection.trailing_zeros() as usize / 8;
    let start = [MARKER, &collection.to_be_bytes()[..16 - zeros]].concat();
    KeyRange { start: start.into(), ..range() }
}

/// The parts of `range` below and above the stored pages; `None` if it has none of them.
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

    /// Logs and backups have these bytes.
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
