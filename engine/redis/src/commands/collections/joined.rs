//! [`Joined`]: the key or the value of an item, put together without an allocation if it is short.

use std::ops::Deref;

const INLINE_BYTES: usize = 128;

/// The concatenation of some byte strings.
pub enum Joined {
    Inline([u8; INLINE_BYTES], usize),
    Allocated(Vec<u8>),
}

impl Joined {
    #[inline]
    pub fn of(parts: &[&[u8]]) -> Joined {
        let (mut bytes, mut length) = ([0; INLINE_BYTES], 0);
        for part in parts {
            match bytes.get_mut(length..length + part.len()) {
                Some(free) => free.copy_from_slice(part),
                None => return Joined::Allocated(parts.concat()),
            }
            length += part.len();
        }
        Joined::Inline(bytes, length)
    }
}

impl Deref for Joined {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match self {
            Joined::Inline(bytes, length) => &bytes[..*length],
            Joined::Allocated(bytes) => bytes,
        }
    }
}
