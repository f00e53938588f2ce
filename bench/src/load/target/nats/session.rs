//! One client: a connection on which replies are matched to requests by the last part of the
//! inbox's subject.

use std::collections::HashMap;
use std::future::Future;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};
use bytes::{Buf, Bytes, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWrite};
use tokio::time::{Sleep, sleep};

use super::connection::NatsConnection;
use super::reply;
use super::wire::{self, Frame};
use crate::load::target::reply_timer::ReplyTimer;
use crate::load::target::{BoxFuture, Completion, Operation, Outcome, Session};

/// Pause after a lost connection.
const RECONNECT_PAUSE: Duration = Duration::from_millis(20);

const LOST: &str = "connection lost";

/// The headers of a removal.
const REMOVAL: &[u8] = b"NATS/1.0\r\nKV-Operation: DEL\r\n\r\n";

/// The subjects of a bucket.
#[derive(Debug)]
pub(super) struct Subjects {
    /// The prefix of all keys' subjects; ends with a dot.
    pub(super) prefix: String,
    /// The subject for requests to the stream's leader for a message.
    pub(super) get: String,
}

impl Subjects {
    pub(super) fn of(bucket: &str) -> Subjects {
        Subjects {
            prefix: format!("$KV.{bucket}."),
            get: format!("$JS.API.STREAM.MSG.GET.KV_{bucket}"),
        }
    }
}

enum State {
    Pausing(Pin<Box<Sleep>>),
    Connecting(BoxFuture<'static, anyhow::Result<NatsConnection>>),
    Ready(Box<NatsConnection>),
}

/// The kind of a request in flight; it determines the expected reply.
enum RequestKind {
    Get,
    Write,
    /// The read of a read-modify-write, with the value to write afterwards.
    Read {
        key: Bytes,
        value: Bytes,
    },
    /// The write of a read-modify-write, with the value that was read.
    Modify(Option<Bytes>),
}

impl RequestKind {
    fn is_write(&self) -> bool {
        matches!(self, RequestKind::Write | RequestKind::Modify(_))
    }
}

/// A client of a JetStream bucket.
pub(super) struct NatsSession {
    addresses: Vec<SocketAddr>,
    /// Index of the next address to connect to, modulo the number of addresses.
    next: usize,
    subjects: Arc<Subjects>,
    state: State,
    /// Operations that are not sent yet.
    waiting: Vec<(u64, Operation)>,
    in_flight: HashMap<u64, RequestKind>,
    output: BytesMut,
    /// Buffers for the last parts of a subject and of a reply subject.
    scratch: (BytesMut, BytesMut),
    reply_timer: ReplyTimer,
}

impl NatsSession {
    /// Connects to one of `addresses`, chosen by the client's number.
    pub(super) async fn open(
        addresses: Vec<SocketAddr>,
        subjects: Arc<Subjects>,
        client: usize,
    ) -> anyhow::Result<NatsSession> {
        let connection = NatsConnection::open(addresses[client % addresses.len()]).await?;
        Ok(NatsSession {
            addresses,
            next: client + 1,
            subjects,
            state: State::Ready(Box::new(connection)),
            waiting: Vec::new(),
            in_flight: HashMap::new(),
            output: BytesMut::new(),
            scratch: (BytesMut::new(), BytesMut::new()),
            reply_timer: ReplyTimer::new(),
        })
    }

    /// Completes all operations in flight after the connection was lost.
    fn lose(&mut self, done: &mut Vec<Completion>) {
        for (tag, kind) in self.in_flight.drain() {
            done.push(Completion { tag, outcome: Outcome::lost(kind.is_write(), LOST) });
        }
        self.output.clear();
        self.state = State::Pausing(Box::pin(sleep(RECONNECT_PAUSE)));
    }

