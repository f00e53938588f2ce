//! What an operation asks for, where its variant does not say so.

use crate::request::{CutAnswer, CutStep, Operation, ReadPointStep};
use flotilla_storage::KeyRange;

/// What an operation asks for.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose<'a> {
    /// A step of the backup `point`.
    Backup { point: u64, range: &'a KeyRange, step: BackupStep<'a> },
    /// A step of the read point whose pin has this `number`.
    ReadPoint { number: u64, range: &'a KeyRange, step: &'a ReadPointStep },
    /// A page of a scan by the transaction that has locked `range`.
    LockedPage {
        range: &'a KeyRange,
        rows_max: u32,
        bytes_max: u64,
        reverse: bool,
        keys_only: bool,
    },
    /// A count that stops after half of the time until its deadline.
    CountSlice { range: &'a KeyRange },
    /// What the operation's variant says.
    Plain,
}

/// The variants of [`CutStep`] that belong to backups, which are described there.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BackupStep<'a> {
    Drain { lost: &'a [KeyRange] },
    Pin,
    Confirm,
    Record,
    Chunk { after: Option<&'a [u8]>, since: u64, bytes_max: u32 },
    Keep,
    Release,
}

impl BackupStep<'_> {
    /// True if `answer` has the right type for this step.
    pub(crate) fn is_answered_by(&self, answer: &CutAnswer) -> bool {
        matches!(
            (self, answer),
            (_, CutAnswer::Over)
                | (Self::Pin, CutAnswer::Pinned(_))
                | (
                    Self::Drain { .. } | Self::Confirm | Self::Keep | Self::Release,
                    CutAnswer::Done
                )
                | (Self::Record, CutAnswer::Record(_))
                | (Self::Chunk { .. }, CutAnswer::Chunk(_))
        )
    }
}

impl Operation {
    /// What the operation asks for.
    #[doc(hidden)]
    #[inline]
    pub fn purpose(&self) -> Purpose<'_> {
        match *self {
            Operation::Cut { cut, ref range, ref step } => purpose_of_cut(cut, range, step),
            Operation::LockedPage { ref range, rows_max, bytes_max, keys_only } => {
                Purpose::LockedPage { range, rows_max, bytes_max, reverse: false, keys_only }
            }
            Operation::Page { ref range, .. } if self.is_count_slice() => {
                Purpose::CountSlice { range }
            }
            _ => Purpose::Plain,
        }
    }

    /// The read of a page of `range` by the transaction that has locked it. `reverse` needs format 20.
    pub fn locked_page(
        range: KeyRange,
        rows_max: u32,
        bytes_max: u64,
        reverse: bool,
        keys_only: bool,
    ) -> Operation {
        if !reverse {
            return Operation::LockedPage { range, rows_max, bytes_max, keys_only };
        }
        let step = CutStep::LockedPageBack { rows_max, bytes_max, keys_only };
        Operation::Cut { cut: 0, range, step }
    }
}

impl ReadPointStep {
    /// The operation that carries this step for the pin `number` of `range`.
    pub fn into_operation(self, number: u64, range: KeyRange) -> Operation {
        Operation::Cut { cut: number, range, step: CutStep::ReadPoint(Box::new(self)) }
    }
}

fn purpose_of_cut<'a>(number: u64, range: &'a KeyRange, step: &'a CutStep) -> Purpose<'a> {
    let backup = |step| Purpose::Backup { point: number, range, step };
    match *step {
        CutStep::Drain { ref lost } => backup(BackupStep::Drain { lost }),
        CutStep::Pin => backup(BackupStep::Pin),
        CutStep::Confirm => backup(BackupStep::Confirm),
        CutStep::Record => backup(BackupStep::Record),
        CutStep::Chunk { ref after, since, bytes_max } => {
            backup(BackupStep::Chunk { after: after.as_deref(), since, bytes_max })
        }
        CutStep::Keep => backup(BackupStep::Keep),
        CutStep::Release => backup(BackupStep::Release),
        CutStep::ReadPoint(ref step) => Purpose::ReadPoint { number, range, step },
        CutStep::LockedPageBack { rows_max, bytes_max, keys_only } => {
            Purpose::LockedPage { range, rows_max, bytes_max, reverse: true, keys_only }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_operation_has_the_purpose_that_it_was_made_for() {
        let range = &KeyRange::whole();
        for reverse in [false, true] {
            assert_eq!(
                Operation::locked_page(range.clone(), 1, 2, reverse, true).purpose(),
                Purpose::LockedPage { range, rows_max: 1, bytes_max: 2, reverse, keys_only: true }
            );
        }
        assert_eq!(
            ReadPointStep::Open.into_operation(7, range.clone()).purpose(),
            Purpose::ReadPoint { number: 7, range, step: &ReadPointStep::Open }
        );
        assert_eq!(Operation::count_slice(range.clone()).purpose(), Purpose::CountSlice { range });
        let empty_page = Operation::Page {
            range: range.clone(),
            rows_max: 0,
            bytes_max: 0,
            reverse: false,
            keys_only: true,
        };
        assert_eq!(empty_page.purpose(), Purpose::Plain);
    }
}
