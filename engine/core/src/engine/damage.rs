//! Giving up data that cannot be read, and that no other replica has.
//!
//! Invariant: no more is given up than the caller has seen. A disk that fails all reads for a moment costs nothing.

use std::fmt;
use std::time::{Duration, Instant};

use bytes::Bytes;
use flotilla_shard::loss::{DiscardOrder, Loss, escaped, log_keys};
use flotilla_shard::{GroupId, KeyRange, Lanes, pages};
use flotilla_storage::store::{OlderRows, Store, StoreError, View};
use tokio::sync::oneshot;

use super::Engine;
use crate::background::{Drivers, on_own_thread, wait, wait_until};
use crate::error::Error;
use crate::splits::{escape_key, escape_range};

/// How long a shard may refuse writes while it waits for its transactions to end.
const DRAIN_MAX: Duration = Duration::from_secs(30);

/// What a shard loses with its bad blocks: see [`Engine::assess_damage`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct DataLoss {
    /// The shard.
    pub shard: GroupId,
    /// The names of the table files with bad blocks.
    pub files: Vec<String>,
    /// The key ranges of the blocks, in order. Keys that existed only in a block cannot be named. Those with a sound value stay.
    pub ranges: Vec<KeyRange>,
    /// The most rows that the blocks have.
    pub unreadable_rows: u64,
    /// The most older rows that are deleted with them, because nobody can know which of them a block had replaced.
    pub older_rows: u64,
    /// The keys that are deleted, because only an outdated value or a part of their collection is left.
    pub deleted: Vec<Bytes>,
    /// The ranges in which older rows were kept instead.
    outdated: Vec<KeyRange>,
}

/// The keys that a shard has given up to apply its log: see [`Engine::replay_losses`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReplayLoss {
    /// The shard.
    pub shard: GroupId,
    /// The keys that are deleted, because their values depend on an unreadable row.
    pub deleted: Vec<Bytes>,
    /// The keys that may lack an acknowledged write, or have one that had failed.
    pub doubtful: Vec<Bytes>,
}

impl DataLoss {
    /// The summary of `loss`.
    #[doc(hidden)]
    pub fn of(shard: GroupId, loss: &Loss) -> DataLoss {
        let mut files = Vec::from_iter(loss.blocks.iter().map(|block| block.file.name()));
        files.dedup();
        let kept = loss.blocks.iter().filter(|block| block.older == Some(OlderRows::Kept));
        DataLoss {
            shard,
            files,
            ranges: KeyRange::joined(&Vec::from_iter(loss.blocks.iter().map(|it| it.keys.clone()))),
            unreadable_rows: loss.blocks.iter().map(|block| block.rows).sum(),
            older_rows: loss.older_rows,
            deleted: loss.deleted.clone(),
            outdated: KeyRange::joined(&Vec::from_iter(kept.map(|block| block.keys.clone()))),
        }
    }

    /// The smallest range around all blocks.
    #[doc(hidden)]
    pub fn span(&self) -> KeyRange {
        let ends = self.ranges.first().zip(self.ranges.last());
        ends.map_or_else(KeyRange::empty, |(first, last)| {
            KeyRange::new(first.start.clone(), last.end.clone())
        })
    }

    /// The most rows that are lost without their keys being named.
    #[doc(hidden)]
    pub fn rows(&self) -> u64 {
        self.unreadable_rows + self.older_rows
    }

    /// The command that accepts this loss, once `--apply` is added.
    #[doc(hidden)]
    pub fn command(&self) -> String {
        // In single quotes a shell changes nothing but a quote.
        let word = |key: Bytes| format!("'{}'", escape_key(&key).replace('\'', "\\x27"));
        let (KeyRange { start, end }, rows) = (self.span(), self.rows());
        let (from, to) = (word(start), word(end.unwrap_or_default()));
        format!("flotilla shard discard {} --from={from} --to={to} --rows={rows}", self.shard.0)
    }

    /// Refuses another loss than the one that an operator has seen.
    #[doc(hidden)]
    pub fn check(&self, keys: &KeyRange, rows_max: u64) -> Result<(), Error> {
        if self.span() == *keys && self.rows() <= rows_max {
            return Ok(());
        }
        let (rows, keys) = (self.rows(), escape_range(&self.span()));
        let why = format!(
            "has bad blocks that cost up to {rows} rows, with keys from {keys}: name exactly these"
        );
        Err(refusal(self.shard, &why))
    }

