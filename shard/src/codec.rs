//! The binary encoding of everything that is sent or stored: commands, requests, answers and records.
//!
//! A type with an encoding implements [`Codec`]. Most do so through a [`codec!`](crate::codec!) table next to their
//! definition, which lists the fields in the order of their bytes. The encoder, the decoder and the payload
//! size all come from that table, so they cannot disagree. Types whose bytes do not follow their fields, such
//! as flags packed into a tag, implement the trait by hand with [`Writer`] and [`Reader`].
//!
//! | type | bytes |
//! | --- | --- |
//! | integer | little-endian, fixed width |
//! | `bool` | 0 or 1 |
//! | `Bytes`, `String` | a u32 length, then the bytes |
//! | `Option` | a `bool`, then the value if there is one |
//! | `Vec`, `BTreeMap` | a u32 count, then the items |
//! | struct, pair | the fields, one after the other |
//! | enum | a tag, then the fields of the variant |
//!
//! Decoding copies no key or value: a [`Reader`] slices them out of the buffer that they arrived in. A slice keeps
//! that whole buffer in memory, so whatever outlives its request must copy it.
//!
//! Invariants:
//!
//! * Decoding never panics, and checks each count against the remaining input before it allocates.
//! * Released bytes never change. The golden tests pin them.
//!
//! What is absent: versions and checksums. The containers (frame, journal record, row) have those.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use flotilla_raft::{Index, Position, ReplicaId, Term};
use flotilla_storage::store::{PinnedChunk, Row};
use flotilla_storage::{GroupId, KeyRange};
use std::collections::BTreeMap;

