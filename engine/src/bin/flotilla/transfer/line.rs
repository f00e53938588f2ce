//! The format of exports: a JSON object for each key, on a line of its own.
//!
//! `{"db":1,"key":"ship/aurora","value":"Tromsø","expires_at_ms":1893456000000}`
//!
//! * `db` is the number of the database, and absent for database 0.
//! * `expires_at_ms` is in milliseconds since 1970, and absent for keys that do not expire.
//! * Keys and values that are not UTF-8 are in base64, as `key_base64` and `value_base64`.
//!
//! Other types than strings have [lines of their own](super::collections::part).
//!
//! To accept lines from other programs, numbers and booleans stand for their text: `"value":1.50`
//! is the value `1.50`.
//!
//! Earlier releases exported the keys of a backup in their stored form, with the prefix of their
//! database. Such keys are recognized, because no key of database 0 begins with that prefix.

use super::collections::part::{Part, kind_named, parse_item};
use super::fields::{bytes_of, reason, write_bytes, write_start};
use crate::client::target::check_db;
use flotilla::server::resp::split_stored_key;
use serde::Deserialize;
use serde_json::value::RawValue;
use std::io::{self, Write};
use std::time::{SystemTime, UNIX_EPOCH};

/// A key with its value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Row {
    /// The number of the key's database.
    pub db: u8,
    /// The key; never empty in a parsed row.
    pub key: Vec<u8>,
    pub value: Vec<u8>,
    /// The expiry in milliseconds since 1970; `None` if the key does not expire.
    pub expires_at_ms: Option<u64>,
}

/// The content of an export line: a string key, or a part of a collection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Line {
    String(Row),
    Part(Part),
}

/// The raw JSON fields of an export line.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Fields<'a> {
    db: Option<u32>,
    #[serde(borrow)]
    key: Option<&'a RawValue>,
    #[serde(borrow)]
    key_base64: Option<&'a RawValue>,
    #[serde(borrow)]
    value: Option<&'a RawValue>,
    #[serde(borrow)]
    value_base64: Option<&'a RawValue>,
    expires_at_ms: Option<u64>,
    r#type: Option<String>,
    #[serde(borrow)]
    items: Option<Vec<&'a RawValue>>,
    part: Option<u64>,
    more: Option<bool>,
}

impl Row {
    /// Writes the row as a line.
    pub fn write(&self, out: &mut impl Write) -> io::Result<()> {
        write_start(out, self.db, &self.key)?;
        write_bytes(out, "value", &self.value)?;
        if let Some(time) = self.expires_at_ms {
            write!(out, ",\"expires_at_ms\":{time}")?;
        }
        out.write_all(b"}\n")
    }
}

impl Line {
    /// Parses a line. The error says what is wrong, without the line's number.
    pub fn parse(line: &[u8]) -> Result<Line, String> {
        // Require an object: serde would also accept an array of the fields in their order.
        if line.trim_ascii_start().first() != Some(&b'{') {
            return Err(
                "expected a JSON object such as {\"key\":\"a\",\"value\":\"b\"}; `jq -c '.[]'` \
                        turns an array into such lines"
                    .to_owned(),
            );
        }
        let fields: Fields<'_> = serde_json::from_slice(line).map_err(|error| reason(&error))?;
        let key = bytes_of("key", fields.key, fields.key_base64)?;
        if fields.expires_at_ms.is_some_and(|time| i64::try_from(time).is_err()) {
            return Err("`expires_at_ms` is too large: it is in milliseconds since 1970".to_owned());
        }
        let (db, key) = match fields.db {
            None => {
                let (db, key) = split_stored_key(&key);
                (db, key.to_vec())
            }
            Some(db) => (check_db(db)?, key),
        };
        if key.is_empty() {
            return Err("the key is empty; keys have at least one byte".to_owned());
        }
        if fields.r#type.is_some() {
            return fields.into_part(db, key).map(Line::Part);
        }
        if fields.items.is_some() || fields.part.is_some() || fields.more.is_some() {
            return Err("`items`, `part` and `more` need a `type`".to_owned());
        }
        let value = bytes_of("value", fields.value, fields.value_base64)?;
        Ok(Line::String(Row { db, key, value, expires_at_ms: fields.expires_at_ms }))
    }

    /// The line's database and key.
    pub fn place(&self) -> (u8, &[u8]) {
        match self {
            Line::String(Row { db, key, .. }) | Line::Part(Part { db, key, .. }) => (*db, key),
        }
    }

    /// The line's part of a collection; `None` for a string key.
    pub fn part(&self) -> Option<&Part> {
        if let Line::Part(part) = self { Some(part) } else { None }
    }
}

impl Fields<'_> {
    fn into_part(self, db: u8, key: Vec<u8>) -> Result<Part, String> {
        let kind = self.r#type.and_then(|name| kind_named(name.as_bytes()));
        let kind =
            kind.ok_or("`type` is not one of hash, set, zset, list, stream; strings have none")?;
        if self.value.is_some() || self.value_base64.is_some() {
            return Err("a line with a `type` has `items`, and no `value`".to_owned());
        }
        let items = self.items.filter(|items| !items.is_empty());
        let items = items.ok_or("`items` is missing or empty")?.into_iter().zip(1_u64..);
        let parse = |(item, at)| parse_item(kind, item).map_err(|why| format!("item {at}: {why}"));
        let items = items.map(parse).collect::<Result<_, _>>()?;
        let (number, has_more) = (self.part.unwrap_or(0), self.more.unwrap_or(false));
        Ok(Part { db, key, kind, items, number, has_more, expires_at_ms: self.expires_at_ms })
    }
}

