//! Finds out which node answers at an address. Uses the bootstrap's view exchange, which all
//! releases support.

use super::exchange::exchange_over;
use crate::metadata::bootstrap_record::{BootstrapRecord, BootstrapState};
use crate::transport::is_oneself;
use crate::transport::tls::Tls;
use crate::transport::wire::bootstrap_view::View;
use flotilla_shard::NodeId;
use std::io::ErrorKind;
use std::time::{Duration, Instant};
use tokio::time::timeout;

/// Timeout for the response to a probe.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// The node that answers at an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeIncarnation {
    /// The node's id.
    pub node: NodeId,
    /// The incarnation of the node's data directory.
    pub incarnation: u64,
}

/// The result of probing an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AddressProbe {
    /// A member of the cluster.
    Member(NodeIncarnation),
    /// The connection was refused: no program listens at the address.
    Nothing,
    /// Something listens but did not respond in time: a node that is starting, or another program.
    Silence,
    /// The address leads to the probing node itself, to another program, or to no reachable
    /// machine.
    Other,
}

/// Probes which node answers at `address`. The probing node is `me`, which belongs to the cluster
/// of `record` and listens on `own`. Takes at most a second. Needs a tokio runtime with IO and
/// time.
pub async fn probe_address(
    tls: &Tls,
    address: &str,
    me: NodeIncarnation,
    own: &str,
    record: &BootstrapRecord,
) -> AddressProbe {
    let begun = Instant::now();
    let stream = match timeout(ANSWER_TIMEOUT, tls.dial(address)).await {
        Ok(Ok(stream)) => stream,
        Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => {
            return AddressProbe::Nothing;
        }
        Ok(Err(_)) | Err(_) => return AddressProbe::Other,
    };
    let is_own = match (stream.tcp().local_addr(), stream.tcp().peer_addr()) {
        (Ok(local), Ok(target)) => is_oneself(local.ip(), target, own),
        _ => true,
    };
    if is_own {
        return AddressProbe::Other;
    }
    let members = record.nodes.iter().map(|(node, listed)| (*node, listed.address.clone()));
    let view = View {
        cluster_name: record.cluster_name.clone(),
        from: me.node,
        incarnation: me.incarnation,
        members: members.collect(),
        split_keys: Some(record.borders().to_vec()),
        state: BootstrapState::Committed(record.clone()),
        traits: None,
    };
    let left = ANSWER_TIMEOUT.saturating_sub(begun.elapsed());
    let answer = match timeout(left, exchange_over(stream, &view.encode())).await {
        Ok(Ok(answer)) => answer,
        Ok(Err(_)) => return AddressProbe::Other,
        Err(_) => return AddressProbe::Silence,
    };
    match View::decode(answer) {
        Ok(view) if view.state.record().is_some_and(|it| it.cluster_id == record.cluster_id) => {
            AddressProbe::Member(NodeIncarnation { node: view.from, incarnation: view.incarnation })
        }
        _ => AddressProbe::Other,
    }
}
