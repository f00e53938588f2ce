//! The sending side: one task per peer and class that dials, performs the handshake, and sends the outbox.
//!
//! On an open connection the task writes all queued messages, up to [`WRITE_BYTES`] at a time, and sends a
//! keepalive after an idle period. The acceptor sends keepalives of its own. If they stop, the peer is gone
//! or hung; the kernel would notice that much later. On the liveness connection, keepalives also compare
//! the wall clocks.
//!
//! A data message that is longer than a frame is sent in pieces, a few after each buffer of other messages,
//! and the kernel is configured to buffer little unsent data. So a small message waits for a few pieces of
//! a large one, not for all of it.
//!
//! Invariants:
//!
//! * Nothing that was queued for a broken connection is sent on the next one.
//! * One message at a time is sent in pieces. Later messages of its group follow its last piece.
//! * A request is reported as unsent only if the last byte of its frame never reached the socket, so that
//!   no receiver can have decoded it.

use super::clock::{Samples, monotonic_us, wall_us};
use super::core::TransportCore;
use super::duplicate_node::{ActivityCounter, InquiryChannel};
use super::peers::Peer;
use crate::transport::metrics::GaugeGuard;
use crate::transport::tls::{ReadHalf, Stream, WriteHalf};
use crate::transport::wire::frame::{
    Assembly, FrameContent, FrameError, FrameLimits, Keepalive, ParseResult, decode_frame,
    encode_fragment, encode_frame, encode_keepalive, parse,
};
use crate::transport::wire::handshake::{
    HandshakeError, Hello, Identity, Kind, RefusalReason, read_greeting, read_welcome,
    write_greeting,
};
use crate::transport::wire::inquiry::Inquiry;
use crate::transport::wire::message::{Class, PeerMessage};
use bytes::{Bytes, BytesMut};
use flotilla_shard::{Answer, Format, GroupId, Refusal};
use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, Release};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

/// Bytes that are encoded before each write.
const WRITE_BYTES: usize = 256 << 10;
/// The bytes per write that are given to pieces of a large message.
const PIECES_BYTES: usize = 128 << 10;
/// Limit for unsent data in the kernel.
#[cfg(target_os = "linux")]
const UNSENT_BYTES: u32 = 128 << 10;
/// The acceptor sends only keepalives, which are shorter than this.
const KEEPALIVE_BYTES_MAX: usize = 256;
/// A buffer that a large value made longer than this is freed.
const BUFFER_KEEP_BYTES: usize = 1 << 20;
/// A batch queue with more capacity than this is freed.
const BATCH_KEEP_MESSAGES: usize = 8192;
/// A connection that lasted this long resets the backoff.
const STABLE_AFTER: Duration = Duration::from_secs(2);

/// Dials `peer` for `class` repeatedly, until the node is no longer a peer or the task is cancelled.
pub(crate) async fn run(shared: Arc<TransportCore>, peer: Arc<Peer>, class: Class) {
    let timing = shared.timing();
    let mut backoff = timing.reconnect_min;
    let mut had_connection = false;
    let mut addresses = peer.address.subscribe();
    while let Some(address) = next_address(&mut addresses).await {
        let dialed = tokio::select! {
            dialed = dial(&shared, &peer, class, &address) => dialed,
            // The address has changed. Abandon the attempt at the old address, which may take long.
            Ok(()) = addresses.changed() => continue,
        };
        // Check for a process pause first: the peer's response may be the first thing handled after
        // one.
        shared.pause_detector.note_running(&shared.peers);
        match dialed {
            Ok((stream, answered, reads, activity)) => {
                shared.was_welcomed();
                peer.set_reads(reads);
                peer.refuses_as_removed.store(false, Relaxed);
                peer.was_heard.store(true, Release);
                peer.greeted(class, answered);
                if had_connection {
                    shared.metrics.reconnects.inc();
                }
                had_connection = true;
                let since = Instant::now();
                let error = serve(&shared, &peer, class, reads, stream, &activity).await;
                peer.broke(class, &error.to_string());
                if since.elapsed() >= STABLE_AFTER {
                    backoff = timing.reconnect_min;
                }
            }
            Err(error) => {
                if let HandshakeError::Refused(refusal) = &error {
                    match refusal.reason {
                        RefusalReason::OldCopy => shared.inbound.is_old_copy(&refusal.text),
                        RefusalReason::UnknownNode => shared.was_removed(&peer, &refusal.text),
                        RefusalReason::GivenUp => shared.was_given_up(&peer, &refusal.text),
                        RefusalReason::Rival => shared.on_refused_as_duplicate(&refusal.text),
                        _ => {}
                    }
                }
                if !is_undecided(&error) {
                    peer.was_heard.store(true, Release);
                }
                peer.failed(class, &error);
            }
        }
        // A handshake from the peer ends the pause, since the peer is back.
        let jittered = backoff.mul_f64(rand::random_range(0.75..1.25));
        backoff = (backoff * 2).min(timing.reconnect_max);
        tokio::select! {
            () = sleep(jittered) => {}
            () = peer.came_back[class as usize].notified() => {}
            Ok(()) = addresses.changed() => backoff = timing.reconnect_min,
        }
    }
    // Close the queue, since it accepts replies even without a connection.
    peer.outbox.close_class(class);
}

