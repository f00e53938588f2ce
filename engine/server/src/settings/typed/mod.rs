//! Parses human input: addresses, durations and text files.
//!
//! Settings, flags and files of other programs use the same functions, so that a text means the same
//! everywhere. Each function accepts unambiguous input, and refuses the rest with an example.
//!
//! What is absent: the name of the setting or file, which the caller adds to the error.

pub(crate) mod address;
mod duration;
mod encoding;

pub use address::{Addresses, address, addresses};
pub use duration::{duration, period, seconds};
pub use encoding::{NotText, decode, read_to_string, utf8};

pub(super) use address::split_address;

/// Removes accidental spaces, line ends and a pair of quotes around a value, as left by `docker run
/// --env-file`, scripts from Windows, and templates.
pub fn unquoted(text: &str) -> &str {
    let text = text.trim();
    let within = |quote: char| {
        let inner = text.strip_prefix(quote)?.strip_suffix(quote)?;
        (!inner.contains(quote)).then(|| inner.trim())
    };
    within('"').or_else(|| within('\'')).unwrap_or(text)
}

/// Formats `text` for a message, with escapes for control characters, which a terminal would hide or
/// execute.
pub(super) fn visible(text: &str) -> String {
    let escaped = |c: char| match c.is_control() {
        true => c.escape_default().to_string(),
        false => c.to_string(),
    };
    text.chars().map(escaped).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quotes_go_only_in_pairs_around_everything() {
        for text in ["/data", "\"/data\"", "'/data'", " /data\r\n", "\"/data \"\r"] {
            assert_eq!(unquoted(text), "/data", "{text:?}");
        }
        for text in ["\"/data", "'a'b'", "\"", "a\"b"] {
            assert_eq!(unquoted(text), text);
        }
        assert_eq!(visible("/data\r"), "/data\\r");
    }
}
