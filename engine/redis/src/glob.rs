//! Patterns for keys, with Redis's rules and quirks.
//!
//! `*` matches any bytes, `?` one byte, `[abc]`, `[a-z]` and `[^a]` one byte in (or not in) a
//! class; a backslash escapes the next byte. A class that is not closed ends with the pattern; a
//! backslash at the very end matches itself; a range in descending order is reversed.
//!
//! Invariants:
//!
//! * Matching takes at most quadratic time in the length of the text, regardless of the pattern's
//!   length. The matcher backtracks only to the last `*`: any match that an earlier one could still
//!   find, the last one finds too.
//! * The memory of a pattern is bounded by that of a pattern for the longest text.

/// Maximum length of a matched text: keys and names of commands and settings are not longer.
const TEXT_BYTES_MAX: usize = 64 << 10;

/// A parsed pattern.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Glob {
    tokens: Vec<Token>,
    /// Minimum length of a matching text.
    bytes_min: usize,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Token {
    Literal(u8),
    One,
    Any,
    /// A character class, with one bit for each byte value.
    Class(Box<[u64; 4]>),
}

impl Glob {
    /// Parses a pattern; every byte string is valid.
    pub fn new(pattern: &[u8]) -> Glob {
        let mut tokens = Vec::new();
        let mut bytes_min = 0;
        let mut rest = pattern;
        while let [first, after @ ..] = rest {
            // No text is long enough to match, regardless of the rest.
            if bytes_min > TEXT_BYTES_MAX {
                break;
            }
            rest = after;
            tokens.push(match (first, after) {
                (b'*', _) => {
                    if tokens.last() == Some(&Token::Any) {
                        continue;
                    }
                    Token::Any
                }
                (b'?', _) => Token::One,
                (b'[', _) => class(&mut rest),
                (b'\\', [escaped, after @ ..]) => {
                    rest = after;
                    Token::Literal(*escaped)
                }
                (byte, _) => Token::Literal(*byte),
            });
            bytes_min += usize::from(tokens.last() != Some(&Token::Any));
        }
        Glob { tokens, bytes_min }
    }

    /// The common prefix of all matching texts.
    pub fn literal_prefix(&self) -> Vec<u8> {
        let literals = self.tokens.iter().map_while(|token| match token {
            Token::Literal(byte) => Some(*byte),
            _ => None,
        });
        literals.collect()
    }

    /// True if the pattern matches the whole of `text`.
    pub fn matches(&self, text: &[u8]) -> bool {
        if text.len() < self.bytes_min {
            return false;
        }
        let (mut token, mut at) = (0, 0);
        // State after the last `*`: the next token, and the first byte that the `*` does not cover
        // yet.
        let mut retry: Option<(usize, usize)> = None;
        loop {
            match self.tokens.get(token) {
                Some(Token::Any) => {
                    token += 1;
                    if token == self.tokens.len() {
                        return true;
                    }
                    retry = Some((token, at));
                    continue;
                }
                Some(one) if at < text.len() && one.covers(text[at]) => {
                    token += 1;
                    at += 1;
                    continue;
                }
                None if at == text.len() => return true,
                _ => {}
            }
            match &mut retry {
                Some((after, covered)) if *covered < text.len() => {
                    *covered += 1;
                    (token, at) = (*after, *covered);
                }
                _ => return false,
            }
        }
    }
}

impl Token {
    fn covers(&self, byte: u8) -> bool {
        match self {
            Token::Literal(literal) => *literal == byte,
            Token::One => true,
            Token::Class(bits) => bits[usize::from(byte / 64)] >> (byte % 64) & 1 == 1,
            Token::Any => unreachable!("a star is handled by the caller"),
        }
    }
}

