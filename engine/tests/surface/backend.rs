//! Implementations of the Redis server's [`Backend`], as a program outside of this repository writes them. The test is
//! that they compile.
//!
//! [`Minimal`] has only the required items, so it fails if the trait gets another one or loses a default. [`Complete`]
//! overrides every method, so it fails if one is removed or gets another signature. [`calls`] holds the bounds that
//! generic callers rely on. The functions at the end use the types in these signatures.
//!
//! What is absent: an override of `change_users`. Its error type has no public name, so a program can only call it.
#![allow(dead_code, reason = "most of this file only has to compile")]

use bytes::Bytes;
use flotilla::server::resp::{Backend, RespServer, Wiring};
use flotilla_router::cursors::Positions;
use flotilla_router::questions::Answers;
use flotilla_router::{Page, PageOptions, RouteError, Router};
use flotilla_shard::{
    Answer, BatchChange, CommandFailure, Condition, Entry, Expect, ExpireCondition, Expiry,
    GroupId, Guard, KeyRange, Kind, Operation, Origin, Step, StepOutcome, Write, WriteOutcome,
};
use std::cell::Cell;
use std::collections::BTreeMap;
use std::future::{Future, pending};
use std::net::TcpListener;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

type Entries = Result<Vec<Option<Entry>>, RouteError>;

/// The weakest future that a method may return: it is `Send`, but neither `Sync` nor `Unpin`.
async fn never<T>() -> T {
    let unshared = Cell::new(());
    pending::<()>().await;
    unshared.get();
    unreachable!("a pending future never ends")
}

/// The required items of the trait.
macro_rules! required_items {
    () => {
        type Pending = Pin<Box<dyn Future<Output = Result<Answer, RouteError>> + Send>>;

        fn start(&self, _: Operation, _: Instant) -> Self::Pending {
            Box::pin(never())
        }

        fn start_as(&self, _: Origin, _: Operation, _: Instant) -> Self::Pending {
            Box::pin(never())
        }

        fn start_all(&self, _: Vec<Operation>, _: Instant) -> Vec<Self::Pending> {
            Vec::new()
        }

        fn page(
            &self,
            _: KeyRange,
            _: PageOptions,
            _: Instant,
        ) -> impl Future<Output = Result<Page, RouteError>> + Send + 'static {
            never()
        }

        fn count(
            &self,
            _: KeyRange,
            _: Instant,
        ) -> impl Future<Output = Result<u64, RouteError>> + Send + 'static {
            never()
        }

        fn delete_range(
            &self,
            _: KeyRange,
            _: Instant,
        ) -> impl Future<Output = Result<(), RouteError>> + Send + 'static {
            never()
        }

        fn get_many(
            &self,
            _: Vec<Bytes>,
            _: Instant,
        ) -> impl Future<Output = Entries> + Send + 'static {
            never()
        }

        fn delete_many(
            &self,
            _: Vec<Bytes>,
            _: Instant,
        ) -> impl Future<Output = Result<u64, RouteError>> + Send + 'static {
            never()
        }
    };
}

/// A backend with only the required items, and no more traits than a backend must implement.
#[derive(Clone)]
struct Minimal;

impl Backend for Minimal {
    required_items!();
}

#[derive(Clone)]
struct Complete;

impl Backend for Complete {
    required_items!();

    fn start_wait(&self, _: Operation, _: Instant) -> Self::Pending {
        Box::pin(never())
    }

    fn shard_range(&self, _: &[u8]) -> Option<KeyRange> {
        None
    }

    fn router(&self) -> Option<&Router> {
        None
    }

    fn share_positions(&self, positions: Arc<dyn Positions>) {
        let _: Option<Bytes> = kept(positions).position(1_u64);
    }

    fn answer_questions(&self, answers: Arc<dyn Answers>) {
        let _: Bytes = kept(answers).answer(Bytes::new());
    }

