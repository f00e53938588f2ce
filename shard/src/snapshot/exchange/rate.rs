//! The rate limit for all snapshots that a node sends: a token bucket of bytes.

use std::time::Duration;

/// The burst that is allowed after a pause, expressed as time at the full rate.
const BURST: Duration = Duration::from_millis(100);

#[derive(Debug)]
pub(crate) struct RateLimiter {
    bytes_per_second: u64,
    /// Negative after an item that was larger than the balance.
    balance_bytes: f64,
    filled_at: Duration,
}

impl RateLimiter {
    pub(crate) fn new(bytes_per_second: u64) -> RateLimiter {
        let balance_bytes = bytes_per_second as f64 * BURST.as_secs_f64();
        RateLimiter { bytes_per_second, balance_bytes, filled_at: Duration::ZERO }
    }

    /// True if another item may be sent now, whatever its size.
    pub(crate) fn allows(&mut self, now: Duration) -> bool {
        let elapsed = now.saturating_sub(self.filled_at);
        self.filled_at = now.max(self.filled_at);
        let rate = self.bytes_per_second as f64;
        let full = rate * BURST.as_secs_f64();
        self.balance_bytes = (self.balance_bytes + rate * elapsed.as_secs_f64()).min(full);
        self.balance_bytes > 0.0
    }

    /// Subtracts the bytes of a sent item.
    pub(crate) fn spend(&mut self, bytes: usize) {
        self.balance_bytes -= bytes as f64;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Over any period, no more is sent than the rate allows, plus a burst and one item.
    #[test]
    fn the_bytes_sent_in_a_second_are_bounded() {
        let mut rate = RateLimiter::new(1000);
        let mut left = 0;
        for ms in 0..10_000 {
            while rate.allows(Duration::from_millis(ms)) {
                rate.spend(64);
                left += 64;
            }
        }
        assert!((9_900..=10_200).contains(&left), "{left} bytes were sent in ten seconds");
    }

    #[test]
    fn a_large_item_is_paid_for_afterwards() {
        let mut rate = RateLimiter::new(1000);
        assert!(rate.allows(Duration::ZERO));
        rate.spend(2100);
        assert!(!rate.allows(Duration::from_millis(1999)));
        assert!(rate.allows(Duration::from_millis(2001)));
    }

    #[test]
    fn a_pause_saves_no_more_than_a_burst() {
        let mut rate = RateLimiter::new(1000);
        assert!(rate.allows(Duration::from_secs(3600)));
        rate.spend(101);
        assert!(!rate.allows(Duration::from_secs(3600)));
    }
}
