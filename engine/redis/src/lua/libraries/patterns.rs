//! Lua's patterns, for `find`, `match`, `gmatch` and `gsub`.
//!
//! These functions replace Lua's own where a search may take long, because those cannot be
//! interrupted: `.-.-.-x` would take hours on a long text.
//!
//! Invariants:
//!
//! * Results and errors are those of Lua 5.1. A pattern ends at its first zero byte.
//! * A search regularly checks the script's deadline.
//!
//! What is absent: what the functions do with a match (`prelude.lua`).

use super::functions::{Failure, Results, add, exceeded, number, one, raised};
use crate::limit::Limit;
use crate::lua::limits;
use mlua::{IntoLua as _, Lua, MultiValue, Result, Table, Value};

type Matched<T> = std::result::Result<T, Failure>;

/// Lua's limit on captures.
const CAPTURES_MAX: usize = 32;

/// Longer patterns are refused: a search needs stack for each of their items.
const PATTERN_BYTES_MAX: usize = 10_000;

const ESCAPE: u8 = b'%';

pub fn fill(lua: &Lua, table: &Table) -> Result<()> {
    add(lua, table, "plain", plain)?;
    add(lua, table, "power", power)?;
    table.raw_set("BYTES_MAX", PATTERN_BYTES_MAX)?;
    add(lua, table, "search", search)
}

/// `power(pattern)`: the exponent of a search's worst-case cost. The number of attempts is at most
/// the length of the text to this power.
fn power(lua: &Lua, arguments: &[Value]) -> Results {
    let [Value::String(pattern)] = arguments else { return raised("a pattern is expected") };
    let pattern = pattern.as_bytes();
    let pattern = pattern.split(|byte| *byte == 0).next().unwrap_or_default();
    let state = State { text: &[], pattern, captures: Vec::new() };
    // A repetition at the end is never tried twice.
    let last = pattern.iter().rposition(|byte| *byte != b')');
    let (mut power, mut item) = (1, 0);
    while item < pattern.len() {
        let (next, is_repeated) = match (state.item(item), state.item(item + 1)) {
            (b'(' | b')', _) => (Ok(item + 1), false),
            (ESCAPE, b'b') => (Ok(item + 4), true),
            (ESCAPE, b'f') => (state.item_end(item + 2), false),
            (ESCAPE, digit) if digit.is_ascii_digit() => (Ok(item + 2), true),
            _ => match state.item_end(item) {
                Ok(end) if b"?*+-".contains(&state.item(end)) => (Ok(end + 1), Some(end) != last),
                end => (end, false),
            },
        };
        power += u32::from(is_repeated);
        // A search stops at a malformed item, so the rest of the pattern does not count.
        item = next.unwrap_or(pattern.len());
    }
    one(lua, power)
}

/// `search(text, pattern, from, is_anchored)`: the first match from a position on: its first and last position, and its
/// captures. Nothing if there is none.
fn search(lua: &Lua, arguments: &[Value]) -> Results {
    let [Value::String(text), Value::String(pattern), _, is_anchored] = arguments else {
        return raised("a text, a pattern, a position and a boolean are expected");
    };
    let (text, pattern) = (text.as_bytes(), pattern.as_bytes());
    let pattern = pattern.split(|byte| *byte == 0).next().unwrap_or_default();
    if pattern.len() > PATTERN_BYTES_MAX {
        return exceeded(Limit::ScriptPattern);
    }
    let from = number(arguments, 2)? as usize - 1;
    let is_anchored = is_anchored.as_boolean().unwrap_or(false);
    let mut state = State { text: &text, pattern, captures: Vec::new() };
    for start in from..=text.len() {
        state.captures.clear();
        if let Some(end) = state.match_from(start, 0)? {
            let mut results = vec![(start + 1).into_lua(lua)?, end.into_lua(lua)?];
            for capture in &state.captures {
                results.push(match capture.length {
                    Length::Unfinished => return raised("unfinished capture"),
                    Length::Position => (capture.start + 1).into_lua(lua)?,
                    Length::Bytes(length) => {
                        let bytes = &text[capture.start..capture.start + length];
                        Value::String(lua.create_string(bytes)?)
                    }
                });
            }
            return Ok(MultiValue::from_vec(results));
        }
        if is_anchored {
            break;
        }
    }
    one(lua, Value::Nil)
}

