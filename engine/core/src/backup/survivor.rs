//! Makes a backup or a new cluster from the data directory of a lost cluster's surviving node.
//!
//! The directory may hold the last copy of the data, and the other nodes may come back, so it is
//! only read. A node without any ports is started on a copy, with each replica as the only voter of
//! its shard. A replica has all writes acknowledged up to its last contact with its peers, and
//! perhaps writes that were never acknowledged.
//!
//! What is absent: forced recovery of a cluster that still has running nodes.

use super::restore::{check_new, restore};
use super::working_copy::WorkingCopy;
use super::{BackupError, BackupInfo, RestoreOptions};
use crate::background::wait;
use crate::backup::file::source::{Source, SourceShard};
use crate::backup::file::write::{Progress, write_to};
use crate::config::node_options::Remaining;
use crate::data::directory::Directory;
use crate::data::lists;
use crate::data::owner::Owner;
use crate::splits::escape_range;
use crate::{BlockingEngine, Engine, Error};
use bytes::Bytes;
use flotilla_router::cluster::bootstrap::{BootstrapRecord, BootstrapState};
use flotilla_router::cluster::users::UserList;
use flotilla_shard::{GroupId, KeyRange};
use flotilla_storage::store::PinnedChunk;
use parking_lot::Mutex;
use std::io::{BufReader, BufWriter};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

/// Timeout for all shards to apply their logs.
const START_TIMEOUT: Duration = Duration::from_secs(300);

/// Added to each shard's version counter, because the lost nodes may have issued up to this many
/// more row versions. A reused version could make a client mistake a new row for the one it had
/// read.
const VERSIONS_SKIPPED: u64 = 1 << 32;

const PIPE_BYTES: usize = 1 << 20;

/// True if the data directory belongs to a cluster with more than one node.
///
/// # Errors
///
/// [`BackupError::Refused`] if it is no data directory, or cannot be read.
pub fn has_others(directory: &Path) -> Result<bool, BackupError> {
    record(directory)?;
    let owner = Owner::of(directory).map_err(refused)?;
    Ok(owner.is_some_and(|owner| owner.has_others))
}

/// The part of a cluster's data that one stopped node holds, opened for reading.
#[derive(Debug)]
pub struct Survivor {
    engine: BlockingEngine,
    remaining: Arc<Mutex<Remaining>>,
    has_others: bool,
    has_lost_blocks: bool,
    /// Dropped after the engine has ended.
    _copy: WorkingCopy,
}

impl Survivor {
    /// Opens the data directory of a stopped node. The directory is first copied next to `target`,
    /// which needs as much free space as the directory takes. Blocks.
    ///
    /// # Errors
    ///
    /// [`BackupError`] if a node is running on the directory, or it cannot be read.
    /// [`BackupError::Incomplete`] if shards are missing or damaged, unless `accepts_loss` is set:
    /// then the result has what remains of them.
    pub fn open(
        directory: &Path,
        target: &Path,
        accepts_loss: bool,
    ) -> Result<Survivor, BackupError> {
        let record = record(directory)?;
        Survivor::start(directory, &record, WorkingCopy::copy(directory, target)?, accepts_loss)
    }

    /// Like `open`, for a `target` where no unencrypted rows may be written, such as that of an
    /// encrypted backup. The copy is the folder `backup.copy` in the data directory. If the process
    /// is killed, the next call or the node deletes the copy.
    ///
    /// # Errors
    ///
    /// As [`Survivor::open`].
    pub fn open_within(
        directory: &Path,
        target: &Path,
        accepts_loss: bool,
    ) -> Result<Survivor, BackupError> {
        let record = record(directory)?;
        Survivor::start(
            directory,
            &record,
            WorkingCopy::copy_within(directory, target)?,
            accepts_loss,
        )
    }

