//! Measures how busy the threads of this process are, to tell if a load generator was saturated.
//!
//! A thread is busy while it runs or waits for a core: in neither state can it take more work.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::pin::pin;
use std::time::Duration;

/// Interval of samples. The kernel forgets a thread when it ends, so up to this much is missed.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(50);

/// Runs `work`. Also returns the time for which the busiest thread of this process was busy
/// meanwhile, unless the kernel keeps no scheduler statistics.
pub async fn with_busiest_thread<T>(work: impl Future<Output = T>) -> (T, Option<Duration>) {
    let before = busy_times();
    let mut latest = BTreeMap::new();
    let mut work = pin!(work);
    loop {
        let done = tokio::time::timeout(SAMPLE_INTERVAL, &mut work).await;
        latest.extend(busy_times());
        if let Ok(output) = done {
            return (output, largest_increase(&before, &latest));
        }
    }
}

/// The busy time of each thread since its start, by thread id.
fn busy_times() -> BTreeMap<OsString, Duration> {
    let threads = fs::read_dir("/proc/self/task").into_iter().flatten().flatten();
    let times = threads.filter_map(|thread| {
        let text = fs::read_to_string(thread.path().join("schedstat")).ok()?;
        Some((thread.file_name(), parse(&text)?))
    });
    times.collect()
}

/// Adds the first two fields of `schedstat`: nanoseconds on a core, and in a run queue. A kernel
/// with disabled statistics writes zeros.
fn parse(schedstat: &str) -> Option<Duration> {
    let mut fields = schedstat.split_whitespace().map(|field| field.parse::<u64>().ok());
    let nanoseconds = fields.next()?? + fields.next()??;
    (nanoseconds > 0).then(|| Duration::from_nanos(nanoseconds))
}

fn largest_increase(
    before: &BTreeMap<OsString, Duration>,
    after: &BTreeMap<OsString, Duration>,
) -> Option<Duration> {
    let earlier = |thread| before.get(thread).copied().unwrap_or_default();
    after.iter().map(|(thread, time)| time.saturating_sub(earlier(thread))).max()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn running_and_waiting_count_from_the_first_sample_or_the_start_of_the_thread() {
        let times = |threads: &[(&str, &str)]| -> BTreeMap<OsString, Duration> {
            threads.iter().filter_map(|(id, text)| Some((id.into(), parse(text)?))).collect()
        };
        let before = times(&[("1", "900 100 7\n")]);
        let after = times(&[("1", "950 150 9\n"), ("2", "200 100 3\n")]);
        assert_eq!(largest_increase(&before, &after), Some(Duration::from_nanos(300)));
        assert_eq!(largest_increase(&before, &times(&[("1", "0 0 0\n")])), None);
    }
}
