//! Restores a backup into the running cluster: into all shards, or into those of a prefix.
//!
//! All shards close the range before the first row comes, and open it after the last one is there. So no
//! client takes a part of the backup for all of it, whatever ends in between. While there are keys, nothing is closed
//! at all:
//!
//! 1. All shards report that they have no keys in the range. Then `Begin` in all of them: they refuse other requests
//!    for it from now on.
//! 2. All confirm that they still have no keys there; else they open it again.
//! 3. `Rows`, in key order, to the shard that holds them.
//! 4. `Complete` in the first shard, if the number of rows is right.
//! 5. `Open` in all shards.
//!
//! Restores have ascending numbers, so that a late `Begin` harms none that follows. Whichever way one fails, its own
//! number is cancelled, and no other.
//!
//! A restore that was interrupted leaves the range closed. Whether the next one completes it or begins anew
//! is decided in the first shard of the range alone, since two may run at once: it is the first one that a
//! restore closes, cancels or takes over, and the last one that it opens. While it is complete there, all
//! shards have all rows.
//!
//! What is absent: reading backups.

use crate::backup::point::BackupPointError;
use crate::error::RouteError;
use crate::router::Router;
use bytes::Bytes;
use flotilla_shard::{
    Answer, CommandFailure, FORMAT_10, KeyRange, Operation, RestoreStep, Restores, Restoring, Row,
    Write, WriteOutcome, pages,
};
use futures_util::future::join_all;
use std::time::{Duration, Instant};

/// Rows of one write, unless a row is larger: applying them delays other requests of the shard.
const ROWS_BYTES: usize = 256 << 10;

/// Longest time for an attempt at a step. Steps may be repeated.
const STEP_TIMEOUT: Duration = Duration::from_secs(10);

/// Longest time to wait for a new cluster.
const RISE_MAX: Duration = Duration::from_secs(5);

/// Longest time for taking a failed restore back.
const WITHDRAW_MAX: Duration = Duration::from_secs(5);

/// How often a cancellation looks again: others may begin meanwhile.
const CANCELS_MAX: usize = 10;

const PAUSE: Duration = Duration::from_millis(50);

/// Why a backup is not restored into the running cluster.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RestoreError {
    /// Not all shards can take part.
    #[error(transparent)]
    Shards(#[from] BackupPointError),
    /// The upgrade is not complete.
    #[error(
        "the data still has the format of an older release: complete the upgrade first, with `flotilla upgrade \
         finish`"
    )]
    OlderFormat,
    /// There are keys.
    #[error("there are such keys already: choose an empty cluster, or a prefix that no key has")]
    HasKeys,
    /// Another restore has begun.
    #[error(
        "a restore of other keys was begun and has not ended: wait for it, repeat it, or end it with `flotilla \
         backup restore --cancel`"
    )]
    Other,
    /// The restore was cancelled, or replaced by another one.
    #[error(
        "another restore of the same keys has taken over, or this one was cancelled: `flotilla status` tells whether \
         one is under way"
    )]
    Over,
    /// Rows are missing.
    #[error("{restored} of {expected} rows were restored")]
    Incomplete {
        /// Rows that are there.
        restored: u64,
        /// Rows of the backup.
        expected: u64,
    },
    /// A shard cannot be reached.
    #[error(transparent)]
    Route(#[from] RouteError),
}

/// What became of a restore that was to be cancelled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cancelled {
    /// There was none.
    None,
    /// What it had restored was deleted.
    Deleted,
    /// All keys were there already: they are served now.
    Opened,
}

/// How a restore begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Begun {
    /// With this number. The range is closed.
    Closed(u64),
    /// The same backup was restored before, and the command was interrupted at the end: its keys are
    /// served now.
    Complete,
}

