//! The encodings of typed keys and values. They are stored, so they must never change.

use bytes::Bytes;

/// A key type whose encoded bytes sort in the same order as its values.
///
/// | type | bytes |
/// | --- | --- |
/// | unsigned integers | big endian |
/// | signed integers | the same, with the highest bit flipped |
/// | `String`, `Vec<u8>` | the bytes, with 0 as 0, 1; then 0, 0 |
/// | tuples | one part after the other |
pub trait Key: Sized {
    /// Appends the key's encoding to `out`. It must not be a prefix of any other key's encoding.
    fn encode(&self, out: &mut Vec<u8>);

    /// Decodes a key from the start of `bytes`, and advances past it; `None` if there is no valid
    /// key.
    fn decode(bytes: &mut &[u8]) -> Option<Self>;
}

/// A type that can be stored as a value: text, bytes, `()`, integers as decimal text like the
/// counters of [`Engine::add`](crate::Engine::add), or your own type in any encoding.
///
/// ```
/// # use flotilla_engine as flotilla;
/// struct Point(u8, u8);
///
/// impl flotilla::typed::Value for Point {
///     fn encode(&self) -> Vec<u8> {
///         vec![self.0, self.1] // or serde_json::to_vec(self)
///     }
///
///     fn decode(bytes: &[u8]) -> Result<Point, String> {
///         let &[x, y] = bytes else { return Err("a point has two bytes".to_owned()) };
///         Ok(Point(x, y))
///     }
/// }
/// ```
pub trait Value: Sized {
    /// Encodes the value.
    fn encode(&self) -> Vec<u8>;

    /// Decodes a value from its stored bytes.
    ///
    /// # Errors
    ///
    /// A description of what is wrong with the bytes, for
    /// [`Error::WrongType`](crate::Error::WrongType).
    fn decode(bytes: &[u8]) -> Result<Self, String>;
}

macro_rules! integers {
    ($($integer:ty),*) => {$(
        impl Key for $integer {
            fn encode(&self, out: &mut Vec<u8>) {
                out.extend((self ^ <$integer>::MIN).to_be_bytes());
            }

            fn decode(bytes: &mut &[u8]) -> Option<$integer> {
                let (own, rest) = bytes.split_first_chunk()?;
                *bytes = rest;
                Some(<$integer>::from_be_bytes(*own) ^ <$integer>::MIN)
            }
        }

        impl Value for $integer {
            fn encode(&self) -> Vec<u8> {
                self.to_string().into_bytes()
            }

            fn decode(bytes: &[u8]) -> Result<$integer, String> {
                String::from_utf8_lossy(bytes).parse().map_err(|error| format!("{error}"))
            }
        }
    )*};
}

integers!(u8, u16, u32, u64, u128, i8, i16, i32, i64, i128);

fn encode_terminated(bytes: &[u8], out: &mut Vec<u8>) {
    for byte in bytes {
        out.push(*byte);
        out.extend((*byte == 0).then_some(1));
    }
    out.extend([0, 0]);
}

impl Key for Vec<u8> {
    fn encode(&self, out: &mut Vec<u8>) {
        encode_terminated(self, out);
    }

    fn decode(bytes: &mut &[u8]) -> Option<Vec<u8>> {
        let mut own = Vec::new();
        loop {
            match *bytes {
                [0, 0, rest @ ..] => {
                    *bytes = rest;
                    return Some(own);
                }
                [byte @ 0, 1, rest @ ..] | [byte @ 1..=u8::MAX, rest @ ..] => {
                    own.push(*byte);
                    *bytes = rest;
                }
                _ => return None,
            }
        }
    }
}

impl Key for String {
    fn encode(&self, out: &mut Vec<u8>) {
        encode_terminated(self.as_bytes(), out);
    }

    fn decode(bytes: &mut &[u8]) -> Option<String> {
        String::from_utf8(Key::decode(bytes)?).ok()
    }
}

macro_rules! tuples {
    ($(($($part:ident $at:tt),*)),*) => {$(
        impl<$($part: Key),*> Key for ($($part,)*) {
            fn encode(&self, out: &mut Vec<u8>) {
                $(self.$at.encode(out);)*
            }

            fn decode(bytes: &mut &[u8]) -> Option<Self> {
                Some(($($part::decode(bytes)?,)*))
            }
        }
    )*};
}

tuples!((A 0, B 1), (A 0, B 1, C 2), (A 0, B 1, C 2, D 3));

impl Value for String {
    fn encode(&self) -> Vec<u8> {
        self.as_bytes().to_vec()
    }

    fn decode(bytes: &[u8]) -> Result<String, String> {
        String::from_utf8(bytes.to_vec()).map_err(|error| error.to_string())
    }
}

impl Value for Vec<u8> {
    fn encode(&self) -> Vec<u8> {
        self.clone()
    }

    fn decode(bytes: &[u8]) -> Result<Vec<u8>, String> {
        Ok(bytes.to_vec())
    }
}

impl Value for Bytes {
    fn encode(&self) -> Vec<u8> {
        self.to_vec()
    }

    fn decode(bytes: &[u8]) -> Result<Bytes, String> {
        Ok(Bytes::copy_from_slice(bytes))
    }
}

impl Value for () {
    fn encode(&self) -> Vec<u8> {
        Vec::new()
    }

    fn decode(bytes: &[u8]) -> Result<(), String> {
        if bytes.is_empty() { Ok(()) } else { Err("it is not empty".to_owned()) }
    }
}
