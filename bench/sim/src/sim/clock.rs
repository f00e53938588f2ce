//! Virtual time, and the clocks of the nodes.
//!
//! True time is the simulation's global time, in nanoseconds since its start. Each node has a
//! steady clock that runs slightly faster or slower, within the bound that leases allow, and a wall
//! clock that may be set to any time.
//!
//! What is absent: waiting. The simulation's event loop advances the time.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use super::random::Random;

/// Nanoseconds since the start of the simulation.
pub type Nanos = u64;

/// Wall-clock time at the start of the simulation: a day in 2023.
const EPOCH_MS: i64 = 1_700_000_000_000;

/// A millisecond.
pub const MILLISECOND: Nanos = 1_000_000;

/// `duration` in nanoseconds.
pub fn nanos(duration: Duration) -> Nanos {
    u64::try_from(duration.as_nanos()).expect("no world lasts 500 years")
}

/// The clocks of one node. Nodes read local time; the simulation's events are scheduled in true
/// time.
#[derive(Debug)]
pub struct NodeClock {
    /// True and local time at the last change of speed.
    true_anchor: Nanos,
    local_anchor: Nanos,
    /// The difference between the steady clock's speed and that of true time, in parts per million.
    drift_ppm: i64,
    /// Error of the wall clock.
    wall_offset_ms: i64,
}

impl NodeClock {
    /// A clock that started at a random time before the simulation did.
    pub fn new(random: &mut Random) -> NodeClock {
        let local_anchor = random.between(1, 1 << 40);
        NodeClock { true_anchor: 0, local_anchor, drift_ppm: 0, wall_offset_ms: 0 }
    }

    /// Local time at true time `now`.
    pub fn local(&self, now: Nanos) -> Nanos {
        let elapsed = i128::from(now - self.true_anchor);
        let local = elapsed * (1_000_000 + i128::from(self.drift_ppm)) / 1_000_000;
        self.local_anchor + u64::try_from(local).expect("clocks run forwards")
    }

    /// Converts the duration `local` on this clock to true time.
    pub fn stretch(&self, local: Nanos) -> Nanos {
        let stretched = i128::from(local) * 1_000_000 / (1_000_000 + i128::from(self.drift_ppm));
        u64::try_from(stretched).expect("clocks run forwards")
    }

    /// Changes the speed from `now` on.
    pub fn set_drift(&mut self, now: Nanos, drift_ppm: i64) {
        self.local_anchor = self.local(now);
        self.true_anchor = now;
        self.drift_ppm = drift_ppm;
    }

    /// Sets the wall clock.
    pub fn set_wall(&mut self, offset_ms: i64) {
        self.wall_offset_ms = offset_ms;
    }

    /// The wall clock's time at true time `now`.
    pub fn wall_ms(&self, now: Nanos) -> u64 {
        let wall = EPOCH_MS + (now / MILLISECOND) as i64 + self.wall_offset_ms;
        u64::try_from(wall).unwrap_or(0)
    }
}

/// The time that a node's router reads; it is set before each step of the node. Clones share it.
#[derive(Clone, Debug)]
pub struct ClockReading {
    shared: Arc<ReadingState>,
}

#[derive(Debug)]
struct ReadingState {
    /// The `Instant` that stands for local time 0. Its value never matters.
    origin: Instant,
    local: AtomicU64,
    wall_ms: AtomicU64,
}

impl ClockReading {
    /// A clock that has not been set.
    pub fn new(origin: Instant) -> ClockReading {
        let shared = ReadingState { origin, local: AtomicU64::new(0), wall_ms: AtomicU64::new(0) };
        ClockReading { shared: Arc::new(shared) }
    }

    /// Sets the reading to the local and wall time of `clock` at true time `now`.
    pub fn set(&self, clock: &NodeClock, now: Nanos) {
        self.shared.local.store(clock.local(now), Relaxed);
        self.shared.wall_ms.store(clock.wall_ms(now), Relaxed);
    }

    /// Local time.
    pub fn local(&self) -> Nanos {
        self.shared.local.load(Relaxed)
    }

    /// Local time as an `Instant`.
    pub fn instant(&self) -> Instant {
        self.shared.origin + Duration::from_nanos(self.local())
    }

    /// Milliseconds since the Unix epoch.
    pub fn wall_ms(&self) -> u64 {
        self.shared.wall_ms.load(Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fast_clock_is_ahead_and_never_goes_back() {
        let mut clock = NodeClock::new(&mut Random::new(1));
        let start = clock.local(0);
        clock.set_drift(0, 10_000);
        assert_eq!(clock.local(1_000_000) - start, 1_010_000);
        assert_eq!(clock.stretch(1_010_000), 1_000_000);
        let before = clock.local(2_000_000);
        clock.set_drift(2_000_000, -10_000);
        assert_eq!(clock.local(2_000_000), before);
        assert_eq!(clock.local(3_000_000) - before, 990_000);
    }
}
