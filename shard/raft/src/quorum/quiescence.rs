//! Quiescence: idle groups do without heartbeats of their own, because the caller exchanges one
//! heartbeat on behalf of many groups.
//!
//! A follower is *covered* if the caller's shared heartbeats stand in for those of the group. A
//! leader whose followers are all covered sends heartbeats only while something is in flight, and
//! otherwise one every second or two. The caller reports the contact times that heartbeats and
//! their responses would provide: [`Raft::record_leader_contact`] on a follower,
//! [`Raft::record_follower_contact`] on the leader. Both come from one exchange between the two
//! callers, which must guarantee the same as a heartbeat and its response:
//!
//! * The leader's caller sent its heartbeat at `sent_at` or later, and this group had a leader in
//!   `term` then.
//! * The follower's caller received it, and reports it to the follower, which follows in `term`,
//!   before the follower processes any other event.
//!
//! A caller that can no longer guarantee this calls [`Raft::set_covered`] with `false`, and regular
//! heartbeats resume.
//!
//! A leader *sleeps* once its followers have confirmed its commit index: nothing is left to resend,
//! and its heartbeats are as rare as the caller allows ([`Raft::set_pause`]). *Absent* followers,
//! which do not respond and whose return the caller watches for, do not keep it awake while the
//! others form a quorum.
//!
//! What is absent: the exchange of shared heartbeats, which is the caller's job.

use std::time::Duration;

use flotilla_mutation::{Mutation, planted};

use crate::{
    quorum::lease::lease_length,
    raft::{Raft, State},
    replication::progress::{Progress, ProgressState},
    role::leader::Leader,
    role::node::Node,
    types::{ReplicaId, Term, Time},
};

/// Shortest time between two heartbeats of a quiescent leader; the longest is twice that. They
/// repeat anything that was lost meanwhile. The time is random, so that groups which started
/// together do not stay in step.
const QUIESCENT_INTERVAL: Duration = Duration::from_secs(1);

impl Raft {
    /// The leader of `term` was alive at `at`, when this replica's caller received its heartbeat.
    /// Has the effect of a heartbeat that arrived at that time: the follower does not campaign and
    /// renews its promise. Ignored unless this replica follows a leader in `term`.
    pub fn record_leader_contact(&mut self, term: Term, at: Time) {
        if let State::Follower(node) = &mut self.state
            && node.core.term() == term
            && node.role.leader.is_some()
            && !planted(Mutation::IgnoreLanePromise)
        {
            node.core.make_promise(at);
            if node.role.contact_at.is_none_or(|contact_at| contact_at < at) {
                node.role.contact_at = Some(at);
                node.core.led_at = node.core.led_at.max(at);
                // Draw a new deadline instead of keeping the later of the two: otherwise all voters
                // would end up with the longest possible timeout and campaign together.
                node.role.deadline = node.core.draw_deadline(at);
            }
        }
    }

    /// A covered follower confirmed that it received the heartbeat sent at `sent_at`; the response
    /// arrived at `contact_at`. Ignored unless this replica leads.
    pub fn record_follower_contact(
        &mut self,
        follower: ReplicaId,
        sent_at: Time,
        contact_at: Time,
    ) {
        let State::Leader(node) = &mut self.state else { return };
        let leases = node.core.options.leases;
        let Some(follower) = node.role.followers.iter_mut().find(|known| known.id == follower)
        else {
            return;
        };
        if !follower.is_covered {
            return;
        }
        follower.contact_at = follower.contact_at.max(contact_at);
        if let Some(leases) = leases {
            let until = sent_at + lease_length(follower.promise, leases.clock_drift_max_ppm);
            // Skip the recalculation if nothing is new: callers repeat their last contact before
            // each event.
            if until > follower.promised_until {
                follower.promised_until = until;
                node.renew_lease();
            }
        }
    }

    /// Sets whether the caller's shared heartbeats cover this follower, so that the caller reports
    /// its contacts. When the cover ends, the next tick sends a heartbeat.
    pub fn set_covered(&mut self, follower: ReplicaId, is_covered: bool) {
        let State::Leader(node) = &mut self.state else { return };
        if let Some(known) = node.role.followers.iter_mut().find(|known| known.id == follower)
            && known.is_covered != is_covered
        {
            known.is_covered = is_covered;
            if !is_covered {
                node.role.heartbeat_at = Time(0);
            }
        }
    }

    /// The followers of this leader that are not covered, and have not answered for an election
    /// timeout.
    pub fn unresponsive_followers(&self, now: Time) -> Vec<ReplicaId> {
        let State::Leader(node) = &self.state else { return Vec::new() };
        let followers = node.role.followers.iter();
        let found = followers.filter(|it| !it.is_covered && !it.is_active(&node.core, now));
        found.map(|follower| follower.id).collect()
    }

