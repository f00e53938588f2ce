//! An in-memory map as the backend. Operations take effect when they are completed: at once, or
//! when the test releases them, in any order.

use crate::backend::Backend;
use bytes::Bytes;
use flotilla_router::{Page, PageOptions, RouteError};
use flotilla_shard::{
    Answer, BatchChange, CommandFailure, Condition, Entry, KeyRange, Operation, Origin, Step,
    StepOutcome, Write, WriteOutcome,
};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Instant;
use tokio::sync::oneshot;

type Outcome = Result<Answer, RouteError>;

#[derive(Clone, Default)]
pub(super) struct Fake {
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    map: BTreeMap<Bytes, Entry>,
    version: u64,
    /// The request ids of the writes that were started with `start_as`.
    origins: Vec<Origin>,
    /// Operations complete only when the test releases them.
    holding: bool,
    held: Vec<(Operation, oneshot::Sender<Outcome>)>,
    /// Operations started so far.
    started: usize,
    failure: Option<RouteError>,
    /// Atomic writes with more steps are refused as too large.
    steps_max: Option<usize>,
    /// Reads whose values total more bytes are refused as too large for one message.
    message_bytes_max: Option<usize>,
}

pub(super) struct FakePending(oneshot::Receiver<Outcome>);

impl Future for FakePending {
    type Output = Outcome;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Outcome> {
        Pin::new(&mut self.0)
            .poll(context)
            .map(|answer| answer.unwrap_or(Err(RouteError::Timeout { maybe_committed: true })))
    }
}

impl Fake {
    pub(super) fn holding() -> Fake {
        let fake = Fake::default();
        fake.state.lock().holding = true;
        fake
    }

    /// From now on every operation fails with this error.
    pub(super) fn fail(&self, failure: RouteError) {
        self.state.lock().failure = Some(failure);
    }

    /// From now on atomic writes with more steps are refused.
    pub(super) fn limit_steps(&self, steps_max: usize) {
        self.state.lock().steps_max = Some(steps_max);
    }

    /// From now on reads of several values with more bytes are refused.
    pub(super) fn limit_messages(&self, bytes_max: usize) {
        self.state.lock().message_bytes_max = Some(bytes_max);
    }

    /// The value of a key as a number; 0 if there is none.
    pub(super) fn number(&self, key: &str) -> usize {
        let entry = self.state.lock().entry(&Bytes::copy_from_slice(key.as_bytes()));
        entry.map_or(0, |entry| String::from_utf8_lossy(&entry.value).parse().unwrap())
    }

    pub(super) fn put(&self, key: &str, value: impl Into<Bytes>) {
        self.state.lock().store(Bytes::copy_from_slice(key.as_bytes()), value.into());
    }

    pub(super) fn remove(&self, key: &str) {
        self.state.lock().map.remove(key.as_bytes());
    }

    /// The number of operations started so far.
    pub(super) fn started(&self) -> usize {
        self.state.lock().started
    }

    /// The request ids of the writes that were started with `start_as`.
    pub(super) fn origins(&self) -> Vec<Origin> {
        self.state.lock().origins.clone()
    }

    /// The number of operations that wait to be released.
    pub(super) fn held(&self) -> usize {
        self.state.lock().held.len()
    }

    /// Executes and completes one of the held operations.
    pub(super) fn release(&self, index: usize) {
        let mut state = self.state.lock();
        let (operation, reply) = state.held.remove(index);
        let outcome = state.execute(operation);
        let _ = reply.send(outcome);
    }
}

impl State {
    fn execute(&mut self, operation: Operation) -> Outcome {
        if let Some(failure) = &self.failure {
            return Err(failure.clone());
        }
        Ok(match operation {
            Operation::Cut { .. }
            | Operation::HasKeys { .. }
            | Operation::Restoring { .. }
            | Operation::Changes { .. }
            | Operation::Wait(_)
            | Operation::Handover(_) => {
                unreachable!("no command makes or restores backups")
            }
            Operation::GetMarked { .. } | Operation::LockedPage { .. } => {
                unreachable!("only routers ask so")
            }
            Operation::Get { key } => Answer::Value(self.entry(&key)),
            Operation::Watch { keys } => {
                Answer::Values(keys.iter().map(|key| self.entry(key)).collect())
            }
            Operation::GetMany { keys } | Operation::GetWithin { keys, .. } => {
                let values: Vec<_> = keys.iter().map(|key| self.entry(key)).collect();
                let bytes: usize = values.iter().flatten().map(|entry| entry.value.len()).sum();
                if let Some(bytes_max) = self.message_bytes_max.filter(|max| bytes > *max) {
                    let (bytes, bytes_max) = (bytes as u64, bytes_max as u64);
                    return Err(RouteError::TooLarge { bytes, bytes_max });
                }
                Answer::Values(values)
            }
            Operation::Count { range } => {
                Answer::Count(self.map.keys().filter(|key| range.contains(key)).count() as u64)
            }
            Operation::Page { .. } => unreachable!("pages are requested by another call"),
            Operation::Write(write) => Answer::Written(self.write(write)),
        })
    }

