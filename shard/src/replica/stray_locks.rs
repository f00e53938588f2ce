//! The leader's part in transactions whose keys have changed shards.
//!
//! A merge may bring a transaction's anchor into a shard where the transaction has other locks. The anchor has left
//! without its lock, so the transaction is aborted, and must not commit on the strength of the others. A forced recovery
//! may take locked keys, or an anchor, out of a shard's range.
//!
//! From format 20 on the state machine has rules for both. Earlier formats must be applied as they were released, so the
//! leader reaches the same results by what it proposes. That also ends what an earlier release has left behind.
//!
//! What is absent: those rules (`machine::transactions`), and waiting for locks (`locks`).

use super::Replica;
use crate::command::{Lock, Origin, TransactionId, TransactionStep, Write};
use crate::format::FORMAT_20;
use crate::replica::effects::Now;
use flotilla_mutation::{Mutation, planted};
use flotilla_raft::ProposeError;
use flotilla_storage::KeyRange;

impl Replica {
    /// True if `lock` would give a transaction its anchor again, and the state machine would grant that.
    pub(super) fn locks_anchor_again(&self, lock: &Lock) -> bool {
        self.name_without_anchor(lock.transaction.id()).is_some()
            && lock.has_anchor()
            && !planted(Mutation::LockAnchorAgain)
    }

    /// Prepares a step that ends locks for the log.
    pub(super) fn prepare_end(&mut self, now: &Now, write: &mut Write) -> Result<(), ProposeError> {
        let Write::Transaction { range, step } = write else { return Ok(()) };
        let (own, locks) = (&self.descriptor().range, self.machine.transactions().locks());
        match &**step {
            // The commit still follows: as a repetition it has to return the first reply.
            TransactionStep::Commit { id, .. } if !planted(Mutation::CommitWithoutAnchor) => {
                if let Some(name) = self.name_without_anchor(*id) {
                    self.propose_step(now, range.clone(), TransactionStep::Resolve { name })?;
                }
            }
            // A release is refused if its range misses a lock, and no router names keys outside of the shard.
            TransactionStep::Release { name, .. }
                if range.covers(own) && !locks.lie_in(TransactionId::of(name), own) =>
            {
                *range = KeyRange::whole();
            }
            _ => {}
        }
        Ok(())
    }

    /// Drops the rows that are owed for an anchor outside of the range. Routers ask the anchor's present shard, and never
    /// have this one forget them.
    pub(super) fn forget_strays(&mut self, now: &Now) {
        let own = &self.descriptor().range;
        let strays = self.machine.transactions().owed_outside(own);
        if !strays.is_empty() {
            // The next check tries again.
            let _ = self.propose_step(now, own.clone(), TransactionStep::Forget(strays));
            self.needs_turn = true;
        }
    }

    /// The name of a transaction that has locks here, or is about to, but not that of its anchor. `None` also if the
    /// state machine checks that itself.
    fn name_without_anchor(&self, id: TransactionId) -> Option<Origin> {
        if self.machine.format() >= FORMAT_20 || !self.machine.has_changed_range() {
            return None;
        }
        let applied = self.machine.transactions().locks();
        let transaction = applied.transaction(id).or(self.locking.proposed.transaction(id))?;
        (!applied.has_anchor(id)).then_some(transaction.name)
    }

    fn propose_step(
        &mut self,
        now: &Now,
        range: KeyRange,
        step: TransactionStep,
    ) -> Result<(), ProposeError> {
        let write = Write::Transaction { range, step: Box::new(step.clone()) };
        let position = self.propose_unshifted(now, &write)?;
        self.step_proposed(&step, position.index);
        Ok(())
    }
}
