//! Statistics of keys for `INFO`: their number, how many have an expiry, and the average time to
//! live.
//!
//! Expiring keys are counted nowhere else, so the count reads all rows of this node's replicas. If
//! there are few keys, every request counts them. Many keys are counted in the background, with at
//! most a tenth of the time; meanwhile `INFO` reports the last count or, before the first is
//! complete, an extrapolation.
//!
//! Invariants:
//!
//! * One count runs at a time, and only on request.
//! * A request waits only briefly for a count, and never for other nodes.

use crate::backend::Backend;
use crate::database::{DATABASES, Database};
use flotilla_router::{PageOptions, RouteError};
use flotilla_shard::KeyRange;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::watch;

/// Number of keys in a page.
const PAGE_KEYS: u32 = 4096;

/// Up to this number, keys are counted for every request, unless large values make that slow.
const FEW_KEYS: u64 = 1000;

/// How long a request waits for a count of many keys.
const WAIT_MAX: Duration = Duration::from_millis(100);

/// How long a request waits for a count of few keys. It takes this long only on a busy machine.
const WAIT_FOR_FEW_MAX: Duration = Duration::from_secs(2);

/// After this time, a count pauses between pages.
const THROTTLE_AFTER: Duration = Duration::from_millis(50);

/// Ratio of a count's pause to the work before it: 9 limits counting to a tenth of the time.
const PAUSE_TO_WORK_RATIO: u32 = 9;

/// The key statistics of each database.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Count {
    databases: [DatabaseCount; DATABASES as usize],
    /// The estimated number of keys when the count began.
    estimate: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct DatabaseCount {
    keys: u64,
    expiring: u64,
    /// The sum of the remaining times to live of all expiring keys.
    left_ms: u128,
}

/// The last completed key count, and the count in progress.
#[derive(Debug)]
pub struct KeyCounter {
    /// When the last count ended, how long it took, and its result.
    last: Mutex<Option<(Instant, Duration, Count)>>,
    /// When the latest count began.
    begun: Mutex<Instant>,
    /// The partial result; `None` while no count runs.
    running: watch::Sender<Option<Count>>,
}

impl Default for KeyCounter {
    fn default() -> Self {
        KeyCounter {
            last: Mutex::default(),
            begun: Mutex::new(Instant::now()),
            running: watch::channel(None).0,
        }
    }
}

impl KeyCounter {
    /// The lines of `INFO` from the counts so far. `keys` is an estimate of the number of keys.
    pub fn lines(&self, keys: u64) -> String {
        let last = self.last.lock().map(|(_, _, count)| count);
        let count = last.or(*self.running.borrow()).unwrap_or_default();
        count.lines(keys, last.is_some())
    }

    /// True if the caller must start a count.
    fn begin(&self) -> bool {
        let is_due = self.last.lock().is_none_or(|(ended, took, count)| {
            count.keys() <= FEW_KEYS && took < WAIT_FOR_FEW_MAX
                || ended.elapsed() >= took.saturating_mul(PAUSE_TO_WORK_RATIO)
        });
        is_due
            && self.running.send_if_modified(|running| {
                let begins = running.is_none();
                if begins {
                    *self.begun.lock() = Instant::now();
                }
                *running = Some(running.unwrap_or_default());
                begins
            })
    }
}

impl Count {
    fn keys(&self) -> u64 {
        self.databases.iter().map(|it| it.keys).sum()
    }

    /// A complete count of few keys is exact, and so is one of many while the estimate is unchanged. Otherwise the number
    /// of keys is the estimate, and everything else is extrapolated.
    fn lines(&self, estimate: u64, is_complete: bool) -> String {
        let counted = self.keys();
        let is_exact = is_complete && (counted <= FEW_KEYS || estimate == self.estimate);
        let all = if is_exact { counted } else { estimate };
        if counted == 0 && all > 0 {
            return format!("db0:keys={all},expires=0,avg_ttl=0\r\n");
        }
        let scale = |part: u64| {
            let scaled = u128::from(part) * u128::from(all);
            scaled.checked_div(u128::from(counted)).unwrap_or(0)
        };
        let mut lines = String::new();
        for (number, it) in self.databases.iter().enumerate().filter(|(_, it)| it.keys > 0) {
            let (keys, expires) = (scale(it.keys), scale(it.expiring));
            let ttl = it.left_ms.checked_div(u128::from(it.expiring)).unwrap_or(0);
            lines += &format!("db{number}:keys={keys},expires={expires},avg_ttl={ttl}\r\n");
        }
        lines
    }
}

