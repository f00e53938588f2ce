//! Pacing: a busy lane whose CPU time is rationed takes fewer, larger rounds.
//!
//! A *round* is all that a lane does from waking up until it has nothing left to run. It costs system calls, frames, log
//! entries and an fsync, however few requests it has. A lane with a core of its own can afford that. One that waits for a
//! core, or for the next period of its quota, only lengthens the queue with it. So after a round such a lane sleeps for
//! about as long as its rounds have lately waited anyway, deaf to its sockets, and then finds more work at once.
//!
//! Invariants:
//!
//! * A lane sleeps only when its runtime is about to park, never within a turn. To leases and elections the sleep is like
//!   any other time in which the thread is not scheduled.
//! * A lane sleeps only after a round with several batches of requests, so a lone client that awaits each reply
//!   never waits for it.
//! * Where the system does not report how long a thread has waited, no lane sleeps.

use prometheus::Counter;
use std::time::{Duration, Instant};

/// The time between two samples of the thread's times. It spans a period of the default quota of control groups.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);

/// A round with fewer requests is followed by no pause: too few others would arrive during it.
const BUSY_REQUESTS: usize = 8;

/// A pause lasts at most the heartbeat interval divided by this.
const HEARTBEAT_PART: u32 = 8;

/// A thread's times since its start, in nanoseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct ThreadTimes {
    running: u64,
    /// The thread was runnable, but had no core or no quota.
    waiting: u64,
}

impl ThreadTimes {
    fn of_this_thread() -> Option<ThreadTimes> {
        ThreadTimes::parse(&std::fs::read_to_string("/proc/thread-self/schedstat").ok()?)
    }

    fn parse(schedstat: &str) -> Option<ThreadTimes> {
        let mut numbers = schedstat.split_whitespace().map(|field| field.parse().ok());
        Some(ThreadTimes { running: numbers.next()??, waiting: numbers.next()?? })
    }
}

/// Decides how long one lane sleeps between its rounds.
#[derive(Debug, Default)]
pub(super) struct Pacer {
    pause_max: Duration,
    /// The pause after a busy round; zero unless CPU time is rationed.
    pause: Duration,
    /// The requests of the present round, and the batches in which they arrived.
    requests: usize,
    batches: usize,
    /// The rounds since the last sample.
    rounds: u64,
    sampled_at: Option<Instant>,
    times: ThreadTimes,
    paused_seconds: Option<Counter>,
}

impl Pacer {
    pub(super) fn new(heartbeat_interval: Duration) -> Pacer {
        Pacer { pause_max: heartbeat_interval / HEARTBEAT_PART, ..Pacer::default() }
    }

    /// Sets the metric that counts the pauses.
    pub(super) fn attach_metric(&mut self, paused_seconds: Counter) {
        self.paused_seconds = Some(paused_seconds);
    }

    /// Records that a batch of `requests` has arrived.
    pub(super) fn note_batch(&mut self, requests: usize) {
        self.requests += requests;
        self.batches += 1;
    }

    /// Ends a round, and sleeps if a pause is due. Must be called on the lane's thread.
    pub(super) fn end_round(&mut self) {
        let pause = self.next_pause(Instant::now(), ThreadTimes::of_this_thread);
        if !pause.is_zero() {
            self.paused_seconds.iter().for_each(|metric| metric.inc_by(pause.as_secs_f64()));
            std::thread::sleep(pause);
        }
    }

    fn next_pause(
        &mut self,
        now: Instant,
        times: impl FnOnce() -> Option<ThreadTimes>,
    ) -> Duration {
        self.rounds += 1;
        let is_busy = self.requests >= BUSY_REQUESTS && self.batches > 1;
        (self.requests, self.batches) = (0, 0);
        if !is_busy {
            return Duration::ZERO;
        }
        if self.sampled_at.is_none_or(|at| now >= at + SAMPLE_INTERVAL) {
            self.sampled_at = Some(now);
            self.sample(times().unwrap_or(self.times));
        }
        self.pause
    }

    fn sample(&mut self, times: ThreadTimes) {
        let before = std::mem::replace(&mut self.times, times);
        let running = times.running.saturating_sub(before.running);
        let waiting = times.waiting.saturating_sub(before.waiting);
        let per_round = Duration::from_nanos(waiting / std::mem::take(&mut self.rounds));
        let is_rationed = waiting > running / 2;
        self.pause = if is_rationed { per_round.min(self.pause_max) } else { Duration::ZERO };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The last pause of a second of rounds, each with `batches` of requests and these microseconds of the thread.
    fn pause_us(pacer: &mut Pacer, batches: &[usize], running_us: u64, waiting_us: u64) -> u128 {
        let (mut now, mut times) = (pacer.sampled_at.unwrap_or_else(Instant::now), pacer.times);
        let pauses = (0..=100).map(|_| {
            now += Duration::from_millis(10);
            times.running += running_us * 1000;
            times.waiting += waiting_us * 1000;
            batches.iter().for_each(|requests| pacer.note_batch(*requests));
            pacer.next_pause(now, || Some(times))
        });
        pauses.fold(0, |_, pause| pause.as_micros())
    }

    fn pacer() -> Pacer {
        Pacer::new(Duration::from_millis(80))
    }

    #[test]
    fn a_busy_lane_pauses_as_long_as_it_waits_while_its_cpu_is_rationed() {
        let mut pacer = pacer();
        assert_eq!(pause_us(&mut pacer, &[4, 4], 1000, 500), 0);
        assert_eq!(pause_us(&mut pacer, &[4, 4], 1000, 600), 600);
        assert_eq!(pause_us(&mut pacer, &[4, 4], 1000, 500_000), 10_000, "heartbeats bound it");
        assert_eq!(pause_us(&mut pacer, &[4, 4], 1000, 0), 0);
    }

    #[test]
    fn few_requests_or_one_batch_cause_no_pause() {
        let mut pacer = pacer();
        assert_eq!(pause_us(&mut pacer, &[1; 8], 100, 5000), 5000);
        for batches in [&[][..], &[1], &[1; 7], &[64]] {
            assert_eq!(pause_us(&mut pacer, batches, 100, 5000), 0, "{batches:?}");
        }
    }

    #[test]
    fn without_reports_of_the_system_no_lane_pauses() {
        let (mut pacer, now) = (pacer(), Instant::now());
        for (seconds, schedstat, pause_ns) in [(0, "100 700 3\n", 700), (1, "", 0), (2, "1 x", 0)] {
            (0..8).for_each(|_| pacer.note_batch(1));
            let now = now + Duration::from_secs(seconds);
            assert_eq!(
                pacer.next_pause(now, || ThreadTimes::parse(schedstat)).as_nanos(),
                pause_ns
            );
        }
    }
}