    fn write(&mut self, tag: u64, kind: RequestKind, key: &[u8], headers: &[u8], value: &[u8]) {
        let State::Ready(connection) = &self.state else {
            unreachable!("requests are encoded only while connected")
        };
        let (subject, number) = &mut self.scratch;
        encode_ends(subject, number, key, tag);
        let subject: [&[u8]; 2] = [self.subjects.prefix.as_bytes(), subject];
        let reply: [&[u8]; 2] = [&connection.inbox, number];
        wire::put_publish(&mut self.output, &subject, &reply, headers, value);
        self.add_in_flight(tag, kind);
    }

    fn read(&mut self, tag: u64, kind: RequestKind, key: &[u8]) {
        let State::Ready(connection) = &self.state else {
            unreachable!("requests are encoded only while connected")
        };
        let (subject, number) = &mut self.scratch;
        encode_ends(subject, number, key, tag);
        let mut request = BytesMut::with_capacity(96);
        for part in [b"{\"last_by_subj\":\"", self.subjects.prefix.as_bytes(), subject, b"\"}"] {
            request.extend_from_slice(part);
        }
        let reply: [&[u8]; 2] = [&connection.inbox, number];
        let subject: [&[u8]; 1] = [self.subjects.get.as_bytes()];
        wire::put_publish(&mut self.output, &subject, &reply, b"", &request);
        self.add_in_flight(tag, kind);
    }

    fn add_in_flight(&mut self, tag: u64, kind: RequestKind) {
        if self.in_flight.is_empty() {
            self.reply_timer.restart();
        }
        let before = self.in_flight.insert(tag, kind);
        assert!(before.is_none(), "tag {tag} is in flight twice");
    }

    /// Moves waiting operations to the output.
    fn take_waiting(&mut self, done: &mut Vec<Completion>) {
        let mut waiting = std::mem::take(&mut self.waiting);
        for (tag, operation) in waiting.drain(..) {
            match operation {
                Operation::Get { key } => self.read(tag, RequestKind::Get, &key),
                Operation::Put { key, value } => {
                    self.write(tag, RequestKind::Write, &key, b"", &value)
                }
                Operation::Delete { key } => {
                    self.write(tag, RequestKind::Write, &key, REMOVAL, b"")
                }
                Operation::ReadModifyWrite { key, value } => {
                    self.read(tag, RequestKind::Read { key: key.clone(), value }, &key);
                }
                Operation::Scan { .. } | Operation::CompareAndSwap { .. } => {
                    refuse(tag, "a bucket has no such operation", done);
                }
                Operation::PutMany { .. } => refuse(tag, "a bucket takes one key a request", done),
            }
        }
        self.waiting = waiting;
    }

    /// Sends and receives. `Ready` when the connection is lost.
    fn exchange(&mut self, context: &mut Context<'_>, done: &mut Vec<Completion>) -> Poll<()> {
        loop {
            let State::Ready(connection) = &mut self.state else { return Poll::Pending };
            while !self.output.is_empty() {
                match Pin::new(&mut connection.stream).poll_write(context, &self.output) {
                    Poll::Ready(Ok(written @ 1..)) => self.output.advance(written),
                    Poll::Ready(_) => return Poll::Ready(()),
                    Poll::Pending => break,
                }
            }
            // Cancel-safe: a dropped future has read nothing.
            let read = pin!(connection.stream.read_buf(&mut connection.input)).poll(context);
            if !matches!(ready!(read), Ok(1..)) {
                return Poll::Ready(());
            }
            self.reply_timer.restart();
            if !self.take_frames(done) {
                return Poll::Ready(());
            }
        }
    }