/// True if the error leaves open whether the peer accepts this node.
fn is_undecided(error: &HandshakeError) -> bool {
    match error {
        HandshakeError::TimedOut => true,
        HandshakeError::Refused(refusal) => refusal.reason == RefusalReason::NotReady,
        _ => false,
    }
}

/// Waits until the peer has an address. `None`: it is no longer a peer.
async fn next_address(addresses: &mut watch::Receiver<Option<String>>) -> Option<String> {
    let is_decided = |address: &Option<String>| address.as_deref() != Some("");
    addresses.wait_for(is_decided).await.ok()?.clone()
}

async fn dial(
    shared: &TransportCore,
    peer: &Peer,
    class: Class,
    address: &str,
) -> Result<(Stream, Identity, Format, Arc<ActivityCounter>), HandshakeError> {
    let hello = Hello {
        class,
        cluster_id: shared.options.cluster_id,
        from: shared.me,
        to: peer.node,
        to_incarnation: peer.incarnation,
    };
    let dialed = timeout(shared.timing().handshake_timeout, async {
        let mut stream = shared.options.tls.dial(address).await?;
        limit_unsent_bytes(stream.tcp())?;
        let (answered, reads) = introduce(shared, &mut stream, &hello).await?;
        if !stream.is_for(answered.node) {
            return Err(HandshakeError::WrongCertificate { node: answered.node });
        }
        let activity = shared.admit(peer, answered, reads, InquiryChannel::Called(address)).await?;
        Ok((stream, answered, reads, activity))
    });
    dialed.await.unwrap_or(Err(HandshakeError::TimedOut))
}

/// The dialer's side of the handshake. The acceptor may send an inquiry about this node's starts
/// before it responds. Returns the acceptor's identity and the highest format that it reads.
async fn introduce(
    shared: &TransportCore,
    stream: &mut Stream,
    hello: &Hello,
) -> Result<(Identity, Format), HandshakeError> {
    write_greeting(stream, Kind::Hello, shared.formats().newest, &hello.encode()).await?;
    let mut greeting = read_greeting(stream, 0).await?;
    if greeting.kind == Kind::Inquiry {
        shared.find(Inquiry::decode(greeting.payload)?).await.write(stream).await?;
        greeting = read_greeting(stream, 0).await?;
    }
    read_welcome(greeting, hello, shared.formats())
}

/// Limits the socket's unsent data in the kernel, where no later message can overtake it.
#[cfg_attr(not(target_os = "linux"), expect(unused_variables))]
fn limit_unsent_bytes(stream: &TcpStream) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    socket2::SockRef::from(stream).set_tcp_notsent_lowat(UNSENT_BYTES)?;
    Ok(())
}

