//! One attempt at a blocking command that stands alone, at the leader, and its result for the client's node.
//!
//! Invariant: an attempt that gives its client no reply writes nothing. So it wakes no other client, nor its own.
//!
//! What is absent: waiting (`commands::blocking`).

use super::parts::{Attempt, decode_list, encode_list};
use super::{Abort, Blocking};
use crate::codec::{Arguments, Protocol};
use crate::commands::dispatch::Commands;
use bytes::{Bytes, BytesMut};
use flotilla_shard::{DecodeError, Reader, Writer};
use std::time::Duration;

/// Begins a result that is no reply. No reply begins with it.
const NO_REPLY: u8 = b'?';

/// The result of an [`Attempt`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Attempted {
    /// The command has ended with this reply.
    Replied(Bytes),
    /// It has to wait: the fields are those of [`Blocking`].
    FoundNothing { timeout: Option<Duration>, arguments: Option<Vec<Bytes>> },
    /// It has found something, and may not take it.
    LeftToOthers,
}

impl Attempt {
    /// Executes the command, and writes the bytes of an [`Attempted`].
    pub(super) fn execute(
        &self,
        commands: &mut Commands<'_>,
        protocol: Protocol,
        out: &mut BytesMut,
    ) -> Result<(), Abort> {
        commands.database = self.database;
        commands.execute(&Arguments::of(&self.arguments), protocol, out)?;
        let blocking = commands.effects.blocking.take();
        if out.starts_with(b"-") || blocking.is_none() && self.may_take {
            return Ok(());
        }
        commands.forget();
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

impl Attempted {
    /// Reads what the leader has answered.
    ///
    /// # Errors
    ///
    /// [`DecodeError`] when bytes are missing or invalid.
    pub fn decode(bytes: Bytes) -> Result<Attempted, DecodeError> {
        if bytes.first() != Some(&NO_REPLY) {
            return Ok(Attempted::Replied(bytes));
        }
        let mut input = Reader::new(bytes.slice(1..));
        if !input.bool()? {
            return Ok(Attempted::LeftToOthers);
        }
        let timeout = Some(Duration::from_millis(input.u64()?)).filter(|it| !it.is_zero());
        let arguments = Some(decode_list(&mut input)?).filter(|it| !it.is_empty());
        Ok(Attempted::FoundNothing { timeout, arguments })
    }
}
