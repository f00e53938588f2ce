//! [`Connection`]: the task that serves one client.
//!
//! Each time the task is woken it reads the available bytes, starts every request that may run, collects the replies that are
//! ready, and writes them with one system call. It keeps reading while requests are in flight. If the client does not read its
//! replies, no more requests are started: further ones are buffered up to a limit, and then dropped and answered with an error.
//!
//! All methods of `Connection` are in this file, in one `impl` block for each subject. Begin with `poll`.
//!
//! | file | subject |
//! | --- | --- |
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
//! * No request is planned behind a [`Barrier`], such as a `WATCH`, until that has its reply.
//!
//! Accepting connections is the job of `server`, and the meaning of commands that of `commands`.

mod buffers;
mod cork;
pub(crate) mod pipeline;
mod shedding;
mod socket;

use crate::acl::{AclRequest, User};
use crate::backend::Backend;
use crate::clients::Client;
use crate::clients::blocked::Interrupt;
use crate::clients::slowlog::CommandSummary;
use crate::clients::state::{ConnectionState, ReplyMode};
use crate::codec::{Arguments, Decoded, Decoder, Protocol, ProtocolError, Replies, is_http};
use crate::commands::blocking::{may_block, run_blocking};
use crate::commands::call::run_call;
use crate::commands::command::Command;
use crate::commands::plan::{Compound, Plan};
use crate::commands::pubsub::{subscribe, write_message};
use crate::commands::run::run_compound;
use crate::commands::{self, table};
use crate::context::ServerContext;
use crate::error::{CommandError, ErrorKind};
use crate::flow_control::accounting::Accounting;
use crate::flow_control::large_requests::LargeRequestGate;
use crate::flow_control::throttle::Throttle;
use crate::options::{LOGIN_BYTES_MAX, LOGIN_TIME};
use crate::pubsub::UNREAD_BYTES_MAX;
use crate::tracking::inbox::Invalidations;
use buffers::{Output, ReadAhead};
use bytes::{Bytes, BytesMut};
use cork::Cork;
use flotilla_router::transport::lobby::Seat;
use flotilla_shard::Operation;
use pipeline::Pipeline;
use pipeline::keys::KeyAccess;
use pipeline::request::{ReplyFormat, Work};
use shedding::DroppedRequests;
use socket::Socket;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::watch;
use tokio::time::sleep_until;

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

/// Buffer size for reads of a busy connection.
const READ_BYTES_MAX: usize = 64 * 1024;

/// After this many received bytes of a request, the buffer is sized by the announced length.
const TRUST_LENGTH_AFTER_BYTES: usize = 1 << 20;

/// After writes have been blocked for this long, try writing directly: the client may just be a
/// slow reader. See [`Socket::write_now`].
const WRITE_DIRECTLY_AFTER: Duration = Duration::from_millis(500);

/// Maximum number of requests that a connection has in flight while requests wait in the node's
/// admission queue.
const CROWDED_REQUESTS_MAX: usize = 16;

/// Expected replies of at least this size are accounted for across all connections before they
/// arrive.
const LARGE_REPLY_BYTES: usize = 64 * 1024;

/// Bytes per turn that load shedding scans for request boundaries: some tenths of a millisecond of
/// work for small requests.
const PIECE_BYTES: usize = 64 * 1024;

/// Bytes that a client may have sent before it began to read its replies: the capacity of the
/// socket buffers on both sides.
const IN_TRANSIT_BYTES_MAX: usize = 16 << 20;

/// Number of replies to dropped requests that count as one request towards a connection's limit per
/// turn.
const REPLIES_PER_REQUEST: u64 = 64;

/// The Pub/Sub channel on which RESP2 clients get tracking invalidations.
const CHANNEL: &[u8] = b"__redis__:invalidate";

/// How long a client may take to read its last replies and to close its end.
const LINGER: Duration = Duration::from_secs(1);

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
    /// True if the stream may still buffer reply bytes itself and needs a flush.
    is_unflushed: bool,
    /// Buffer for replies that must wait for earlier ones.
    scratch: BytesMut,
    /// Expected size of the next reply: the largest recent one.
    reply_bytes: usize,
    /// The client has closed its sending end.
    ended: bool,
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
            is_unflushed: false,
            scratch: BytesMut::new(),
            reply_bytes: FIRST_REPLY_BYTES,
            ended: false,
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

/// Whether and how the server ends its connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shutdown {
    /// No shutdown: serve normally.
    Not,
    /// Continue at another server, as [`MovedConnection`].
    Move,
    /// The server stops soon, but requests are still executed.
    Soon,
    /// Answer requests with an error, so that clients turn to another node.
    Late,
    /// As `Late`, and close the connection when no more requests arrive.
    Closing,
    /// Accept no more requests; complete those in flight, and close.
    Last,
    /// Close at once.
    Now,
}

/// A connection that moves from one server to another.
pub struct MovedConnection<S> {
    /// The socket.
    pub stream: S,
    state: ConnectionState,
    decoder: Decoder,
    /// Received bytes that are not decoded yet.
    input: BytesMut,
}

impl<S> MovedConnection<S> {
    /// Replaces the handle of the socket.
    pub fn try_map<T, E>(
        self,
        change: impl FnOnce(S) -> Result<T, E>,
    ) -> Result<MovedConnection<T>, E> {
        let MovedConnection { stream, state, decoder, input } = self;
        Ok(MovedConnection { stream: change(stream)?, state, decoder, input })
    }

