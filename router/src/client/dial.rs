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

/// A node closes connections without an answer while many others are in their handshake. If it does so for longer than
/// this, that is not the reason.
const CLOSED_MAX: Duration = Duration::from_millis(500);

const PAUSE: Duration = Duration::from_millis(50);

/// A connection whose node has welcomed the client.
pub(super) struct Opened {
    pub(super) stream: Stream,
    pub(super) welcome: ClientWelcome,
    /// The highest format that the node reads.
    pub(super) reads: Format,
}

/// Connects to `address`. A node that is not ready is asked again for the time of `patience`.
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

/// The cause of `error`, and what to do.
fn judge(error: HandshakeError, has_tls: bool) -> (ConnectFailure, String) {
    use ConnectFailure as Cause;
    const FOREIGN: &str = "this is not the peer port of a Flotilla node: name its peer_addr, not the port \
                           for Redis clients or for operators";
    const OLDER: &str = "the node's release serves no clients without data: upgrade the cluster";
    const NO_TLS: &str = "it closed the connection during the TLS handshake: if the node has no \
                          certificates, leave out certs";
    match error {
        HandshakeError::Io(error) if has_tls && error.kind() == ErrorKind::InvalidData => {
            // The TLS handshake explains its errors, but the node's refusal of a certificate comes with the first read.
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
            // Earlier releases do not know the kind of the request.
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

/// What prevents a client from connecting to a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ConnectFailure {
    /// No node has answered, or none was ready in time. A later attempt may succeed.
    Unreachable,
    /// Another program answers, or a node's port for Redis clients or for operators.
    NotAPeerPort,
    /// The node is of a release that serves no such clients, or its cluster has not completed the upgrade.
    OlderRelease,
    /// The node requires a certificate, has none, or one side does not accept that of the other.
    Tls,
    /// The node belongs to another cluster than the expected one, or than another node that was named.
    OtherCluster,
    /// The node serves no further clients, or none at all.
    Refused,
}

/// A failed attempt to connect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{problem}")]
pub struct ConnectError {
    /// For programs.
    pub cause: ConnectFailure,
    /// For people: the address, what has happened there, and what to do.
    pub problem: String,
}
