//! One client: an HTTP/2 connection that carries all its calls at once.

use std::collections::VecDeque;
use std::future::Future;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use anyhow::Context as _;
use bytes::Bytes;
use futures_util::stream::{FuturesUnordered, StreamExt};
use h2::client::{Connection, SendRequest};
use http::Uri;
use prost::Message;
use tokio::net::TcpStream;
use tokio::time::{Sleep, sleep, timeout};

use super::call::{self, PendingReply};
use super::grpc::{self, Failure};
use super::messages::{
    COMPARE_VALUE, COMPARE_VERSION, Compare, CompareWith, DeleteRangeRequest, PutRequest,
    RangeRequest, RangeResponse, RequestOp, TxnRequest, TxnResponse,
};
use crate::load::target::reply_timer::ReplyTimer;
use crate::load::target::{BoxFuture, Completion, Operation, Outcome, Reason, Session};

/// Timeout of connecting.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Pause after a lost connection.
const RECONNECT_PAUSE: Duration = Duration::from_millis(20);

/// Receive window of each call and of the connection: the value of Go's client, so that flow
/// control never delays the server.
const WINDOW_BYTES: u32 = 4 << 20;

type Http2Connection = (SendRequest<Bytes>, Connection<TcpStream, Bytes>);

/// Connects to `address` and completes the HTTP/2 handshake.
pub(super) async fn connect(address: SocketAddr) -> anyhow::Result<Http2Connection> {
    let handshake = async {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        let mut builder = h2::client::Builder::new();
        builder
            .enable_push(false)
            .initial_window_size(WINDOW_BYTES)
            .initial_connection_window_size(WINDOW_BYTES);
        Ok::<Http2Connection, anyhow::Error>(builder.handshake(stream).await?)
    };
    let connected = timeout(CONNECT_TIMEOUT, handshake).await.context("no reply in time")?;
    connected.with_context(|| format!("no HTTP/2 connection to {address}"))
}

/// The URI of a method at a server.
pub(super) fn method(address: SocketAddr, name: &'static str) -> Uri {
    let built =
        Uri::builder().scheme("http").authority(address.to_string()).path_and_query(name).build();
    built.expect("an address and a method's name make a URI")
}

/// The URIs of all methods at one server.
struct Methods {
    range: Uri,
    put: Uri,
    delete: Uri,
    transaction: Uri,
}

impl Methods {
    fn at(address: SocketAddr) -> Methods {
        Methods {
            range: method(address, "/etcdserverpb.KV/Range"),
            put: method(address, "/etcdserverpb.KV/Put"),
            delete: method(address, "/etcdserverpb.KV/DeleteRange"),
            transaction: method(address, "/etcdserverpb.KV/Txn"),
        }
    }
}

enum State {
    Pausing(Pin<Box<Sleep>>),
    Connecting(BoxFuture<'static, anyhow::Result<Http2Connection>>),
    Ready { sender: SendRequest<Bytes>, connection: Box<Connection<TcpStream, Bytes>> },
}

/// The kind of a request in flight; it determines the expected reply.
enum RequestKind {
    Get,
    Write,
    Scan,
    CompareAndSwap,
    /// The read of a read-modify-write, with the write that follows.
    Read(PutRequest),
    /// The write of a read-modify-write, with the value that was read.
    Modify(Option<Bytes>),
}

impl RequestKind {
    fn is_write(&self) -> bool {
        matches!(self, RequestKind::Write | RequestKind::CompareAndSwap | RequestKind::Modify(_))
    }
}

/// A call in flight.
struct Call {
    tag: u64,
    kind: Option<RequestKind>,
    reply: PendingReply,
}

impl Future for Call {
    type Output = (u64, RequestKind, Result<Bytes, Failure>);

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let reply = ready!(Pin::new(&mut self.reply).poll(context));
        let kind = self.kind.take().expect("a call is not polled after its end");
        Poll::Ready((self.tag, kind, reply))
    }
}

/// A request that is not sent yet.
enum QueuedRequest {
    Operation(Operation),
    Modify(PutRequest, Option<Bytes>),
}

/// A client of etcd.
pub(super) struct EtcdSession {
    addresses: Vec<SocketAddr>,
    /// Index of the next address to connect to, modulo the number of addresses.
    next: usize,
    methods: Methods,
    state: State,
    waiting: VecDeque<(u64, QueuedRequest)>,
    calls: FuturesUnordered<Call>,
    reply_timer: ReplyTimer,
}

