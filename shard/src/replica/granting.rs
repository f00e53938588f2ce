//! When other threads may read the rows of this replica: see [`crate::grant`].
//!
//! Invariants:
//!
//! * A grant ends with the lease, or before. If the lease is given up, the grant is revoked in the same turn: before a
//!   message about that leaves the lane.
//! * It is revoked before an entry is applied that locks keys, moves them, or closes them for a restore: the reply to that
//!   entry leaves at once.
//! * No message tells of a committed entry that the rows lack, while a grant stands.

use super::Replica;
use crate::command::Write;
use crate::grant::Grant;
use crate::replica::effects::Now;
use crate::replica::expiry::ReadClock;
use flotilla_mutation::{Mutation, planted};
use flotilla_raft::Time;
use std::time::Duration;

/// The longest grant. Then a read comes through the lane again, which keeps the group awake.
const GRANT_MAX: Duration = Duration::from_millis(500);

/// The shard's clock advances by less than this during a grant, also when it is corrected.
const ADVANCE_MAX_MS: u64 = 1_000;

impl Replica {
    /// A read is being served under the lease, by `clock`.
    pub(super) fn grant_if_wanted(&mut self, now: &Now, clock: ReadClock) {
        let (true, Some(clock_ms)) = (self.status.grant.is_wanted(), clock.clock_ms) else {
            return;
        };
        let until = self.grantable_until().min(now.time + GRANT_MAX);
        if now.time < until {
            self.granted_until = Some(until);
            self.status.grant.replace(Some(Grant {
                rows: self.machine.shard().reader(),
                range: self.descriptor().range.clone(),
                until,
                revealed_ms: clock.revealed_ms,
                unreached_ms: clock_ms.max(self.machine.clock_floor_ms()) + ADVANCE_MAX_MS,
                shift_ms: clock.shift_ms,
                is_revoked: false.into(),
            }));
        }
    }

    fn grantable_until(&self) -> Time {
        let shows_all = self.raft.commit() <= self.apply_queue.applied().index
            && self.machine.transactions().locks().is_empty()
            && self.machine.restoring().is_none()
            && !self.is_replacing_rows();
        self.raft.lease().filter(|_| shows_all).unwrap_or(Time(0))
    }

    /// The next entry is about to be applied.
    pub(super) fn check_grant_before_entry(&mut self) {
        if self.granted_until.is_some()
            && let Some(Write::Transaction { .. } | Write::Handover(_) | Write::Restore { .. }) =
                self.apply_queue.next_write()
            && !planted(Mutation::KeepGrant)
        {
            self.revoke_grant();
        }
    }

    /// A turn ends.
    pub(super) fn check_grant(&mut self) {
        if self.granted_until.is_some_and(|until| self.grantable_until() < until)
            && !planted(Mutation::KeepGrant)
        {
            self.revoke_grant();
        }
    }

    pub(super) fn revoke_grant(&mut self) {
        if self.granted_until.take().is_some() {
            self.status.grant.replace(None);
        }
    }
}

impl Drop for Replica {
    /// The status may outlive the replica, and must not keep its store open.
    fn drop(&mut self) {
        self.revoke_grant();
    }
}
