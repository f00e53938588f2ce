//! A coordinator's part in group commits: waiting as a member, and locking for a whole group.

use super::{Member, lead};
use crate::error::RouteError;
use crate::route::transaction::coordinator::{Coordinator, LockFailure};
use crate::route::transaction::footprint::{Footprint, Sharing};
use crate::route::transaction::latches::Turn;
use bytes::Bytes;
use flotilla_shard::WriteOutcome;
use std::sync::Arc;

impl Coordinator {
    /// Waits for the write's latch, and lets the write commit together with others that wait. `None` if it has had no
    /// effect, and must run alone.
    pub(in crate::route::transaction) async fn commit_in_group(
        &mut self,
        member: Arc<Member>,
    ) -> Result<Option<WriteOutcome>, RouteError> {
        self.await_shards().await?;
        let (keys, until) = (self.latched_keys(), self.latch_deadline()?);
        match self.core.transactions.latches.queue(keys, until, Some(member.clone())).await {
            (latch, Turn::Granted) => {
                lead(&self.core, member, self.latch.insert(latch)).await.transpose()
            }
            (_, Turn::Done(result)) => result.map(Some),
            (_, Turn::TimedOut) => Err(self.core.busy()),
            (_, Turn::Displaced) => Ok(None),
        }
    }

    /// Lets a group commit in the shard of `key`, which all its members lock. So no member is left in doubt by a shard that
    /// it does not use. Unlike a single write, a group is never repeated, and need not find its anchor again.
    pub(super) fn anchored_at(mut self, key: Bytes) -> Coordinator {
        self.anchor = key;
        self
    }

    /// As [`Coordinator::lock`], for a group, whose members hold the latches. It gives up, and leaves no transaction, if waiting
    /// has not helped: the obstacle may concern only some members.
    pub(super) async fn try_lock(&mut self) -> Result<(), RouteError> {
        loop {
            self.abort();
            self.begin();
            let (footprint, waits) = (self.footprint.clone(), self.conflicts > 0);
            let Err(failure) = self.lock_all(&footprint, waits).await else { return Ok(()) };
            let may_wait = !waits && matches!(failure, LockFailure::Conflict);
            self.abort_after_lock_failure(failure)?;
            if !may_wait {
                return Ok(());
            }
        }
    }

    /// The part of `needed` that is not locked yet. Its reads become exclusive, because a call may go on to write them.
    pub(super) fn lacking(&self, mut needed: Footprint) -> Footprint {
        if self.sharing != Sharing::Nothing {
            needed.keys.extend(needed.reads.iter().cloned());
        }
        needed.remove(&self.footprint, self.sharing);
        needed
    }
}
