//! The clock for elections and leases, which counts the time that the machine sleeps.
//!
//! What is absent: callers' deadlines, and the clocks of shards (`replica::expiry`), which advance
//! at the speed of this one.

use flotilla_raft::Time;
use flotilla_storage::platform::monotonic_time;
use std::time::{SystemTime, UNIX_EPOCH};

/// The current time. Costs no system call.
pub(crate) fn now() -> Time {
    Time(monotonic_time().as_nanos() as u64)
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
