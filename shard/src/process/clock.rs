//! The clock for elections and leases.
//!
//! It is monotonic and includes the time that the machine is suspended: a leader that resumes after
//! an hour must not take its lease for valid. On Linux the clock of [`std::time::Instant`] stops
//! during suspension, so it cannot be used here.
//!
//! What is absent: callers' deadlines, and the clocks of shards (`replica::expiry`), which advance
//! at the speed of this one.

use flotilla_raft::Time;
use rustix::time::{ClockId, clock_gettime};
use std::time::{SystemTime, UNIX_EPOCH};

#[cfg(target_os = "linux")]
const CLOCK: ClockId = ClockId::Boottime;
/// On other systems this clock includes suspension.
#[cfg(not(target_os = "linux"))]
const CLOCK: ClockId = ClockId::Monotonic;

/// The current time. Costs no system call.
pub(crate) fn now() -> Time {
    let now = clock_gettime(CLOCK);
    let (seconds, nanos) = (now.tv_sec.unsigned_abs(), now.tv_nsec.unsigned_abs());
    Time(seconds * 1_000_000_000 + nanos)
}

/// This machine's wall clock, milliseconds since the Unix epoch.
pub(crate) fn wall_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Instant;

    #[test]
    fn it_runs_as_fast_as_other_clocks_and_never_goes_back() {
        let (start, instant) = (now(), Instant::now());
        let mut last = start;
        while instant.elapsed().as_millis() < 20 {
            let time = now();
            assert!(time >= last);
            last = time;
        }
        // The tested clock's interval encloses that of `Instant`: it was read first and last.
        assert!(now().since(start).as_millis() >= 20);
    }
}
