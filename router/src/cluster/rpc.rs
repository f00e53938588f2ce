//! RPC between the services of two nodes, over the peer connections.
//!
//! A caller sends opaque bytes under a [`Topic`], and the [`RpcHandler`] that the other node has registered for that topic
//! responds with opaque bytes. [`Topic::rules`] is the table of all differences between topics: how a request is framed,
//! which nodes can be called, the timeout, and whether calls are retried.
//!
//! Invariants:
//!
//! * A call ends with its response, its deadline, the loss of the connection, or the shutdown of this node.
//! * Without retries, requests reach a node in the order of the calls, and at most once.
//! * Calls share an id only if they have the same response, so one response completes all of them.
//!
//! What is absent: the meaning of requests, and requests to shards, which [`crate::route`] forwards.

use crate::core::RouterCore;
use crate::router::Router;
use crate::transport::{ADMIN_TAG, CALLS_TAG, FILES_TAG, PeerMessage, RECOVERY_TAGS, VERIFY_TAG};
use arc_swap::ArcSwapOption;
use bytes::Bytes;
use flotilla_shard::{FORMAT_10, FORMAT_19, FORMAT_20, FORMAT_21, Format, NodeId};
use futures_util::future::{Either, FutureExt, join_all};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

/// The service that a request is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Topic {
    /// Requests between Redis servers: published messages, subscriptions, endpoints.
    Redis,
    /// The key at which a scan continues. The request is the cursor, as eight bytes in little endian.
    Cursor,
    /// Requests between admin servers, so that an operator needs only one address.
    Admin,
    /// The requests of a [forced recovery](super::forced_recovery).
    Recovery,
    /// The requests of a [comparison of replicas](super::verify).
    Verify,
    /// Which calls a node can run, and which it has passed back. The request is empty.
    Calls,
    /// Which nodes have lost files of their data directories.
    #[doc(hidden)]
    Files,
}

/// How the calls of one topic are made.
struct TopicRules {
    framing: Framing,
    /// Only nodes whose release reads this format are called. `None`: the caller deals with older releases.
    format_min: Option<Format>,
    /// If true, a call fails immediately unless the node is connected. If false, the transport
    /// decides whether it accepts the request.
    needs_connection: bool,
    /// Upper bound on a call's duration, which may shorten the caller's deadline.
    timeout: Option<Duration>,
    /// A call that does not reach the node is retried after this pause. Only for idempotent requests.
    retry_pause: Option<Duration>,
}

/// How a request is put into a message, so that the receiver can tell its topic. Released wire
/// formats fix the framing of each topic.
enum Framing {
    /// A `Question` whose first byte no other topic claims.
    Untagged,
    /// A `Question` with this byte before the request.
    Prefix(u8),
    /// A `Question` whose request itself begins with one of these bytes.
    FirstByte(RangeInclusive<u8>),
    /// A `CursorLookup`, in which the cursor is both the request and the id of the call.
    CursorLookup,
}

impl Topic {
    const ALL: [Topic; 7] = [
        Topic::Redis,
        Topic::Cursor,
        Topic::Admin,
        Topic::Recovery,
        Topic::Verify,
        Topic::Calls,
        Topic::Files,
    ];

    fn rules(self) -> TopicRules {
        match self {
            Topic::Redis => TopicRules {
                framing: Framing::Untagged,
                format_min: Some(FORMAT_10),
                needs_connection: true,
                timeout: Some(Duration::from_secs(1)),
                retry_pause: None,
            },
            // The node that issued the cursor may be reconnecting, and no other node can answer.
            Topic::Cursor => TopicRules {
                framing: Framing::CursorLookup,
                format_min: Some(FORMAT_10),
                needs_connection: false,
                timeout: Some(Duration::from_secs(1)),
                retry_pause: Some(Duration::from_millis(20)),
            },
            Topic::Admin => TopicRules {
                framing: Framing::Prefix(ADMIN_TAG),
                format_min: Some(FORMAT_19),
                needs_connection: true,
                timeout: None,
                retry_pause: None,
            },
            Topic::Verify => TopicRules {
                framing: Framing::Prefix(VERIFY_TAG),
                format_min: Some(FORMAT_20),
                needs_connection: true,
                timeout: None,
                retry_pause: None,
            },
            Topic::Calls => TopicRules {
                framing: Framing::Prefix(CALLS_TAG),
                format_min: Some(FORMAT_20),
                needs_connection: true,
                timeout: None,
                retry_pause: None,
            },
            Topic::Files => TopicRules {
                framing: Framing::Prefix(FILES_TAG),
                format_min: Some(FORMAT_21),
                needs_connection: true,
                timeout: None,
                retry_pause: None,
            },
            Topic::Recovery => TopicRules {
                framing: Framing::FirstByte(RECOVERY_TAGS),
                format_min: None,
                needs_connection: false,
                timeout: None,
                retry_pause: None,
            },
        }
    }

