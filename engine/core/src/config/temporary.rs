//! Engines for tests: in a directory of their own, small, and gone when they end.
//!
//! They differ from others in their sizes only, so that a test runs the code that the program runs.
//!
//! What is absent: the directory (`data::temporary`), and waiting for its removal (`engine::dropped`).

use super::builder::Builder;
use crate::blocking::BlockingEngine;
use crate::data::temporary::TemporaryDirectory;
use crate::engine::Engine;
use crate::error::Error;

/// Two journal files are allocated in advance. The journal lengthens them for an entry that does not fit.
const SEGMENT_BYTES: u64 = 2 << 20;

/// Early checkpoints keep the log short: each of its files takes a file descriptor.
const MEMTABLE_BYTES: u64 = 16 << 20;
const LOG_RETAIN_BYTES: u64 = 64 << 20;

/// Tests run on disks that are nearly full, and their data need no room for a repair.
const DISK_RESERVE_BYTES: u64 = 1 << 20;

impl Builder {
    /// Configures an engine like that of [`Engine::temporary`], with other options.
    ///
    /// It has other defaults for [`segment_bytes`](Builder::segment_bytes) (2 MiB, whatever the largest value),
    /// [`memtable_bytes`](Builder::memtable_bytes) (16 MiB), [`log_retain_bytes`](Builder::log_retain_bytes)
    /// (64 MiB) and [`disk_reserve_bytes`](Builder::disk_reserve_bytes) (1 MiB).
    ///
    /// # Examples
    ///
    /// ```
    /// # use flotilla_engine as flotilla;
    /// let db = flotilla::Builder::temporary().replicas(3).split_at(["m"]).start_blocking()?;
    /// db.put("key", "value")?;
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    pub fn temporary() -> Builder {
        Builder { is_temporary: true, ..Builder::new(&TemporaryDirectory::new_path()) }
            .segment_bytes(SEGMENT_BYTES)
            .memtable_bytes(MEMTABLE_BYTES)
            .log_retain_bytes(LOG_RETAIN_BYTES)
            .disk_reserve_bytes(DISK_RESERVE_BYTES)
    }
}

impl Engine {
    /// Starts an empty engine for a test, in a new directory below [`std::env::temp_dir`]. It takes about 5 MiB of
    /// disk at first, and has the usual limits for keys and values.
    ///
    /// [`Engine::shutdown`] removes the directory. So does dropping the last handle, which blocks until then, for
    /// at most three seconds.
    ///
    /// # Errors
    ///
    /// [`Error::Directory`] or [`Error::Storage`] if the directory cannot be created or written.
    ///
    /// # Examples
    ///
    /// ```
    /// # use flotilla_engine as flotilla;
    /// # tokio::runtime::Runtime::new().unwrap().block_on(async {
    /// let db = flotilla::Engine::temporary().await?;
    /// db.put("key", "value").await?;
    /// # Ok::<(), flotilla::Error>(())
    /// # }).unwrap();
    /// ```
    pub async fn temporary() -> Result<Engine, Error> {
        Builder::temporary().start().await
    }
}

impl BlockingEngine {
    /// As [`Engine::temporary`].
    ///
    /// ```
    /// # use flotilla_engine as flotilla;
    /// let db = flotilla::BlockingEngine::temporary()?;
    /// assert_eq!(db.get("key")?, None);
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    pub fn temporary() -> Result<BlockingEngine, Error> {
        Builder::temporary().start_blocking()
    }
}
