//! Reports of the journal and the checkpoints to a lane.
//!
//! After a failure of the journal the node cannot guarantee anything: it halts. A store that cannot
//! be written for a while costs only leaderships, and a damaged row only the replica that owns it.

use super::Lanes;
use super::control;
use super::shared::LanesShared;
use crate::lanes::lane::{Inbox, LaneEvent};
use crate::replica::effects::Event;
use flotilla_raft::Position;
use flotilla_storage::GroupId;
use flotilla_storage::journal::{Completion, JournalError};
use flotilla_storage::store::{CheckpointCompletion, StoreError};
use std::sync::Arc;

/// The reason given for not leading while the store cannot be written.
const STORE_UNAVAILABLE: &str = "its store cannot be written";

/// Receives the reports of the journal and the checkpoints for one lane.
pub struct LaneCompletion {
    inbox: Arc<Inbox>,
    inboxes: Vec<Arc<Inbox>>,
    shared: Arc<LanesShared>,
}

impl Lanes {
    /// The receivers of journal and checkpoint reports, in the order of the lanes.
    pub fn completions(&self) -> Vec<Arc<LaneCompletion>> {
        let completion = |inbox: &Arc<Inbox>| {
            Arc::new(LaneCompletion {
                inbox: inbox.clone(),
                inboxes: self.inner.inboxes.clone(),
                shared: self.inner.shared.clone(),
            })
        };
        self.inner.inboxes.iter().map(completion).collect()
    }
}

impl Completion for LaneCompletion {
    fn durable(&self, done: &[(GroupId, u64)]) {
        self.inbox.put(LaneEvent::Durable(done.to_vec()));
    }

    fn failed(&self, error: &JournalError) {
        self.shared.halt(&format!("the journal failed: {error}"));
    }

    fn suspected(&self, groups: &[GroupId]) {
        let suspected = groups.iter().map(|group| (*group, Event::Suspected));
        self.inbox.put(LaneEvent::Replicas(suspected.collect()));
    }
}

impl CheckpointCompletion for LaneCompletion {
    fn checkpointed(&self, done: &[(GroupId, (u64, u64))]) {
        let done = done.iter().map(|(group, (index, term))| {
            (*group, Event::Checkpointed(Position::new(*index, *term)))
        });
        self.inbox.put(LaneEvent::Replicas(done.collect()));
    }

    fn failed(&self, error: &StoreError) {
        self.shared.halt(&format!("the store failed: {error}"));
    }

    fn removed(&self, group: GroupId) {
        self.inbox.put(LaneEvent::RowsRemoved(group));
    }

    fn damaged(&self, groups: &[(GroupId, u64)]) {
        let lost = |(group, generation)| (group, Event::RowsLost { generation });
        self.inbox.put(LaneEvent::Replicas(groups.iter().copied().map(lost).collect()));
    }

    fn unavailable(&self, error: &StoreError) {
        // A full disk is no reason to step down: leaders keep serving reads and deletes.
        let may_lead = error.is_disk_full();
        control::set_may_lead(&self.shared, &self.inboxes, may_lead, STORE_UNAVAILABLE);
    }

    fn available(&self) {
        control::set_may_lead(&self.shared, &self.inboxes, true, STORE_UNAVAILABLE);
    }
}