    /// The client of this connection.
    pub fn client(&self) -> &Arc<Client> {
        &self.state.client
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
            if self.is_blocked() && self.poll_blocked(context).is_err() {
                return Poll::Ready(());
            }
            let mut progressed = self.poll_invalidations(context);
            progressed |= self.poll_answers(context);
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
                Err(_) => return Poll::Ready(()),
            }
            if self.is_over() {
                return Poll::Ready(());
            }
            match self.poll_read(context) {
                Ok(read) => progressed |= read,
                Err(_) => return Poll::Ready(()),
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
        self.accounting.hold(self.held_bytes());
        if !self.accounting.poll_tick(context, idle) {
            return Poll::Pending;
        }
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

    /// Writes finished replies to the output buffer.
    fn poll_answers(&mut self, context: &mut Context<'_>) -> bool {
        let mut progressed = false;
        let (unread_bytes_max, mut now) = (self.unread_bytes_max(), None);
        while self.unsent() < unread_bytes_max {
            let before = self.unsent();
            let accounting = &self.accounting;
            let is_full = || accounting.is_full();
            let out = self.output.buffer();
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
                self.context.server.metrics.failed(error.kind);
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
            progressed = true;
        }
        self.account_expected_replies();
        progressed
    }
}

/// Socket IO: reading requests and writing replies.
impl<B: Backend, S: Socket> Connection<B, S> {
    /// Shuts down the sending direction and reads what the client still sends: closing a socket
    /// with unread bytes would make the kernel drop the last reply too.
    async fn discard(&mut self) {
        if self.stream.shutdown().await.is_err() {
            return;
        }
        loop {
            self.input.clear();
            self.input.reserve(READ_BYTES_MIN);
            match self.stream.read_buf(&mut self.input).await {
                Ok(0) | Err(_) => return,
                Ok(_) => {}
            }
        }
    }

    /// Number of reply bytes that are not written to the socket yet.
    fn unsent(&self) -> usize {
        self.output.unsent().len()
    }

    /// True while finished replies wait for the rest of their batch. They never do while the connection accepts no
    /// requests, because it then takes unsent replies for a sign that the client does not read.
    fn poll_corked(&mut self, context: &mut Context<'_>) -> bool {
        let next = self.pipeline.next_operation_began().filter(|_| {
            self.unsent() < WRITE_BYTES
                && self.stop == Shutdown::Not
                && self.shedding.is_none()
                && self.accepts_requests()
        });
        self.cork.poll_holds(context, next)
    }

    /// False while the next request would have to wait for earlier ones, or for memory.
    fn accepts_requests(&self) -> bool {
        self.stalled.is_none() && self.barrier == Barrier::Nothing && self.has_capacity()
    }

    /// Writes replies; true if the socket accepted some bytes.
    fn poll_write(&mut self, context: &mut Context<'_>) -> std::io::Result<bool> {
        if self.poll_corked(context) {
            return Ok(false);
        }
        let mut wrote = false;
        while self.unsent() > 0 {
            let stream = Pin::new(&mut self.stream);
            let result = match stream.poll_write(context, self.output.unsent()) {
                Poll::Ready(result) => result,
                Poll::Pending if self.accounting.note_blocked() < WRITE_DIRECTLY_AFTER => break,
                Poll::Pending => self.stream.write_now(self.output.unsent()),
            };
            let bytes = match result {
                Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => break,
                result => result?,
            };
            if bytes == 0 {
                return Err(std::io::ErrorKind::WriteZero.into());
            }
            self.context.server.metrics.sent_bytes.inc_by(bytes as u64);
            self.accounting.note_moved();
            self.output.advance(bytes);
            self.accounting.note_taken(self.unsent() == 0);
            (wrote, self.is_unflushed) = (true, true);
        }
        if self.is_unflushed {
            self.is_unflushed = Pin::new(&mut self.stream).poll_flush(context)?.is_pending();
        }
        Ok(wrote)
    }

    /// Reads from the socket if more requests may be accepted, or stores them undecoded if the
    /// client reads no replies. Returns true if bytes or the end of the stream arrived.
    fn poll_read(&mut self, context: &mut Context<'_>) -> std::io::Result<bool> {
        if self.turn.requests == 0 || self.turn.bytes == 0 || self.closing {
            return Ok(false);
        }
        if self.shedding.is_some() {
            return self.poll_shed(context);
        }
        if !self.accepts_requests() {
            return self.poll_read_ahead(context);
        }
        if self.read_ahead.bytes() > 0 {
            // The stored bytes come first, and can be decoded now.
            return Ok(true);
        }
        if self.ended {
            return Ok(false);
        }
        let missing = self.decoder.missing_bytes(&self.input);
        let is_packed = self.context.server.budget.is_packed();
        if !self.large_request_gate.poll_receive(context, missing, is_packed) {
            return Ok(self.note_drained());
        }
        let wanted = wanted_bytes(missing, self.input.len(), self.read_bytes);
        if self.input.capacity() - self.input.len() < wanted.min(READ_BYTES_MIN) {
            if self.throttle.is_refused() {
                // Allocate a new, small buffer. An admitted request keeps its receive buffer alive,
                // including all refused requests in it, and growing the old buffer would keep its
                // largest earlier capacity.
                let mut input = BytesMut::with_capacity(self.input.len() + wanted);
                input.extend_from_slice(&self.input);
                self.input = input;
            } else {
                self.input.reserve(wanted);
            }
        }
        let capacity = self.input.capacity() - self.input.len();
        let Poll::Ready(result) = pin!(self.stream.read_buf(&mut self.input)).poll(context) else {
            return Ok(self.note_drained());
        };
        let bytes = result?;
        if bytes > 0 {
            self.accounting.note_moved();
        }
        self.note_read(bytes, capacity);
        Ok(true)
    }

    /// Receives and stores requests of a client that reads no replies. This does not count as
    /// progress of the connection.
    fn poll_read_ahead(&mut self, context: &mut Context<'_>) -> std::io::Result<bool> {
        // A write was just attempted, so any unsent replies are ones that the client is not
        // reading.
        if self.ended || self.unsent() == 0 {
            return Ok(false);
        }
        // Read-ahead memory is reserved for clients that have logged in.
        if self.is_unauthenticated() {
            return Ok(false);
        }
        if !self.accounting.may_read_ahead() {
            return Ok(self.start_shedding());
        }
        self.poll_store(context)
    }

