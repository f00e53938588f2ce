//! The clock for elections, leases and locks.
//!
//! It includes the time that the machine sleeps: a leader that wakes after an hour must not take its lease for valid.
//! [`std::time::Instant`] stops during sleep on Linux and macOS.

use std::time::Duration;

/// The time since some moment before the start of this process. It never goes back, and costs no system call.
#[cfg(target_os = "linux")]
#[inline]
pub fn monotonic_time() -> Duration {
    let now = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
    Duration::new(now.tv_sec.unsigned_abs(), now.tv_nsec as u32)
}

/// The time since some moment before the start of this process, by `mach_continuous_time` or `QueryPerformanceCounter`.
#[cfg(not(target_os = "linux"))]
pub fn monotonic_time() -> Duration {
    use boot_time::Instant;
    /// Callers take the time zero for long ago.
    const FIRST_READING: Duration = Duration::from_secs(86_400);
    static START: std::sync::LazyLock<Instant> = std::sync::LazyLock::new(Instant::now);
    FIRST_READING + START.elapsed()
}
