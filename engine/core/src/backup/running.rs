//! Backups of the running cluster, and restores into it.

use crate::background::wait;
use crate::backup::file::source::BackupPointSource;
use crate::backup::file::{
    BackupError, BackupFile, BackupInfo, BackupOptions, BackupStream, RestoreTarget, Source,
    create, restore_into,
};
use crate::backup::restore_steps::RestoreSteps;
use crate::node::Node;
use crate::{BlockingEngine, Engine};
use bytes::Bytes;
use flotilla_router::backup::restore::{Begun, Cancelled};
use flotilla_shard::{GroupId, Row};
use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Duration, Instant};

/// How long a partial backup waits for shards to answer a read. A shard that takes longer counts as
/// having no quorum.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(12);

/// Limits the attempts to take a backup point. The admin port closes connections after half a
/// minute without data, and the reason for a failure must arrive before that.
const BACKUP_POINT_TIMEOUT: Duration = Duration::from_secs(20);

impl Engine {
    /// Begins a backup of all keys as of one moment, which lies between this call and its return. Writes wait
    /// for some milliseconds. See [`backup`](crate::backup) for reading and restoring it.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # use flotilla_engine as flotilla;
    /// use std::io::Write;
    ///
    /// async fn back_up(db: &flotilla::Engine) -> Result<(), Box<dyn std::error::Error>> {
    ///     let mut file = std::fs::File::create("keys.backup")?;
    ///     let mut stream = db.backup().await?;
    ///     while let Some(bytes) = stream.next().await? {
    ///         file.write_all(&bytes)?;
    ///     }
    ///     Ok(file.sync_all()?)
    /// }
    /// ```
    ///
    /// # Errors
    ///
    /// [`BackupError::Moment`] if shards have no leader, keep changing leaders, or run on nodes of
    /// an older release.
    pub async fn backup(&self) -> Result<BackupStream, BackupError> {
        Ok(BackupStream::start(self.take_cut().await?)?)
    }

    /// Writes a backup of all keys as of one moment into the file `target`, or into the folder
    /// `target`. In a folder the backup is incremental if possible; see [`backup`](crate::backup).
    ///
    /// # Errors
    ///
    /// As [`Engine::backup`], and errors of writing the file.
    pub async fn backup_to(
        &self,
        target: impl AsRef<Path>,
        options: BackupOptions,
    ) -> Result<BackupFile, BackupError> {
        let (mut source, target) = (self.take_cut().await?, target.as_ref().to_owned());
        let (sender, receiver) = tokio::sync::oneshot::channel();
        std::thread::Builder::new().name("backup".to_owned()).spawn(move || {
            // The caller may have dropped the future; the file is completed anyway.
            let _ = sender.send(create(&mut source, &target, options, &mut |_| {}));
        })?;
        let ended = |_| BackupError::Unstored("its thread has ended".to_owned());
        receiver.await.map_err(ended)?
    }

    /// The engine's first node. A client without data cannot make backups, because they contain the
    /// cluster's users, which it does not receive.
    pub(crate) fn node_for_backups(&self) -> Result<&Node, BackupError> {
        self.node("backup").map_err(|error| BackupError::Refused(error.to_string()))
    }

    /// Takes a backup point: pins the rows of all shards as of one moment.
    pub(crate) async fn take_cut(&self) -> Result<BackupPointSource, BackupError> {
        self.take_cut_of(None, BACKUP_POINT_TIMEOUT).await
    }

    /// As [`Engine::take_cut`], without the shards that have no majority.
    pub(crate) async fn take_partial_cut(&self) -> Result<BackupPointSource, BackupError> {
        let node = self.node_for_backups()?;
        node.learn_shards().map_err(|error| BackupError::Node(error.to_string()))?;
        let answering = node.router().answering_shards(Instant::now() + ANSWER_TIMEOUT).await?;
        if answering.is_empty() {
            let text = "no shard has a majority: start more nodes, or read the data directory of one (--data-dir)";
            return Err(BackupError::Refused(text.to_owned()));
        }
        self.take_cut_of(Some(&answering), BACKUP_POINT_TIMEOUT).await
    }

