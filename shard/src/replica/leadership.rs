//! Changes of the leadership, and transferring it.
//!
//! Invariants:
//!
//! * A new leader proposes nothing for clients before it has applied its log as of the election,
//!   and knows the shard's clock: only then does it know up to which time its predecessors may have
//!   served reads, and gives no write an earlier stamp.
//! * A proposal that is in flight when the leadership ends is completed when its index is applied,
//!   or at its deadline.
//!
//! What is absent: which replica should lead (nodes and operators decide), and elections
//! (`flotilla_raft`).

use super::Replica;
use crate::descriptor::NodeId;
use crate::replica::effects::{Effects, Now, Observed, refuse};
use crate::replica::writes::absent_keys::AbsentKeys;
use flotilla_raft::{self as raft};

impl Replica {
    pub(super) fn role_changed(&mut self, change: &raft::RoleChange, effects: &mut Effects) {
        let leads = change.role == raft::Role::Leader;
        let index = self.raft.last().index;
        self.settled_at = leads.then_some(raft::Position { index, term: change.term });
        self.expiring.restart();
        self.sweeping.restart();
        self.absent_keys = AbsentKeys::default();
        self.proposals.orphan();
        self.cuts.drain = None;
        self.handing.given_at = raft::Index(0);
        self.reset_locking(&self.not_leader(change.leader), effects);
        self.refuse_watchers(&self.not_leader(change.leader), effects);
        self.refuse_waiters(&self.not_leader(change.leader), effects);
        for read in self.reads.take_timed() {
            refuse(read.reply, read.permit, self.not_leader(change.leader), effects);
        }
        self.stop_sending(effects);
        self.forget_plan();
        if change.leader.is_some() {
            effects.observed.push(Observed::LeaderChange);
        }
    }

    /// True if this replica leads, as far as it knows.
    pub(super) fn leads(&self) -> bool {
        self.raft.role() == raft::Role::Leader
    }

    /// False for a new leader that has not yet applied all earlier entries, or does not know the
    /// shard's clock. That includes a leadership won in this turn, whose `settled_at` is not set
    /// yet.
    pub(super) fn is_settled(&self) -> bool {
        !self.leads() || self.expiring.knows_time() && self.has_applied_past()
    }

    /// True for a leader that has applied its log as of its election.
    pub(super) fn has_applied_past(&self) -> bool {
        let applied = self.apply_queue.applied().index;
        self.settled_at.is_some_and(|at| at.term == self.raft.term() && at.index <= applied)
    }

    /// Transfers the leadership to the replica on `to`, or to the most up-to-date one, if this
    /// replica leads.
    pub(super) fn transfer(&mut self, now: &Now, to: Option<NodeId>) {
        let replica = to.and_then(|node| self.member_on(node));
        if to.is_some() && replica.is_none() {
            tracing::warn!(
                group = self.group.0,
                ?to,
                "cannot transfer the leadership: no replica on that node"
            );
            return;
        }
        if self.leads() && replica != Some(self.id) && self.has_others() {
            self.raft.step(now.time, raft::Event::Transfer { to: replica });
        }
    }

    /// Transfers the leadership to the replica on `to` if this replica leads and that one can take
    /// over at once.
    pub(super) fn transfer_if_ready(&mut self, now: &Now, to: NodeId) {
        if let Some(to) = self.member_on(to).filter(|to| *to != self.id) {
            self.raft.step(now.time, raft::Event::TransferIfReady { to });
        }
    }

    /// Sets whether this replica may lead.
    pub(super) fn set_may_lead(&mut self, now: &Now, may_lead: bool) {
        self.may_lead = may_lead;
        self.apply_may_lead(now);
    }

    /// Tells Raft whether this replica may lead. The sole voter of a group always may.
    pub(super) fn apply_may_lead(&mut self, now: &Now) {
        let may_lead = self.may_lead || !self.has_others();
        self.raft.step(now.time, raft::Event::MayLead(may_lead));
    }
}