    fn ask_others(
        &self,
        _: Bytes,
        _: Instant,
    ) -> impl Future<Output = Vec<Bytes>> + Send + 'static {
        never()
    }

    fn position(
        &self,
        _: u64,
        _: u64,
        _: Instant,
    ) -> impl Future<Output = Option<Bytes>> + Send + 'static {
        never()
    }

    fn page_nearby(
        &self,
        _: KeyRange,
        _: PageOptions,
        _: Instant,
    ) -> impl Future<Output = Result<Page, RouteError>> + Send + 'static {
        never()
    }

    fn get_within(
        &self,
        _: Vec<Bytes>,
        _: u64,
        _: bool,
        _: Instant,
    ) -> impl Future<Output = Entries> + Send + 'static {
        never()
    }

    fn watch(&self, _: Vec<Bytes>, _: Instant) -> impl Future<Output = Entries> + Send + 'static {
        never()
    }

    fn loaded_script(
        &self,
        _: [u8; 20],
        _: Instant,
    ) -> impl Future<Output = Result<Option<Bytes>, RouteError>> + Send + 'static {
        never()
    }

    fn load_script(
        &self,
        _: [u8; 20],
        _: Bytes,
        _: Instant,
    ) -> impl Future<Output = Result<bool, RouteError>> + Send + 'static {
        never()
    }

    fn forget_scripts(
        &self,
        _: Instant,
    ) -> impl Future<Output = Result<(), RouteError>> + Send + 'static {
        never()
    }
}

/// A backend may keep this value and share it between threads.
fn kept<T: Send + Sync + 'static>(value: T) -> T {
    value
}

