//! The receiving side: accepts connections, handles the handshake, then decodes frames in batches.
//!
//! All messages of one read are passed to [`Inbound::receive`](crate::transport::Inbound::receive) together.
//! Reading never waits for the receiver: the amount of data is bounded by memory budgets and by Raft's
//! windows.
//!
//! Invariants:
//!
//! * Until its handshake succeeds, a connection costs a bounded number of bytes and seconds, and
//!   there are at most [`GREETING_MAX`] such connections. Newer ones displace them, so that
//!   unauthenticated connections cannot lock a peer out. In addition, each listed peer may have
//!   as many as there are classes, which are not displaced.
//! * A connection buffers at most one frame and one read.
//! * An invalid frame closes its connection and is counted. Other connections are not affected.
//! * Port checks and connections with another protocol do not count as refused peers.
//! * A peer has one incoming connection per class. A newer one replaces an older one, which may be
//!   dead without the kernel having noticed.

use super::admission::{self, PendingJoin};
use super::client_connection;
use super::client_table::ClientEntry;
use super::clock::wall_us;
use super::core::{TaskScope, TransportCore};
use super::duplicate_node::{ActivityCounter, InquiryChannel};
use super::peers::Peer;
use crate::log_limit::LogLimit;
use crate::transport::admission::JoinRequest;
use crate::transport::lobby::{Lobby, Seat};
use crate::transport::metrics::GaugeGuard;
use crate::transport::settings;
use crate::transport::sockets::Port;
use crate::transport::tls::{Callers, Stream, WriteHalf};
use crate::transport::wire::bootstrap_view::view_bytes_max;
use crate::transport::wire::frame::{
    Assembly, FrameContent, FrameError, Keepalive, ParseResult, decode_frame, encode_keepalive,
    parse,
};
use crate::transport::wire::handshake::{
    HandshakeError, HandshakeRefusal, Hello, Kind, PROTOCOL_VERSION, RefusalReason, judge,
    judge_format, read_greeting, refuse, without_tls, write_greeting, write_welcome,
    wrong_certificate,
};
use crate::transport::wire::inquiry::Inquiry;
use crate::transport::wire::message::{Class, PeerMessage, node_name};
use bytes::{Buf, BytesMut};
use flotilla_shard::{Format, NodeId, supervise};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::sync::{Notify, OwnedSemaphorePermit};
use tokio::time::{MissedTickBehavior, interval, timeout};

/// Maximum number of connections in their handshake.
const GREETING_MAX: usize = 64;
/// The minimum time that a connection gets for its handshake before a waiting connection may
/// displace it.
const GREETING_GRACE: Duration = Duration::from_millis(100);
/// Maximum number of unlisted nodes that are remembered, so that their refusals are logged only
/// once.
const UNLISTED_MAX: usize = 1000;
/// Buffer space for one read.
const READ_BYTES: usize = 64 << 10;
/// Read buffers with less space are replaced, so that many small reads share one allocation.
const READ_BYTES_MIN: usize = 8 << 10;

impl TransportCore {
    /// Runs a permanent task of the transport. If it panics, the node must halt: it would look healthy
    /// without receiving or sending.
    pub(crate) fn watch<T: Future<Output = ()>>(
        &self,
        what: &'static str,
        task: T,
    ) -> impl Future<Output = ()> + use<T> {
        let inbound = self.inbound.clone();
        supervise(task, move || inbound.panicked(what))
    }

    /// Logs and records the refusal of a node. A node that is not known yet has probably just
    /// joined.
    fn note_refusal(&self, hello: &Hello, peer: Option<&Arc<Peer>>, refusal: &HandshakeRefusal) {
        let from = hello.from.node;
        let is_news = match peer {
            Some(peer) => peer.refused(refusal),
            None => self.is_first_refusal(from),
        };
        if is_news && refusal.reason != RefusalReason::NotReady {
            tracing::warn!(peer = %from, %refusal, "refused a peer connection");
        }
        if refusal.reason == RefusalReason::NotReady && peer.is_none() {
            let mut unknown = self.unknown.lock();
            if unknown.len() >= UNLISTED_MAX {
                unknown.clear();
            }
            unknown.insert(from, tokio::time::Instant::now());
        }
        if refusal.reason == RefusalReason::OtherCluster && hello.to == self.me.node {
            let claim = format!(
                "{} of another cluster takes this node for its member {}",
                node_name(from),
                node_name(hello.to)
            );
            *self.claim.lock() = Some((tokio::time::Instant::now(), claim));
        }
    }

