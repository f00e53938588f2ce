//! Parses JSON as Lua CJSON does: it accepts more than the standard allows, and has the same error
//! messages.

use super::functions::{Failure, check, raised};
use mlua::{Lua, Value};

const DEPTH_MAX: usize = 1000;

type Fallible<T> = Result<T, Failure>;

/// A token of a JSON text. Errors name it as Lua CJSON does.
enum Token {
    Text(Vec<u8>),
    Number(f64),
    Boolean(bool),
    Null,
    /// One of `{}[]:,`.
    Mark(u8),
    End,
    /// An invalid token, with the reason.
    Invalid(&'static str),
}

impl Token {
    fn name(&self) -> &'static str {
        match self {
            Token::Text(_) => "T_STRING",
            Token::Number(_) => "T_NUMBER",
            Token::Boolean(_) => "T_BOOLEAN",
            Token::Null => "T_NULL",
            Token::Mark(b'{') => "T_OBJ_BEGIN",
            Token::Mark(b'}') => "T_OBJ_END",
            Token::Mark(b'[') => "T_ARR_BEGIN",
            Token::Mark(b']') => "T_ARR_END",
            Token::Mark(b':') => "T_COLON",
            Token::Mark(_) => "T_COMMA",
            Token::End => "T_END",
            Token::Invalid(why) => why,
        }
    }
}

/// The Lua value of a JSON text.
///
/// # Errors
///
/// [`Failure`] if the text is not valid JSON, or is nested too deeply.
pub fn decode(lua: &Lua, text: &[u8]) -> Fallible<Value> {
    if matches!(text, [0, _, ..] | [_, 0, ..]) {
        return raised("JSON parser does not support UTF-16 or UTF-32");
    }
    let mut decoder = Decoder { lua, text, at: 0, begun: 0, depth: 0 };
    let first = decoder.next();
    let value = decoder.value(first)?;
    match decoder.next() {
        Token::End => Ok(value),
        other => decoder.expected("the end", &other),
    }
}

struct Decoder<'a> {
    lua: &'a Lua,
    text: &'a [u8],
    at: usize,
    /// The position for error messages: the start of the last token, or the invalid byte within a
    /// string.
    begun: usize,
    depth: usize,
}

impl Decoder<'_> {
    fn expected<T>(&self, what: &str, found: &Token) -> Fallible<T> {
        let (found, at) = (found.name(), self.begun + 1);
        raised(format!("Expected {what} but found {found} at character {at}"))
    }

    fn value(&mut self, first: Token) -> Fallible<Value> {
        check(&[])?;
        Ok(match first {
            Token::Text(text) => Value::String(self.lua.create_string(&text)?),
            Token::Number(number) => Value::Number(number),
            Token::Boolean(is_true) => Value::Boolean(is_true),
            Token::Null => Value::NULL,
            Token::Mark(mark @ (b'{' | b'[')) => {
                self.depth += 1;
                if self.depth > DEPTH_MAX {
                    let (depth, at) = (self.depth, self.at);
                    return raised(format!(
                        "Found too many nested data structures ({depth}) at character {at}"
                    ));
                }
                let table = if mark == b'{' { self.object()? } else { self.array()? };
                self.depth -= 1;
                table
            }
            other => return self.expected("value", &other),
        })
    }

    fn array(&mut self) -> Fallible<Value> {
        let table = self.lua.create_table()?;
        let (mut token, mut place) = (self.next(), 0);
        if matches!(token, Token::Mark(b']')) {
            return Ok(Value::Table(table));
        }
        loop {
            place += 1;
            table.raw_set(place, self.value(token)?)?;
            match self.next() {
                Token::Mark(b']') => return Ok(Value::Table(table)),
                Token::Mark(b',') => token = self.next(),
                other => return self.expected("comma or array end", &other),
            }
        }
    }

    fn object(&mut self) -> Fallible<Value> {
        let table = self.lua.create_table()?;
        let mut token = self.next();
        if matches!(token, Token::Mark(b'}')) {
            return Ok(Value::Table(table));
        }
        loop {
            let Token::Text(key) = token else {
                return self.expected("object key string", &token);
            };
            match self.next() {
                Token::Mark(b':') => {}
                other => return self.expected("colon", &other),
            }
            let first = self.next();
            let value = self.value(first)?;
            table.raw_set(self.lua.create_string(&key)?, value)?;
            match self.next() {
                Token::Mark(b'}') => return Ok(Value::Table(table)),
                Token::Mark(b',') => token = self.next(),
                other => return self.expected("comma or object end", &other),
            }
        }
    }

    fn next(&mut self) -> Token {
        let rest = &self.text[self.at..];
        let spaces = rest.iter().take_while(|byte| b" \t\r\n".contains(byte)).count();
        self.at += spaces;
        self.begun = self.at;
        let rest = &rest[spaces..];
        let Some(first) = rest.first() else { return Token::End };
        let words = [
            (&b"true"[..], Token::Boolean(true)),
            (b"false", Token::Boolean(false)),
            (b"null", Token::Null),
        ];
        match first {
            b'{' | b'}' | b'[' | b']' | b':' | b',' => {
                self.at += 1;
                return Token::Mark(*first);
            }
            b'"' => return self.string(),
            _ => {}
        }
        for (word, token) in words {
            if rest.starts_with(word) {
                self.at += word.len();
                return token;
            }
        }
        match number(rest) {
            Some((number, length)) => {
                self.at += length;
                Token::Number(number)
            }
            None if *first == b'-' => Token::Invalid("invalid number"),
            None => Token::Invalid("invalid token"),
        }
    }

    fn string(&mut self) -> Token {
        let (start, mut found) = (self.at, Vec::new());
        self.at += 1;
        loop {
            let rest = &self.text[self.at..];
            let plain = rest.iter().take_while(|byte| !matches!(byte, b'"' | b'\\' | 0)).count();
            found.extend(&rest[..plain]);
            self.at += plain;
            self.begun = self.at;
            match rest.get(plain..).unwrap_or_default() {
                [b'"', ..] => {
                    self.at += 1;
                    self.begun = start;
                    return Token::Text(found);
                }
                [b'\\', b'u', ..] => match escaped_letter(&rest[plain..]) {
                    Some((letter, length)) => {
                        found.extend(letter.encode_utf8(&mut [0; 4]).as_bytes());
                        self.at += length;
                    }
                    None => return Token::Invalid("invalid unicode escape code"),
                },
                [b'\\', escaped, ..] => {
                    found.push(match escaped {
                        b'"' | b'\\' | b'/' => *escaped,
                        b'b' => 8,
                        b't' => b'\t',
                        b'n' => b'\n',
                        b'f' => 12,
                        b'r' => b'\r',
                        _ => return Token::Invalid("invalid escape code"),
                    });
                    self.at += 2;
                }
                [b'\\'] => return Token::Invalid("invalid escape code"),
                _ => return Token::Invalid("unexpected end of string"),
            }
        }
    }
}

