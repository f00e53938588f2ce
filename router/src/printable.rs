//! Makes text from clients, servers and files safe to show in terminals and logs.
//!
//! Control characters can move the cursor, erase the screen or begin a forged line, so they are written as escapes.
//! Backslashes stay as they are: keys have their own escapes already, and escaping twice must change nothing.

use std::fmt::{Display, Write as _};

/// True for characters that a terminal interprets, and for Unicode characters that end or reorder a
/// line.
fn is_control(c: char) -> bool {
    c.is_control() || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// `text` as one line, with escapes such as `\n` and `\x1b`.
pub fn line(text: impl Display) -> String {
    escape(&text.to_string(), &[])
}

/// As [`line()`], but line ends and tabs stay: for messages and tables that have several lines of their own.
pub fn lines(text: impl Display) -> String {
    escape(&text.to_string(), &['\n', '\t'])
}

fn escape(text: &str, kept: &[char]) -> String {
    let mut out = String::with_capacity(text.len());
    for c in text.chars() {
        match c {
            _ if !is_control(c) || kept.contains(&c) => out.push(c),
            '\n' | '\r' | '\t' => out.extend(c.escape_default()),
            '\0'..='\x7f' => write!(out, "\\x{:02x}", u32::from(c)).expect("a String has room"),
            _ => out.extend(c.escape_unicode()),
        }
    }
    out
}

/// The same JSON value, with escapes also for the control characters that JSON permits in strings.
pub fn json(json: &str) -> String {
    let mut out = String::with_capacity(json.len());
    for c in json.chars() {
        // Control characters below the space can only be whitespace between tokens: within strings
        // they are already escaped.
        match c > ' ' && is_control(c) {
            true => write!(out, "\\u{:04x}", u32::from(c)).expect("a String has room"),
            false => out.push(c),
        }
    }
    out
}

/// Truncates `text` to at most `bytes_max` bytes, and appends its original length if it was
/// truncated.
pub fn shorten(text: &mut String, bytes_max: usize) {
    let bytes = text.len();
    if bytes > bytes_max {
        let end = (0..=bytes_max).rfind(|end| text.is_char_boundary(*end)).unwrap_or(0);
        text.truncate(end);
        text.push_str(&format!("… ({bytes} bytes)"));
    }
}