/// Milliseconds since 1970.
pub fn now_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn row(key: &[u8], value: &[u8], expires_at_ms: Option<u64>) -> Row {
        Row { db: 0, key: key.to_vec(), value: value.to_vec(), expires_at_ms }
    }

    fn written(row: &Row) -> String {
        let mut out = Vec::new();
        row.write(&mut out).unwrap();
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn lines_are_as_documented() {
        for (row, line) in [
            (row(b"a", b"", None), r#"{"key":"a","value":""}"#),
            (
                row(b"a\n", "ø\"".as_bytes(), Some(7)),
                r#"{"key":"a\n","value":"ø\"","expires_at_ms":7}"#,
            ),
            (row(b"\xff", b"\0\xfe", None), r#"{"key_base64":"/w==","value_base64":"AP4="}"#),
            (Row { db: 15, ..row(b"a", b"", None) }, r#"{"db":15,"key":"a","value":""}"#),
        ] {
            assert_eq!(written(&row), format!("{line}\n"));
        }
    }

    #[test]
    fn lines_of_other_programs_are_understood() {
        for (line, expected) in [
            (r#" { "value" : "b" , "key" : "a" } "#, row(b"a", b"b", None)),
            ("{\"key\":\"a\",\"value\":\"b\"}\r\n", row(b"a", b"b", None)),
            (r#"{"key":17,"value":1.50}"#, row(b"17", b"1.50", None)),
            (
                r#"{"key":"a","value":12345678901234567890123}"#,
                row(b"a", b"12345678901234567890123", None),
            ),
            (r#"{"key":"a","value":true,"expires_at_ms":null}"#, row(b"a", b"true", None)),
            (r#"{"key":"\u0061\ud83d\ude00","value_base64":""}"#, row("a😀".as_bytes(), b"", None)),
        ] {
            assert_eq!(Line::parse(line.as_bytes()), Ok(Line::String(expected)), "{line}");
        }
    }

    /// `flotilla backup export` of earlier releases: "//9yZWRpcwFh" is `\xff\xffredis\x01a`.
    #[test]
    fn keys_with_the_prefix_of_a_database_are_in_that_database() {
        for (line, db, key) in [
            (r#"{"key_base64":"//9yZWRpcwFh","value":""}"#, 1, &b"a"[..]),
            (r#"{"db":2,"key_base64":"//9yZWRpcwFh","value":""}"#, 2, b"\xff\xffredis\x01a"),
            (r#"{"db":0,"key":"a","value":""}"#, 0, b"a"),
            (r#"{"db":null,"key":"a","value":""}"#, 0, b"a"),
        ] {
            assert_eq!(
                Line::parse(line.as_bytes()),
                Ok(Line::String(Row { db, ..row(key, b"", None) })),
                "{line}"
            );
        }
    }

    #[test]
    fn bad_lines_are_refused_with_the_reason() {
        for (line, reason) in [
            (&br#"{"key":"a","value":"b""#[..], "EOF while parsing an object (column 22)"),
            (br#"{"key":"a","value":"b"} x"#, "trailing characters (column 25)"),
            (br#"{"key":"a","value":"b","ttl":5}"#, "unknown field `ttl`, expected one of `db`"),
            (br#"{"key":"a","key":"b","value":""}"#, "duplicate field `key`"),
            (br#"["a",null,"b",null,null]"#, "expected a JSON object"),
            (br#""a""#, "expected a JSON object"),
            (br#"{"value":"b"}"#, "`key` is missing"),
            (br#"{"key":"a","value":null}"#, "`value` is missing or null"),
            (br#"{"key":"","value":"b"}"#, "the key is empty"),
            (br#"{"key":"a","key_base64":"YQ==","value":""}"#, "exclude each other"),
            (br#"{"key":"a","value":{"b":1}}"#, "`value` is an object or array"),
            (br#"{"key":"a","value":"\ud83d"}"#, "`value` is not a valid string"),
            (br#"{"key":"a","value_base64":"YQ"}"#, "`value_base64` is not base64"),
            (br#"{"db":16,"key":"a","value":""}"#, "Flotilla has databases 0 to 15"),
            (br#"{"db":-1,"key":"a","value":""}"#, "invalid value: integer `-1`"),
            (br#"{"key":"a","value":"","expires_at_ms":-1}"#, "invalid value: integer `-1`"),
            (br#"{"key":"a","value":"","expires_at_ms":"soon"}"#, "invalid type: string"),
            (br#"{"key":"a","value":"","expires_at_ms":9223372036854775808}"#, "is too large"),
            (b"{\"key\":\"a\",\"value\":\"f\xfcr\"}", "invalid unicode code point"),
        ] {
            let error = Line::parse(line).unwrap_err();
            assert!(error.contains(reason), "{}: {error}", line.escape_ascii());
        }
    }

    proptest! {
        #[test]
        fn every_row_survives(
            db in 0..16u8,
            key in prop_oneof![any::<String>().prop_map(String::into_bytes), any::<Vec<u8>>()],
            value in prop_oneof![any::<String>().prop_map(String::into_bytes), any::<Vec<u8>>()],
            expires_at_ms in prop::option::of(0..=i64::MAX as u64),
        ) {
            prop_assume!(!key.is_empty());
            let row = Row { db, key, value, expires_at_ms };
            let line = written(&row);
            prop_assert_eq!(line.matches('\n').count(), 1);
            prop_assert_eq!(Line::parse(line.as_bytes()), Ok(Line::String(row)));
        }
    }
}
