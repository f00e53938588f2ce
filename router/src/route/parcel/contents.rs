//! The requests of a parcel: which may join, the operation that carries them, and each one's share of its answer.

use bytes::Bytes;
use flotilla_shard::request::OperationKind;
use flotilla_shard::{
    Answer, BatchChange, Condition, Expiry, Operation, Step, StepOutcome, Write, WriteOutcome,
};

/// The most bytes of a request in a parcel. The cost of a larger one lies in its bytes.
const ITEM_BYTES_MAX: usize = 2 << 10;

/// The number of requests for which a new parcel has room.
pub(super) const CAPACITY: usize = 16;

/// The key of a request that may join a parcel.
pub(super) fn key_of(operation: &Operation) -> Option<&Bytes> {
    let (key, value_bytes) = match operation {
        Operation::Get { key } | Operation::Write(Write::Add { key, .. }) => (key, 0),
        Operation::Write(Write::Put {
            key,
            value,
            condition: Condition::Always,
            return_previous: false,
            expiry: Expiry::Never,
        }) => (key, value.len()),
        _ => return None,
    };
    (key.len() + value_bytes <= ITEM_BYTES_MAX).then_some(key)
}

/// Requests of one kind, as the operation that carries them.
pub(super) struct Contents(pub(super) Operation);

impl Contents {
    pub(super) fn new(kind: OperationKind) -> Contents {
        Contents(match kind {
            OperationKind::Get => Operation::parcel_of_gets(Vec::with_capacity(CAPACITY)),
            OperationKind::Put => Operation::Write(Write::Batch {
                changes: Vec::with_capacity(CAPACITY),
                if_all_absent: false,
            }),
            _ => Operation::Write(Write::Atomic { guards: Vec::new(), steps: Vec::new() }),
        })
    }

    /// Adds a request for which [`key_of`] has a key.
    pub(super) fn push(&mut self, operation: Operation) {
        match (&mut self.0, operation) {
            (Operation::GetWithin { keys, .. }, Operation::Get { key }) => keys.push(key),
            (
                Operation::Write(Write::Batch { changes, .. }),
                Operation::Write(Write::Put { key, value, .. }),
            ) => changes.push(BatchChange::Put { key, value }),
            (Operation::Write(Write::Atomic { steps, .. }), Operation::Write(add)) => {
                steps.push(Step::Write(add))
            }
            _ => unreachable!("a parcel has requests of one kind"),
        }
    }

    /// Removes the last request.
    pub(super) fn pop(&mut self) -> Option<Operation> {
        Some(match &mut self.0 {
            Operation::GetWithin { keys, .. } => Operation::Get { key: keys.pop()? },
            Operation::Write(Write::Batch { changes, .. }) => {
                let BatchChange::Put { key, value } = changes.pop()? else {
                    unreachable!("a parcel has no deletes")
                };
                let (condition, expiry) = (Condition::Always, Expiry::Never);
                Operation::Write(Write::Put {
                    key,
                    value,
                    condition,
                    return_previous: false,
                    expiry,
                })
            }
            Operation::Write(Write::Atomic { steps, .. }) => match steps.pop()? {
                Step::Write(add) => Operation::Write(add),
                Step::Get { key } => Operation::Get { key },
            },
            _ => unreachable!("no other operation carries requests"),
        })
    }
}

/// Calls `share` with the answer of each of the `count` requests, in their order. It is never called if the outcome is
/// unknown: increments that have met a damaged row in the log have taken effect for the other keys.
pub(super) fn divide(answer: Answer, count: usize, share: impl FnMut(Answer)) {
    match answer {
        Answer::Values(entries) => entries.into_iter().map(Answer::Value).for_each(share),
        Answer::Written(WriteOutcome::Batch { version, written }) => {
            let put = |_| Answer::Written(WriteOutcome::Put { version, written, previous: None });
            (0..count).map(put).for_each(share);
        }
        Answer::Written(WriteOutcome::Atomic { outcomes: Some(outcomes), .. }) => {
            outcomes.into_iter().map(StepOutcome::into_answer).for_each(share);
        }
        _ => {}
    }
}
