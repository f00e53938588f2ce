//! Sizes in bytes, in human-readable notation.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

/// A number of bytes. Parses `"64MiB"`, `"8 kb"` or a plain integer, and prints the largest binary unit
/// that is exact.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Size(u64);

const UNITS: [(u64, &str); 4] =
    [(1 << 40, "TiB"), (1 << 30, "GiB"), (1 << 20, "MiB"), (1 << 10, "KiB")];

impl Size {
    /// A size of `bytes` bytes.
    pub const fn bytes(bytes: u64) -> Size {
        Size(bytes)
    }

    /// A size of `count` KiB.
    pub const fn kib(count: u64) -> Size {
        Size(count << 10)
    }

    /// A size of `count` MiB.
    pub const fn mib(count: u64) -> Size {
        Size(count << 20)
    }

    /// The number of bytes.
    pub const fn get(self) -> u64 {
        self.0
    }
}

impl fmt::Display for Size {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match UNITS.iter().find(|(unit, _)| self.0 >= *unit && self.0.is_multiple_of(*unit)) {
            Some((unit, name)) => write!(f, "{}{name}", self.0 / unit),
            None => write!(f, "{}B", self.0),
        }
    }
}

impl FromStr for Size {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let size = bytesize::ByteSize::from_str(&text.trim().replace('_', "")).map_err(|_| {
            format!("`{text}` is not a size: write a number with a unit, like 64MiB")
        })?;
        Ok(Size(size.as_u64()))
    }
}

impl Serialize for Size {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Size {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Visitor;

        impl de::Visitor<'_> for Visitor {
            type Value = Size;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a size such as \"64MiB\" or a number of bytes")
            }

            fn visit_u64<E: de::Error>(self, bytes: u64) -> Result<Size, E> {
                Ok(Size(bytes))
            }

            fn visit_i64<E: de::Error>(self, bytes: i64) -> Result<Size, E> {
                u64::try_from(bytes).map(Size).map_err(|_| E::custom("a size cannot be negative"))
            }

            fn visit_str<E: de::Error>(self, text: &str) -> Result<Size, E> {
                text.parse().map_err(E::custom)
            }
        }

        deserializer.deserialize_any(Visitor)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_survive_being_written_and_read() {
        for bytes in [0, 1, 1000, 1024, 1536, 4096, 1 << 20, (1 << 20) + 1, 3 << 30, 5 << 40] {
            let size = Size::bytes(bytes);
            assert_eq!(size.to_string().parse(), Ok(size), "{size}");
        }
        assert_eq!(Size::mib(64).to_string(), "64MiB");
        assert_eq!(Size::bytes(1000).to_string(), "1000B");
        assert_eq!("8 kb".parse(), Ok(Size::bytes(8000)));
        assert_eq!("4096".parse(), Ok(Size::kib(4)));
        assert_eq!(" 64_000 \r".parse(), Ok(Size::bytes(64_000)));
        assert!("many".parse::<Size>().is_err());
        assert!("-1".parse::<Size>().is_err());
    }
}
