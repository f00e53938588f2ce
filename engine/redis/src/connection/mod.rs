//! [`Connection`]: the task that serves one client.
//!
//! Each time the task is woken it reads the available bytes, starts every request that may run, collects the replies that are
//! ready, and writes them with one system call. It keeps reading while requests are in flight. If the client does not read its
//! replies, no more requests are started: further ones are buffered up to a limit, and then dropped and answered with an error.
//!
//! This file has the state and the event loop. Begin with `poll`.
//!
//! | file | subject |
//! | --- | --- |
//! | `io` | reading requests and writing replies |
//! | `planning` | decoding a request, and planning or refusing it |
//! | `starting` | starting planned requests |
//! | `backpressure` | how many requests and replies a connection may hold |
//! | `blocking` | interrupting a blocking command |
//! | `rights` | ending what a change of the users no longer permits |
//! | `pushes` | Pub/Sub messages and tracking invalidations |
//! | `closing` | closing the connection, or moving it to another server |
//! | `pipeline` | the requests in flight, and which of them may run concurrently |
//! | `buffers` | unsent replies, and requests that were read ahead |
//! | `cork` | replies that wait for the rest of their batch |
//! | `shedding` | dropping the requests of a client that reads no replies |
//! | `socket` | the interface to the stream |
//!
//! Invariants:
//!
//! * Requests that share keys take effect as if executed one after the other, and replies are in the order of the requests.
//! * The memory of a connection is bounded by the options, plus one request and one reply. Only a few reads whose values may
//!   have any size are in flight.
//! * Unsent replies count against the node's budget. When all connections together hold too many, each gets a smaller limit.
//! * A connection handles a few requests per turn. If they are refused for lack of memory or of a login, it pauses before its
//!   next turn ([`throttle`](crate::flow_control::throttle)).
//! * Writes that have arrived are executed even if their client is gone, up to its first blocking command or timeout.
//! * No request is planned behind a [`Barrier`], such as a `WATCH`, until that has its reply.
//!
//! Accepting connections is the job of `server`, and the meaning of commands that of `commands`.

mod backpressure;
mod blocking;
mod buffers;
mod closing;
mod cork;
mod io;
pub(crate) mod pipeline;
mod planning;
mod pushes;
mod rights;
mod shedding;
mod socket;
mod starting;

pub use closing::{MovedConnection, Shutdown};

use crate::backend::Backend;
use crate::clients::Client;
use crate::clients::slowlog::CommandSummary;
use crate::clients::state::ConnectionState;
use crate::codec::{Arguments, Decoder};
use crate::commands::plan::Plan;
use crate::context::ServerContext;
use crate::error::ErrorKind;
use crate::flow_control::accounting::Accounting;
use crate::flow_control::large_requests::LargeRequestGate;
use crate::flow_control::throttle::Throttle;
use buffers::{Output, ReadAhead};
use bytes::{Bytes, BytesMut};
use cork::Cork;
use flotilla_router::transport::lobby::Seat;
use flotilla_shard::Operation;
use pipeline::Pipeline;
use pipeline::keys::KeyAccess;
use pipeline::request::ReplyFormat;
use pushes::SlowSubscriber;
use shedding::DroppedRequests;
use socket::Socket;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

/// Buffer size for the first reads of a connection; enough for most requests.
const READ_BYTES_MIN: usize = 4 * 1024;

/// Replies are written once this many bytes are ready, even if more would follow.
const WRITE_BYTES: usize = 64 * 1024;

/// Expected size of a reply before the first one is known, so that few requests are started at
/// first.
const FIRST_REPLY_BYTES: usize = 1024 * 1024;

/// Requests that a connection handles before it yields to other connections and to the shards on
/// its thread: some tenths of a millisecond of work.
const TURN_REQUESTS: usize = 64;

/// Bytes that a connection reads before it yields.
const TURN_BYTES: usize = 256 * 1024;

/// Requests per turn for a client that has not logged in, so that password guessing cannot slow
/// other clients down.
const UNAUTHENTICATED_TURN_REQUESTS: usize = 2;

/// How long a client may read none of its replies while unread replies use up the memory that other
/// clients need.
const UNREAD_TIMEOUT_SCARCE: Duration = Duration::from_secs(5);

