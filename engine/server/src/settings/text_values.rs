//! Deserializes values that are written as text in a file but have other types, and plain values in quotes.

use std::fmt::{self, Display};
use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Deserializer, Serializer, de};

use super::ports::PEER_PORT;
use super::typed;

/// Serializes a value by its [`Display`].
pub(super) fn serialize<T: Display, S: Serializer>(
    value: &T,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    serializer.collect_str(value)
}

/// A single value of any type.
#[derive(Deserialize)]
#[serde(untagged, expecting = "expected a single value, not a list or a table")]
pub(super) enum AnyValue {
    Text(String),
    Switch(bool),
    Unsigned(u64),
    Integer(i64),
    Number(f64),
}

impl Display for AnyValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            AnyValue::Text(text) => text.fmt(f),
            AnyValue::Switch(on) => on.fmt(f),
            AnyValue::Unsigned(number) => number.fmt(f),
            AnyValue::Integer(number) => number.fmt(f),
            AnyValue::Number(number) => number.fmt(f),
        }
    }
}

fn read<'de, T, D: Deserializer<'de>>(
    deserializer: D,
    parse: impl FnOnce(&str) -> Result<T, String>,
) -> Result<T, D::Error> {
    let written = AnyValue::deserialize(deserializer)
        .map_err(|_| de::Error::custom("a single value is wanted, not a list or a table"))?;
    parse(&written.to_string()).map_err(de::Error::custom)
}

/// Deserializes a list of peer addresses, or one string with commas between them.
pub(super) fn peer_addresses<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Vec<String>, D::Error> {
    let listed = list_or_text(deserializer)?.join(",");
    if listed.trim().is_empty() {
        return Ok(Vec::new());
    }
    typed::addresses(&listed, PEER_PORT).map_err(de::Error::custom)
}

/// Deserializes host names, each of which may begin with `*.` or be `*`. Ports are dropped.
pub(super) fn host_names<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Vec<String>, D::Error> {
    let name = |written: &str| {
        let port = written.rsplit_once(':').filter(|(_, port)| port.parse::<u16>().is_ok());
        let name = port.map_or(written, |(name, _)| name).trim_end_matches('.');
        let rest = name.strip_prefix("*.").unwrap_or(name);
        let is_name = rest.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
        match name == "*" || is_name && !rest.is_empty() {
            true => Ok(name.to_ascii_lowercase()),
            false => Err(de::Error::custom(format!("{written:?} is not a host name"))),
        }
    };
    let listed = list_or_text(deserializer)?;
    listed.iter().map(|it| it.trim()).filter(|it| !it.is_empty()).map(name).collect()
}

/// Deserializes a list of strings, or one string with commas between its items.
pub(super) fn list_or_text<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Vec<String>, D::Error> {
    struct Visitor;

    impl<'de> de::Visitor<'de> for Visitor {
        type Value = Vec<String>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("a list of texts, or one text with commas between its items")
        }

        fn visit_str<E: de::Error>(self, text: &str) -> Result<Vec<String>, E> {
            if text.is_empty() {
                return Ok(Vec::new());
            }
            Ok(text.split(',').map(str::to_owned).collect())
        }

        fn visit_seq<A: de::SeqAccess<'de>>(self, seq: A) -> Result<Vec<String>, A::Error> {
            let items = Vec::<AnyValue>::deserialize(de::value::SeqAccessDeserializer::new(seq))?;
            Ok(items.iter().map(AnyValue::to_string).collect())
        }
    }

    deserializer.deserialize_any(Visitor)
}

/// Deserializes a value by its [`FromStr`].
pub(super) fn deserialize<'de, T: FromStr<Err = String>, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<T, D::Error> {
    read(deserializer, str::parse)
}

/// Deserializes a text. A number, such as a year as a name, is accepted too.
pub(super) fn text<'de, T: From<String>, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<T, D::Error> {
    read(deserializer, |text| Ok(T::from(text.to_owned())))
}

/// A whole number. TOML integers have 63 bits; larger numbers are written as text.
pub(super) mod number {
    use super::{Deserializer, Display, Serializer, read, whole};

    pub fn serialize<T: Copy + Display + TryInto<u64>, S: Serializer>(
        value: &T,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        match (*value).try_into() {
            Ok(number) if i64::try_from(number).is_ok() => serializer.serialize_u64(number),
            _ => serializer.collect_str(value),
        }
    }

    pub fn deserialize<'de, T: TryFrom<u64>, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<T, D::Error> {
        read(deserializer, whole)
    }
}

/// Deserializes an optional whole number.
pub(super) fn optional_number<'de, T: TryFrom<u64>, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<T>, D::Error> {
    let written = Option::<AnyValue>::deserialize(deserializer)?;
    written.map(|written| whole(&written.to_string())).transpose().map_err(de::Error::custom)
}

fn whole<T: TryFrom<u64>>(text: &str) -> Result<T, String> {
    // Accepts underscores as TOML does: 10_000.
    let number = text.trim().replace('_', "").parse::<u64>();
    let number = number.map_err(|_| format!("`{text}` is not a whole number"))?;
    T::try_from(number).map_err(|_| format!("{number} is too large"))
}

/// Deserializes a boolean.
pub(super) fn switch<'de, D: Deserializer<'de>>(deserializer: D) -> Result<bool, D::Error> {
    read(deserializer, |text| match text.trim().to_ascii_lowercase().as_str() {
        "true" | "yes" | "on" | "1" => Ok(true),
        "false" | "no" | "off" | "0" => Ok(false),
        _ => Err(format!("`{text}` is neither true nor false")),
    })
}

/// A short duration.
pub(super) mod duration {
    use super::{Deserializer, Duration, read, typed};
    pub use humantime_serde::serialize;

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Duration, D::Error> {
        read(deserializer, typed::duration)
    }
}

/// A duration that may be months.
pub(super) mod period {
    use super::{Deserializer, Duration, read, typed};
    pub use humantime_serde::serialize;

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Duration, D::Error> {
        read(deserializer, typed::period)
    }
}