/// Uses a connection until it breaks, and returns the cause.
async fn serve(
    shared: &TransportCore,
    peer: &Peer,
    class: Class,
    reads: Format,
    mut stream: Stream,
    activity: &ActivityCounter,
) -> io::Error {
    let mut writer = Writer::new(shared, peer, class);
    let counted = GaugeGuard::new(&shared.metrics.connections_outbound);
    peer.outbox.connect(class, reads);
    match class {
        Class::Liveness => {}
        Class::Data => shared.inbound.connected(peer.node),
        Class::Bulk => shared.inbound.bulk_connected(peer.node),
    }
    let (read, write) = stream.split();
    let error = tokio::select! {
        error = writer.run(write) => error,
        error = receive_keepalives(shared, peer, read, activity) => error,
        () = peer.removed() => io::Error::other("the node is no longer a peer"),
    };
    drop(stream);
    drop(counted);
    let unsent = writer.lost();
    if class == Class::Liveness {
        peer.show_clock_offset(None, &shared.metrics);
    }
    if class == Class::Data {
        // Report the unsent requests first: the outcome of all others is unknown.
        if !unsent.is_empty() {
            shared.inbound.unsent(peer.node, shared.unsalted(unsent));
        }
        shared.inbound.disconnected(peer.node);
    }
    error
}

/// Reads the acceptor's keepalives until they stop.
async fn receive_keepalives(
    shared: &TransportCore,
    peer: &Peer,
    mut read: ReadHalf<'_>,
    activity: &ActivityCounter,
) -> io::Error {
    let silence_max = shared.timing().silence_max;
    let mut samples = Samples::default();
    let mut buffer = BytesMut::new();
    loop {
        match timeout(silence_max, read.read_buf(&mut buffer)).await {
            Ok(Ok(0)) => return io::Error::new(io::ErrorKind::ConnectionReset, "the peer closed"),
            Ok(Ok(_)) => activity.beat(),
            Ok(Err(error)) => return error,
            Err(_) => {
                let text = format!("no keepalive for {silence_max:?}");
                return io::Error::new(io::ErrorKind::TimedOut, text);
            }
        }
        loop {
            match next_keepalive(&mut buffer) {
                Ok(None) => break,
                Ok(Some(Keepalive { token: 0, .. })) => {}
                Ok(Some(keepalive)) => {
                    let us =
                        samples.add(keepalive.token, monotonic_us(), keepalive.wall_us, wall_us());
                    peer.show_clock_offset(us, &shared.metrics);
                }
                Err(error) => return io::Error::new(io::ErrorKind::InvalidData, error),
            }
        }
    }
}

/// Takes one keepalive from the front of `buffer`.
fn next_keepalive(buffer: &mut BytesMut) -> Result<Option<Keepalive>, FrameError> {
    let ParseResult::Frame(frame) = parse(buffer, KEEPALIVE_BYTES_MAX)? else { return Ok(None) };
    match decode_frame(frame, &mut Assembly::new(0), &mut Vec::new())? {
        FrameContent::Keepalive(keepalive) => Ok(Some(keepalive)),
        FrameContent::Messages(count) => Err(FrameError::Count(count)),
    }
}

/// A message that is sent in pieces.
struct FragmentedMessage {
    bytes: Bytes,
    request: Option<u64>,
    group: Option<GroupId>,
    cost_bytes: usize,
    /// Keeps the values of a reply in the memory account until the last piece is sent.
    _reply: Option<PeerMessage>,
}

/// Messages that were taken from the outbox and are not written yet.
struct Writer<'a> {
    shared: &'a TransportCore,
    peer: &'a Peer,
    class: Class,
    cut: FrameLimits,
    batch: VecDeque<PeerMessage>,
    /// The next large message, to be sent in pieces after the batch.
    next_large: Option<PeerMessage>,
    /// The large message that is currently being sent in pieces.
    large: Option<FragmentedMessage>,
    buffer: BytesMut,
    /// Number of bytes of `buffer` that the socket has taken.
    written: usize,
    /// The requests in `buffer`, each as the offset at which its frame ends and its id.
    requests: Vec<(usize, u64)>,
}