    /// Receives bytes and stores them undecoded. Returns true if bytes or the end of the stream arrived.
    fn poll_store(&mut self, context: &mut Context<'_>) -> std::io::Result<bool> {
        let buffer = self.read_ahead.buffer(self.read_bytes);
        let capacity = buffer.capacity() - buffer.len();
        let Poll::Ready(result) = pin!(self.stream.read_buf(buffer)).poll(context) else {
            self.read_ahead.note_added(0);
            return Ok(false);
        };
        let bytes = result?;
        self.read_ahead.note_added(bytes);
        self.accounting.hold(self.held_bytes());
        self.note_read(bytes, capacity);
        Ok(true)
    }

    /// Appends a chunk of stored bytes to the input.
    fn follow(&mut self, piece: BytesMut) {
        if self.input.is_empty() {
            self.input = piece;
            return;
        }
        let missing = self.decoder.missing_bytes(&self.input);
        self.input.reserve(wanted_bytes(missing, self.input.len(), piece.len()).max(piece.len()));
        self.input.extend_from_slice(&piece);
    }

    /// Accounts for a read of `bytes` into a buffer with `capacity`; 0 bytes are the end of the stream.
    fn note_read(&mut self, bytes: usize, capacity: usize) {
        if bytes == 0 {
            self.ended = true;
            return;
        }
        self.context.server.metrics.received_bytes.inc_by(bytes as u64);
        self.turn.bytes = self.turn.bytes.saturating_sub(bytes);
        self.state.client.note_active(Instant::now());
        if self.throttle.is_refused() || self.context.server.budget.is_packed() {
            self.read_bytes = READ_BYTES_MIN;
        } else if bytes == capacity {
            self.read_bytes = (self.read_bytes * 4).min(READ_BYTES_MAX);
        }
    }
}

/// Buffer capacity for the next read. It grows with the received bytes, not with the announced
/// length, except after a megabyte: then copying the received bytes would cost more than the
/// capacity.
fn wanted_bytes(missing: usize, arrived: usize, read_bytes: usize) -> usize {
    if arrived >= TRUST_LENGTH_AFTER_BYTES {
        return missing.max(read_bytes);
    }
    missing.clamp(read_bytes, arrived.max(READ_BYTES_MAX))
}

/// Decoding and planning requests.
impl<B: Backend, S: Socket> Connection<B, S> {
    /// Decodes requests and starts those that may run.
    fn take_requests(&mut self) -> bool {
        let mut progressed = false;
        let mut deadline = None;
        while self.has_capacity() && self.barrier == Barrier::Nothing && self.turn.requests > 0 {
            self.turn.requests -= 1;
            if let Some(stalled) = self.stalled.take() {
                if !self.pipeline.admits(&stalled.access) {
                    self.stalled = Some(stalled);
                    break;
                }
                self.enqueue(stalled, &mut deadline);
            } else if self.closing {
                break;
            } else if self.shedding.as_ref().is_some_and(DroppedRequests::is_next) {
                if !self.answer_dropped() {
                    break;
                }
            } else {
                match self.decode() {
                    Ok(Decoded::Incomplete) => {
                        if let Some(piece) = self.read_ahead.take() {
                            self.follow(piece);
                            continue;
                        }
                        self.closing |= self.ended;
                        break;
                    }
                    Ok(Decoded::Request) => self.request(&mut deadline),
                    Ok(Decoded::TooLarge(too_large)) => {
                        self.state.note_refused();
                        let format = self.format();
                        self.refuse(CommandError::of_too_large(&too_large), format);
                    }
                    Err(error) => {
                        self.context.server.metrics.protocol_errors.inc();
                        let format = self.format();
                        self.refuse(CommandError::request(format!("ERR {error}")), format);
                        self.closing = true;
                        self.linger = true;
                    }
                }
            }
            progressed = true;
        }
        self.start_batch(deadline);
        progressed
    }

    /// Decodes the next request from the input.
    fn decode(&mut self) -> Result<Decoded, ProtocolError> {
        // Abandon load shedding's search for request boundaries. It starts over if the client stops
        // reading replies again.
        self.shedding.take_if(|shedding| shedding.is_searching());
        let decoded = self.decoder.decode(&mut self.input, &mut self.arguments)?;
        if decoded != Decoded::Incomplete
            && let Some(shedding) = &mut self.shedding
        {
            shedding.note_taken();
        }
        Ok(decoded)
    }

    /// The reply format of the next request.
    fn format(&mut self) -> ReplyFormat {
        let muted = self.state.replies != ReplyMode::On;
        if self.state.replies == ReplyMode::SkipNext {
            self.state.replies = ReplyMode::On;
        }
        ReplyFormat { protocol: self.state.protocol, muted }
    }

    /// Plans the request in `arguments`.
    fn request(&mut self, deadline: &mut Option<Instant>) {
        self.is_pipelining |= !self.input.is_empty() || !self.pipeline.is_empty();
        self.take_users();
        if self.closing {
            return self.arguments.clear();
        }
        if self.refuses() {
            return self.refuse_unplanned(CommandError::STOPPING);
        }
        let Some(command) = table::find(self.arguments.get(0)) else {
            return self.refuse_unknown();
        };
        if self.state.subscriber.is_some() && matches!(command.name, "quit" | "reset") {
            self.write_messages();
        }
        self.context.server.metrics.taken(command.id);
        self.state.client.note_command(command.id);
        let mut format = self.format();
        let at_once = self.pipeline.is_empty();
        let out = if at_once { self.output.buffer() } else { &mut self.scratch };
        let start = out.len();
        let needed_login = self.state.needs_login;
        let planned =
            commands::plan(&self.context.server, &mut self.state, command, &self.arguments, out);
        self.note_tracked(command, !matches!(planned, Ok(Plan::Replied) | Err(_)));
        let request_bytes = self.arguments.frame_bytes();
        let summary = summary(command, &self.arguments);
        if needed_login != self.state.needs_login {
            self.decoder.limit(self.context.server.options.decoder_limits(self.state.needs_login));
        }
        // The plan shares the bytes that it needs; the rest of the buffer can be reused.
        self.arguments.clear();
        self.closing |= self.state.quit;
        // A new protocol version applies from this reply on, and so does `CLIENT REPLY ON`.
        format.protocol = self.state.protocol;
        format.muted &= !self.state.take_unmuted();
        match planned {
            Ok(Plan::Replied) if format.muted => {
                let out = if at_once { self.output.buffer() } else { &mut self.scratch };
                out.truncate(start);
            }
            Ok(Plan::Replied) if at_once => {}
            // `CLIENT REPLY` may have no reply.
            Ok(Plan::Replied) if self.scratch.is_empty() => {}
            Ok(Plan::Replied) => {
                let reply = self.scratch.split().freeze();
                self.pipeline.push_reply(reply, format);
            }
            Ok(plan) => {
                let access = self.pipeline.access(&plan);
                let request = PlannedRequest { plan, access, format, request_bytes, summary };
                self.start_or_wait(request, deadline);
            }
            Err(error) => {
                // Close the connection: some client libraries ignore this error and would wait for
                // messages forever.
                self.closing |= self.context.server.loading.is_some() && command.is_subscription();
                self.refuse(error, format);
            }
        }
    }

