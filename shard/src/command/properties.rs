//! Properties of a write for the layers above: its keys, its format, and the type of its outcome.

use super::{
    BatchChange, Condition, Expect, Expiry, Guard, HandoverStep, Lock, RestoreStep, Step,
    StepOutcome, TransactionStep, Write, WriteOutcome,
};
use crate::format::{FORMAT_19, FORMAT_20, FORMAT_21, FORMAT_OLDEST, Format};
use bytes::Bytes;
use flotilla_storage::KeyRange;

/// Keys that a request needs, and that no other transaction may have locked.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Claim<'a> {
    Key(&'a Bytes),
    Range(&'a KeyRange),
}

impl Claim<'_> {
    /// True if one of the keys lies in `range`.
    pub(crate) fn touches(self, range: &KeyRange) -> bool {
        match self {
            Claim::Key(key) => range.contains(key),
            Claim::Range(own) => own.clip(range).is_some(),
        }
    }
}

impl Write {
    /// The lock request, if the write is the lock step of a transaction.
    pub fn as_lock(&self) -> Option<&Lock> {
        match self {
            Write::Transaction { step, .. } => match &**step {
                TransactionStep::Lock(lock) => Some(lock),
                _ => None,
            },
            _ => None,
        }
    }

    /// True for the step that decides a transaction.
    pub fn is_commit(&self) -> bool {
        matches!(self, Write::Transaction { step, .. } if matches!(**step, TransactionStep::Commit { .. }))
    }

    /// True for all steps of a transaction except the lock. They are never held back, because other
    /// requests wait for them.
    pub fn ends_transaction(&self) -> bool {
        matches!(self, Write::Transaction { .. }) && self.as_lock().is_none()
    }

    /// False for the writes that a read-only shard still needs: those of reads, and those that
    /// complete a decided transaction or a handover, for which reads and backups wait.
    pub(crate) fn changes_keys(&self) -> bool {
        match self {
            Write::Watch { .. } => false,
            Write::Atomic { steps, .. } => steps.iter().any(|step| matches!(step, Step::Write(_))),
            Write::Handover(_) => !self.is_delete_only(),
            // The commit may be logged in another shard, and this one could then not refuse its rows.
            Write::Transaction { .. } if !self.is_delete_only() => true,
            Write::Transaction { step, .. } => matches!(
                &**step,
                TransactionStep::Commit { rows, owed, .. } if !rows.is_empty() || !owed.rows.is_empty()
            ),
            _ => true,
        }
    }

    /// The format to which a shard must be upgraded before it accepts this write; `FORMAT_OLDEST`
    /// for writes that do not wait for an upgrade.
    pub fn format(&self) -> Format {
        match self {
            Write::Transaction { .. } if self.as_lock().is_some_and(Lock::shares_reads) => {
                FORMAT_21
            }
            Write::Called(called) if called.has_collections() => FORMAT_19,
            Write::Restore { step, .. } if step.has_chores() => FORMAT_20,
            Write::Restore { step, .. } if step.has_collections() => FORMAT_19,
            Write::Handover(step) if step.uses_reservation() || step.uses_gift() => FORMAT_20,
            Write::Conditional { .. }
            | Write::Handover(_)
            | Write::Steps { .. }
            | Write::Sweep { .. }
            | Write::Transaction { .. }
            | Write::Watch { .. } => FORMAT_19,
            _ => FORMAT_OLDEST,
        }
    }

    /// The ranges that the write's steps delete. A write with such steps must run as a transaction.
    pub fn step_ranges(&self) -> impl Iterator<Item = &KeyRange> {
        let steps = if let Write::Steps { steps, .. } = self { &steps[..] } else { &[] };
        steps.iter().filter_map(|step| match step {
            Write::DeleteRange { range } => Some(range),
            _ => None,
        })
    }

