//! The joining node's side of a join: finds a member that admits it to the cluster.
//!
//! Invariants:
//!
//! * A join is idempotent, and may be retried after any outcome. The member recognizes the data
//!   directory, and returns the same node id.
//! * Each attempt has a timeout.
//!
//! What is absent: the data directory, which stores the answer.

use super::admission::{JoinAnswer, JoinRequest, is_unspecified};
use super::wire::handshake::{HandshakeError, Kind, RefusalReason, read_greeting, write_greeting};
use crate::transport::sockets::dial;
use crate::transport::tls::{Stream, Tls};
use crate::transport::wire::bootstrap_view::VIEW_BYTES_MAX;
use flotilla_shard::NodeId;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpStream, lookup_host};
use tokio::time::{sleep, timeout};

/// Timeout for resolving a name, and for connecting.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout for the answer. Longer than a member waits for the decision of its cluster.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(15);
/// After this time without an answer, the port is checked for another protocol.
const SILENCE: Duration = Duration::from_secs(1);
/// A probe to which an HTTP or Redis server responds with an error immediately. A cluster member
/// instead waits for the rest of the handshake, and ignores the connection when it closes.
const PROBE: &[u8] = b"FLOTPEER\r\n\r\n";
const UNKNOWN_PROTOCOL: &str = "another protocol";

/// Why a node could not join. The texts say what to do.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum JoinError {
    /// The list of addresses is empty.
    #[error("no member to join: give the peer address (host:port) of at least one")]
    NoAddress,
    /// No member answered.
    #[error(
        "no member answered: {}. Check that they run, and that these are their peer addresses",
        attempts.iter().map(|(address, reason)| format!("{address}: {reason}")).collect::<Vec<_>>().join("; ")
    )]
    Unreachable {
        /// All addresses that were tried, each with the reason.
        attempts: Vec<(String, String)>,
    },
    /// Another program listens at the address.
    #[error(
        "{address} speaks {}, so it is not a peer port: give the peer address of a member",
        protocol.unwrap_or(UNKNOWN_PROTOCOL)
    )]
    NotPeerPort {
        /// The address.
        address: String,
        /// The protocol that the program speaks, if recognized: `Redis` or `HTTP`.
        protocol: Option<&'static str>,
    },
    /// The member belongs to a cluster of another name.
    #[error("{address}: {reason}")]
    OtherCluster {
        /// The address of the member.
        address: String,
        /// The member's message, which has both cluster names.
        reason: String,
    },
    /// The member's release does not know how to admit nodes.
    #[error(
        "{address} runs an older release, which cannot admit nodes: upgrade all nodes of the cluster first"
    )]
    OlderRelease {
        /// The address of the member.
        address: String,
    },
    /// The member cannot admit nodes at the moment.
    #[error("{address}: {reason}")]
    NotReady {
        /// The address of the member.
        address: String,
        /// The member's message.
        reason: String,
    },
    /// The member refused the node.
    #[error("{address}: {reason}")]
    Refused {
        /// The address of the member.
        address: String,
        /// The member's message.
        reason: String,
    },
}

impl JoinError {
    /// True if the same call may succeed later.
    pub fn is_retryable(&self) -> bool {
        matches!(self, JoinError::Unreachable { .. } | JoinError::NotReady { .. })
    }

    /// If members give different reasons, the one with the lowest rank is returned.
    fn rank(&self) -> u8 {
        match self {
            JoinError::Refused { .. } => 0,
            JoinError::OtherCluster { .. } => 1,
            JoinError::OlderRelease { .. } => 2,
            JoinError::NotReady { .. } => 3,
            JoinError::Unreachable { .. } => 4,
            JoinError::NotPeerPort { .. } => 5,
            JoinError::NoAddress => 6,
        }
    }

    fn unreachable(address: &str, reason: impl ToString) -> JoinError {
        JoinError::Unreachable { attempts: vec![(address.to_owned(), reason.to_string())] }
    }

    /// The error of a failed exchange with the member at `address`.
    fn of(error: HandshakeError, address: &str) -> JoinError {
        let (address, text) = (address.to_owned(), error.to_string());
        let HandshakeError::Refused(refusal) = error else {
            return match error {
                HandshakeError::Foreign => JoinError::NotPeerPort { address, protocol: None },
                HandshakeError::ProtocolVersion { .. } => {
                    JoinError::Refused { address, reason: text }
                }
                _ => JoinError::unreachable(&address, text),
            };
        };
        let reason = refusal.text;
        match refusal.reason {
            RefusalReason::OtherCluster => JoinError::OtherCluster { address, reason },
            RefusalReason::NotReady => JoinError::NotReady { address, reason },
            // Releases up to 0.2.1 report an unreachable node list as a final refusal, even while
            // their members are only restarting.
            RefusalReason::NotAdmitted if reason.contains("list of nodes cannot be reached") => {
                let reason = "most members of the cluster do not respond".to_owned();
                JoinError::NotReady { address, reason }
            }
            // All releases refuse a handshake message of an unknown kind with this text.
            RefusalReason::Malformed if reason.contains("unknown kind") => {
                JoinError::OlderRelease { address }
            }
            _ => JoinError::Refused { address, reason },
        }
    }
}