    /// The topic of a received `Question`, and the request in it.
    pub(super) fn unframe(question: Bytes) -> (Topic, Bytes) {
        for topic in Topic::ALL {
            match (topic.rules().framing, question.first()) {
                (Framing::Prefix(tag), Some(first)) if *first == tag => {
                    return (topic, question.slice(1..));
                }
                (Framing::FirstByte(tags), Some(first)) if tags.contains(first) => {
                    return (topic, question);
                }
                _ => {}
            }
        }
        (Topic::Redis, question)
    }
}

/// Why a call has no response. Admin servers show these texts to operators.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RpcError {
    /// There is no connection to the node. The request was not sent.
    #[error("not connected")]
    Unconnected,
    /// The node's release does not know the topic. The request was not sent.
    #[error("it runs an earlier release")]
    EarlierRelease,
    /// The deadline has passed, or the connection broke. The request may have been served.
    #[error("no answer in time")]
    Late,
    /// The node sent an empty response: it has no handler for the topic, or the handler has no
    /// result.
    #[error("it has no admin server, or that is starting or busy")]
    Unserved,
}

/// Serves the requests of one topic.
pub trait RpcHandler: Send + Sync {
    /// Responds to `request`, now or later. Called on transport threads, so it must not block.
    fn handle(&self, request: Bytes, responder: Responder<'_>);
}

/// Sends the response to one RPC request. If it is dropped unused, the caller gets
/// [`RpcError::Late`].
pub struct Responder<'a>(Caller<'a>);

enum Caller<'a> {
    /// Another node. `batch` is sent to it once all messages that arrived with the request are handled.
    Remote { core: &'a Arc<RouterCore>, node: NodeId, id: CallId, batch: &'a mut Vec<PeerMessage> },
    /// This node has called itself.
    Local(oneshot::Sender<Option<Bytes>>),
}

impl Responder<'_> {
    /// Responds now. `None` reaches the caller as [`RpcError::Unserved`]. So does an empty
    /// response, unless the topic is [`Topic::Cursor`].
    pub fn send(self, response: Option<Bytes>) {
        match self.0 {
            Caller::Remote { id, batch, .. } => batch.push(id.response(response)),
            Caller::Local(sender) => drop(sender.send(response.and_then(non_empty))),
        }
    }

    /// Returns a function that responds when it is called, on any thread. It does not keep the router alive.
    pub fn defer(self) -> Box<dyn FnOnce(Bytes) + Send> {
        match self.0 {
            Caller::Remote { core, node, id, .. } => {
                let core = Arc::downgrade(core);
                Box::new(move |response| {
                    if let Some(core) = core.upgrade() {
                        // If the response is lost, the call times out.
                        let _ = core.transport.send(node, vec![id.response(Some(response))]);
                    }
                })
            }
            Caller::Local(sender) => Box::new(|response| drop(sender.send(non_empty(response)))),
        }
    }
}

/// The id that matches an RPC response to the calls that wait for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum CallId {
    Cursor(u64),
    Sequence(u64),
}

impl CallId {
    fn response(self, response: Option<Bytes>) -> PeerMessage {
        match self {
            CallId::Cursor(cursor) => PeerMessage::CursorPosition { cursor, next: response },
            CallId::Sequence(id) => {
                PeerMessage::Answer { id, answer: response.unwrap_or_default() }
            }
        }
    }
}

fn non_empty(response: Bytes) -> Option<Bytes> {
    (!response.is_empty()).then_some(response)
}