    /// Calls `find` for each key and range that must be unlocked for the write, and returns the
    /// first `Some`.
    pub(crate) fn find_claim<T>(&self, mut find: impl FnMut(Claim<'_>) -> Option<T>) -> Option<T> {
        let ranges = match (self, self.as_lock()) {
            (_, Some(lock)) => &lock.ranges[..],
            (Write::DeleteRange { range }, _) => std::slice::from_ref(range),
            (Write::Restore { step, .. }, _) => match &**step {
                RestoreStep::Begin { range, .. } => std::slice::from_ref(range),
                _ => return None,
            },
            // Reaping changes nothing that a reader sees, and a transaction's later steps already
            // hold their locks.
            (Write::Reap { .. } | Write::Transaction { .. }, _) => return None,
            _ => &[],
        };
        let mut found = ranges.iter().find_map(|range| find(Claim::Range(range)));
        self.for_each_key(|key| found = found.take().or_else(|| find(Claim::Key(key))));
        found
    }

    /// As [`Write::find_claim`], without what the write only reads: a shared lock is in the way of these claims.
    pub(crate) fn find_exclusive_claim<T>(
        &self,
        mut find: impl FnMut(Claim<'_>) -> Option<T>,
    ) -> Option<T> {
        match (self, self.as_lock()) {
            (_, Some(lock)) if lock.shares_reads() => {
                let ranges = lock.ranges_by_mode().0.iter().map(Claim::Range);
                lock.keys.iter().map(Claim::Key).chain(ranges).find_map(find)
            }
            (
                Write::Atomic { .. }
                | Write::Called(_)
                | Write::Conditional { .. }
                | Write::Steps { .. },
                _,
            ) => {
                let mut found = None;
                self.for_each_changed(&mut |key| {
                    found = found.take().or_else(|| find(Claim::Key(key)))
                });
                found
            }
            _ => self.find_claim(find),
        }
    }

    /// Visits the single keys that the write may change: all but those of its guards, conditions and gets.
    #[doc(hidden)]
    pub fn for_each_changed(&self, visit: &mut dyn FnMut(&Bytes)) {
        match self {
            Write::Atomic { steps, .. } => {
                for step in steps {
                    if let Step::Write(write) = step {
                        write.visit_keys(visit);
                    }
                }
            }
            Write::Called(called) => called.rows.iter().for_each(|(key, _)| visit(key)),
            Write::Conditional { rows, .. } => rows.iter().for_each(|row| visit(&row.key)),
            Write::Steps { steps, .. } => steps.iter().for_each(|step| step.visit_keys(visit)),
            _ => self.visit_keys(visit),
        }
    }

    /// True if applying the write needs the current values of its keys.
    pub fn needs_previous(&self) -> bool {
        match self {
            Write::Put { condition, return_previous, expiry, .. } => {
                *condition != Condition::Always || *return_previous || *expiry == Expiry::Keep
            }
            Write::Batch { if_all_absent, .. } => *if_all_absent,
            Write::DeleteRange { .. }
            | Write::Restore { .. }
            | Write::Call(_)
            | Write::Watch { .. }
            | Write::Sweep { .. }
            | Write::Handover(_) => false,
            Write::Called(called) => !called.guards.is_empty(),
            Write::Conditional { requirements, rows } => {
                !requirements.is_empty() || rows.iter().any(|row| row.expiry == Expiry::Keep)
            }
            Write::Transaction { .. } => {
                self.as_lock().is_some_and(|lock| lock.read_keys().next().is_some())
            }
            Write::Delete { .. }
            | Write::CompareAndSwap { .. }
            | Write::Add { .. }
            | Write::AddFloat { .. }
            | Write::Append { .. }
            | Write::SetRange { .. }
            | Write::Expire { .. }
            | Write::Take { .. }
            | Write::Rename { .. }
            | Write::Copy { .. }
            | Write::Atomic { .. }
            | Write::Steps { .. }
            | Write::Reap { .. } => true,
        }
    }

    /// True if the write cannot increase the size of the shard: it is accepted even if the disk is
    /// full.
    pub fn is_delete_only(&self) -> bool {
        match self {
            Write::Delete { .. }
            | Write::Take { .. }
            | Write::DeleteRange { .. }
            | Write::Reap { .. }
            | Write::Watch { .. }
            | Write::Sweep { .. }
            | Write::CompareAndSwap { new: None, .. } => true,
            Write::Steps { steps, .. } => steps.iter().all(Write::is_delete_only),
            Write::Conditional { rows, .. } => rows.iter().all(|row| row.value.is_none()),
            // The lock step has checked for the disk space that the later steps need.
            Write::Transaction { .. } => self.as_lock().is_none_or(|lock| !lock.stores),
            // The destination shard had disk space when the source gave the piece away, and no
            // shard serves the piece's keys until the destination has taken it. Reserved pages have no
            // such claim to space.
            Write::Handover(step) => match &**step {
                HandoverStep::Reserve { .. } => false,
                HandoverStep::Stage(staged) => staged.pages.is_empty(),
                _ => true,
            },
            Write::Restore { step, .. } => !matches!(**step, RestoreStep::Rows(_)),
            Write::Batch { changes, .. } => {
                changes.iter().all(|change| matches!(change, BatchChange::Delete { .. }))
            }
            Write::Atomic { steps, .. } => steps.iter().all(|step| match step {
                Step::Write(write) => write.is_delete_only(),
                Step::Get { .. } => true,
            }),
            _ => false,
        }
    }

    /// True if `outcome` has the right type for this write.
    pub fn is_answered_by(&self, outcome: &WriteOutcome) -> bool {
        match (self, outcome) {
            (_, WriteOutcome::Failed(_))
            | (Write::Put { .. }, WriteOutcome::Put { .. })
            | (Write::Delete { .. }, WriteOutcome::Deleted { .. })
            | (Write::CompareAndSwap { .. }, WriteOutcome::Swap { .. })
            | (Write::Add { .. }, WriteOutcome::Number(_))
            | (Write::AddFloat { .. }, WriteOutcome::Float(_))
            | (Write::Append { .. } | Write::SetRange { .. }, WriteOutcome::Length(_))
            | (Write::Batch { .. }, WriteOutcome::Batch { .. })
            | (Write::DeleteRange { .. }, WriteOutcome::RangeDeleted { .. })
            | (Write::Restore { .. }, WriteOutcome::Restored)
            | (Write::Handover(_), WriteOutcome::Handover(_))
            | (Write::Call(_), WriteOutcome::Called { .. } | WriteOutcome::Elsewhere { .. })
            | (Write::Called(_) | Write::Watch { .. }, WriteOutcome::Batch { .. })
            | (Write::Steps { .. }, WriteOutcome::Unmet { .. })
            | (Write::Expire { .. }, WriteOutcome::Expired { .. })
            | (Write::Take { .. }, WriteOutcome::Taken(_))
            | (Write::Rename { .. }, WriteOutcome::Renamed { .. })
            | (Write::Copy { .. }, WriteOutcome::Copied { .. })
            | (Write::Atomic { .. }, WriteOutcome::Atomic { outcomes: None, .. })
            | (
                Write::Conditional { .. },
                WriteOutcome::Batch { .. } | WriteOutcome::Unmet { .. },
            )
            | (Write::Reap { .. } | Write::Sweep { .. }, WriteOutcome::Reaped { .. }) => true,
            (Write::Transaction { step, .. }, outcome) => step.is_answered_by(outcome),
            (Write::Steps { steps, .. }, WriteOutcome::Atomic { outcomes: Some(all), .. }) => {
                are_steps_answered(steps, all)
            }
            (
                Write::Atomic { steps, .. },
                WriteOutcome::Atomic { outcomes: Some(outcomes), .. },
            ) => {
                steps.len() == outcomes.len()
                    && steps.iter().zip(outcomes).all(|pair| match pair {
                        (Step::Write(write), StepOutcome::Written(outcome)) => {
                            write.is_answered_by(outcome)
                        }
                        (Step::Get { .. }, StepOutcome::Value(_)) => true,
                        _ => false,
                    })
            }
            _ => false,
        }
    }

    /// Visits the single keys that the write changes or reads; a range has none.
    pub fn for_each_key(&self, mut visit: impl FnMut(&Bytes)) {
        self.visit_keys(&mut visit);
    }

    fn visit_keys(&self, visit: &mut dyn FnMut(&Bytes)) {
        match self {
            Write::Put { key, .. }
            | Write::CompareAndSwap { key, .. }
            | Write::Add { key, .. }
            | Write::AddFloat { key, .. }
            | Write::Append { key, .. }
            | Write::SetRange { key, .. }
            | Write::Expire { key, .. }
            | Write::Take { key } => visit(key),
            Write::Delete { keys } | Write::Reap { keys } => keys.iter().for_each(visit),
            Write::Rename { from, to, .. } | Write::Copy { from, to, .. } => {
                visit(from);
                visit(to);
            }
            Write::Batch { changes, .. } => changes.iter().for_each(|change| visit(change.key())),
            Write::Atomic { guards, steps } => {
                guards.iter().for_each(|guard| visit(&guard.key));
                for step in steps {
                    match step {
                        Step::Write(write) => write.visit_keys(visit),
                        Step::Get { key } => visit(key),
                    }
                }
            }
            Write::Restore { step, .. } => {
                if let RestoreStep::Rows(rows) = &**step {
                    rows.iter().for_each(|(key, _)| visit(key));
                }
            }
            Write::Call(call) => {
                call.keys.iter().chain(call.guards.iter().map(|guard| &guard.key)).for_each(visit);
            }
            Write::Called(called) => {
                let read = called.guards.iter().map(|guard| &guard.key);
                read.chain(called.rows.iter().map(|(key, _)| key)).for_each(visit);
            }
            Write::Conditional { requirements, rows } => {
                let required = requirements.iter().map(|requirement| &requirement.key);
                required.chain(rows.iter().map(|row| &row.key)).for_each(visit);
            }
            Write::Transaction { step, .. } => {
                let locked = self.as_lock().into_iter().flat_map(Lock::all_keys);
                locked.chain(step.rows().iter().map(|row| &row.key)).for_each(visit);
            }
            Write::Steps { requirements, steps } => {
                requirements.iter().for_each(|requirement| visit(&requirement.key));
                steps.iter().for_each(|step| step.visit_keys(visit));
            }
            Write::DeleteRange { .. }
            | Write::Handover(_)
            | Write::Watch { .. }
            | Write::Sweep { .. } => {}
        }
    }

    /// Visits the keys whose present rows the write may need.
    pub fn for_each_read(&self, visit: &mut dyn FnMut(&Bytes)) {
        match self {
            Write::Atomic { guards, steps } => {
                guards.iter().for_each(|guard| visit(&guard.key));
                for step in steps {
                    match step {
                        Step::Write(write) => write.for_each_read(visit),
                        Step::Get { key } => visit(key),
                    }
                }
            }
            Write::Conditional { requirements, rows } => {
                requirements.iter().for_each(|requirement| visit(&requirement.key));
                let keeping = rows.iter().filter(|row| row.expiry == Expiry::Keep);
                keeping.for_each(|row| visit(&row.key));
            }
            Write::Transaction { .. } => {
                self.as_lock().into_iter().flat_map(Lock::read_keys).for_each(visit);
            }
            Write::Steps { requirements, steps } => {
                requirements.iter().for_each(|requirement| visit(&requirement.key));
                steps.iter().for_each(|step| step.for_each_read(visit));
            }
            Write::Called(called) => called.guards.iter().for_each(|guard| visit(&guard.key)),
            write if write.needs_previous() => write.visit_keys(visit),
            _ => {}
        }
    }

    /// Visits the keys that may have a value during or after the write although they were absent before.
    pub(crate) fn for_each_filled(&self, visit: &mut dyn FnMut(&Bytes)) {
        match self {
            Write::Put { condition: Condition::IfPresent, .. }
            | Write::CompareAndSwap { new: None, .. }
            | Write::CompareAndSwap { expect: Expect::Value(_) | Expect::Version(_), .. }
            | Write::Expire { .. }
            | Write::Take { .. }
            | Write::Delete { .. }
            | Write::Reap { .. }
            | Write::DeleteRange { .. } => {}
            Write::Restore { .. } => self.visit_keys(visit),
            Write::Call(_) | Write::Handover(_) | Write::Watch { .. } | Write::Sweep { .. } => {}
            Write::Steps { steps, .. } => steps.iter().for_each(|step| step.for_each_filled(visit)),
            Write::Conditional { rows, .. } => {
                rows.iter().filter(|row| row.value.is_some()).for_each(|row| visit(&row.key));
            }
            // Transactions and calls hold only the final row of each key: a key that they delete
            // may have had a value in between.
            Write::Transaction { step, .. } => step.rows().iter().for_each(|row| visit(&row.key)),
            Write::Called(called) => called.rows.iter().for_each(|(key, _)| visit(key)),
            Write::Put { key, .. }
            | Write::CompareAndSwap { key, .. }
            | Write::Add { key, .. }
            | Write::AddFloat { key, .. }
            | Write::Append { key, .. }
            | Write::SetRange { key, .. } => visit(key),
            Write::Rename { to, .. } | Write::Copy { to, .. } => visit(to),
            Write::Batch { changes, .. } => {
                for change in changes {
                    if let BatchChange::Put { key, .. } = change {
                        visit(key);
                    }
                }
            }
            Write::Atomic { guards, .. }
                if guards.iter().any(|guard| guard.version == Guard::NEVER) => {}
            Write::Atomic { steps, .. } => {
                for step in steps {
                    if let Step::Write(write) = step {
                        write.for_each_filled(visit);
                    }
                }
            }
        }
    }
}

fn are_steps_answered(steps: &[Write], outcomes: &[StepOutcome]) -> bool {
    let has_failed = matches!(outcomes.last(), Some(StepOutcome::Written(WriteOutcome::Failed(_))));
    (steps.len() == outcomes.len() || has_failed && steps.len() > outcomes.len())
        && steps.iter().zip(outcomes).all(|pair| match pair {
            (Write::DeleteRange { .. }, StepOutcome::Written(WriteOutcome::Batch { .. })) => true,
            (step, StepOutcome::Written(outcome)) => step.is_answered_by(outcome),
            (_, StepOutcome::Value(_)) => false,
        })
}