impl Router {
    /// Closes `range` for the number of a `backup`, if it has no keys.
    ///
    /// # Errors
    ///
    /// [`RestoreError`]; then the range is as before, as far as shards can be reached.
    pub async fn begin_restore(
        &self,
        backup: u64,
        range: &KeyRange,
        deadline: Instant,
    ) -> Result<Begun, RestoreError> {
        let shards = self.restores_after_rise(deadline).await?;
        let found: Vec<&Restoring> = shards.iter().filter_map(|it| it.current.as_ref()).collect();
        if found.iter().any(|other| other.range != *range) {
            return Err(RestoreError::Other);
        }
        let complete = found.iter().find(|it| it.complete.is_some());
        if let Some(complete) = complete {
            self.open_restored(complete, deadline).await?;
            if complete.backup == backup {
                return Ok(Begun::Complete);
            }
        }
        // What an interrupted one has restored is closed already, and will be deleted.
        if found.is_empty() || complete.is_some() {
            self.check_empty(range, deadline).await?;
        }
        // Two that begin at once draw different numbers, and the higher one wins.
        let latest = shards.iter().map(|it| it.latest).max().unwrap_or(0);
        let restore = ((latest >> 32) + 1) << 32 | self.core.environment.random() >> 32;
        let begun = self.close(restore, backup, range, deadline).await;
        if begun.is_err() {
            // It cannot be complete: what cannot be reached does not matter.
            let _ = self.withdraw(restore, range, false).await;
        }
        begun.map(|()| Begun::Closed(restore))
    }

    async fn close(
        &self,
        restore: u64,
        backup: u64,
        range: &KeyRange,
        deadline: Instant,
    ) -> Result<(), RestoreError> {
        let begin = RestoreStep::Begin { backup, range: range.clone() };
        let mut parts = self.map().split(range);
        let others = parts.split_off(1);
        self.restore_step(restore, parts, &begin, deadline).await?;
        self.restore_step(restore, others, &begin, deadline).await?;
        // Clients may have written until then.
        self.check_empty(range, deadline).await
    }

    /// Fails if a shard has keys in the range.
    async fn check_empty(&self, range: &KeyRange, deadline: Instant) -> Result<(), RestoreError> {
        let has_keys = |range| Operation::HasKeys { range };
        let answers = self.ask_all(self.map().split(range), has_keys, deadline).await?;
        match answers.contains(&Answer::HasKeys(true)) {
            true => Err(RestoreError::HasKeys),
            false => Ok(()),
        }
    }

    /// Ends a restore in all shards that can be reached, unless it is complete. If it `may_be_complete`, nothing is
    /// deleted before the first shard has denied that.
    async fn withdraw(
        &self,
        restore: u64,
        range: &KeyRange,
        may_be_complete: bool,
    ) -> Result<(), RestoreError> {
        let mut parts = self.map().split(range);
        let others = parts.split_off(1);
        let until = || self.core.environment.now() + WITHDRAW_MAX;
        match self.restore_step(restore, parts, &RestoreStep::Cancel, until()).await {
            // Another one has taken over there, so that this one is not complete.
            Ok(()) | Err(RestoreError::Over) => {}
            Err(RestoreError::Other) => return Ok(()),
            Err(error) if may_be_complete => return Err(error),
            Err(_) => {}
        }
        match self.restore_step(restore, others, &RestoreStep::Cancel, until()).await {
            Err(RestoreError::Over) => Ok(()),
            ended => ended,
        }
    }

    /// Adds rows to a restore, in key order, and behind those of earlier calls.
    ///
    /// # Errors
    ///
    /// [`RestoreError`]. The same rows may be sent again.
    pub async fn restore_rows(
        &self,
        restore: u64,
        rows: &[(Bytes, Row)],
        deadline: Instant,
    ) -> Result<(), RestoreError> {
        let (Some((first, _)), Some((last, _))) = (rows.first(), rows.last()) else {
            return Ok(());
        };
        let (first, last) = (first.slice_ref(pages::position(first)), pages::position(last));
        let range = KeyRange::new(first, Some(KeyRange::successor(last)));
        let parts = self.map().split(&range).into_iter().map(|part| {
            let rows = rows.iter().filter(|(key, _)| part.contains(key)).cloned().collect();
            self.restore_part(restore, part, rows, deadline)
        });
        join_all(parts.collect::<Vec<_>>()).await.into_iter().collect()
    }

    /// Adds the rows of one shard.
    async fn restore_part(
        &self,
        restore: u64,
        part: KeyRange,
        mut rows: Vec<(Bytes, Row)>,
        deadline: Instant,
    ) -> Result<(), RestoreError> {
        while !rows.is_empty() {
            let mut bytes = 0;
            let fit = rows.iter().take_while(|(key, row)| {
                bytes += key.len() + row.value.len();
                bytes <= ROWS_BYTES
            });
            let rest = rows.split_off(fit.count().max(1));
            let step = RestoreStep::Rows(std::mem::replace(&mut rows, rest));
            self.restore_step(restore, vec![part.clone()], &step, deadline).await?;
        }
        Ok(())
    }

