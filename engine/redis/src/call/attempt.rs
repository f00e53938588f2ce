//! One attempt at a blocking command such as `BLPOP`: how the leader runs it, and the result for the client's node, which
//! does the waiting (`commands::blocking`).
//!
//! Invariant: an attempt that yields no reply for its client writes nothing, so it wakes no blocked
//! client, not even its own.

use super::execution::Execution;
use super::request::{decode_database, decode_list, encode_list};
use super::{Abort, Blocking};
use crate::codec::{Arguments, Protocol};
use crate::database::Database;
use bytes::{Bytes, BytesMut};
use flotilla_shard::{DecodeError, Reader, Writer};
use std::time::Duration;

/// The first byte of an attempt's result that is not a reply. No RESP reply begins with it.
const NO_REPLY: u8 = b'?';

/// A blocking command, to be run once without waiting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Attempt {
    /// The database of the blocking command's keys.
    pub database: Database,
    /// The name and the arguments of the command.
    pub arguments: Vec<Bytes>,
    /// False while other clients have waited longer. The attempt then only validates its arguments
    /// and checks whether data is available.
    pub may_take: bool,
}

/// The result of an [`Attempt`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AttemptResult {
    /// The command has ended with this reply.
    Replied(Bytes),
    /// The command found no data, so its client must wait. The fields are those of [`Blocking`].
    FoundNothing { timeout: Option<Duration>, arguments: Option<Vec<Bytes>> },
    /// The command found data, but must leave it to clients that have waited longer.
    LeftToOthers,
}

impl Attempt {
    pub(super) fn encode(&self, out: &mut Writer<'_>) {
        out.u8(self.database.number());
        encode_list(&self.arguments, out);
        out.bool(self.may_take);
    }

    pub(super) fn decode(input: &mut Reader) -> Result<Attempt, DecodeError> {
        let (database, arguments) = (decode_database(input)?, decode_list(input)?);
        Ok(Attempt { database, arguments, may_take: input.bool()? })
    }

    /// Executes the command, and writes the bytes of an [`AttemptResult`].
    pub fn execute(
        &self,
        execution: &mut Execution<'_>,
        protocol: Protocol,
        out: &mut BytesMut,
    ) -> Result<(), Abort> {
        execution.database = self.database;
        execution.execute(&Arguments::of(&self.arguments), protocol, out)?;
        let blocking = execution.effects.blocking.take();
        if out.starts_with(b"-") || blocking.is_none() && self.may_take {
            return Ok(());
        }
        execution.forget();
        out.clear();
        let mut out = Writer::new(out);
        out.u8(NO_REPLY);
        out.bool(blocking.is_some());
        if let Some(Blocking { timeout, arguments, .. }) = blocking {
            out.u64(timeout.map_or(0, |it| it.as_millis() as u64));
            encode_list(&arguments.unwrap_or_default(), &mut out);
        }
        Ok(())
    }
}

impl AttemptResult {
    /// Decodes the leader's answer to an attempt.
    ///
    /// # Errors
    ///
    /// [`DecodeError`] when bytes are missing or invalid.
    pub fn decode(bytes: Bytes) -> Result<AttemptResult, DecodeError> {
        if bytes.first() != Some(&NO_REPLY) {
            return Ok(AttemptResult::Replied(bytes));
        }
        let mut input = Reader::new(bytes.slice(1..));
        if !input.bool()? {
            return Ok(AttemptResult::LeftToOthers);
        }
        let timeout = Some(Duration::from_millis(input.u64()?)).filter(|it| !it.is_zero());
        let arguments = Some(decode_list(&mut input)?).filter(|it| !it.is_empty());
        Ok(AttemptResult::FoundNothing { timeout, arguments })
    }
}
