//! The member's side when a new node joins: checks the request, and waits for the cluster's decision.
//!
//! Invariant: at most [`JOINING_MAX`] requests wait at a time, each for a bounded time. They do not count
//! as handshakes, so that members can connect meanwhile.

use super::core::TransportCore;
use crate::transport::Admission;
use crate::transport::admission::{JoinAnswer, JoinRequest, is_unspecified};
use crate::transport::tls::Stream;
use crate::transport::wire::handshake::{
    HandshakeRefusal, Kind, RefusalReason, judge_format, refuse, write_greeting,
};
use crate::transport::wire::message::node_name;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::timeout;

/// Maximum number of requests that wait for a decision.
pub(super) const JOINING_MAX: usize = 64;

/// A join request that waits for the cluster's decision.
pub(super) struct PendingJoin {
    request: JoinRequest,
    takes_place: bool,
    admission: Arc<dyn Admission>,
    _permit: OwnedSemaphorePermit,
}

/// Checks the parts of a join request that this member can decide alone.
pub(super) fn check(
    shared: &TransportCore,
    request: JoinRequest,
    takes_place: bool,
) -> Result<PendingJoin, HandshakeRefusal> {
    let refuse = |reason, text| Err(HandshakeRefusal { reason, text });
    let me = node_name(shared.me.node);
    if let Some(record) = &shared.options.bootstrap
        && record.cluster_name != request.cluster_name
    {
        let (mine, wanted) = (&record.cluster_name, &request.cluster_name);
        let text = format!(
            "{me} belongs to the cluster {mine:?}, and the new node is to join {wanted:?}: correct its \
             cluster name, or the address"
        );
        return refuse(RefusalReason::OtherCluster, text);
    }
    judge_format(request.reads, "the new node", shared.formats())?;
    let Some(admission) = shared.options.admission.clone() else {
        let text = format!("{me} cannot admit nodes: give the address of another member");
        return refuse(RefusalReason::NotAdmitted, text);
    };
    match shared.joining.clone().try_acquire_owned() {
        Ok(_permit) => Ok(PendingJoin { request, takes_place, admission, _permit }),
        Err(_) => refuse(
            RefusalReason::NotReady,
            format!("{JOINING_MAX} nodes are joining through {me} at the moment: try again"),
        ),
    }
}

/// Waits for the decision on a request that came from the address `from`, and sends the answer.
pub(super) async fn answer(
    shared: &TransportCore,
    mut stream: Stream,
    from: SocketAddr,
    mut joining: PendingJoin,
) {
    let address = complete(&joining.request.address, from);
    joining.request.address.clone_from(&address);
    let decided = decide(shared, &joining).await;
    let sending = async {
        match &decided {
            Ok(admitted) => {
                tracing::info!(node = %admitted.node, address, "admitted a node to the cluster");
                let (newest, payload) = (shared.formats().newest, admitted.encode(shared.me.node));
                write_greeting(&mut stream, Kind::Admitted, newest, &payload).await
            }
            Err(refusal) => {
                tracing::info!(%from, address, %refusal, "did not admit a node to the cluster");
                shared.metrics.rejected_handshakes.inc();
                refuse(&mut stream, refusal).await
            }
        }
    };
    // If the response is lost, the node retries its request.
    if let Ok(Err(error)) = timeout(shared.timing().handshake_timeout, sending).await {
        tracing::debug!(%from, %error, "the answer to a joining node was lost");
    }
}

async fn decide(
    shared: &TransportCore,
    joining: &PendingJoin,
) -> Result<JoinAnswer, HandshakeRefusal> {
    let limit = shared.timing().admission_timeout;
    let deciding = joining.admission.decide(joining.request.clone(), joining.takes_place);
    timeout(limit, deciding).await.unwrap_or_else(|_| {
        let text = format!(
            "the cluster has not decided within {limit:?}: check that most of its nodes run, then try again"
        );
        Err(HandshakeRefusal { reason: RefusalReason::NotReady, text })
    })
}

/// Inserts the host from which the caller connected if its `address` has none.
fn complete(address: &str, from: SocketAddr) -> String {
    if let Some((host, port)) = address.rsplit_once(':')
        && is_unspecified(host)
        && let Ok(port) = port.parse()
    {
        return SocketAddr::new(from.ip().to_canonical(), port).to_string();
    }
    address.to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_host_is_that_of_the_connection() {
        let four: SocketAddr = "10.0.0.5:40000".parse().expect("an address");
        let mapped: SocketAddr = "[::ffff:10.0.0.5]:40000".parse().expect("an address");
        let six: SocketAddr = "[fd00::5]:40000".parse().expect("an address");
        for address in ["0.0.0.0:7100", "[::]:7100", ":::7100", ":7100"] {
            assert_eq!(complete(address, four), "10.0.0.5:7100");
            assert_eq!(complete(address, mapped), "10.0.0.5:7100");
            assert_eq!(complete(address, six), "[fd00::5]:7100");
        }
        for address in ["db-4:7100", "10.0.0.9:7100", "[fd00::9]:7100", "", "7100", ":port"] {
            assert_eq!(complete(address, four), address);
        }
    }
}
