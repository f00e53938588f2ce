//! One client: a connection with pipelined commands.

use std::collections::VecDeque;
use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use anyhow::Context as _;
use bytes::{Buf, Bytes, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWrite};
use tokio::net::TcpStream;

use super::scan;
use crate::load::resp::{self, BadReply, Refusal, Reply};
use crate::load::target::reply_timer::ReplyTimer;
use crate::load::target::{BoxFuture, Completion, Operation, Outcome, Session};

/// Pause after a lost connection or a failed connect.
const RECONNECT_PAUSE: Duration = Duration::from_millis(20);

/// Bytes by which the input buffer grows.
const READ_BYTES: usize = 16 << 10;

/// The input buffer grows when less than this is free.
const READ_BYTES_MIN: usize = 2 << 10;

/// Reason for closing a connection on which the input is not a valid reply.
const MALFORMED: &str = "malformed reply";

/// The kind of a command in flight; it determines the expected reply.
enum CommandKind {
    Get,
    Put,
    Delete,
    /// The first half of a read-modify-write: the key and the value to write afterwards.
    Read(Bytes, Bytes),
    /// The second half of a read-modify-write, with the value that was read.
    Write(Option<Bytes>),
    /// A scan, or the continuation of a scan.
    Scan {
        /// Rows received so far.
        rows: u32,
        /// Rows still to request.
        left: u32,
    },
}

impl CommandKind {
    fn may_write(&self) -> bool {
        matches!(self, CommandKind::Put | CommandKind::Delete | CommandKind::Write(_))
    }
}

struct InFlight {
    tag: u64,
    kind: CommandKind,
    /// Offset of the command in the connection's output stream.
    begins_at: u64,
}

enum ConnectionState {
    Connecting(BoxFuture<'static, io::Result<TcpStream>>),
    Open(TcpStream),
}

/// One client's connection. After a failure it connects to the next server.
pub(super) struct RespSession {
    servers: Arc<[SocketAddr]>,
    server: usize,
    connection: ConnectionState,
    output: BytesMut,
    /// Bytes queued on this connection, and bytes written to the socket.
    queued_bytes: u64,
    sent_bytes: u64,
    input: BytesMut,
    in_flight: VecDeque<InFlight>,
    reply_timer: ReplyTimer,
}

impl RespSession {
    /// Connects client number `client`; clients are spread over the servers by number.
    pub(super) async fn connect(
        servers: Arc<[SocketAddr]>,
        client: usize,
    ) -> anyhow::Result<RespSession> {
        let address = servers[client % servers.len()];
        let stream = open(address, Duration::ZERO)
            .await
            .with_context(|| format!("no connection to {address}"))?;
        Ok(RespSession {
            servers,
            server: client,
            connection: ConnectionState::Open(stream),
            output: BytesMut::new(),
            queued_bytes: 0,
            sent_bytes: 0,
            input: BytesMut::with_capacity(4 << 10),
            in_flight: VecDeque::new(),
            reply_timer: ReplyTimer::new(),
        })
    }

    /// Queues the command that `put` writes, and records its kind for the reply.
    fn send(&mut self, tag: u64, kind: CommandKind, put: impl FnOnce(&mut BytesMut)) {
        if self.in_flight.is_empty() {
            self.reply_timer.restart();
        }
        let before = self.output.len();
        put(&mut self.output);
        self.in_flight.push_back(InFlight { tag, kind, begins_at: self.queued_bytes });
        self.queued_bytes += (self.output.len() - before) as u64;
    }

    /// Completes all operations in flight after the connection was lost, and connects to the next
    /// server.
    fn lose(&mut self, why: &'static str, pause: Duration, done: &mut Vec<Completion>) {
        let sent_bytes = self.sent_bytes;
        done.extend(self.in_flight.drain(..).map(|InFlight { tag, kind, begins_at }| {
            let may_have_effect = kind.may_write() && begins_at < sent_bytes;
            Completion { tag, outcome: Outcome::lost(may_have_effect, why) }
        }));
        self.output.clear();
        self.input.clear();
        (self.queued_bytes, self.sent_bytes) = (0, 0);
        self.server += 1;
        let address = self.servers[self.server % self.servers.len()];
        self.connection = ConnectionState::Connecting(Box::pin(open(address, pause)));
    }

