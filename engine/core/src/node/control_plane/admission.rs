//! A member's decision about a node that asks to join.
//!
//! A refusal is final only if retrying cannot help. While members restart, or the node to be
//! replaced is still needed for a quorum, the new node is told to retry later.
//!
//! What is absent: the new node's side ([`crate::node::join`]), and the connection.

use super::node_list::NodeChanges;
use crate::error::Error;
use flotilla_router::cluster::bootstrap::BootstrapRecord;
use flotilla_router::cluster::membership::{ChangeContext, ChangeRefused, NodeList};
use flotilla_router::transport::{
    Admission, AdmissionFuture, DecisionFuture, HandshakeRefusal, JoinAnswer, JoinRequest,
    RefusalReason,
};
use flotilla_shard::process::long_wait::LongWait;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Instant;

/// Timeout for deciding about a join request.
const TIMEOUT: LongWait = LongWait::from_secs(8);

impl Admission for NodeChanges {
    fn admit(&self, request: JoinRequest) -> AdmissionFuture {
        let deciding = self.decide(request, false);
        Box::pin(async move { deciding.await.map_err(|refusal| refusal.text) })
    }

    fn decide(&self, request: JoinRequest, takes_place: bool) -> DecisionFuture {
        let changes = self.clone();
        Box::pin(async move {
            changes.check_can_admit().await?;
            let list = changes.add(&request, takes_place).await?;
            let listed =
                list.nodes.iter().find(|(_, node)| node.incarnation == request.incarnation);
            let (node, _) = listed.ok_or_else(|| never("the node was removed again"))?;
            let (node, record) = (*node, BootstrapRecord::clone(&changes.record));
            Ok(JoinAnswer { node, record, list: NodeList::clone(&list) })
        })
    }
}

impl NodeChanges {
    /// Fails unless the cluster's data format can store a node list, and a new node could reach
    /// this node.
    async fn check_can_admit(&self) -> Result<(), HandshakeRefusal> {
        let deadline = Instant::now() + TIMEOUT.get();
        let is_ready = |changes: &NodeChanges| changes.can_change() && changes.has_address();
        self.await_start(deadline, is_ready).await.map_err(later)?;
        if !self.can_change() && self.router.cluster().is_rising() {
            return Err(later("the cluster has just been created, and waits for all its founders"));
        }
        self.check_can_change().map_err(never)?;
        if self.has_address() {
            return Ok(());
        }
        Err(never(format!(
            "node {} listens on all addresses of its machine and knows none that others could use: \
             start it with one (--peer-addr HOST:PORT), or list it under one (--peers {}=HOST:PORT)",
            self.me, self.me
        )))
    }

    /// Adds the node to the list.
    async fn add(
        &self,
        JoinRequest { incarnation, address, .. }: &JoinRequest,
        takes_place: bool,
    ) -> Result<Arc<NodeList>, HandshakeRefusal> {
        let (deadline, known) = (Instant::now() + TIMEOUT.get(), self.known());
        let occupant = known.occupant(*incarnation, address).filter(|_| takes_place);
        if let Some(occupant) = occupant {
            let cannot = |why: String| {
                later(format!("the new node is to take the place of node {occupant}, but {why}"))
            };
            let replaced = known.replace(occupant, &self.facts(&known));
            replaced.map_err(|refused| cannot(refused.to_string()))?;
            let checked = self.check_majorities(occupant, deadline).await;
            checked.map_err(|error| cannot(text_of(error)))?;
        }
        let refusal = Mutex::new(None);
        let admit = |list: &NodeList, facts: &ChangeContext| {
            // Replace the occupant only if it is still the node whose shards were checked above.
            let admitted = match takes_place && list.occupant(*incarnation, address) == occupant {
                true => list.admit_in_place(*incarnation, address, facts),
                false => list.admit(*incarnation, address),
            };
            *refusal.lock() = admitted.as_ref().err().cloned();
            Ok(Some(admitted?.0).filter(|admitted| admitted != list))
        };
        let list = self.change(deadline, admit).await;
        let list = list.map_err(|error| match (error, refusal.into_inner()) {
            (_, Some(refused)) if may_pass(&refused, takes_place) => later(refused),
            (_, Some(refused)) => never(refused),
            (Error::Cluster(_), None) => later("most members of the cluster do not respond"),
            (error, None) => never(error),
        })?;
        if let Some(occupant) = occupant {
            tracing::warn!(node = %occupant, address, "a node is given up: another one has its address and an empty directory");
        }
        Ok(list)
    }
}

/// True if the refusal is temporary, so that a retry of the join request may succeed.
fn may_pass(refused: &ChangeRefused, takes_place: bool) -> bool {
    match refused {
        ChangeRefused::AddressTaken { .. } => takes_place,
        ChangeRefused::Responds { .. }
        | ChangeRefused::MajorityLost { .. }
        | ChangeRefused::ReportsMissing => true,
        _ => false,
    }
}

fn text_of(error: Error) -> String {
    match error {
        Error::Cluster(text) => text,
        other => other.to_string(),
    }
}

fn later(why: impl ToString) -> HandshakeRefusal {
    HandshakeRefusal { reason: RefusalReason::NotReady, text: why.to_string() }
}

fn never(why: impl ToString) -> HandshakeRefusal {
    HandshakeRefusal { reason: RefusalReason::NotAdmitted, text: why.to_string() }
}