    fn summary(&self) -> String {
        let listed = |ranges: &[KeyRange]| {
            Vec::from_iter(ranges.iter().map(escape_range)).join(", and from ")
        };
        let mut text = format!(
            "shard {} loses up to {} unreadable rows of {}, with keys from {}",
            self.shard.0,
            self.unreadable_rows,
            self.files.join(", "),
            listed(&self.ranges)
        );
        if self.older_rows > 0 {
            text += &format!(
                "; up to {} older rows go too, since any of them may have been replaced",
                self.older_rows
            );
        }
        if !self.outdated.is_empty() {
            text += &format!(
                "; keys from {} may have older values or be deleted ones",
                listed(&self.outdated)
            );
        }
        text
    }
}

impl fmt::Display for DataLoss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.summary())?;
        write_keys(
            f,
            "keys that are deleted because what is left of them may be outdated or incomplete",
            &self.deleted,
        )
    }
}

impl fmt::Display for ReplayLoss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "shard {} has applied its log without unreadable rows", self.shard.0)?;
        write_keys(f, "deleted keys", &self.deleted)?;
        write_keys(f, "keys that may have wrong values", &self.doubtful)
    }
}

fn write_keys(f: &mut fmt::Formatter<'_>, title: &str, keys: &[Bytes]) -> fmt::Result {
    if keys.is_empty() {
        Ok(())
    } else {
        write!(f, "; {title} ({}): {}", keys.len(), escaped(keys))
    }
}

impl Engine {
    /// Reads all table files of `shard`, and returns what giving up their bad blocks would cost; `None` if there are none.
    /// Changes nothing. [`Health::bad_blocks`](crate::Health::bad_blocks) names the shards to ask about.
    ///
    /// ```
    /// # async fn repair(db: &flotilla_engine::Engine, shard: flotilla_engine::GroupId) -> Result<(), flotilla_engine::Error> {
    /// if let Some(loss) = db.assess_damage(shard).await? {
    ///     eprintln!("{loss}");
    ///     if loss.unreadable_rows + loss.older_rows < 1000 {
    ///         db.discard_damage(&loss).await?;
    ///     }
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// [`Error::InvalidArgument`] unless this node has the shard's only replica, the log is applied, and no split, merge or
    /// restore is running. [`Error::Corrupt`] for damage of another kind.
    pub async fn assess_damage(&self, shard: GroupId) -> Result<Option<DataLoss>, Error> {
        let repair = self.repair(shard)?;
        on_own_thread("repair", Drivers::Timers, move || async move { repair.assess() }).await?
    }

    /// Gives up the bad blocks of `loss` for good, and returns what that has cost. Scans and backups work again then.
    /// Writes to the shard wait meanwhile, and its watches end with [`Error::FellBehind`].
    ///
    /// # Errors
    ///
    /// As [`Engine::assess_damage`], and [`Error::InvalidArgument`] if the damage has changed since. Nothing is lost then.
    pub async fn discard_damage(&self, loss: &DataLoss) -> Result<DataLoss, Error> {
        self.discard_blocks(loss.shard, loss.span(), loss.rows()).await
    }

    /// As [`Engine::discard_damage`], if the blocks span exactly `keys`, and cost no more than `rows_max`.
    #[doc(hidden)]
    pub async fn discard_blocks(
        &self,
        shard: GroupId,
        keys: KeyRange,
        rows_max: u64,
    ) -> Result<DataLoss, Error> {
        let repair = self.repair(shard)?;
        let discard = move || async move {
            repair.rows()?;
            let discard = || repair.discard(false, |loss| loss.check(&keys, rows_max));
            let loss = if repair.has_bad_blocks()? { discard()? } else { None };
            loss.ok_or_else(|| refusal(shard, "has no bad block"))
        };
        on_own_thread("repair", Drivers::Timers, discard).await?
    }

    /// The keys that [`Builder::accept_data_loss`](crate::Builder::accept_data_loss) has cost at this start. A shard is
    /// listed before it serves its first request.
    pub fn replay_losses(&self) -> Vec<ReplayLoss> {
        let reports = self.first_node().into_iter().flat_map(|node| node.lanes().damage());
        let losses = reports.filter_map(|(shard, report)| {
            let guess = report.guess?;
            let [deleted, doubtful] = [&guess.unknown, &guess.doubtful]
                .map(|keys| keys.iter().cloned().map(pages::into_unaliased).collect());
            Some(ReplayLoss { shard, deleted, doubtful })
        });
        losses.collect()
    }