    /// True if no refusal of the unlisted `node` was logged since the node list last changed. Such
    /// a node reconnects several times a second.
    fn is_first_refusal(&self, node: NodeId) -> bool {
        let mut unlisted = self.unlisted.lock();
        if unlisted.len() >= UNLISTED_MAX {
            unlisted.clear();
        }
        unlisted.insert(node)
    }
}

/// Accepts peer connections until the task is cancelled.
pub(crate) async fn accept(shared: Arc<TransportCore>, port: Port, scope: TaskScope) {
    let greeting = Lobby::new(GREETING_MAX, GREETING_GRACE);
    let foreign = Arc::new(ForeignTraffic::default());
    loop {
        let (stream, from) = port.accept().await;
        let (seat, displaced) = greeting.admit(from).await;
        let shared = shared.clone();
        let scope = scope.clone();
        let foreign = foreign.clone();
        tokio::spawn(scope.clone().run(async move {
            let greeted = tokio::select! {
                biased;
                greeted = greet(&shared, stream, seat) => greeted,
                _ = displaced => {
                    shared.metrics.rejected_handshakes.inc();
                    Err(HandshakeError::TimedOut)
                }
            };
            match greeted {
                Ok((HandshakeOutcome::Peer(peer, class, activity), stream)) => {
                    hand_over(shared, peer, class, activity, stream, scope);
                }
                Ok((HandshakeOutcome::Joining(joining), stream)) => {
                    admission::answer(&shared, stream, from, joining).await;
                }
                Ok((HandshakeOutcome::Client(client), stream)) => {
                    client_connection::start(shared, client, stream, scope);
                }
                Ok((HandshakeOutcome::Answered, _)) => {}
                Err(error) => {
                    if matches!(error, HandshakeError::Foreign) {
                        shared.metrics.foreign_connections.inc();
                        foreign.warn(from);
                    }
                    tracing::debug!(%from, %error, "a peer connection was closed during its handshake");
                }
            }
        }));
    }
}

/// The limit against which a handshake counts until it ends.
enum HandshakeSlot {
    Lobby { _seat: Seat },
    Peer { _permit: OwnedSemaphorePermit },
}

/// The outcome of a handshake.
enum HandshakeOutcome {
    /// The connection belongs to this peer.
    Peer(Arc<Peer>, Class, Arc<ActivityCounter>),
    /// A new node waits for the decision of the cluster.
    Joining(PendingJoin),
    /// The connection belongs to a client without data.
    Client(ClientEntry),
    /// The exchange is complete, and the connection is not needed.
    Answered,
}

/// The acceptor's side of the handshake.
async fn greet(
    shared: &TransportCore,
    stream: TcpStream,
    mut seat: Seat,
) -> Result<(HandshakeOutcome, Stream), HandshakeError> {
    stream.set_nodelay(true)?;
    let conversation = timeout(shared.timing().handshake_timeout, async {
        seat.await_first_byte(&stream).await;
        let accepted = shared.options.tls.accept(stream, Callers::Nodes).await;
        let mut stream = accepted.inspect_err(|_| shared.metrics.rejected_handshakes.inc())?;
        Ok((
            converse(shared, &mut stream, &mut HandshakeSlot::Lobby { _seat: seat }).await?,
            stream,
        ))
    });
    conversation.await.unwrap_or(Err(HandshakeError::TimedOut))
}

async fn converse(
    shared: &TransportCore,
    stream: &mut Stream,
    slot: &mut HandshakeSlot,
) -> Result<HandshakeOutcome, HandshakeError> {
    let answered = answer(shared, stream, slot).await;
    let refusal = match &answered {
        Err(HandshakeError::Refused(refusal)) => Some(refusal.clone()),
        Err(error) => refusal_for(error),
        Ok(_) => None,
    };
    if let Some(refusal) = refusal {
        // Do not count a node that is merely early and will be accepted. After each restart, nodes
        // that joined later connect before this node has read the node list.
        if refusal.reason != RefusalReason::NotReady {
            // Count the refusal before sending it: the other side may be gone, or may never close.
            shared.metrics.rejected_handshakes.inc();
        }
        refuse(stream, &refusal).await?;
    }
    answered
}

