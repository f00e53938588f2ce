//! The tasks of a router, which a real node runs on its lanes.

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;

use super::mailbox::Mailbox;
use crate::sim::clients::WakeQueue;

/// The waker id of a node's tasks is this plus the node's index. Clients have lower ids, and the
/// simulation's other futures higher ones.
pub const TASKS: usize = usize::MAX / 2;

/// The router's tasks in one incarnation of a node.
pub struct Tasks {
    running: FuturesUnordered<BoxFuture<'static, ()>>,
    mailbox: Mailbox,
}

impl Tasks {
    /// An executor for the tasks that are spawned into `mailbox`.
    pub fn new(mailbox: Mailbox) -> Tasks {
        Tasks { running: FuturesUnordered::new(), mailbox }
    }

    /// Polls the newly spawned tasks. With `is_woken`, also polls the tasks that were woken.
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
    /// Breaks the reference cycle from a task through its router to the mailbox. Dropping a task
    /// may spawn another.
    fn drop(&mut self) {
        self.running.clear();
        while !self.mailbox.take_tasks().is_empty() {}
    }
}