impl<'a> Writer<'a> {
    fn new(shared: &'a TransportCore, peer: &'a Peer, class: Class) -> Writer<'a> {
        let target_bytes = match class {
            Class::Liveness => shared.options.liveness_frame_bytes,
            Class::Data => shared.options.data_frame_bytes,
            Class::Bulk => shared.options.bulk_frame_bytes,
        };
        let frame_bytes_max = shared.options.frame_bytes_max;
        Writer {
            shared,
            peer,
            class,
            cut: FrameLimits { target_bytes: target_bytes.min(frame_bytes_max), frame_bytes_max },
            batch: VecDeque::new(),
            next_large: None,
            large: None,
            buffer: BytesMut::new(),
            written: 0,
            requests: Vec::new(),
        }
    }

    async fn run(&mut self, mut socket: WriteHalf<'_>) -> io::Error {
        let keep_alive = self.shared.timing().keep_alive;
        let mut keepalive_at: Option<Instant> = None;
        loop {
            let compares_clocks = self.class == Class::Liveness;
            let is_due = keepalive_at.is_none_or(|at| at.elapsed() >= keep_alive);
            if compares_clocks && is_due {
                keepalive_at = Some(Instant::now());
                self.add_keepalive();
            } else if !self.take() {
                let waited = timeout(keep_alive, self.peer.outbox.wait(self.class)).await;
                if waited.is_ok() {
                    // Lets other tasks of this thread queue their messages first, so that they are sent
                    // together.
                    flotilla_shard::requeue().await;
                    continue;
                }
                keepalive_at = Some(Instant::now());
                self.add_keepalive();
            }
            let cost_bytes = self.encode();
            while self.written < self.buffer.len() {
                match socket.write(&self.buffer[self.written..]).await {
                    Ok(0) => return io::ErrorKind::WriteZero.into(),
                    Ok(count) => self.written += count,
                    Err(error) => return error,
                }
            }
            // Flush, because a TLS session may still buffer the last bytes.
            if let Err(error) = socket.flush().await {
                return error;
            }
            self.shared.metrics.sent_bytes.inc_by(self.written as u64);
            self.peer.outbox.release(self.class, cost_bytes);
            self.reset();
        }
    }

    fn add_keepalive(&mut self) {
        let keepalive = Keepalive { token: monotonic_us(), wall_us: wall_us() };
        encode_keepalive(&mut self.buffer, keepalive);
    }

    /// Takes messages from the outbox, unless the writer still has some. Returns false if there is
    /// nothing to write.
    fn take(&mut self) -> bool {
        if !self.batch.is_empty() || self.next_large.is_some() {
            return true;
        }
        let (batch, next_large) = (&mut self.batch, &mut self.next_large);
        self.peer.outbox.take(self.class, batch, next_large, self.large.is_some())
    }

    /// Encodes messages of the batch, and pieces of a large message, into the buffer. Returns the memory
    /// cost of the messages that are complete.
    fn encode(&mut self) -> usize {
        let mut cost_bytes = 0;
        while !self.batch.is_empty() && self.buffer.len() < WRITE_BYTES {
            let known = self.requests.len();
            let requests = &mut self.requests;
            let encoded = encode_frame(&mut self.batch, self.cut, &mut self.buffer, |message| {
                if let PeerMessage::Request { id, .. } = message {
                    requests.push((usize::MAX, *id));
                }
            });
            let end = self.buffer.len();
            self.requests[known..].iter_mut().for_each(|request| request.0 = end);
            cost_bytes += encoded.cost_bytes;
            if encoded.messages > 0 {
                self.shared.metrics.sent_frames.inc();
                self.shared.metrics.messages_per_frame.observe(encoded.messages as f64);
            }
            if let Some(message) = encoded.oversized {
                self.refuse_oversized(message);
            }
        }
        let pieces_end = self.buffer.len() + PIECES_BYTES;
        while self.buffer.len() < pieces_end {
            cost_bytes += self.begin_large();
            let Some(cost) = self.encode_piece() else { break };
            cost_bytes += cost;
        }
        cost_bytes
    }

    /// Starts the next large message once the batch is sent. Returns the memory cost if it was dropped for
    /// being too large.
    fn begin_large(&mut self) -> usize {
        if self.large.is_some() || !self.batch.is_empty() {
            return 0;
        }
        let Some(message) = self.next_large.take() else { return 0 };
        let (group, cost_bytes) = (message.ordered_by(), message.cost_bytes());
        let is_hopeless = message.carries_more_than(self.cut.frame_bytes_max);
        let mut bytes = BytesMut::new();
        if !is_hopeless {
            bytes.reserve(message.wire_bytes());
            message.encode(&mut bytes);
        }
        if is_hopeless || bytes.len() > self.cut.frame_bytes_max {
            self.peer.outbox.large_left(self.class, group);
            self.refuse_oversized(message);
            return cost_bytes;
        }
        let request = match message {
            PeerMessage::Request { id, .. } => Some(id),
            _ => None,
        };
        let _reply = matches!(message, PeerMessage::Reply { .. }).then_some(message);
        self.large =
            Some(FragmentedMessage { bytes: bytes.freeze(), request, group, cost_bytes, _reply });
        0
    }

    /// Encodes the next piece of the large message. Returns the message's memory cost for the last
    /// piece, 0 for earlier pieces, and `None` if no large message is being sent.
    fn encode_piece(&mut self) -> Option<usize> {
        let large = self.large.as_mut()?;
        let length = large.bytes.len().min(self.cut.target_bytes);
        let piece = large.bytes.split_to(length);
        encode_fragment(&mut self.buffer, &piece, large.bytes.is_empty());
        self.shared.metrics.sent_frames.inc();
        if !large.bytes.is_empty() {
            return Some(0);
        }
        let FragmentedMessage { request, group, cost_bytes, .. } =
            self.large.take().expect("a large message is being sent");
        self.shared.metrics.messages_per_frame.observe(1.0);
        self.requests.extend(request.map(|id| (self.buffer.len(), id)));
        self.peer.outbox.large_left(self.class, group);
        Some(cost_bytes)
    }

    /// Drops a message that is too long for any frame, and returns an error to the sender of the request.
    fn refuse_oversized(&mut self, message: PeerMessage) {
        let (node, bytes_max) = (self.peer.node, self.cut.frame_bytes_max as u64);
        let bytes = message.wire_bytes() as u64;
        tracing::error!(peer = %node, bytes, bytes_max, "dropped a message that exceeds the maximum frame length");
        let too_large = Refusal::TooLarge { bytes, bytes_max };
        match message {
            PeerMessage::Request { id, .. } => {
                let id = self.shared.unsalted(vec![id])[0];
                let reply = PeerMessage::Reply { id, result: Err(too_large) };
                self.shared.inbound.receive(node, vec![reply]);
            }
            PeerMessage::Reply { id, result } => {
                // A write has already taken effect, so report "maybe committed". Only a read may be
                // refused afterwards.
                let refusal = match result {
                    Ok(Answer::Written(_)) => Refusal::Timeout { maybe_committed: true },
                    _ => too_large,
                };
                self.peer.outbox.push(vec![PeerMessage::Reply { id, result: Err(refusal) }]);
            }
            _ => self.peer.outbox.count_dropped(self.class, &message),
        }
    }

    fn reset(&mut self) {
        self.written = 0;
        self.requests.clear();
        self.buffer.clear();
        if self.buffer.capacity() > BUFFER_KEEP_BYTES {
            self.buffer = BytesMut::new();
        }
        if self.batch.is_empty() && self.batch.capacity() > BATCH_KEEP_MESSAGES {
            self.batch = VecDeque::new();
        }
    }

    /// Drops everything after a broken connection. Returns the requests that the peer certainly did not
    /// receive.
    fn lost(mut self) -> Vec<u64> {
        let written = self.written;
        let unwritten = self.requests.iter().filter(|(end, _)| *end > written);
        let mut unsent: Vec<u64> = unwritten.map(|(_, id)| *id).collect();
        self.shared.metrics.refused_requests.inc_by(unsent.len() as u64);
        if let Some(FragmentedMessage { request, .. }) = self.large.take() {
            self.peer.outbox.count_lost(self.class, request.is_some());
            unsent.extend(request);
        }
        self.batch.extend(self.next_large.take());
        unsent.extend(self.peer.outbox.disconnect(self.class, &mut self.batch));
        unsent
    }
}
