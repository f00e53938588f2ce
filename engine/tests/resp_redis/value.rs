//! Replies as values, and the normalization of what Redis leaves unspecified.

use std::fmt;

/// The words of a request.
pub type Request = Vec<Vec<u8>>;

/// A reply. The byte is the one that marks its type in the protocol.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Value {
    /// A number, a status, an error or a null.
    Line(u8, Vec<u8>),
    Text(Vec<u8>),
    /// An array or a set; or a map, with alternating keys and values.
    Many(u8, Vec<Value>),
}

impl Value {
    /// Reads the complete reply at the start of `bytes`.
    pub fn parse(bytes: &mut &[u8]) -> Value {
        let end = bytes.iter().position(|byte| *byte == b'\n').expect("a line");
        let (mark, line) = (bytes[0], &bytes[1..end - 1]);
        *bytes = &bytes[end + 1..];
        let length = std::str::from_utf8(line).ok().and_then(|text| text.parse::<usize>().ok());
        match (mark, length) {
            (b'$' | b'=', Some(length)) => {
                let text = bytes[..length].to_vec();
                *bytes = &bytes[length + 2..];
                Value::Text(text)
            }
            (b'*' | b'~' | b'%', Some(length)) => {
                let parts = if mark == b'%' { 2 * length } else { length };
                Value::Many(mark, (0..parts).map(|_| Value::parse(bytes)).collect())
            }
            _ => Value::Line(mark, line.to_vec()),
        }
    }

    pub fn is_error(&self) -> bool {
        matches!(self, Value::Line(b'-', _))
    }

    /// The bytes of a string or a line.
    pub fn bytes(&self) -> &[u8] {
        match self {
            Value::Line(_, bytes) | Value::Text(bytes) => bytes,
            Value::Many(..) => &[],
        }
    }

    pub fn integer(&self) -> Option<i64> {
        let Value::Line(b':', digits) = self else { return None };
        std::str::from_utf8(digits).ok()?.parse().ok()
    }

    pub fn parts(&self) -> &[Value] {
        if let Value::Many(_, parts) = self { parts } else { &[] }
    }

    pub fn parts_mut(&mut self) -> &mut [Value] {
        if let Value::Many(_, parts) = self { parts } else { &mut [] }
    }

    /// Lua rounds the largest integers up to 2⁶³, which Redis casts to the smallest integer on x86,
    /// and to the largest elsewhere. In the reply of a script, both therefore count as the same.
    pub fn settle_overflows(&mut self) {
        if self.integer() == Some(i64::MIN) {
            *self = Value::Line(b':', i64::MAX.to_string().into());
        }
        self.parts_mut().iter_mut().for_each(Value::settle_overflows);
    }

    /// All strings and numbers in the reply, at any depth.
    pub fn leaves(&self) -> Vec<&[u8]> {
        match self {
            Value::Many(_, parts) => parts.iter().flat_map(Value::leaves).collect(),
            Value::Line(b'$' | b'*' | b'_' | b'-', _) => Vec::new(),
            _ => vec![self.bytes()],
        }
    }

    /// The reply reduced to its types and array lengths. Errors stay as they are.
    pub fn shape(&self) -> Value {
        match self {
            Value::Many(mark, parts) => {
                Value::Many(*mark, parts.iter().map(Value::shape).collect())
            }
            Value::Line(b'-', _) => self.clone(),
            Value::Line(mark, _) => Value::Line(*mark, Vec::new()),
            Value::Text(_) => Value::Text(Vec::new()),
        }
    }

    /// Removes from the reply to `request` what may differ between two correct servers.
    pub fn settle(&mut self, request: &[Vec<u8>]) {
        match request[0].as_slice() {
            b"SMEMBERS" | b"SINTER" | b"SUNION" | b"SDIFF" | b"HKEYS" | b"HVALS" | b"KEYS" => {
                self.parts_mut().sort();
            }
            b"HGETALL" => self.parts_mut().as_chunks_mut::<2>().0.sort(),
            b"XPENDING" if request.len() > 3 => self.parts_mut().iter_mut().for_each(hide_time),
            b"XINFO" => self.hide_times_and_trees(),
            // Documented differences: in Redis the encoding of a string depends on the commands
            // that made it, and `SORT` changes that of a sorted set.
            b"OBJECT" if self.bytes() == b"skiplist" => *self = Value::Text(b"listpack".to_vec()),
            b"OBJECT" if matches!(self.bytes(), b"int" | b"embstr" | b"raw") => {
                *self = self.shape();
            }
            _ => {}
        }
    }

    fn hide_times_and_trees(&mut self) {
        let parts = self.parts_mut();
        parts.iter_mut().for_each(Value::hide_times_and_trees);
        for [name, value] in parts.as_chunks_mut::<2>().0 {
            match name.bytes() {
                b"idle" | b"seen-time" | b"radix-tree-keys" | b"radix-tree-nodes" => {
                    *value = value.shape();
                }
                b"pending" => value.parts_mut().iter_mut().for_each(hide_time),
                _ => {}
            }
        }
    }

    /// The innermost parts in which two replies differ, and where these are.
    pub fn contrast(&self, other: &Value) -> String {
        let mut pairs = self.parts().iter().zip(other.parts()).enumerate();
        match pairs.find(|(_, (one, other))| one != other) {
            Some((index, (one, inner))) if self.parts().len() == other.parts().len() => {
                format!("[{index}] {}", one.contrast(inner))
            }
            _ => format!("{self} instead of {other}"),
        }
    }
}

/// Hides the time of a pending stream entry, which is its second-to-last part.
fn hide_time(pending: &mut Value) {
    if let [.., time, _] = pending.parts_mut() {
        *time = time.shape();
    }
}

impl fmt::Display for Value {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Value::Line(mark, line) => write!(out, "{}{}", char::from(*mark), line.escape_ascii()),
            Value::Text(text) => write!(out, "{}", shown_word(text)),
            Value::Many(mark, parts) => {
                let first: Vec<String> = parts.iter().take(12).map(Value::to_string).collect();
                write!(out, "{}{}({})", char::from(*mark), parts.len(), first.join(" "))
            }
        }
    }
}

/// The words of `text`.
pub fn request(text: &str) -> Request {
    text.split(' ').map(|word| word.as_bytes().to_vec()).collect()
}

/// Formats a request for messages, and truncates long ones.
pub fn shown(request: &[Vec<u8>]) -> String {
    let words: Vec<String> = request.iter().take(24).map(|word| shown_word(word)).collect();
    match request.len() - words.len() {
        0 => words.join(" "),
        more => format!("{} and {more} more", words.join(" ")),
    }
}

fn shown_word(word: &[u8]) -> String {
    match word.len() {
        0 => "\"\"".to_owned(),
        1..=48 => word.escape_ascii().to_string(),
        bytes => format!("{}…({bytes} bytes)", word[..12].escape_ascii()),
    }
}
