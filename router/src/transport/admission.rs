//! The messages between a joining node and a member of the cluster, and their encoding.
//!
//! A new node asks any member by [`join`](super::join()). The member's [`Admission`] adds it to the node list
//! and returns what a member must know. The format is specified in `docs/internals/formats/peer-protocol.md`.
//!
//! What is absent: the change of the node list, which is a write to the meta group.

use super::wire::handshake::{HandshakeRefusal, RefusalReason};
use crate::metadata::bootstrap_record::BootstrapRecord;
use crate::metadata::node_list::NodeList;
use bytes::{Bytes, BytesMut};
use flotilla_shard::{DecodeError, Format, NodeId, Reader, Writer};
use std::fmt;
use std::future::Future;
use std::pin::Pin;

/// A new node asks to be admitted to a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinRequest {
    /// The name of the cluster that the node wants to join.
    pub cluster_name: String,
    /// The incarnation of the node's data directory, by which a retried request is recognized.
    pub incarnation: u64,
    /// The node's peer address, `host:port`, for the other nodes. If the host is missing or
    /// unspecified (`0.0.0.0`, `::`), the member substitutes the connection's source address.
    pub address: String,
    /// The highest format that the node's release reads.
    pub reads: Format,
}

/// The response to a node that was admitted to the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinAnswer {
    /// The id of the new node.
    pub node: NodeId,
    /// The record of the cluster's bootstrap.
    pub record: BootstrapRecord,
    /// All nodes, the new one included.
    pub list: NodeList,
}

/// Admits new nodes on behalf of the cluster.
pub trait Admission: Send + Sync {
    /// Adds the node to the node list, unless it is there already, and returns its id.
    ///
    /// The future is dropped if it takes too long, and the node then retries, perhaps with another
    /// member. Several calls may run concurrently.
    ///
    /// # Errors
    ///
    /// A message for the operator: why the node cannot join, and what to do.
    fn admit(&self, request: JoinRequest) -> AdmissionFuture;

    /// Like [`Admission::admit`], which it calls by default. With `takes_place`, the new node
    /// replaces the node that is listed under its address, which is declared lost.
    ///
    /// # Errors
    ///
    /// The refusal. The node retries after [`RefusalReason::NotReady`], and gives up after any
    /// other reason.
    fn decide(&self, request: JoinRequest, takes_place: bool) -> DecisionFuture {
        let _ = takes_place;
        let admitting = self.admit(request);
        let refusal = |text| HandshakeRefusal { reason: RefusalReason::NotAdmitted, text };
        Box::pin(async move { admitting.await.map_err(refusal) })
    }
}

/// The future of [`Admission::decide`].
pub type DecisionFuture =
    Pin<Box<dyn Future<Output = Result<JoinAnswer, HandshakeRefusal>> + Send>>;

/// The future of [`Admission::admit`].
pub type AdmissionFuture = Pin<Box<dyn Future<Output = Result<JoinAnswer, String>> + Send>>;

impl fmt::Debug for dyn Admission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Admission")
    }
}

impl JoinRequest {
    /// Encodes the payload of the request. The `reads` field travels in the envelope instead.
    pub(super) fn encode(&self) -> Bytes {
        let mut buffer = BytesMut::new();
        let mut out = Writer::new(&mut buffer);
        out.bytes(self.cluster_name.as_bytes());
        out.u64(self.incarnation);
        out.bytes(self.address.as_bytes());
        buffer.freeze()
    }

    pub(super) fn decode(payload: Bytes, reads: Format) -> Result<JoinRequest, DecodeError> {
        let mut input = Reader::new(payload);
        let cluster_name = text(&mut input)?;
        let incarnation = input.u64()?;
        let address = text(&mut input)?;
        input.finish()?;
        Ok(JoinRequest { cluster_name, incarnation, address, reads })
    }
}

impl JoinAnswer {
    /// Encodes the payload of the response that `member` sends.
    pub(super) fn encode(&self, member: NodeId) -> Bytes {
        let mut buffer = BytesMut::new();
        let mut out = Writer::new(&mut buffer);
        out.u64(member.0);
        out.u64(self.node.0);
        out.bytes(&self.record.encode());
        self.list.encode(&mut out);
        buffer.freeze()
    }

    /// Returns the member that answered, and its answer.
    pub(super) fn decode(payload: Bytes) -> Result<(NodeId, JoinAnswer), DecodeError> {
        let mut input = Reader::new(payload);
        let (member, node) = (NodeId(input.u64()?), NodeId(input.u64()?));
        let record = BootstrapRecord::decode(input.bytes()?)?;
        let list = NodeList::decode(&mut input)?;
        input.finish()?;
        Ok((member, JoinAnswer { node, record, list }))
    }
}

/// True if `host`, the first part of `host:port`, is empty or an unspecified address such as
/// `0.0.0.0`.
pub(super) fn is_unspecified(host: &str) -> bool {
    let bare = host.trim_start_matches('[').trim_end_matches(']');
    bare.is_empty() || bare.parse::<std::net::IpAddr>().is_ok_and(|ip| ip.is_unspecified())
}

fn text(input: &mut Reader) -> Result<String, DecodeError> {
    String::from_utf8(input.bytes()?.to_vec()).map_err(|_| DecodeError("a name is not UTF-8"))
}
