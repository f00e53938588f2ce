//! Restoring a backup into the cluster while it runs.

use super::Engine;
use crate::background::wait;
use crate::backup_file::{BackupError, BackupInfo, RestoreTarget, restore_into};
use crate::restore_steps::RestoreSteps;
use bytes::Bytes;
use flotilla_router::restore::{Begun, Cancelled};
use flotilla_shard::Row;
use std::path::Path;

impl Engine {
    /// Restores a backup into this cluster, with `prefix` before each key. There must be no such keys, so that
    /// without a prefix the cluster must be empty. `backup` is a file, or a folder, of which the newest one is
    /// taken.
    ///
    /// Keys keep their versions and expiry. Until all of them are there, requests for them fail with
    /// [`Error::Restoring`]. If this program ends meanwhile, that lasts until the call is repeated, or
    /// [`Engine::cancel_restore`].
    ///
    /// A [named write](crate::Session) from before the backup is refused when it is repeated.
    ///
    /// [`Error::Restoring`]: crate::Error::Restoring
    ///
    /// # Examples
    ///
    /// ```
    /// # use flotilla_engine as flotilla;
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let directory = tempfile::tempdir()?;
    /// # let file = directory.path().join("keys.backup");
    /// # let db = flotilla::Engine::open(directory.path().join("data")).await?;
    /// db.put("name", "Ada").await?;
    /// db.backup_to(&file, flotilla::backup::BackupOptions::default()).await?;
    /// db.restore_backup(&file, "yesterday/").await?;
    /// assert_eq!(db.get("yesterday/name").await?.as_deref(), Some(&b"Ada"[..]));
    /// # Ok(db.shutdown().await?)
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// [`BackupError`] if there are such keys, the backup is not whole, or the cluster cannot store it. Then none
    /// of it is there; after [`BackupError::Closed`] requests for its keys are refused.
    pub async fn restore_backup(
        &self,
        backup: impl AsRef<Path>,
        prefix: impl AsRef<[u8]>,
    ) -> Result<BackupInfo, BackupError> {
        let mut target = Running { engine: self.clone() };
        let prefix = Bytes::copy_from_slice(prefix.as_ref());
        let backup = backup.as_ref().to_owned();
        let (sender, receiver) = tokio::sync::oneshot::channel();
        std::thread::Builder::new().name("restore".to_owned()).spawn(move || {
            // The caller may have gone; the restore goes on.
            let _ = sender.send(restore_into(&mut target, &backup, &prefix, &mut |_| {}));
        })?;
        let ended = |_| BackupError::Unstored("its thread has ended".to_owned());
        receiver.await.map_err(ended)?
    }

    /// Ends a restore that was interrupted, and deletes the keys that it has restored. If it was interrupted at its
    /// very end, all keys are there, and stay.
    ///
    /// # Errors
    ///
    /// [`BackupError::Restore`] if a shard cannot be reached.
    pub async fn cancel_restore(&self) -> Result<Cancelled, BackupError> {
        RestoreSteps(self).cancel(None).await
    }
}

/// This cluster.
struct Running {
    engine: Engine,
}

impl Running {
    fn steps(&self) -> RestoreSteps<'_> {
        RestoreSteps(&self.engine)
    }
}

impl RestoreTarget for Running {
    fn begin(&mut self, backup: u64, prefix: &Bytes) -> Result<Begun, BackupError> {
        wait(self.steps().begin(backup, prefix))
    }

    fn add(&mut self, restore: u64, rows: Vec<(Bytes, Row)>) -> Result<(), BackupError> {
        wait(self.steps().add(restore, rows))
    }

    fn finish(
        &mut self,
        restore: u64,
        prefix: &Bytes,
        keys: u64,
        sessions_ms: u64,
    ) -> Result<(), BackupError> {
        wait(self.steps().finish(restore, prefix, keys, sessions_ms))
    }

    fn cancel(&mut self, only: Option<u64>) -> Result<Cancelled, BackupError> {
        wait(self.steps().cancel(only))
    }
}
