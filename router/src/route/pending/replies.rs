//! Evaluates the reply to an attempt: it ends the request, or leads to another attempt.
//!
//! All attempts of a write carry the same (session, sequence), so that its shard applies it once. A write
//! is *in doubt* as soon as the outcome of one attempt is unknown. From then on only an outcome from the
//! state machine can end it with anything but "maybe committed": a refusal of the latest attempt proves
//! nothing about the earlier one.
//!
//! Results of an attempt at a write:
//!
//! | the attempt                                   | not in doubt          | in doubt            |
//! | --------------------------------------------- | --------------------- | ------------------- |
//! | an outcome                                    | the result            | the result          |
//! | outcome `OutOfRange` (never recorded)         | retry                 | the same            |
//! | outcome `Restoring` (never recorded)          | that error            | retry               |
//! | outcome `Locked` (never recorded)             | retry; a program as a transaction | the same |
//! | outcome `SessionExpired`                      | retry, new session    | maybe committed     |
//! | outcome `Acknowledged`                        | retry, new sequence   | maybe committed     |
//! | the last two, if the caller chose the name    | the result            | maybe committed     |
//! | an outcome of another type, likewise          | name taken            | name taken          |
//! | reply lost, connection lost, leader deposed   | retry, now in doubt   | retry               |
//! | the second leader is lost without a reply     | a script: maybe committed | the same        |
//! | the leader has no interpreter for a call      | retry as a transaction | the same           |
//! | not leader, other epoch, no group, suspect, … | retry                 | retry               |
//! | damaged or suspect, the only replica          | that error            | maybe committed     |
//! | not sent; refused by a stopping node          | retry                 | retry               |
//! | `Busy`                                        | retry                 | retry               |
//! | deferred for a long call                      | retry; a new deadline if patient | the same  |
//! | disk full, storage unreadable                 | that error            | retry               |
//! | too large                                     | that error            | maybe committed     |
//! | a parcel would have to wait or to pause       | dissolved             | retry               |
//! | this node stops                               | that error            | maybe committed     |
//! | the deadline                                  | timeout, or no leader | maybe committed     |
//!
//! If the keys of a write lie in several shards, its attempt is a [transaction](crate::route::transaction).
//!
//! A script or procedure runs foreign code in the leader's process, and may be what crashed that process. So
//! after two leaders were lost while they had a script, it is not sent to a third. A leader that
//! transfers leadership or stops gracefully still replies, and does not count. Nor does a node that
//! was only tried as a guess. Other requests run only code that is built into the node, and are
//! retried until the deadline.
//!
//! A read is never in doubt: a lost read is simply retried.

use super::{Pending, is_procedure};
use crate::error::RouteError;
use crate::metrics::Cause;
use crate::route::attempt::RequestParams;
use crate::route::deferral::Deferral;
use crate::route::session::Ticket;
use crate::route::target;
use crate::route::transaction::writes;
use flotilla_mutation::{Mutation, planted};
use flotilla_shard::request::Directive;
use flotilla_shard::{
    Answer, CommandFailure, Consistency, Descriptor, ENTRY_BYTES_MAX, FORMAT_19, GroupId,
    META_GROUP, NodeId, Operation, Refusal, Write, WriteOutcome,
};
use std::sync::atomic::Ordering;
use std::time::Duration;

/// An attempt sent to a node at least this long after losing it counts as having reached a
/// restarted process. The margin is needed because a dead node's connections close one by one.
const RESTART_MIN: Duration = Duration::from_millis(500);