    fn start(
        directory: &Path,
        record: &BootstrapRecord,
        copy: WorkingCopy,
        accepts_loss: bool,
    ) -> Result<Survivor, BackupError> {
        let lacks_users = accepts_loss && lists::former_users(copy.path()).serial() == 0;
        if lacks_users {
            // A lost user list must not admit every client, so disable `default`. The meta group's
            // list, if there is one, replaces this list.
            let users = [("default".into(), "off ~* &* +@all".into())].into();
            lists::save_users(copy.path(), &UserList { version: 1, users })?;
        }
        let remaining = Arc::new(Mutex::new(Remaining::default()));
        let mut builder = Engine::builder(copy.path()).cluster_name(record.cluster_name.clone());
        builder = builder.accept_data_loss(accepts_loss).accept_old_copies(accepts_loss);
        builder = builder.disk_reserve_bytes(0);
        builder.options.alone = Some(remaining.clone());
        let engine = builder.start_blocking().map_err(|error| match error {
            Error::DataLost { losses } => incomplete(&losses).at(directory),
            error => refused(error).at(directory),
        })?;
        let has_others = has_others(copy.path())?;
        let mut survivor =
            Survivor { engine, remaining, has_others, has_lost_blocks: false, _copy: copy };
        survivor.engine.engine().router().learn(record.descriptors());
        if lacks_users {
            let text = "the list of users: `default` is off, and others may be missing. Use `flotilla acl`";
            survivor.remaining.lock().damage.push(text.to_owned());
        }
        let failed = |error| refused(error).at(directory);
        survivor.give_up_bad_blocks(|_| accepts_loss).map_err(failed)?;
        let (missing, has_any) = survivor.settle()?;
        // A shard that has adopted tables meanwhile has their bad blocks.
        let store = survivor.engine.engine().first_node().and_then(|node| node.store());
        let has_adopted = move |shard| store.as_ref().is_some_and(|it| it.generation(shard) > 0);
        survivor
            .give_up_bad_blocks(move |shard| accepts_loss && has_adopted(shard))
            .map_err(failed)?;
        if !has_any {
            let text = "it has no usable copy of any shard";
            return Err(BackupError::Refused(text.to_owned()).at(directory));
        }
        if !missing.is_empty() && !accepts_loss {
            let words = |range| format!("no copy of the keys from {}", escape_range(range));
            let missing: Vec<String> = missing.iter().map(words).collect();
            return Err(incomplete(&missing).at(directory));
        }
        Ok(survivor)
    }

    /// True if rows of bad blocks are lost. A backup cannot say so, since its shards are all present.
    #[doc(hidden)]
    pub fn has_lost_blocks(&self) -> bool {
        self.has_lost_blocks
    }

    fn give_up_bad_blocks(&mut self, is_wanted: impl Fn(GroupId) -> bool) -> Result<(), Error> {
        let shards = self.remaining.lock().shards.clone();
        for shard in shards.into_iter().filter(|shard| is_wanted(*shard)) {
            let loss = self.engine.engine().give_up_bad_blocks(shard)?;
            self.has_lost_blocks |= loss.is_some();
            self.remaining.lock().damage.extend(loss.map(|loss| loss.to_string()));
        }
        Ok(())
    }

    /// Resolves the handovers and restores that were in progress when the node stopped. Returns the
    /// key ranges of which the node has no copy, and whether it has a copy of any range.
    fn settle(&self) -> Result<(Vec<KeyRange>, bool), BackupError> {
        let (router, remaining) =
            (self.engine.engine().router(), self.remaining.lock().shards.clone());
        // The shards' logs may contain handovers, which change their key ranges.
        let deadline = std::time::Instant::now() + START_TIMEOUT;
        wait(router.mend_ranges_alone(&remaining, deadline))
            .map_err(|error| refused(Error::from(error)))?;
        let (unowned, map) = (router.unowned_keys(), router.map());
        let (mut missing, mut present) = (Vec::new(), Vec::new());
        for piece in map.pieces() {
            let has =
                remaining.contains(&piece.descriptor.group) && !unowned.contains(&piece.range);
            (if has { &mut present } else { &mut missing }).push(piece.range.clone());
        }
        // A shard that is closed for a restore cannot be backed up.
        wait(router.end_restore_alone(&present, deadline))?;
        Ok((missing, !present.is_empty()))
    }

    /// The time, by the cluster's clock, of the newest write that this node has. Later writes that
    /// other nodes acknowledged without it are missing. `None` if the cluster has no other nodes,
    /// or there are no writes.
    pub fn newest_write(&self) -> Option<SystemTime> {
        let newest_ms = self.remaining.lock().newest_write_ms;
        (self.has_others && newest_ms > 0).then(|| crate::entry::time_of(newest_ms))
    }

    /// Describes the damage accepted with `accepts_loss`. Damaged shards lack the rows of their bad
    /// blocks, or have those of their last checkpoint, or none.
    pub fn damage(&self) -> Vec<String> {
        let replayed = self.engine.replay_losses().into_iter().map(|loss| loss.to_string());
        self.remaining.lock().damage.iter().cloned().chain(replayed).collect()
    }