/// Reads the first message of the handshake and responds, unless the peer must be refused.
async fn answer(
    shared: &TransportCore,
    stream: &mut Stream,
    slot: &mut HandshakeSlot,
) -> Result<HandshakeOutcome, HandshakeError> {
    const MISPLACED: HandshakeError = HandshakeError::Malformed("a response instead of a request");
    let bytes_max = view_bytes_max(&shared.options.tls, stream);
    let greeting = match read_greeting(stream, bytes_max).await {
        Err(HandshakeError::Refused(_)) => return Err(MISPLACED),
        greeting => greeting?,
    };
    // Clients without TLS get their own refusal message later.
    let is_client = greeting.kind == Kind::ClientHello;
    if shared.options.tls.is_required() && !stream.is_encrypted() && !is_client {
        return Err(HandshakeError::Refused(without_tls()));
    }
    match greeting.kind {
        Kind::Hello => {
            let hello = Hello::decode(greeting.payload)?;
            let (peer, activity) =
                receive_hello(shared, stream, &hello, greeting.reads, slot).await?;
            write_welcome(stream, &shared.me, shared.formats().newest).await?;
            Ok(HandshakeOutcome::Peer(peer, hello.class, activity))
        }
        Kind::Inquiry => {
            shared.find(Inquiry::decode(greeting.payload)?).await.write(stream).await?;
            Ok(HandshakeOutcome::Answered)
        }
        Kind::SettingsQuestion => {
            let settings = settings::encode(&shared.options.settings);
            write_greeting(stream, Kind::Settings, shared.formats().newest, &settings).await?;
            Ok(HandshakeOutcome::Answered)
        }
        Kind::BootstrapView => {
            let answer = shared
                .bootstrap_view
                .as_ref()
                .ok_or(HandshakeError::Malformed("this node has no bootstrap record"))?;
            write_greeting(stream, Kind::BootstrapView, shared.formats().newest, answer).await?;
            Ok(HandshakeOutcome::Answered)
        }
        Kind::Join | Kind::JoinInPlace => {
            let takes_place = greeting.kind == Kind::JoinInPlace;
            let request = JoinRequest::decode(greeting.payload, greeting.reads)?;
            if let Some(node) = stream.certified() {
                let name = node_name(node);
                return Err(HandshakeError::Refused(HandshakeRefusal {
                    reason: RefusalReason::NotAdmitted,
                    text: format!(
                        "a new node gets its id by joining, and its certificate is for {name}: create one without --id"
                    ),
                }));
            }
            let joining =
                admission::check(shared, request, takes_place).map_err(HandshakeError::Refused)?;
            Ok(HandshakeOutcome::Joining(joining))
        }
        Kind::ClientHello => client_connection::welcome(shared, stream, greeting.reads)
            .await
            .map(HandshakeOutcome::Client),
        _ => Err(MISPLACED),
    }
}

/// Decides whether the dialer that sent `hello` is admitted.
async fn receive_hello(
    shared: &TransportCore,
    stream: &mut Stream,
    hello: &Hello,
    reads: Format,
    slot: &mut HandshakeSlot,
) -> Result<(Arc<Peer>, Arc<ActivityCounter>), HandshakeError> {
    let from = hello.from.node;
    let peers = shared.peers.load_full();
    let peer = peers.listed.get(&from);
    if !stream.is_for(from) {
        return Err(HandshakeError::Refused(wrong_certificate(from)));
    }
    let judged = judge(hello, &shared.me, shared.options.cluster_id, peers.standing(from))
        .and_then(|()| judge_format(reads, &node_name(from), shared.formats()));
    let refusal = match (judged, peer) {
        (Err(refusal), _) => refusal,
        // If the peer was removed meanwhile, its reader ends immediately.
        (Ok(()), peer) => {
            let peer = peer.expect("only peers are admitted");
            // Admitting a new start takes inquiries, which must pass the lobbies of other nodes.
            // When many nodes restart together, waiting handshakes would fill all those lobbies.
            if let Ok(permit) = peer.handshakes.clone().try_acquire_owned() {
                *slot = HandshakeSlot::Peer { _permit: permit };
            }
            match shared.admit(peer, hello.from, reads, InquiryChannel::Caller(stream)).await {
                Ok(activity) => {
                    peer.set_reads(reads);
                    return Ok((peer.clone(), activity));
                }
                Err(error) => refuse_start(error)?,
            }
        }
    };
    shared.note_refusal(hello, peer, &refusal);
    Err(HandshakeError::Refused(refusal))
}