/// A caller may spawn this future.
fn spawned<T>(_: impl Future<Output = T> + Send + 'static) {}

/// A caller may spawn this future, and poll it without pinning it.
fn polled(_: impl Future<Output = Result<Answer, RouteError>> + Send + Unpin + 'static) {}

/// A backend that wraps another one calls each of its methods.
fn calls<B: Backend>(inner: &B, operation: fn() -> Operation, options: PageOptions, at: Instant) {
    let (inner, range) = (kept(B::clone(inner)), KeyRange::whole);
    polled(inner.start(operation(), at));
    polled(inner.start_as(Origin::default(), operation(), at));
    polled(inner.start_wait(operation(), at));
    let _: Vec<B::Pending> = inner.start_all(vec![operation()], at);
    let _: (Option<KeyRange>, Option<&Router>) = (inner.shard_range(b"key"), inner.router());
    spawned::<Result<Page, RouteError>>(inner.page(range(), options, at));
    spawned::<Result<Page, RouteError>>(inner.page_nearby(range(), options, at));
    spawned::<Result<u64, RouteError>>(inner.count(range(), at));
    spawned::<Result<(), RouteError>>(inner.delete_range(range(), at));
    spawned::<Entries>(inner.get_many(Vec::new(), at));
    spawned::<Entries>(inner.get_within(Vec::new(), 1, true, at));
    spawned::<Entries>(inner.watch(Vec::new(), at));
    spawned::<Result<u64, RouteError>>(inner.delete_many(Vec::new(), at));
    spawned::<Vec<Bytes>>(inner.ask_others(Bytes::new(), at));
    spawned::<Option<Bytes>>(inner.position(1, 2, at));
    spawned::<Result<Option<Bytes>, RouteError>>(inner.loaded_script([0; 20], at));
    spawned::<Result<bool, RouteError>>(inner.load_script([0; 20], Bytes::new(), at));
    spawned::<Result<(), RouteError>>(inner.forget_scripts(at));
    let unchanged = Box::new(|_: &BTreeMap<Bytes, Bytes>| Ok(None::<BTreeMap<Bytes, Bytes>>));
    spawned::<Result<Result<(), _>, RouteError>>(inner.change_users(unchanged, at));
}

/// Never called, since that would generate the code of a server for each backend.
fn backends_of_other_programs_can_be_served() {
    type Serve<B> = fn(TcpListener, B, Wiring) -> std::io::Result<RespServer>;
    let _: Serve<Minimal> = RespServer::serve;
    let _: Serve<Complete> = RespServer::serve;
    let _: Serve<Router> = RespServer::serve;
}

/// Takes a field, which must have exactly this type.
fn is<T>(_: T) {}

/// A backend matches on the operation. It may name all variants, since the enum is exhaustive.
fn reads(operation: Operation, options: PageOptions, origin: Origin) {
    let PageOptions { rows_max, bytes_max, reverse, keys_only, .. } = options;
    is::<(u32, u64, bool, bool)>((rows_max, bytes_max, reverse, keys_only));
    let Origin { session, session_born_ms, sequence, lowest_unacknowledged, .. } = origin;
    is::<[u64; 4]>([session, session_born_ms, sequence, lowest_unacknowledged]);
    match operation {
        Operation::Write(write) => writes(write),
        Operation::Get { key } => is::<Bytes>(key),
        Operation::GetMany { keys } | Operation::Watch { keys } => is::<Vec<Bytes>>(keys),
        Operation::GetWithin { keys, bytes_max, keys_only }
        | Operation::GetMarked { keys, bytes_max, keys_only } => {
            is::<(Vec<Bytes>, u64, bool)>((keys, bytes_max, keys_only));
        }
        Operation::Page { range, rows_max, bytes_max, reverse, keys_only } => {
            is::<(KeyRange, u32, u64, bool, bool)>((
                range, rows_max, bytes_max, reverse, keys_only,
            ));
        }
        Operation::Count { range: KeyRange { start, end } } => {
            is::<(Bytes, Option<Bytes>)>((start, end))
        }
        Operation::LockedPage { .. }
        | Operation::Cut { .. }
        | Operation::HasKeys { .. }
        | Operation::Restoring { .. }
        | Operation::Handover(_)
        | Operation::Changes { .. }
        | Operation::Wait(_) => {}
    }
}

fn writes(write: Write) {
    match write {
        Write::Put { key, value, condition, return_previous, expiry } => {
            is::<(Bytes, Bytes, Condition, bool, Expiry)>((
                key,
                value,
                condition,
                return_previous,
                expiry,
            ));
        }
        Write::Delete { keys } => is::<Vec<Bytes>>(keys),
        Write::CompareAndSwap { key, expect, new, expiry } => {
            is::<(Bytes, Expect, Option<Bytes>, Expiry)>((key, expect, new, expiry));
        }
        Write::Add { key, delta } => is::<(Bytes, i64)>((key, delta)),
        Write::AddFloat { key, delta: value } | Write::Append { key, value } => {
            is::<[Bytes; 2]>([key, value])
        }
        Write::SetRange { key, offset, value } => is::<(Bytes, u64, Bytes)>((key, offset, value)),
        Write::Expire { key, expiry, condition, return_value } => {
            is::<(Bytes, Expiry, ExpireCondition, bool)>((key, expiry, condition, return_value));
        }
        Write::Take { key } => is::<Bytes>(key),
        Write::Rename { from, to, only_if_absent: flag }
        | Write::Copy { from, to, replace: flag } => {
            is::<(Bytes, Bytes, bool)>((from, to, flag));
        }
        Write::Batch { changes, if_all_absent } => {
            is::<(Vec<BatchChange>, bool)>((changes, if_all_absent))
        }
        Write::Atomic { guards, steps } => is::<(Vec<Guard>, Vec<Step>)>((guards, steps)),
        Write::DeleteRange { range } => is::<KeyRange>(range),
        Write::Call(call) => {
            is::<(Vec<Bytes>, Vec<Guard>, Bytes)>((call.keys, call.guards, call.body))
        }
        Write::Reap { .. }
        | Write::Called(_)
        | Write::Restore { .. }
        | Write::Conditional { .. }
        | Write::Transaction { .. }
        | Write::Handover(_)
        | Write::Steps { .. }
        | Write::Watch { .. }
        | Write::Sweep { .. } => {}
    }
}

fn parts_of_writes(
    put: (Condition, Expiry, Expect),
    expire: ExpireCondition,
    many: (BatchChange, Step, Guard),
) {
    use ExpireCondition::{Always, IfGreater, IfLess, IfNone, IfSome, IfSomeAndLess};
    let (Condition::Always | Condition::IfAbsent | Condition::IfPresent) = put.0;
    let (Always | IfNone | IfSome | IfGreater | IfLess | IfSomeAndLess) = expire;
    match put.1 {
        Expiry::Keep | Expiry::Never => {}
        Expiry::At(ms) | Expiry::After(ms) => is::<u64>(ms),
    }
    match put.2 {
        Expect::Absent => {}
        Expect::Value(value) => is::<Bytes>(value),
        Expect::Version(version) => is::<u64>(version),
    }
    match many.0 {
        BatchChange::Put { key, value } => is::<[Bytes; 2]>([key, value]),
        BatchChange::Delete { key } => is::<Bytes>(key),
    }
    match many.1 {
        Step::Write(write) => is::<Write>(write),
        Step::Get { key } => is::<Bytes>(key),
    }
    is::<(Bytes, u64)>((many.2.key, many.2.version));
}

/// A backend builds its results from all their fields, so these types may get no further field.
fn answers(bytes: fn() -> Bytes, number: u64, signed: i64, flag: bool) -> (Page, Vec<Answer>) {
    let (version, count, ms) = (number, number, Some(number));
    let entry =
        || Entry { value: bytes(), version, expires_at_ms: ms, left_ms: ms, kind: Kind::String };
    let rest = || Some(KeyRange { start: bytes(), end: Some(bytes()) });
    let steps =
        vec![StepOutcome::Written(WriteOutcome::Length(number)), StepOutcome::Value(Some(entry()))];
    let outcomes = [
        WriteOutcome::Put { version, written: flag, previous: Some(entry()) },
        WriteOutcome::Deleted { version, count },
        WriteOutcome::Swap { version, swapped: flag, current: Some(entry()) },
        WriteOutcome::Number(signed),
        WriteOutcome::Batch { version, written: flag },
        WriteOutcome::RangeDeleted { version },
        WriteOutcome::Float(bytes()),
        WriteOutcome::Expired { version, changed: flag, entry: Some(entry()) },
        WriteOutcome::Taken(Some(entry())),
        WriteOutcome::Renamed { version, renamed: flag },
        WriteOutcome::Copied { version, copied: flag },
        WriteOutcome::Atomic { version, outcomes: Some(steps) },
        WriteOutcome::Called { reply: bytes() },
        WriteOutcome::Elsewhere { key: bytes() },
    ];
    let failures = [
        CommandFailure::NotAnInteger,
        CommandFailure::Overflow,
        CommandFailure::TooLarge,
        CommandFailure::NotAFloat,
        CommandFailure::NotFinite,
        CommandFailure::NoSuchKey,
        CommandFailure::Acknowledged,
        CommandFailure::SessionExpired { watermark_ms: number },
        CommandFailure::WrongType,
    ];
    let mut answers = vec![
        Answer::Value(Some(entry())),
        Answer::Values(vec![Some(entry())]),
        Answer::Page { rows: vec![(bytes(), entry())], rest: rest() },
        Answer::Count(count),
    ];
    answers.extend(
        outcomes.into_iter().chain(failures.map(WriteOutcome::Failed)).map(Answer::Written),
    );
    is([Kind::Hash, Kind::Set, Kind::SortedSet, Kind::List, Kind::Stream]);
    (Page { rows: vec![(bytes(), entry())], rest: rest() }, answers)
}

fn errors(number: u64, flag: bool, text: fn() -> String) -> Vec<RouteError> {
    vec![
        RouteError::Timeout { maybe_committed: flag },
        RouteError::NoLeader { group: Some(GroupId(number)) },
        RouteError::Busy { retry_after: Duration::ZERO },
        RouteError::CrossShard,
        RouteError::Partial { cause: Box::new(RouteError::Shutdown) },
        RouteError::TooLarge { bytes: number, bytes_max: number },
        RouteError::FutureSession { ahead_ms: number },
        RouteError::NameTaken,
        RouteError::Storage(text()),
        RouteError::Corrupt(text()),
        RouteError::DiskFull,
        RouteError::Restoring,
        RouteError::Unfit(text()),
    ]
}