/// A node's handlers, and its calls that wait for a response.
#[derive(Default)]
pub(crate) struct Rpc {
    /// Indexed by topic.
    handlers: [ArcSwapOption<Arc<dyn RpcHandler>>; Topic::ALL.len()],
    calls: Mutex<BTreeMap<(NodeId, CallId), Vec<OpenCall>>>,
    last_sequence: AtomicU64,
}

/// An RPC that waits for its response. Dropping it fails the call with [`RpcError::Late`].
struct OpenCall {
    deadline: Instant,
    response: oneshot::Sender<Option<Bytes>>,
}

impl Rpc {
    /// True if no call waits for a response.
    pub(crate) fn is_idle(&self) -> bool {
        self.calls.lock().is_empty()
    }

    /// Ends all calls to `node`, whose responses may have been lost with the connection.
    pub(crate) fn lose_node(&self, node: NodeId) {
        self.calls.lock().retain(|(called, _), _| *called != node);
    }

    /// Ends all calls.
    pub(crate) fn lose_all(&self) {
        self.calls.lock().clear();
    }

    /// Ends the calls whose deadline has passed or whose caller is gone.
    pub(crate) fn sweep(&self, now: Instant) {
        self.calls.lock().retain(|_, calls| {
            calls.retain(|call| call.deadline > now && !call.response.is_closed());
            !calls.is_empty()
        });
    }

    fn frame(&self, framing: Framing, request: Bytes) -> (CallId, PeerMessage) {
        let question = match framing {
            Framing::CursorLookup => {
                let cursor = cursor_of(&request).expect("a cursor has eight bytes");
                return (CallId::Cursor(cursor), PeerMessage::CursorLookup { cursor });
            }
            Framing::Prefix(tag) => [&[tag], &request[..]].concat().into(),
            Framing::FirstByte(tags) => {
                debug_assert!(request.first().is_some_and(|first| tags.contains(first)));
                request
            }
            Framing::Untagged => request,
        };
        let id = self.last_sequence.fetch_add(1, Ordering::Relaxed) + 1;
        (CallId::Sequence(id), PeerMessage::Question { id, question })
    }

    fn open(&self, node: NodeId, id: CallId, call: OpenCall) {
        let mut all = self.calls.lock();
        let calls = all.entry((node, id)).or_default();
        assert!(calls.is_empty() || matches!(id, CallId::Cursor(_)), "the id of a call was reused");
        calls.push(call);
    }

    fn complete(&self, node: NodeId, id: CallId, response: Option<Bytes>) {
        for call in self.calls.lock().remove(&(node, id)).unwrap_or_default() {
            // The caller may be gone.
            let _ = call.response.send(response.clone());
        }
    }

    fn dispatch(&self, topic: Topic, request: Bytes, responder: Responder<'_>) {
        match &*self.handlers[topic as usize].load() {
            Some(handler) => handler.handle(request, responder),
            None => responder.send(None),
        }
    }
}

/// The request of [`Topic::Cursor`] for `cursor`.
pub(super) fn cursor_request(cursor: u64) -> Bytes {
    Bytes::copy_from_slice(&cursor.to_le_bytes())
}

/// The cursor in a request of `Topic::Cursor`.
pub(super) fn cursor_of(request: &[u8]) -> Option<u64> {
    request.try_into().ok().map(u64::from_le_bytes)
}

impl Router {
    /// Registers `handler` for the requests of `topic`.
    pub fn serve_rpc(&self, topic: Topic, handler: Arc<dyn RpcHandler>) {
        self.core.rpc.handlers[topic as usize].store(Some(Arc::new(handler)));
    }

    /// Calls all other nodes that have not left the cluster, and yields each node's result, ordered
    /// by node id. Unless the topic has retries, the requests are sent before this returns.
    ///
    /// # Panics
    ///
    /// If a request of [`Topic::Cursor`] does not have eight bytes.
    pub fn broadcast_rpc(
        &self,
        topic: Topic,
        request: Bytes,
        deadline: Instant,
    ) -> impl Future<Output = Vec<(NodeId, Result<Bytes, RpcError>)>> + Send + use<> {
        let call_node = |node| {
            call(&self.core, topic, node, request.clone(), deadline).map(move |it| (node, it))
        };
        join_all(self.core.other_nodes().into_iter().map(call_node).collect::<Vec<_>>())
    }