/// `plain(text, part, from)`: a substring search. Returns the first and last position of `part` in
/// `text`, starting at `from`.
fn plain(lua: &Lua, arguments: &[Value]) -> Results {
    let [Value::String(text), Value::String(part), _] = arguments else {
        return raised("two texts and a position are expected");
    };
    let (text, part) = (text.as_bytes(), part.as_bytes());
    let from = number(arguments, 2)? as usize - 1;
    let Some(found) = memchr::memmem::find(&text[from..], &part) else {
        return one(lua, Value::Nil);
    };
    let first = from + found + 1;
    let last = first + part.len() - 1;
    Ok(MultiValue::from_vec(vec![first.into_lua(lua)?, last.into_lua(lua)?]))
}

#[derive(Clone, Copy)]
struct Capture {
    start: usize,
    length: Length,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Length {
    /// The capture's closing parenthesis has not been reached yet.
    Unfinished,
    /// `()`: the position is captured.
    Position,
    Bytes(usize),
}

/// A match in progress. Positions in the text are called `at`, those in the pattern `item`.
struct State<'a> {
    text: &'a [u8],
    pattern: &'a [u8],
    captures: Vec<Capture>,
}

impl State<'_> {
    /// The byte of the pattern at `item`; 0 at its end.
    fn item(&self, item: usize) -> u8 {
        self.pattern.get(item).copied().unwrap_or(0)
    }

    /// Matches the pattern from `item` on with the text from `at` on. Returns the end of the match.
    fn match_from(&mut self, mut at: usize, mut item: usize) -> Matched<Option<usize>> {
        loop {
            limits::check()?;
            match (self.item(item), self.item(item + 1)) {
                (0, _) => return Ok(Some(at)),
                (b'(', b')') => return self.open(at, item + 2, Length::Position),
                (b'(', _) => return self.open(at, item + 1, Length::Unfinished),
                (b')', _) => return self.close(at, item + 1),
                (b'$', 0) => return Ok((at == self.text.len()).then_some(at)),
                (ESCAPE, b'b') => match self.match_balanced(at, item + 2)? {
                    Some(end) => (at, item) = (end, item + 4),
                    None => return Ok(None),
                },
                (ESCAPE, b'f') => {
                    item += 2;
                    if self.item(item) != b'[' {
                        return raised("missing '[' after '%f' in pattern");
                    }
                    let end = self.item_end(item)?;
                    let before = if at == 0 { 0 } else { self.text[at - 1] };
                    let here = self.text.get(at).copied().unwrap_or(0);
                    if self.is_in_set(before, item, end - 1) || !self.is_in_set(here, item, end - 1)
                    {
                        return Ok(None);
                    }
                    item = end;
                }
                (ESCAPE, digit) if digit.is_ascii_digit() => match self.match_capture(at, digit)? {
                    Some(end) => (at, item) = (end, item + 2),
                    None => return Ok(None),
                },
                _ => {
                    let end = self.item_end(item)?;
                    let is_match = self.matches(at, item, end);
                    match self.item(end) {
                        b'?' => {
                            if is_match && let Some(found) = self.match_from(at + 1, end + 1)? {
                                return Ok(Some(found));
                            }
                            item = end + 1;
                        }
                        b'*' => return self.match_most(at, item, end),
                        b'+' if is_match => return self.match_most(at + 1, item, end),
                        b'-' => return self.match_least(at, item, end),
                        _ if !is_match => return Ok(None),
                        _ => (at, item) = (at + 1, end),
                    }
                }
            }
        }
    }

    /// The end of the item that begins at `item`: a byte, a class or a set.
    fn item_end(&self, item: usize) -> Matched<usize> {
        let mut end = item + 1;
        match self.item(item) {
            ESCAPE if self.item(end) == 0 => raised("malformed pattern (ends with '%')"),
            ESCAPE => Ok(end + 1),
            b'[' => {
                if self.item(end) == b'^' {
                    end += 1;
                }
                loop {
                    let byte = self.item(end);
                    end += 1;
                    if byte == 0 {
                        return raised("malformed pattern (missing ']')");
                    }
                    if byte == ESCAPE && self.item(end) != 0 {
                        end += 1;
                    }
                    if self.item(end) == b']' {
                        return Ok(end + 1);
                    }
                }
            }
            _ => Ok(end),
        }
    }

    /// True if the byte at `at` matches the item.
    fn matches(&self, at: usize, item: usize, end: usize) -> bool {
        let Some(byte) = self.text.get(at).copied() else { return false };
        match self.item(item) {
            b'.' => true,
            ESCAPE => is_of_class(byte, self.item(item + 1)),
            b'[' => self.is_in_set(byte, item, end - 1),
            wanted => wanted == byte,
        }
    }

    /// True if the byte is in the set from `[` at `item` to `]` at `last`.
    fn is_in_set(&self, byte: u8, mut item: usize, last: usize) -> bool {
        let is_wanted = self.item(item + 1) != b'^';
        item += usize::from(!is_wanted) + 1;
        while item < last {
            let first = self.item(item);
            if first == ESCAPE {
                item += 1;
                if is_of_class(byte, self.item(item)) {
                    return is_wanted;
                }
            } else if self.item(item + 1) == b'-' && item + 2 < last {
                item += 2;
                if (first..=self.item(item)).contains(&byte) {
                    return is_wanted;
                }
            } else if first == byte {
                return is_wanted;
            }
            item += 1;
        }
        !is_wanted
    }

    /// Matches a greedy repetition: as many as possible.
    fn match_most(&mut self, at: usize, item: usize, end: usize) -> Matched<Option<usize>> {
        let mut last = at;
        while self.matches(last, item, end) {
            limits::check()?;
            last += 1;
        }
        for next in (at..=last).rev() {
            if let Some(found) = self.match_from(next, end + 1)? {
                return Ok(Some(found));
            }
        }
        Ok(None)
    }

    /// Matches a lazy repetition: as few as possible.
    fn match_least(&mut self, mut at: usize, item: usize, end: usize) -> Matched<Option<usize>> {
        loop {
            if let Some(found) = self.match_from(at, end + 1)? {
                return Ok(Some(found));
            }
            if !self.matches(at, item, end) {
                return Ok(None);
            }
            at += 1;
        }
    }

    /// `%bxy`: from an `x` to the `y` that balances it.
    fn match_balanced(&self, at: usize, item: usize) -> Matched<Option<usize>> {
        let (open, close) = (self.item(item), self.item(item + 1));
        if open == 0 || close == 0 {
            return raised("unbalanced pattern");
        }
        if self.text.get(at) != Some(&open) {
            return Ok(None);
        }
        let mut depth = 1;
        for (passed, byte) in self.text[at + 1..].iter().enumerate() {
            limits::check()?;
            if *byte == close {
                depth -= 1;
                if depth == 0 {
                    return Ok(Some(at + 2 + passed));
                }
            } else if *byte == open {
                depth += 1;
            }
        }
        Ok(None)
    }

    fn open(&mut self, at: usize, item: usize, length: Length) -> Matched<Option<usize>> {
        if self.captures.len() >= CAPTURES_MAX {
            return raised("too many captures");
        }
        self.captures.push(Capture { start: at, length });
        let found = self.match_from(at, item)?;
        if found.is_none() {
            self.captures.pop();
        }
        Ok(found)
    }

    fn close(&mut self, at: usize, item: usize) -> Matched<Option<usize>> {
        let open = self.captures.iter().rposition(|it| it.length == Length::Unfinished);
        let Some(open) = open else { return raised("invalid pattern capture") };
        self.captures[open].length = Length::Bytes(at - self.captures[open].start);
        let found = self.match_from(at, item)?;
        if found.is_none() {
            self.captures[open].length = Length::Unfinished;
        }
        Ok(found)
    }

    /// `%1` and the like: the text of an earlier capture again.
    fn match_capture(&self, at: usize, digit: u8) -> Matched<Option<usize>> {
        let number = usize::from(digit - b'0');
        let capture = number.checked_sub(1).and_then(|place| self.captures.get(place));
        match capture.map(|capture| (capture.start, capture.length)) {
            Some((start, Length::Bytes(length))) => {
                let is_there = self.text[at..].starts_with(&self.text[start..start + length]);
                Ok(is_there.then_some(at + length))
            }
            // As in Lua, a back-reference to a position capture never matches.
            Some((_, Length::Position)) => Ok(None),
            _ => raised("invalid capture index"),
        }
    }
}