    /// Marks an unresponsive follower as absent: the caller watches for its return, so it does not
    /// keep the leader awake. Its next response clears the mark. If the caller clears it, the next
    /// tick sends a heartbeat.
    pub fn set_absent(&mut self, follower: ReplicaId, is_absent: bool) {
        let State::Leader(node) = &mut self.state else { return };
        if let Some(known) = node.role.followers.iter_mut().find(|known| known.id == follower)
            && std::mem::replace(&mut known.is_absent, is_absent)
            && !is_absent
        {
            node.role.heartbeat_at = Time(0);
        }
    }

    /// Sets the shortest time between two heartbeats of this leader while it sleeps; the longest is
    /// twice that. It applies from the next heartbeat on. A pause of a second or less wakes the
    /// leader at once.
    pub fn set_pause(&mut self, pause: Duration) {
        let wakes = pause <= QUIESCENT_INTERVAL && self.is_asleep();
        if let State::Leader(Node { role, .. }) = &mut self.state {
            role.pause = pause;
            if wakes {
                role.heartbeat_at = role.heartbeat_latest_at;
                role.sleep_until = role.heartbeat_latest_at;
            }
        }
    }

    /// True for a sleeping leader: its next heartbeat is deferred beyond the usual quiescent
    /// interval.
    pub fn is_asleep(&self) -> bool {
        let State::Leader(Node { role, .. }) = &self.state else { return false };
        role.heartbeat_at == role.sleep_until && role.sleep_until > role.heartbeat_latest_at
    }

    /// [`Raft::next_tick`] of a follower, ignoring its election timeout. For a caller that itself
    /// sends a tick as soon as contact with the leader is lost.
    pub fn next_tick_while_led(&self) -> Time {
        self.core().fetching.retry_at().unwrap_or(Time::NEVER)
    }
}

impl Node<Leader> {
    /// Draws random deadlines for the next heartbeat: one for a quiescent leader and one for a
    /// sleeping leader.
    pub(crate) fn draw_quiescence(&mut self, now: Time) {
        let (random, role) = (&mut self.core.random, &mut self.role);
        // Without covered followers there is no quiescence, and no random number is needed.
        let is_covered = role.followers.first().is_some_and(|follower| follower.is_covered);
        let drawn =
            if is_covered { random.timeout(QUIESCENT_INTERVAL) } else { QUIESCENT_INTERVAL };
        role.heartbeat_latest_at = now + drawn;
        role.sleep_until =
            now + if role.pause > QUIESCENT_INTERVAL { random.timeout(role.pause) } else { drawn };
    }

    /// Defers the next heartbeat if none is needed; true if so.
    pub(crate) fn quiesce(&mut self, now: Time) -> bool {
        let until = self.quiescent_until(now);
        self.role.heartbeat_at = until.unwrap_or(self.role.heartbeat_at);
        until.is_some()
    }

    /// Until when this leader needs no heartbeat; `None` if it is not quiescent: a follower is not
    /// covered or lacks entries, or there is a reason to transfer leadership. The commit index may
    /// wait for the next append, for at most an election timeout.
    fn quiescent_until(&self, now: Time) -> Option<Time> {
        let (core, role) = (&self.core, &self.role);
        let last = core.log.last().index;
        let present = || role.followers.iter().filter(|follower| !follower.is_absent);
        let is_calm = role.heartbeat_at > Time(0)
            && !core.configuration().is_joint()
            && core.configuration().is_voter(core.id())
            && role.transfer.is_none()
            && role.step_down_at.is_none()
            && role.reads.len() == 0
            && core.may_lead
            && !core.reluctant
            && core.persistence.oldest_write().is_none()
            && self.knows_commit()
            && present().all(|follower| {
                follower.is_covered
                    && follower.state() == ProgressState::Replicate
                    && follower.matched() == last
                    && !follower.is_stalled()
                    && !follower.needs_snapshot
            });
        if !is_calm || !self.is_quorum_present() {
            return None;
        }
        // A voter that declines leadership keeps the leader awake: only a heartbeat response shows
        // when that changes.
        let has_confirmed = |follower: &Progress| {
            follower.commit_known >= last
                && (follower.may_lead || !core.configuration().is_voter(follower.id))
        };
        let until = if role.round_commit == last && present().all(has_confirmed) {
            role.sleep_until
        } else if present().all(|follower| follower.commit_sent >= core.commit()) {
            role.heartbeat_latest_at
        } else {
            role.heartbeat_latest_at.min(role.commit_sent_at + core.options.election_timeout)
        };
        (now < until).then_some(until)
    }

    fn is_quorum_present(&self) -> bool {
        let followers = &self.role.followers;
        let is_absent = |id| followers.iter().any(|it| it.id == id && it.is_absent);
        self.core.configuration().has_quorum(|id| !is_absent(id))
    }

    /// Schedules the next heartbeat at the end of a turn. Unless this leader is quiescent, it is
    /// due within a heartbeat interval, even if it had been deferred.
    pub(crate) fn schedule_heartbeat(&mut self, now: Time) {
        if !self.quiesce(now) {
            let at = now + self.core.options.heartbeat_interval;
            self.role.heartbeat_at = self.role.heartbeat_at.min(at);
        }
    }
}
