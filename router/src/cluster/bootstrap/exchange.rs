//! The bootstrap over the network: nodes exchange views until all have committed.

use super::agreement::{Agreement, Source, ViewOutcome};
use super::error::BootstrapError;
use super::{BootstrapOptions, BootstrapStore};
use crate::metadata::bootstrap_record::{BootstrapRecord, FORMAT_VERSION, FounderTraits};
use crate::transport::lobby::{Displaced, Lobby, Seat};
use crate::transport::sockets::Port;
use crate::transport::tls::{Callers, Stream, Tls};
use crate::transport::wire::bootstrap_view::{VIEW_BYTES_MAX, View, ViewError, view_bytes_max};
use crate::transport::{
    HandshakeError, HandshakeRefusal, Kind, RefusalReason, node_name, read_greeting, refusal_for,
    refuse, without_tls, write_greeting, wrong_certificate,
};
use bytes::Bytes;
use flotilla_shard::{FRAMES_NEWEST, NodeId};
use futures_util::StreamExt;
use futures_util::future::try_join_all;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};

/// Timeout for one request and its response.
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(3);
/// Minimum and maximum backoff between two requests to one node.
const RETRY_MIN: Duration = Duration::from_millis(50);
const RETRY_MAX: Duration = Duration::from_secs(1);
/// Interval between two log lines about missing nodes.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(3);
/// Maximum number of requests served concurrently. `CALLER_GRACE` is the minimum time that each
/// gets before a waiting connection may displace it.
const CALLERS_MAX: usize = 64;
const CALLER_GRACE: Duration = Duration::from_millis(100);

/// Agrees with the other nodes on the new cluster, or reads the result from the directory.
///
/// Returns at once if the directory has a committed record that matches the options, or if this is the only
/// node. Otherwise exchanges views with the other nodes over `listener` until the record is committed. That
/// takes until every node is up; missing nodes are logged. Afterwards the transport can use `listener`.
/// Needs a tokio runtime with IO and time.
///
/// The call may be cancelled, and the process may crash, at any point.
///
/// # Errors
///
/// [`BootstrapError`] if the options, the directory and the other nodes contradict each other, or if the
/// store failed.
pub async fn agree(
    listener: &std::net::TcpListener,
    options: BootstrapOptions,
    store: &mut dyn BootstrapStore,
) -> Result<BootstrapRecord, BootstrapError> {
    agree_on_cells(listener, options, None, store).await
}

/// As [`agree`], but founds the shards on cells if all founders give their `traits`, and ask for fewer
/// copies than there are founders.
///
/// # Errors
///
/// As [`agree`].
pub async fn agree_on_cells(
    listener: &std::net::TcpListener,
    options: BootstrapOptions,
    traits: Option<FounderTraits>,
    store: &mut dyn BootstrapStore,
) -> Result<BootstrapRecord, BootstrapError> {
    let tls = options.tls.clone();
    let agreement = Agreement::new(options, traits, store)?;
    if let Some(record) = agreement.committed() {
        return Ok(record.clone());
    }
    let listener = listener.try_clone().map_err(BootstrapError::Listener)?;
    let port = Port::open(listener, "peers").map_err(BootstrapError::Listener)?;

    let others = agreement.others();
    let exchange = Exchange {
        agreement: Mutex::new(agreement),
        tls,
        advanced: watch::Sender::new(()),
        poke: others.iter().map(|(node, _)| (*node, Notify::new())).collect(),
    };
    let sending =
        try_join_all(others.iter().map(|(node, address)| exchange.send_views(*node, address)));
    tokio::select! {
        sent = sending => { sent?; }
        error = exchange.serve_views(port) => return Err(error),
        () = exchange.log_missing_nodes() => {}
    }
    let agreement = exchange.agreement.lock();
    Ok(agreement.committed().expect("the exchange ends once the record is committed").clone())
}

struct Exchange<'a> {
    agreement: Mutex<Agreement<'a>>,
    tls: Tls,
    /// Signals a change of this node's state to all tasks that send views.
    advanced: watch::Sender<()>,
    /// Signals that a node is up and can be reached now.
    poke: BTreeMap<NodeId, Notify>,
}

