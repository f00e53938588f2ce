//! Detects a server that no longer replies while requests are in flight.

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::time::{Instant, Sleep, sleep_until};

/// A connection without any input for this long is closed. A working server replies to every
/// request sooner, if only with an error.
const REPLY_TIMEOUT: Duration = Duration::from_secs(15);

/// Measures the time since the latest input. The timer itself is reset only when it fires, so that
/// [`ReplyTimer::restart`] costs one reading of the clock.
pub(super) struct ReplyTimer {
    last_input: Instant,
    timer: Pin<Box<Sleep>>,
}

impl ReplyTimer {
    /// Starts now. Needs a runtime with timers.
    pub(super) fn new() -> ReplyTimer {
        let last_input = Instant::now();
        ReplyTimer { last_input, timer: Box::pin(sleep_until(last_input + REPLY_TIMEOUT)) }
    }

    /// Restarts the timeout. Call it when input arrives, and for the first request after an idle
    /// period.
    pub(super) fn restart(&mut self) {
        self.last_input = Instant::now();
    }

    /// Ready if [`REPLY_TIMEOUT`] has passed since the latest restart; restarts then.
    pub(super) fn poll_expired(&mut self, context: &mut Context<'_>) -> Poll<()> {
        while self.timer.as_mut().poll(context).is_ready() {
            let now = Instant::now();
            let expired = now >= self.last_input + REPLY_TIMEOUT;
            if expired {
                self.last_input = now;
            }
            self.timer.as_mut().reset(self.last_input + REPLY_TIMEOUT);
            if expired {
                return Poll::Ready(());
            }
        }
        Poll::Pending
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::poll_fn;

    #[tokio::test(start_paused = true)]
    async fn the_timeout_counts_from_the_latest_restart() {
        let mut timer = ReplyTimer::new();
        let begin = Instant::now();
        tokio::time::advance(Duration::from_secs(10)).await;
        timer.restart();
        poll_fn(|context| timer.poll_expired(context)).await;
        let waited = begin.elapsed();
        assert!(
            waited >= Duration::from_secs(25) && waited < Duration::from_secs(26),
            "{waited:?}"
        );
    }
}