    /// Refuses a request whose command does not exist.
    fn refuse_unknown(&mut self) {
        if is_http(self.arguments.get(0)) {
            self.context.server.metrics.protocol_errors.inc();
            if let Some(unlogged) = self.context.server.http_requests.note() {
                tracing::warn!(
                    address = %self.state.client.address, unlogged,
                    "closing the connection of a Redis client that sends HTTP: the request may come from a web page"
                );
            }
            self.closing = true;
            return;
        }
        let rest = self.arguments.iter_from(1);
        let error = CommandError::unknown_command(self.arguments.get(0), rest);
        self.refuse_unplanned(error);
    }

    /// Refuses the request in `arguments`.
    fn refuse_unplanned(&mut self, error: CommandError) {
        self.arguments.clear();
        self.state.note_refused();
        // A preceding `CLIENT CACHING` applied to this request and is used up, except within a
        // transaction.
        let is_queued = self.state.transaction.is_some();
        self.state.tracker.iter_mut().for_each(|tracker| tracker.has_opted &= is_queued);
        let format = self.format();
        self.refuse(error, format);
    }

    /// Replies with an error, in the order of the requests.
    fn refuse(&mut self, error: CommandError, format: ReplyFormat) {
        self.context.server.metrics.failed(error.kind);
        if self.is_unauthenticated() {
            self.throttle.note_refused();
        }
        if format.muted {
            return;
        }
        let at_once = self.pipeline.is_empty();
        let out = if at_once { self.output.buffer() } else { &mut self.scratch };
        Replies::new(out, format.protocol).error(&error.text);
        if !at_once {
            let reply = self.scratch.split().freeze();
            self.pipeline.push_reply(reply, format);
        }
    }
}

/// The summary of a request that the slow log needs, in case it turns out slow.
fn summary(command: &Command, arguments: &Arguments) -> CommandSummary {
    let first =
        usize::try_from(command.keys.first).ok().filter(|at| (1..arguments.len()).contains(at));
    CommandSummary::new(command.id, first.map(|at| arguments.get(at)), arguments.len() - 1)
}

/// Starting planned requests.
impl<B: Backend, S: Socket> Connection<B, S> {
    /// Starts a planned request, or lets it wait for earlier ones on its keys.
    fn start_or_wait(&mut self, request: PlannedRequest, deadline: &mut Option<Instant>) {
        if self.pipeline.admits(&request.access) {
            self.enqueue(request, deadline);
        } else if self.pipeline.lets_wait(&request.plan, &request.access) {
            let timeout = self.context.server.options.request_timeout;
            self.enqueue_waiting(request, deadline.map_or_else(Instant::now, |it| it - timeout));
        } else {
            self.stalled = Some(request);
        }
    }

    /// Appends a request to the pipeline; single operations are started later, as a batch.
    fn enqueue(&mut self, request: PlannedRequest, deadline: &mut Option<Instant>) {
        debug_assert_eq!(self.barrier, Barrier::Nothing, "no request starts behind a barrier");
        let PlannedRequest { plan, access, format, request_bytes, summary } = request;
        if let Plan::Subscription(change) = plan {
            // A subscription is admitted only into an empty pipeline, so all earlier replies are
            // already written.
            self.write_messages();
            let mut replies = Replies::new(self.output.buffer(), format.protocol);
            return subscribe(&self.context.server, &mut self.state, change, &mut replies);
        }
        let timeout = self.context.server.options.request_timeout;
        let deadline = *deadline.get_or_insert_with(|| Instant::now() + timeout);
        let read_retry = self.pipeline.read_retry(&plan, &access);
        let work = match plan {
            Plan::Single { operation, reply } => {
                self.batch.push(operation);
                Work::Queued(reply)
            }
            Plan::Call(call) if may_block(&call) => {
                self.barrier = Barrier::Blocking;
                self.blocking_request = call.sole_command().unwrap_or_default().to_vec();
                Work::Compound(run_blocking(&self.context, &self.state.client, call))
            }
            Plan::Call(call) => {
                if self.state.is_undecided() {
                    self.barrier = Barrier::Exec;
                }
                Work::Compound(run_call(&self.context, call, deadline))
            }
            Plan::Compound(compound) => {
                self.barrier = match compound {
                    Compound::Watch(_) => Barrier::Watch,
                    Compound::Users(_) | Compound::Notifications(_) => Barrier::Users,
                    _ if self.state.is_undecided() => Barrier::Exec,
                    _ => Barrier::Nothing,
                };
                Work::Compound(run_compound(&self.context, compound, deadline))
            }
            Plan::Once { origin, operation, reply } => {
                let pending = self.context.backend.start_as(origin, operation, deadline);
                Work::Single(reply, pending)
            }
            Plan::Replied | Plan::Subscription(_) => {
                unreachable!("a request with a reply is not started")
            }
        };
        // Blocking commands are not timed for the slow log.
        let timed = (!self.is_blocked()).then_some((summary, deadline - timeout));
        self.pipeline.push(work, access, read_retry, format, request_bytes, timed);
        self.account_expected_replies();
    }