/// Asks the members at `addresses`, each `host:port`, to admit this node, until one does. If a name has
/// several addresses, all are tried. Needs a tokio runtime with IO and time.
///
/// # Errors
///
/// [`JoinError`] if no member is known to have admitted the node; a member's response may have been
/// lost. The call may be retried.
pub async fn join(
    tls: &Tls,
    addresses: &[String],
    request: JoinRequest,
) -> Result<JoinAnswer, JoinError> {
    ask_all(tls, addresses, Kind::Join, &request).await
}

/// Like [`join`], but replaces a node that has lost its data: an unresponsive node listed under the
/// same address is declared lost. Members of earlier releases cannot do that, and are asked for a
/// plain admission.
///
/// # Errors
///
/// As [`join`].
pub async fn join_in_place(
    tls: &Tls,
    addresses: &[String],
    request: JoinRequest,
) -> Result<JoinAnswer, JoinError> {
    match ask_all(tls, addresses, Kind::JoinInPlace, &request).await {
        Err(JoinError::OlderRelease { .. }) => join(tls, addresses, request).await,
        answered => answered,
    }
}

async fn ask_all(
    tls: &Tls,
    addresses: &[String],
    kind: Kind,
    request: &JoinRequest,
) -> Result<JoinAnswer, JoinError> {
    let mut errors = Vec::new();
    for address in addresses {
        let targets = match resolve(address).await {
            Ok(targets) => targets,
            Err(error) => {
                errors.push(JoinError::unreachable(address, error));
                continue;
            }
        };
        for target in &targets {
            // A host name with several addresses does not identify the member, so use the resolved
            // address then.
            let dialed = if targets.len() == 1 { address.clone() } else { target.to_string() };
            match ask(tls, *target, &dialed, kind, request).await {
                Ok(answer) => return Ok(answer),
                Err(error) => {
                    tracing::debug!(address = dialed, %error, "cannot join the cluster here");
                    errors.push(error);
                }
            }
        }
    }
    // Members of this release will admit the node on a retry, so do not fall back to a plain join
    // because of older members.
    if kind == Kind::JoinInPlace && errors.iter().any(|it| matches!(it, JoinError::NotReady { .. }))
    {
        errors.retain(|error| !matches!(error, JoinError::OlderRelease { .. }));
    }
    Err(summary(errors))
}

/// Picks the most decisive error. If no member responded, the error lists all attempts.
fn summary(errors: Vec<JoinError>) -> JoinError {
    let Some(first) = errors.iter().min_by_key(|error| error.rank()).cloned() else {
        return JoinError::NoAddress;
    };
    if !matches!(first, JoinError::Unreachable { .. }) {
        return first;
    }
    let attempts = errors.into_iter().flat_map(|error| match error {
        JoinError::Unreachable { attempts } => attempts,
        JoinError::NotPeerPort { address, protocol } => {
            vec![(address, format!("speaks {}", protocol.unwrap_or(UNKNOWN_PROTOCOL)))]
        }
        _ => Vec::new(),
    });
    JoinError::Unreachable { attempts: attempts.collect() }
}

async fn resolve(address: &str) -> io::Result<Vec<SocketAddr>> {
    let found = timeout(CONNECT_TIMEOUT, lookup_host(address)).await;
    let found = found.map_err(|_| io::Error::other("the name was not resolved in time"))??;
    let mut targets: Vec<SocketAddr> = Vec::new();
    for target in found {
        if !targets.contains(&target) {
            targets.push(target);
        }
    }
    if targets.is_empty() {
        return Err(io::Error::other("the name has no address"));
    }
    Ok(targets)
}

/// Sends the join request to the member at `target`. `address` is its name for messages and the
/// node list.
async fn ask(
    tls: &Tls,
    target: SocketAddr,
    address: &str,
    kind: Kind,
    request: &JoinRequest,
) -> Result<JoinAnswer, JoinError> {
    let connected = timeout(CONNECT_TIMEOUT, tls.dial(target)).await;
    let mut stream = connected
        .map_err(|_| JoinError::unreachable(address, "cannot connect in time"))?
        .map_err(|error| JoinError::unreachable(address, error))?;
    if stream.tcp().local_addr().is_ok_and(|local| is_oneself(local.ip(), target, &request.address))
    {
        return Err(JoinError::unreachable(address, "this is the new node itself"));
    }
    let answered = tokio::select! {
        answered = timeout(ANSWER_TIMEOUT, exchange(&mut stream, kind, request)) => {
            answered.unwrap_or(Err(Failure::Handshake(HandshakeError::TimedOut)))
        }
        protocol = recognize(target) => Err(Failure::Protocol(protocol)),
    };
    match answered {
        Ok(answer) => Ok(with_address(answer, address)),
        Err(Failure::Handshake(error)) => Err(JoinError::of(error, address)),
        Err(Failure::Protocol(protocol)) => {
            Err(JoinError::NotPeerPort { address: address.to_owned(), protocol: Some(protocol) })
        }
    }
}

