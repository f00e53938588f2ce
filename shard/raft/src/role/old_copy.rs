//! Elections of a replica that was started from an old copy of its data.
//!
//! The replica starts in a term that no replica has reached, so it cannot vote twice in a term. A
//! leader of an earlier term, which still counts acknowledgements that the replica has forgotten,
//! sees the new term and steps down.
//!
//! The copy lacks votes that the replica cast and entries that it acknowledged
//! ([`Options::campaign_from`]). A majority that includes such replicas may lack a committed entry
//! that another voter still has. So until the replica has caught up with a leader:
//!
//! * It wins a pre-vote at once only if **all** voters grant it.
//! * One rejection loses the pre-vote: that voter's log is newer, and it will campaign itself.
//! * It ignores leadership transfers: the leader may count acknowledgements that the replica has
//!   forgotten.
//! * A majority is enough once there was neither a leader nor a rejection for [`SILENCE_TIMEOUTS`].
//!   The pre-vote is retried meanwhile, since lost requests are never answered.
//!
//! Only the last rule depends on time: voters that may be permanently lost must not block the group
//! forever. If such a voter is alive but unreachable for that long, entries that only its log
//! contains are lost.
//!
//! What is absent: rules for replicas that have forgotten nothing. They campaign as usual and need
//! only a majority, even one that includes old copies. A voter that rejects the old copies but
//! cannot lead itself blocks them until it is stopped.
//!
//! [`Options::campaign_from`]: crate::Options::campaign_from

use crate::{
    core::Core,
    types::{Index, Term, Time},
};

/// Election timeouts after which silent voters count as lost: 19 seconds with a timeout of 300 ms.
/// After a restart, nodes need a few seconds to connect, and several times as long on a busy
/// machine.
const SILENCE_TIMEOUTS: u32 = 64;

impl Core {
    /// The term in which this replica campaigns.
    pub(crate) fn next_term(&self) -> Term {
        self.term().next().max(self.options.campaign_from)
    }

    /// True if this replica was started from an old copy of its data and has not yet caught up with
    /// a leader's commit index.
    pub(crate) fn is_old_copy(&self) -> bool {
        self.unopposed_since.is_some()
    }

    /// True if a majority does not suffice for a pre-vote of this replica.
    pub(crate) fn needs_all_voters(&self, now: Time) -> bool {
        let silence_max = self.options.election_timeout * SILENCE_TIMEOUTS;
        let since = self.unopposed_since.map(|since| since.max(self.led_at));
        since.is_some_and(|since| now.since(since) < silence_max)
    }

    /// Records that a voter rejected this replica, which restarts an old copy's wait for silent
    /// voters.
    pub(crate) fn note_rejection(&mut self, now: Time) {
        self.unopposed_since = self.unopposed_since.map(|_| now);
    }

    /// Clears the old-copy state once this replica has caught up. Its log agrees with the leader's
    /// up to `received`, and `commit` is the leader's commit index. That index must be at an entry
    /// of the current term, which proves that it covers all earlier commits.
    pub(crate) fn clear_old_copy_if_caught_up(&mut self, received: Index, commit: Index) {
        if self.is_old_copy() && commit <= received && self.log.term_at(commit) == Some(self.term())
        {
            self.unopposed_since = None;
        }
    }
}