    /// Appends a request that starts when earlier ones on its key have ended.
    fn enqueue_waiting(&mut self, request: PlannedRequest, began: Instant) {
        let PlannedRequest { plan, access, format, request_bytes, summary } = request;
        let work = match plan {
            Plan::Single { operation, reply } => {
                Work::Waiting { writer: reply, operation, is_alone: false }
            }
            Plan::Call(command) => Work::WaitingCommand { command, is_alone: false },
            _ => unreachable!("the pipeline lets only single operations and commands wait"),
        };
        self.has_waiting_successor |= !self.batch.is_empty();
        self.pipeline.push(work, access, None, format, request_bytes, Some((summary, began)));
        self.account_expected_replies();
    }

    /// Starts requests that waited for others on their keys.
    fn start_waiting(&mut self) {
        let deadline = Instant::now() + self.context.server.options.request_timeout;
        self.pipeline.start_waiting(&self.context, deadline);
    }

    /// Starts the collected operations as one batch.
    fn start_batch(&mut self, deadline: Option<Instant>) {
        if self.batch.is_empty() {
            return;
        }
        if std::mem::take(&mut self.has_waiting_successor) {
            self.pipeline.requeue(std::mem::take(&mut self.batch));
            return self.start_waiting();
        }
        let deadline = deadline.expect("a batch has a deadline");
        let backend = &self.context.backend;
        if self.batch.len() == 1
            && let Some(operation) = self.batch.pop()
        {
            self.pipeline.started([backend.start(operation, deadline)]);
        } else {
            let capacity = self.batch.len();
            let batch = std::mem::replace(&mut self.batch, Vec::with_capacity(capacity));
            self.pipeline.start_queued(backend, batch, deadline);
        }
    }
}

/// Backpressure: how far the connection may read ahead.
///
/// While requests wait in the node's admission queue, each connection has only a few requests in
/// flight and its socket is not read further, so the requests of a long pipeline take turns with
/// those of other clients.
impl<B: Backend, S: Socket> Connection<B, S> {
    /// True if another request may be accepted. Requests in flight count with the expected size of
    /// their replies.
    fn has_capacity(&self) -> bool {
        let options = &self.context.server.options;
        let waiting = self.pipeline.len();
        let unsent = self.unsent();
        if waiting == 0 && unsent == 0 {
            return true;
        }
        if waiting > 0 && self.context.server.budget.is_crowded() {
            let is_full = self.context.server.budget.is_packed()
                || waiting >= CROWDED_REQUESTS_MAX
                || self.pipeline.request_bytes() >= WRITE_BYTES;
            if is_full {
                return false;
            }
        }
        // A connection with refused requests keeps few in flight: its errors wait for earlier
        // replies anyway.
        let requests_max = match self.throttle.is_refused() {
            true => options.pipeline_requests_max.min(TURN_REQUESTS),
            false => options.pipeline_requests_max,
        };
        let bytes = self.pipeline.request_bytes() + waiting * self.reply_bytes + unsent;
        waiting < requests_max
            && self.pipeline.reads() < options.pipeline_reads_max
            && (self.reply_bytes < LARGE_REPLY_BYTES
                || self.accounting.may_start_read(self.reply_bytes))
            && bytes < self.pipeline_bytes_max()
            && unsent < self.unread_bytes_max()
    }

    /// Polls unanswered requests so that they make progress. While any request on the node waits
    /// for admission, the whole pipeline is polled, since that request may be in it.
    fn poll_behind(&mut self, context: &mut Context<'_>) {
        let is_crowded = self.context.server.budget.is_crowded();
        match is_crowded {
            true => self.pipeline.poll_all(context),
            false => self.pipeline.poll_ahead(context, self.unsent() > 0),
        }
        let missing = self.decoder.missing_bytes(&self.input);
        self.large_request_gate.poll_end(context, missing, is_crowded && !self.pipeline.is_empty());
    }

    /// The memory of unread replies and messages, and of stored requests.
    fn held_bytes(&self) -> usize {
        let messages = self.state.subscriber.as_ref().and_then(|it| it.unread_bytes());
        self.unsent() + self.read_ahead.held_bytes() + messages.unwrap_or(0)
    }

    /// Accounts for the expected size of large replies.
    fn account_expected_replies(&mut self) {
        let are_large = self.reply_bytes >= LARGE_REPLY_BYTES;
        // The reply to a blocked client may be hours away.
        let reads = self.pipeline.reads().saturating_sub(self.is_blocked().into());
        let reads = if are_large { reads } else { 0 };
        self.accounting.expect(reads * self.reply_bytes);
    }

    /// Limit on unread reply bytes; small while all connections together hold many.
    fn unread_bytes_max(&self) -> usize {
        let options = &self.context.server.options;
        if self.is_unauthenticated() {
            LOGIN_BYTES_MAX
        } else if self.accounting.is_scarce() {
            options.unread_bytes_max.min(WRITE_BYTES)
        } else {
            options.unread_bytes_max
        }
    }

    /// Limit on the bytes of requests and expected replies in flight; also small while replies that
    /// are not read use up the memory that other clients need.
    fn pipeline_bytes_max(&self) -> usize {
        let options = &self.context.server.options;
        match self.accounting.is_scarce() || self.accounting.are_answers_scarce() {
            true => options.pipeline_bytes_max.min(WRITE_BYTES),
            false => options.pipeline_bytes_max,
        }
    }
}

/// Load shedding for a client that sends without reading its replies: see [`shedding`].
impl<B: Backend, S: Socket> Connection<B, S> {
    /// Starts to drop requests if the client has read no reply for long enough; returns true if so.
    fn start_shedding(&mut self) -> bool {
        let options = &self.context.server.options;
        if !self.accounting.is_blocked(options.shed_after) {
            return false;
        }
        tracing::info!(
            address = %self.state.client.address, unread_bytes = self.unsent(),
            "a Redis client sends requests without reading its replies; further requests get BUSY errors"
        );
        self.shedding = Some(DroppedRequests::new(&self.decoder, options));
        true
    }

