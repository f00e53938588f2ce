//! Leadership transfer (Raft thesis, 3.10): the leader stops accepting proposals, brings the
//! target's log up to date, and asks it to campaign at once (`TimeoutNow`). The target requests
//! votes without a pre-vote. Its requests carry a transfer flag, so that voters accept them
//! although they still follow the leader.
//!
//! Safety does not depend on transfers: the target wins or loses an election like any other. During
//! a transfer, at most an election timeout, the leader continues to lead in all respects except
//! proposals.
//!
//! There are two reasons for a transfer besides a request:
//!
//! * A leader **must** hand over if it may not lead, has left the group or has lost its rows. It
//!   transfers to any eligible follower, and steps down after an election timeout if none has taken
//!   over. If no other replica could ever lead, it stays, unless its rows are lost: then it cannot
//!   serve requests anyway.
//! * A leader **should** hand over if it is reluctant or its disk is stalled. The same holds if it
//!   is not a voter or may not lead, but the group needs it, because voters wait for its snapshot
//!   or no other replica could win. It transfers only while a follower is eligible and enough
//!   voters with fast disks can elect that follower. A slow leader is better than none while votes
//!   are being written, and if all disks are slow, the next leader would be no faster.

use flotilla_mutation::{Mutation, planted};

use crate::{
    core::Core,
    message::Message,
    replication::progress::{Progress, ProgressState},
    role::leader::{Leader, Transfer},
    role::node::Node,
    types::{ReplicaId, Round, Time},
};

impl Node<Leader> {
    /// Starts a transfer to `to`, or else to the eligible follower with the longest log. Does
    /// nothing if there is none, or if a target was already asked to campaign.
    pub(crate) fn transfer(&mut self, now: Time, to: Option<ReplicaId>) {
        if self.role.transfer.as_ref().is_some_and(|running| running.irrevocable) {
            return;
        }
        let core = &self.core;
        let known = self.role.followers.iter().filter(|follower| {
            // Only a heartbeat response shows whether a follower may lead. A last-resort leader
            // waits for one, since its followers are probably unfit too.
            to.is_none_or(|to| to == follower.id)
                && (!self.role.is_last_resort || follower.round > Round(0))
        });
        // Among followers with equally long logs, choose the lowest id.
        let best = |fit: &dyn Fn(&Progress) -> bool| {
            let fit = known.clone().rev().filter(|follower| fit(follower));
            fit.max_by_key(|follower| follower.matched())
        };
        let best = best(&|follower| is_eligible(core, follower, now)).or_else(|| {
            // No voter is eligible. If this leader's rows are lost, choose any follower with rows,
            // even a learner: as leader it can send snapshots.
            let is_needed = core.rows.lost;
            best(&|follower| is_needed && has_rows(core, follower, now))
        });
        if let Some(to) = best.map(|follower| follower.id) {
            let until = now + core.options.election_timeout;
            self.role.transfer =
                Some(Transfer { to, until, is_requested: false, irrevocable: false });
        }
    }

    /// Starts a transfer to `to` if it can take over at once and would serve the group equally
    /// well.
    pub(crate) fn transfer_if_ready(&mut self, now: Time, to: ReplicaId) {
        if self.role.transfer.is_none() && self.successor(now, Some(to)).is_some() {
            self.transfer(now, Some(to));
        }
    }

    /// The target of the transfer in progress.
    pub(crate) fn transferring(&self) -> Option<ReplicaId> {
        self.role.transfer.as_ref().map(|transfer| transfer.to)
    }

    /// Sends `TimeoutNow` to the target once it has the whole log.
    pub(crate) fn drive_transfer(&mut self) {
        let Some(transfer) = &mut self.role.transfer else { return };
        let target = self.role.followers.iter().find(|follower| follower.id == transfer.to);
        let ready = target.is_some_and(|target| target.matched() == self.core.log.last().index);
        if ready && !transfer.is_requested {
            transfer.is_requested = true;
            transfer.irrevocable = true;
            self.role.timeout_now_sent = true;
            let term = self.core.term();
            self.core.send_now(transfer.to, Message::TimeoutNow { term });
        }
    }

    /// Allows another `TimeoutNow` after a heartbeat interval, as the last one may be lost.
    pub(crate) fn repeat_transfer(&mut self) {
        if let Some(transfer) = &mut self.role.transfer {
            transfer.is_requested = false;
        }
    }

