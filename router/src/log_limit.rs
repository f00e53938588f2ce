//! Limits the rate of log lines: an event that may occur every second is logged once in ten minutes, with the number of
//! occurrences that were suppressed.

use parking_lot::Mutex;
use std::time::{Duration, Instant};

/// Minimum interval between two lines.
const INTERVAL: Duration = Duration::from_secs(600);

/// Rate limiter for one kind of log line: when it was last logged, and how many were suppressed
/// since.
#[derive(Debug, Default)]
pub struct LogLimit(Mutex<Option<(Instant, u64)>>);

impl LogLimit {
    /// Counts an event. Returns `None` if it should not be logged, otherwise the number of events
    /// suppressed since the last line.
    pub fn note(&self) -> Option<u64> {
        self.note_at(Instant::now())
    }

    fn note_at(&self, now: Instant) -> Option<u64> {
        let mut last = self.0.lock();
        match &mut *last {
            Some((at, unlogged)) if now.duration_since(*at) < INTERVAL => {
                *unlogged += 1;
                None
            }
            _ => last.replace((now, 0)).map_or(Some(0), |(_, unlogged)| Some(unlogged)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_event_in_a_while_is_logged_and_the_others_are_counted() {
        let (rarely, start) = (LogLimit::default(), Instant::now());
        let noted: Vec<_> =
            (0..1300).map(|n| rarely.note_at(start + Duration::from_secs(n))).collect();
        let logged: Vec<_> =
            (0..).zip(noted).filter_map(|(at, noted)| Some((at, noted?))).collect();
        assert_eq!(logged, [(0, 0), (600, 599), (1200, 599)]);
    }
}