    /// As [`Engine::take_cut`], but if `remaining` is set, the backup point omits all other shards.
    pub(crate) async fn take_cut_of(
        &self,
        remaining: Option<&BTreeSet<GroupId>>,
        timeout: Duration,
    ) -> Result<BackupPointSource, BackupError> {
        let node = self.node_for_backups()?;
        let deadline = Instant::now() + timeout;
        let (id, name) = (node.cluster_id(), node.cluster_name());
        Ok(BackupPointSource::begin(node.router(), id, name, remaining, deadline).await?)
    }

    /// Restores a backup into this cluster, with `prefix` before each key. No key with that prefix
    /// may exist, so without a prefix the cluster must be empty. `backup` is a file, or a folder
    /// whose newest backup is used.
    ///
    /// Keys keep their versions and expiry. Until all are restored, requests for them fail with
    /// [`Error::Restoring`]. If this process ends meanwhile, they keep failing until the call is
    /// repeated, or [`Engine::cancel_restore`] is called.
    ///
    /// A retry of a [session write](crate::Session) from before the backup is refused.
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
    /// [`BackupError`] if keys with the prefix exist, the backup is incomplete or damaged, or the
    /// cluster cannot store it. None of the backup's keys then remain; after
    /// [`BackupError::Closed`], requests for them are refused.
    pub async fn restore_backup(
        &self,
        backup: impl AsRef<Path>,
        prefix: impl AsRef<[u8]>,
    ) -> Result<BackupInfo, BackupError> {
        let mut target = LiveCluster { engine: self.clone() };
        let prefix = Bytes::copy_from_slice(prefix.as_ref());
        let backup = backup.as_ref().to_owned();
        let (sender, receiver) = tokio::sync::oneshot::channel();
        std::thread::Builder::new().name("restore".to_owned()).spawn(move || {
            // The caller may have dropped the future; the restore continues anyway.
            let _ = sender.send(restore_into(&mut target, &backup, &prefix, &mut |_| {}));
        })?;
        let ended = |_| BackupError::Unstored("its thread has ended".to_owned());
        receiver.await.map_err(ended)?
    }

    /// Cancels an interrupted restore, and deletes the keys that it has restored. If it was
    /// interrupted at its very end, when all keys were restored, they are kept.
    ///
    /// # Errors
    ///
    /// [`BackupError::Restore`] if a shard cannot be reached.
    pub async fn cancel_restore(&self) -> Result<Cancelled, BackupError> {
        RestoreSteps(self).cancel(None).await
    }
}

impl BlockingEngine {
    /// As [`Engine::backup_to`].
    pub fn backup_to(
        &self,
        target: impl AsRef<Path>,
        options: BackupOptions,
    ) -> Result<BackupFile, BackupError> {
        wait(self.engine().backup_to(target, options))
    }

    /// As [`Engine::restore_backup`].
    pub fn restore_backup(
        &self,
        backup: impl AsRef<Path>,
        prefix: impl AsRef<[u8]>,
    ) -> Result<BackupInfo, BackupError> {
        wait(self.engine().restore_backup(backup, prefix))
    }

    /// As [`Engine::cancel_restore`].
    pub fn cancel_restore(&self) -> Result<Cancelled, BackupError> {
        wait(self.engine().cancel_restore())
    }

    /// Takes a backup point: pins the rows of all shards as of one moment, for
    /// [`write_to`](crate::backup::write_to) and [`create`](crate::backup::create). The rows
    /// are released when the source is dropped.
    ///
    /// # Errors
    ///
    /// As [`Engine::backup`].
    pub fn take_cut(&self) -> Result<impl Source + use<>, BackupError> {
        wait(self.engine().take_cut())
    }
}

/// The engine's own cluster as a `RestoreTarget`.
struct LiveCluster {
    engine: Engine,
}

impl LiveCluster {
    fn steps(&self) -> RestoreSteps<'_> {
        RestoreSteps(&self.engine)
    }
}

impl RestoreTarget for LiveCluster {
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
