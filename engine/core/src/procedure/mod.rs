//! Procedures: functions of the program that run atomically at the leader of their keys.
//!
//! | file | subject |
//! | --- | --- |
//! | this one | the trait, and one run of it |
//! | `rows` | what a run reads and writes |
//! | `call` | registering and calling |
//!
//! Invariant: once [`Rows`] has interrupted a run, its result is discarded, whatever the procedure does with the error.
//!
//! What is absent: threads (`node::calls`), and the rules for replies ([`flotilla_shard::calls::procedure`]).

mod call;
mod rows;

pub use rows::Rows;

use crate::config::procedure_code::ProcedureCode;
use crate::error::Error;
use crate::options::Limits;
use crate::typed::Value;
use bytes::Bytes;
use flotilla_shard::calls::CallEnd;
use flotilla_shard::calls::procedure::{Reply, conclude};
use flotilla_shard::machine::{Overlay, OverlayError};
use std::any::{Any, TypeId};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::{Duration, Instant};

/// The time limit of a run. It leaves most of the default request timeout for the reply.
const TIME_MAX: Duration = Duration::from_secs(2);

/// The text of a failure is cut to this length, because it is logged.
const FAILURE_CHARS_MAX: usize = 1000;

/// A function that reads and writes rows atomically, at the leader of its keys. [`Engine::call`](crate::Engine::call)
/// runs it.
///
/// Concurrent calls run one after the other and share a commit, so a contended key costs no conflicts. Only the writes are
/// replicated: a procedure need not be deterministic. It takes effect once but may *run* several times and on any
/// node, so it must have no side effects, and must not block.
///
/// # Examples
///
/// ```
/// # use flotilla_engine as flotilla;
/// use flotilla::{Abort, Bytes, Procedure, Rows};
///
/// struct Reserve;
///
/// impl Procedure for Reserve {
///     const NAME: &'static str = "reserve/1";
///     type Input = String;
///     type Output = i64;
///     type Error = String;
///
///     fn keys(show: &String) -> Vec<Bytes> {
///         vec![show.clone().into()]
///     }
///
///     fn run(rows: &mut Rows<'_>, show: String) -> Result<i64, Abort<String>> {
///         let seat = rows.add(&show, 1)?;
///         if seat > 2 { Err(Abort::with(format!("{show} is sold out"))) } else { Ok(seat) }
///     }
/// }
///
/// # tokio::runtime::Runtime::new().unwrap().block_on(async {
/// let db = flotilla::Builder::temporary().procedure::<Reserve>().start().await?;
/// let show = "Tosca".to_owned();
/// assert_eq!(db.call::<Reserve>(&show).await?, Ok(1));
///
/// // A session can repeat a call, even from another process.
/// let session = db.session(flotilla::SessionName::new());
/// let name = flotilla::WriteName { sequence: 1, lowest_unacknowledged: 1 };
/// assert_eq!(session.call::<Reserve>(name, &show).await?, Ok(2));
/// assert_eq!(session.call::<Reserve>(name, &show).await?, Ok(2));
///
/// assert!(db.call::<Reserve>(&show).await?.is_err());
/// # db.shutdown().await
/// # }).unwrap();
/// ```
pub trait Procedure: 'static {
    /// Identifies the procedure in the cluster, in 1 to 255 bytes. A leader runs its own code of this name, so change the
    /// name with the behaviour or the types: `reserve/1`, `reserve/2`.
    const NAME: &'static str;

    /// True if the procedure never writes. A leader then answers it without a log entry.
    const READ_ONLY: bool = false;

    /// The argument.
    type Input: Value;

    /// The result, of at most 1 MB when encoded.
    type Output: Value;

    /// The procedure's own error, with the same limit.
    type Error: Value;

    /// The keys that select the shard: at least one, and always the same for an input. A run may use other keys too.
    fn keys(input: &Self::Input) -> Vec<Bytes>;

    /// Reads and writes `rows`.
    ///
    /// # Errors
    ///
    /// An [`Abort`] discards all writes.
    fn run(rows: &mut Rows<'_>, input: Self::Input) -> Result<Self::Output, Abort<Self::Error>>;
}

/// Ends a [`Procedure`] without effect: with its own error by [`Abort::with`], or by `?` with an [`Error`], which the caller
/// gets as [`Error::Procedure`].
#[derive(Debug)]
pub struct Abort<E>(Cause<E>);

#[derive(Debug)]
enum Cause<E> {
    Own(E),
    Engine(Error),
}

impl<E> Abort<E> {
    /// The caller gets `Ok(Err(error))`.
    pub fn with(error: E) -> Abort<E> {
        Abort(Cause::Own(error))
    }
}

impl<E> From<Error> for Abort<E> {
    fn from(error: Error) -> Abort<E> {
        Abort(Cause::Engine(error))
    }
}

fn code_of<P: Procedure>() -> ProcedureCode {
    ProcedureCode { name: P::NAME, type_id: TypeId::of::<P>(), run: run::<P> }
}

fn run<P: Procedure>(
    overlay: &mut Overlay,
    input: &[u8],
    limits: Limits,
    deadline: Option<Instant>,
) -> CallEnd {
    let until = deadline.unwrap_or_else(|| Instant::now() + TIME_MAX);
    let mut rows = Rows::new(overlay, limits, until, P::READ_ONLY);
    let reply = catch_unwind(AssertUnwindSafe(|| reply_of::<P>(&mut rows, input)));
    let result = match rows.into_interruption() {
        None => Ok(reply.unwrap_or_else(|panic| panicked(&*panic))),
        Some(OverlayError::TooLong) if deadline.is_none() => {
            Ok(failure(&format!("it ran for more than {TIME_MAX:?}: do less in one call")))
        }
        Some(interruption) => Err(interruption),
    };
    conclude(overlay, P::READ_ONLY, result)
}

fn reply_of<P: Procedure>(rows: &mut Rows<'_>, input: &[u8]) -> Reply {
    match P::Input::decode(input).map(|input| P::run(rows, input)) {
        Ok(Ok(output)) => Reply::Output(output.encode().into()),
        Ok(Err(Abort(Cause::Own(error)))) => Reply::Error(error.encode().into()),
        Ok(Err(Abort(Cause::Engine(error)))) => failure(&error.to_string()),
        Err(why) => {
            failure(&format!("its input cannot be decoded (other types need another name): {why}"))
        }
    }
}

fn panicked(panic: &(dyn Any + Send)) -> Reply {
    let owned = panic.downcast_ref::<String>().map(String::as_str);
    let message = owned.or(panic.downcast_ref::<&str>().copied()).unwrap_or("without a message");
    failure(&format!("it panicked: {message}"))
}

fn failure(why: &str) -> Reply {
    Reply::Failure(why.chars().take(FAILURE_CHARS_MAX).collect())
}
