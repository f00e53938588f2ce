//! A waiter's place in the queue that the leader of a lock's shard keeps in memory, as for blocking commands.
//!
//! A change of the lock's row wakes the first waiter only. Waiting logs nothing, so nothing of it remains in the shard.
//!
//! What is absent: safety. A turn is only a hint to read the row again.

use crate::engine::Engine;
use crate::error::{Error, unexpected};
use crate::options::deadline_after;
use bytes::Bytes;
use flotilla_router::Pending;
use flotilla_shard::{Answer, Operation, Standing, Wait, WaitStep, pages};
use futures_util::FutureExt;
use std::time::Duration;

/// The name of the queue, which no blocking command uses.
const QUEUE: Bytes = Bytes::from_static(b"\xfflock");

/// The timeout of a request. The leader answers before it, also without a turn.
const POLL_TIMEOUT: Duration = Duration::from_secs(1);

/// A place in the queue of one lock, from the first wait until the drop.
pub(super) struct QueuePlace<'a> {
    engine: &'a Engine,
    key: &'a [u8],
    waiter: u64,
    /// The leader's latest answer; `None` before the first request.
    standing: Option<Standing>,
}

impl<'a> QueuePlace<'a> {
    pub(super) fn new(engine: &'a Engine, key: &'a [u8]) -> QueuePlace<'a> {
        QueuePlace { engine, key, waiter: rand::random(), standing: None }
    }

    /// Reports that the lock is held, and waits until that may have changed, or for about a second.
    pub(super) async fn await_turn(&mut self) -> Result<(), Error> {
        let Standing { ticket, turn } = *self.standing.get_or_insert_default();
        let tried = turn.map_or(0, |turn| turn.number);
        match self.send(WaitStep::Stay { ticket, tried, waits: true }).await? {
            Answer::Standing(standing) => self.standing = Some(standing),
            other => unexpected(&other),
        }
        Ok(())
    }

    fn send(&self, step: WaitStep) -> Pending {
        let keys = vec![pages::alias(Bytes::copy_from_slice(self.key))];
        let wait = Wait { waiter: self.waiter, keys, queue: QUEUE, takes: 0, step };
        self.engine
            .router()
            .start_wait(Operation::Wait(Box::new(wait)), deadline_after(POLL_TIMEOUT))
    }
}

impl Drop for QueuePlace<'_> {
    fn drop(&mut self) {
        if self.standing.is_some() {
            self.engine.runtimes()[0].spawn(self.send(WaitStep::Leave).map(drop));
        }
    }
}
