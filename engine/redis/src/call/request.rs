//! The wire format of calls: the [`CallRequest`] that the client's node sends to the shard's leader, and the [`CallAnswer`].
//!
//! Invariant: the bytes are part of the protocol between nodes, from format 10 on. Later fields need a later format.

use super::attempt::Attempt;
use super::pipeline::{PipelineEntry, decode_entries};
use crate::codec::{Arguments, Protocol};
use crate::database::Database;
use crate::notifications::classes::Classes;
use crate::pubsub::Message;
use bytes::{Bytes, BytesMut};
use flotilla_shard::{DecodeError, Reader, Writer};

/// One or more parts, executed in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CallRequest {
    /// The protocol of the reply.
    pub protocol: Protocol,
    /// For a transaction, the length of its array reply; otherwise `None`.
    pub transaction: Option<usize>,
    /// The user's permissions as ACL rules; `None`: unrestricted. Restricted users exist only from
    /// [`FORMAT_WITH_USERS`] on.
    ///
    /// [`FORMAT_WITH_USERS`]: flotilla_shard::FORMAT_WITH_USERS
    pub rights: Option<Bytes>,
    /// The classes of keyspace events to return in the answer. Set when the request is sent, and
    /// only from format 19 on.
    pub events: Classes,
    /// The parts, in the order of execution.
    pub parts: Vec<CallPart>,
}

/// Flag in the protocol byte: the user's ACL rules follow.
const WITH_RIGHTS: u8 = 2;

/// Flag in the protocol byte: the classes of keyspace events follow.
const WITH_EVENTS: u8 = 4;

/// A part of a [`CallRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CallPart {
    /// A command.
    Command {
        /// The database of the command's keys.
        database: Database,
        /// The command's name and arguments.
        arguments: Arguments,
    },
    /// A script.
    Script(Script),
    /// Nothing to execute: this is the reply.
    Reply(Bytes),
    /// An attempt at a blocking command, as the only part. From format 19 on.
    Attempt(Attempt),
    /// Requests of a pipeline, as the only part. From format 19 on.
    Pipeline(Vec<PipelineEntry>),
}

/// A script and its arguments.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Script {
    /// The database that is selected when the script starts.
    pub database: Database,
    /// The SHA-1 of the source.
    pub digest: [u8; 20],
    /// The Lua source.
    pub source: Bytes,
    /// `KEYS`.
    pub keys: Vec<Bytes>,
    /// `ARGV`.
    pub arguments: Vec<Bytes>,
    /// True if the script must not write.
    pub is_read_only: bool,
}

impl CallRequest {
    /// True if a part is a script, or contains one.
    pub fn has_script(&self) -> bool {
        self.parts.iter().any(|part| match part {
            CallPart::Pipeline(entries) => entries
                .iter()
                .any(|it| matches!(it, PipelineEntry::Call(call) if call.has_script())),
            part => matches!(part, CallPart::Script(_)),
        })
    }

    /// The bytes of [`Call::body`](flotilla_shard::Call::body).
    pub fn encode(&self) -> Bytes {
        let mut buffer = BytesMut::new();
        let mut out = Writer::new(&mut buffer);
        let protocol = u8::from(self.protocol == Protocol::Resp3);
        let with_events = if self.events.is_on() { WITH_EVENTS } else { 0 };
        out.u8(protocol | with_events | if self.rights.is_some() { WITH_RIGHTS } else { 0 });
        self.rights.iter().for_each(|rights| out.bytes(rights));
        if self.events.is_on() {
            out.u32(self.events.0);
        }
        out.bool(self.transaction.is_some());
        out.u32(self.parts.len() as u32);
        for part in &self.parts {
            match part {
                CallPart::Command { database, arguments } => {
                    out.u8(0);
                    out.u8(database.number());
                    encode_command(arguments, &mut out);
                }
                CallPart::Script(script) => {
                    out.u8(1);
                    out.u8(script.database.number());
                    out.bytes(&script.digest);
                    out.bytes(&script.source);
                    encode_list(&script.keys, &mut out);
                    encode_list(&script.arguments, &mut out);
                    out.bool(script.is_read_only);
                }
                CallPart::Reply(reply) => {
                    out.u8(2);
                    out.bytes(reply);
                }
                CallPart::Attempt(attempt) => {
                    out.u8(3);
                    attempt.encode(&mut out);
                }
                CallPart::Pipeline(requests) => {
                    out.u8(4);
                    out.list(requests, PipelineEntry::encode);
                }
            }
        }
        buffer.freeze()
    }

    /// Reads the bytes that [`CallRequest::encode`] wrote.
    ///
    /// # Errors
    ///
    /// [`DecodeError`] when bytes are missing or invalid.
    pub fn decode(bytes: Bytes) -> Result<CallRequest, DecodeError> {
        CallRequest::decode_within(bytes, false)
    }