impl Pending {
    /// Evaluates a reply. `Some`: the result of the request.
    pub(super) fn judge(
        &mut self,
        node: NodeId,
        group: GroupId,
        result: Result<Answer, Refusal>,
    ) -> Option<Answer> {
        let directive = Directive::of(&self.operation, self.may_dissolve(), &result);
        if directive.is_some_and(|directive| self.obey(directive)) {
            return None;
        }
        let refusal = match result {
            // The entry committed without effect on any replica, because its keys had left the
            // shard. The next attempt's refusal will carry the new range.
            Ok(Answer::Written(WriteOutcome::Failed(CommandFailure::OutOfRange))) => {
                self.pause(Cause::OutOfRange);
                return None;
            }
            Ok(Answer::Written(WriteOutcome::Failed(CommandFailure::Restoring))) => {
                Refusal::Restoring
            }
            Ok(Answer::Written(WriteOutcome::Failed(CommandFailure::Locked))) => {
                // The next attempt waits for the lock.
                self.follow(Cause::Locked);
                return None;
            }
            // The write was either not applied under this request id, or applied by an earlier
            // attempt whose result the shard has dropped.
            Ok(Answer::Written(WriteOutcome::Failed(
                failure @ (CommandFailure::SessionExpired { .. } | CommandFailure::Acknowledged),
            ))) if self.in_doubt || self.ticket.is_some() => {
                self.renamed(&failure);
                return None;
            }
            Ok(Answer::Written(WriteOutcome::Failed(CommandFailure::TooLarge)))
                if self.may_dissolve() =>
            {
                self.fail(RouteError::Dissolved);
                return None;
            }
            Ok(answer) if self.operation.is_answered_by(&answer) => return Some(answer),
            // An earlier write used this request id. Only the first write with an id takes effect,
            // so no attempt of this write did.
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
            Err(refusal) => refusal,
        };
        self.judge_refusal(node, group, refusal);
        None
    }

    /// Continues as the leader has asked. Returns false if this node cannot.
    fn obey(&mut self, directive: Directive) -> bool {
        match directive {
            Directive::Deferred { is_for_reply } => self.deferred(is_for_reply),
            Directive::Dissolved => self.fail(RouteError::Dissolved),
            Directive::PassedBack => {
                if planted(Mutation::RenamePassedCall) {
                    let ticket = self.core.sessions.begin(self.core.environment.thread_slot());
                    (self.terms.origin, self.ticket) = (ticket.origin(), Some(ticket));
                }
                self.needs_locks = true;
                self.follow(Cause::Locked);
            }
            Directive::NoInterpreter if writes::can_run_calls(&self.core) => {
                self.needs_locks = true;
                self.follow(Cause::Unable);
            }
            Directive::NoInterpreter => return false,
        }
        true
    }

    /// Evaluates the result of a transaction; `None` if its task was lost.
    pub(super) fn judge_coordinated(
        &mut self,
        result: Option<Result<Answer, RouteError>>,
    ) -> Option<Answer> {
        match result.unwrap_or(Err(RouteError::Timeout { maybe_committed: true })) {
            // Node and shard matter for refusals only.
            Ok(answer) => return self.judge(self.core.options.node, META_GROUP, Ok(answer)),
            // The procedure may have all its threads on this node.
            Err(RouteError::Busy { .. }) if is_procedure(&self.operation) => {
                self.pause(Cause::Busy)
            }
            Err(error) => self.fail(error),
        }
        None
    }