    /// Searches the stored bytes for the end of the last complete request, then drops the requests
    /// that arrive while the client reads no replies. Returns true if there was progress.
    fn poll_shed(&mut self, context: &mut Context<'_>) -> std::io::Result<bool> {
        let Some(shedding) = &mut self.shedding else { return Ok(false) };
        if let Some(searched) = shedding.searched {
            let rest = match searched.checked_sub(self.input.len()) {
                None => &self.input[searched..],
                Some(searched) => self.read_ahead.rest(searched),
            };
            shedding.search(searched, &rest[..rest.len().min(PIECE_BYTES)]);
            self.turn.bytes = 0;
            return Ok(true);
        }
        let is_blocked = self.accounting.is_blocked(self.context.server.options.shed_after);
        if is_blocked {
            shedding.in_transit = IN_TRANSIT_BYTES_MAX;
        } else if shedding.in_transit > 0
            && shedding.is_next()
            && shedding.dropped == 0
            && self.output.unsent().is_empty()
        {
            // The client may have read all replies and sent the following requests afterwards.
            shedding.in_transit = 0;
            return Ok(true);
        }
        // The rest of a partially dropped request must be dropped too.
        let only_first = shedding.in_transit == 0;
        if self.ended || only_first && !shedding.decoder.is_dropping() {
            return Ok(false);
        }
        shedding.buffer.reserve(PIECE_BYTES);
        let read = pin!(self.stream.read_buf(&mut shedding.buffer)).poll(context);
        let Poll::Ready(result) = read else {
            // The requests that were in transit have arrived while the client read the replies to
            // earlier ones.
            let has_ended = !is_blocked && shedding.kept == 0 && shedding.in_transit > 0;
            if has_ended {
                shedding.in_transit = 0;
            }
            return Ok(has_ended);
        };
        let bytes = result?;
        shedding.in_transit = shedding.in_transit.saturating_sub(bytes);
        shedding.drop_requests(only_first);
        self.note_read(bytes, usize::MAX);
        self.turn.bytes = 0;
        Ok(true)
    }

    /// Answers some dropped requests, and then continues with the requests after them; false if it
    /// must wait.
    fn answer_dropped(&mut self) -> bool {
        // Earlier requests may still change the state of the connection.
        if !self.pipeline.is_empty() {
            return false;
        }
        let is_blocked = self.accounting.is_blocked(self.context.server.options.shed_after);
        // First, all requests that were sent before the client began to read must have arrived.
        let is_complete = |it: &mut DroppedRequests| it.in_transit == 0 || self.ended || is_blocked;
        let Some(mut shedding) = self.shedding.take_if(is_complete) else { return false };
        // The remaining bytes are the start of the first dropped request.
        self.input.clear();
        self.read_ahead = Default::default();
        if shedding.dropped > 0 {
            self.state.note_dropped(shedding.ends_transaction);
        }
        let answered = shedding.dropped.min(REPLIES_PER_REQUEST);
        for _ in 0..answered {
            let format = self.format();
            self.refuse(CommandError::SHED, format);
        }
        shedding.dropped -= answered;
        if shedding.dropped == 0 {
            if let Some(error) = shedding.last {
                if error.kind == ErrorKind::Request {
                    self.context.server.metrics.protocol_errors.inc();
                }
                let format = self.format();
                self.refuse(error, format);
                self.closing = true;
                self.linger = true;
                return true;
            }
            if !shedding.decoder.is_dropping() && (shedding.in_transit == 0 || self.ended) {
                self.decoder = Decoder::new(
                    self.context.server.options.decoder_limits(self.state.needs_login),
                );
                self.input = shedding.buffer;
                return true;
            }
            self.closing |= self.ended;
        }
        self.shedding = Some(shedding);
        answered > 0
    }
}

/// Blocking commands.
///
/// No later request is accepted before the reply to a blocking command. The socket is still read:
/// the end of the stream comes after those requests, and no element may be taken for a client that
/// has disconnected.
impl<B: Backend, S: Socket> Connection<B, S> {
    /// True while the last request is a blocking command without a reply.
    fn is_blocked(&self) -> bool {
        self.barrier == Barrier::Blocking
    }

    /// Interrupts the blocking command if its client has disconnected or the server stops. Call
    /// this before polling the command.
    fn poll_blocked(&mut self, context: &mut Context<'_>) -> std::io::Result<()> {
        while !self.ended
            && self.shedding.is_none()
            && self.turn.bytes > 0
            && self.may_buffer_behind()
            && self.poll_store(context)?
        {}
        let blocked = &self.state.client.blocked;
        if self.ended {
            blocked.interrupt(Interrupt::Gone);
        } else if self.closing && self.stop != Shutdown::Last {
            blocked.interrupt(Interrupt::Dismissed);
        } else if self.refuses() || self.stop == Shutdown::Last {
            blocked.interrupt(Interrupt::Stopping);
        }
        Ok(())
    }

    /// True if more bytes may be buffered behind the blocking command. Always true while none are,
    /// so that a disconnect is noticed.
    fn may_buffer_behind(&self) -> bool {
        let bytes = self.read_ahead.bytes();
        bytes == 0 || bytes < self.pipeline_bytes_max() && self.accounting.may_read_ahead()
    }
}

/// Changes of users: ending what the connection has started but is no longer permitted to do.
///
/// A blocking command makes no new attempt once its rights are gone. An attempt in flight is awaited and answered, because it
/// may have taken an element. A subscription or blocking command that waits for earlier requests is checked again. Running
/// subscriptions are checked by [`ConnectionState::take_users`], and queued commands by `EXEC`.
impl<B: Backend, S: Socket> Connection<B, S> {
    /// Applies changes of the user list to the connection, its blocking command and its stalled
    /// request.
    fn take_users(&mut self) {
        let server = &self.context.server;
        if self.state.knows_users(&server.access) {
            return;
        }
        let needed_login = self.state.needs_login;
        let goes_on = self.state.take_users(&server.access);
        self.closing |= !goes_on;
        if needed_login != self.state.needs_login {
            self.decoder.limit(server.options.decoder_limits(self.state.needs_login));
        }
        let user = (goes_on && !self.state.needs_login).then_some(&*self.state.user);
        if self.is_blocked() && !user.is_some_and(|user| permits(user, &self.blocking_request)) {
            let interrupt = if goes_on { Interrupt::Denied } else { Interrupt::Dismissed };
            self.state.client.blocked.interrupt(interrupt);
        }
        if let Some(stalled) = self.stalled.take_if(|it| !may_start(user, &it.plan)) {
            self.refuse(CommandError::RIGHTS_LOST, stalled.format);
        }
    }

