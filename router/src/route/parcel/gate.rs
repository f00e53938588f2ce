//! Stops opening parcels for a while where they do not pay: because they stay small, or are dissolved.

use std::time::{Duration, Instant};

/// The requests by which parcels may fall short of their break-even size, in total, before the gate closes.
const DEBT_MAX: f32 = 32.0;

/// The surplus of large parcels that is kept to outweigh small ones.
const SURPLUS_MAX: f32 = 1024.0;

const PAUSE_AFTER_SMALL: Duration = Duration::from_millis(100);

/// A dissolved parcel costs its requests a round trip, and large values, cold rows and elections last.
const PAUSE_AFTER_DISSOLVED: Duration = Duration::from_secs(1);

/// Decides whether requests of one kind and caller open parcels.
#[derive(Default)]
pub(super) struct Gate {
    surplus: f32,
    closed_until: Option<Instant>,
}

impl Gate {
    pub(super) fn is_open(&self, now: Instant) -> bool {
        self.closed_until.is_none_or(|until| until <= now)
    }

    /// Records a parcel of `items` requests. With `break_even` it would have saved as much as it costs.
    pub(super) fn note_sent(&mut self, now: Instant, items: usize, break_even: f32) {
        self.surplus = (self.surplus + items as f32 - break_even).min(SURPLUS_MAX);
        if self.surplus < -DEBT_MAX {
            self.close(now + PAUSE_AFTER_SMALL);
        }
    }

    pub(super) fn note_dissolved(&mut self, now: Instant) {
        self.close(now + PAUSE_AFTER_DISSOLVED);
    }

    fn close(&mut self, until: Instant) {
        *self = Gate { surplus: 0.0, closed_until: self.closed_until.max(Some(until)) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_lasting_losses_close_the_gate_and_it_opens_again() {
        let (mut gate, now) = (Gate::default(), Instant::now());
        [1, 1, 1, 40].repeat(1000).into_iter().for_each(|items| gate.note_sent(now, items, 8.0));
        assert!(gate.is_open(now));
        (0..200).for_each(|_| gate.note_sent(now, 1, 8.0));
        assert!(!gate.is_open(now) && gate.is_open(now + PAUSE_AFTER_SMALL));
        gate.note_dissolved(now);
        assert!(
            !gate.is_open(now + PAUSE_AFTER_SMALL) && gate.is_open(now + PAUSE_AFTER_DISSOLVED)
        );
    }
}
