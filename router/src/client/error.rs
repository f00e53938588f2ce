//! Why a client is not connected.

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
