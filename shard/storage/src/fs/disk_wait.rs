//! How long each thread has waited for the disk to read.
//!
//! No portable call tells whether a read came from the operating system's cache, so its duration decides. A thread that loses
//! its core within a read may seem to wait too: use the result only for scheduling.

use std::cell::Cell;
use std::time::{Duration, Instant};

/// A read from the operating system's cache takes less than this, plus a nanosecond for each byte.
const CACHED_READ_MAX: Duration = Duration::from_micros(50);

/// A slow read after so many fast ones is taken for a lost core, and does not count.
const FAST_RUN: u32 = 32;

thread_local! {
    static FAST_READS: Cell<u32> = const { Cell::new(0) };
    static WAITED: Cell<Duration> = const { Cell::new(Duration::ZERO) };
}

/// A stopwatch that runs while the thread that started it waits for the disk.
#[derive(Clone, Copy, Debug)]
pub struct DiskWait(Duration);

impl DiskWait {
    /// Starts at zero.
    pub fn start() -> DiskWait {
        DiskWait(WAITED.get())
    }

    /// The waits since the start.
    pub fn elapsed(self) -> Duration {
        WAITED.get().saturating_sub(self.0)
    }

    /// True if any read since the start has waited.
    pub fn has_waited(self) -> bool {
        !self.elapsed().is_zero()
    }

    /// Records a wait of this thread.
    pub fn record(wait: Duration) {
        WAITED.set(WAITED.get() + wait);
    }
}

/// Does `read`, which reads `bytes` of a file, and records it if it has waited.
pub(super) fn timed<T>(bytes: usize, read: impl FnOnce() -> T) -> T {
    let begun = Instant::now();
    let result = read();
    note_read(bytes, begun.elapsed());
    result
}

fn note_read(bytes: usize, took: Duration) {
    if took <= CACHED_READ_MAX + Duration::from_nanos(bytes as u64) {
        FAST_READS.set(FAST_READS.get().saturating_add(1));
    } else if FAST_READS.replace(0) < FAST_RUN {
        DiskWait::record(took);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neither_a_long_copy_nor_a_lone_slow_read_is_a_wait() {
        let (wait, took) = (DiskWait::start(), Duration::from_micros(500));
        (0..FAST_RUN).for_each(|_| note_read(1 << 20, took));
        note_read(4096, took);
        assert!(!wait.has_waited());
        note_read(4096, took);
        assert_eq!(wait.elapsed(), took);
    }
}
