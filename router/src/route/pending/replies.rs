//! What follows from the reply to an attempt: the result, another attempt, or an error. [`super`] has the table.

use super::Pending;
use crate::error::RouteError;
use crate::metrics::Cause;
use flotilla_shard::calls::NO_INTERPRETER;
use flotilla_shard::{
    Answer, CommandFailure, Descriptor, ENTRY_BYTES_MAX, FORMAT_WITH_LONG_ENTRIES, GroupId, NodeId,
    Operation, Refusal, Write, WriteOutcome,
};
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The connections of a node that has died end one by one. An attempt that is sent there so much later has met a new process.
const RESTART_MIN: Duration = Duration::from_millis(500);

impl Pending {
    /// Evaluates a reply. `Some`: the result of the request.
    pub(super) fn judge(
        &mut self,
        node: NodeId,
        group: GroupId,
        result: Result<Answer, Refusal>,
    ) -> Option<Answer> {
        let refusal = match result {
            // Committed without effect on any replica: the keys have left meanwhile. The next refusal says which.
            Ok(Answer::Written(WriteOutcome::Failed(CommandFailure::OutOfRange))) => {
                self.pause(Cause::OutOfRange);
                return None;
            }
            Ok(Answer::Written(WriteOutcome::Failed(CommandFailure::Restoring))) => {
                Refusal::Restoring
            }
            Ok(Answer::Written(WriteOutcome::Failed(CommandFailure::Locked))) => {
                // Others wait for the lock at their next attempt.
                self.needs_locks = matches!(self.operation, Operation::Write(Write::Call(_)));
                self.follow(Cause::Locked);
                return None;
            }
            // Either not applied under this name, or applied by an earlier attempt whose result the shard
            // has dropped.
            Ok(Answer::Written(WriteOutcome::Failed(
                failure @ (CommandFailure::SessionExpired { .. } | CommandFailure::Acknowledged),
            ))) if self.in_doubt || self.ticket.is_some() => {
                self.renamed(&failure);
                return None;
            }
            Ok(answer) if self.operation.is_answered_by(&answer) => return Some(answer),
            // The first write under a name is the only one that takes effect, so no attempt at this one
            // did.
            Ok(Answer::Written(_)) if self.operation.is_write() && self.is_named_by_caller() => {
                self.in_doubt = false;
                self.fail(RouteError::NameTaken);
                return None;
            }
            Ok(_) => {
                tracing::error!(
                    node = node.0,
                    group = group.0,
                    "the answer's type does not match the request"
                );
                self.lost(node, group);
                return None;
            }
            Err(Refusal::Storage(why)) if why == NO_INTERPRETER && self.core.can_run_calls() => {
                self.needs_locks = true;
                self.follow(Cause::Unable);
                return None;
            }
            Err(refusal) => refusal,
        };
        self.judge_refusal(node, group, refusal);
        None
    }

    /// Ends the request after a refusal, or prepares the next attempt.
    fn judge_refusal(&mut self, node: NodeId, group: GroupId, refusal: Refusal) {
        if let Refusal::Busy { .. } = refusal {
            // For the moment: a leader has little room for requests of other nodes, or for large responses. Or
            // it takes part in another backup: if both repeated their steps, each would wait for the other.
            match self.is_step() {
                true => self.fail(self.core.busy()),
                false => self.pause(Cause::Busy),
            }
            return;
        }
        if self.fits_after_rise(&refusal) {
            return self.pause(Cause::Rising);
        }
        if let Some(error) = RouteError::of_final(&refusal) {
            // A node that refuses now may later return the outcome of the attempt in doubt.
            match self.in_doubt && error.may_pass() {
                true => self.pause(Cause::Unable),
                false => self.fail(error),
            }
            return;
        }
        match refusal {
            Refusal::NotLeader { leader } => self.not_leader(node, group, leader),
            Refusal::EpochMismatch { descriptors } => self.learned(descriptors, Cause::Epoch),
            Refusal::OutOfRange { descriptor } => {
                self.learned(vec![descriptor], Cause::OutOfRange);
            }
            Refusal::GroupNotFound => {
                self.core.refresh();
                self.elsewhere(node, group, Cause::GroupNotFound);
            }
            Refusal::Suspect | Refusal::Damaged if self.core.is_only_replica(group, node) => {
                let what = match refusal {
                    Refusal::Damaged => "its rows are damaged",
                    _ => {
                        "it may have forgotten what it acknowledged (--accept-old-copies trusts it)"
                    }
                };
                self.fail(RouteError::Corrupt(format!(
                    "shard {group}: {what}, and {node} holds its only replica; restore it"
                )));
            }
            Refusal::Suspect | Refusal::Damaged => self.elsewhere(node, group, Cause::Suspect),
            Refusal::Shutdown if node == self.core.options.node => {
                self.fail(RouteError::Shutdown);
            }
            Refusal::Shutdown => self.elsewhere(node, group, Cause::Stopping),
            Refusal::Timeout { maybe_committed: true } => self.lost(node, group),
            Refusal::Timeout { maybe_committed: false } => self.pause(Cause::TimedOut),
            Refusal::Busy { .. }
            | Refusal::TooLarge { .. }
            | Refusal::Storage(_)
            | Refusal::DiskFull
            | Refusal::Restoring
            | Refusal::Locked
            | Refusal::Corrupt(_) => unreachable!("ended the request above"),
        }
    }

