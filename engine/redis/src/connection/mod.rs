//! One client connection: reads and starts requests and writes replies, as far ahead as limits
//! allow.
//!
//! A single task does all of it. Each time it is woken it reads the available bytes, starts every
//! request that may run, collects the replies that are ready, and writes them with one call.
//! Reading continues while requests are in flight. If the client does not read its replies, no more
//! requests are started; further ones are stored while there is room (see [`read_ahead`]), and then
//! dropped and answered with an error (see [`shedding`]).
//!
//! | file | subject |
//! | --- | --- |
//! | `turn` | what the task does each time it is woken |
//! | `stream`, `output`, `read_ahead` | moving bytes |
//! | `requests` | decoding and planning requests |
//! | `start` | starting their operations |
//! | `pipeline`, `access`, `work`, `waiting`, `merged`, `gathered`, `key_uses` | the requests in flight |
//! | `blocked` | a client that waits in a blocking command |
//! | `rights` | what ends when the rights of the user change |
//! | `messages`, `invalidations` | messages to a subscriber, and to a client that tracks keys |
//! | `room`, `intake`, `throttle`, `upkeep` | limits on what a connection uses |
//! | `shedding`, `dropped` | dropping requests of a client that reads no replies |
//! | `ending`, `stop` | closing the connection, or moving it to another server |
//!
//! Invariants:
//!
//! * Requests that share keys take effect as if executed one after the other (see [`pipeline`]);
//!   replies are in the order of the requests.
//! * The memory of a connection is bounded by the options, plus one request and one reply; only a
//!   few reads whose values may have any size are in flight.
//! * Unread reply bytes count against the node's budget. When all connections together hold too
//!   many of them, each gets a smaller limit.
//! * A connection handles a few requests per turn; one whose requests are refused for lack of
//!   memory or a login pauses before its next turn (see [`throttle`]).
//! * After a `WATCH` no request is planned before its result: `EXEC` needs the versions of the
//!   keys.
//!
//! What is absent: accepting connections, and the meaning of commands.

mod access;
mod blocked;
mod buffers;
mod dropped;
mod ending;
mod invalidations;
mod messages;
mod pipeline;
mod read_ahead;
mod requests;
mod rights;
mod room;
mod shedding;
mod socket;
mod start;
pub mod stop;
mod stream;
mod turn;
mod waiting;

use crate::backend::Backend;
use crate::clients::Client;
use crate::clients::slowlog::Asked;
use crate::clients::state::ConnectionState;
use crate::codec::{Arguments, Decoder};
use crate::commands::plan::Plan;
use crate::context::Context;
use crate::flow_control::accounting::Upkeep;
use crate::flow_control::large_requests::Intake;
use crate::flow_control::throttle::Throttle;
use access::Access;
use buffers::Output;
use bytes::{Bytes, BytesMut};
use dropped::DroppedRequests;
use flotilla_router::lobby::Seat;
use flotilla_shard::Operation;
use pipeline::Pipeline;
use pipeline::request::ReplyFormat;
use read_ahead::ReadAhead;
use socket::Socket;
use std::sync::Arc;
use stop::{Moved, Stop};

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

/// One connection over the stream `S`.
pub struct Connection<B: Backend, S> {
    _listed: Listed<B>,
    context: Arc<Context<B>>,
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
    /// The next request, while it waits for earlier ones.
    stalled: Option<Stalled>,
    /// Why no request is accepted before the last one has its reply.
    awaited: Awaited,
    /// The blocking command that is awaited, for checking its rights again.
    blocking_request: Vec<Bytes>,
    /// Operations of the pipeline that are not started yet.
    batch: Vec<Operation>,
    /// A later request waits, perhaps for one of these.
    has_repeated: bool,
    output: Output,
    /// The stream may hold bytes of replies itself.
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
    /// The server's state.
    stop: Stop,
    /// The client has recently sent requests without waiting for replies.
    is_pipelining: bool,
    upkeep: Upkeep,
    throttle: Throttle,
    intake: Intake,
    turn: Turn,
}

/// Remaining work of this turn, before the task yields.
struct Turn {
    requests: usize,
    bytes: usize,
}

/// A request on whose outcome all later ones depend.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Awaited {
    #[default]
    Nothing,
    Watch,
    /// A transaction that selects a database if it takes effect.
    Exec,
    /// A change of the users, which may change the rights of this one; or of what is notified.
    Users,
    /// A command that may wait for elements.
    Blocking,
}

/// A planned request that waits for earlier ones.
struct Stalled {
    plan: Plan,
    access: Access,
    format: ReplyFormat,
    request_bytes: usize,
    asked: Asked,
}

impl<B: Backend, S: Socket> Connection<B, S> {
    /// A new connection; `client` is its entry in the list of connections.
    pub fn new(context: Arc<Context<B>>, stream: S, client: Arc<Client>) -> Self {
        let mut state = ConnectionState::new(client.clone());
        state.take_users(&context.server.access);
        Connection {
            _listed: Listed::new(&context, &client),
            decoder: Decoder::new(context.server.options.decoder_limits(state.needs_login)),
            upkeep: Upkeep::new(&context.server.budget),
            throttle: Throttle::new(&context.server.refused),
            intake: Intake::new(&context.server.large_requests),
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
            awaited: Awaited::Nothing,
            blocking_request: Vec::new(),
            batch: Vec::new(),
            has_repeated: false,
            output: Output::default(),
            is_unflushed: false,
            scratch: BytesMut::new(),
            reply_bytes: FIRST_REPLY_BYTES,
            ended: false,
            closing: false,
            linger: false,
            stop: Stop::Not,
            is_pipelining: false,
        }
    }

    /// Keeps a place among the clients that have not logged in until this one has.
    pub fn with_place(mut self, place: Option<Seat>) -> Self {
        self.state.place = place.filter(|_| self.state.needs_login);
        self
    }

    /// The client may do everything.
    pub fn of_administrator(mut self) -> Self {
        self.state.become_local();
        self.decoder.limit(self.context.server.options.decoder_limits(false));
        self
    }

    /// The client has shown the certificate of this user, and needs no password.
    pub fn of_user(mut self, user: Option<String>) -> Self {
        if let Some(user) = user {
            self.state.certify(&user);
            self.take_users();
        }
        self
    }

    /// Continues a connection of another server.
    pub fn resume(context: Arc<Context<B>>, moved: Moved<S>) -> Self {
        let Moved { stream, mut state, decoder, input } = moved;
        let connection = Connection::new(context, stream, state.client.clone());
        state.forget_users();
        let mut connection = Connection { state, decoder, input, ..connection };
        connection.take_users();
        connection
    }

    /// True if the client has yet to log in. While the node starts, that may only be because it does not know its users.
    fn is_stranger(&self) -> bool {
        self.state.needs_login && self.context.server.loading.is_none()
    }
}

/// Keeps a connection in the server's list and metrics until it is dropped.
struct Listed<B> {
    context: Arc<Context<B>>,
    id: u64,
}

impl<B> Listed<B> {
    fn new(context: &Arc<Context<B>>, client: &Client) -> Self {
        context.server.metrics.connections.inc();
        Listed { context: context.clone(), id: client.id }
    }
}

impl<B> Drop for Listed<B> {
    fn drop(&mut self) {
        self.context.server.clients.leave(self.id);
        self.context.server.metrics.connections.dec();
    }
}
