//! The part of the naming of collection [pages](crate::pages) that key ranges depend on: page
//! names, and aliases for client keys that look like page names.

use bytes::Bytes;

/// Marks the keys of collection pages. Sorts after the keys of Redis databases 1 to 15, whose
/// prefix is already reserved.
pub(crate) const MARKER: &[u8; 8] = b"\xff\xffredis\xff";

/// Length of a page's stored key, which is also the suffix of the page's name.
pub const SUFFIX_BYTES: usize = MARKER.len() + 16 + 8;

/// The suffix of every [`alias`]. No page has the collection and page numbers that it encodes.
const ALIAS: &[u8; SUFFIX_BYTES] = b"\xff\xffredis\xffflotilla:key:7c41e9d20b5";

/// Returns the name of a collection's page: the `key` of the collection's head row, the marker, and
/// both numbers.
pub fn name(key: &[u8], collection: u128, page: u64) -> Bytes {
    [key, MARKER, &collection.to_be_bytes(), &page.to_be_bytes()].concat().into()
}

/// True if `key` ends like a page name. That holds for page names, for aliases, and for client keys
/// that need an alias.
#[inline]
pub fn has_marker(key: &[u8]) -> bool {
    key.len() > SUFFIX_BYTES && key[key.len() - SUFFIX_BYTES..].starts_with(MARKER)
}

/// True if `key` has the form of a page name.
#[inline]
pub fn is_name(key: &[u8]) -> bool {
    has_marker(key) && !key.ends_with(ALIAS)
}

/// True if `key` is a client key to which [`alias`] has added its suffix.
#[inline]
pub fn is_alias(key: &[u8]) -> bool {
    has_marker(key) && key.ends_with(ALIAS)
}

/// Returns the form in which requests, logs and transfers carry a client's key: unchanged, or with
/// an escape suffix if the key would be mistaken for a page name.
#[inline]
pub fn alias(key: Bytes) -> Bytes {
    if is_name(&key) { [&key[..], ALIAS].concat().into() } else { key }
}

/// Returns the client key that an [`alias`] stands for. Any other key is returned unchanged.
#[inline]
pub fn unaliased(key: &[u8]) -> &[u8] {
    if is_alias(key) { &key[..key.len() - SUFFIX_BYTES] } else { key }
}

/// For a page name, returns the key (or alias) of the collection's head row. Any other key is
/// returned unchanged.
#[inline]
pub fn key_of(key: &[u8]) -> &[u8] {
    if is_name(key) { &key[..key.len() - SUFFIX_BYTES] } else { key }
}

/// Returns the client key that determines where a key, an alias or a page name sorts, and which
/// range contains it.
#[inline]
pub fn position(key: &[u8]) -> &[u8] {
    if has_marker(key) { unaliased(key_of(key)) } else { key }
}

/// Returns the key under which the row of `key` is stored, in a shard that may have collection
/// pages.
#[inline]
pub fn stored(key: &[u8]) -> &[u8] {
    if is_name(key) { &key[key.len() - SUFFIX_BYTES..] } else { unaliased(key) }
}
