//! Write stalls, in which writes wait for the store: counts their duration, and logs a warning.
//!
//! Short stalls are normal under heavy writes. A warning is logged once they add up, at most once a
//! minute.

use crate::diagnosis::{EventKind, Events};
use std::time::{Duration, Instant};

const REASON: &str = "more is written than the disk or the processor can merge";

/// A warning is logged once writes have stalled for this long in total since the last warning.
const REPORTED_MIN: Duration = Duration::from_secs(1);

/// The least time between two warnings about write stalls.
const REPORT_INTERVAL: Duration = Duration::from_secs(60);

/// The write stalls of one node.
#[derive(Default)]
pub(super) struct WriteStalls {
    /// Set while writes wait: the time up to which their wait is counted.
    counted_until: Option<Instant>,
    unreported: Duration,
    reported_at: Option<Instant>,
}

impl WriteStalls {
    /// Records that the writes of `shards` shards are stalled at `now`. Returns the stall time to
    /// add to the metrics: the time since the last call if writes were stalled then, else zero.
    pub(super) fn observe(&mut self, now: Instant, shards: u64, events: &Events) -> Duration {
        let before = std::mem::replace(&mut self.counted_until, (shards > 0).then_some(now));
        let waited = before.map_or(Duration::ZERO, |before| now.saturating_duration_since(before));
        self.unreported += waited;
        if let Some(waited) = self.due_report(now) {
            let waited_ms = u64::try_from(waited.as_millis()).unwrap_or(u64::MAX);
            tracing::warn!(waited_ms, "writes have waited for the store: {REASON}");
            let text = format!("has held writes back for {waited_ms} ms: {REASON}");
            events.record(EventKind::Writes, None, text);
        }
        waited
    }

    /// The accumulated stall time, if a warning is due now.
    fn due_report(&mut self, now: Instant) -> Option<Duration> {
        let is_soon =
            self.reported_at.is_some_and(|at| now.saturating_duration_since(at) < REPORT_INTERVAL);
        if is_soon || self.unreported < REPORTED_MIN {
            return None;
        }
        self.reported_at = Some(now);
        Some(std::mem::take(&mut self.unreported))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_counts_while_writes_of_any_shard_wait() {
        let (mut stalls, start) = (WriteStalls::default(), Instant::now());
        let mut counted = |ms, shards| {
            stalls
                .observe(start + Duration::from_millis(ms), shards, &Events::default())
                .as_millis()
        };
        assert_eq!(counted(0, 0), 0);
        assert_eq!(counted(100, 1), 0, "they have just begun to wait");
        assert_eq!(counted(150, 3), 50);
        assert_eq!(counted(250, 0), 100);
        assert_eq!(counted(900, 0), 0);
    }

    #[test]
    fn the_log_gets_a_line_when_waits_add_up_and_no_more_than_one_a_minute() {
        let (mut stalls, start) = (WriteStalls::default(), Instant::now());
        let mut reported = |ms, waited_ms| {
            stalls.unreported += Duration::from_millis(waited_ms);
            stalls.due_report(start + Duration::from_millis(ms)).map(|waited| waited.as_millis())
        };
        assert_eq!(reported(0, 600), None);
        assert_eq!(reported(2000, 600), Some(1200));
        assert_eq!(reported(30_000, 5000), None);
        assert_eq!(reported(62_000, 0), Some(5000));
        assert_eq!(reported(130_000, 10), None, "nobody needs to know");
    }
}
