//! Key ranges, as callers of the API specify them.

use bytes::Bytes;
use flotilla_shard::KeyRange;
use std::ops::{Bound, Range, RangeBounds, RangeFrom, RangeInclusive, RangeTo, RangeToInclusive};

/// A range of keys: `..`, `"a".."c"`, `b"a"..=b"c"`, a pair of [`Bound`]s, or a [`KeyRange`] such as
/// `KeyRange::prefix("user/")`. Its ends may be text or bytes, owned or borrowed.
///
/// `Kind` is always inferred. It only keeps the implementations apart.
///
/// ```
/// # use flotilla_engine as flotilla;
/// let db = flotilla::BlockingEngine::temporary()?;
/// db.put("b", "1")?;
/// assert_eq!(db.count("a".."c")?, 1);
/// assert_eq!(db.count(..=b"a")?, 0);
/// assert_eq!(db.count(format!("b{}", 1)..)?, 0);
/// assert_eq!(db.count(flotilla::KeyRange::prefix("b"))?, 1);
/// # db.shutdown()?;
/// # Ok::<(), flotilla::Error>(())
/// ```
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a range of keys",
    note = "write `..`, `\"a\"..\"c\"`, a range of byte strings, or `KeyRange::prefix(\"a\")`"
)]
pub trait Keys<Kind> {
    /// Converts to a half-open range: the start is included, the end is not.
    fn into_range(self) -> KeyRange;
}

impl<R: RangeBounds<Vec<u8>>> Keys<Vec<u8>> for R {
    fn into_range(self) -> KeyRange {
        between(self.start_bound(), self.end_bound())
    }
}

impl Keys<KeyRange> for KeyRange {
    fn into_range(self) -> KeyRange {
        self
    }
}

mod sealed {
    /// Types of range bounds, except for `Vec<u8>`: with two implementations for it, `Kind` could
    /// not be inferred.
    pub trait End: AsRef<[u8]> {}
}

impl sealed::End for str {}
impl sealed::End for String {}
impl sealed::End for [u8] {}
impl<const N: usize> sealed::End for [u8; N] {}
impl sealed::End for Bytes {}
impl<E: sealed::End + ?Sized> sealed::End for &E {}

macro_rules! ranges {
    ($($range:ty),*) => {$(
        impl<E: sealed::End> Keys<Bytes> for $range {
            fn into_range(self) -> KeyRange {
                between::<E>(self.start_bound(), self.end_bound())
            }
        }
    )*};
}

ranges!(
    Range<E>,
    RangeInclusive<E>,
    RangeFrom<E>,
    RangeTo<E>,
    RangeToInclusive<E>,
    (Bound<E>, Bound<E>)
);

fn between<E: AsRef<[u8]>>(start: Bound<&E>, end: Bound<&E>) -> KeyRange {
    let start = match start.map(E::as_ref) {
        Bound::Included(start) => Bytes::copy_from_slice(start),
        Bound::Excluded(start) => KeyRange::successor(start),
        Bound::Unbounded => Bytes::new(),
    };
    let end = match end.map(E::as_ref) {
        Bound::Included(end) => Some(KeyRange::successor(end)),
        Bound::Excluded(end) => Some(Bytes::copy_from_slice(end)),
        Bound::Unbounded => None,
    };
    KeyRange { start, end }
}

/// The keys that begin with `prefix`.
pub(crate) fn with_prefix(prefix: impl AsRef<[u8]>) -> KeyRange {
    KeyRange::prefix(Bytes::copy_from_slice(prefix.as_ref()))
}
