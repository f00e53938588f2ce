//! Conversion of the times in writes and outcomes between the clocks of clients and that of the
//! shard.
//!
//! What is absent: the offset (`replica::expiry`).

use super::{
    Entry, Expiry, RestoreStep, Step, StepOutcome, TransactionOutcome, TransactionStep, Write,
    WriteOutcome,
};
use crate::times::{ClockOffset, ShardTime, WallTime};

impl Write {
    /// Visits the expiries that the write gives to values.
    pub(crate) fn for_each_expiry(&mut self, visit: &mut dyn FnMut(&mut Expiry)) {
        let rows = match self {
            Write::Put { expiry, .. }
            | Write::CompareAndSwap { expiry, .. }
            | Write::Expire { expiry, .. } => return visit(expiry),
            Write::Atomic { steps, .. } => {
                for step in steps {
                    if let Step::Write(write) = step {
                        write.for_each_expiry(visit);
                    }
                }
                return;
            }
            Write::Steps { steps, .. } => {
                return steps.iter_mut().for_each(|step| step.for_each_expiry(visit));
            }
            Write::Conditional { rows, .. } => rows,
            Write::Transaction { step, .. } => match &mut **step {
                // The expiries of rows owed to other shards are converted when the rows are
                // released in those shards.
                TransactionStep::Release { decision, .. } => &mut decision.rows,
                TransactionStep::Commit { rows, .. } => rows,
                _ => return,
            },
            _ => return,
        };
        let rows = rows.iter_mut().filter(|row| row.marked_offset().is_none());
        rows.for_each(|row| visit(&mut row.expiry));
    }

    /// Shifts the absolute expiry times of a write.
    pub(crate) fn shift_times(&mut self, by_ms: i64) {
        let shift = |at_ms: &mut u64| *at_ms = ClockOffset(by_ms).to_shard(WallTime(*at_ms)).0;
        self.for_each_expiry(&mut |expiry| {
            if let Expiry::At(at_ms) = expiry {
                shift(at_ms);
            }
        });
        if let Write::Restore { step, .. } = self
            && let RestoreStep::Rows(rows) = &mut **step
        {
            rows.iter_mut().filter_map(|(_, row)| row.expires_at_ms.as_mut()).for_each(shift);
        }
        if let Write::Transaction { step, .. } = self
            && let TransactionStep::Commit { reply, .. } = &mut **step
        {
            reply.for_each_entry(&mut |entry| entry.expires_at_ms.iter_mut().for_each(shift));
        }
    }

    /// Adds `by_ms` to all relative times to live. They count from the command's timestamp, which
    /// may be a fraction of a millisecond old, and no value may expire early.
    pub(crate) fn prolong(&mut self, by_ms: u64) {
        self.for_each_expiry(&mut |expiry| {
            if let Expiry::After(after_ms @ 1..) = expiry {
                *after_ms = after_ms.saturating_add(by_ms);
            }
        });
    }
}

impl Entry {
    /// Converts the entry's expiry from the shard's clock to the clients' wall clocks, and fills in
    /// the remaining time to live. The shard's clock shows at most `clock_ms`, and is `shift_ms`
    /// ahead of the wall clocks.
    pub(crate) fn convert_times(&mut self, clock_ms: Option<u64>, shift_ms: i64) {
        let Some(at_ms) = self.expires_at_ms else { return };
        // An existing row has some time left.
        self.left_ms = clock_ms.map(|clock_ms| at_ms.saturating_sub(clock_ms).max(1));
        self.expires_at_ms = Some(ClockOffset(shift_ms).to_wall(ShardTime(at_ms)).0);
    }
}

impl WriteOutcome {
    /// Visits all entries in the outcome.
    pub fn for_each_entry(&mut self, visit: &mut dyn FnMut(&mut Entry)) {
        match self {
            WriteOutcome::Put { previous: entry, .. }
            | WriteOutcome::Swap { current: entry, .. }
            | WriteOutcome::Expired { entry, .. }
            | WriteOutcome::Taken(entry) => entry.iter_mut().for_each(visit),
            WriteOutcome::Atomic { outcomes, .. } => {
                for outcome in outcomes.iter_mut().flatten() {
                    match outcome {
                        StepOutcome::Written(outcome) => outcome.for_each_entry(visit),
                        StepOutcome::Value(entry) => entry.iter_mut().for_each(&mut *visit),
                    }
                }
            }
            WriteOutcome::Transaction(TransactionOutcome::Locked(locked)) => {
                locked.rows.iter_mut().flatten().for_each(visit);
            }
            _ => {}
        }
    }
}