/// Bytes that ended early or are invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("cannot decode: {0}")]
pub struct DecodeError(pub &'static str);

/// A type with a binary encoding.
pub trait Codec: Sized {
    /// A lower bound on the encoded size. List decoders use it to reject a count that the input
    /// cannot hold.
    const BYTES_MIN: usize = 1;

    /// Appends the value's bytes to `out`.
    fn encode(&self, out: &mut Writer<'_>);

    /// Reads the bytes that [`Codec::encode`] wrote.
    ///
    /// # Errors
    ///
    /// [`DecodeError`] when bytes are missing or invalid.
    fn decode(input: &mut Reader) -> Result<Self, DecodeError>;

    /// The bytes of the keys, values and other strings in the value, without lengths, tags and numbers.
    ///
    /// Memory budgets, batching and size limits use it. The session table evicts by the sizes of outcomes, so
    /// all replicas must compute the same number for those, whatever their release.
    #[inline]
    fn payload_len(&self) -> usize {
        0
    }
}

/// The bytes of `value` in a buffer of their own.
pub fn to_bytes(value: &impl Codec) -> Bytes {
    let mut buffer = BytesMut::new();
    value.encode(&mut Writer::new(&mut buffer));
    buffer.freeze()
}

/// Replaces `bytes` with a copy, which does not keep a larger buffer alive.
#[doc(hidden)]
pub fn detach(bytes: &mut Bytes) {
    *bytes = Bytes::copy_from_slice(bytes);
}

/// Decodes a value that must take all of `bytes`.
///
/// # Errors
///
/// [`DecodeError`] when bytes are missing, invalid or left over.
pub fn from_bytes<T: Codec>(bytes: Bytes) -> Result<T, DecodeError> {
    let mut input = Reader::new(bytes);
    let value = input.take()?;
    input.finish()?;
    Ok(value)
}

/// Implements [`Codec`](crate::codec::Codec) for a struct or an enum from a table of its fields.
///
/// ```
/// use bytes::Bytes;
/// use flotilla_shard::codec;
///
/// struct Pair { key: Bytes, version: u64 }
/// enum Edit { Clear, Insert(Pair), Remove { key: Bytes } }
///
/// codec! { struct Pair { version, key } }
///
/// codec! {
///     enum Edit, unknown "unknown kind of edit" {
///         [0] => Clear,
///         [1] => Insert(pair),
///         [2] => Remove { key },
///     }
/// }
/// ```
///
/// Fields stand in the order of their bytes. A row of an enum begins with its tag, which is a list of bytes;
/// the first row whose tag matches decodes. A last row with the empty tag `[]` takes all other input, for a
/// field that has tags of its own. It replaces `unknown`. A missing field or variant does not compile.
///
/// | syntax | where | meaning |
/// | --- | --- | --- |
/// | `field via module` | field | `module::encode` and `module::decode` replace the encoding of the field's type. The field adds nothing to the payload size |
/// | `field = Some::Value` | field of a variant | the row is for this value only, which the tag implies and which takes no bytes |
/// | `size(expression)` | after the fields | the payload size, if it is not the sum of the fields' sizes |
/// | `check(function)` | after a struct | refuses a decoded value for which the function fails |
/// | `, min 5` | after an enum's name | its `BYTES_MIN`, if more than 1. That of a struct is the sum over its fields |
/// | `, refuse [pattern] "error"` | after that | refuses input that matches the slice pattern, to keep recursive types from nesting |
/// | `pub` | first word | also adds `encode` and `decode` as public methods, which callers can use without the trait |
#[macro_export]
macro_rules! codec {
    (pub $keyword:ident $name:ident $($table:tt)*) => {
        $crate::codec! { $keyword $name $($table)* }

        impl $name {
            /// Appends the value's bytes to `out`.
            pub fn encode(&self, out: &mut $crate::codec::Writer<'_>) {
                $crate::codec::Codec::encode(self, out);
            }

            /// Reads the bytes that [`Self::encode`] wrote.
            ///
            /// # Errors
            ///
            /// When bytes are missing or invalid.
            pub fn decode(
                input: &mut $crate::codec::Reader,
            ) -> Result<Self, $crate::codec::DecodeError> {
                $crate::codec::Codec::decode(input)
            }
        }
    };

    (struct $name:ident($inner:ty)) => {
        impl $crate::codec::Codec for $name {
            const BYTES_MIN: usize = <$inner as $crate::codec::Codec>::BYTES_MIN;

            #[inline]
            fn encode(&self, out: &mut $crate::codec::Writer<'_>) {
                out.put(&self.0);
            }

            #[inline]
            fn decode(input: &mut $crate::codec::Reader) -> Result<Self, $crate::codec::DecodeError> {
                input.take().map(Self)
            }

            #[inline]
            fn payload_len(&self) -> usize {
                $crate::codec::Codec::payload_len(&self.0)
            }
        }
    };

    (
        $(#[$attribute:meta])*
        struct $name:ident { $($field:ident $(via $via:ident)?),+ $(,)? }
        $(size($size:expr))?
        $(check($check:path))?
    ) => {
        impl $crate::codec::Codec for $name {
            const BYTES_MIN: usize = 0 $(+ $crate::codec!(@min $field $(via $via)?))+;

            $(#[$attribute])*
            fn encode(&self, out: &mut $crate::codec::Writer<'_>) {
                let Self { $($field),+ } = self;
                $($crate::codec!(@encode out, $field $(via $via)?);)+
            }

            $(#[$attribute])*
            fn decode(input: &mut $crate::codec::Reader) -> Result<Self, $crate::codec::DecodeError> {
                let value = Self { $($field: $crate::codec!(@decode input, $field $(via $via)?)),+ };
                $($check(&value)?;)?
                Ok(value)
            }

            $(#[$attribute])*
            #[allow(unused_variables)]
            fn payload_len(&self) -> usize {
                let Self { $($field),+ } = self;
                $crate::codec!(@first $($size,)? 0 $(+ $crate::codec!(@size $field $(via $via)?))+)
            }
        }
    };

    (
        $(#[$attribute:meta])*
        enum $name:ident
        $(, min $min:literal)?
        $(, refuse [$($refused:tt)*] $refusal:literal)?
        $(, unknown $unknown:literal)?
        {$(
            [$($tag:tt),*] => $variant:ident
            $({ $($field:ident $(via $via:ident)? $(= $($fixed:ident)::+)?),+ $(,)? })?
            $(( $($item:ident $(via $item_via:ident)?),+ ))?
            $(size($size:expr))?,
        )+}
    ) => {
        impl $crate::codec::Codec for $name {
            $(const BYTES_MIN: usize = $min;)?

            $(#[$attribute])*
            fn encode(&self, out: &mut $crate::codec::Writer<'_>) {
                match self {$(
                    Self::$variant $({ $($field $(: $($fixed)::+)?),+ })? $(($($item),+))? => {
                        $(out.u8($tag);)*
                        $($($crate::codec!(@encode out, $field $(via $via)? $(= $($fixed)::+)?);)+)?
                        $($($crate::codec!(@encode out, $item $(via $item_via)?);)+)?
                    }
                )+}
            }

            $(#[$attribute])*
            fn decode(input: &mut $crate::codec::Reader) -> Result<Self, $crate::codec::DecodeError> {
                match input.unread() {
                    $([$($refused)*] => Err($crate::codec::DecodeError($refusal)),)?
                    $([$($tag,)* ..] => {
                        input.skip(<[u8]>::len(&[$($tag),*]))?;
                        Ok(Self::$variant
                            $({ $($field: $crate::codec!(@decode input, $field $(via $via)? $(= $($fixed)::+)?)),+ })?
                            $(($($crate::codec!(@decode input, $item $(via $item_via)?)),+))?
                        )
                    })+
                    $(_ => input.u8().and(Err($crate::codec::DecodeError($unknown))),)?
                }
            }

            $(#[$attribute])*
            #[allow(unused_variables)]
            fn payload_len(&self) -> usize {
                match self {$(
                    Self::$variant $({ $($field $(: $($fixed)::+)?),+ })? $(($($item),+))? => {
                        $crate::codec!(@first $($size,)? 0
                            $($(+ $crate::codec!(@size $field $(via $via)? $(= $($fixed)::+)?))+)?
                            $($(+ $crate::codec!(@size $item $(via $item_via)?))+)?
                        )
                    }
                )+}
            }
        }
    };

    // What each of the three forms of a field expands to.
    (@encode $out:ident, $field:ident) => { $out.put($field) };
    (@encode $out:ident, $field:ident via $via:ident) => { $via::encode($field, $out) };
    (@encode $out:ident, $field:ident = $fixed:expr) => {};
    (@decode $input:ident, $field:ident) => { $input.take()? };
    (@decode $input:ident, $field:ident via $via:ident) => { $via::decode($input)? };
    (@decode $input:ident, $field:ident = $fixed:expr) => { $fixed };
    (@size $field:ident) => { $crate::codec::Codec::payload_len($field) };
    (@size $field:ident $($via_or_fixed:tt)+) => { 0 };
    (@min $field:ident) => { $crate::codec::field_bytes_min(|value: &Self| &value.$field) };
    (@min $field:ident via $via:ident) => { 0 };
    (@first $first:expr $(, $other:expr)?) => { $first };
}

/// The [`Codec::BYTES_MIN`] of the field that `accessor` returns. It lets [`codec!`](crate::codec!) do without the field's type.
#[doc(hidden)]
pub const fn field_bytes_min<S, T: Codec>(_accessor: fn(&S) -> &T) -> usize {
    T::BYTES_MIN
}

/// Appends fields to a buffer.
pub struct Writer<'a> {
    buffer: &'a mut BytesMut,
}

impl<'a> Writer<'a> {
    /// Writes at the end of `buffer`.
    pub fn new(buffer: &'a mut BytesMut) -> Self {
        Writer { buffer }
    }

    /// Appends any value that has an encoding.
    #[inline]
    pub fn put<T: Codec>(&mut self, value: &T) {
        value.encode(self);
    }

    /// The buffer itself, for encoders of other crates.
    #[inline]
    pub fn buffer(&mut self) -> &mut BytesMut {
        self.buffer
    }

    /// Appends one byte.
    pub fn u8(&mut self, value: u8) {
        self.buffer.put_u8(value);
    }

    /// Appends a flag as one byte, 0 or 1.
    pub fn bool(&mut self, value: bool) {
        self.buffer.put_u8(u8::from(value));
    }

    /// Appends four bytes.
    pub fn u32(&mut self, value: u32) {
        self.buffer.put_u32_le(value);
    }

    /// Appends eight bytes.
    pub fn u64(&mut self, value: u64) {
        self.buffer.put_u64_le(value);
    }

    /// Appends eight bytes, two's complement.
    pub fn i64(&mut self, value: i64) {
        self.buffer.put_i64_le(value);
    }

    /// Appends a length and that many bytes.
    ///
    /// # Panics
    ///
    /// If the length of `value` exceeds a u32; admission limits are far below.
    pub fn bytes(&mut self, value: &[u8]) {
        let length = u32::try_from(value.len()).expect("field length fits a u32");
        self.buffer.put_u32_le(length);
        self.buffer.put_slice(value);
    }

    /// Appends a number of keys, and the keys.
    pub fn keys(&mut self, keys: &[Bytes]) {
        self.list(keys, |key, out| out.bytes(key));
    }

    /// Appends a number of items, and the items.
    pub fn list<T>(&mut self, items: &[T], encode: impl Fn(&T, &mut Writer<'_>)) {
        self.u32(items.len() as u32);
        items.iter().for_each(|item| encode(item, self));
    }

    /// Appends a number of key ranges, and the ranges.
    pub fn ranges(&mut self, ranges: &[KeyRange]) {
        self.list(ranges, |range, out| out.range(range));
    }

    /// Appends a key range.
    pub fn range(&mut self, range: &KeyRange) {
        self.bytes(&range.start);
        self.bool(range.end.is_some());
        if let Some(end) = &range.end {
            self.bytes(end);
        }
    }
}

/// Takes fields from the front of a buffer.
pub struct Reader {
    input: Bytes,
}

impl Reader {
    /// Reads from the start of `input`.
    pub fn new(input: Bytes) -> Self {
        Reader { input }
    }

    /// Takes any value that has an encoding.
    #[inline]
    pub fn take<T: Codec>(&mut self) -> Result<T, DecodeError> {
        T::decode(self)
    }

    /// Takes one byte.
    pub fn u8(&mut self) -> Result<u8, DecodeError> {
        self.need(1)?;
        Ok(self.input.get_u8())
    }

    /// Takes a flag; anything but 0 and 1 is an error.
    pub fn bool(&mut self) -> Result<bool, DecodeError> {
        match self.u8()? {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err(DecodeError("a flag is neither 0 nor 1")),
        }
    }

    /// The next byte, left in place.
    pub fn peek(&self) -> Option<u8> {
        self.input.first().copied()
    }

    /// All bytes that have not been taken yet, left in place.
    #[inline]
    pub fn unread(&self) -> &[u8] {
        &self.input
    }

    /// Drops the next `count` bytes.
    #[inline]
    pub fn skip(&mut self, count: usize) -> Result<(), DecodeError> {
        self.need(count)?;
        self.input.advance(count);
        Ok(())
    }

    /// Takes four bytes.
    pub fn u32(&mut self) -> Result<u32, DecodeError> {
        self.need(4)?;
        Ok(self.input.get_u32_le())
    }

    /// Takes eight bytes.
    pub fn u64(&mut self) -> Result<u64, DecodeError> {
        self.need(8)?;
        Ok(self.input.get_u64_le())
    }

    /// Takes eight bytes, two's complement.
    pub fn i64(&mut self) -> Result<i64, DecodeError> {
        self.need(8)?;
        Ok(self.input.get_i64_le())
    }

    /// Takes a length and that many bytes, without copying them.
    pub fn bytes(&mut self) -> Result<Bytes, DecodeError> {
        let length = self.u32()? as usize;
        self.need(length)?;
        Ok(self.input.split_to(length))
    }

    /// Takes a count of items that occupy at least `item_bytes_min` bytes each, so that a hostile
    /// count cannot make the caller reserve memory that the input does not back.
    pub fn count(&mut self, item_bytes_min: usize) -> Result<usize, DecodeError> {
        let count = self.u32()? as usize;
        if count.saturating_mul(item_bytes_min) > self.input.len() {
            return Err(DecodeError("a count exceeds the bytes that follow"));
        }
        Ok(count)
    }

    /// Decodes a list that [`Writer::list`] wrote: see [`Reader::count`].
    pub fn list<T>(
        &mut self,
        item_bytes_min: usize,
        decode: impl Fn(&mut Reader) -> Result<T, DecodeError>,
    ) -> Result<Vec<T>, DecodeError> {
        let count = self.count(item_bytes_min)?;
        let mut items = Vec::with_capacity(count);
        for _ in 0..count {
            items.push(decode(self)?);
        }
        Ok(items)
    }

    /// Takes keys, without copying them.
    pub fn keys(&mut self) -> Result<Vec<Bytes>, DecodeError> {
        self.list(4, Reader::bytes)
    }

    /// Takes key ranges.
    pub fn ranges(&mut self) -> Result<Vec<KeyRange>, DecodeError> {
        self.list(5, Reader::range)
    }

    /// Takes a key range, and copies its bounds: descriptors, locks and pins keep ranges for long.
    pub fn range(&mut self) -> Result<KeyRange, DecodeError> {
        let start = Bytes::copy_from_slice(&self.bytes()?);
        let end = if self.bool()? { Some(Bytes::copy_from_slice(&self.bytes()?)) } else { None };
        if end.as_ref().is_some_and(|end| *end < start) {
            return Err(DecodeError("a range ends before it starts"));
        }
        Ok(KeyRange { start, end })
    }

    /// Everything that has not been taken yet.
    pub fn rest(self) -> Bytes {
        self.input
    }

    /// The same as [`Reader::rest`], for the last field of a message. Leaves the reader empty.
    #[inline]
    pub fn take_rest(&mut self) -> Bytes {
        std::mem::take(&mut self.input)
    }

    /// Bytes that have not been taken yet.
    pub fn remaining(&self) -> usize {
        self.input.len()
    }

    /// Fails unless everything was taken.
    pub fn finish(self) -> Result<(), DecodeError> {
        if self.input.is_empty() { Ok(()) } else { Err(DecodeError("bytes are left over")) }
    }

    #[inline]
    fn need(&self, count: usize) -> Result<(), DecodeError> {
        if self.input.len() < count {
            return Err(DecodeError("the input ends early"));
        }
        Ok(())
    }
}

/// Implements [`Codec`] for types that have a method of their name in [`Writer`] and [`Reader`].
macro_rules! scalars {
    ($($scalar:ident),+) => {$(
        impl Codec for $scalar {
            const BYTES_MIN: usize = size_of::<$scalar>();

            #[inline]
            fn encode(&self, out: &mut Writer<'_>) {
                out.$scalar(*self);
            }

            #[inline]
            fn decode(input: &mut Reader) -> Result<$scalar, DecodeError> {
                input.$scalar()
            }
        }
    )+};
}

scalars!(bool, u8, u32, u64, i64);

impl Codec for u128 {
    const BYTES_MIN: usize = 16;

    fn encode(&self, out: &mut Writer<'_>) {
        out.buffer.put_u128_le(*self);
    }

    fn decode(input: &mut Reader) -> Result<u128, DecodeError> {
        input.need(16)?;
        Ok(input.input.get_u128_le())
    }
}

impl Codec for Bytes {
    const BYTES_MIN: usize = 4;

    #[inline]
    fn encode(&self, out: &mut Writer<'_>) {
        out.bytes(self);
    }

    #[inline]
    fn decode(input: &mut Reader) -> Result<Bytes, DecodeError> {
        input.bytes()
    }

    #[inline]
    fn payload_len(&self) -> usize {
        self.len()
    }
}

impl Codec for String {
    const BYTES_MIN: usize = 4;

    fn encode(&self, out: &mut Writer<'_>) {
        out.bytes(self.as_bytes());
    }

    fn decode(input: &mut Reader) -> Result<String, DecodeError> {
        String::from_utf8(input.bytes()?.to_vec()).map_err(|_| DecodeError("a text is not UTF-8"))
    }

    fn payload_len(&self) -> usize {
        self.len()
    }
}

impl Codec for KeyRange {
    const BYTES_MIN: usize = 4 + 1;

    fn encode(&self, out: &mut Writer<'_>) {
        out.range(self);
    }

    fn decode(input: &mut Reader) -> Result<KeyRange, DecodeError> {
        input.range()
    }

    fn payload_len(&self) -> usize {
        self.start.len() + self.end.payload_len()
    }
}

impl<T: Codec> Codec for Option<T> {
    fn encode(&self, out: &mut Writer<'_>) {
        out.bool(self.is_some());
        if let Some(value) = self {
            value.encode(out);
        }
    }

    fn decode(input: &mut Reader) -> Result<Option<T>, DecodeError> {
        Ok(if input.bool()? { Some(T::decode(input)?) } else { None })
    }

    fn payload_len(&self) -> usize {
        self.as_ref().map_or(0, T::payload_len)
    }
}

impl<T: Codec> Codec for Box<T> {
    const BYTES_MIN: usize = T::BYTES_MIN;

    fn encode(&self, out: &mut Writer<'_>) {
        T::encode(self, out);
    }

    fn decode(input: &mut Reader) -> Result<Box<T>, DecodeError> {
        T::decode(input).map(Box::new)
    }

    fn payload_len(&self) -> usize {
        T::payload_len(self)
    }
}

impl<A: Codec, B: Codec> Codec for (A, B) {
    const BYTES_MIN: usize = A::BYTES_MIN + B::BYTES_MIN;

    fn encode(&self, out: &mut Writer<'_>) {
        self.0.encode(out);
        self.1.encode(out);
    }

    fn decode(input: &mut Reader) -> Result<(A, B), DecodeError> {
        Ok((A::decode(input)?, B::decode(input)?))
    }

    fn payload_len(&self) -> usize {
        self.0.payload_len() + self.1.payload_len()
    }
}

impl<T: Codec> Codec for Vec<T> {
    const BYTES_MIN: usize = 4;

    fn encode(&self, out: &mut Writer<'_>) {
        out.list(self, T::encode);
    }

    fn decode(input: &mut Reader) -> Result<Vec<T>, DecodeError> {
        const { assert!(T::BYTES_MIN > 0, "items without a least length leave the count unbounded") };
        input.list(T::BYTES_MIN, T::decode)
    }

    fn payload_len(&self) -> usize {
        self.iter().map(T::payload_len).sum()
    }
}

/// If a key is listed twice, the last value wins.
impl<K: Codec + Ord, V: Codec> Codec for BTreeMap<K, V> {
    const BYTES_MIN: usize = 4;

    fn encode(&self, out: &mut Writer<'_>) {
        out.u32(self.len() as u32);
        for (key, value) in self {
            key.encode(out);
            value.encode(out);
        }
    }

    fn decode(input: &mut Reader) -> Result<BTreeMap<K, V>, DecodeError> {
        let mut map = BTreeMap::new();
        map.extend(input.take::<Vec<(K, V)>>()?);
        Ok(map)
    }

    fn payload_len(&self) -> usize {
        self.iter().map(|(key, value)| key.payload_len() + value.payload_len()).sum()
    }
}

// Encodings of types from the crates that this crate depends on.
codec! { struct GroupId(u64) }
codec! { struct ReplicaId(u64) }
codec! { struct Term(u64) }
codec! { struct Index(u64) }
codec! { struct Position { index, term } }
codec! { struct Row { version, flags, expires_at_ms, value } }
codec! { struct PinnedChunk { last, older, digest, rows } }

/// For `via` in [`codec!`]: a text in which invalid UTF-8 is replaced instead of refused.
pub mod lossy_text {
    use super::{DecodeError, Reader, Writer};

    /// Appends a length and the text.
    pub fn encode(text: &str, out: &mut Writer<'_>) {
        out.bytes(text.as_bytes());
    }

    /// Reads the bytes that [`encode`] wrote.
    pub fn decode(input: &mut Reader) -> Result<String, DecodeError> {
        Ok(String::from_utf8_lossy(&input.bytes()?).into_owned())
    }
}

/// For `via` in [`codec!`]: an `Option` as a list of at most one item. Of a longer list the last item counts.
pub(crate) mod option_as_list {
    use super::{Codec, DecodeError, Reader, Writer};

    pub(crate) fn encode<T: Codec>(value: &Option<T>, out: &mut Writer<'_>) {
        out.list(value.as_slice(), T::encode);
    }

    pub(crate) fn decode<T: Codec>(input: &mut Reader) -> Result<Option<T>, DecodeError> {
        Ok(input.take::<Vec<T>>()?.pop())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, PartialEq)]
    struct Sample {
        key: Bytes,
        number: u32,
        note: String,
    }

    codec! { struct Sample { number, key, note via lossy_text } check(Sample::check) }

    impl Sample {
        fn check(&self) -> Result<(), DecodeError> {
            if self.number == 0 { Err(DecodeError("zero")) } else { Ok(()) }
        }
    }

    #[derive(Debug, PartialEq)]
    enum Tree {
        Empty,
        Leaf { key: Bytes, is_red: bool },
        Samples(Vec<Sample>),
        Parent(Box<Tree>),
    }

    codec! {
        enum Tree, refuse [4, 4, ..] "too deep", unknown "unknown tree" {
            [1] => Leaf { key, is_red = false },
            [2] => Leaf { key, is_red = true } size(100 + key.len()),
            [3, 0] => Empty,
            [3] => Samples(samples),
            [4] => Parent(child),
        }
    }

    fn decoded(bytes: &[u8]) -> Result<Tree, DecodeError> {
        Reader::new(Bytes::copy_from_slice(bytes)).take()
    }

    #[test]
    fn bytes_and_sizes_follow_the_table() {
        let leaf = |is_red| Tree::Leaf { key: "k".into(), is_red };
        let sample = Sample { key: "ab".into(), number: 7, note: "n".to_owned() };
        let cases: [(Tree, &[u8], usize); 4] = [
            (leaf(false), b"\x01\x01\0\0\0k", 1),
            (Tree::Parent(Box::new(leaf(true))), b"\x04\x02\x01\0\0\0k", 101),
            (Tree::Empty, b"\x03\0", 0),
            (Tree::Samples(vec![sample]), b"\x03\x01\0\0\0\x07\0\0\0\x02\0\0\0ab\x01\0\0\0n", 2),
        ];
        for (tree, bytes, payload_len) in cases {
            let mut buffer = BytesMut::new();
            Writer::new(&mut buffer).put(&tree);
            assert_eq!((&buffer[..], tree.payload_len()), (bytes, payload_len));
            assert_eq!(decoded(bytes), Ok(tree));
            assert!((0..bytes.len()).all(|end| decoded(&bytes[..end]).is_err()));
        }
    }

    #[test]
    fn invalid_input_is_refused_with_its_reason() {
        let reason = |bytes| decoded(bytes).unwrap_err().0;
        assert_eq!(reason(b""), "the input ends early");
        assert_eq!(reason(b"\x05"), "unknown tree");
        assert_eq!(reason(b"\x04\x04\x03\0"), "too deep");
        assert_eq!(reason(b"\x03\x01\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0"), "zero");
        assert_eq!(Sample::BYTES_MIN, 4 + 4);
        assert_eq!(
            reason(b"\x03\x01\0\0\0\x07\0\0\0\0\0\0"),
            "a count exceeds the bytes that follow"
        );
    }
}
