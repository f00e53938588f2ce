//! Restores a backup into the running cluster: into all shards, or into those of a prefix.
//!
//! All shards close the range to clients before the first row is written, and open it after the
//! last. So no client can see a partial restore, whatever crashes in between. A range that contains
//! keys is not closed at all. The steps:
//!
//! 1. All shards report that they have no keys in the range. Then `Begin` in all of them: from now
//!    on they refuse other requests for the range.
//! 2. All shards confirm that they still have no keys in the range. Otherwise they open it again.
//! 3. `Rows`, in key order, to the shard that owns them.
//! 4. `Complete` in the first shard, if the number of rows is right.
//! 5. `Open` in all shards.
//!
//! Restores have ascending numbers, so that a delayed `Begin` cannot harm a later restore. A
//! restore that fails in any way cancels only its own number.
//!
//! An interrupted restore leaves the range closed. Since two restores may run concurrently, the
//! first shard of the range alone decides whether the next restore completes the interrupted one or
//! starts over. A restore closes, cancels or takes over that shard first, and opens it last. While
//! the first shard records the restore as complete, all shards have all rows.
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

/// Maximum bytes of rows per write, unless a single row is larger. Applying the rows delays the
/// shard's other requests.
const ROWS_BYTES: usize = 256 << 10;

/// Timeout of one attempt at a step. Steps may be retried.
const STEP_TIMEOUT: Duration = Duration::from_secs(10);

/// How long to wait for a new cluster to reach a format that supports restores.
const UPGRADE_WAIT_MAX: Duration = Duration::from_secs(5);

/// Timeout for rolling back a failed restore.
const WITHDRAW_MAX: Duration = Duration::from_secs(5);

/// Maximum rounds in which a cancellation checks for restores. New restores may begin between
/// rounds.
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
    /// The range to restore already contains keys.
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
        /// The number of rows that were restored.
        restored: u64,
        /// The number of rows in the backup.
        expected: u64,
    },
    /// A shard cannot be reached.
    #[error(transparent)]
    Route(#[from] RouteError),
}

/// The outcome of cancelling a restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cancelled {
    /// No restore was in progress.
    None,
    /// The keys restored so far were deleted.
    Deleted,
    /// All keys had been restored already, so the range was opened to clients.
    Opened,
}

/// The outcome of beginning a restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Begun {
    /// The restore has begun with this number. The range is closed to clients.
    Closed(u64),
    /// An interrupted restore of the same backup had already written all keys. The range is now
    /// open to clients.
    Complete,
}

impl Router {
    /// Begins to restore the backup with the number `backup`: closes `range` to clients, provided
    /// that it has no keys.
    ///
    /// # Errors
    ///
    /// [`RestoreError`]. The range is then rolled back to its previous state in all reachable
    /// shards.
    pub async fn begin_restore(
        &self,
        backup: u64,
        range: &KeyRange,
        deadline: Instant,
    ) -> Result<Begun, RestoreError> {
        let shards = self.restores_after_upgrade(deadline).await?;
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
        // Skip the check after an interrupted restore: its keys are closed to clients already, and
        // will be deleted.
        if found.is_empty() || complete.is_some() {
            self.check_empty(range, deadline).await?;
        }
        // Concurrent restores draw different random numbers, and the higher number wins.
        let latest = shards.iter().map(|it| it.latest).max().unwrap_or(0);
        let restore = ((latest >> 32) + 1) << 32 | self.core.environment.random() >> 32;
        let begun = self.close(restore, backup, range, deadline).await;
        if begun.is_err() {
            // The restore cannot be complete yet, so unreachable shards can be ignored.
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
        // Check again: clients may have written before the range was closed.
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

    /// Rolls back a restore in all reachable shards, unless it is complete. With `may_be_complete`,
    /// nothing is deleted until the first shard has confirmed that the restore is incomplete.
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
            // `Over`: another restore has taken over the first shard, so this restore is not
            // complete.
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

    /// Adds rows to a restore. They must be in key order, and follow the rows of earlier calls.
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

    /// Finishes a restore: opens the range if it has the `expected` number of rows. Sessions that
    /// started up to `refuse_until_ms` (milliseconds since the Unix epoch) may have written before
    /// the backup, so shards that do not know such a session refuse it.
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
        // Each shard is counted once, because keys do not move within a range that is being
        // restored.
        let shards = self.restores_in(range, deadline).await?;
        if shards.iter().any(|it| it.opened == restore) {
            // An earlier call succeeded, but its response was lost.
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

    /// Cancels the restore with the number `only`, or all restores if `None`. Deletes the restored
    /// keys, unless the restore is complete.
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
                // No restore can have begun in the older format.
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

    /// Like [`Router::restores`], but waits for the shards of a new cluster, which upgrade to the
    /// newest format in their first seconds.
    async fn restores_after_upgrade(
        &self,
        deadline: Instant,
    ) -> Result<Vec<Restores>, RestoreError> {
        let environment = &self.core.environment;
        let until = deadline.min(environment.now() + UPGRADE_WAIT_MAX);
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

    /// Ends the restore that the shard with `range` takes part in, if forced recovery has left the
    /// shard with none of the restore's keys. Steps are routed by those keys, so no other step
    /// would reach the shard.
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

    /// Ends a restore like [`Router::cancel_restore`], but only in the shards with these `ranges`.
    /// For a node that only reads a copy of its directory and has no access to the other shards.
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

    /// Opens the range of a restore that was interrupted after all rows were written.
    async fn open_restored(&self, it: &Restoring, deadline: Instant) -> Result<(), RestoreError> {
        self.open(it.restore, &it.range, it.complete.unwrap_or(0), deadline).await
    }

    /// Opens the range to clients, in the first shard last.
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

    /// Sends the same operation to the shard of each range in `left`, and retries the failures that
    /// may be transient.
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
                    // Shard boundaries have moved: split the range again. Once the restore has
                    // begun, its keys no longer move.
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