impl Exchange<'_> {
    /// Sends views to `node` until neither side needs more.
    async fn send_views(&self, node: NodeId, address: &str) -> Result<(), BootstrapError> {
        let mut advanced = self.advanced.subscribe();
        let mut wait = RETRY_MIN;
        loop {
            advanced.mark_unchanged();
            let request = {
                let agreement = self.agreement.lock();
                if agreement.is_done_with(node) {
                    return Ok(());
                }
                agreement.view().encode()
            };
            let response = timeout(EXCHANGE_TIMEOUT, exchange(&self.tls, address, &request)).await;
            match response.unwrap_or(Err(HandshakeError::TimedOut)) {
                Ok(answer) => self.receive(node, answer)?,
                Err(error) => {
                    if let HandshakeError::Refused(refusal) = &error {
                        self.refused(node, refusal)?;
                    }
                    self.agreement.lock().failed(node, error.to_string());
                }
            }
            tokio::select! {
                () = sleep(wait) => wait = (wait * 2).min(RETRY_MAX),
                _ = advanced.changed() => wait = RETRY_MIN,
                () = self.poke[&node].notified() => wait = RETRY_MIN,
            }
        }
    }

    /// Processes the view that was received from the address of `node`.
    fn receive(&self, node: NodeId, answer: Bytes) -> Result<(), BootstrapError> {
        match View::decode(answer) {
            Ok(view) => {
                let learned = self.agreement.lock().learn(&view, Source::Dialed(node))?;
                if learned == ViewOutcome::Advanced {
                    self.advanced.send_replace(());
                }
                Ok(())
            }
            Err(ViewError::Format { theirs }) => {
                let (mine, who) = (FORMAT_VERSION, node_name(node));
                Err(BootstrapError::OtherFormat { mine, theirs, who })
            }
            Err(ViewError::Malformed(what)) => {
                self.agreement.lock().failed(node, format!("its response is malformed: {what}"));
                Ok(())
            }
        }
    }

    /// Turns a refusal that excludes this node from the bootstrap into an error.
    fn refused(&self, node: NodeId, refusal: &HandshakeRefusal) -> Result<(), BootstrapError> {
        let (who, reason) = (node_name(node), refusal.text.clone());
        match refusal.reason {
            RefusalReason::DuplicateNode => {
                let me = self.agreement.lock().view().from;
                Err(BootstrapError::DuplicateNode { me, who })
            }
            RefusalReason::OtherFormat | RefusalReason::ProtocolVersion => {
                Err(BootstrapError::Refused { who, reason })
            }
            _ => Ok(()),
        }
    }

    /// Serves views to other nodes. Returns only if this node's own store fails.
    async fn serve_views(&self, port: Port) -> BootstrapError {
        let mut callers = FuturesUnordered::new();
        let lobby = Lobby::new(CALLERS_MAX, CALLER_GRACE);
        let arrive = || async {
            let (stream, from) = port.accept().await;
            (stream, lobby.admit(from).await)
        };
        // Kept across iterations of the loop, because the future may hold a connection that waits
        // for a slot in the lobby.
        let mut arriving = Box::pin(arrive());
        loop {
            tokio::select! {
                (stream, (seat, displaced)) = &mut arriving => {
                    arriving.set(arrive());
                    callers.push(timeout(EXCHANGE_TIMEOUT, self.serve(stream, seat, displaced)));
                }
                Some(answered) = callers.next() => match answered {
                    Ok(Err(ExchangeError::Store(error))) => return error,
                    Ok(Err(ExchangeError::Caller(error))) => {
                        tracing::debug!(%error, "an exchange of bootstrap views failed");
                    }
                    Ok(Ok(())) | Err(_) => {}
                },
            }
        }
    }

    /// Serves one connection, unless newer connections displace it from the lobby.
    async fn serve(
        &self,
        stream: TcpStream,
        seat: Seat,
        displaced: Displaced,
    ) -> Result<(), ExchangeError> {
        tokio::select! {
            biased;
            answered = self.answer(stream, seat) => answered,
            _ = displaced => Err(HandshakeError::TimedOut.into()),
        }
    }

    async fn answer(&self, stream: TcpStream, mut seat: Seat) -> Result<(), ExchangeError> {
        stream.set_nodelay(true)?;
        seat.await_first_byte(&stream).await;
        let mut stream = self.tls.accept(stream, Callers::Nodes).await?;
        let bytes_max = view_bytes_max(&self.tls, &stream);
        let greeting = match read_greeting(&mut stream, bytes_max).await {
            Ok(greeting) => greeting,
            Err(error) => {
                if let Some(refusal) = refusal_for(&error) {
                    refuse(&mut stream, &refusal).await?;
                }
                return Err(error.into());
            }
        };
        if self.tls.is_required() && !stream.is_encrypted() {
            return Ok(refuse(&mut stream, &without_tls()).await?);
        }
        if greeting.kind != Kind::BootstrapView {
            // The caller's transport is running, so its node has finished the bootstrap. Contact
            // the other nodes now.
            self.poke.values().for_each(Notify::notify_one);
            let text = "this node still waits for the bootstrap of its cluster".to_owned();
            let refusal = HandshakeRefusal { reason: RefusalReason::NotReady, text };
            return Ok(refuse(&mut stream, &refusal).await?);
        }
        let request = match View::decode(greeting.payload) {
            Ok(request) => request,
            Err(error) => return Ok(refuse(&mut stream, &unreadable(&error)).await?),
        };
        if !stream.is_for(request.from) {
            return Ok(refuse(&mut stream, &wrong_certificate(request.from)).await?);
        }
        let (learned, answer, is_due) = {
            let mut agreement = self.agreement.lock();
            let learned =
                agreement.learn(&request, Source::Called).map_err(ExchangeError::Store)?;
            (learned, agreement.response(greeting.reads), agreement.is_due(request.from))
        };
        if learned == ViewOutcome::Duplicate {
            let refusal = HandshakeRefusal {
                reason: RefusalReason::DuplicateNode,
                text: format!("another {} runs already", node_name(request.from)),
            };
            return Ok(refuse(&mut stream, &refusal).await?);
        }
        // Respond first, then act on the view: this process may exit afterwards.
        let written =
            write_greeting(&mut stream, Kind::BootstrapView, FRAMES_NEWEST, &answer.encode()).await;
        if learned == ViewOutcome::Advanced {
            self.advanced.send_replace(());
        }
        if is_due && let Some(poke) = self.poke.get(&request.from) {
            poke.notify_one();
        }
        Ok(written?)
    }

    /// Logs missing nodes at an interval. Never returns.
    async fn log_missing_nodes(&self) {
        loop {
            sleep(PROGRESS_INTERVAL).await;
            let waiting_for = self.agreement.lock().waiting_for();
            if !waiting_for.is_empty() {
                let waiting_for = waiting_for.join("; ");
                tracing::info!(waiting_for, "cluster bootstrap waits for other nodes");
            }
        }
    }
}

