//! Watches with blocking calls.

use super::BlockingEngine;
use crate::background::{wait, wait_until};
use crate::error::Error;
use crate::keys::Keys;
use crate::options::deadline_after;
use crate::watch::{Change, Watch, WatchPosition};
use std::time::Duration;

/// A [`Watch`] as an iterator, which blocks until the next change.
///
/// ```
/// # use flotilla_engine as flotilla;
/// let db = flotilla::BlockingEngine::temporary()?;
/// let mut watch = db.watch_prefix("queue/")?;
/// assert_eq!(watch.next_within(std::time::Duration::from_millis(10))?, None);
/// db.put("queue/1", "mail")?;
/// assert!(matches!(watch.next(), Some(Ok(flotilla::Change::Put(row))) if row.key == "queue/1"));
/// # db.shutdown()?;
/// # Ok::<(), flotilla::Error>(())
/// ```
#[must_use = "a watch returns nothing until it is iterated"]
#[derive(Debug)]
pub struct BlockingWatch {
    pub(super) watch: Watch,
}

impl BlockingEngine {
    /// As [`Engine::watch`](crate::Engine::watch).
    pub fn watch<K>(&self, range: impl Keys<K>) -> Result<BlockingWatch, Error> {
        Ok(BlockingWatch { watch: wait(self.engine.watch(range))? })
    }

    /// As [`Engine::watch_prefix`](crate::Engine::watch_prefix).
    pub fn watch_prefix(&self, prefix: impl AsRef<[u8]>) -> Result<BlockingWatch, Error> {
        Ok(BlockingWatch { watch: wait(self.engine.watch_prefix(prefix))? })
    }

    /// As [`Engine::watch_from`](crate::Engine::watch_from).
    pub fn watch_from(&self, position: &WatchPosition) -> Result<BlockingWatch, Error> {
        Ok(BlockingWatch { watch: wait(self.engine.watch_from(position))? })
    }
}

impl BlockingWatch {
    /// The next change; `None` if there is none within `time`.
    ///
    /// # Errors
    ///
    /// As [`Watch::next`]. Once the watch has ended, every call returns the same error.
    pub fn next_within(&mut self, time: Duration) -> Result<Option<Change>, Error> {
        match self.watch.end() {
            Some(end) => Err(end.clone()),
            None => wait_until(self.watch.next(), Some(deadline_after(time))).flatten().transpose(),
        }
    }

    /// As [`Watch::position`].
    pub fn position(&self) -> WatchPosition {
        self.watch.position()
    }
}

impl Iterator for BlockingWatch {
    type Item = Result<Change, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        wait(self.watch.next())
    }
}
