//! One operation as a line of JSON.

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// One line of a history; [the module](super) explains the fields.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Line {
    /// The name of the operation.
    pub f: String,
    /// The key.
    pub k: String,
    /// The written value, or the added number.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub v: Option<Value>,
    /// The value that a `cas` expected: null for an absent key.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "present")]
    pub old: Option<Value>,
    /// The result: null for an absent key.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "present")]
    pub r: Option<Value>,
    /// The client.
    pub c: u64,
    /// Timestamp in nanoseconds, taken before the request was sent.
    pub call: u64,
    /// Timestamp in nanoseconds, taken after the reply arrived or the client gave up.
    pub ret: u64,
    /// 1: outcome unknown.
    pub unk: u8,
    /// Minimum time to live in nanoseconds from the call on; afterwards the key may expire.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl: Option<u64>,
}

/// Distinguishes `null` from a missing field.
fn present<'de, D: serde::Deserializer<'de>>(from: D) -> Result<Option<Value>, D::Error> {
    Value::deserialize(from).map(Some)
}

/// The effect and result of one operation, without times and client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Read this value; `None`: the key was absent.
    Get(Option<String>),
    /// Wrote this value.
    Put(String),
    /// Removed the key; `Some`: whether it existed.
    Delete(Option<bool>),
    /// Replaced `old` by `new` if `old` was the value.
    CompareAndSwap {
        /// `None`: the key must be absent.
        old: Option<String>,
        /// The new value.
        new: String,
        /// Whether the swap succeeded; `None` if unknown.
        swapped: Option<bool>,
    },
    /// Read the old value and wrote `new` atomically.
    ReadModifyWrite {
        /// The old value; the outer `None`: unknown.
        read: Option<Option<String>>,
        /// The new value.
        new: String,
    },
    /// Added to a number; an absent key counts as 0.
    Add {
        /// The added number.
        by: i64,
        /// The sum; `None`: unknown.
        sum: Option<i64>,
    },
    /// Set a new time to live and read the value; the outer `None`: unknown.
    Renew(Option<Option<String>>),
    /// Not an operation on a single key.
    Other,
}

/// Why a line is invalid.
#[derive(Debug, thiserror::Error)]
pub enum LineError {
    /// Not JSON, a field is missing, of the wrong type, or unknown.
    #[error("{0}")]
    Json(#[from] serde_json::Error),
    /// `f` is not a known operation.
    #[error("f is {0:?}; known are get, put, del, cas, rmw, incr, renew, scan and batch")]
    Operation(String),
    /// `unk` is neither 0 nor 1.
    #[error("unk is {0}; it must be 0 or 1")]
    Unknown(u8),
    /// The operation returned before it was called.
    #[error("ret {ret} is before call {call}")]
    Time {
        /// Time of the call.
        call: u64,
        /// Time of the return.
        ret: u64,
    },
    /// A field that this operation needs is missing or of another type.
    #[error("{operation} needs {field} to be {wanted}")]
    Field {
        /// The name of the operation.
        operation: String,
        /// The field.
        field: &'static str,
        /// The expected type.
        wanted: &'static str,
    },
}

impl Line {
    /// Parses one line.
    ///
    /// # Errors
    ///
    /// [`LineError`] if the line is invalid.
    pub fn parse(text: &str) -> Result<Line, LineError> {
        let line: Line = serde_json::from_str(text)?;
        if line.unk > 1 {
            return Err(LineError::Unknown(line.unk));
        }
        if line.ret < line.call {
            return Err(LineError::Time { call: line.call, ret: line.ret });
        }
        Ok(line)
    }

    /// True if the outcome is unknown.
    pub fn is_unknown(&self) -> bool {
        self.unk == 1
    }

    /// The effect and result of the operation.
    ///
    /// # Errors
    ///
    /// [`LineError`] if the fields do not match the operation.
    pub fn action(&self) -> Result<Action, LineError> {
        let known = !self.is_unknown();
        Ok(match self.f.as_str() {
            "get" if !known => Action::Other,
            "get" => Action::Get(self.read()?),
            "put" => Action::Put(self.written()?),
            "del" => Action::Delete(match &self.r {
                None | Some(Value::Null) => None,
                Some(Value::Bool(found)) if known => Some(*found),
                Some(_) if !known => None,
                Some(_) => return Err(self.field("r", "true, false or absent")),
            }),
            "cas" => Action::CompareAndSwap {
                old: match &self.old {
                    Some(old) => {
                        text_or_null(old).ok_or_else(|| self.field("old", "a string or null"))?
                    }
                    None => return Err(self.field("old", "a string or null")),
                },
                new: self.written()?,
                swapped: match &self.r {
                    _ if !known => None,
                    Some(Value::Bool(swapped)) => Some(*swapped),
                    _ => return Err(self.field("r", "true or false")),
                },
            },
            "rmw" => Action::ReadModifyWrite {
                read: if known { Some(self.read()?) } else { None },
                new: self.written()?,
            },
            "incr" => Action::Add {
                by: number(self.v.as_ref()).ok_or_else(|| self.field("v", "a whole number"))?,
                sum: match known {
                    false => None,
                    true => Some(
                        number(self.r.as_ref()).ok_or_else(|| self.field("r", "a whole number"))?,
                    ),
                },
            },
            "renew" if self.ttl.is_none() => return Err(self.field("ttl", "a number")),
            "renew" => Action::Renew(if known { Some(self.read()?) } else { None }),
            "scan" | "batch" => Action::Other,
            other => return Err(LineError::Operation(other.to_owned())),
        })
    }

