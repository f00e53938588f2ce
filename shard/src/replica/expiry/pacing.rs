//! Limits how much a leader reads in vain while it searches for expired rows.
//!
//! Scattered expiries make every section of a shard due again and again, which would keep the disk busy for ever. A late
//! search only frees space later: reads hide expired rows, and the store's merges drop them too.
//!
//! Each turn is charged by itself, so what was read in vain long ago does not delay a search that pays.

use flotilla_raft::Time;
use flotilla_storage::store::SearchReport;
use std::time::Duration;

/// The rate at which a shard reads bytes that no expired rows pay for.
const BYTES_PER_SECOND: u64 = 256 << 10;
/// So much may be read in vain at once.
const CREDIT_BYTES: u64 = 8 << 20;
/// The shortest turn. The shards of a lane take turns, so it must be short unless it pays.
const TURN_BYTES_MIN: u64 = 256 << 10;

#[derive(Default)]
pub(super) struct Pacing {
    /// The bytes that were not paid for at `charged_at`.
    debt_bytes: u64,
    charged_at: Time,
    turn_bytes: u64,
}

impl Pacing {
    pub(super) fn turn_bytes(&self) -> u64 {
        self.turn_bytes.max(TURN_BYTES_MIN)
    }

    /// The time until the next turn may begin.
    pub(super) fn pause(&self, now: Time) -> Duration {
        let ms = self.debt_bytes.saturating_sub(CREDIT_BYTES) * 1000 / BYTES_PER_SECOND;
        Duration::from_millis(ms).saturating_sub(now.since(self.charged_at))
    }

    pub(super) fn charge(&mut self, now: Time, report: &SearchReport) {
        let earned = (now.since(self.charged_at).as_secs_f64() * BYTES_PER_SECOND as f64) as u64;
        // More is left only if a scarce disk has lifted the pause.
        let debt = self.debt_bytes.saturating_sub(earned).min(CREDIT_BYTES);
        let paid = report.paid_bytes();
        (self.debt_bytes, self.charged_at) =
            ((debt + report.passed_bytes).saturating_sub(paid), now);
        let doubled = if paid >= report.passed_bytes.max(1) { 2 * self.turn_bytes() } else { 0 };
        self.turn_bytes = doubled.min(CREDIT_BYTES.saturating_sub(self.debt_bytes));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reading_is_slow_in_vain_and_at_full_speed_as_soon_as_it_pays() {
        let (mut pacing, mut now) = (Pacing::default(), Time(0));
        let mut run = |turns, percent: u64| {
            let (begun, mut bytes) = (now, 0);
            for _ in 0..turns {
                now = now + pacing.pause(now);
                let passed_bytes = pacing.turn_bytes();
                pacing.charge(
                    now,
                    &SearchReport {
                        passed_bytes,
                        expired_bytes: passed_bytes * percent / 100,
                        earliest_ms: None,
                    },
                );
                bytes += passed_bytes;
            }
            (bytes >> 20, now.since(begun).as_secs())
        };
        assert_eq!(run(32, 0), (8, 0));
        assert_eq!(run(4000, 0), (1000, 3999));
        assert_eq!(run(15, 100), (87, 1));
        assert_eq!(run(5, 0), (9, 3), "rich turns leave only a little credit");
    }
}