    /// Gives up the bad blocks of `shard` in the working copy of a data directory, and saves as much as it can. Blocks.
    pub(crate) fn give_up_bad_blocks(&self, shard: GroupId) -> Result<Option<DataLoss>, Error> {
        let repair = self.repair(shard)?;
        // Other damage is left to the backup, which may not need the shard.
        if repair.has_bad_blocks().unwrap_or(false) {
            repair.discard(true, |_| Ok(()))
        } else {
            Ok(None)
        }
    }

    fn repair(&self, shard: GroupId) -> Result<ShardRepair, Error> {
        let node = self.node("shard discard")?;
        Ok(ShardRepair {
            shard,
            lanes: node.lanes().clone(),
            store: node.store().ok_or(Error::Shutdown)?,
        })
    }
}

/// The steps of a repair. They block.
struct ShardRepair {
    shard: GroupId,
    lanes: Lanes,
    store: Store,
}

impl ShardRepair {
    /// The shard's present rows, if its blocks could be discarded.
    fn rows(&self) -> Result<View, Error> {
        let (sender, rows) = oneshot::channel();
        self.lanes.visit(self.shard, move |replica| {
            let _ = sender
                .send(replica.discard_obstacle(false).map_or_else(|| Ok(replica.view()), Err));
        });
        let absent =
            || Error::InvalidArgument(format!("this node does not lead a shard {}", self.shard.0));
        wait(rows).map_err(|_| absent())?.map_err(|why| refusal(self.shard, why))
    }

    /// Reads the files again, so that exactly the blocks that fail now count as bad.
    fn has_bad_blocks(&self) -> Result<bool, Error> {
        match self.store.check_table_files(self.shard) {
            Err(error) if !error.is_bad_block() => Err(unread(error)),
            checked => Ok(checked.is_err()),
        }
    }

    fn assess(&self) -> Result<Option<DataLoss>, Error> {
        self.rows()?;
        if !self.has_bad_blocks()? {
            return Ok(None);
        }
        let loss = Loss::of(&self.rows()?, OlderRows::Deleted).map_err(unread)?;
        Ok(loss.map(|loss| DataLoss::of(self.shard, &loss)))
    }

    fn discard(
        &self,
        is_copy: bool,
        accept: impl FnOnce(&DataLoss) -> Result<(), Error>,
    ) -> Result<Option<DataLoss>, Error> {
        let (rows, held) = oneshot::channel();
        self.lanes
            .visit(self.shard, move |replica| replica.discard(DiscardOrder { is_copy, rows }));
        // A copy first has to apply its log.
        let patience = if is_copy { 10 * DRAIN_MAX } else { DRAIN_MAX };
        let late = Ok(Err("has writes or transactions that do not end: see `flotilla status`"));
        let held = wait_until(held, Some(Instant::now() + patience)).unwrap_or(late);
        let held = held.map_err(|_| Error::Shutdown)?.map_err(|why| refusal(self.shard, why))?;
        let older = if is_copy { OlderRows::Kept } else { OlderRows::Deleted };
        let Some(loss) = Loss::of(&held.view, older).map_err(unread)? else { return Ok(None) };
        let report = DataLoss::of(self.shard, &loss);
        accept(&report)?;
        tracing::error!("the loss is accepted: {}", report.summary());
        log_keys(self.shard, &report.deleted, "are deleted");
        wait(held.discard(loss)).map_err(|_| Error::Shutdown)?;
        if self.store.bad_blocks().contains(&self.shard) {
            let text = format!(
                "the bad blocks of shard {} have changed meanwhile: assess them again",
                self.shard.0
            );
            return Err(Error::Corrupt(text));
        }
        Ok(Some(report))
    }
}

fn refusal(shard: GroupId, why: &str) -> Error {
    Error::InvalidArgument(format!("shard {} {why}; nothing was deleted", shard.0))
}

fn unread(error: StoreError) -> Error {
    match error {
        StoreError::Corrupt { .. } => Error::Corrupt(error.to_string()),
        _ => Error::Storage(error.to_string()),
    }
}