/// Parses a class after its opening bracket.
fn class(rest: &mut &[u8]) -> Token {
    let negated = rest.first() == Some(&b'^');
    if negated {
        *rest = &rest[1..];
    }
    let mut bits = Box::new([0_u64; 4]);
    let mut add = |low: u8, high: u8| {
        (low..=high).for_each(|byte| bits[usize::from(byte / 64)] |= 1 << (byte % 64));
    };
    loop {
        match *rest {
            [] => break,
            [b'\\', escaped, after @ ..] => {
                add(*escaped, *escaped);
                *rest = after;
            }
            [b']', after @ ..] => {
                *rest = after;
                break;
            }
            [low, b'-', high, after @ ..] => {
                add(*low.min(high), *low.max(high));
                *rest = after;
            }
            [byte, after @ ..] => {
                add(*byte, *byte);
                *rest = after;
            }
        }
    }
    if negated {
        bits.iter_mut().for_each(|bits| *bits = !*bits);
    }
    Token::Class(bits)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn matches(pattern: &str, text: &str) -> bool {
        Glob::new(pattern.as_bytes()).matches(text.as_bytes())
    }

    /// Pattern, matching texts, other texts, as in Redis 7.0.
    #[test]
    fn table() {
        type Row = (&'static str, &'static [&'static str], &'static [&'static str]);
        let table: &[Row] = &[
            ("hello", &["hello"], &["hell", "helloo", "Hello"]),
            ("h?llo", &["hello", "h?llo", "hxllo"], &["hllo", "heello"]),
            ("h*llo", &["hllo", "hello", "heeeello", "hllllo"], &["hell", "hellox"]),
            ("*", &["a", "anything"], &[]),
            ("**", &["a", "anything"], &[]),
            ("a*b*c", &["abc", "a-b-b-c", "abcbc"], &["ab", "acb", "abcd"]),
            ("*a", &["a", "ba", "aa"], &["ab", "b"]),
            ("*?a", &["ba", "cba"], &["a"]),
            ("h[ae]llo", &["hello", "hallo"], &["hillo", "hllo", "haello"]),
            ("h[^e]llo", &["hallo", "h^llo"], &["hello", "hllo"]),
            ("h[a-c]llo", &["hallo", "hbllo", "hcllo"], &["hdllo", "h-llo"]),
            ("h[c-a]llo", &["hallo", "hbllo", "hcllo"], &["hdllo"]),
            ("h[^a-c]llo", &["hdllo"], &["hbllo"]),
            ("[a-]", &["a", "]", "^", "_"], &["-", "b"]),
            ("[a\\-c]", &["a", "-", "c"], &["b"]),
            ("[\\]]", &["]"], &["\\"]),
            ("[]a", &[], &["a", "]a", "]"]),
            ("[^]a", &["xa", "]a"], &["a"]),
            ("[ab", &["a", "b"], &["[ab", "ab", "c"]),
            ("x[", &[], &["x", "x[", "xa"]),
            ("[a-c]*[0-9]", &["a0", "bxx9", "c55"], &["d0", "a", "ax"]),
            ("\\*", &["*"], &["a", "\\*"]),
            ("\\?\\[\\\\", &["?[\\"], &["a[\\"]),
            ("a\\", &["a\\"], &["a", "a\\\\"]),
            ("\\a", &["a"], &["\\a"]),
            ("", &[], &["a"]),
            ("a**b", &["ab", "axb"], &["a", "b"]),
        ];
        for (pattern, good, bad) in table {
            for text in *good {
                assert!(matches(pattern, text), "{pattern} matches {text}");
            }
            for text in *bad {
                assert!(!matches(pattern, text), "{pattern} does not match {text}");
            }
        }
    }

    #[test]
    fn literal_prefixes() {
        let table = [
            ("user:*", "user:"),
            ("user:1", "user:1"),
            ("us?r", "us"),
            ("[u]ser", ""),
            ("a\\*b*", "a*b"),
            ("*", ""),
        ];
        for (pattern, prefix) in table {
            assert_eq!(Glob::new(pattern.as_bytes()).literal_prefix(), prefix.as_bytes());
        }
    }

    #[test]
    fn long_patterns_take_little_room_and_time() {
        let many = 8 << 20;
        for (pattern, matching) in [
            ("a".repeat(many), false),
            ("[a]".repeat(many / 3), false),
            ("*?".repeat(many / 2), false),
            ("*".repeat(many), true),
            (format!("[{}]*", "a-z".repeat(many / 3)), true),
        ] {
            let glob = Glob::new(pattern.as_bytes());
            assert!(glob.tokens.len() <= 2 * TEXT_BYTES_MAX + 2, "{}", glob.tokens.len());
            assert_eq!(glob.matches("a".repeat(4000).as_bytes()), matching, "{}", &pattern[..9]);
        }
    }

    /// A matcher that tries all combinations would take exponential time.
    #[test]
    fn many_stars_are_no_trouble() {
        let pattern = "a*".repeat(60) + "b";
        let text = "a".repeat(4000);
        assert!(!matches(&pattern, &text));
        assert!(matches(&pattern, &(text + "b")));
    }
}