enum ExchangeError {
    /// This node cannot continue.
    Store(BootstrapError),
    /// The exchange with the caller failed, which only the caller has to handle.
    Caller(HandshakeError),
}

impl<E: Into<HandshakeError>> From<E> for ExchangeError {
    fn from(error: E) -> Self {
        ExchangeError::Caller(error.into())
    }
}

fn unreadable(error: &ViewError) -> HandshakeRefusal {
    match error {
        ViewError::Format { theirs } => HandshakeRefusal {
            reason: RefusalReason::OtherFormat,
            text: format!(
                "this node uses format version {FORMAT_VERSION}, the caller {theirs}: run \
                 releases of the same format on all nodes"
            ),
        },
        ViewError::Malformed(what) => HandshakeRefusal {
            reason: RefusalReason::Malformed,
            text: format!("malformed bootstrap view: {what}"),
        },
    }
}

async fn exchange(tls: &Tls, address: &str, request: &[u8]) -> Result<Bytes, HandshakeError> {
    exchange_over(tls.dial(address).await?, request).await
}

/// Sends this node's view, and returns the peer's view.
pub(super) async fn exchange_over(
    mut stream: Stream,
    request: &[u8],
) -> Result<Bytes, HandshakeError> {
    write_greeting(&mut stream, Kind::BootstrapView, FRAMES_NEWEST, request).await?;
    let greeting = read_greeting(&mut stream, VIEW_BYTES_MAX).await?;
    if greeting.kind != Kind::BootstrapView {
        return Err(HandshakeError::Malformed("a response of another kind"));
    }
    Ok(greeting.payload)
}