/// Decodes the `\uXXXX` escape or surrogate pair at the start of `text`. Returns the character and
/// the length of the escape.
fn escaped_letter(text: &[u8]) -> Option<(char, usize)> {
    let unit = |at: usize| {
        let digits = text.get(at..at + 6)?.strip_prefix(b"\\u")?;
        digits.iter().try_fold(0, |sum, digit| Some(sum << 4 | char::from(*digit).to_digit(16)?))
    };
    let high = unit(0)?;
    if !(0xD800..0xDC00).contains(&high) {
        return char::from_u32(high).map(|letter| (letter, 6));
    }
    let low = unit(6).filter(|low| (0xDC00..0xE000).contains(low))?;
    char::from_u32(0x10000 + ((high - 0xD800) << 10) + (low - 0xDC00)).map(|letter| (letter, 12))
}

/// Parses the number at the start of `text` as C's `strtod` does, except that it must not begin
/// with a decimal point. Returns the number and its length.
fn number(text: &[u8]) -> Option<(f64, usize)> {
    let sign = usize::from(matches!(text.first(), Some(b'-' | b'+')));
    let value = |number: f64| if text[0] == b'-' { -number } else { number };
    let rest = &text[sign..];
    let begins_with =
        |word: &[u8]| rest.get(..word.len()).is_some_and(|start| start.eq_ignore_ascii_case(word));
    for (word, number) in
        [(&b"infinity"[..], f64::INFINITY), (b"inf", f64::INFINITY), (b"nan", f64::NAN)]
    {
        if begins_with(word) {
            return Some((value(number), sign + word.len()));
        }
    }
    if begins_with(b"0x") && rest.get(2).is_some_and(u8::is_ascii_hexdigit) {
        let digits = rest[2..].iter().map_while(|digit| char::from(*digit).to_digit(16));
        let (number, count) =
            digits.fold((0.0, 0), |(sum, count), digit| (sum * 16.0 + f64::from(digit), count + 1));
        return Some((value(number), sign + 2 + count));
    }
    let digits = |from: usize| {
        rest.get(from..).unwrap_or_default().iter().take_while(|it| it.is_ascii_digit()).count()
    };
    let whole = digits(0);
    let mut length = whole;
    if rest.get(whole) == Some(&b'.') && (whole > 0 || sign > 0) {
        let fraction = digits(whole + 1);
        if whole + fraction > 0 {
            length += 1 + fraction;
        }
    }
    if length == 0 {
        return None;
    }
    if matches!(rest.get(length), Some(b'e' | b'E')) {
        let sign = usize::from(matches!(rest.get(length + 1), Some(b'-' | b'+')));
        let exponent = digits(length + 1 + sign);
        if exponent > 0 {
            length += 1 + sign + exponent;
        }
    }
    let parsed = std::str::from_utf8(&rest[..length]).ok()?.parse().ok()?;
    Some((value(parsed), sign + length))
}

#[cfg(test)]
mod tests {
    use super::number;

    #[test]
    fn numbers_are_those_of_c() {
        for (text, expected) in [
            ("1.", Some((1.0, 2))),
            ("1.5.5", Some((1.5, 3))),
            ("-.5", Some((-0.5, 3))),
            (".5", None),
            ("-", None),
            ("-.", None),
            ("01", Some((1.0, 2))),
            ("+1e", Some((1.0, 2))),
            ("1e+5]", Some((1e5, 4))),
            ("1e+]", Some((1.0, 1))),
            ("0x1F,", Some((31.0, 4))),
            ("0x", Some((0.0, 1))),
            ("-Infinity", Some((f64::NEG_INFINITY, 9))),
            ("infx", Some((f64::INFINITY, 3))),
            ("1e999", Some((f64::INFINITY, 5))),
        ] {
            assert_eq!(number(text.as_bytes()), expected, "{text}");
        }
    }
}
