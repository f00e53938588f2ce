//! The caller's side of procedures.
//!
//! Invariant: an engine knows a procedure before it sends a call of it, so it can run the call if that is passed back.

use super::{Procedure, code_of};
use crate::config::builder::Builder;
use crate::engine::Engine;
use crate::error::Error;
use crate::session::{Session, WriteName};
use crate::typed::Value;
use flotilla_router::route::transaction::TRANSACTION_BYTES_MAX;
use flotilla_shard::calls::procedure::{self, Reply};
use flotilla_shard::{Answer, CommandFailure, Operation, Write, WriteOutcome};

impl Builder {
    /// Lets this engine run the [`Procedure`] `P` for the shards that it leads. Otherwise it does so from its own first
    /// call of `P` on. Until then other engines run their calls themselves, under locks, which is slower.
    pub fn procedure<P: Procedure>(mut self) -> Builder {
        self.procedures.push(code_of::<P>());
        self
    }
}

impl Engine {
    /// Runs the procedure `P` atomically and exactly once. Returns its output, or its own error, after which it has written
    /// nothing. [`Procedure`] has an example.
    ///
    /// Dropping the future does not cancel the call; see [Dropping a future](Engine#dropping-a-future).
    ///
    /// # Errors
    ///
    /// As [`Engine::put`]. [`Error::Procedure`], without effect, if the procedure panics, exceeds a limit, or passes on an
    /// error of its rows. [`Error::Forgotten`] if it has run, but its result cannot be decoded.
    pub async fn call<P: Procedure>(
        &self,
        input: &P::Input,
    ) -> Result<Result<P::Output, P::Error>, Error> {
        let operation = Operation::Write(write_of::<P>(self, input)?);
        match self.router().start(operation, self.deadline(None)).await {
            Err(error) if P::READ_ONLY && error.maybe_committed() => {
                Err(Error::Timeout { maybe_committed: false })
            }
            answer => result_of::<P>(answer?),
        }
    }
}

impl Session {
    /// As [`Engine::call`]. A repetition with the same `name` and `input` returns the first result, also if that was an
    /// error of the procedure. A read-only procedure runs again.
    ///
    /// # Errors
    ///
    /// As [`Engine::call`], and those of [`Session::put`].
    pub async fn call<P: Procedure>(
        &self,
        name: WriteName,
        input: &P::Input,
    ) -> Result<Result<P::Output, P::Error>, Error> {
        if P::READ_ONLY {
            return self.engine.call::<P>(input).await;
        }
        let write = write_of::<P>(&self.engine, input)?;
        result_of::<P>(self.send(name, write, None).await?)
    }
}

fn write_of<P: Procedure>(engine: &Engine, input: &P::Input) -> Result<Write, Error> {
    engine.register(code_of::<P>()).map_err(failed::<P>)?;
    let keys = P::keys(input);
    if keys.is_empty() {
        return Err(failed::<P>("`keys` must return at least one key".to_owned()));
    }
    let keys = keys.iter().map(|key| engine.copy_key(key)).collect::<Result<_, _>>()?;
    let write = Write::Call(Box::new(procedure::call(P::NAME, keys, &input.encode())));
    // Any call may have to run as a transaction, and must not depend on who leads.
    let (bytes, bytes_max) = (write.payload_bytes(), TRANSACTION_BYTES_MAX as u64);
    if bytes > bytes_max { Err(Error::TooLarge { bytes, bytes_max }) } else { Ok(write) }
}

fn result_of<P: Procedure>(answer: Answer) -> Result<Result<P::Output, P::Error>, Error> {
    let reply = match answer {
        Answer::Written(WriteOutcome::Called { reply }) => Reply::decode(reply),
        Answer::Written(WriteOutcome::Failed(
            failure @ (CommandFailure::Acknowledged
            | CommandFailure::SessionExpired { .. }
            | CommandFailure::RowDamaged
            | CommandFailure::TooLarge),
        )) => return Err(Error::of_failure(&failure)),
        _ => None,
    };
    // Anything else is the recorded outcome of another write with the same request id.
    let decoded = match reply.ok_or(Error::NameTaken)? {
        Reply::Output(bytes) => P::Output::decode(&bytes).map(Ok),
        Reply::Error(bytes) => P::Error::decode(&bytes).map(Err),
        Reply::Failure(why) => return Err(failed::<P>(why)),
    };
    // Not `Error::Procedure`, which promises that the call had no effect.
    decoded.map_err(|why| Error::Forgotten {
        why: format!(
            "the result of `{}` cannot be decoded (other types need another name): {why}",
            P::NAME
        ),
    })
}

fn failed<P: Procedure>(why: String) -> Error {
    Error::Procedure { name: P::NAME.to_owned(), why }
}