/// The keyspace lines of `INFO`, from a new count if that completes soon. `estimate` is the
/// estimated number of keys, and `page_timeout` the timeout for reading one page of them.
pub async fn database_lines<B: Backend>(
    counter: Arc<KeyCounter>,
    backend: B,
    estimate: u64,
    page_timeout: Duration,
) -> String {
    let mut running = counter.running.subscribe();
    if counter.begin() {
        tokio::spawn(count(counter.clone(), backend, estimate, page_timeout));
    }
    let left = WAIT_FOR_FEW_MAX.saturating_sub(counter.begun.lock().elapsed());
    let wait_max = if estimate <= FEW_KEYS { left.max(WAIT_MAX) } else { WAIT_MAX };
    let _ = tokio::time::timeout(wait_max, running.wait_for(Option::is_none)).await;
    counter.lines(estimate)
}

/// Counts all keys.
async fn count<B: Backend>(
    counter: Arc<KeyCounter>,
    backend: B,
    estimate: u64,
    page_timeout: Duration,
) {
    let begun = Instant::now();
    match count_rows(&counter, backend, page_timeout).await {
        Ok(count) => {
            *counter.last.lock() =
                Some((Instant::now(), begun.elapsed(), Count { estimate, ..count }))
        }
        Err(error) => tracing::debug!(%error, "cannot count keys for INFO"),
    }
    counter.running.send_replace(None);
}

async fn count_rows<B: Backend>(
    counter: &KeyCounter,
    backend: B,
    page_timeout: Duration,
) -> Result<Count, RouteError> {
    let begun = Instant::now();
    let mut count = Count::default();
    let mut rest = Some(KeyRange::whole());
    while let Some(range) = rest {
        let page_begun = Instant::now();
        let options = PageOptions {
            rows_max: PAGE_KEYS,
            bytes_max: 1 << 20,
            reverse: false,
            keys_only: true,
        };
        let page = backend.page_nearby(range, options, page_begun + page_timeout).await?;
        for (key, entry) in &page.rows {
            let of_database = &mut count.databases[usize::from(Database::of(key).number())];
            of_database.keys += 1;
            if entry.expires_at_ms.is_some() {
                of_database.expiring += 1;
                of_database.left_ms += u128::from(entry.left_ms.unwrap_or(0));
            }
        }
        counter.running.send_replace(Some(count));
        rest = page.rest;
        if rest.is_some() && begun.elapsed() > THROTTLE_AFTER {
            tokio::time::sleep(page_begun.elapsed() * PAUSE_TO_WORK_RATIO).await;
        }
    }
    Ok(count)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A count of keys in database 0.
    fn count(of_database: DatabaseCount) -> Count {
        let mut count = Count::default();
        count.databases[0] = of_database;
        count
    }

    #[test]
    fn many_keys_are_estimated_and_few_are_not() {
        let few = count(DatabaseCount { keys: 10, expiring: 4, left_ms: 4000 });
        assert_eq!(few.lines(7, true), "db0:keys=10,expires=4,avg_ttl=1000\r\n");
        let part = few.lines(1_000_000, false);
        assert_eq!(part, "db0:keys=1000000,expires=400000,avg_ttl=1000\r\n");
        let many = count(DatabaseCount { keys: 100_000, expiring: 50_000, left_ms: 50_000 });
        assert_eq!(many.lines(200_000, true), "db0:keys=200000,expires=100000,avg_ttl=1\r\n");
        let fresh = Count { estimate: 200_000, ..many };
        assert_eq!(fresh.lines(200_000, true), "db0:keys=100000,expires=50000,avg_ttl=1\r\n");
        assert_eq!(Count::default().lines(0, true), "");
        assert_eq!(Count::default().lines(5, true), "");
        assert_eq!(Count::default().lines(5, false), "db0:keys=5,expires=0,avg_ttl=0\r\n");
    }

    #[test]
    fn each_database_has_a_line() {
        let mut both = count(DatabaseCount { keys: 30, expiring: 0, left_ms: 0 });
        both.databases[15] = DatabaseCount { keys: 10, expiring: 10, left_ms: 10 };
        assert_eq!(
            both.lines(0, true),
            "db0:keys=30,expires=0,avg_ttl=0\r\ndb15:keys=10,expires=10,avg_ttl=1\r\n"
        );
        let scaled = both.lines(4000, false);
        assert_eq!(
            scaled,
            "db0:keys=3000,expires=0,avg_ttl=0\r\ndb15:keys=1000,expires=1000,avg_ttl=1\r\n"
        );
    }

    #[test]
    fn one_count_runs_at_a_time_and_rests_after_a_long_one() {
        let counter = KeyCounter::default();
        assert!(counter.begin());
        assert!(!counter.begin());
        let end = |took, keys| {
            let count = count(DatabaseCount { keys, ..DatabaseCount::default() });
            *counter.last.lock() = Some((Instant::now(), took, count));
            counter.running.send_replace(None);
        };
        end(Duration::from_secs(1000), FEW_KEYS);
        assert!(!counter.begin(), "these keys have large values");
        end(Duration::from_secs(1), FEW_KEYS);
        assert!(counter.begin(), "few keys are counted each time");
        end(Duration::from_secs(1000), FEW_KEYS + 1);
        assert!(!counter.begin());
    }
}