/// True if `target` is the port of this node, whose own address is `own`. `local` is this end of a
/// connection to `target`. Nodes may share one list of addresses, and a new node does not answer itself.
pub(crate) fn is_oneself(local: IpAddr, target: SocketAddr, own: &str) -> bool {
    let Some((host, port)) = own.rsplit_once(':') else { return false };
    let is_other_host = !is_unspecified(host)
        && host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok_and(|ip| ip != target.ip());
    local == target.ip() && port.parse() == Ok(target.port()) && !is_other_host
}

/// Why an exchange failed.
enum Failure {
    Handshake(HandshakeError),
    /// Another protocol was recognized.
    Protocol(&'static str),
}

impl<E: Into<HandshakeError>> From<E> for Failure {
    fn from(error: E) -> Failure {
        Failure::Handshake(error.into())
    }
}

async fn exchange(
    stream: &mut Stream,
    kind: Kind,
    request: &JoinRequest,
) -> Result<(NodeId, JoinAnswer), Failure> {
    write_greeting(stream, kind, request.reads, &request.encode()).await?;
    if !stream.is_encrypted()
        && let Some(protocol) = protocol(stream.tcp()).await?
    {
        return Err(Failure::Protocol(protocol));
    }
    let greeting = read_greeting(stream, VIEW_BYTES_MAX).await?;
    if greeting.kind != Kind::Admitted {
        return Err(HandshakeError::Malformed("neither an admission nor a refusal").into());
    }
    let (member, answer) = JoinAnswer::decode(greeting.payload).map_err(HandshakeError::from)?;
    let listed = answer.list.nodes.get(&answer.node);
    if listed.is_none_or(|listed| listed.incarnation != request.incarnation) {
        return Err(HandshakeError::Malformed("the answer does not list this node").into());
    }
    Ok((member, answer))
}

/// Fills in the dialed address of the responding member if the node list has none for it. A node
/// that ran alone never needed an address.
fn with_address((member, mut answer): (NodeId, JoinAnswer), dialed: &str) -> JoinAnswer {
    if let Some(listed) = answer.list.nodes.get_mut(&member)
        && listed.address.rsplit_once(':').is_none_or(|(host, _)| is_unspecified(host))
    {
        listed.address = dialed.to_owned();
    }
    answer
}

/// The other side's protocol, if its first bytes are HTTP or Redis. The bytes are peeked, not
/// consumed.
async fn protocol(stream: &TcpStream) -> io::Result<Option<&'static str>> {
    let mut start = [0; 5];
    let count = stream.peek(&mut start).await?;
    Ok(match &start[..count] {
        [] => return Err(io::Error::other("it closed the connection without an answer")),
        [b'-' | b'+', ..] => Some("Redis"),
        start if b"HTTP/".starts_with(start) => Some("HTTP"),
        _ => None,
    })
}

/// Probes `target` and returns its protocol, if that is a known line-based protocol. Otherwise
/// never returns.
async fn recognize(target: SocketAddr) -> &'static str {
    sleep(SILENCE).await;
    let probe = async {
        let mut stream = dial(target).await?;
        stream.write_all(PROBE).await?;
        protocol(&stream).await
    };
    match timeout(SILENCE, probe).await {
        Ok(Ok(Some(protocol))) => protocol,
        _ => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_recognizes_its_own_port() {
        let target = |text: &str| text.parse::<SocketAddr>().expect("an address");
        let ip = |text: &str| text.parse::<IpAddr>().expect("an address");
        let here = target("10.0.0.5:7100");
        for own in ["0.0.0.0:7100", ":7100", "10.0.0.5:7100", "db-5:7100"] {
            assert!(is_oneself(ip("10.0.0.5"), here, own), "{own}");
        }
        // Another port or machine, or another address of this machine.
        assert!(!is_oneself(ip("10.0.0.5"), here, "0.0.0.0:7101"));
        assert!(!is_oneself(ip("10.0.0.9"), here, "0.0.0.0:7100"));
        assert!(!is_oneself(ip("10.0.0.5"), here, "10.0.0.6:7100"));
    }

    #[test]
    fn the_most_decisive_error_is_returned() {
        let (a, b, c) = ("a:1".to_owned(), "b:1".to_owned(), "c:1".to_owned());
        let away = JoinError::unreachable(&a, "connection refused");
        let redis = JoinError::NotPeerPort { address: b, protocol: Some("Redis") };
        let refused = JoinError::Refused { address: c, reason: "removed".to_owned() };
        assert_eq!(summary(vec![]), JoinError::NoAddress);
        assert_eq!(summary(vec![redis.clone()]), redis);
        assert_eq!(summary(vec![away.clone(), refused.clone(), redis.clone()]), refused);
        let both = summary(vec![redis, away]);
        let text = both.to_string();
        assert!(both.is_retryable() && !refused.is_retryable());
        assert!(
            text.contains("b:1: speaks Redis") && text.contains("a:1: connection refused"),
            "{text}"
        );
    }
}
