//! Batches of writes that take effect together or not at all, and their results.

use crate::entry::{Expect, Version};
use crate::error::{Error, unexpected};
use crate::keys::{Keys, with_prefix};
use crate::options::{PutCondition, PutExpiry, PutOptions};
use crate::session::{SessionName, WriteName};
use bytes::{Bytes, BytesMut};
use flotilla_shard::pages::{alias, into_unaliased};
use flotilla_shard::{
    BatchChange, CommandFailure, Condition, ExpireCondition, Expiry, KeyRange, Kind, NewRow,
    Requirement, StepOutcome, Write, WriteOutcome,
};
use std::time::Duration;

/// From this many steps on, small keys and values share buffers, which saves two allocations for each.
const BUFFERED_STEPS_MIN: usize = 16;
const BUFFER_BYTES: usize = 16 << 10;

/// Writes that are applied atomically, in order, in whichever shards their keys lie: by
/// [`Engine::write`](crate::Engine::write), by [`Engine::apply`](crate::Engine::apply), which returns a result for each, or as a
/// part of a [`Transaction`](crate::Transaction).
///
/// Each step sees the effects of earlier steps. Conditions are checked against the rows as they
/// were before the batch. If a condition does not hold, or a step fails, nothing is written. Keys
/// and sizes are checked when the batch is written.
///
/// ```
/// # use flotilla_engine as flotilla;
/// let mut batch = flotilla::WriteBatch::new();
/// batch.add("account/1", -10).add("account/2", 10).delete("transfer/7");
/// batch.require("transfer/7", flotilla::Expect::Value(b"open"));
/// assert_eq!(batch.len(), 3);
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WriteBatch {
    pub(crate) steps: Vec<Step>,
    pub(crate) requirements: Vec<Requirement>,
    pub(crate) name: Option<(SessionName, WriteName)>,
    /// Spare room for the next keys and values.
    buffer: BytesMut,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    Row(NewRow),
    Add(Bytes, i64),
    Expire(Bytes, Expiry),
    DeleteRange(KeyRange),
}

/// The result of an applied batch.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Applied {
    /// The version of all values that the batch stored.
    pub version: Version,
    /// A result for each write, in their order. Conditions have none.
    pub steps: Vec<StepResult>,
}

/// The result of one write of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum StepResult {
    /// The result of a put.
    Stored,
    /// The result of [`WriteBatch::delete`]: true if the key was present.
    Deleted(bool),
    /// The result of [`WriteBatch::add`]: the new number.
    Sum(i64),
    /// The result of [`WriteBatch::expire`]: true if the key is present.
    Expires(bool),
    /// The result of a range deletion.
    Cleared,
}

impl StepResult {
    /// The new number, if the step was [`WriteBatch::add`].
    pub fn sum(self) -> Option<i64> {
        if let StepResult::Sum(sum) = self { Some(sum) } else { None }
    }
}

impl WriteBatch {
    /// Creates an empty batch.
    pub fn new() -> WriteBatch {
        WriteBatch::default()
    }