    /// Takes a backup point of the node's rows, as a source for [`write_to`] and
    /// [`create`](super::create).
    ///
    /// # Errors
    ///
    /// [`BackupError::Moment`] if a shard cannot apply its log.
    pub fn take_cut(&self) -> Result<impl Source + use<>, BackupError> {
        let shards = self.remaining.lock().shards.clone();
        let engine = self.engine.engine();
        let source = wait(engine.take_cut_of(Some(&shards), START_TIMEOUT))?;
        let shards = source.shards().iter().cloned();
        let later = |shard: SourceShard| SourceShard {
            version: shard.version.saturating_add(VERSIONS_SKIPPED),
            ..shard
        };
        Ok(RaisedVersionsSource { shards: shards.map(later).collect(), source })
    }
}

impl Drop for Survivor {
    fn drop(&mut self) {
        // Shutdown errors do not matter: the working copy is deleted anyway.
        let _ = self.engine.shutdown();
    }
}

/// A backup source with raised version counters, so that writes after a restore reuse no row
/// version.
struct RaisedVersionsSource<S> {
    source: S,
    shards: Vec<SourceShard>,
}

impl<S: Source> Source for RaisedVersionsSource<S> {
    fn cluster_name(&self) -> &str {
        self.source.cluster_name()
    }

    fn cluster_id(&self) -> u64 {
        self.source.cluster_id()
    }

    fn created(&self) -> SystemTime {
        self.source.created()
    }

    fn shards(&self) -> &[SourceShard] {
        &self.shards
    }

    fn missing(&self) -> &[KeyRange] {
        self.source.missing()
    }

    fn users(&self) -> Option<Bytes> {
        self.source.users()
    }

    fn record(&mut self, at: usize) -> Result<Bytes, BackupError> {
        self.source.record(at)
    }

    fn chunk(
        &mut self,
        at: usize,
        after: Option<Bytes>,
        since: u64,
    ) -> Result<PinnedChunk, BackupError> {
        self.source.chunk(at, after, since)
    }
}

/// The result of `recover`: what the new cluster holds of the old cluster's data.
#[derive(Debug)]
#[non_exhaustive]
pub struct Recovered {
    /// Summary of the recovered keys.
    pub info: BackupInfo,
    /// As [`Survivor::newest_write`].
    pub newest_write: Option<SystemTime>,
    /// As [`Survivor::damage`].
    pub damage: Vec<String>,
}

/// Creates the data directory `new` from `directory`, whose cluster has lost its other nodes. The
/// result is a new single-node cluster, which other nodes can join. `directory` is unchanged.
/// Blocks.
///
/// # Errors
///
/// As [`Survivor::open`]. Then there is no new directory.
pub fn recover(
    directory: &Path,
    new: &Path,
    accepts_loss: bool,
    options: &RestoreOptions,
    on_progress: &mut dyn FnMut(&Progress),
) -> Result<Recovered, BackupError> {
    check_new(new)?;
    let survivor = Survivor::open(directory, new, accepts_loss)?;
    let mut source = survivor.take_cut()?;
    let (newest_write, damage) = (survivor.newest_write(), survivor.damage());
    let (reader, writer) = std::io::pipe()?;
    let writing = std::thread::Builder::new().name("recover".to_owned()).spawn(move || {
        let mut out = BufWriter::with_capacity(PIPE_BYTES, writer);
        write_to(&mut source, &mut out, &mut |_| {})?;
        out.into_inner().map_err(std::io::IntoInnerError::into_error)?;
        Ok(())
    })?;
    let reader = BufReader::with_capacity(PIPE_BYTES, reader);
    let restored = restore(reader, new, options, on_progress);
    let written = writing.join().unwrap_or_else(|_| {
        Err(BackupError::Refused("its rows cannot be read: the thread panicked".to_owned()))
    });
    match (restored, written) {
        (Ok(info), _) => Ok(Recovered { info, newest_write, damage }),
        // If the writer failed, the reader only sees a truncated backup: report the writer's error.
        (Err(BackupError::Cut), Err(error)) => Err(error.at(directory)),
        (Err(error), _) => Err(error),
    }
}

fn record(directory: &Path) -> Result<BootstrapRecord, BackupError> {
    match Directory::identity(directory).map_err(refused)? {
        Some((_, BootstrapState::Committed(record))) => Ok(record),
        _ => {
            let text = "it is not the data directory of a node".to_owned();
            Err(BackupError::Refused(text).at(directory))
        }
    }
}

fn incomplete(problems: &[String]) -> BackupError {
    BackupError::Incomplete(problems.join("; "))
}

fn refused(error: Error) -> BackupError {
    BackupError::Refused(error.to_string())
}
