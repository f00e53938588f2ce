//! [`Write`]: the changes that clients ask for, and their encoding in the log and between nodes.
//!
//! Invariants:
//!
//! * Tags 1 to 7 are those of the first format and keep its encoding, so the log of an older release decodes
//!   to the same writes. A field that was added later has a tag of its own, which is used only when the older
//!   tag cannot express the write.
//! * The steps of a write have no steps themselves, so no input can exhaust the decoder's stack.

use super::{
    Call, Called, Expect, Expiry, Guard, HandoverStep, NewRow, Requirement, RestoreStep,
    TransactionStep,
};
use crate::codec;
use crate::codec::Codec;
use bytes::Bytes;
use flotilla_storage::KeyRange;

/// The condition for setting an expiry. A key without expiry counts as one that expires at
/// infinity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExpireCondition {
    /// Always.
    Always,
    /// Only when the key does not expire yet.
    IfNone,
    /// Only when the key expires already.
    IfSome,
    /// Only when the new expiry is later.
    IfGreater,
    /// Only when the new expiry is earlier.
    IfLess,
    /// Only when the key expires already and the new expiry is earlier.
    IfSomeAndLess,
}

codec! {
    enum ExpireCondition, unknown "unknown condition of an expiry" {
        [0] => Always,
        [1] => IfNone,
        [2] => IfSome,
        [3] => IfGreater,
        [4] => IfLess,
        [5] => IfSomeAndLess,
    }
}

/// The condition for a put.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    /// Always.
    Always,
    /// Only if the key is absent.
    IfAbsent,
    /// Only if the key exists.
    IfPresent,
}

codec! {
    #[inline]
    enum Condition, unknown "unknown condition of a put" {
        [0] => Always,
        [1] => IfAbsent,
        [2] => IfPresent,
    }
}

/// One change of an atomic batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BatchChange {
    /// Stores a value.
    Put {
        /// The key.
        key: Bytes,
        /// The value.
        value: Bytes,
    },
    /// Removes a key; no effect if it is absent.
    Delete {
        /// The key.
        key: Bytes,
    },
}

codec! {
    enum BatchChange, min 5, unknown "unknown change in a batch" {
        [1] => Put { key, value },
        [2] => Delete { key },
    }
}

impl BatchChange {
    /// The key that the change touches.
    pub fn key(&self) -> &Bytes {
        match self {
            BatchChange::Put { key, .. } | BatchChange::Delete { key } => key,
        }
    }
}

/// A change. In a log all its keys lie in one shard; the router makes a transaction of one that needs several.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Write {
    /// Stores a value, under a condition.
    Put {
        /// The key.
        key: Bytes,
        /// The value.
        value: Bytes,
        /// The condition.
        condition: Condition,
        /// Whether the outcome contains the previous value.
        return_previous: bool,
        /// The effect on the key's expiry.
        expiry: Expiry,
    },
    /// Removes keys and counts those that existed.
    Delete {
        /// The keys; one listed twice counts once.
        keys: Vec<Bytes>,
    },
    /// Stores or removes a value if the current one is as expected.
    CompareAndSwap {
        /// The key.
        key: Bytes,
        /// The expected current value.
        expect: Expect,
        /// The new value; `None` removes the key.
        new: Option<Bytes>,
        /// The effect on the key's expiry.
        expiry: Expiry,
    },
    /// Adds to a decimal integer and keeps the expiry; an absent key counts as 0.
    Add {
        /// The key.
        key: Bytes,
        /// The summand, may be negative.
        delta: i64,
    },
    /// Adds to a decimal number and keeps the expiry; an absent key counts as 0.
    AddFloat {
        /// The key.
        key: Bytes,
        /// The summand, in decimal.
        delta: Bytes,
    },
    /// Appends to a value and keeps the expiry; an absent key counts as empty.
    Append {
        /// The key.
        key: Bytes,
        /// The bytes to append.
        value: Bytes,
    },
    /// Overwrites a part of a value and keeps the expiry; an absent key counts as empty, and a gap
    /// between the end of a short value and the offset is filled with zero bytes. Writing no bytes
    /// changes nothing.
    SetRange {
        /// The key.
        key: Bytes,
        /// The offset of the first byte.
        offset: u64,
        /// The new bytes.
        value: Bytes,
    },
    /// Sets or removes the expiry of an existing key.
    Expire {
        /// The key.
        key: Bytes,
        /// The new expiry.
        expiry: Expiry,
        /// The condition; [`Expiry::Never`] and [`Expiry::Keep`] have none.
        condition: ExpireCondition,
        /// Whether the outcome contains the value.
        return_value: bool,
    },
    /// Removes a key and returns its value.
    Take {
        /// The key.
        key: Bytes,
    },
    /// Moves a value, with its expiry, to another key.
    Rename {
        /// The old key; fails if it is absent.
        from: Bytes,
        /// The new key.
        to: Bytes,
        /// Only if the new key is absent.
        only_if_absent: bool,
    },
    /// Copies a value, with its expiry, to another key.
    Copy {
        /// The source key; no effect if it is absent.
        from: Bytes,
        /// The target key.
        to: Bytes,
        /// Also if the target key exists.
        replace: bool,
    },
    /// Several changes at once, all or none, in order. Puts of a batch do not expire.
    Batch {
        /// The changes.
        changes: Vec<BatchChange>,
        /// Only if all keys are absent.
        if_all_absent: bool,
    },
    /// Several writes and reads at once, in order, if all guards hold. Each sees the effects of
    /// those before it; one that fails does not affect the others.
    Atomic {
        /// Conditions on keys.
        guards: Vec<Guard>,
        /// The writes and reads.
        steps: Vec<Step>,
    },
    /// Removes the listed keys that have expired. No visible change for readers.
    Reap {
        /// The keys to check.
        keys: Vec<Bytes>,
    },
    /// Removes every key of a range that the shard holds.
    DeleteRange {
        /// Clipped to the shard's own range when applied.
        range: KeyRange,
    },
    /// Runs a call on the leader. Only sent between nodes, never logged.
    Call(Box<Call>),
    /// The effects of a batch of calls. From format 10 on.
    Called(Box<Called>),
    /// A step of a restore. From format 10 on.
    Restore {
        /// The number of the restore.
        restore: u64,
        /// The part of the restored range that the shard holds.
        range: KeyRange,
        /// The step. Boxed, because it is rare and long.
        step: Box<RestoreStep>,
    },
    /// Writes rows, in order, if all requirements hold before. From format 15 on.
    Conditional {
        /// Conditions on keys.
        requirements: Vec<Requirement>,
        /// The changes.
        rows: Vec<NewRow>,
    },
    /// A step of a write over several shards. From format 15 on.
    Transaction {
        /// The keys by which the step is routed to a shard.
        range: KeyRange,
        /// The step.
        step: Box<TransactionStep>,
    },
    /// A step by which keys move between two shards. It is addressed to a group. From format 16 on.
    Handover(Box<HandoverStep>),
    /// Several writes in order, all or nothing, if all requirements hold beforehand. The outcome is
    /// that of an atomic write, up to the first step that fails. From format 17 on.
    Steps {
        /// Conditions on keys.
        requirements: Vec<Requirement>,
        /// Puts, deletes, batches, increments and expiry changes. The router also accepts range
        /// deletes: it locks the range and deletes its keys one by one.
        steps: Vec<Write>,
    },
    /// Makes the shard keep the changes of a range for an hour. The outcome is that of a batch,
    /// with the shard's version. From format 17 on.
    Watch {
        /// The part of the watched range that the shard holds.
        range: KeyRange,
    },
    /// Removes pages of collections that no longer exist. Only leaders write it. From format 19 on.
    Sweep {
        /// The stored keys of the pages.
        pages: Vec<Bytes>,
    },
}

