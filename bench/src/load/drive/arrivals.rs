//! Arrival times of operations in an open loop.
//!
//! A separate thread sleeps until the next arrival: timers of the clients' runtime have a
//! resolution of a millisecond, which would show in the latencies. It wakes at most every [`TICK`]
//! to save CPU time; the resulting delay is part of the latency.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::Notify;

use super::Spacing;

/// The shortest time between two wake-ups of the clients.
const TICK: Duration = Duration::from_micros(200);

/// Operations that are due on one thread of clients.
#[derive(Default)]
pub(super) struct DueQueue {
    moments: Mutex<VecDeque<Instant>>,
    /// Notified when an operation becomes due, and when no more operations will follow.
    pub(super) changed: Notify,
    ended: AtomicBool,
}

impl DueQueue {
    /// Appends the arrivals since the latest call to `backlog`; false after the last one.
    pub(super) fn take(&self, backlog: &mut VecDeque<Instant>) -> bool {
        // Read `ended` before the queue, because the producer fills the queue before it sets the
        // flag.
        let ended = self.ended.load(Ordering::Acquire);
        backlog.append(&mut self.moments.lock().expect("no holder panics"));
        !ended
    }
}

/// Intervals between arrivals.
pub(super) struct Schedule {
    mean: f64,
    spacing: Spacing,
    random: SmallRng,
}

impl Schedule {
    pub(super) fn new(per_second: f64, spacing: Spacing, seed: u64) -> Schedule {
        assert!(per_second > 0.0, "a rate is positive");
        Schedule { mean: 1.0 / per_second, spacing, random: SmallRng::seed_from_u64(seed) }
    }

    /// Seconds until the next arrival.
    pub(super) fn step(&mut self) -> f64 {
        match self.spacing {
            Spacing::Even => self.mean,
            // 1 - u is never 0.
            Spacing::Poisson => -self.mean * (1.0 - self.random.random::<f64>()).ln(),
        }
    }
}

/// Distributes the arrivals from `begin` until `until` over `threads` in turn.
///
/// # Errors
///
/// If no thread can be started.
pub(super) fn start(
    mut schedule: Schedule,
    begin: Instant,
    until: Instant,
    threads: Vec<Arc<DueQueue>>,
) -> std::io::Result<()> {
    let run = move || {
        // Seconds from the beginning: adding up durations would round each step.
        let mut at = schedule.step();
        let mut turn = 0;
        let mut touched = vec![false; threads.len()];
        loop {
            let next = begin + Duration::from_secs_f64(at);
            if next >= until {
                break;
            }
            let now = Instant::now();
            let wake = next.max(now + TICK);
            thread::sleep(wake.saturating_duration_since(now));
            let now = Instant::now();
            loop {
                let moment = begin + Duration::from_secs_f64(at);
                if moment > now || moment >= until {
                    break;
                }
                threads[turn].moments.lock().expect("no holder panics").push_back(moment);
                touched[turn] = true;
                turn = (turn + 1) % threads.len();
                at += schedule.step();
            }
            for (due, touched) in threads.iter().zip(&mut touched) {
                if std::mem::take(touched) {
                    due.changed.notify_one();
                }
            }
            // All clients are gone: the load run was abandoned.
            if threads.iter().all(|due| Arc::strong_count(due) == 1) {
                break;
            }
        }
        for due in &threads {
            due.ended.store(true, Ordering::Release);
            due.changed.notify_one();
        }
    };
    thread::Builder::new().name("arrivals".to_owned()).spawn(run)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_testkit::eventually;

    #[test]
    fn poisson_arrivals_have_the_mean_rate_and_uneven_intervals() {
        let mut schedule = Schedule::new(1_000.0, Spacing::Poisson, 3);
        let steps: Vec<f64> = (0..100_000).map(|_| schedule.step()).collect();
        let mean = steps.iter().sum::<f64>() / steps.len() as f64;
        assert!((mean * 1e3 - 1.0).abs() < 0.02, "{mean}");
        // Of exponential intervals 1 - 1/e are shorter than the mean.
        let shorter = steps.iter().filter(|step| **step < 1e-3).count() as f64 / 1e5;
        assert!((shorter - 0.632).abs() < 0.01, "{shorter}");
        assert_eq!(Schedule::new(10.0, Spacing::Even, 1).step(), 0.1);
    }

    #[test]
    fn arrivals_are_on_time_and_alternate_between_threads() {
        let begin = Instant::now();
        let until = begin + Duration::from_millis(100);
        let threads = vec![Arc::new(DueQueue::default()), Arc::new(DueQueue::default())];
        start(Schedule::new(1_000.0, Spacing::Even, 1), begin, until, threads.clone()).unwrap();
        let mut all = Vec::new();
        for due in &threads {
            let mut backlog = VecDeque::new();
            eventually("the schedule has ended", || {
                let goes_on = due.take(&mut backlog);
                assert!(backlog.iter().all(|moment| *moment <= Instant::now()));
                !goes_on
            });
            due.take(&mut backlog);
            assert!((48..=50).contains(&backlog.len()), "{}", backlog.len());
            all.extend(backlog);
        }
        assert!(all.iter().all(|moment| *moment < until));
    }
}
