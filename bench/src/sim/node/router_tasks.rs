//! The tasks of a router, which a real node runs on its lanes.

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;

use super::mailbox::Mailbox;
use crate::sim::clients::WakeQueue;

/// The tasks of the node at this index are woken with the sum. Clients have lower numbers, errands higher ones.
pub const TASKS: usize = usize::MAX / 2;

/// The tasks of one life.
pub struct Tasks {
    running: FuturesUnordered<BoxFuture<'static, ()>>,
    mailbox: Mailbox,
}

impl Tasks {
    /// Those that are spawned into `mailbox`.
    pub fn new(mailbox: Mailbox) -> Tasks {
        Tasks { running: FuturesUnordered::new(), mailbox }
    }

    /// Starts the new ones. With `is_woken`, the others go on too.
    pub fn run(&mut self, woken: &WakeQueue, at: usize, mut is_woken: bool) {
        loop {
            let spawned = self.mailbox.take_tasks();
            if spawned.is_empty() && !std::mem::take(&mut is_woken) {
                return;
            }
            self.running.extend(spawned);
            let mut all = std::pin::pin!(self.running.by_ref().for_each(|()| async {}));
            woken.poll(TASKS + at, all.as_mut());
        }
    }
}

impl Drop for Tasks {
    /// A task keeps its router, and that the mailbox. One that is dropped may spawn another.
    fn drop(&mut self) {
        self.running.clear();
        while !self.mailbox.take_tasks().is_empty() {}
    }
}