    fn written(&self) -> Result<String, LineError> {
        match &self.v {
            Some(Value::String(text)) => Ok(text.clone()),
            _ => Err(self.field("v", "a string")),
        }
    }

    fn read(&self) -> Result<Option<String>, LineError> {
        let read = self.r.as_ref().and_then(text_or_null);
        read.ok_or_else(|| self.field("r", "a string or null"))
    }

    fn field(&self, field: &'static str, wanted: &'static str) -> LineError {
        LineError::Field { operation: self.f.clone(), field, wanted }
    }
}

fn text_or_null(value: &Value) -> Option<Option<String>> {
    match value {
        Value::Null => Some(None),
        Value::String(text) => Some(Some(text.clone())),
        _ => None,
    }
}

/// A number, or a string that contains one.
fn number(value: Option<&Value>) -> Option<i64> {
    match value? {
        Value::String(text) => text.parse().ok(),
        value => value.as_i64(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn action(text: &str) -> Result<Action, String> {
        let line = Line::parse(text).map_err(|error| error.to_string())?;
        line.action().map_err(|error| error.to_string())
    }

    fn with(fields: &str) -> Result<Action, String> {
        action(&format!("{{{fields},\"k\":\"a\",\"c\":1,\"call\":5,\"ret\":9,\"unk\":0}}"))
    }

    #[test]
    fn each_operation_is_parsed() {
        let text = |text: &str| Some(text.to_owned());
        assert_eq!(with(r#""f":"get","r":"x""#), Ok(Action::Get(text("x"))));
        assert_eq!(with(r#""f":"get","r":null"#), Ok(Action::Get(None)));
        assert_eq!(with(r#""f":"put","v":"x""#), Ok(Action::Put("x".to_owned())));
        assert_eq!(with(r#""f":"del""#), Ok(Action::Delete(None)));
        assert_eq!(with(r#""f":"del","r":true"#), Ok(Action::Delete(Some(true))));
        let cas = |old, swapped| Action::CompareAndSwap { old, new: "y".to_owned(), swapped };
        assert_eq!(with(r#""f":"cas","old":"x","v":"y","r":true"#), Ok(cas(text("x"), Some(true))));
        assert_eq!(with(r#""f":"cas","old":null,"v":"y","r":false"#), Ok(cas(None, Some(false))));
        let rmw = Action::ReadModifyWrite { read: Some(None), new: "y".to_owned() };
        assert_eq!(with(r#""f":"rmw","v":"y","r":null"#), Ok(rmw));
        assert_eq!(with(r#""f":"incr","v":1,"r":"7""#), Ok(Action::Add { by: 1, sum: Some(7) }));
        let renewed = with(r#""f":"renew","ttl":5,"r":"x""#);
        assert_eq!(renewed, Ok(Action::Renew(Some(text("x")))));
        assert_eq!(with(r#""f":"scan""#), Ok(Action::Other));
    }

    #[test]
    fn an_invalid_line_is_refused_with_the_reason() {
        let says = |result: Result<Action, String>, words: &str| {
            let error = result.unwrap_err();
            assert!(error.contains(words), "{error}");
        };
        says(action("nonsense"), "expected");
        says(action(r#"{"f":"get"}"#), "missing field");
        says(with(r#""f":"get","w":1,"r":null"#), "unknown field `w`");
        says(with(r#""f":"set","v":"x""#), "known are get");
        says(with(r#""f":"get""#), "get needs r to be a string or null");
        says(with(r#""f":"put""#), "put needs v");
        says(with(r#""f":"cas","v":"y","r":true"#), "cas needs old");
        says(with(r#""f":"renew","r":"x""#), "renew needs ttl");
        says(with(r#""f":"cas","old":"x","v":"y""#), "cas needs r");
        says(with(r#""f":"incr","v":"x","r":1"#), "incr needs v");
        says(action(r#"{"f":"get","k":"a","r":null,"c":1,"call":5,"ret":4,"unk":0}"#), "before");
        says(action(r#"{"f":"get","k":"a","r":null,"c":1,"call":5,"ret":6,"unk":2}"#), "0 or 1");
    }
}
