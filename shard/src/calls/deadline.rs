//! The deadline of the call that runs on this thread.
//!
//! A few cold rows do not make a call long: it would run again by itself, hold its keys, and need a log entry of its own.

use flotilla_storage::fs::DiskWait;
use std::cell::Cell;
use std::time::{Duration, Instant};

/// Waits for the disk extend a deadline by this much at most, since the shard's other calls wait meanwhile.
const EXTENSION_MAX: Duration = super::BATCH_MAX;

thread_local! {
    static WAIT: Cell<Option<DiskWait>> = const { Cell::new(None) };
}

/// Runs one call, whose waits for the disk extend its deadline.
pub(super) fn excusing_disk<T>(run: impl FnOnce() -> T) -> T {
    WAIT.set(Some(DiskWait::start()));
    let end = run();
    WAIT.set(None);
    end
}

/// True if the call on this thread, which was given time `until` then, must end.
pub fn has_passed(until: Instant) -> bool {
    Instant::now() >= until + extension()
}

fn extension() -> Duration {
    WAIT.get().map_or(Duration::ZERO, |wait| wait.elapsed().min(EXTENSION_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_its_own_waits_extend_the_deadline_of_a_call_and_not_without_end() {
        let wait = Duration::from_millis(7);
        DiskWait::record(wait);
        excusing_disk(|| {
            DiskWait::record(wait);
            assert_eq!(extension(), wait);
            DiskWait::record(100 * wait);
            assert_eq!(extension(), EXTENSION_MAX);
        });
        assert_eq!(extension(), Duration::ZERO);
    }
}