    /// Ends the request after a refusal, or prepares the next attempt.
    fn judge_refusal(&mut self, node: NodeId, group: GroupId, refusal: Refusal) {
        if let Refusal::Busy { .. } = refusal {
            // `Busy` is transient: the leader is short of memory for forwarded requests or large
            // responses. For a backup step it means that the leader takes part in another backup.
            // If both backups retried their steps, they would deadlock.
            match self.is_step() {
                true => self.fail(self.core.busy()),
                false => self.pause(Cause::Busy),
            }
            return;
        }
        if self.fits_after_upgrade(&refusal) {
            return self.pause(Cause::Rising);
        }
        if let Some(error) = RouteError::of_final(&refusal) {
            // A node that refuses now may later return the outcome of the attempt in doubt.
            match self.in_doubt && error.is_transient() {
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
            Refusal::Suspect | Refusal::Damaged
                if target::is_only_replica(&self.core, group, node) =>
            {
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
        // A node that was only tried as a guess may just have been elected. Only a local replica
        // would know that in time, so without one every guess counts.
        let lanes = &self.core.lanes;
        let has_led = || {
            !self.tries.is_guess
                || lanes.leader(group) == Some(node)
                || lanes.descriptors().iter().all(|shard| shard.group != group)
        };
        if let Operation::Write(Write::Call(call)) = &self.operation
            && has_led()
            && now < self.terms.deadline
            && writes::has_script(&self.core, call)
        {
            let (first, lost_at) = **self.lost_leader.get_or_insert_with(|| Box::new((node, now)));
            if first != node || self.terms.sent >= lost_at + RESTART_MIN {
                tracing::warn!(
                    %group, %first, second = %node,
                    "two leaders were lost while they had a script or procedure, which is not sent again"
                );
                return self.fail(RouteError::Timeout { maybe_committed: true });
            }
        }
        self.lost(node, group);
    }

    /// Handles an attempt with an unknown outcome: its reply was lost, or the replying node does
    /// not know the outcome.
    pub(super) fn lost(&mut self, node: NodeId, group: GroupId) {
        // All steps of a transaction except the commit are idempotent.
        let is_harmless = self.is_admitted
            && !matches!(&self.operation, Operation::Write(write) if write.is_commit());
        if self.operation.is_write() && !is_harmless && !self.in_doubt {
            self.in_doubt = true;
            // A parcel can no longer be dissolved, so it waits for locks like any other write.
            self.terms.consistency = Consistency::Linearizable;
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

    /// Handles a shard's rejection of the write's request id. If the write certainly had no effect,
    /// it is retried with a new id.
    fn renamed(&mut self, failure: &CommandFailure) {
        if self.in_doubt {
            // `fail` turns any error into "maybe committed".
            return self.fail(RouteError::Timeout { maybe_committed: true });
        }
        let ticket = match failure {
            _ if self.deferral.is_some() || self.is_patient && self.was_coordinated => {
                self.slow_ticket(failure)
            }
            CommandFailure::SessionExpired { watermark_ms } => {
                self.core.metrics.sessions_renewed.inc();
                let environment = &*self.core.environment;
                self.core.sessions.renew(&self.terms.origin, *watermark_ms, environment)
            }
            _ => self.core.sessions.begin(self.core.environment.thread_slot()),
        };
        debug_assert!(self.ticket.is_some(), "a write that its caller named was renamed");
        self.terms.origin = ticket.origin();
        self.ticket = Some(ticket);
        self.follow(Cause::Session);
    }

    /// A new request id, and new time, for a long write that has outlasted its id.
    fn slow_ticket(&mut self, failure: &CommandFailure) -> Ticket {
        let RequestParams { entered, deadline, .. } = self.terms;
        let environment = &*self.core.environment;
        if self.is_patient {
            let deferral =
                self.deferral.get_or_insert_with(|| Box::new(Deferral::new(entered, deadline)));
            self.terms.deadline = deferral.deadline(environment.now());
        }
        let watermark_ms = match failure {
            CommandFailure::SessionExpired { watermark_ms } => *watermark_ms,
            _ => 0,
        };
        self.core.sessions.begin_slow(watermark_ms, environment)
    }

    fn not_leader(&mut self, node: NodeId, group: GroupId, leader: Option<NodeId>) {
        // This node was a guess, so there was no hint then. A hint that has arrived since may be
        // newer than the reply, and a new leader announces itself only once, so keep it.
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
        // Back off if nothing is new: the replica lags behind this map, or the keys are moving to
        // another shard.
        let is_new = self.core.learn(descriptors) || self.core.refresh_throttled();
        if is_new { self.follow(cause) } else { self.pause(cause) }
    }

    /// True for a write that is too large only for its shard's current format, which is about to be
    /// upgraded.
    fn fits_after_upgrade(&self, refusal: &Refusal) -> bool {
        let Refusal::TooLarge { bytes, bytes_max } = *refusal else { return false };
        let cluster = &self.core.cluster;
        self.operation.is_write()
            && (bytes_max < bytes && bytes <= ENTRY_BYTES_MAX)
            && cluster.may_have_format(FORMAT_19)
    }
}