/// One connection over the stream `S`.
pub struct Connection<B: Backend, S> {
    _registration: Registration<B>,
    context: Arc<ServerContext<B>>,
    stream: S,
    state: ConnectionState,
    input: BytesMut,
    /// Received bytes that follow `input`.
    read_ahead: ReadAhead,
    /// Set while requests are being dropped.
    shedding: Option<DroppedRequests>,
    read_bytes: usize,
    decoder: Decoder,
    arguments: Arguments,
    pipeline: Pipeline<B>,
    /// The next request, if it is planned but must wait for earlier ones before it enters the
    /// pipeline.
    stalled: Option<PlannedRequest>,
    /// If set, no further request is accepted until the most recent request has its reply.
    barrier: Barrier,
    /// The arguments of the blocking command in progress, kept to recheck its permissions when the
    /// users change.
    blocking_request: Vec<Bytes>,
    /// Operations of the pipeline that are not started yet.
    batch: Vec<Operation>,
    /// True if a later request is waiting, perhaps for an operation in `batch`. The batch is then
    /// merged with the waiting requests before it starts.
    has_waiting_successor: bool,
    output: Output,
    cork: Cork,
    /// Tells the other nodes of a subscription to keyspace events. Nothing is sent to the client meanwhile.
    announcement: Option<futures_util::future::BoxFuture<'static, ()>>,
    /// True if the stream may still buffer reply bytes itself and needs a flush.
    is_unflushed: bool,
    /// Buffer for replies that must wait for earlier ones.
    scratch: BytesMut,
    /// Expected size of the next reply: the largest recent one.
    reply_bytes: usize,
    /// The client has closed its sending end.
    ended: bool,
    /// The stream has failed, so replies are discarded.
    is_broken: bool,
    /// A request was turned away or has timed out since the connection was last idle. If its client is gone, the later
    /// ones are dropped: they would leave a gap, and might take effect minutes later.
    has_met_outage: bool,
    /// No more requests are accepted.
    closing: bool,
    /// The client gets time to read the reason before the connection is closed.
    linger: bool,
    /// The server's shutdown phase, as this connection last saw it.
    stop: Shutdown,
    /// The client has recently sent requests without waiting for replies.
    is_pipelining: bool,
    accounting: Accounting,
    throttle: Throttle,
    large_request_gate: LargeRequestGate,
    turn: Turn,
}

/// Remaining work of this turn, before the task yields.
struct Turn {
    requests: usize,
    bytes: usize,
}

/// A request on whose outcome all later ones depend.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Barrier {
    #[default]
    Nothing,
    Watch,
    /// A transaction that selects a database if it takes effect.
    Exec,
    /// A change of the users, which may affect this client's permissions, or a change of keyspace
    /// notifications or tracking.
    Users,
    /// A command that may wait for elements.
    Blocking,
}

/// A planned request that waits for earlier ones.
struct PlannedRequest {
    plan: Plan,
    access: KeyAccess,
    format: ReplyFormat,
    request_bytes: usize,
    summary: CommandSummary,
}

impl<B: Backend, S: Socket> Connection<B, S> {
    /// A new connection; `client` is its entry in the list of connections.
    pub fn new(context: Arc<ServerContext<B>>, stream: S, client: Arc<Client>) -> Self {
        let mut state = ConnectionState::new(client.clone());
        state.take_users(&context.server.access);
        Connection {
            _registration: Registration::new(&context, &client),
            decoder: Decoder::new(context.server.options.decoder_limits(state.needs_login)),
            accounting: Accounting::new(&context.server.budget),
            throttle: Throttle::new(&context.server.refused),
            large_request_gate: LargeRequestGate::new(&context.server.large_requests),
            turn: Turn { requests: 0, bytes: 0 },
            context,
            stream,
            state,
            input: BytesMut::new(),
            read_ahead: ReadAhead::default(),
            shedding: None,
            read_bytes: READ_BYTES_MIN,
            arguments: Arguments::default(),
            pipeline: Pipeline::new(),
            stalled: None,
            barrier: Barrier::Nothing,
            blocking_request: Vec::new(),
            batch: Vec::new(),
            has_waiting_successor: false,
            output: Output::default(),
            cork: Cork::default(),
            announcement: None,
            is_unflushed: false,
            scratch: BytesMut::new(),
            reply_bytes: FIRST_REPLY_BYTES,
            ended: false,
            is_broken: false,
            has_met_outage: false,
            closing: false,
            linger: false,
            stop: Shutdown::Not,
            is_pipelining: false,
        }
    }

