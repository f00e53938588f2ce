//! The events that a replica processes.

use crate::{
    message::Message,
    quorum::configuration::Configuration,
    types::{Entry, Index, Position, ReplicaId, Ticket},
};

/// An event. Proposals and reads return a result immediately and are therefore calls on
/// [`Raft`](crate::Raft).
#[derive(Clone, Debug)]
pub enum Event {
    /// Time passed. Needed at [`Raft::next_tick`](crate::Raft::next_tick); has no effect before.
    Tick,
    /// A message of a peer arrived. Messages may be lost, repeated, reordered and late. Invalid
    /// ones are counted and dropped.
    Receive {
        /// The sender.
        from: ReplicaId,
        /// The message.
        message: Message,
    },
    /// The writes up to and including this ticket are durable. The journal completes writes in
    /// order.
    Persisted(Ticket),
    /// Like `Persisted`, for a write whose reply the caller has already sent itself: see
    /// [`Awaits::Write`](crate::Awaits::Write).
    Answered(Ticket),
    /// Result of a [`Fetch`](crate::Fetch): entries from the journal, in order, starting with the
    /// requested index. Entries that the log no longer contains are ignored.
    Fetched {
        /// At least the first requested entry.
        entries: Vec<Entry>,
    },
    /// The journal could not serve the fetch that began at `from`. The next one follows after a
    /// heartbeat interval.
    FetchFailed {
        /// First index of the fetch.
        from: Index,
    },
    /// Compact the log up to this index, but not beyond the entries returned for applying.
    Compact(Index),
    /// Messages to this peer were dropped, or its connection was closed: appends in flight are
    /// treated as lost.
    Unreachable(ReplicaId),
    /// Campaign now instead of waiting for the election timeout. Ignored by a replica that may not
    /// lead.
    Campaign,
    /// Transfer leadership to `to`, or else to the eligible follower with the longest log.
    /// Proposals are refused during the transfer, for at most an election timeout; if no other
    /// replica has taken over by then, this one continues to lead. Ignored unless this replica
    /// leads and there is an eligible follower.
    Transfer {
        /// The next leader; `None` lets this leader choose.
        to: Option<ReplicaId>,
    },
    /// Transfer leadership to this follower if it can take over at once: like `Transfer`, but only
    /// to a follower that a reluctant leader would choose too. Ignored during a transfer.
    TransferIfReady {
        /// The next leader.
        to: ReplicaId,
    },
    /// Sets whether this replica may lead. If not, it campaigns only as a last resort, after a long
    /// time without a leader, and never on request. A leader transfers leadership, and steps down
    /// after an election timeout if no other replica has taken over. The replica still votes and
    /// acknowledges.
    MayLead(bool),
    /// Whether other replicas are preferred as leaders. A reluctant leader transfers leadership to
    /// a follower that is not reluctant, and continues to lead while there is none. A reluctant
    /// follower campaigns later than others. If all are reluctant, one of them leads.
    Reluctant(bool),
    /// Whether durable writes are slow on this replica's node, in any group, so that its vote would
    /// be late. Leadership is then handed over voluntarily only if enough other voters can elect
    /// the next leader.
    SlowDisk(bool),
    /// The state machine of this replica is lost or unreadable, as with
    /// [`Recovered::needs_snapshot`](crate::Recovered::needs_snapshot). A leader transfers leadership
    /// first.
    RowsLost,
    /// The follower has installed a snapshot of this leader that ends at `position`.
    SnapshotSent {
        /// The follower.
        to: ReplicaId,
        /// The last entry that the snapshot contains.
        position: Position,
    },
    /// The snapshot requested by [`Ready::snapshots`](crate::Ready::snapshots) was not sent. It is
    /// requested again after a pause if the follower still needs it.
    SnapshotFailed {
        /// The follower.
        to: ReplicaId,
    },
    /// A complete and verified snapshot that ends at this position is ready to be installed.
    /// Ignored unless [`Raft::accepts_snapshot_at`](crate::Raft::accepts_snapshot_at) returns true;
    /// [`Raft::installing`](crate::Raft::installing) shows whether the snapshot was accepted.
    SnapshotReceived(Position),
    /// The snapshot named by [`Ready::install`](crate::Ready::install) has replaced the rows,
    /// durably. The log now begins after it, and applying continues from there.
    SnapshotInstalled {
        /// The last entry that the snapshot contains.
        position: Position,
        /// The configuration as of the snapshot's last entry, with the index of the entry that set
        /// it; `None` if the members had not changed by then.
        configuration: Option<(Index, Configuration)>,
    },
    /// The snapshot named by [`Ready::install`](crate::Ready::install) could not be installed. The
    /// rows are certain to be unchanged, now and after a restart.
    SnapshotRefused(Position),
}
