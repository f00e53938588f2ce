//! Shards with replicas on nodes whose files were deleted or replaced. Such a replica still has all its data, but only
//! until its node stops.
//!
//! Invariants:
//!
//! * A leader proposes no change of keys, and no lock, if it has lost its files, or if the voters with files are no quorum.
//! * A follower without files takes entries only from a leader that is known to propose no such changes. So it is in
//!   no quorum of a client's write, yet a shard that needs it still commits what elections, reads and backups need.

use super::Replica;
use crate::descriptor::NodeId;
use crate::file_losses::FileLosses;
use crate::request::Refusal;
use flotilla_mutation::all::{Mutation, planted};
use flotilla_raft::{Message, ReplicaId};

impl Replica {
    fn reported_losses(&self) -> Option<&FileLosses> {
        self.file_losses.as_deref().filter(|losses| losses.is_any())
    }

    fn is_on(&self, replica: ReplicaId, nodes: &[NodeId]) -> bool {
        self.node_of(replica).is_some_and(|node| nodes.contains(&node))
    }

    fn has_quorum_without(&self, nodes: &[NodeId]) -> bool {
        let configuration = self.raft.configuration();
        [configuration.voters(), configuration.outgoing()].into_iter().all(|voters| {
            let others = voters.iter().filter(|voter| !self.is_on(**voter, nodes));
            voters.is_empty() || others.count() > voters.len() / 2
        })
    }

    /// True if this replica's own node has lost files.
    pub(super) fn has_lost_files(&self) -> bool {
        self.reported_losses().is_some_and(|losses| self.is_on(self.id, &losses.nodes()))
    }

    /// The refusal of a leader that cannot make a change of keys durable.
    pub(super) fn refusal_for_lost_files(&self) -> Option<Refusal> {
        let lost = self.reported_losses().filter(|_| self.leads())?.nodes();
        if self.has_quorum_without(&lost) || planted(Mutation::ProposeWithoutFiles) {
            // The leadership is on its way to another replica, where the retry succeeds.
            let retry_after = self.options.retry_after;
            return self.is_on(self.id, &lost).then_some(Refusal::Busy { retry_after });
        }
        let nodes: Vec<String> = lost.iter().map(|node| node.0.to_string()).collect();
        Some(Refusal::Storage(format!(
            "files of node {} were deleted or replaced, so no write would survive a restart: make a backup before \
             stopping any node",
            nodes.join(", ")
        )))
    }

    /// True if `message` must be dropped, because a client could be told that its entries are durable here.
    pub(super) fn lacks_files_for(&self, leader: ReplicaId, message: &Message) -> bool {
        let Some(losses) = self.reported_losses() else { return false };
        let known = self.node_of(leader).map(|node| losses.known_to(node)).unwrap_or_default();
        matches!(message, Message::Append { entries, .. } if !entries.is_empty())
            && self.has_lost_files()
            && !self.is_on(leader, &known)
            && self.has_quorum_without(&known)
            && !planted(Mutation::AcknowledgeWithoutFiles)
    }
}
