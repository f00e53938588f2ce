//! The effects that the caller must perform after a turn.

use crate::{
    error::ReadError,
    hard_state::HardState,
    message::Message,
    quorum::configuration::Configuration,
    types::{Entry, Index, Position, ReadId, ReplicaId, Role, Term, Ticket},
};

/// Effects of a turn. `persist` and `messages` may run in parallel: messages that depend on a write
/// stay inside the core until [`Event::Persisted`](crate::Event::Persisted) reports it. No order is
/// required beyond what the fields state.
#[derive(Clone, Debug, Default)]
pub struct Ready {
    /// Write to the journal in ticket order, then report `Persisted`.
    pub persist: Option<Persist>,
    /// Send now. Messages may be lost.
    pub messages: Vec<Envelope>,
    /// Committed entries to apply, in order, without gaps, each once. A quorum has them, but they
    /// may not be durable on this replica yet: a checkpoint must not include entries above
    /// [`Status::persisted`](crate::Status::persisted).
    pub apply: Vec<Entry>,
    /// Confirmed and refused reads.
    pub reads: Vec<ReadOutcome>,
    /// Read these entries from the journal, then report `Fetched` or `FetchFailed`. There is at
    /// most one fetch at a time.
    pub fetch: Option<Fetch>,
    /// Set if role, term or known leader changed since the last turn.
    pub role_changed: Option<RoleChange>,
    /// Followers that need a snapshot. Each is listed once, and not again until
    /// [`Event::SnapshotSent`](crate::Event::SnapshotSent) or
    /// [`Event::SnapshotFailed`](crate::Event::SnapshotFailed) reports the outcome, or this replica
    /// becomes leader again.
    pub snapshots: Vec<ReplicaId>,
    /// Install the snapshot that was reported as received; the intent to do so is durable. Then
    /// report [`Event::SnapshotInstalled`](crate::Event::SnapshotInstalled) or
    /// [`Event::SnapshotRefused`](crate::Event::SnapshotRefused).
    pub install: Option<Position>,
    /// Joint consensus can end: propose a command with this configuration. Repeated until it is
    /// proposed.
    pub leaves_joint: Option<Configuration>,
    /// More entries can be applied than fit into this `Ready`: call `ready` again.
    pub more: bool,
}

impl Ready {
    /// True if there are no effects.
    pub fn is_empty(&self) -> bool {
        self.persist.is_none()
            && self.messages.is_empty()
            && self.apply.is_empty()
            && self.reads.is_empty()
            && self.fetch.is_none()
            && self.role_changed.is_none()
            && self.snapshots.is_empty()
            && self.install.is_none()
            && self.leaves_joint.is_none()
            && !self.more
    }
}

/// A write to the journal. Hard state and entries become durable atomically.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Persist {
    /// Identifies this write.
    pub ticket: Ticket,
    /// Before writing hard state and entries, make the log begin after this position, because a
    /// snapshot has replaced everything up to it. If the journal's log contains this entry, later
    /// entries stay, else none do. The reset must be durable no later than the rest of this write.
    pub reset: Option<Position>,
    /// The hard state, if it changed.
    pub hard_state: Option<HardState>,
    /// Entries without gaps. If the journal already has an entry at the first index, replace it and
    /// everything after it. Empty if only the hard state changed.
    pub entries: Vec<Entry>,
}

/// A message and its receiver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Envelope {
    /// The receiver.
    pub to: ReplicaId,
    /// The message.
    pub message: Message,
}

/// Result of a read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReadOutcome {
    /// Id of the read.
    pub id: ReadId,
    /// Serve the read once everything up to this index is applied, or return the error to the
    /// client.
    pub result: Result<Index, ReadError>,
}

/// A request for entries from the journal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fetch {
    /// First index. The result must begin with it.
    pub from: Index,
    /// Last index. The result may end earlier.
    pub to: Index,
    /// Approximate size limit; at least one entry is returned regardless.
    pub bytes_max: usize,
}

/// Role, term and leader of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RoleChange {
    /// The role.
    pub role: Role,
    /// The term.
    pub term: Term,
    /// The leader of that term, if known; this replica itself if it leads.
    pub leader: Option<ReplicaId>,
}