    /// Opens the range, if it has the `expected` number of rows. Sessions that started until `refuse_until_ms`,
    /// in milliseconds since the Unix epoch, may have written before the backup: they are refused where they
    /// are unknown.
    ///
    /// # Errors
    ///
    /// [`RestoreError`]; then the range is still closed. The call may be repeated.
    pub async fn finish_restore(
        &self,
        restore: u64,
        range: &KeyRange,
        expected: u64,
        refuse_until_ms: u64,
        deadline: Instant,
    ) -> Result<(), RestoreError> {
        // Each shard once: only there no keys move meanwhile.
        let shards = self.restores_in(range, deadline).await?;
        if shards.iter().any(|it| it.opened == restore) {
            // The response was lost.
            return Ok(());
        }
        let found = || shards.iter().filter_map(|it| it.current.as_ref());
        let own = || found().filter(|it| it.restore == restore);
        if own().next().is_none() {
            return Err(RestoreError::Over);
        }
        if own().all(|it| it.complete.is_none()) {
            let restored = own().map(|it| it.rows).sum();
            if restored != expected {
                return Err(RestoreError::Incomplete { restored, expected });
            }
            let first = self.map().split(range).drain(..1).collect();
            let complete = RestoreStep::Complete { refuse_until_ms };
            self.restore_step(restore, first, &complete, deadline).await?;
        }
        self.open(restore, range, refuse_until_ms, deadline).await
    }

    /// Ends the restore with the number `only`, or any: deletes its keys, unless all of them are there already.
    ///
    /// # Errors
    ///
    /// [`RestoreError`] if keys may still be closed; the call may be repeated.
    pub async fn cancel_restore(
        &self,
        only: Option<u64>,
        deadline: Instant,
    ) -> Result<Cancelled, RestoreError> {
        let mut cancelled = Cancelled::None;
        for _ in 0..CANCELS_MAX {
            let shards = match self.restores(deadline).await {
                // None could begin.
                Err(RestoreError::OlderFormat) => return Ok(Cancelled::None),
                shards => shards?,
            };
            let mut found: Vec<Restoring> =
                shards.into_iter().filter_map(|it| it.current).collect();
            found.retain(|it| only.is_none_or(|only| only == it.restore));
            let Some(first) = found.first() else { return Ok(cancelled) };
            let same = || found.iter().filter(|it| it.restore == first.restore);
            if let Some(complete) = same().find(|it| it.complete.is_some()) {
                self.open_restored(complete, deadline).await?;
                cancelled = Cancelled::Opened;
            } else {
                self.withdraw(first.restore, &first.range, true).await?;
                cancelled = Cancelled::Deleted;
            }
        }
        Err(RestoreError::Other)
    }

    /// As [`Router::restores`]. The shards of a new cluster rise to the newest format in its first seconds.
    async fn restores_after_rise(&self, deadline: Instant) -> Result<Vec<Restores>, RestoreError> {
        let environment = &self.core.environment;
        let until = deadline.min(environment.now() + RISE_MAX);
        loop {
            match self.restores(deadline).await {
                Err(RestoreError::OlderFormat)
                    if environment.now() < until && environment.after(PAUSE).await.is_ok() => {}
                settled => return settled,
            }
        }
    }

    /// The restores that each shard has seen.
    async fn restores(&self, deadline: Instant) -> Result<Vec<Restores>, RestoreError> {
        self.restores_in(&KeyRange::whole(), deadline).await
    }

    async fn restores_in(
        &self,
        range: &KeyRange,
        deadline: Instant,
    ) -> Result<Vec<Restores>, RestoreError> {
        self.all_shards()?;
        let operation = |range| Operation::Restoring { range };
        let mut found = Vec::new();
        let all = self.map().split(range);
        for answer in self.ask_all(all, operation, deadline).await? {
            let Answer::Restoring { format, restores } = answer else { continue };
            if format < FORMAT_10 {
                return Err(RestoreError::OlderFormat);
            }
            found.push(*restores);
        }
        Ok(found)
    }

    /// Ends the restore that the shard with `range` takes part in, if a recovery has left it none of the restore's keys.
    /// No other step would reach it there.
    pub(crate) async fn end_stray_restore(
        &self,
        range: &KeyRange,
        deadline: Instant,
    ) -> Result<(), RestoreError> {
        let operation = |range| Operation::Restoring { range };
        for answer in self.ask_all(vec![range.clone()], operation, deadline).await? {
            let Answer::Restoring { restores, .. } = answer else { continue };
            let Some(stray) = restores.current.filter(|it| it.range.clip(range).is_none()) else {
                continue;
            };
            let step = match stray.complete {
                Some(_) => RestoreStep::Open { refuse_until_ms: 0 },
                None => RestoreStep::Cancel,
            };
            self.restore_step(stray.restore, vec![range.clone()], &step, deadline).await?;
        }
        Ok(())
    }

