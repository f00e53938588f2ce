//! Checks that increments of counters take effect exactly once.
//!
//! Each response is the counter's value after the increment, so no two responses for a counter are
//! equal. A value is at least the number of increments acknowledged before it was read, and at most
//! the number of those requested and not certainly refused. A watcher gets each value, in order, until it falls behind.

use std::collections::{BTreeMap, BTreeSet};

use super::{Rule, Violation};

#[derive(Debug, Default)]
struct Counter {
    asked: u64,
    refused: u64,
    answers: BTreeSet<u64>,
    watched: Option<u64>,
}

impl Counter {
    fn possible(&self) -> u64 {
        self.asked - self.refused
    }
}

/// All counters, by key.
#[derive(Debug, Default)]
pub(super) struct Counters {
    counters: BTreeMap<Vec<u8>, Counter>,
}

impl Counters {
    fn counter(&mut self, key: &[u8]) -> &mut Counter {
        if !self.counters.contains_key(key) {
            self.counters.insert(key.to_vec(), Counter::default());
        }
        self.counters.get_mut(key).expect("just inserted")
    }

    pub(super) fn asked(&mut self, key: &[u8]) {
        self.counter(key).asked += 1;
    }

    pub(super) fn refused(&mut self, key: &[u8]) -> Result<(), Violation> {
        let counter = self.counter(key);
        counter.refused += 1;
        if counter.refused + counter.answers.len() as u64 <= counter.asked {
            return Ok(());
        }
        Err(broken(key, "has more answers and refusals than increments".to_owned()))
    }

    pub(super) fn answered(&mut self, key: &[u8], value: u64) -> Result<(), Violation> {
        let counter = self.counter(key);
        if !counter.answers.insert(value) {
            return Err(broken(key, format!("two increments were answered with {value}")));
        }
        let possible = counter.possible();
        if value == 0 || value > possible {
            let text = format!("an increment gave {value}, but only {possible} can have counted");
            return Err(broken(key, text));
        }
        Ok(())
    }

    pub(super) fn watched(&mut self, key: &[u8], value: u64) -> Result<(), Violation> {
        match self.counter(key).watched.replace(value) {
            Some(last) if value != last + 1 => {
                Err(broken(key, format!("a watcher got {value} after {last}")))
            }
            _ => Ok(()),
        }
    }

    pub(super) fn forget_watched(&mut self) {
        self.counters.values_mut().for_each(|counter| counter.watched = None);
    }

    /// Checks the final value of a counter, read when no operation is in flight any more.
    pub(super) fn ended_at(&mut self, key: &[u8], value: u64) -> Result<(), Violation> {
        let counter = self.counter(key);
        let (least, most) = (counter.answers.len() as u64, counter.possible());
        let highest = counter.answers.last().copied().unwrap_or(0);
        if value < least.max(highest) {
            let text = format!(
                "is {value} in the end, but {least} increments were answered, up to {highest}"
            );
            return Err(broken(key, text));
        }
        if value > most {
            let text = format!("is {value} in the end, but only {most} can have counted");
            return Err(broken(key, text));
        }
        Ok(())
    }
}

pub(super) fn broken(key: &[u8], text: String) -> Violation {
    let key = String::from_utf8_lossy(key);
    Violation::new(Rule::ExactlyOnce, format!("counter {key}: {text}"))
}