    /// Sends and receives until neither can make progress; an error ends the connection.
    fn exchange(
        &mut self,
        context: &mut Context<'_>,
        done: &mut Vec<Completion>,
    ) -> Result<(), &'static str> {
        let had = done.len();
        loop {
            self.write(context)?;
            if done.len() > had {
                // Return the completions now: the driver polls again at once, and the session reads
                // then.
                return Ok(());
            }
            if self.read(context)?.is_pending() {
                let is_late =
                    !self.in_flight.is_empty() && self.reply_timer.poll_expired(context).is_ready();
                return if is_late { Err("no reply") } else { Ok(()) };
            }
            self.reply_timer.restart();
            self.take_replies(done).map_err(|_| MALFORMED)?;
        }
    }

    fn write(&mut self, context: &mut Context<'_>) -> Result<(), &'static str> {
        let ConnectionState::Open(stream) = &mut self.connection else { return Ok(()) };
        while !self.output.is_empty() {
            match Pin::new(&mut *stream).poll_write(context, &self.output) {
                Poll::Ready(Ok(written @ 1..)) => {
                    self.output.advance(written);
                    self.sent_bytes += written as u64;
                }
                Poll::Ready(_) => return Err("connection lost"),
                Poll::Pending => break,
            }
        }
        Ok(())
    }

    fn read(&mut self, context: &mut Context<'_>) -> Result<Poll<()>, &'static str> {
        let ConnectionState::Open(stream) = &mut self.connection else { return Ok(Poll::Pending) };
        if self.input.capacity() - self.input.len() < READ_BYTES_MIN {
            self.input.reserve(READ_BYTES);
        }
        let mut reading = std::pin::pin!(stream.read_buf(&mut self.input));
        match reading.as_mut().poll(context) {
            Poll::Pending => Ok(Poll::Pending),
            Poll::Ready(Ok(1..)) => Ok(Poll::Ready(())),
            Poll::Ready(_) => Err("connection lost"),
        }
    }

    fn take_replies(&mut self, done: &mut Vec<Completion>) -> Result<(), BadReply> {
        while let Some(first) = self.in_flight.front() {
            if matches!(first.kind, CommandKind::Scan { .. }) {
                if !self.take_scan_reply(done)? {
                    break;
                }
                continue;
            }
            let Some((reply, length)) = resp::parse(&self.input)? else { break };
            let InFlight { tag, kind, .. } =
                self.in_flight.pop_front().expect("the queue is not empty");
            let may_write = kind.may_write();
            let outcome = match (kind, reply) {
                (CommandKind::Put, Reply::Simple(b"OK")) => Outcome::WRITTEN,
                (CommandKind::Delete, Reply::Integer(_)) => Outcome::WRITTEN,
                (CommandKind::Get, Reply::Bulk(value)) => {
                    Outcome::read(value.map(Bytes::copy_from_slice))
                }
                (CommandKind::Write(read), Reply::Simple(b"OK")) => Outcome::read(read),
                (CommandKind::Read(key, value), Reply::Bulk(read)) => {
                    let read = read.map(Bytes::copy_from_slice);
                    self.input.advance(length);
                    self.send(tag, CommandKind::Write(read), |out| {
                        resp::put_set(out, &key, &value)
                    });
                    continue;
                }
                (kind, Reply::Error(error)) => refused(&kind, error),
                _ => {
                    done.push(Completion { tag, outcome: Outcome::lost(may_write, MALFORMED) });
                    return Err(BadReply("a reply to another command".to_owned()));
                }
            };
            done.push(Completion { tag, outcome });
            self.input.advance(length);
        }
        if self.in_flight.is_empty() && !self.input.is_empty() {
            return Err(BadReply("a reply without a command".to_owned()));
        }
        Ok(())
    }

    /// Takes the reply to a scan, if it is complete, and requests the remaining rows, if any.
    fn take_scan_reply(&mut self, done: &mut Vec<Completion>) -> Result<bool, BadReply> {
        let Some((reply, length)) = scan::parse(&self.input)? else { return Ok(false) };
        let InFlight { tag, kind, .. } =
            self.in_flight.pop_front().expect("the queue is not empty");
        let outcome = match (kind, reply) {
            (kind, scan::ScanReply::Error(error)) => refused(&kind, error),
            (CommandKind::Scan { rows, left }, scan::ScanReply::Rows { next, rows: came }) => {
                let (rows, left) = (rows + came, left.saturating_sub(came));
                if let Some(next) = next.filter(|_| left > 0) {
                    let next = Bytes::copy_from_slice(next);
                    self.input.advance(length);
                    let kind = CommandKind::Scan { rows, left };
                    self.send(tag, kind, |out| scan::put_range(out, &next, left));
                    return Ok(true);
                }
                Outcome::scanned(rows)
            }
            (_, scan::ScanReply::Rows { .. }) => {
                unreachable!("the caller checks that it is a scan")
            }
        };
        done.push(Completion { tag, outcome });
        self.input.advance(length);
        Ok(true)
    }
}

/// The outcome that an error reply implies.
fn refused(kind: &CommandKind, error: &[u8]) -> Outcome {
    let reason = String::from_utf8_lossy(resp::error_kind(error)).into_owned();
    let may_have_effect = kind.may_write() && resp::classify(error) == Refusal::InDoubt;
    Outcome::lost(may_have_effect, reason)
}

async fn open(address: SocketAddr, pause: Duration) -> io::Result<TcpStream> {
    if !pause.is_zero() {
        tokio::time::sleep(pause).await;
    }
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

impl Session for RespSession {
    fn submit(&mut self, tag: u64, operation: Operation) {
        match operation {
            Operation::Get { key } => {
                self.send(tag, CommandKind::Get, |out| resp::put_get(out, &key))
            }
            Operation::Put { key, value } => {
                self.send(tag, CommandKind::Put, |out| resp::put_set(out, &key, &value));
            }
            Operation::PutMany { pairs } => {
                self.send(tag, CommandKind::Put, |out| scan::put_mset(out, &pairs));
            }
            Operation::Delete { key } => {
                self.send(tag, CommandKind::Delete, |out| resp::put_command(out, &[b"DEL", &key]));
            }
            Operation::ReadModifyWrite { key, value } => {
                let kind = CommandKind::Read(key.clone(), value);
                self.send(tag, kind, |out| resp::put_get(out, &key));
            }
            Operation::Scan { start, limit } => {
                let kind = CommandKind::Scan { rows: 0, left: limit };
                self.send(tag, kind, |out| scan::put_range(out, &start, limit));
            }
            Operation::CompareAndSwap { .. } => {
                unreachable!("the target refuses it before anything is driven")
            }
        }
    }

    fn poll(&mut self, context: &mut Context<'_>, done: &mut Vec<Completion>) -> Poll<()> {
        let had = done.len();
        if let ConnectionState::Connecting(connecting) = &mut self.connection {
            match ready!(connecting.as_mut().poll(context)) {
                Ok(stream) => {
                    self.connection = ConnectionState::Open(stream);
                    self.reply_timer.restart();
                }
                Err(_) => {
                    self.lose("not connected", RECONNECT_PAUSE, done);
                    // Without completions the task must wake itself to poll the new connect.
                    if done.len() == had {
                        context.waker().wake_by_ref();
                        return Poll::Pending;
                    }
                    return Poll::Ready(());
                }
            }
        }
        if let Err(why) = self.exchange(context, done) {
            self.lose(why, RECONNECT_PAUSE, done);
            if done.len() == had {
                context.waker().wake_by_ref();
            }
        }
        match done.len() > had {
            true => Poll::Ready(()),
            false => Poll::Pending,
        }
    }
}