    /// Processes the complete frames. False if one is invalid.
    fn take_frames(&mut self, done: &mut Vec<Completion>) -> bool {
        let mut writes = Vec::new();
        let State::Ready(connection) = &mut self.state else { return true };
        loop {
            let (frame, length) = match wire::parse(&connection.input) {
                Ok(Some(parsed)) => parsed,
                Ok(None) => break,
                Err(_) => return false,
            };
            match frame {
                Frame::Message { subject, headers, payload } => {
                    let tag = subject.strip_prefix(&connection.inbox[..]).and_then(parse_tag);
                    // Replies to abandoned requests are ignored.
                    if let Some((tag, kind)) =
                        tag.and_then(|tag| Some((tag, self.in_flight.remove(&tag)?)))
                    {
                        let outcome = match kind {
                            RequestKind::Get => match reply::value(headers, payload) {
                                Ok(value) => Outcome::read(value),
                                Err(reason) => Outcome::NoEffect(reason),
                            },
                            RequestKind::Write => reply::written(headers, payload),
                            RequestKind::Read { key, value } => {
                                match reply::value(headers, payload) {
                                    Ok(read) => {
                                        writes.push((tag, key, value, read));
                                        connection.input.advance(length);
                                        continue;
                                    }
                                    Err(reason) => Outcome::NoEffect(reason),
                                }
                            }
                            RequestKind::Modify(read) => match reply::written(headers, payload) {
                                Outcome::Done { .. } => Outcome::read(read),
                                other => other,
                            },
                        };
                        done.push(Completion { tag, outcome });
                    }
                }
                Frame::Ping => self.output.extend_from_slice(b"PONG\r\n"),
                Frame::Error(_) => return false,
                Frame::Info(_) | Frame::Pong | Frame::Okay => {}
            }
            connection.input.advance(length);
        }
        for (tag, key, value, read) in writes {
            self.write(tag, RequestKind::Modify(read), &key, b"", &value);
        }
        true
    }
}

fn refuse(tag: u64, reason: &'static str, done: &mut Vec<Completion>) {
    done.push(Completion { tag, outcome: Outcome::NoEffect(reason.into()) });
}

/// Encodes the last parts of a key's subject and of a reply subject.
fn encode_ends(subject: &mut BytesMut, number: &mut BytesMut, key: &[u8], tag: u64) {
    subject.resize(key.len().div_ceil(3) * 4, 0);
    let length = BASE64_URL_SAFE_NO_PAD.encode_slice(key, subject);
    subject.truncate(length.expect("three bytes take at most four letters"));
    number.clear();
    wire::put_decimal(number, tag);
}

fn parse_tag(text: &[u8]) -> Option<u64> {
    std::str::from_utf8(text).ok()?.parse().ok()
}

impl Session for NatsSession {
    fn submit(&mut self, tag: u64, operation: Operation) {
        self.waiting.push((tag, operation));
    }

    fn poll(&mut self, context: &mut Context<'_>, done: &mut Vec<Completion>) -> Poll<()> {
        let before = done.len();
        loop {
            let moved = match &mut self.state {
                State::Pausing(timer) => timer.as_mut().poll(context).map(|()| {
                    let address = self.addresses[self.next % self.addresses.len()];
                    self.next += 1;
                    self.state = State::Connecting(Box::pin(NatsConnection::open(address)));
                }),
                State::Connecting(connecting) => {
                    connecting.as_mut().poll(context).map(|connected| match connected {
                        Ok(connection) => self.state = State::Ready(Box::new(connection)),
                        Err(_) => {
                            for (tag, _) in self.waiting.drain(..) {
                                refuse(tag, "not connected", done);
                            }
                            self.state = State::Pausing(Box::pin(sleep(RECONNECT_PAUSE)));
                        }
                    })
                }
                State::Ready(_) => {
                    self.take_waiting(done);
                    let lost = self.exchange(context, done).is_ready()
                        || (!self.in_flight.is_empty()
                            && self.reply_timer.poll_expired(context).is_ready());
                    match lost {
                        true => {
                            self.lose(done);
                            Poll::Ready(())
                        }
                        false => Poll::Pending,
                    }
                }
            };
            if done.len() > before {
                return Poll::Ready(());
            }
            ready!(moved);
        }
    }
}
