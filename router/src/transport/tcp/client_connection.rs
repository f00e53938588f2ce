//! The node's side of a connection with a client without data: admits it, passes its requests on, and keeps it informed.
//!
//! Invariant: of all that a client sends, only requests for which [`is_for_clients`] holds reach the router. Any other kind
//! of message closes the connection.

use super::client_table::ClientEntry;
use super::core::{TaskScope, TransportCore};
use super::process_pause::has_heard_all;
use crate::transport::client_service::{Layout, is_for_clients};
use crate::transport::duplex::{CloseReason, Queue, Side, exchange, withhold};
use crate::transport::metrics::GaugeGuard;
use crate::transport::tls::Stream;
use crate::transport::wire::client::ClientWelcome;
use crate::transport::wire::handshake::{
    HandshakeError, HandshakeRefusal, Kind, RefusalReason, write_greeting,
};
use crate::transport::wire::message::{PeerMessage, node_name};
use crate::transport::{SendReport, settings};
use flotilla_shard::{Format, Refusal};
use std::sync::Arc;
use std::time::Duration;

/// How often a client's connection checks the layout for changes. In between, refusals redirect the
/// client's requests to a new leader.
const LAYOUT_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How long after its start a node waits for all peers before it admits clients. Peers that have
/// not responded by then count as unreachable.
const PEERS_AWAITED: Duration = Duration::from_secs(1);

/// Welcomes a client whose release reads formats up to `reads`, or returns its refusal.
pub(super) async fn welcome(
    shared: &TransportCore,
    stream: &mut Stream,
    reads: Format,
) -> Result<ClientEntry, HandshakeError> {
    let entered = admit(shared, stream, reads).map_err(HandshakeError::Refused)?;
    let options = &shared.options;
    let welcome = ClientWelcome {
        node: shared.me.node,
        cluster_id: options.cluster_id,
        cluster_name: options.bootstrap.iter().map(|it| it.cluster_name.as_str()).collect(),
        settings: settings::encode(&options.settings),
    };
    write_greeting(stream, Kind::ClientWelcome, shared.formats().newest, &welcome.encode()).await?;
    Ok(entered)
}

fn admit(
    shared: &TransportCore,
    stream: &Stream,
    reads: Format,
) -> Result<ClientEntry, HandshakeRefusal> {
    let me = node_name(shared.me.node);
    let refusal = |reason, text| HandshakeRefusal { reason, text };
    if shared.options.tls.is_required() && !stream.is_encrypted() {
        let text = format!("{me} takes only encrypted connections: give the client certs");
        return Err(refusal(RefusalReason::NeedsCertificate, text));
    }
    // Like a joining node, a client needs a certificate that is not bound to a node id.
    if let Some(node) = stream.certified() {
        let name = node_name(node);
        let text = format!("the client's certificate is for {name} only: create one without --id");
        return Err(refusal(RefusalReason::NeedsCertificate, text));
    }
    let Some(clients) = &shared.clients else {
        return Err(refusal(RefusalReason::NotAdmitted, format!("{me} serves no clients")));
    };
    // Wait for the peers first: the cluster may have been recovered without this node.
    if shared.started.elapsed() < PEERS_AWAITED && !has_heard_all(&shared.peers.load()) {
        return Err(refusal(RefusalReason::NotReady, format!("{me} is starting: try again")));
    }
    clients.service.admit(stream.is_encrypted())?;
    clients.enter(reads).ok_or_else(|| {
        let text = format!("{me} has {} clients already: share one among tasks", clients.capacity);
        refusal(RefusalReason::NotAdmitted, text)
    })
}

/// Serves a client that was welcomed, on its runtime.
pub(super) fn start(
    shared: Arc<TransportCore>,
    client: ClientEntry,
    stream: Stream,
    scope: TaskScope,
) {
    let Ok(stream) = stream.detach() else { return };
    client.runtime().spawn(scope.run(async move {
        let Ok(mut stream) = stream.attach() else { return };
        let _counted = GaugeGuard::new(&shared.metrics.clients);
        let (is_certified, side) = (stream.is_encrypted(), Side::Node(&client.clients.long_frames));
        let receive = |messages| receive(&shared, &client, messages);
        let ended = tokio::select! {
            ended = exchange(&mut stream, &client.queue, side, receive) => ended,
            ended = inform(&client, is_certified) => ended,
        };
        if let CloseReason::Malformed(_) | CloseReason::Misplaced = ended {
            shared.metrics.malformed_frames.inc();
        }
        tracing::debug!(%ended, "the connection of a client ended");
    }));
}

/// Queues replies for a client.
pub(super) fn reply(
    shared: &TransportCore,
    queue: &Queue,
    mut replies: Vec<PeerMessage>,
) -> SendReport {
    // This node may have been declared lost during a process pause. Nodes check that for their own
    // callers, but a client cannot, so withhold the replies.
    if shared.pause_detector.may_be_given_up(&shared.peers) {
        let lost = Refusal::Timeout { maybe_committed: false };
        replies.iter_mut().for_each(|reply| withhold(reply, lost.clone()));
    }
    queue.push(replies)
}

fn receive(
    shared: &TransportCore,
    client: &ClientEntry,
    messages: Vec<PeerMessage>,
) -> Result<(), CloseReason> {
    let mut requests = Vec::with_capacity(messages.len());
    for message in messages {
        let PeerMessage::Request { id, body } = &message else {
            return Err(CloseReason::Misplaced);
        };
        if is_for_clients(body) {
            requests.push(message);
        } else {
            let refusal = Refusal::Storage("only nodes may send this request".to_owned());
            client.queue.push(vec![PeerMessage::Reply { id: *id, result: Err(refusal) }]);
        }
    }
    shared.inbound.receive(client.id, requests);
    Ok(())
}

/// Sends the layout and its changes, for as long as the client would be admitted.
async fn inform(client: &ClientEntry, is_certified: bool) -> CloseReason {
    let (service, mut sent) = (&client.clients.service, Layout::default());
    loop {
        if let Err(refusal) = service.admit(is_certified) {
            return CloseReason::Unwanted(refusal.text);
        }
        if client.queue.has_room() {
            let layout = service.layout();
            let news = layout.news(&sent);
            if !news.is_empty() {
                client.queue.push(news);
            }
            sent = layout;
        }
        tokio::time::sleep(LAYOUT_POLL_INTERVAL).await;
    }
}
