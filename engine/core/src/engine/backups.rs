//! Backups of the running cluster, and restores into it.

use super::Engine;
use crate::background::wait;
use crate::backup_file::source::BackupPointSource;
use crate::backup_file::{
    BackupError, BackupFile, BackupInfo, BackupOptions, BackupStream, RestoreTarget, create,
    restore_into,
};
use crate::node::Node;
use crate::restore_steps::RestoreSteps;
use bytes::Bytes;
use flotilla_router::backup::restore::{Begun, Cancelled};
use flotilla_shard::{GroupId, Row};
use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Duration, Instant};

/// How long a backup looks for a moment at which all shards hold still. The admin port closes connections
/// after half a minute without data: the reason of a failure must arrive before.
/// A shard that takes longer for a read has no majority.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(12);

const MOMENT_TIMEOUT: Duration = Duration::from_secs(20);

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
    /// [`BackupError::Moment`] if shards have no leader, change it again and again, or run on nodes of an older
    /// release.
    pub async fn backup(&self) -> Result<BackupStream, BackupError> {
        Ok(BackupStream::start(self.take_cut().await?)?)
    }

    /// Writes a backup of all keys as of one moment into the file `target`, or into the folder `target`. In a
    /// folder, it has only what changed since the last one, where that is possible; see
    /// [`backup`](crate::backup).
    ///
    /// # Errors
    ///
    /// As [`Engine::backup`], and those of the file.
    pub async fn backup_to(
        &self,
        target: impl AsRef<Path>,
        options: BackupOptions,
    ) -> Result<BackupFile, BackupError> {
        let (mut source, target) = (self.take_cut().await?, target.as_ref().to_owned());
        let (sender, receiver) = tokio::sync::oneshot::channel();
        std::thread::Builder::new().name("backup".to_owned()).spawn(move || {
            // The caller may have gone; then the file is complete all the same.
            let _ = sender.send(create(&mut source, &target, options, &mut |_| {}));
        })?;
        let ended = |_| BackupError::Unstored("its thread has ended".to_owned());
        receiver.await.map_err(ended)?
    }

    /// The first node. Backups contain the users of the cluster, which a client does not get.
    pub(crate) fn node_for_backups(&self) -> Result<&Node, BackupError> {
        self.node("backup").map_err(|error| BackupError::Refused(error.to_string()))
    }

    /// Keeps the rows of all shards as of one moment.
    pub(crate) async fn take_cut(&self) -> Result<BackupPointSource, BackupError> {
        self.take_cut_of(None, MOMENT_TIMEOUT).await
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
        self.take_cut_of(Some(&answering), MOMENT_TIMEOUT).await
    }

    /// As [`Engine::take_cut`], without the shards that are not among the `remaining` ones.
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
        let mut target = LiveCluster { engine: self.clone() };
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
