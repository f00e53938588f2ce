//! The handshake of a client without data: it asks for admission, and the node describes its cluster.
//!
//! The client checks whether that is the cluster it wants, so its request needs no fields.

use bytes::Bytes;
use flotilla_shard::codec::lossy_text;
use flotilla_shard::{DecodeError, NodeId, Reader, codec};

/// The payload of a client's handshake request. Redis and HTTP servers respond at the end of a
/// line, so a wrong port is detected immediately instead of by a timeout.
pub(crate) const CLIENT_HELLO: &[u8] = b"\r\n\r\n";

/// A node's answer to a client that it admits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ClientWelcome {
    pub(crate) node: NodeId,
    pub(crate) cluster_id: u128,
    pub(crate) cluster_name: String,
    /// The node's cluster-wide settings, in the same encoding as for other nodes.
    pub(crate) settings: Bytes,
}

codec! { struct ClientWelcome { node, cluster_id, cluster_name via lossy_text, settings } }

impl ClientWelcome {
    pub(crate) fn encode(&self) -> Bytes {
        codec::to_bytes(self)
    }

    /// Ignores trailing bytes, which a later release may add: applications are upgraded after their
    /// clusters.
    pub(crate) fn decode(payload: Bytes) -> Result<ClientWelcome, DecodeError> {
        Reader::new(payload).take()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_welcome_arrives_whole_or_not_at_all() {
        let welcome = ClientWelcome {
            node: NodeId(3),
            cluster_id: u128::MAX - 7,
            cluster_name: "shop".to_owned(),
            settings: Bytes::from_static(&[0; 4]),
        };
        let bytes = welcome.encode();
        assert_eq!(ClientWelcome::decode(bytes.clone()), Ok(welcome));
        for end in 0..bytes.len() {
            assert!(ClientWelcome::decode(bytes.slice(..end)).is_err(), "{end}");
        }
    }
}
