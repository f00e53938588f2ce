//! Reads a history file.

use std::io::{self, BufRead};

use flotilla::settings::typed;

use super::line::{Line, LineError};

/// Why a file is not a valid history.
#[derive(Debug, thiserror::Error)]
pub enum HistoryError {
    /// A line is invalid.
    #[error("line {number}: {error}")]
    Line {
        /// The number of the line, from 1.
        number: usize,
        /// The error.
        error: LineError,
    },
    /// A counter has a value that is not a number.
    #[error("line {number}: key {key:?} is incremented elsewhere, but holds {value:?} here")]
    Counter {
        /// The number of the line, from 1.
        number: usize,
        /// The key.
        key: String,
        /// The value.
        value: String,
    },
    /// No key has operations into which the requested violation can be planted.
    #[error("no key has operations that can be falsified in this way; the history was not checked")]
    NothingToPlant,
    /// The file is empty.
    #[error("it contains no operations: nothing is proven")]
    Empty,
    /// The file cannot be read.
    #[error("line {number}: {error}")]
    Read {
        /// The number of the line, from 1.
        number: usize,
        /// The system's error.
        error: io::Error,
    },
}

/// Reads all lines; empty ones are skipped.
///
/// # Errors
///
/// [`HistoryError`] with the number of the first invalid line.
pub fn read(from: impl BufRead) -> Result<Vec<(usize, Line)>, HistoryError> {
    let from = typed::utf8(from).map_err(|error| HistoryError::Read { number: 1, error })?;
    let mut lines = Vec::new();
    for (number, text) in (1..).zip(from.lines()) {
        let text = text.map_err(|error| HistoryError::Read { number, error })?;
        if text.trim().is_empty() {
            continue;
        }
        let line = Line::parse(&text).map_err(|error| HistoryError::Line { number, error })?;
        lines.push((number, line));
    }
    match lines.is_empty() {
        true => Err(HistoryError::Empty),
        false => Ok(lines),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn histories_are_read_in_the_encodings_of_editors_and_shells() {
        let text =
            "{\"f\":\"get\",\"k\":\"a\",\"r\":\"für\",\"c\":1,\"call\":5,\"ret\":9,\"unk\":0}\n\n";
        let plain = read(text.as_bytes()).unwrap();
        let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
        assert_eq!(read(windows.as_bytes()).unwrap(), plain);
        let utf16: Vec<u8> = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
        assert_eq!(read(&utf16[..]).unwrap(), plain);
        assert!(matches!(read(&b"\xef\xbb\xbf"[..]), Err(HistoryError::Empty)));
    }
}