    /// True if the client may get replies or messages long after it has asked for them.
    fn is_listening(&self) -> bool {
        self.is_blocked() || self.state.subscriber.is_some() || self.state.tracker.is_some()
    }
}

/// False for a subscription or a blocking command that `user` is not permitted to start. `None` is
/// a user without permissions.
fn may_start(user: Option<&User>, plan: &Plan) -> bool {
    match plan {
        Plan::Subscription(change) if change.begins => user.is_some_and(|user| {
            change.names.iter().all(|name| user.may_listen(name, change.is_pattern))
        }),
        Plan::Call(call) if may_block(call) => {
            user.is_some_and(|user| permits(user, call.sole_command().unwrap_or_default()))
        }
        _ => true,
    }
}

fn permits(user: &User, request: &[Bytes]) -> bool {
    let command = request.first().and_then(|name| table::find(name));
    let arguments = Arguments::of(request);
    command.is_some_and(|it| user.check(&AclRequest::new(it.shape(), 0, &arguments)).is_ok())
}

/// The client reads its messages too slowly.
struct SlowSubscriber;

/// Pub/sub messages, which are written between replies.
impl<B: Backend, S: Socket> Connection<B, S> {
    /// Writes all messages to the output buffer: the client is about to end its subscriptions.
    fn write_messages(&mut self) {
        let Some(subscriber) = &self.state.subscriber else { return };
        while let Some((pattern, message)) = subscriber.take_next() {
            let mut replies = Replies::new(self.output.buffer(), self.state.protocol);
            write_message(&self.state.user, pattern.as_ref(), &message, &mut replies);
        }
    }

    /// Writes Pub/Sub messages until the output buffer is full enough to send; true if there were
    /// any.
    fn poll_messages(&mut self, context: &mut Context<'_>) -> Result<bool, SlowSubscriber> {
        let mut progressed = false;
        let Some(subscriber) = &self.state.subscriber else { return Ok(progressed) };
        while self.output.unsent().len() < WRITE_BYTES
            && let Some((pattern, message)) = subscriber.poll_next(context)
        {
            let mut replies = Replies::new(self.output.buffer(), self.state.protocol);
            write_message(&self.state.user, pattern.as_ref(), &message, &mut replies);
            progressed = true;
        }
        // The limit is lower while all connections together hold too much unread output.
        let bytes_max = if self.accounting.is_scarce() { WRITE_BYTES } else { UNREAD_BYTES_MAX };
        match subscriber.unread_bytes() {
            Some(bytes) if bytes <= bytes_max => Ok(progressed),
            _ => {
                self.context.server.metrics.subscribers_dropped.inc();
                tracing::info!(
                    address = %self.state.client.address, bytes_max,
                    "closing the connection of a Redis client that reads its messages too slowly"
                );
                Err(SlowSubscriber)
            }
        }
    }
}

/// Invalidations for `CLIENT TRACKING`, which are written between replies.
impl<B: Backend, S: Socket> Connection<B, S> {
    /// Updates client tracking after a request is planned. `is_in_flight`: the request is about to
    /// enter the pipeline.
    fn note_tracked(&mut self, command: &Command, is_in_flight: bool) {
        let Some(tracker) = &mut self.state.tracker else { return };
        let earlier = self.pipeline.replied() + self.pipeline.len() as u64;
        tracker.note_planned(earlier + u64::from(is_in_flight));
        tracker.has_opted &= command.name == "client" || self.state.transaction.is_some();
    }

    /// Writes invalidations to the output buffer unless it is full; true if there were any.
    fn poll_invalidations(&mut self, context: &Context<'_>) -> bool {
        let has_any = self.state.tracker.is_some() || self.state.client.redirected.is_filled();
        if !has_any || self.unsent() >= self.unread_bytes_max() {
            return false;
        }
        let before = self.unsent();
        if let Some(invalid) = self.state.client.redirected.take() {
            self.write_invalid(&flush_if_hidden(&self.state.user, invalid));
        }
        if let Some(tracker) = &mut self.state.tracker {
            let mut invalid = tracker.take_due(self.pipeline.replied(), context.waker());
            // In broadcast mode, leave out keys that are hidden from the user, as `KEYS` does.
            if invalid.is_broadcast {
                invalid.keys.retain(|key| self.state.user.may_know(key));
            }
            let invalid = flush_if_hidden(&self.state.user, invalid);
            match tracker.redirect {
                _ if invalid.is_empty() => {}
                Some(id) => self.redirect(id, &invalid),
                None if self.state.protocol == Protocol::Resp3 => self.write_invalid(&invalid),
                None => {}
            }
        }
        self.unsent() > before
    }

    fn redirect(&mut self, id: u64, invalid: &Invalidations) {
        if let Some(target) = self.context.server.clients.get(id) {
            target.redirected.put(|waiting| waiting.merge(invalid));
            return target.call();
        }
        if let Some(tracker) = &mut self.state.tracker {
            tracker.is_redirect_broken = true;
        }
        if self.state.protocol == Protocol::Resp3 {
            let mut replies = Replies::new(self.output.buffer(), Protocol::Resp3);
            replies.push(2);
            replies.bulk(b"tracking-redir-broken");
            replies.integer(id as i64);
        }
    }

