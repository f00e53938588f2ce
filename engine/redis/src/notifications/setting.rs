//! `notify-keyspace-events`: a row of the cluster's meta group, of which each node has a copy.
//!
//! A node reads the row when it starts. It broadcasts its copy after a change, and then
//! periodically, for nodes that were unreachable. Nothing is sent if the setting was never changed.

use super::classes::Classes;
use bytes::Bytes;
use flotilla_router::{RouteError, Router};
use flotilla_shard::{Answer, Condition, Expiry, Operation, Write, WriteOutcome};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::{Notify, watch};
use tokio::time::sleep;

const ROW: Bytes = Bytes::from_static(b"config/notify-keyspace-events");

/// The timeout for reading the row, and the shortest and longest backoff after a failure.
const READ_TIMEOUT: Duration = Duration::from_secs(5);
const READ_PAUSES: [Duration; 2] = [Duration::from_millis(50), Duration::from_secs(2)];

/// The value of `notify-keyspace-events`, with the version of its row in the meta group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Versioned {
    /// The version of the row in the meta group; 0 if there is no row.
    pub version: u64,
    pub classes: Classes,
}

/// A node's copy of `notify-keyspace-events`.
#[derive(Debug, Default)]
pub struct Setting {
    copy: watch::Sender<Versioned>,
    /// The classes of `copy` again, in an atomic that every request can read cheaply.
    classes: AtomicU32,
    /// Notified when the copy is in doubt and the row must be read again, as after another node has
    /// announced a lower version.
    disputed: Notify,
}

impl Setting {
    pub fn classes(&self) -> Classes {
        Classes(self.classes.load(Ordering::Relaxed))
    }

    pub fn get(&self) -> Versioned {
        *self.copy.borrow()
    }

    /// Reports changes from now on.
    pub fn subscribe(&self) -> watch::Receiver<Versioned> {
        self.copy.subscribe()
    }

    /// Adopts another node's copy if it is newer.
    pub fn receive(&self, other: Versioned) {
        let mut is_disputed = false;
        self.replace_if(other, |own| {
            is_disputed = *own != other && own.version >= other.version;
            own.version < other.version
        });
        // Usually the other node is behind. But versions can go back after a forced recovery of the
        // meta group, so read the row again.
        if is_disputed {
            self.disputed.notify_one();
        }
    }

    fn replace_if(&self, new: Versioned, is_wanted: impl FnOnce(&Versioned) -> bool) {
        self.copy.send_if_modified(|own| {
            let replaces = is_wanted(own) && *own != new;
            if replaces {
                *own = new;
                self.classes.store(new.classes.0, Ordering::Relaxed);
            }
            replaces
        });
    }

    /// Reads the row now, and whenever the copy is in doubt.
    pub async fn follow(&self, router: &Router) {
        let mut pause = READ_PAUSES[0];
        loop {
            let before = self.get();
            let read = Operation::Get { key: ROW };
            let Ok(Answer::Value(row)) =
                router.start_meta(read, Instant::now() + READ_TIMEOUT).await
            else {
                sleep(pause).await;
                pause = READ_PAUSES[1].min(2 * pause);
                continue;
            };
            let stored = row.map_or_else(Versioned::default, |row| {
                let bits = row.value.first_chunk().copied().map_or(0, u32::from_le_bytes);
                Versioned { version: row.version, classes: Classes(bits) }
            });
            self.replace_if(stored, |own| *own == before || own.version < stored.version);
            self.disputed.notified().await;
        }
    }

    /// Changes the row and this copy.
    ///
    /// # Errors
    ///
    /// [`RouteError`] if the meta group cannot be reached.
    pub async fn store(
        &self,
        router: &Router,
        classes: Classes,
        deadline: Instant,
    ) -> Result<Versioned, RouteError> {
        let write = Write::Put {
            key: ROW,
            value: Bytes::copy_from_slice(&classes.0.to_le_bytes()),
            condition: Condition::Always,
            return_previous: false,
            expiry: Expiry::Never,
        };
        let answer = router.start_meta(Operation::Write(write), deadline).await;
        let Ok(Answer::Written(WriteOutcome::Put { version, .. })) = answer else {
            // The write may have taken effect anyway, so read the row again.
            self.disputed.notify_one();
            return Err(answer.err().unwrap_or(RouteError::Timeout { maybe_committed: true }));
        };
        let stored = Versioned { version, classes };
        self.receive(stored);
        Ok(stored)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    #[test]
    fn an_older_copy_is_not_taken_but_has_the_row_read() {
        let setting = Setting::default();
        let copy = |version, bits| Versioned { version, classes: Classes(bits) };
        setting.receive(copy(7, 1));
        setting.receive(copy(7, 1));
        assert!(setting.disputed.notified().now_or_never().is_none());
        setting.receive(copy(5, 2));
        assert_eq!(setting.classes(), Classes(1));
        assert!(setting.disputed.notified().now_or_never().is_some());
    }
}
