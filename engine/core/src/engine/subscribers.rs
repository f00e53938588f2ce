//! Sends the status of an engine's first node to subscribers, after each change and at its end.
//!
//! The status is sent from a separate thread, which exists while there are subscribers. A
//! subscriber that keeps a status borrowed blocks only this thread.
//!
//! Invariant: the last status that a subscriber gets shows that the node has stopped or failed. Then the
//! channel closes.

use super::local_nodes::LocalNodes;
use crate::status::Status;
use parking_lot::Mutex;
use std::sync::Arc;
use std::thread::Thread;
use std::time::Duration;
use tokio::sync::watch;

/// Interval at which the status is checked.
const INTERVAL: Duration = Duration::from_millis(50);

#[derive(Default)]
pub(super) struct Subscribers {
    inner: Mutex<SubscriberList>,
}

#[derive(Default)]
struct SubscriberList {
    /// One channel per subscriber, so that slow readers do not block each other.
    senders: Vec<watch::Sender<Status>>,
    /// The notifying thread, which runs while there may be senders.
    thread: Option<Thread>,
}

impl Subscribers {
    /// Wakes the notifying thread, so that it checks for changes at once.
    pub(super) fn wake(&self) {
        if let Some(thread) = &self.inner.lock().thread {
            thread.unpark();
        }
    }

    /// Takes all senders that still have a receiver. `None`: there are none, and the thread ends.
    fn take(&self) -> Option<Vec<watch::Sender<Status>>> {
        let mut inner = self.inner.lock();
        inner.senders.retain(|sender| !sender.is_closed());
        if inner.senders.is_empty() {
            inner.thread = None;
            return None;
        }
        Some(std::mem::take(&mut inner.senders))
    }
}

impl LocalNodes {
    /// Subscribes to the status of the first node.
    pub(super) fn subscribe(self: &Arc<LocalNodes>) -> watch::Receiver<Status> {
        let mut subscribers = self.subscribers.inner.lock();
        let now = self.status();
        let is_over = now.state.is_over();
        let (sender, receiver) = watch::channel(now);
        if is_over {
            return receiver;
        }
        subscribers.senders.push(sender);
        if subscribers.thread.is_none() {
            let nodes = self.clone();
            let thread = std::thread::Builder::new().name("flotilla-status".to_owned());
            match thread.spawn(move || nodes.notify_subscribers()) {
                Ok(handle) => subscribers.thread = Some(handle.thread().clone()),
                Err(error) => {
                    tracing::error!(%error, "cannot start the thread for status subscribers: they get no updates yet");
                }
            }
        }
        receiver
    }

    fn notify_subscribers(&self) {
        while let Some(senders) = self.subscribers.take() {
            let now = self.status();
            for sender in &senders {
                sender.send_if_modified(|known| {
                    let is_news = !known.is_alike(&now);
                    if is_news {
                        known.clone_from(&now);
                    }
                    is_news
                });
            }
            if now.state.is_over() {
                // Dropping the senders closes their channels. The next iteration serves subscribers
                // that arrived meanwhile.
                continue;
            }
            self.subscribers.inner.lock().senders.extend(senders);
            std::thread::park_timeout(INTERVAL);
        }
    }
}