    /// Adds a write that stores `value` under `key`. Copies both.
    pub fn put(&mut self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> &mut WriteBatch {
        self.put_with(key, value, &PutOptions::default())
    }

    /// Adds a write that stores `value` under `key`, without copying.
    pub fn put_bytes(&mut self, key: Bytes, value: Bytes) -> &mut WriteBatch {
        self.push(Step::Row(NewRow {
            key,
            value: Some(value),
            expiry: Expiry::Never,
            kind: Kind::String,
        }))
    }

    /// As [`WriteBatch::put`], with the expiry from `options`. The conditions in `options` apply to
    /// the whole batch; the timeout is ignored.
    pub fn put_with(
        &mut self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        options: &PutOptions,
    ) -> &mut WriteBatch {
        if options.condition == PutCondition::IfAbsent {
            self.require(&key, Expect::Absent);
        } else if options.condition == PutCondition::IfPresent {
            self.require_present(&key);
        }
        if let Some(version) = options.version {
            self.require(&key, Expect::Version(version));
        }
        let (key, value) = (self.buffered(key.as_ref()), Some(self.buffered(value.as_ref())));
        self.push(Step::Row(NewRow {
            key,
            value,
            expiry: options.expiry.to_shard(),
            kind: Kind::String,
        }))
    }

    /// Adds the deletion of `key`, which may be absent.
    pub fn delete(&mut self, key: impl AsRef<[u8]>) -> &mut WriteBatch {
        let key = self.buffered(key.as_ref());
        self.push(Step::Row(NewRow { key, value: None, expiry: Expiry::Never, kind: Kind::String }))
    }

    /// Adds the deletion of all keys in `range`. The keys are locked and deleted one by one, which
    /// suits up to some tens of thousands. For more, use
    /// [`Engine::delete_range`](crate::Engine::delete_range), whose duration does not grow with
    /// their number.
    pub fn delete_range<K>(&mut self, range: impl Keys<K>) -> &mut WriteBatch {
        self.push(Step::DeleteRange(range.into_range()))
    }

    /// As [`WriteBatch::delete_range`], for the keys that begin with `prefix`.
    pub fn delete_prefix(&mut self, prefix: impl AsRef<[u8]>) -> &mut WriteBatch {
        self.delete_range(with_prefix(prefix))
    }

    /// Adds a write that does what [`Engine::add`](crate::Engine::add) does.
    pub fn add(&mut self, key: impl AsRef<[u8]>, number: i64) -> &mut WriteBatch {
        self.push(Step::Add(copy(key), number))
    }

    /// Adds a write that lets the value of `key` expire after `ttl`, if the key has a value.
    pub fn expire(&mut self, key: impl AsRef<[u8]>, ttl: Duration) -> &mut WriteBatch {
        self.push(Step::Expire(copy(key), PutExpiry::In(ttl).to_shard()))
    }

    /// Adds a condition on `key`, which need not be written.
    pub fn require(&mut self, key: impl AsRef<[u8]>, expect: Expect<'_>) -> &mut WriteBatch {
        self.requirements.push(Requirement { key: copy(key), expect: Some(expect.to_shard()) });
        self
    }

    /// Adds the condition that `key` has some value.
    pub fn require_present(&mut self, key: impl AsRef<[u8]>) -> &mut WriteBatch {
        self.requirements.push(Requirement { key: copy(key), expect: None });
        self
    }

    /// Gives the batch a request id, which makes it idempotent: it takes effect once, however often
    /// and by whichever process it is written. See [`Session`](crate::Session). A transaction
    /// refuses a batch with a request id.
    pub fn name(&mut self, session: SessionName, write: WriteName) -> &mut WriteBatch {
        self.name = Some((session, write));
        self
    }

    /// Number of writes in the batch.
    pub fn len(&self) -> usize {
        self.steps.len()
    }

    /// True if the batch contains no writes.
    pub fn is_empty(&self) -> bool {
        self.steps.is_empty()
    }

    fn buffered(&mut self, bytes: &[u8]) -> Bytes {
        if self.steps.len() < BUFFERED_STEPS_MIN || bytes.len() > BUFFER_BYTES / 16 {
            return copy(bytes);
        }
        if self.buffer.capacity() < bytes.len() {
            self.buffer = BytesMut::with_capacity(BUFFER_BYTES);
        }
        self.buffer.extend_from_slice(bytes);
        self.buffer.split().freeze()
    }

    fn push(&mut self, step: Step) -> &mut WriteBatch {
        self.steps.push(step);
        self
    }

    /// Converts the batch to the `Write` of the oldest data format that can express it. Plain
    /// deletions then read no rows. With `with_results`, the write returns a result for each step.
    pub(crate) fn into_write(self, with_results: bool) -> Write {
        let WriteBatch { mut steps, mut requirements, .. } = self;
        let required = requirements.iter_mut().map(|requirement| &mut requirement.key);
        for key in steps.iter_mut().filter_map(Step::key_mut).chain(required) {
            *key = alias(std::mem::take(key));
        }
        if with_results || !steps.iter().all(|step| matches!(step, Step::Row(_))) {
            let steps = steps.into_iter().map(|step| step.into_write(with_results)).collect();
            return Write::Steps { requirements, steps };
        }
        let row = |step| if let Step::Row(row) = step { Some(row) } else { None };
        write_of_rows(requirements, steps.into_iter().filter_map(row).collect())
    }
}

/// Builds the write for plain puts and deletes. Without conditions and expiries it is a
/// `Write::Batch`, which all data formats support.
fn write_of_rows(requirements: Vec<Requirement>, rows: Vec<NewRow>) -> Write {
    if !requirements.is_empty() || rows.iter().any(|row| row.expiry != Expiry::Never) {
        return Write::Conditional { requirements, rows };
    }
    let change = |NewRow { key, value, .. }| match value {
        Some(value) => BatchChange::Put { key, value },
        None => BatchChange::Delete { key },
    };
    Write::Batch { changes: rows.into_iter().map(change).collect(), if_all_absent: false }
}

fn copy(bytes: impl AsRef<[u8]>) -> Bytes {
    Bytes::copy_from_slice(bytes.as_ref())
}

impl Step {
    /// The step's key; `None` for a range deletion.
    pub(crate) fn key(&self) -> Option<&Bytes> {
        match self {
            Step::Row(NewRow { key, .. }) | Step::Add(key, _) | Step::Expire(key, _) => Some(key),
            Step::DeleteRange(_) => None,
        }
    }

