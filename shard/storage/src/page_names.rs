//! The names of [pages](crate::pages), and the aliases of keys that look like names, as far as ranges need to know them.

use bytes::Bytes;

/// Lies behind the keys of Redis' databases 1 to 15, whose prefix is reserved already.
pub(crate) const MARKER: &[u8; 8] = b"\xff\xffredis\xff";

/// The length of a stored key, which is the end of a name.
pub const SUFFIX_BYTES: usize = MARKER.len() + 16 + 8;

/// The end of every [`alias`]. No page has these numbers.
const ALIAS: &[u8; SUFFIX_BYTES] = b"\xff\xffredis\xffflotilla:key:7c41e9d20b5";

/// The name of a page of the collection whose head has `key`.
pub fn name(key: &[u8], collection: u128, page: u64) -> Bytes {
    [key, MARKER, &collection.to_be_bytes(), &page.to_be_bytes()].concat().into()
}

/// True for names, for aliases, and for the keys that need an alias.
#[inline]
pub fn has_marker(key: &[u8]) -> bool {
    key.len() > SUFFIX_BYTES && key[key.len() - SUFFIX_BYTES..].starts_with(MARKER)
}

/// True for the name of a page.
#[inline]
pub fn is_name(key: &[u8]) -> bool {
    has_marker(key) && !key.ends_with(ALIAS)
}

/// True for a result of [`alias`] that differs from its key.
#[inline]
pub fn is_alias(key: &[u8]) -> bool {
    has_marker(key) && key.ends_with(ALIAS)
}

/// How requests, logs and transfers address the key of a client: as it is, unless it would be taken for a name there.
#[inline]
pub fn alias(key: Bytes) -> Bytes {
    if is_name(&key) { [&key[..], ALIAS].concat().into() } else { key }
}

/// The key that an [`alias`] stands for; any other key as it is.
#[inline]
pub fn unaliased(key: &[u8]) -> &[u8] {
    if is_alias(key) { &key[..key.len() - SUFFIX_BYTES] } else { key }
}

/// The key or alias that a name begins with; any other key as it is.
#[inline]
pub fn key_of(key: &[u8]) -> &[u8] {
    if is_name(key) { &key[..key.len() - SUFFIX_BYTES] } else { key }
}

/// Where a key, an alias or a name lies among the keys of clients.
#[inline]
pub fn position(key: &[u8]) -> &[u8] {
    if has_marker(key) { unaliased(key_of(key)) } else { key }
}

/// What a shard that may have pages keeps the row of `key` under.
#[inline]
pub fn stored(key: &[u8]) -> &[u8] {
    if is_name(key) { &key[key.len() - SUFFIX_BYTES..] } else { unaliased(key) }
}
