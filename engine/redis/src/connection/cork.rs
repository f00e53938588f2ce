//! Corking: requests that arrived together are answered together.
//!
//! The requests of a pipeline go to several shards, which finish at different times. If each part were written at once,
//! a client that refills its pipeline would send ever smaller batches, and each of them costs system calls, frames, log
//! entries and fsyncs of its own. So finished replies wait for the rest of their batch.
//!
//! Invariants:
//!
//! * A reply waits only for requests of its own connection that arrived at about the same time. A client that does not
//!   pipeline never waits.
//! * A reply waits [`WAIT_MAX`] at most, and less if it was quick, so a shard that is stuck holds no earlier reply back.

use std::pin::Pin;
use std::task::Context;
use std::time::{Duration, Instant};
use tokio::time::{Sleep, sleep_until};

/// The requests of a batch begin within this time, and within a quarter of the time that the first one takes. One write of a
/// client may need several reads.
const BATCH_SPREAD_MAX: Duration = Duration::from_millis(5);

/// A reply waits at most this many times as long as it has taken. A forwarded write takes about twice as long as a local one.
const WAIT_FACTOR: u32 = 3;

/// The bounds of that limit. Timers have no finer resolution than the lower one.
const WAIT_MIN: Duration = Duration::from_millis(1);
const WAIT_MAX: Duration = Duration::from_millis(50);

/// The replies of a connection since its last write.
#[derive(Debug, Default)]
pub struct Cork {
    /// Set by the first of these replies.
    batch: Option<Batch>,
    timer: Option<Pin<Box<Sleep>>>,
}

#[derive(Clone, Copy, Debug)]
struct Batch {
    /// Requests that began until this time belong to the batch.
    began_until: Instant,
    write_at: Instant,
}

impl Cork {
    /// Records the reply to a request that `began` and then `took` so long.
    pub fn note_reply(&mut self, began: Instant, took: Duration) {
        self.batch.get_or_insert_with(|| Batch {
            began_until: began + (took / 4).min(BATCH_SPREAD_MAX),
            write_at: began + took + (took * WAIT_FACTOR).clamp(WAIT_MIN, WAIT_MAX),
        });
    }

    /// True while the replies wait for the next request, which began at `next`. The task is then woken when the wait is
    /// over. Otherwise the caller must write the replies.
    pub fn poll_holds(&mut self, context: &mut Context<'_>, next: Option<Instant>) -> bool {
        if let Some(Batch { began_until, write_at }) = self.batch
            && next.is_some_and(|began| began <= began_until)
        {
            let timer = self.timer.get_or_insert_with(|| Box::pin(sleep_until(write_at.into())));
            if timer.as_mut().poll(context).is_pending() {
                return true;
            }
        }
        *self = Cork::default();
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::poll_fn;
    use std::task::{Poll, Waker};

    const TOOK: Duration = Duration::from_millis(40);

    #[tokio::test]
    async fn replies_wait_only_for_requests_that_began_with_the_first() {
        // In the future, so that no timer ends the wait.
        let began = Instant::now() + Duration::from_secs(3600);
        let (mut cork, context) = (Cork::default(), &mut Context::from_waker(Waker::noop()));
        for end in [None, Some(began + 2 * BATCH_SPREAD_MAX)] {
            assert!(!cork.poll_holds(context, Some(began)), "there is no reply yet");
            cork.note_reply(began, TOOK);
            assert!(cork.poll_holds(context, Some(began + BATCH_SPREAD_MAX)));
            cork.note_reply(began + BATCH_SPREAD_MAX, TOOK);
            assert!(!cork.poll_holds(context, end));
        }
    }

    #[tokio::test]
    async fn the_wait_for_a_stuck_request_ends() {
        let (mut cork, began) = (Cork::default(), Instant::now());
        cork.note_reply(began, TOOK);
        let ended = poll_fn(|context| match cork.poll_holds(context, Some(began)) {
            true => Poll::Pending,
            false => Poll::Ready(()),
        });
        tokio::select! {
            biased;
            // A deadline that is checked first: a timeout would poll the cork once more.
            () = sleep_until((began + 1500 * TOOK).into()) => panic!("the task was not woken"),
            () = ended => assert!(began.elapsed() >= TOOK + WAIT_MAX),
        }
    }
}