/// Converts an error about the peer's start into a refusal. Other errors are returned unchanged.
fn refuse_start(error: HandshakeError) -> Result<HandshakeRefusal, HandshakeError> {
    let reason = match &error {
        HandshakeError::OldCopy(_) => RefusalReason::OldCopy,
        HandshakeError::Rival { .. } => RefusalReason::Rival,
        HandshakeError::Forgetful { .. } => RefusalReason::NotReady,
        _ => return Err(error),
    };
    Ok(HandshakeRefusal { reason, text: error.to_string() })
}

/// The refusal for a peer whose handshake cannot be read; `None` for other programs.
pub(crate) fn refusal_for(error: &HandshakeError) -> Option<HandshakeRefusal> {
    match error {
        HandshakeError::ProtocolVersion { theirs } => Some(HandshakeRefusal {
            reason: RefusalReason::ProtocolVersion,
            text: format!(
                "this node speaks peer protocol {PROTOCOL_VERSION}, the caller {theirs}: run \
                 releases that speak the same on both"
            ),
        }),
        HandshakeError::Malformed(what) => Some(HandshakeRefusal {
            reason: RefusalReason::Malformed,
            text: format!("malformed greeting: {what}"),
        }),
        _ => None,
    }
}

/// Moves an accepted connection to the runtime of its peer.
fn hand_over(
    shared: Arc<TransportCore>,
    peer: Arc<Peer>,
    class: Class,
    activity: Arc<ActivityCounter>,
    stream: Stream,
    scope: TaskScope,
) {
    let stream = match stream.detach() {
        Ok(stream) => stream,
        Err(error) => {
            tracing::warn!(peer = %peer.node, %error, "lost a connection before it was read");
            return;
        }
    };
    // The peer is back: this node's writers need not wait for their backoff.
    Class::ALL.iter().for_each(|class| peer.came_back[*class as usize].notify_one());
    let replaced = peer.replace_inbound(class, activity.start);
    if !shared.options.starts.has_met(peer.node, activity.start) {
        tracing::debug!(peer = %peer.node, "another start of the node was admitted meanwhile");
        return;
    }
    let runtime = peer.runtime.clone();
    runtime.spawn(scope.run(async move {
        let ended = match stream.attach() {
            Ok(stream) => {
                let _open = peer.count_inbound(class);
                tokio::select! {
                    ended = serve(&shared, &peer, &activity, stream, &replaced) => ended,
                    () = peer.removed() => CloseReason::Removed,
                }
            }
            Err(error) => CloseReason::Io(error),
        };
        if let CloseReason::Malformed(error) = &ended {
            shared.metrics.malformed_frames.inc();
            tracing::warn!(peer = %peer.node, class = class.name(), %error,
                "closed a peer connection because of an invalid frame");
        } else {
            tracing::debug!(peer = %peer.node, class = class.name(), %ended,
                "a connection from a peer ended");
        }
        if class == Class::Data {
            // Replies that were in flight on the closed connection are lost.
            shared.inbound.disconnected(peer.node);
        }
    }));
}

/// Why a connection is no longer read.
#[derive(Debug, thiserror::Error)]
enum CloseReason {
    #[error("the peer closed it")]
    Closed,
    #[error("the peer sent nothing for too long")]
    Silent,
    #[error("the peer opened a new one")]
    Replaced,
    #[error("the node is no longer a peer")]
    Removed,
    #[error("{0}")]
    Io(io::Error),
    #[error("{0}")]
    Malformed(FrameError),
}

async fn serve(
    shared: &TransportCore,
    peer: &Peer,
    activity: &ActivityCounter,
    mut stream: Stream,
    replaced: &Notify,
) -> CloseReason {
    let _counted = GaugeGuard::new(&shared.metrics.connections_inbound);
    read(shared, peer, activity, &mut stream, replaced).await
}

