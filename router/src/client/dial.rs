//! Opens one connection of a client, and explains why that fails.

use crate::transport::tls::{Stream, Tls, explain};
use crate::transport::{
    CLIENT_HELLO, ClientWelcome, HandshakeError, Kind, RefusalReason, read_greeting,
    write_greeting, wrong_certificate,
};
use flotilla_shard::{FRAMES_NEWEST, Format};
use std::io::{self, ErrorKind};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// Longest time for connecting and the handshake together, as between nodes.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(3);

/// How long to retry if a node closes the connection without a reply, as it does while many other
/// handshakes are in progress. If that lasts longer, the cause is something else.
const CLOSED_MAX: Duration = Duration::from_millis(500);

const PAUSE: Duration = Duration::from_millis(50);

/// A connection whose node has welcomed the client.
pub(super) struct Opened {
    pub(super) stream: Stream,
    pub(super) welcome: ClientWelcome,
    /// The highest format that the node reads.
    pub(super) reads: Format,
}

/// Connects to `address`. Retries for up to `patience` while the node is not ready.
pub(super) async fn dial(
    tls: &Tls,
    address: &str,
    patience: Duration,
) -> Result<Opened, ConnectError> {
    let begun = Instant::now();
    loop {
        let error = match timeout(HANDSHAKE_TIMEOUT, greet(tls, address)).await {
            Ok(Ok(opened)) => return Ok(opened),
            Ok(Err(error)) => error,
            Err(_) => HandshakeError::TimedOut,
        };
        let repeated_for = match &error {
            HandshakeError::Refused(it) if it.reason == RefusalReason::NotReady => patience,
            HandshakeError::Io(error) if is_closed(error) => patience.min(CLOSED_MAX),
            _ => Duration::ZERO,
        };
        if begun.elapsed() >= repeated_for {
            let (cause, what) = judge(error, tls.is_on());
            return Err(ConnectError { cause, problem: format!("{address}: {what}") });
        }
        sleep(PAUSE).await;
    }
}

async fn greet(tls: &Tls, address: &str) -> Result<Opened, HandshakeError> {
    let mut stream = tls.dial(address).await?;
    write_greeting(&mut stream, Kind::ClientHello, FRAMES_NEWEST, CLIENT_HELLO).await?;
    let greeting = read_greeting(&mut stream, 0).await?;
    if greeting.kind != Kind::ClientWelcome {
        return Err(HandshakeError::Foreign);
    }
    let welcome = ClientWelcome::decode(greeting.payload)?;
    if !stream.is_for(welcome.node) {
        return Err(HandshakeError::Refused(wrong_certificate(welcome.node)));
    }
    Ok(Opened { stream, welcome, reads: greeting.reads })
}

fn is_closed(error: &io::Error) -> bool {
    use ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
    matches!(error.kind(), UnexpectedEof | ConnectionReset | BrokenPipe)
}

/// Classifies a handshake error, and returns a message that says what to do.
fn judge(error: HandshakeError, has_tls: bool) -> (ConnectFailure, String) {
    use ConnectFailure as Cause;
    const FOREIGN: &str = "this is not the peer port of a Flotilla node: name its peer_addr, not the port \
                           for Redis clients or for operators";
    const OLDER: &str = "the node's release serves no clients without data: upgrade the cluster";
    const NO_TLS: &str = "it closed the connection during the TLS handshake: if the node has no \
                          certificates, leave out certs";
    match error {
        HandshakeError::Io(error) if has_tls && error.kind() == ErrorKind::InvalidData => {
            // Errors of the TLS handshake are explained already, but the node's rejection of the
            // client's certificate only arrives with the first read.
            (Cause::Tls, explain(error).to_string())
        }
        HandshakeError::Io(error) if has_tls && is_closed(&error) => (Cause::Tls, NO_TLS.into()),
        HandshakeError::Io(error) if is_closed(&error) => {
            let text = "it closed the connection without an answer: is it a Flotilla peer port?";
            (Cause::Unreachable, text.to_owned())
        }
        HandshakeError::Io(_) | HandshakeError::TimedOut => (Cause::Unreachable, error.to_string()),
        HandshakeError::Foreign | HandshakeError::Malformed(_) => {
            (Cause::NotAPeerPort, FOREIGN.to_owned())
        }
        HandshakeError::ProtocolVersion { .. } => (Cause::OlderRelease, error.to_string()),
        HandshakeError::Refused(refusal) => match refusal.reason {
            // Earlier releases do not know the `ClientHello` kind.
            RefusalReason::Malformed => (Cause::OlderRelease, OLDER.to_owned()),
            RefusalReason::ProtocolVersion | RefusalReason::OtherFormat => {
                (Cause::OlderRelease, refusal.text)
            }
            RefusalReason::NeedsCertificate => (Cause::Tls, refusal.text),
            RefusalReason::NotReady => (Cause::Unreachable, refusal.text),
            _ => (Cause::Refused, refusal.text),
        },
        other => (Cause::Refused, other.to_string()),
    }
}

/// The reason why a client cannot connect to a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ConnectFailure {
    /// No node has answered, or none was ready in time. A later attempt may succeed.
    Unreachable,
    /// Another program answers, or a node's port for Redis clients or for operators.
    NotAPeerPort,
    /// The node's release does not serve clients without data, or its cluster has not completed the
    /// upgrade.
    OlderRelease,
    /// The node requires a certificate or has none itself, or one side rejects the other's
    /// certificate.
    Tls,
    /// The node belongs to a different cluster than expected, or than the node at another given
    /// address.
    OtherCluster,
    /// The node has reached its limit of clients, or accepts no clients at all.
    Refused,
}

/// A failed attempt to connect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{problem}")]
pub struct ConnectError {
    /// The kind of failure, for programs to match on.
    pub cause: ConnectFailure,
    /// A message for people: the address, what went wrong, and what to do.
    pub problem: String,
}
