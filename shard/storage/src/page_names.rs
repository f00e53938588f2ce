//! The names of [pages](crate::pages), as far as ranges need to know them.

use bytes::Bytes;

/// Lies behind the keys of Redis' databases 1 to 15, whose prefix is reserved already.
pub(crate) const MARKER: &[u8; 8] = b"\xff\xffredis\xff";

/// The length of a stored key, which is the end of a name.
pub const SUFFIX_BYTES: usize = MARKER.len() + 16 + 8;

/// The name of a page of the collection whose head has `key`.
pub fn name(key: &[u8], collection: u128, page: u64) -> Bytes {
    [key, MARKER, &collection.to_be_bytes(), &page.to_be_bytes()].concat().into()
}

/// True for the name of a page.
#[inline]
pub fn is_name(key: &[u8]) -> bool {
    key.len() > SUFFIX_BYTES && key[key.len() - SUFFIX_BYTES..].starts_with(MARKER)
}

/// The key that a name begins with; any other key as it is.
#[inline]
pub fn key_of(key: &[u8]) -> &[u8] {
    if is_name(key) { &key[..key.len() - SUFFIX_BYTES] } else { key }
}

/// What the store keeps the row of `key` under.
#[inline]
pub fn stored(key: &[u8]) -> &[u8] {
    if is_name(key) { &key[key.len() - SUFFIX_BYTES..] } else { key }
}