async fn read(
    shared: &TransportCore,
    peer: &Peer,
    activity: &ActivityCounter,
    stream: &mut Stream,
    replaced: &Notify,
) -> CloseReason {
    let timing = shared.timing();
    let frame_bytes_max = shared.options.frame_bytes_max;
    let mut keepalives = KeepaliveReplies::default();
    let mut assembly = Assembly::new(frame_bytes_max);
    let mut clock = interval(timing.keep_alive);
    clock.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut idle_ticks = 0;
    let idle_ticks_max =
        timing.silence_max.as_nanos().div_ceil(timing.keep_alive.as_nanos().max(1));
    let mut buffer = BytesMut::new();
    let mut missing = 0;
    let (mut reading, mut writing) = stream.split();
    loop {
        make_room(&mut buffer, missing);
        let count = tokio::select! {
            read = reading.read_buf(&mut buffer) => match read {
                Ok(0) => return CloseReason::Closed,
                Ok(count) => count,
                Err(error) => return CloseReason::Io(error),
            },
            _ = clock.tick() => {
                idle_ticks += 1;
                if idle_ticks > idle_ticks_max {
                    return CloseReason::Silent;
                }
                if let Err(error) = keepalives.send(&mut writing, 0) {
                    return CloseReason::Io(error);
                }
                continue;
            }
            () = replaced.notified() => return CloseReason::Replaced,
        };
        idle_ticks = 0;
        activity.beat();
        shared.metrics.received_bytes.inc_by(count as u64);
        let mut messages = Vec::new();
        let decoded = decode(shared, &mut buffer, &mut assembly, &mut messages);
        if !messages.is_empty() {
            shared.received(peer, messages);
        }
        match decoded {
            Ok((bytes, token)) => {
                missing = bytes;
                if token != 0
                    && let Err(error) = keepalives.send(&mut writing, token)
                {
                    return CloseReason::Io(error);
                }
            }
            Err(error) => return CloseReason::Malformed(error),
        }
    }
}

/// Keepalives on their way back to the dialer.
#[derive(Default)]
struct KeepaliveReplies {
    unwritten: BytesMut,
}

impl KeepaliveReplies {
    /// Echoes the keepalive with this token, or sends an unsolicited one if `token` is 0. Never
    /// blocks on a dialer that does not read, and queues no second keepalive until the first was
    /// sent.
    fn send(&mut self, writing: &mut WriteHalf<'_>, token: u64) -> io::Result<()> {
        if self.unwritten.is_empty() {
            encode_keepalive(&mut self.unwritten, Keepalive { token, wall_us: wall_us() });
        }
        match writing.try_write(&self.unwritten) {
            Ok(count) => self.unwritten.advance(count),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }
}

/// Decodes all complete frames in `buffer`. Returns the number of bytes that the next frame lacks, and the
/// token of the last keepalive.
fn decode(
    shared: &TransportCore,
    buffer: &mut BytesMut,
    assembly: &mut Assembly,
    messages: &mut Vec<PeerMessage>,
) -> Result<(usize, u64), FrameError> {
    let mut token = 0;
    loop {
        match parse(buffer, shared.options.frame_bytes_max)? {
            ParseResult::Missing(bytes) => return Ok((bytes, token)),
            ParseResult::Frame(frame) => {
                let whole = messages.len();
                match decode_frame(frame, assembly, messages) {
                    Ok(FrameContent::Keepalive(keepalive)) => token = keepalive.token,
                    Ok(FrameContent::Messages(_)) => shared.metrics.received_frames.inc(),
                    Err(error) => {
                        // A frame is accepted as a whole or not at all.
                        messages.truncate(whole);
                        return Err(error);
                    }
                }
            }
        }
    }
}

/// Reserves space for the next read. For a large frame, the buffer doubles as bytes arrive, so that a
/// claimed length alone reserves nothing.
fn make_room(buffer: &mut BytesMut, missing: usize) {
    let room = buffer.capacity() - buffer.len();
    if room < READ_BYTES_MIN {
        buffer.reserve(missing.min(buffer.len()).max(READ_BYTES));
    }
}

/// Warns of connections that speak another protocol, such as HTTP health checks, Redis clients and port scanners.
#[derive(Debug, Default)]
struct ForeignTraffic(LogLimit);

impl ForeignTraffic {
    /// Records a connection, and logs it unless another one was logged recently.
    fn warn(&self, from: SocketAddr) {
        if let Some(unlogged) = self.0.note() {
            tracing::warn!(
                %from,
                unlogged,
                "this connection to the peer port is not from a node, or from one with certificates that this node \
                 lacks: health checks belong to the admin port"
            );
        }
    }
}