    /// Holds `lobby_seat`, a slot among the limited unauthenticated connections, until the client
    /// has logged in.
    pub fn with_lobby_seat(mut self, lobby_seat: Option<Seat>) -> Self {
        self.state.lobby_seat = lobby_seat.filter(|_| self.state.needs_login);
        self
    }

    /// Gives the client all permissions, as a local operator.
    pub fn of_administrator(mut self) -> Self {
        self.state.become_local();
        self.decoder.limit(self.context.server.options.decoder_limits(false));
        self
    }

    /// Logs the client in as the user named by its TLS certificate, if any, without a password.
    pub fn of_user(mut self, user: Option<String>) -> Self {
        if let Some(user) = user {
            self.state.certify(&user);
            self.take_users();
        }
        self
    }

    /// Continues a connection of another server.
    pub fn resume(context: Arc<ServerContext<B>>, moved: MovedConnection<S>) -> Self {
        let MovedConnection { stream, mut state, decoder, input } = moved;
        let connection = Connection::new(context, stream, state.client.clone());
        state.forget_users();
        let mut connection = Connection { state, decoder, input, ..connection };
        connection.take_users();
        connection
    }

    /// True if the client has yet to log in. Always false while the node starts, when the login may
    /// only be pending because the users are not loaded.
    fn is_unauthenticated(&self) -> bool {
        self.state.needs_login && self.context.server.loading.is_none()
    }
}

/// Keeps a connection in the server's list and metrics until it is dropped.
struct Registration<B> {
    context: Arc<ServerContext<B>>,
    id: u64,
}

impl<B> Registration<B> {
    fn new(context: &Arc<ServerContext<B>>, client: &Client) -> Self {
        context.server.metrics.connections.inc();
        Registration { context: context.clone(), id: client.id }
    }
}

impl<B> Drop for Registration<B> {
    fn drop(&mut self) {
        self.context.server.clients.leave(self.id);
        self.context.server.metrics.connections.dec();
    }
}