    /// As [`CallRequest::decode`]. A call `in_pipeline` has neither a blocking command nor a further pipeline.
    pub(super) fn decode_within(
        bytes: Bytes,
        in_pipeline: bool,
    ) -> Result<CallRequest, DecodeError> {
        let mut input = Reader::new(bytes);
        let first = input.u8()?;
        let protocol = match first & !(WITH_RIGHTS | WITH_EVENTS) {
            0 => Protocol::Resp2,
            1 => Protocol::Resp3,
            _ => return Err(DecodeError("unknown protocol")),
        };
        let rights = (first & WITH_RIGHTS != 0).then(|| input.bytes()).transpose()?;
        let events = Classes(if first & WITH_EVENTS != 0 { input.u32()? } else { 0 });
        let is_transaction = input.bool()?;
        let count = input.count(5)?;
        let mut parts = Vec::with_capacity(count);
        for _ in 0..count {
            parts.push(match input.u8()? {
                0 => CallPart::Command {
                    database: decode_database(&mut input)?,
                    arguments: decode_command(&mut input)?,
                },
                1 => CallPart::Script(Script {
                    database: decode_database(&mut input)?,
                    digest: (&input.bytes()?[..])
                        .try_into()
                        .map_err(|_| DecodeError("a digest of another length"))?,
                    source: input.bytes()?,
                    keys: decode_list(&mut input)?,
                    arguments: decode_list(&mut input)?,
                    is_read_only: input.bool()?,
                }),
                2 => CallPart::Reply(input.bytes()?),
                3 if !in_pipeline => CallPart::Attempt(Attempt::decode(&mut input)?),
                4 if !in_pipeline => CallPart::Pipeline(decode_entries(&mut input)?),
                _ => return Err(DecodeError("unknown part")),
            });
        }
        input.finish()?;
        let transaction = is_transaction.then_some(count);
        Ok(CallRequest { protocol, transaction, rights, events, parts })
    }
}

/// The leader's answer to a call: the reply, and the Pub/Sub messages that the client's node
/// publishes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CallAnswer {
    /// The Pub/Sub messages that the call has produced.
    pub messages: Vec<Message>,
    /// The encoded reply.
    pub reply: Bytes,
}

/// The first byte of an answer that contains Pub/Sub messages. No RESP reply begins with it.
const WITH_MESSAGES: u8 = 0;

impl CallAnswer {
    /// Encodes the answer. Without messages, the encoding is just the reply.
    pub fn encode(self) -> Bytes {
        if self.messages.is_empty() {
            return self.reply;
        }
        let mut buffer = BytesMut::new();
        let mut out = Writer::new(&mut buffer);
        out.u8(WITH_MESSAGES);
        out.u32(self.messages.len() as u32);
        for Message { channel, payload } in &self.messages {
            out.bytes(channel);
            out.bytes(payload);
        }
        buffer.extend_from_slice(&self.reply);
        buffer.freeze()
    }

    /// Reads the bytes that [`CallAnswer::encode`] wrote.
    ///
    /// # Errors
    ///
    /// [`DecodeError`] when bytes are missing.
    pub fn decode(bytes: Bytes) -> Result<CallAnswer, DecodeError> {
        let mut messages = Vec::new();
        if bytes.first() != Some(&WITH_MESSAGES) {
            return Ok(CallAnswer { messages, reply: bytes });
        }
        let mut input = Reader::new(bytes.slice(1..));
        for _ in 0..input.count(8)? {
            messages.push(Message { channel: input.bytes()?, payload: input.bytes()? });
        }
        Ok(CallAnswer { messages, reply: input.rest() })
    }
}

pub(super) fn decode_database(input: &mut Reader) -> Result<Database, DecodeError> {
    Database::new(input.u8()?.into()).map_err(|_| DecodeError("unknown database"))
}

pub(super) fn encode_command(arguments: &Arguments, out: &mut Writer<'_>) {
    out.buffer().reserve(arguments.frame_bytes());
    out.u32(arguments.len() as u32);
    arguments.iter_from(0).for_each(|argument| out.bytes(argument));
}

pub(super) fn decode_command(input: &mut Reader) -> Result<Arguments, DecodeError> {
    let count = input.count(4)?;
    let mut rest = input.take_rest();
    let arguments = Arguments::take_length_prefixed(&mut rest, count);
    *input = Reader::new(rest);
    arguments.filter(|it| !it.is_empty()).ok_or(DecodeError("a command ends early"))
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_carry_messages() {
        let message = Message { channel: "c".into(), payload: Bytes::new() };
        for messages in [Vec::new(), vec![message; 2]] {
            let answer = CallAnswer { messages, reply: "+OK\r\n".into() };
            assert_eq!(CallAnswer::decode(answer.clone().encode()), Ok(answer));
        }
        assert!(CallAnswer::decode(Bytes::from_static(b"\0\x01\0\0\0")).is_err());
    }

    #[test]
    fn what_is_written_is_read() {
        let database = Database::new(15).unwrap();
        let script = Script {
            database,
            digest: [7; 20],
            source: Bytes::from_static(b"return 1"),
            keys: vec![Bytes::from_static(b"k")],
            arguments: vec![Bytes::new(), Bytes::from_static(b"\r\n")],
            is_read_only: true,
        };
        let parts = vec![
            CallPart::Command { database, arguments: Arguments::of(&["GET", "k"]) },
            CallPart::Attempt(Attempt {
                database,
                arguments: vec!["BLPOP".into()],
                may_take: true,
            }),
            CallPart::Pipeline(vec![
                PipelineEntry::Command { database, arguments: Arguments::of(&["LLEN", "k"]) },
                PipelineEntry::Operation(flotilla_shard::Operation::Get { key: "k".into() }),
            ]),
            CallPart::Script(script),
            CallPart::Reply(Bytes::from_static(b"+PONG\r\n")),
        ];
        for (protocol, transaction) in [(Protocol::Resp2, None), (Protocol::Resp3, Some(5))] {
            let rights = transaction.map(|_| "on ~a +get".into());
            let events = transaction.and(Classes::parse(b"Eg")).unwrap_or_default();
            let request =
                CallRequest { protocol, transaction, rights, events, parts: parts.clone() };
            let bytes = request.encode();
            assert_eq!(CallRequest::decode(bytes.clone()), Ok(request));
            for length in 0..bytes.len() {
                assert!(CallRequest::decode(bytes.slice(..length)).is_err());
            }
        }
    }
}