    /// Abandons a transfer that takes too long, and starts one if this leader must or should hand
    /// over. True if it must step down now.
    pub(crate) fn must_step_down(&mut self, now: Time) -> bool {
        self.role.transfer.take_if(|transfer| transfer.until <= now);
        let must_hand_over = self.must_hand_over(now);
        let should_hand_over = !must_hand_over && self.should_hand_over(now);
        let successor = should_hand_over.then(|| self.successor(now, None)).flatten();
        if !must_hand_over && successor.is_none() {
            if self.role.step_down_at.take().is_some() {
                self.role.transfer.take_if(|transfer| !transfer.irrevocable);
            }
            return false;
        }
        let timeout = self.core.options.election_timeout;
        let step_down_at = *self.role.step_down_at.get_or_insert(now + timeout);
        if now >= step_down_at {
            return true;
        }
        if self.role.transfer.is_none() {
            self.transfer(now, successor);
        }
        false
    }

    /// True if this leader must step down even without a successor.
    fn must_hand_over(&self, now: Time) -> bool {
        let core = &self.core;
        // A leader that is leaving the group stays until that is committed: others may not be ready.
        let has_left = !core.configuration().is_voter(core.id())
            && core.members.current_index() <= core.commit();
        core.rows.lost
            || (has_left && !self.is_snapshot_source(now))
            || (!core.is_quorum_alone() && !core.may_lead && !self.role.is_last_resort)
    }

    /// True if an active voter waits for a snapshot from this leader.
    fn is_snapshot_source(&self, now: Time) -> bool {
        let voters = self.core.configuration().voters();
        let waits =
            |follower: &Progress| voters.contains(&follower.id) && follower.awaits_snapshot();
        self.role.followers.iter().any(|it| waits(it) && it.is_active(&self.core, now))
    }

    /// True if another leader would be better.
    fn should_hand_over(&self, now: Time) -> bool {
        let core = &self.core;
        core.reluctant
            || !core.may_lead
            || !core.configuration().remains_voter(core.id())
            || core.is_disk_stalled(now, core.options.disk_stall_max)
    }

    /// The best target for a voluntary transfer: the follower with the longest log among those that
    /// are eligible, have confirmed that in a heartbeat response, and are not catching up. Without
    /// the confirmation, reluctant leaders would pass leadership around before they learn that the
    /// others are reluctant too.
    ///
    /// `None` if the election would need votes from replicas with slow disks, since the group would
    /// have no leader while they are written. `only` limits the choice to that follower.
    fn successor(&self, now: Time, only: Option<ReplicaId>) -> Option<ReplicaId> {
        let core = &self.core;
        let followers = || self.role.followers.iter().filter(|it| it.round > Round(0));
        let is_prompt = |id| match followers().find(|it| it.id == id) {
            Some(follower) => follower.may_lead && follower.is_active(core, now),
            None => id == core.id() && core.is_disk_prompt(now),
        };
        if !core.configuration().has_quorum(is_prompt) && !planted(Mutation::TransferToSlowVoters) {
            return None;
        }
        let heirs = followers().rev().filter(|it| {
            only.is_none_or(|only| only == it.id)
                && it.state() == ProgressState::Replicate
                && it.next() > core.commit()
                && is_eligible(core, it, now)
        });
        heirs.max_by_key(|follower| follower.matched()).map(|follower| follower.id)
    }

    /// Latest time of the next tick.
    pub(crate) fn next_tick(&self) -> Time {
        let transfer = self.role.transfer.as_ref().map(|transfer| transfer.until);
        let leave = self.role.step_down_at;
        [transfer, leave].into_iter().flatten().fold(self.role.heartbeat_at, Time::min)
    }
}

/// True if this follower has responded recently and needs no snapshot.
pub(crate) fn has_rows(core: &Core, follower: &Progress, now: Time) -> bool {
    follower.round > Round(0) && !follower.awaits_snapshot() && follower.answers(core, now)
}

/// True if this follower could soon take over, as far as its leader knows.
pub(crate) fn is_eligible(core: &Core, follower: &Progress, now: Time) -> bool {
    follower.may_lead
        && core.configuration().remains_voter(follower.id)
        && !follower.needs_snapshot
        && follower.state() != ProgressState::Snapshot
        && follower.is_active(core, now)
}