/// The event loop: what the task does each time it is woken.
impl<B: Backend, S: Socket> Connection<B, S> {
    /// Does all work that is possible now, up to the end of the turn. Ready when the connection is
    /// to be closed.
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let begun = Instant::now();
        let may_take = !self.throttle.poll_resting(context);
        let share =
            if self.is_unauthenticated() { UNAUTHENTICATED_TURN_REQUESTS } else { TURN_REQUESTS };
        let requests = if may_take { share } else { 0 };
        self.turn = Turn { requests, bytes: TURN_BYTES };
        loop {
            // Check for user list changes first: the wake-up for such a change may arrive later
            // than a Pub/Sub message or popped element that followed the change.
            if self.is_listening() {
                self.take_users();
            }
            if self.is_blocked() {
                self.poll_blocked(context);
            }
            let mut progressed = self.poll_invalidations(context);
            progressed |= self.poll_answers(context);
            if self.is_broken && self.has_met_outage {
                return Poll::Ready(());
            }
            match self.poll_messages(context) {
                Ok(wrote) => progressed |= wrote,
                Err(SlowSubscriber) => return Poll::Ready(()),
            }
            if self.pipeline.is_waiting() {
                // Poll all requests first, so that those that have finished no longer hold back the
                // waiting ones.
                self.pipeline.poll_all(context);
                self.start_waiting();
                progressed = true;
            }
            progressed |= self.take_requests();
            if progressed && self.unsent() < WRITE_BYTES {
                continue;
            }
            match self.poll_write(context) {
                Ok(wrote) => progressed |= wrote,
                Err(error) => {
                    self.note_write_error(&error);
                    continue;
                }
            }
            if self.is_over() {
                return Poll::Ready(());
            }
            match self.poll_read(context) {
                Ok(read) => progressed |= read,
                Err(_) => {
                    self.note_read_error();
                    continue;
                }
            }
            if !progressed {
                self.end_turn(context, begun, requests);
                self.poll_behind(context);
                return self.poll_housekeeping(context);
            }
        }
    }

    /// Yields to other tasks of the thread, and pauses if requests were refused.
    fn end_turn(&mut self, context: &mut Context<'_>, begun: Instant, requests_before: usize) {
        let has_taken = self.turn.requests < requests_before;
        if has_taken && self.throttle.end_turn(begun.elapsed()) {
            self.pipeline.shrink(TURN_REQUESTS);
            // Polled so that the end of the pause wakes the task.
            if self.throttle.poll_resting(context) {
                return;
            }
            context.waker().wake_by_ref();
        }
        if has_taken && self.turn.requests == 0 || self.turn.bytes == 0 {
            context.waker().wake_by_ref();
        }
    }

    /// Updates memory accounting and releases unused buffers. Returns `Ready`, which closes the
    /// connection, if the client has not read its replies for too long.
    fn poll_housekeeping(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let unsent = self.unsent();
        let idle = self.pipeline.len() == usize::from(self.is_blocked()) && unsent == 0;
        self.has_met_outage &= !(idle && self.input.is_empty() && self.read_ahead.bytes() == 0);
        self.accounting.hold(self.held_bytes());
        if !self.accounting.poll_tick(context, idle) {
            return Poll::Pending;
        }
        self.output.release_sent();
        if self.accounting.was_idle() && idle {
            self.trim();
        }
        let is_scarce = self.accounting.are_answers_scarce() || self.accounting.is_scarce();
        let timeout = match is_scarce {
            true => self.context.server.options.unread_timeout.min(UNREAD_TIMEOUT_SCARCE),
            false => self.context.server.options.unread_timeout,
        };
        if unsent > 0 && !self.has_capacity() && self.accounting.stuck_for() >= timeout {
            self.context.server.metrics.connections_stalled.inc();
            tracing::info!(
                address = %self.state.client.address, unread_bytes = unsent,
                "closing the connection of a Redis client that does not read its replies"
            );
            return Poll::Ready(());
        }
        // Polls the new timer, so that it wakes the task again.
        self.poll_housekeeping(context)
    }

    /// Releases buffers that grew in a burst.
    fn trim(&mut self) {
        if self.input.is_empty() {
            self.input = BytesMut::new();
        }
        self.is_pipelining = false;
        self.output = Output::default();
        self.scratch = BytesMut::new();
        self.batch = Vec::new();
        self.pipeline.trim();
        self.read_bytes = READ_BYTES_MIN;
    }

    fn note_failure(&mut self, kind: ErrorKind) {
        self.context.server.metrics.failed(kind);
        if matches!(kind, ErrorKind::Busy | ErrorKind::TryAgain | ErrorKind::InDoubt) {
            self.has_met_outage = true;
            self.closing |= self.is_broken;
        }
    }

    /// Writes finished replies to the output buffer.
    fn poll_answers(&mut self, context: &mut Context<'_>) -> bool {
        let mut progressed = false;
        // What the client has read since the last turn must not count against its next reply.
        self.accounting.hold(self.held_bytes());
        let (mut unread_bytes_max, mut now) = (self.unread_bytes_max(), None);
        while self.unsent() < unread_bytes_max {
            let before = self.unsent();
            let accounting = &self.accounting;
            let is_full = || accounting.is_full();
            let out = &mut self.output;
            let finished = self.pipeline.poll_front(context, &self.context, out, is_full);
            let Some(finished) = finished else { break };
            if let Some((summary, began)) = &finished.timed {
                let took = now.get_or_insert_with(Instant::now).saturating_duration_since(*began);
                self.context.server.slow_commands.note(summary, took, &self.state.client);
                self.cork.note_reply(*began, took);
            }
            let has_failed = finished.error.is_some();
            let (found, missing) = finished.looked_up;
            self.context.server.metrics.looked_up(found, missing);
            if let Some(error) = finished.error {
                self.note_failure(error.kind);
                if error.kind == ErrorKind::Busy {
                    self.throttle.note_refused();
                }
            }
            // This reply belongs to the request that is awaited: none was accepted after it.
            if self.pipeline.is_empty() {
                match std::mem::take(&mut self.barrier) {
                    Barrier::Nothing | Barrier::Users => {}
                    Barrier::Blocking => {
                        self.blocking_request = Vec::new();
                        self.closing |= self.state.client.blocked.end();
                    }
                    Barrier::Watch => self.state.note_watched(finished.watched),
                    Barrier::Exec => self.state.note_executed(!finished.is_void && !has_failed),
                }
            }
            let bytes = self.unsent() - before;
            self.reply_bytes = bytes.max(self.reply_bytes - self.reply_bytes / 16);
            self.accounting.hold(self.held_bytes());
            if self.unsent() >= WRITE_BYTES {
                // These replies may have made memory scarce, and further ones would then be refused.
                unread_bytes_max = self.unread_bytes_max();
            }
            progressed = true;
        }
        self.account_expected_replies();
        progressed
    }
}
