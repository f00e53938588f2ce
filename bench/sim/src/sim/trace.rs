//! A running hash of all events, which makes two runs of a seed comparable; on request also a text.
//!
//! What is absent: the choice of events.

use std::fmt::Arguments;
use std::io::Write;

/// FNV-1a, continued from `hash`.
pub fn hash(mut hash: u64, bytes: &[u8]) -> u64 {
    for byte in bytes {
        hash ^= u64::from(*byte);
        hash = hash.wrapping_mul(0x0000_0100_0000_01b3);
    }
    hash
}

/// The initial value for [`hash`].
pub const HASH_START: u64 = 0xcbf2_9ce4_8422_2325;

/// The trace of one simulated run.
pub struct Trace {
    hash: u64,
    events: u64,
    words: Option<Box<dyn Write>>,
}

impl Trace {
    /// An empty trace. The text goes to `words`, if given.
    pub fn new(words: Option<Box<dyn Write>>) -> Trace {
        Trace { hash: HASH_START, events: 0, words }
    }

    /// Adds an event, as numbers that identify it.
    pub fn note(&mut self, numbers: &[u64]) {
        self.events += 1;
        for number in numbers {
            self.hash = hash(self.hash, &number.to_le_bytes());
        }
    }

    /// Adds a line of text, if requested. Text is not part of the hash.
    pub fn describe(&mut self, now: u64, words: Arguments<'_>) {
        if let Some(out) = &mut self.words {
            // A reader that closes the pipe does not stop the simulation.
            let _ = writeln!(out, "{:>12.6} {words}", now as f64 / 1e9);
        }
    }

    /// True if text is requested.
    pub fn has_text(&self) -> bool {
        self.words.is_some()
    }

    /// The current hash.
    pub fn value(&self) -> u64 {
        self.hash
    }

    /// Number of events.
    pub fn events(&self) -> u64 {
        self.events
    }
}
