//! What the sender of a backup's rows states about them, for the receiver to compare.
//!
//! The framing of HTTP covers one hop only: a proxy that has received half of a body may pass it on with a length of its
//! own, or with none.

/// The number of rows in a body, and the checksum of all its bytes. It travels as text of a fixed length.
pub(super) fn digest(rows: usize, body: &[u8]) -> String {
    format!("{rows:08x}-{:08x}", crc32c::crc32c(body))
}

/// The length of a [`digest`].
pub(super) const DIGEST_BYTES: usize = 17;

/// The query parameter with which a request asks for a digest, or states one. Nodes of earlier releases ignore it.
pub(super) const PARAMETER: &str = "digest";

/// The value of [`PARAMETER`] in a request, which may be empty.
pub(super) fn parameter_in(uri: &axum::http::Uri) -> Option<&str> {
    let mut pairs = uri.query()?.split('&').map(|pair| pair.split_once('=').unwrap_or((pair, "")));
    pairs.find(|(name, _)| *name == PARAMETER).map(|(_, value)| value)
}
