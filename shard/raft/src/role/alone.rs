//! Forced recovery from quorum loss: one replica continues as the only voter, because most voters
//! are permanently lost.
//!
//! Only an operator can know that the voters are lost, and chooses the replica. Its log becomes
//! that of the group: all its entries will be committed, and the first new entry has a
//! configuration in which it is the only voter.
//!
//! Invariants:
//!
//! * The term of the recovery was never used. A lost voter that returns has no entry of that term,
//!   and a leader among the lost voters steps down when it sees the term.
//! * The new entries are durable before the replica leads. After a crash, either it is the only
//!   voter or nothing has changed.
//!
//! A replica that has lost its rows can still lead, as a last resort, so that another replica gets
//! its log and can then send it a snapshot (see
//! [`Core::is_last_resort`](crate::core::Core::is_last_resort)).
//!
//! What is absent: choosing the replica, and fencing off the lost ones.

use bytes::Bytes;

use crate::{
    raft::{Raft, State},
    types::{Entry, Term, Time},
};

impl Raft {
    /// Forces recovery from quorum loss: appends `payloads` as entries of `term`, and elects this
    /// replica once they are durable. They must contain a configuration with this replica as the
    /// only voter. Returns false and changes nothing if the replica is suspect or is installing a
    /// snapshot, or if `term` is out of range or not above the current term.
    ///
    /// # Panics
    ///
    /// If this replica alone is not a quorum of the resulting configuration.
    pub fn go_on_alone(&mut self, now: Time, term: Term, payloads: Vec<Bytes>) -> bool {
        let core = self.core();
        if !core.is_able_to_lead() || term <= core.term() || term >= Term::MAX {
            return false;
        }
        self.follow(now, term, None);
        let core = self.core_mut();
        for payload in payloads {
            let index = core.log.last().index.next();
            core.append(Entry { index, term, payload });
        }
        assert!(core.is_quorum_alone(), "others vote too");
        core.unopposed_since = None;
        if let State::Follower(node) = &mut self.state {
            node.role.deadline = now;
        }
        true
    }
}
