//! What a new node and a member of its cluster say to each other when it joins, and their bytes.
//!
//! A new node asks any member by [`join`](super::join()). The member's [`Admission`] adds it to the node list
//! and returns what a member must know. The format is specified in `docs/internals/formats/peer-protocol.md`.
//!
//! What is absent: the change of the node list, which is a write to group 0.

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
    /// The name of the cluster that it is to join.
    pub cluster_name: String,
    /// The identity of its data directory, by which a repeated request is recognized.
    pub incarnation: u64,
    /// Its peer address, `host:port`, for the other nodes. If the host is missing or unspecified (`0.0.0.0`,
    /// `::`), the member inserts the one from which the connection came.
    pub address: String,
    /// The highest format that its release reads.
    pub reads: Format,
}

/// The admission of a node.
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
    /// The future is dropped if it takes too long, and several may run at a time. The node then repeats its
    /// request, perhaps to another member.
    ///
    /// # Errors
    ///
    /// Why the node cannot join, and what to do, for its operator.
    fn admit(&self, request: JoinRequest) -> AdmissionFuture;

    /// As [`Admission::admit`], which it calls by default. If the node `takes_place` of the one that is listed under its
    /// address, that one is given up.
    ///
    /// # Errors
    ///
    /// The refusal. After [`RefusalReason::NotReady`] the node asks again, after any other it gives up.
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
    /// The payload. The envelope has the format.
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
    /// The payload of an answer by `member`.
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

/// True if `host`, as in `host:port`, names no machine.
pub(super) fn is_unspecified(host: &str) -> bool {
    let bare = host.trim_start_matches('[').trim_end_matches(']');
    bare.is_empty() || bare.parse::<std::net::IpAddr>().is_ok_and(|ip| ip.is_unspecified())
}

fn text(input: &mut Reader) -> Result<String, DecodeError> {
    String::from_utf8(input.bytes()?.to_vec()).map_err(|_| DecodeError("a name is not UTF-8"))
}