    /// As [`Router::broadcast_rpc`], including this node.
    pub async fn gather_rpc(
        &self,
        topic: Topic,
        request: Bytes,
        deadline: Instant,
    ) -> Vec<(NodeId, Result<Bytes, RpcError>)> {
        let me = self.core.options.node;
        let own = call(&self.core, topic, me, request.clone(), deadline).await;
        let mut results = self.broadcast_rpc(topic, request, deadline).await;
        results.push((me, own));
        results
    }
}

/// Calls `node`, which may be this one. Unless the topic has retries, the request is sent before this returns.
pub(super) fn call(
    core: &Arc<RouterCore>,
    topic: Topic,
    node: NodeId,
    request: Bytes,
    deadline: Instant,
) -> impl Future<Output = Result<Bytes, RpcError>> + Send + use<> {
    let TopicRules { timeout, retry_pause, .. } = topic.rules();
    let deadline = timeout.map_or(deadline, |it| deadline.min(core.environment.now() + it));
    let Some(pause) = retry_pause else {
        return Either::Left(response(send(core, topic, node, request, deadline)));
    };
    let core = core.clone();
    Either::Right(async move {
        loop {
            let left = deadline.saturating_duration_since(core.environment.now());
            if left.is_zero() || core.closed.load(Ordering::Acquire) {
                return Err(RpcError::Late);
            }
            match response(send(&core, topic, node, request.clone(), deadline)).await {
                Err(RpcError::Unconnected | RpcError::Late) => {}
                result => return result,
            }
            // Fails when the runtime of the timers has stopped.
            core.environment.after(pause.min(left)).await.map_err(|_| RpcError::Late)?;
        }
    })
}

type ResponseReceiver = oneshot::Receiver<Option<Bytes>>;

/// Sends one request.
fn send(
    core: &RouterCore,
    topic: Topic,
    node: NodeId,
    request: Bytes,
    deadline: Instant,
) -> Result<ResponseReceiver, RpcError> {
    let (rules, (response, receiver)) = (topic.rules(), oneshot::channel());
    if node == core.options.node {
        core.rpc.dispatch(topic, request, Responder(Caller::Local(response)));
        return Ok(receiver);
    }
    if rules.needs_connection && !core.transport.is_connected(node) {
        return Err(RpcError::Unconnected);
    }
    if let Some(format_min) = rules.format_min {
        match core.transport.reads(node) {
            Some(reads) if reads >= format_min => {}
            // There was no handshake with the node yet.
            None if !rules.needs_connection => return Err(RpcError::Unconnected),
            _ => return Err(RpcError::EarlierRelease),
        }
    }
    let (id, message) = core.rpc.frame(rules.framing, request);
    core.rpc.open(node, id, OpenCall { deadline, response });
    core.alarm.ring();
    // Check `closed` only after the call is registered, so that a concurrent shutdown cannot miss
    // the call.
    let is_sent = !core.closed.load(Ordering::Acquire)
        && core.transport.send(node, vec![message]).dropped == 0;
    if is_sent { Ok(receiver) } else { Err(RpcError::Unconnected) }
}

async fn response(sent: Result<ResponseReceiver, RpcError>) -> Result<Bytes, RpcError> {
    sent?.await.map_err(|_| RpcError::Late)?.ok_or(RpcError::Unserved)
}

/// Handles a request or a response from `node`. Responses that are ready at once are appended to `batch`.
pub(crate) fn receive(
    core: &Arc<RouterCore>,
    node: NodeId,
    message: PeerMessage,
    batch: &mut Vec<PeerMessage>,
) {
    let (id, (topic, request)) = match message {
        PeerMessage::Question { id, question } => (CallId::Sequence(id), Topic::unframe(question)),
        PeerMessage::CursorLookup { cursor } => {
            (CallId::Cursor(cursor), (Topic::Cursor, cursor_request(cursor)))
        }
        PeerMessage::Answer { id, answer } => {
            return core.rpc.complete(node, CallId::Sequence(id), non_empty(answer));
        }
        PeerMessage::CursorPosition { cursor, next } => {
            return core.rpc.complete(node, CallId::Cursor(cursor), next);
        }
        _ => unreachable!("only the messages of RPCs are passed here"),
    };
    core.rpc.dispatch(topic, request, Responder(Caller::Remote { core, node, id, batch }));
}