/// True if the byte is of a class such as `%a`; other letters stand for themselves.
fn is_of_class(byte: u8, class: u8) -> bool {
    let is_member = match class.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => byte.is_ascii_whitespace() || byte == 0x0b,
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return class == byte,
    };
    is_member != class.is_ascii_uppercase()
}

#[cfg(test)]
mod tests {
    use super::super::all;
    use mlua::{Function, Lua};
    use proptest::prelude::*;

    /// Lua code that formats all results of the pattern functions, or their error.
    const SHOW: &str = "
        local function show(...)
            local shown = {}
            for place = 1, select('#', ...) do
                shown[place] = type((select(place, ...))) .. ' ' .. tostring((select(place, ...)))
            end
            return table.concat(shown, ', ')
        end
        return show(pcall(function()
            local found = {}
            for one, other in string.gmatch(text, pattern) do
                found[#found + 1] = tostring(one) .. '/' .. tostring(other)
                if #found > 50 then break end
            end
            return table.concat(found, ' ')
        end)) .. '; ' .. show(pcall(string.find, text, pattern, from))
            .. '; ' .. show(pcall(string.match, text, pattern, from))
            .. '; ' .. show(pcall(string.gsub, text, pattern, replacement, most))
            .. '; ' .. show(pcall(string.gsub, text, pattern, { a = 'A', ab = 7, [1] = false }))
            .. '; ' .. show(pcall(string.gsub, text, pattern, function(one, other)
                return one ~= 'b' and tostring(one) .. tostring(other)
            end))
            .. '; ' .. show(pcall(string.find, text, pattern, from, true))
    ";

    fn values(text: &str, pattern: &str, from: i32, replacement: &str, most: Option<u8>) -> String {
        let most = most.map_or("nil".to_owned(), |most| most.to_string());
        format!(
            "local text, pattern, from, replacement, most = {text:?}, {pattern:?}, {from}, {replacement:?}, {most}\n"
        )
    }

    /// The result of `source` with Lua's own pattern functions, and with the replacements that
    /// scripts get.
    fn both(source: &str) -> [String; 2] {
        let lua = Lua::new();
        let own = lua.load(source).set_name("@user_script").eval().expect("it only catches errors");
        let lua = Lua::new();
        let libraries = all(&lua).expect("libraries");
        // Force the replacements: the prelude would leave short texts to Lua's own functions.
        let prelude = include_str!("../prelude.lua").replace("STEPS_MAX = 1e8", "STEPS_MAX = 0");
        let prelude = lua.load(prelude).set_name("@prelude");
        let run: Function = prelude.call(libraries).expect("the prelude");
        let script =
            lua.load(source).set_name("@user_script").into_function().expect("it is valid");
        let table = || lua.create_table().expect("a table");
        let (done, result): (bool, mlua::Value) =
            run.call((script, table(), table(), mlua::Value::Nil)).expect("it only catches errors");
        assert!(done, "{result:?}");
        [own, result.to_string().expect("text")]
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(2000))]

        #[test]
        fn searches_find_what_lua_finds(
            text in "[ab1 (){}x%.-]{0,12}",
            items in prop::collection::vec(prop::sample::select(vec![
                "a", "b", "1", ".", "%a", "%d", "%s", "%w", "%A", "%p", "%%", "%.", "[ab]", "[^a]", "[a-c1]", "[%d%s]",
                "[]a]", "[^%w]", "%b()", "%f[%w]", "%f[^a]", "(", ")", "()", "%1", "*", "+", "-", "?", "^", "$", "[", "]",
            ]), 0..7),
            from in -4..14i32,
            replacement in prop::sample::select(vec!["", "<%0>", "%1%1", "x%%", "%2", "%", "%a"]),
            most in prop::option::of(0..4u8),
        ) {
            let source = values(&text, &items.concat(), from, replacement, most) + SHOW;
            let [own, ours] = both(&source);
            // Lua reports an unfinished capture only when it needs the capture.
            prop_assume!(!own.contains("unfinished capture"));
            prop_assert_eq!(own, ours, "{:?} in {:?}", items.concat(), text);
        }
    }
}