impl EtcdSession {
    /// Connects to one of `addresses`, chosen by the client's number.
    pub(super) async fn open(addresses: Vec<SocketAddr>, client: usize) -> anyhow::Result<Self> {
        let address = addresses[client % addresses.len()];
        let (sender, connection) = connect(address).await?;
        Ok(EtcdSession {
            addresses,
            next: client + 1,
            methods: Methods::at(address),
            state: State::Ready { sender, connection: Box::new(connection) },
            waiting: VecDeque::new(),
            calls: FuturesUnordered::new(),
            reply_timer: ReplyTimer::new(),
        })
    }

    /// Connects to the next server.
    fn reconnect(&mut self) {
        let address = self.addresses[self.next % self.addresses.len()];
        self.next += 1;
        self.methods = Methods::at(address);
        self.state = State::Connecting(Box::pin(connect(address)));
    }

    fn pause(&mut self) {
        self.state = State::Pausing(Box::pin(sleep(RECONNECT_PAUSE)));
    }

    /// Completes all waiting requests as without effect: they were not sent.
    fn refuse_waiting(&mut self, reason: &'static str, done: &mut Vec<Completion>) {
        for (tag, _) in self.waiting.drain(..) {
            done.push(Completion { tag, outcome: Outcome::NoEffect(reason.into()) });
        }
    }

    /// Sends waiting requests, as far as the server allows. `Err` if the connection is lost.
    fn send(&mut self, context: &mut Context<'_>, done: &mut Vec<Completion>) -> Result<(), ()> {
        let State::Ready { sender, .. } = &mut self.state else { return Ok(()) };
        while let Some((tag, waiting)) = self.waiting.pop_front() {
            match sender.poll_ready(context) {
                Poll::Ready(Ok(())) => {}
                Poll::Ready(Err(_)) => {
                    self.waiting.push_front((tag, waiting));
                    return Err(());
                }
                Poll::Pending => {
                    self.waiting.push_front((tag, waiting));
                    return Ok(());
                }
            }
            let (uri, message, kind) = request(&self.methods, waiting);
            if self.calls.is_empty() {
                self.reply_timer.restart();
            }
            let is_write = kind.is_write();
            match call::send(sender, uri, message) {
                Ok(reply) => self.calls.push(Call { tag, kind: Some(kind), reply }),
                Err(_) => {
                    done.push(Completion { tag, outcome: Outcome::lost(is_write, LOST) });
                    return Err(());
                }
            }
        }
        Ok(())
    }

    /// Processes the replies that have arrived. True if one of them leads to another request.
    fn take_replies(&mut self, context: &mut Context<'_>, done: &mut Vec<Completion>) -> bool {
        let (mut received, mut more) = (false, false);
        while let Poll::Ready(Some((tag, kind, reply))) = self.calls.poll_next_unpin(context) {
            received = true;
            let is_write = kind.is_write();
            let outcome = match reply {
                Err(failure) => match failure.is_certain || !is_write {
                    true => Outcome::NoEffect(failure.reason),
                    false => Outcome::Unknown(failure.reason),
                },
                Ok(message) => match read(kind, message) {
                    Ok(NextStep::Done(outcome)) => outcome,
                    Ok(NextStep::Request(next)) => {
                        self.waiting.push_back((tag, next));
                        more = true;
                        continue;
                    }
                    Err(reason) => Outcome::lost(is_write, reason),
                },
            };
            done.push(Completion { tag, outcome });
        }
        if received {
            self.reply_timer.restart();
        }
        more
    }

    /// Polls the connection, or the attempt to connect. Returns `Ready` when the connection's state
    /// changed.
    fn advance(&mut self, context: &mut Context<'_>, done: &mut Vec<Completion>) -> Poll<()> {
        match &mut self.state {
            State::Pausing(timer) => {
                ready!(timer.as_mut().poll(context));
                self.reconnect();
            }
            State::Connecting(connecting) => match ready!(connecting.as_mut().poll(context)) {
                Ok((sender, connection)) => {
                    self.state = State::Ready { sender, connection: Box::new(connection) };
                }
                Err(_) => {
                    self.refuse_waiting("not connected", done);
                    self.pause();
                }
            },
            State::Ready { connection, .. } => {
                // Ignore the result: while calls are in flight, any end of the connection is a
                // failure.
                let _ = ready!(Pin::new(connection).poll(context));
                self.pause();
            }
        }
        Poll::Ready(())
    }
}

const LOST: &str = "connection lost";