    fn write(&mut self, write: Write) -> WriteOutcome {
        match write {
            Write::Put { key, value, condition, return_previous, .. } => {
                let previous = self.entry(&key);
                let written = match condition {
                    Condition::Always => true,
                    Condition::IfAbsent => previous.is_none(),
                    Condition::IfPresent => previous.is_some(),
                };
                if written {
                    self.store(key, value);
                }
                let previous = previous.filter(|_| return_previous);
                WriteOutcome::Put { version: self.version, written, previous }
            }
            Write::Delete { keys } => {
                let count = keys.iter().filter_map(|key| self.map.remove(key)).count() as u64;
                WriteOutcome::Deleted { version: self.version, count }
            }
            Write::Take { key } => WriteOutcome::Taken(self.map.remove(&key)),
            Write::Add { key, delta } => {
                let text = self.entry(&key).map_or("0".into(), |entry| entry.value);
                let number = std::str::from_utf8(&text).ok().and_then(|text| text.parse().ok());
                let Some(number) = number else {
                    return WriteOutcome::Failed(CommandFailure::NotAnInteger);
                };
                let number: i64 = number;
                self.store(key, (number + delta).to_string().into());
                WriteOutcome::Number(number + delta)
            }
            Write::Append { key, value } => {
                let mut all = self.entry(&key).map_or(Vec::new(), |entry| entry.value.to_vec());
                all.extend(value);
                let length = all.len() as u64;
                self.store(key, all.into());
                WriteOutcome::Length(length)
            }
            Write::Batch { changes, if_all_absent } => {
                let free = changes.iter().all(|change| !self.map.contains_key(change.key()));
                let written = free || !if_all_absent;
                for change in changes {
                    match change {
                        BatchChange::Put { key, value } if written => self.store(key, value),
                        BatchChange::Delete { key } if written => drop(self.map.remove(&key)),
                        _ => {}
                    }
                }
                WriteOutcome::Batch { version: self.version, written }
            }
            Write::Atomic { steps, .. } if self.steps_max.is_some_and(|max| steps.len() > max) => {
                WriteOutcome::Failed(CommandFailure::TooLarge)
            }
            Write::Atomic { guards, steps } => {
                let version_of = |key| self.entry(key).map_or(0, |entry| entry.version);
                let holds = guards.iter().all(|guard| version_of(&guard.key) == guard.version);
                let outcomes = holds.then(|| {
                    let outcome = |step| match step {
                        Step::Get { key } => StepOutcome::Value(self.entry(&key)),
                        Step::Write(write) => StepOutcome::Written(self.write(write)),
                    };
                    steps.into_iter().map(outcome).collect()
                });
                WriteOutcome::Atomic { version: self.version, outcomes }
            }
            Write::Rename { from, to, only_if_absent } => match self.entry(&from) {
                None => WriteOutcome::Failed(CommandFailure::NoSuchKey),
                Some(entry) => {
                    let renamed = !only_if_absent || !self.map.contains_key(&to);
                    if renamed {
                        self.map.remove(&from);
                        self.store(to, entry.value);
                    }
                    WriteOutcome::Renamed { version: self.version, renamed }
                }
            },
            Write::Copy { from, to, replace } => {
                let source = self.entry(&from).filter(|_| replace || !self.map.contains_key(&to));
                let copied = source.is_some();
                source.into_iter().for_each(|entry| self.store(to.clone(), entry.value));
                WriteOutcome::Copied { version: self.version, copied }
            }
            Write::DeleteRange { range } => {
                self.map.retain(|key, _| !range.contains(key));
                WriteOutcome::RangeDeleted { version: self.version }
            }
            other => unreachable!("no test uses {other:?}"),
        }
    }

