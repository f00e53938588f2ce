//! The jobs of the read pool, and the rules for how many of each kind run at once.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// After a job has waited for the disk, the pool is wide for this many times as long. So it stays
/// wide while waits limit the throughput, and a rare wait changes little.
const WIDE_PER_WAIT: u32 = 4;
const WIDE_MAX: Duration = Duration::from_secs(1);

/// Large jobs, and long jobs, each get at most the threads divided by this.
const BACKGROUND_PART: usize = 4;

pub(super) type Job = Box<dyn FnOnce() + Send>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// Holds one row or page at a time.
    Short,
    /// May hold many rows.
    Large,
    /// May keep a core busy, or has no client that waits.
    Long,
}

const KINDS: [Kind; 3] = [Kind::Short, Kind::Large, Kind::Long];

pub(super) struct Queue {
    /// By kind, each job with the number of its arrival.
    waiting: [VecDeque<(u64, Job)>; 3],
    running: [usize; 3],
    arrivals: u64,
    /// Jobs of a kind that run at once while none waits for the disk.
    narrow: usize,
    pub(super) threads_max: usize,
    wide_until: Option<Instant>,
}

impl Queue {
    pub(super) fn new(narrow: usize, threads_max: usize) -> Queue {
        let (waiting, running) = Default::default();
        Queue { waiting, running, arrivals: 0, narrow, threads_max, wide_until: None }
    }

    pub(super) fn push(&mut self, kind: Kind, job: Job) {
        self.arrivals += 1;
        self.waiting[kind as usize].push_back((self.arrivals, job));
    }

    /// Takes the oldest job that may start. It counts as running until [`Queue::finish`].
    pub(super) fn start(&mut self) -> Option<(Kind, Job)> {
        let startable = KINDS.into_iter().filter(|kind| self.startable_of(*kind) > 0);
        let kind = startable.min_by_key(|kind| self.waiting[*kind as usize][0].0)?;
        let (_, job) = self.waiting[kind as usize].pop_front()?;
        self.running[kind as usize] += 1;
        Some((kind, job))
    }

    /// Ends a job that has `waited` so long for the disk.
    pub(super) fn finish(&mut self, kind: Kind, waited: Duration) {
        self.running[kind as usize] -= 1;
        // That a sweep meets cold rows says nothing about the rows of clients.
        self.note_wait(if kind == Kind::Long { Duration::ZERO } else { waited });
    }

    /// Widens the pool after a wait, or narrows it if the last wait is long ago.
    pub(super) fn note_wait(&mut self, waited: Duration) {
        if waited.is_zero() {
            self.wide_until.take_if(|until| *until <= Instant::now());
        } else {
            let until = Instant::now() + (waited * WIDE_PER_WAIT).min(WIDE_MAX);
            self.wide_until = self.wide_until.max(Some(until));
        }
    }

    pub(super) fn is_wide(&self) -> bool {
        self.wide_until.is_some()
    }

    /// The number of waiting jobs that the limits of their kinds allow to start.
    pub(super) fn startable(&self) -> usize {
        KINDS.into_iter().map(|kind| self.startable_of(kind)).sum()
    }

    fn startable_of(&self, kind: Kind) -> usize {
        let limit = match kind {
            Kind::Short if self.is_wide() => self.threads_max,
            Kind::Short => self.narrow,
            Kind::Large | Kind::Long => (self.threads_max / BACKGROUND_PART).clamp(1, self.narrow),
        };
        self.waiting[kind as usize].len().min(limit.saturating_sub(self.running[kind as usize]))
    }

    /// True if the pool is wide, and another short job would not have to wait.
    pub(super) fn has_spare_thread(&self) -> bool {
        self.is_wide() && self.running() + self.startable() < self.threads_max
    }

    pub(super) fn running(&self) -> usize {
        self.running.iter().sum()
    }

    pub(super) fn waiting(&self) -> usize {
        self.waiting.iter().map(VecDeque::len).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How many of a hundred further jobs start.
    fn started(queue: &mut Queue, kind: Kind) -> usize {
        (0..100).for_each(|_| queue.push(kind, Box::new(|| {})));
        std::iter::from_fn(|| queue.start()).count()
    }

    #[test]
    fn only_short_jobs_multiply_and_only_while_clients_wait_for_the_disk() {
        let mut queue = Queue::new(2, 64);
        assert_eq!(KINDS.map(|kind| started(&mut queue, kind)), [2, 2, 2]);
        queue.finish(Kind::Long, WIDE_MAX);
        assert_eq!(started(&mut queue, Kind::Long), 1);
        queue.finish(Kind::Short, WIDE_MAX);
        assert_eq!(KINDS.map(|kind| started(&mut queue, kind)), [63, 0, 0]);
        queue.wide_until = Some(Instant::now());
        (0..64).for_each(|_| queue.finish(Kind::Short, Duration::ZERO));
        assert_eq!(started(&mut queue, Kind::Short), 2);
    }

    #[test]
    fn no_kind_starves_another() {
        let mut queue = Queue::new(1, 1);
        let kinds = [Kind::Short, Kind::Long, Kind::Short, Kind::Large, Kind::Long, Kind::Short];
        kinds.into_iter().for_each(|kind| queue.push(kind, Box::new(|| {})));
        for kind in kinds {
            assert_eq!(queue.start().unwrap().0, kind);
            queue.finish(kind, Duration::ZERO);
        }
    }
}
