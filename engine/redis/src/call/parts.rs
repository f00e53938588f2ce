//! The parts of a request that carry blocking commands and pipelines to the leader, and the bytes that all parts share.
//!
//! What is absent: executing them (`attempts`, `pipelined`).

use crate::database::Database;
use bytes::Bytes;
use flotilla_shard::{DecodeError, Operation, Reader, Writer};

/// See the module's documentation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Attempt {
    /// The database of its keys.
    pub database: Database,
    /// The name and the arguments of the command.
    pub arguments: Vec<Bytes>,
    /// False while others have waited longer: it only checks its arguments, and whether there is anything.
    pub may_take: bool,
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
}

/// One request of a pipeline.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Pipelined {
    /// A command that the leader executes. Its result is its reply.
    Command { database: Database, arguments: Vec<Bytes> },
    /// A read or a write of the key. Its result is an [`Answer`].
    Operation(Operation),
}

impl Pipelined {
    pub(super) fn encode(&self, out: &mut Writer<'_>) {
        out.bool(matches!(self, Pipelined::Operation(_)));
        match self {
            Pipelined::Command { database, arguments } => {
                out.u8(database.number());
                encode_list(arguments, out);
            }
            Pipelined::Operation(operation) => operation.encode(out),
        }
    }

    pub(super) fn decode(input: &mut Reader) -> Result<Pipelined, DecodeError> {
        Ok(match input.bool()? {
            true => Pipelined::Operation(Operation::decode(input)?),
            false => Pipelined::Command {
                database: decode_database(input)?,
                arguments: decode_list(input)?,
            },
        })
    }
}

pub(super) fn decode_database(input: &mut Reader) -> Result<Database, DecodeError> {
    Database::new(input.u8()?.into()).map_err(|_| DecodeError("unknown database"))
}

pub(super) fn encode_list(list: &[Bytes], out: &mut Writer<'_>) {
    out.u32(list.len() as u32);
    list.iter().for_each(|item| out.bytes(item));
}

pub(super) fn decode_list(input: &mut Reader) -> Result<Vec<Bytes>, DecodeError> {
    let count = input.count(4)?;
    let mut list = Vec::with_capacity(count);
    for _ in 0..count {
        list.push(input.bytes()?);
    }
    Ok(list)
}