    fn store(&mut self, key: Bytes, value: Bytes) {
        self.version += 1;
        self.map.insert(
            key,
            Entry {
                value,
                version: self.version,
                expires_at_ms: None,
                left_ms: None,
                kind: flotilla_shard::Kind::String,
            },
        );
    }

    fn entry(&self, key: &Bytes) -> Option<Entry> {
        self.map.get(key).cloned()
    }
}

impl Backend for Fake {
    type Pending = FakePending;

    fn start(&self, operation: Operation, _: Instant) -> FakePending {
        let (reply, receiver) = oneshot::channel();
        let mut state = self.state.lock();
        state.started += 1;
        if state.holding {
            state.held.push((operation, reply));
        } else {
            let outcome = state.execute(operation);
            let _ = reply.send(outcome);
        }
        FakePending(receiver)
    }

    fn start_as(&self, origin: Origin, operation: Operation, deadline: Instant) -> FakePending {
        self.state.lock().origins.push(origin);
        self.start(operation, deadline)
    }

    fn start_all(&self, operations: Vec<Operation>, deadline: Instant) -> Vec<FakePending> {
        operations.into_iter().map(|operation| self.start(operation, deadline)).collect()
    }

    /// Pages end at every third key, as if there were small shards.
    fn page(
        &self,
        range: KeyRange,
        options: PageOptions,
        _: Instant,
    ) -> impl Future<Output = Result<Page, RouteError>> + Send + 'static {
        let state = self.state.lock();
        let rows_max = options.rows_max.min(3) as usize;
        let mut inside = state.map.range(range.start.clone()..);
        let within = |key: &Bytes| range.end.as_ref().is_none_or(|end| key < end);
        let mut rows: Vec<(Bytes, Entry)> = Vec::new();
        let mut bytes = 0;
        let rest = loop {
            match inside.next() {
                Some((key, entry)) if within(key) => {
                    let value = match options.keys_only {
                        true => Bytes::new(),
                        false => entry.value.clone(),
                    };
                    bytes += (key.len() + value.len()) as u64;
                    let is_full = rows.len() == rows_max || bytes > options.bytes_max;
                    if is_full && !rows.is_empty() {
                        break Some(KeyRange { start: key.clone(), end: range.end.clone() });
                    }
                    rows.push((key.clone(), Entry { value, ..entry.clone() }));
                }
                _ => break None,
            }
        };
        std::future::ready(Ok(Page { rows, rest }))
    }

    fn count(
        &self,
        range: KeyRange,
        deadline: Instant,
    ) -> impl Future<Output = Result<u64, RouteError>> + Send + 'static {
        let pending = self.start(Operation::Count { range }, deadline);
        async move {
            match pending.await? {
                Answer::Count(count) => Ok(count),
                other => unreachable!("a count resulted in {other:?}"),
            }
        }
    }

    fn delete_range(
        &self,
        range: KeyRange,
        deadline: Instant,
    ) -> impl Future<Output = Result<(), RouteError>> + Send + 'static {
        let pending = self.start(Operation::Write(Write::DeleteRange { range }), deadline);
        async move { pending.await.map(|_| ()) }
    }

    fn get_many(
        &self,
        keys: Vec<Bytes>,
        deadline: Instant,
    ) -> impl Future<Output = Result<Vec<Option<Entry>>, RouteError>> + Send + 'static {
        let pending = self.start(Operation::GetMany { keys }, deadline);
        async move {
            match pending.await? {
                Answer::Values(values) => Ok(values),
                other => unreachable!("a read of many resulted in {other:?}"),
            }
        }
    }

    fn watch(
        &self,
        keys: Vec<Bytes>,
        deadline: Instant,
    ) -> impl Future<Output = Result<Vec<Option<Entry>>, RouteError>> + Send + 'static {
        let pending = self.start(Operation::Watch { keys }, deadline);
        async move {
            match pending.await? {
                Answer::Values(versions) => Ok(versions),
                other => unreachable!("a read of versions resulted in {other:?}"),
            }
        }
    }

    fn delete_many(
        &self,
        keys: Vec<Bytes>,
        deadline: Instant,
    ) -> impl Future<Output = Result<u64, RouteError>> + Send + 'static {
        let pending = self.start(Operation::Write(Write::Delete { keys }), deadline);
        async move {
            match pending.await? {
                Answer::Written(WriteOutcome::Deleted { count, .. }) => Ok(count),
                other => unreachable!("a deletion resulted in {other:?}"),
            }
        }
    }
}