impl Session for EtcdSession {
    fn submit(&mut self, tag: u64, operation: Operation) {
        self.waiting.push_back((tag, QueuedRequest::Operation(operation)));
    }

    fn poll(&mut self, context: &mut Context<'_>, done: &mut Vec<Completion>) -> Poll<()> {
        let before = done.len();
        loop {
            if self.send(context, done).is_err() {
                // Dropping the connection ends all calls on it.
                self.pause();
            }
            let changed = self.advance(context, done).is_ready();
            let more = self.take_replies(context, done);
            let is_idle = self.calls.is_empty();
            if !is_idle && self.reply_timer.poll_expired(context).is_ready() {
                self.pause();
                continue;
            }
            if done.len() > before {
                return Poll::Ready(());
            }
            if !changed && !more {
                return Poll::Pending;
            }
        }
    }
}

/// The method, the framed message, and the kind of the request.
fn request(methods: &Methods, waiting: QueuedRequest) -> (&Uri, Bytes, RequestKind) {
    let range = |request: &RangeRequest| grpc::frame(request);
    let operation = match waiting {
        QueuedRequest::Modify(put, read) => {
            return (&methods.put, grpc::frame(&put), RequestKind::Modify(read));
        }
        QueuedRequest::Operation(operation) => operation,
    };
    match operation {
        Operation::Get { key } => {
            let request = RangeRequest { key, ..RangeRequest::default() };
            (&methods.range, range(&request), RequestKind::Get)
        }
        Operation::Scan { start, limit } => {
            let range_end = Bytes::from_static(b"\0");
            let request = RangeRequest { key: start, range_end, limit: i64::from(limit) };
            (&methods.range, range(&request), RequestKind::Scan)
        }
        Operation::ReadModifyWrite { key, value } => {
            let request = RangeRequest { key: key.clone(), ..RangeRequest::default() };
            (&methods.range, range(&request), RequestKind::Read(PutRequest { key, value }))
        }
        Operation::Put { key, value } => {
            (&methods.put, grpc::frame(&PutRequest { key, value }), RequestKind::Write)
        }
        Operation::Delete { key } => {
            (&methods.delete, grpc::frame(&DeleteRangeRequest { key }), RequestKind::Write)
        }
        Operation::PutMany { pairs } => {
            let puts = pairs.into_iter().map(|(key, value)| PutRequest { key, value });
            let success = puts.map(|put| RequestOp { put: Some(put) }).collect();
            let request = TxnRequest { compare: Vec::new(), success };
            (&methods.transaction, grpc::frame(&request), RequestKind::Write)
        }
        Operation::CompareAndSwap { key, old, new } => {
            let (target, with) = match old {
                None => (COMPARE_VERSION, CompareWith::Version(0)),
                Some(old) => (COMPARE_VALUE, CompareWith::Value(old)),
            };
            let compare = vec![Compare { target, key: key.clone(), with: Some(with) }];
            let success = vec![RequestOp { put: Some(PutRequest { key, value: new }) }];
            let request = TxnRequest { compare, success };
            (&methods.transaction, grpc::frame(&request), RequestKind::CompareAndSwap)
        }
    }
}

/// The result of a reply: the operation is complete, or another request follows.
enum NextStep {
    Done(Outcome),
    Request(QueuedRequest),
}

fn read(kind: RequestKind, message: Bytes) -> Result<NextStep, Reason> {
    let malformed = |_| Reason::from("malformed reply");
    let first = |message: Bytes| -> Result<Option<Bytes>, Reason> {
        let response = RangeResponse::decode(message).map_err(malformed)?;
        Ok(response.kvs.into_iter().next().map(|row| row.value))
    };
    Ok(match kind {
        RequestKind::Get => NextStep::Done(Outcome::read(first(message)?)),
        RequestKind::Write => NextStep::Done(Outcome::WRITTEN),
        RequestKind::Scan => {
            let response = RangeResponse::decode(message).map_err(malformed)?;
            let rows = u32::try_from(response.kvs.len()).expect("no more rows than the limit");
            NextStep::Done(Outcome::scanned(rows))
        }
        RequestKind::CompareAndSwap => {
            let response = TxnResponse::decode(message).map_err(malformed)?;
            NextStep::Done(Outcome::read(response.succeeded.then(Bytes::new)))
        }
        RequestKind::Read(put) => NextStep::Request(QueuedRequest::Modify(put, first(message)?)),
        RequestKind::Modify(read) => NextStep::Done(Outcome::read(read)),
    })
}
