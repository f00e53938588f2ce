//! Installs a snapshot: replaces the rows of the state machine and the beginning of the log.
//!
//! ```text
//!   received ──> intent in the hard state ──durable──> `Ready::install` ──> installed or refused
//! ```
//!
//! From the moment a snapshot is accepted, no entries are applied and the log is not compacted,
//! because the rows are about to be replaced. The log otherwise continues as usual. After a
//! restart, the durable intent and the end of the rows show whether they were replaced; see
//! [`Recovered::resume_after_swap`](crate::Recovered::resume_after_swap).
//!
//! Afterwards the log begins after the snapshot. If it contains the snapshot's last entry, later
//! entries stay. Otherwise the log is emptied: with a different entry, or none, at a committed
//! index, it contains nothing from there on that is or will be committed.
//!
//! Invariants: only followers install snapshots, and they do not campaign meanwhile; an
//! installation is requested once, and only when the intent is durable.

use flotilla_mutation::{Mutation, planted};

use crate::{
    core::Core,
    quorum::configuration::Configuration,
    types::{Index, Position},
};

impl Core {
    /// True if a snapshot that ends at `position` would be accepted now.
    ///
    /// `leader_commit` is the commit index of this term's leader. A snapshot must not exceed it:
    /// its sender may lead a later term, so that the current leader may lack the snapshot's last
    /// entry. This replica would then report a match to the current leader, which would count as an
    /// acknowledgement.
    pub(crate) fn accepts_snapshot_at(&self, position: Position, leader_commit: Index) -> bool {
        let known = self.commit().max(leader_commit);
        if self.options.suspect
            || self.rows.installing().is_some()
            || position.index > known
            || position.term > self.term()
        {
            return false;
        }
        if position.index > self.commit() {
            return true;
        }
        // A snapshot at or below the commit index is useful only if the rows are lost, and the log
        // must continue from it.
        self.rows.lost && self.log.term_at(position.index) == Some(position.term)
    }

    /// Starts an installation by writing the intent.
    pub(crate) fn begin_install(&mut self, position: Position) {
        self.rows.begin_install(position);
        self.persistence.hard_state_changed();
    }

    /// Returns the snapshot to install, only once, and only when the install intent is durable.
    pub(crate) fn take_install(&mut self) -> Option<Position> {
        let durable =
            self.persistence.is_hard_state_durable() || planted(Mutation::InstallBeforeIntent);
        if durable { self.rows.take_install() } else { None }
    }

    /// Restarts the log and the configuration after a snapshot that has replaced the rows.
    ///
    /// # Panics
    ///
    /// If the installation was not requested, or if the snapshot contradicts a committed entry,
    /// which means that it belongs to another group.
    pub(crate) fn installed(
        &mut self,
        position: Position,
        configuration: Option<(Index, Configuration)>,
    ) {
        let asked = self.rows.end_install(position);
        assert!(asked, "a snapshot at {position} was installed without request");
        if self.log.term_at(position.index) == Some(position.term) {
            self.log.compact(position.index);
            self.persistence.advance(position.index);
        } else {
            assert!(
                position.index > self.commit(),
                "the snapshot at {position} belongs to another log"
            );
            // Uncommitted configurations may contradict the snapshot, so drop them.
            self.members.truncate(self.commit().next());
            self.log.reset(position);
            self.persistence.reset(position.index);
        }
        self.members.restart_at(position.index, configuration);
        self.lost_members = Index(0);
        self.rows.reset = Some(position);
        self.rows.lost = false;
        self.commit_to(position.index);
        self.restart_apply(position.index);
        self.persistence.hard_state_changed();
    }

    /// The snapshot could not be installed: restores the previous state.
    pub(crate) fn install_refused(&mut self, position: Position) {
        if self.rows.installing() == Some(position) {
            self.rows.cancel_install();
            self.persistence.hard_state_changed();
        }
    }
}