    fn write_invalid(&mut self, invalid: &Invalidations) {
        let protocol = self.state.protocol;
        // An unsubscribed RESP2 client would mistake invalidations for replies.
        if protocol == Protocol::Resp2 && self.state.subscriber.is_none() {
            return;
        }
        let mut replies = Replies::new(self.output.buffer(), protocol);
        if invalid.is_all {
            write_head(protocol, &mut replies);
            return replies.null();
        }
        let keys: Vec<&Bytes> = invalid.keys.iter().collect();
        for keys in keys.chunks(if invalid.is_broadcast { usize::MAX } else { 1 }) {
            write_head(protocol, &mut replies);
            replies.array(keys.len());
            keys.iter().for_each(|key| replies.bulk(key));
        }
    }
}

/// Replaces the invalidations by a full flush if they name a key that is hidden from the user. The
/// client may have cached it before losing access.
fn flush_if_hidden(user: &User, mut invalid: Invalidations) -> Invalidations {
    if invalid.keys.iter().any(|key| !user.may_know(key)) {
        invalid.add_all();
    }
    invalid
}

fn write_head(protocol: Protocol, replies: &mut Replies<'_>) {
    if protocol == Protocol::Resp3 {
        replies.push(2);
        replies.bulk(b"invalidate");
    } else {
        replies.push(3);
        replies.bulk(b"message");
        replies.bulk(CHANNEL);
    }
}

/// Running the connection to its end: closing it, or moving it to another server.
///
/// While the server stops, received requests are still answered: with their results, or after a
/// while with an error that guarantees that they had no effect. Idle clients keep their connections
/// just as long. Otherwise they would notice the close only with their next request, and could not
/// tell whether it was executed.
///
/// Closing a socket with unread bytes makes the kernel drop replies that the client has not read. So if the client may still
/// be sending, the connection is first shut down for writing only.
impl<B: Backend, S: Socket> Connection<B, S> {
    /// Serves the client until it disconnects, violates the protocol, or `stop` ends the
    /// connection. Returns the connection if it is to move to another server.
    pub async fn run(mut self, mut stop: watch::Receiver<Shutdown>) -> Option<MovedConnection<S>> {
        let client = self.state.client.clone();
        // The server may have begun to stop before this task ran.
        self.stop = *stop.borrow_and_update();
        let login_until = tokio::time::Instant::now() + LOGIN_TIME.get();
        let mut needs_login = self.state.needs_login;
        while self.stop != Shutdown::Now {
            tokio::select! {
                biased;
                () = poll_fn(|context| self.poll_unless_displaced(context)) => break,
                is_killed = client.called() => {
                    if is_killed {
                        return None;
                    }
                    self.take_users();
                }
                () = sleep_until(login_until), if needs_login => {
                    needs_login = false;
                    if self.state.needs_login {
                        self.context.server.metrics.logins_failed.inc();
                        return None;
                    }
                }
                changed = stop.changed() => {
                    // The server was dropped.
                    self.stop = changed.map_or(Shutdown::Now, |()| *stop.borrow_and_update());
                    self.closing |= self.stop == Shutdown::Last;
                }
            }
        }
        match self.stop {
            Shutdown::Now => return None,
            Shutdown::Move if !self.closing && self.is_over() => {
                let Connection { stream, state, decoder, input, .. } = self;
                return Some(MovedConnection { stream, state, decoder, input });
            }
            // An idle client has no bytes in transit, so it needs no lingering close.
            Shutdown::Soon | Shutdown::Late | Shutdown::Closing => {
                self.linger |= self.is_pipelining || !self.input.is_empty();
            }
            Shutdown::Last => self.linger = true,
            Shutdown::Not | Shutdown::Move => {}
        }
        let closing = async {
            if self.linger {
                self.discard().await;
            } else if self.stream.needs_farewell() {
                // The client may be gone.
                let _ = self.stream.shutdown().await;
            }
        };
        tokio::select! {
            biased;
            _ = tokio::time::timeout(LINGER, closing) => {}
            () = client.killed() => {}
        }
        None
    }

    /// Polls the connection unless it was evicted before logging in. An evicted client must not log
    /// in and start writes whose replies it would never get.
    fn poll_unless_displaced(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let is_displaced = self.state.needs_login && self.state.client.is_killed();
        if is_displaced { Poll::Pending } else { self.poll(context) }
    }

    /// True if requests are refused because the server stops.
    fn refuses(&self) -> bool {
        matches!(self.stop, Shutdown::Late | Shutdown::Closing)
    }

    /// True if this server has completed all its work for the client.
    fn is_over(&self) -> bool {
        let can_move =
            self.stop == Shutdown::Move && self.shedding.is_none() && self.read_ahead.bytes() == 0;
        (self.closing || can_move) && self.has_answered()
    }

    /// True if every accepted request is answered and all replies are written to the socket.
    fn has_answered(&self) -> bool {
        self.stalled.is_none()
            && self.pipeline.is_empty()
            && self.unsent() == 0
            && !self.is_unflushed
    }

    /// Called when no more bytes are available to read. Returns true if the connection closes as a
    /// result, during shutdown.
    fn note_drained(&mut self) -> bool {
        self.closing = self.stop == Shutdown::Closing && self.has_answered();
        self.closing
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates receiving a request of `bytes`; returns the total capacity allocated for it.
    fn room_taken(bytes: usize) -> usize {
        let (mut arrived, mut taken) = (0, 0);
        while arrived < bytes {
            let wanted = wanted_bytes(bytes - arrived, arrived, READ_BYTES_MAX);
            assert!(wanted <= arrived.max(READ_BYTES_MAX) || arrived >= TRUST_LENGTH_AFTER_BYTES);
            // Each new buffer receives a copy of the earlier bytes.
            arrived += wanted;
            taken += arrived;
        }
        taken
    }

    #[test]
    fn a_large_request_is_moved_little() {
        for mib in [1, 2, 8, 32] {
            let bytes = mib << 20;
            let moved = room_taken(bytes) - bytes;
            assert!(moved <= 2 * TRUST_LENGTH_AFTER_BYTES, "{mib} MiB: {moved} bytes were moved");
        }
    }

    #[test]
    fn an_announcement_alone_takes_little() {
        assert_eq!(wanted_bytes(32 << 20, 0, READ_BYTES_MIN), READ_BYTES_MAX);
        assert_eq!(wanted_bytes(32 << 20, 200_000, READ_BYTES_MAX), 200_000);
        assert_eq!(wanted_bytes(10, 200_000, READ_BYTES_MIN), READ_BYTES_MIN);
    }
}
