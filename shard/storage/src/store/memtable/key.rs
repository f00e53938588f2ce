//! Keys in a memtable: short keys are stored inline, long ones behind a pointer.
//!
//! A lookup compares about seventeen keys in a map of 100,000. With each key behind a pointer that
//! is as many cache misses; with short keys inline it is a few. Keys compare, hash and borrow as
//! their bytes, however they are stored.

use std::borrow::Borrow;
use std::cmp::Ordering;

use bytes::Bytes;

/// Maximum length of an inline key: the space that the enum has anyway, because of its [`Bytes`]
/// variant.
const INLINE_BYTES_MAX: usize = 38;

/// A key in a memtable.
#[derive(Clone, Debug)]
pub(crate) enum Key {
    Inline { len: u8, bytes: [u8; INLINE_BYTES_MAX] },
    Shared(Bytes),
}

impl Key {
    /// A copy of the key.
    pub(crate) fn new(key: &Bytes) -> Key {
        if key.len() <= INLINE_BYTES_MAX {
            let mut bytes = [0; INLINE_BYTES_MAX];
            bytes[..key.len()].copy_from_slice(key);
            Key::Inline { len: key.len() as u8, bytes }
        } else {
            Key::Shared(detached(key))
        }
    }

    /// The key as shareable bytes.
    pub(crate) fn to_bytes(&self) -> Bytes {
        match self {
            Key::Inline { .. } => Bytes::copy_from_slice(self.as_slice()),
            Key::Shared(bytes) => bytes.clone(),
        }
    }

    /// The bytes of the key.
    pub(crate) fn as_slice(&self) -> &[u8] {
        match self {
            Key::Inline { len, bytes } => &bytes[..usize::from(*len)],
            Key::Shared(bytes) => bytes,
        }
    }
}

/// Copies `bytes` out of the log entry or frame that they may be a slice of.
///
/// A memtable counts only the length. Even a long value can be a small part of its entry, and outlive the rest.
pub(crate) fn detached(bytes: &Bytes) -> Bytes {
    Bytes::copy_from_slice(bytes)
}

/// Like [`detached`], but reuses the memory of `old` if its length is the same and it has no other
/// reader: repeated overwrites then neither free nor allocate.
pub(crate) fn detached_into(old: Bytes, new: &Bytes) -> Bytes {
    if new.len() != old.len() {
        return detached(new);
    }
    match old.try_into_mut() {
        Ok(mut room) => {
            room.copy_from_slice(new);
            room.freeze()
        }
        Err(_) => detached(new),
    }
}

impl Borrow<[u8]> for Key {
    fn borrow(&self) -> &[u8] {
        self.as_slice()
    }
}

impl PartialEq for Key {
    fn eq(&self, other: &Key) -> bool {
        self.as_slice() == other.as_slice()
    }
}

impl Eq for Key {}

impl PartialOrd for Key {
    #[inline]
    fn partial_cmp(&self, other: &Key) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Key {
    #[inline]
    fn cmp(&self, other: &Key) -> Ordering {
        // Inline keys are padded with zeros, so that whole words decide without a call of `memcmp`.
        if let (Key::Inline { bytes: own, .. }, Key::Inline { bytes: others, .. }) = (self, other) {
            for (own, others) in own.as_chunks().0.iter().zip(others.as_chunks().0) {
                let (own, others) = (u128::from_be_bytes(*own), u128::from_be_bytes(*others));
                if own != others {
                    return own.cmp(&others);
                }
            }
        }
        self.as_slice().cmp(other.as_slice())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_keep_their_bytes_at_every_length() {
        for len in [0, 1, INLINE_BYTES_MAX, INLINE_BYTES_MAX + 1, 4096] {
            let bytes = Bytes::from(vec![7; len]);
            assert_eq!(Key::new(&bytes).to_bytes(), bytes);
            assert_eq!(Key::new(&bytes).as_slice(), &bytes[..]);
        }
        assert_eq!(size_of::<Key>(), size_of::<Bytes>() + size_of::<usize>());
    }

    #[test]
    fn order_is_that_of_the_bytes_across_forms() {
        let long = Key::new(&Bytes::from(vec![b'b'; 100]));
        assert!(Key::new(&Bytes::from_static(b"a")) < long);
        assert!(long < Key::new(&Bytes::from_static(b"c")));
        assert!(Key::new(&Bytes::from_static(b"a")) < Key::new(&Bytes::from_static(b"a\0")));
    }

    #[test]
    fn slices_do_not_hold_their_frame() {
        let frame = Bytes::from(vec![1; 1 << 20]);
        let inside = |bytes: &Bytes| frame.as_ptr_range().contains(&bytes.as_ptr());
        assert!(!inside(&detached(&frame.slice(10..20))));
        assert!(!inside(&detached(&frame.slice(10..100_000))));
    }

    #[test]
    fn memory_is_reused_only_without_other_readers() {
        let old = detached(&Bytes::from(vec![1; 256]));
        let at = old.as_ptr();
        let again = detached_into(old, &Bytes::from(vec![2; 256]));
        assert_eq!((again.as_ptr(), &again[..]), (at, &[2; 256][..]));

        let reader = again.clone();
        let other = detached_into(again, &Bytes::from(vec![3; 256]));
        assert_ne!(other.as_ptr(), at);
        assert_eq!((&reader[..], &other[..]), (&[2; 256][..], &[3; 256][..]));

        // After the reader is gone, the buffer has a single owner and is reused.
        let again = detached_into(reader, &Bytes::from(vec![4; 256]));
        assert_eq!((again.as_ptr(), &again[..]), (at, &[4; 256][..]));

        let longer = detached_into(again, &Bytes::from(vec![5; 257]));
        assert_eq!(&longer[..], &[5; 257][..]);
    }
}
