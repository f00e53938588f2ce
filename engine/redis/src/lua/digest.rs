//! The SHA-1 of a script, by which clients name it.

use sha1::{Digest as _, Sha1};
use std::fmt::Write as _;

/// The SHA-1 of a script.
pub type Digest = [u8; 20];

/// The digest of a script.
pub fn digest_of(source: &[u8]) -> Digest {
    Sha1::digest(source).into()
}

/// Reads a digest in hexadecimal digits, in upper or lower case.
pub fn parse_digest(text: &[u8]) -> Option<Digest> {
    let mut digest = [0; 20];
    if text.len() != 2 * digest.len() {
        return None;
    }
    for (byte, digits) in digest.iter_mut().zip(text.chunks(2)) {
        let digit = |digit: u8| char::from(digit).to_digit(16);
        *byte = (digit(digits[0])? << 4 | digit(digits[1])?) as u8;
    }
    Some(digest)
}

/// `bytes` in hexadecimal digits.
pub fn hex(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(2 * bytes.len());
    for byte in bytes {
        let _ = write!(text, "{byte:02x}");
    }
    text
}
