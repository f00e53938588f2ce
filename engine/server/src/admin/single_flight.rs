//! Single flight: concurrent callers share the result of one run, so that the cost does not grow
//! with their number.

use std::time::Instant;

use tokio::sync::Mutex;

/// Runs one kind of work, one run at a time, and shares its result with the waiting callers.
pub(super) struct SharedResult<T> {
    /// The last result, and when it was complete.
    last: Mutex<Option<(Instant, T)>>,
}

impl<T> Default for SharedResult<T> {
    fn default() -> Self {
        SharedResult { last: Mutex::new(None) }
    }
}

impl<T: Clone> SharedResult<T> {
    /// Returns the next result to complete: that of another caller's run, or else of `work`.
    /// Failures are not shared.
    pub(super) async fn next(&self, work: impl Future<Output = Option<T>>) -> Option<T> {
        let asked = Instant::now();
        let mut last = self.last.lock().await;
        if last.as_ref().is_none_or(|(ended, _)| *ended < asked) {
            let result = work.await?;
            *last = Some((Instant::now(), result));
        }
        last.as_ref().map(|(_, result)| result.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_testkit::eventually_async;
    use futures_util::future::join_all;
    use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

    #[tokio::test]
    async fn callers_share_a_run_but_none_gets_a_result_from_before_it_asked() {
        let (shared, runs) = (SharedResult::default(), AtomicU32::new(0));
        let work = || async {
            tokio::task::yield_now().await;
            Some(runs.fetch_add(1, Relaxed))
        };
        assert_eq!(join_all((0..20).map(|_| shared.next(work()))).await, [Some(0); 20]);
        let over = Instant::now();
        eventually_async("the clock has advanced", async || Instant::now() > over).await;
        assert_eq!(shared.next(work()).await, Some(1));
    }
}