// The tags that the rules for steps refer to.
const PUT: u8 = 1;
const DELETE: u8 = 2;
const ADD: u8 = 4;
const BATCH: u8 = 6;
const DELETE_RANGE: u8 = 7;
const PUT_EXPIRING: u8 = 8;
const EXPIRE: u8 = 13;
const ATOMIC: u8 = 17;
const RESTORE: u8 = 19;

codec! {
    // Tags from 129 on belong to `Change`.
    pub enum Write, unknown "unknown kind of write" {
        [PUT] => Put { condition, return_previous, expiry = Expiry::Never, key, value },
        [DELETE] => Delete { keys },
        [3] => CompareAndSwap { expiry = Expiry::Never, key, expect, new },
        [ADD] => Add { key, delta } size(key.len() + 8),
        [5] => Append { key, value },
        [BATCH] => Batch { changes, if_all_absent = false },
        [DELETE_RANGE] => DeleteRange { range },
        [PUT_EXPIRING] => Put { condition, return_previous, expiry, key, value },
        [9] => CompareAndSwap { expiry, key, expect, new },
        [10] => Batch { changes, if_all_absent = true },
        [11] => AddFloat { key, delta },
        [12] => SetRange { key, offset, value },
        [EXPIRE] => Expire { key, expiry, condition, return_value } size(key.len() + 8),
        [14] => Take { key },
        [15] => Rename { from, to, only_if_absent },
        [16] => Copy { from, to, replace },
        [ATOMIC] => Atomic { guards, steps },
        [18] => Reap { keys },
        [RESTORE] => Restore { restore, range, step } size(step.payload_len()),
        [20] => Call(call),
        [21] => Called(called),
        [22] => Conditional { requirements, rows },
        [23] => Transaction { range, step } size(step.payload_len()),
        [24] => Handover(step),
        [25] => Steps { requirements, steps via batch_steps }
            size(requirements.payload_len() + steps.payload_len()),
        [26] => Watch { range },
        [27] => Sweep { pages },
    }
}

impl Write {
    /// Bytes of keys and values, for budgets.
    pub fn payload_bytes(&self) -> u64 {
        self.payload_len() as u64
    }
}

/// The steps of [`Write::Steps`]: a list of writes, of a few kinds only.
mod batch_steps {
    use super::{ADD, BATCH, DELETE, EXPIRE, PUT, PUT_EXPIRING, Write};
    use crate::codec::{DecodeError, Reader, Writer};

    pub(super) fn encode(steps: &[Write], out: &mut Writer<'_>) {
        out.list(steps, Write::encode);
    }

    pub(super) fn decode(input: &mut Reader) -> Result<Vec<Write>, DecodeError> {
        input.list(5, |input| match input.peek() {
            Some(PUT | PUT_EXPIRING | DELETE | BATCH | ADD | EXPIRE) => Write::decode(input),
            _ => Err(DecodeError("a step of a batch that cannot be one")),
        })
    }
}

/// One step of [`Write::Atomic`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Any write of single keys but [`Write::Atomic`].
    Write(Write),
    /// Reads a value.
    Get {
        /// The key.
        key: Bytes,
    },
}

codec! {
    enum Step,
    min 5,
    refuse [1, ATOMIC | DELETE_RANGE | RESTORE..=u8::MAX, ..] "a step of an atomic write that cannot be one",
    unknown "unknown step of an atomic write" {
        [1] => Write(write),
        [2] => Get { key },
    }
}