    /// Ends a restore in the shards with these `ranges` as [`Router::cancel_restore`] does, without asking the others: they are
    /// not on this node, which only reads a copy of its directory.
    ///
    /// # Errors
    ///
    /// [`RestoreError`] if a shard does not answer.
    pub async fn end_restore_alone(
        &self,
        ranges: &[KeyRange],
        deadline: Instant,
    ) -> Result<(), RestoreError> {
        let mut shards = Vec::new();
        for range in ranges {
            match self.restores_in(range, deadline).await {
                Err(RestoreError::OlderFormat) => {}
                found => shards.extend(found?.into_iter().map(|restores| (range, restores))),
            }
        }
        for (range, Restores { current, .. }) in &shards {
            let Some(Restoring { restore, .. }) = *current else { continue };
            let is_complete = shards.iter().any(|(_, it)| {
                let own = it.current.as_ref().filter(|current| current.restore == restore);
                it.opened == restore || own.is_some_and(|own| own.complete.is_some())
            });
            let step = match is_complete {
                true => RestoreStep::Open { refuse_until_ms: 0 },
                false => RestoreStep::Cancel,
            };
            self.restore_step(restore, vec![KeyRange::clone(range)], &step, deadline).await?;
        }
        Ok(())
    }

    /// Completes a restore that was interrupted when all rows were there.
    async fn open_restored(&self, it: &Restoring, deadline: Instant) -> Result<(), RestoreError> {
        self.open(it.restore, &it.range, it.complete.unwrap_or(0), deadline).await
    }

    /// Opens the range; the first shard at last.
    async fn open(
        &self,
        restore: u64,
        range: &KeyRange,
        refuse_until_ms: u64,
        deadline: Instant,
    ) -> Result<(), RestoreError> {
        let open = RestoreStep::Open { refuse_until_ms };
        let mut parts = self.map().split(range);
        let others = parts.split_off(1);
        self.restore_step(restore, others, &open, deadline).await?;
        self.restore_step(restore, parts, &open, deadline).await
    }

    pub(crate) async fn restore_step(
        &self,
        restore: u64,
        parts: Vec<KeyRange>,
        step: &RestoreStep,
        deadline: Instant,
    ) -> Result<(), RestoreError> {
        let write = |range| {
            Operation::Write(Write::Restore { restore, range, step: Box::new(step.clone()) })
        };
        let over = Answer::Written(WriteOutcome::Failed(CommandFailure::RestoreOver));
        match self.ask_all(parts, write, deadline).await?.contains(&over) {
            true => Err(RestoreError::Over),
            false => Ok(()),
        }
    }

    /// Has the shards of all parts do the same, and repeats it where that may help.
    async fn ask_all(
        &self,
        mut left: Vec<KeyRange>,
        operation: impl Fn(KeyRange) -> Operation,
        deadline: Instant,
    ) -> Result<Vec<Answer>, RestoreError> {
        let (environment, mut answers) = (&self.core.environment, Vec::new());
        loop {
            let until = deadline.min(environment.now() + STEP_TIMEOUT);
            let started = self.start_all(left.iter().cloned().map(&operation).collect(), until);
            let (mut again, mut failure) = (Vec::new(), None);
            for (part, result) in left.into_iter().zip(join_all(started).await) {
                match result {
                    Ok(answer) => answers.push(answer),
                    Err(RouteError::Restoring) => return Err(RestoreError::Other),
                    // Keys have moved. Those of the restore stay once it has begun.
                    Err(RouteError::CrossShard) => {
                        again.extend(self.map().split(&part));
                        failure = Some(RouteError::Timeout { maybe_committed: false });
                    }
                    Err(error) if error.is_retryable() || error.maybe_committed() => {
                        again.push(part);
                        failure = Some(error);
                    }
                    Err(error) => return Err(error.into()),
                }
            }
            let Some(failure) = failure else { return Ok(answers) };
            if environment.now() + PAUSE >= deadline || environment.after(PAUSE).await.is_err() {
                return Err(failure.into());
            }
            left = again;
        }
    }
}