    fn key_mut(&mut self) -> Option<&mut Bytes> {
        match self {
            Step::Row(NewRow { key, .. }) | Step::Add(key, _) | Step::Expire(key, _) => Some(key),
            Step::DeleteRange(_) => None,
        }
    }

    fn into_write(self, with_result: bool) -> Write {
        match self {
            Step::Row(NewRow { key, value: Some(value), expiry, .. }) => Write::Put {
                key,
                value,
                condition: Condition::Always,
                return_previous: false,
                expiry,
            },
            Step::Row(NewRow { key, .. }) if with_result => Write::Delete { keys: vec![key] },
            Step::Row(row) => write_of_rows(Vec::new(), vec![row]),
            Step::Add(key, delta) => Write::Add { key, delta },
            Step::Expire(key, expiry) => Write::Expire {
                key,
                expiry,
                condition: ExpireCondition::Always,
                return_value: false,
            },
            Step::DeleteRange(range) => Write::DeleteRange { range },
        }
    }
}

/// The keys of a batch's `add` steps, with their step indexes, for error messages.
pub(crate) struct Counters(Vec<(usize, Bytes)>);

impl Counters {
    pub(crate) fn of(batch: &WriteBatch) -> Counters {
        let sums = batch.steps.iter().enumerate().filter(|(_, step)| matches!(step, Step::Add(..)));
        Counters(sums.filter_map(|(at, step)| Some((at, step.key()?.clone()))).collect())
    }

    /// Converts the shard's outcome to the batch's result. The outcome has step results only for a
    /// [`Write::Steps`].
    pub(crate) fn applied(&self, outcome: WriteOutcome) -> Result<Applied, Error> {
        let (version, outcomes) = match outcome {
            WriteOutcome::Batch { version, .. } => (version, Vec::new()),
            WriteOutcome::Atomic { version, outcomes: Some(outcomes) } => (version, outcomes),
            WriteOutcome::Unmet { key } => return Err(Error::Unmet { key: into_unaliased(key) }),
            other => unexpected(&other),
        };
        let steps = outcomes.into_iter().enumerate().map(|(at, outcome)| self.result(at, outcome));
        Ok(Applied { version: Version(version), steps: steps.collect::<Result<_, _>>()? })
    }

    fn result(&self, at: usize, outcome: StepOutcome) -> Result<StepResult, Error> {
        let StepOutcome::Written(outcome) = outcome else { unexpected(&outcome) };
        Ok(match outcome {
            WriteOutcome::Put { .. } => StepResult::Stored,
            WriteOutcome::Deleted { count, .. } => StepResult::Deleted(count > 0),
            WriteOutcome::Number(sum) => StepResult::Sum(sum),
            WriteOutcome::Expired { changed, .. } => StepResult::Expires(changed),
            WriteOutcome::Batch { .. } => StepResult::Cleared,
            WriteOutcome::Failed(failure) => {
                let counter = self.0.iter().find(|(place, _)| *place == at);
                // If this step is no `add`, the outcome belongs to another batch with the same
                // request id.
                return Err(counter.map_or(Error::NameTaken, |(_, key)| of_sum(&failure, key)));
            }
            other => unexpected(&other),
        })
    }
}

/// Converts the failure of an `add` on `key` to an error.
pub(crate) fn of_sum(failure: &CommandFailure, key: &Bytes) -> Error {
    let key = &into_unaliased(key.clone());
    match failure {
        CommandFailure::NotAnInteger => Error::NotANumber { key: key.clone() },
        CommandFailure::Overflow => Error::Overflow { key: key.clone() },
        CommandFailure::WrongType => Error::of_collection(key, None),
        other => Error::of_failure(other),
    }
}