    /// Handles an attempt to which `node` has not replied at all.
    pub(super) fn unanswered(&mut self, node: NodeId, group: GroupId) {
        let now = self.core.environment.now();
        // A node that was tried in turn may have just been elected.
        let has_led = !self.tries.is_guess || self.core.lanes.leader(group) == Some(node);
        if let Operation::Write(Write::Call(call)) = &self.operation
            && has_led
            && now < self.terms.deadline
            && self.core.has_script(call)
        {
            let (first, lost_at) = **self.lost_leader.get_or_insert_with(|| Box::new((node, now)));
            if first != node || self.terms.sent >= lost_at + RESTART_MIN {
                tracing::warn!(
                    %group, %first, second = %node,
                    "two leaders were lost while they had a script, which is not sent again"
                );
                return self.fail(RouteError::Timeout { maybe_committed: true });
            }
        }
        self.lost(node, group);
    }

    /// Handles an attempt of unknown outcome: its reply was lost, or the node that replied does not know
    /// it.
    pub(super) fn lost(&mut self, node: NodeId, group: GroupId) {
        // All other steps of a transaction may be repeated at will.
        let is_harmless = self.is_admitted
            && !matches!(&self.operation, Operation::Write(write) if write.is_commit());
        if self.operation.is_write() && !is_harmless && !self.in_doubt {
            self.in_doubt = true;
            self.core.metrics.doubts.inc();
        }
        if self.core.closed.load(Ordering::Acquire) {
            self.fail(RouteError::Shutdown);
        } else if self.in_doubt {
            self.elsewhere(node, group, Cause::LostWrite);
        } else {
            self.elsewhere(node, group, Cause::LostRead);
        }
    }

    /// The shard does not accept the write under its present name. If it certainly had no effect, it gets
    /// another name.
    fn renamed(&mut self, failure: &CommandFailure) {
        if self.in_doubt {
            // `fail` turns any error into "maybe committed".
            return self.fail(RouteError::Timeout { maybe_committed: true });
        }
        let ticket = match failure {
            CommandFailure::SessionExpired { watermark_ms } => {
                self.core.metrics.sessions_renewed.inc();
                let environment = &*self.core.environment;
                self.core.sessions.renew(&self.terms.origin, *watermark_ms, environment)
            }
            _ => self.core.sessions.begin(self.core.environment.thread_slot()),
        };
        self.terms.origin = ticket.origin();
        self.ticket = Some(ticket);
        self.follow(Cause::Session);
    }

    fn not_leader(&mut self, node: NodeId, group: GroupId, leader: Option<NodeId>) {
        // There was no hint when this node was tried in turn. One that has arrived since may be newer than its reply,
        // and a new leader reports itself only once.
        if self.tries.is_guess && leader.is_some() && self.core.hints.get(group).is_some() {
            return self.follow(Cause::NotLeader);
        }
        self.core.hints.forget(group, node);
        self.tries.avoid = Some(node);
        let Some(leader) = leader.filter(|leader| *leader != node) else {
            return self.pause(Cause::NotLeader);
        };
        self.core.hints.learn(group, leader);
        let reachable =
            leader == self.core.options.node || self.core.transport.is_connected(leader);
        if reachable {
            self.tries.next = Some(leader);
            self.follow(Cause::NotLeader);
        } else {
            self.pause(Cause::NotLeader);
        }
    }

    fn elsewhere(&mut self, node: NodeId, group: GroupId, cause: Cause) {
        self.core.hints.forget(group, node);
        self.tries.avoid = Some(node);
        self.pause(cause);
    }

    fn learned(&mut self, descriptors: Vec<Descriptor>, cause: Cause) {
        // Nothing new: the queried replica is behind this map, or the keys are on their way to another shard.
        let is_new = self.core.learn(descriptors) || self.core.refresh_rarely();
        if is_new { self.follow(cause) } else { self.pause(cause) }
    }

    /// True for a write that is too long only for the format which its shard is about to leave.
    fn fits_after_rise(&self, refusal: &Refusal) -> bool {
        let Refusal::TooLarge { bytes, bytes_max } = *refusal else { return false };
        let cluster = &self.core.cluster;
        self.operation.is_write()
            && (bytes_max < bytes && bytes <= ENTRY_BYTES_MAX)
            && (cluster.is_rising() || cluster.risen() >= FORMAT_WITH_LONG_ENTRIES)
    }
}
