//! Keys and values as JSON fields of an export line: text, or base64 if they are not UTF-8.

use std::io::{self, Write};

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde_json::value::RawValue;

/// Writes the beginning of an export line: the database and the key, up to the comma after the key.
pub fn write_start(out: &mut impl Write, db: u8, key: &[u8]) -> io::Result<()> {
    out.write_all(b"{")?;
    if db > 0 {
        write!(out, "\"db\":{db},")?;
    }
    write_bytes(out, "key", key)?;
    out.write_all(b",")
}

pub fn write_bytes(out: &mut impl Write, name: &str, bytes: &[u8]) -> io::Result<()> {
    match std::str::from_utf8(bytes) {
        Ok(text) => {
            write!(out, "\"{name}\":")?;
            Ok(serde_json::to_writer(out, text)?)
        }
        Err(_) => write!(out, "\"{name}_base64\":\"{}\"", BASE64_STANDARD.encode(bytes)),
    }
}

/// Decodes a key or value from its plain or its base64 field. Exactly one of the two must be
/// present.
pub fn bytes_of(
    name: &str,
    plain: Option<&RawValue>,
    encoded: Option<&RawValue>,
) -> Result<Vec<u8>, String> {
    match (plain, encoded) {
        (Some(plain), None) => text_of(name, plain).map(String::into_bytes),
        (None, Some(encoded)) => {
            let name = format!("{name}_base64");
            let text = text_of(&name, encoded)?;
            BASE64_STANDARD
                .decode(&*text)
                .map_err(|_| format!("`{name}` is not base64 (standard alphabet, padded with `=`)"))
        }
        (None, None) => Err(format!("`{name}` is missing or null")),
        (Some(_), Some(_)) => Err(format!("`{name}` and `{name}_base64` exclude each other")),
    }
}

/// The text of a string, number or boolean. Numbers keep their digits.
fn text_of(name: &str, value: &RawValue) -> Result<String, String> {
    match value.get().as_bytes().first() {
        Some(b'"') => serde_json::from_str(value.get())
            .map_err(|error| format!("`{name}` is not a valid string: {}", reason(&error))),
        Some(b'{' | b'[') => Err(format!(
            "`{name}` is an object or array: write it as a string, as `jq tojson` does"
        )),
        _ => Ok(value.get().to_owned()),
    }
}

/// The text of a JSON error without its line number, which is always 1.
pub fn reason(error: &serde_json::Error) -> String {
    let text = error.to_string();
    match text.rsplit_once(" at line ") {
        Some((what, _)) => format!("{what} (column {})", error.column()),
        None => text,
    }
}
