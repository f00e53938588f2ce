//! Events and effects: the interface of a replica.
//!
//! Events are all inputs of a replica; effects are all its outputs. Both are plain values, so that
//! a lane, a test or a simulation can drive it.
//!
//! What is absent: how a replica turns events into effects (the parent module), effects that report
//! with an event (`jobs`), and performing all others (`lanes`).

#[doc(hidden)]
pub use crate::compat::in_effects::*;

use crate::admission::Permit;
use crate::calls::{CallBatch, CallBatchResult};
use crate::comparison::{ComparisonOrder, RowsSum, SliceScan};
use crate::descriptor::{Descriptor, NodeId};
use crate::diagnosis::EventKind;
use crate::forced_recovery::{ForcedReconfiguration, PinnedCopy, Survivor};
use crate::format::Format;
use crate::machine::Fetched;
use crate::members::{Placement, ReplicaNote};
pub use crate::metrics::Observed;
use crate::outbox::{GroupMessage, OutboundMessage};
use crate::replica::locks::OverdueTransaction;
use crate::replica::reads::queue::ReadRequest;
use crate::replica::reads::serve::ColdRead;
use crate::request::{Answer, Refusal, Reply, Request};
use crate::snapshot::{SnapshotEvent, TransferId};
use bytes::Bytes;
use flotilla_raft::{self as raft, Index, Position, ReplicaId, Term, Time};
use flotilla_storage::journal::{ReadError, Write as JournalWrite};
use flotilla_storage::store::{Adoption, Frozen, Shard, StoreError, View};
use flotilla_storage::{GroupId, KeyRange};
use std::time::Instant;

/// The time of an event, by every relevant clock.
#[derive(Clone, Copy, Debug)]
pub struct Now {
    /// Monotonic, for Raft: read after the event, and before any of its effects is performed.
    pub time: Time,
    /// The time of the event as an `Instant`, for deadlines.
    pub instant: Instant,
    /// This node's wall clock, milliseconds since the Unix epoch.
    pub wall_ms: u64,
    /// The state of the node.
    pub conditions: Conditions,
}

impl Now {
    /// The two median wall clocks of the nodes, the earlier first, in milliseconds since the Unix
    /// epoch; `None` until the clocks have been compared. They differ when few clocks are compared
    /// and one is wrong.
    pub fn middle_ms(&self) -> Option<[u64; 2]> {
        let behind_ms = self.conditions.wall_behind_ms?;
        Some(behind_ms.map(|behind_ms| self.wall_ms.saturating_add_signed(behind_ms)))
    }

    /// The median of the nodes' wall clocks, if it is reliable.
    pub fn median_ms(&self) -> Option<u64> {
        let [earlier, later] = self.middle_ms()?;
        (later - earlier <= MEDIAN_ERROR_MS).then_some(earlier)
    }
}

/// Two wall clocks that differ by no more than this are both considered correct.
pub const MEDIAN_ERROR_MS: u64 = 1_000;

/// The state of a node that all its replicas share.
#[derive(Clone, Copy, Debug)]
pub struct Conditions {
    /// The disk is full: proposals that need space are refused.
    pub is_disk_full: bool,
    /// The disk will soon be full: no rows are kept for backups.
    pub is_disk_scarce: bool,
    /// Memtables are far above their limit: writes wait until checkpoints catch up.
    pub is_memory_full: bool,
    /// Bytes of log that each replica may always keep for followers.
    pub log_share_bytes: u64,
    /// The most bytes of log that a replica may keep, even if a follower needs more; `u64::MAX`
    /// unless all replicas of the node together keep too much.
    pub log_keep_bytes: u64,
    /// The most bytes of log that a replica holds in memory.
    pub log_cache_bytes_max: u64,
    /// How far this node's wall clock is behind the two median wall clocks of all nodes, the
    /// earlier first; `None` until the clocks have been compared.
    pub wall_behind_ms: Option<[i64; 2]>,
}

impl Default for Conditions {
    /// A healthy node.
    fn default() -> Self {
        Conditions {
            is_disk_full: false,
            is_disk_scarce: false,
            is_memory_full: false,
            log_share_bytes: u64::MAX,
            log_keep_bytes: u64::MAX,
            log_cache_bytes_max: 1 << 20,
            wall_behind_ms: Some([0; 2]),
        }
    }
}

/// An input of a replica. Other threads send it unchanged: a lane adds nothing but the group. Large
/// contents are boxed, because lanes buffer many events.
pub enum Event {
    /// Time has passed.
    Tick,
    /// An event that concerns Raft alone: `Persisted`, `Answered`, `Fetched` or `Campaign`.
    Raft(raft::Event),
    /// A request of a client.
    Request(Request),
    /// A message of another replica, and the node that sent it.
    Message(NodeId, GroupMessage),
    /// A note about a replica of the group, and the node that sent it.
    Note(NodeId, ReplicaNote),
    /// The nodes where the group's replicas should be: a leader changes the members accordingly.
    Place(Placement),
    /// The group has given all its keys away, and the meta group has recorded that, so its replicas
    /// are removed.
    GroupEnded,
    /// A [`LogRead`] has failed.
    LogUnread {
        /// The first requested index.
        from: Index,
        /// Why the entries could not be read.
        error: ReadError,
    },
    /// The result of a [`RowRead`]: rows that the next commands need.
    RowsRead {
        /// The serial of the [`RowRead`].
        serial: u64,
        /// The generation of the rows that were read: see
        /// [`Shard::generation`](flotilla_storage::store::Shard::generation).
        generation: u64,
        /// The rows, or why they could not be read.
        rows: Result<Fetched, RowsUnread>,
    },
    /// A row that was read for a client fails its checksum.
    ReadDamaged {
        /// The generation of the rows that were read.
        generation: u64,
        /// Where the reply goes.
        reply: Reply,
        /// The damaged row, as text.
        error: String,
    },
    /// A cold read needs an entry in the log before it can be served: see
    /// [`ColdReadOutcome::Unresolved`](crate::ColdReadOutcome::Unresolved).
    ReadUnresolved(Box<ReadRequest>),
    /// Messages to this node were lost.
    Unreachable(NodeId),
    /// The journal found that content of this group is damaged.
    Suspected,
    /// The replica's log is an old copy: it lacks what the replica has acknowledged.
    OldCopy,
    /// Freeze the memtable for a checkpoint.
    Freeze,
    /// Compact the log: the node keeps too much for followers.
    Trim,
    /// The result of a [`CallBatch`]; `None`: this node runs no calls.
    CallsRan {
        /// The serial of the batch.
        serial: u64,
        /// The batch's result; `None` if this node runs no calls.
        ran: Option<Box<CallBatchResult>>,
    },
    /// Search for expired rows.
    Reap,
    /// The result of a [`PageScan`]. An error carries the generation of the rows if they are
    /// damaged.
    Swept(Result<Box<DeadPages>, Option<u64>>),
    /// The result of an [`ExpiredScan`].
    Expired {
        /// The keys of expired rows.
        keys: Vec<Bytes>,
        /// The rest of the shard, which was not searched; `None` at its end.
        rest: Option<KeyRange>,
        /// The generation of the rows, if they are damaged.
        damaged: Option<u64>,
    },
    /// The checkpoint of everything through this position is durable.
    Checkpointed(Position),
    /// The store has made the shard's gift its rows, or cannot do so.
    Adopted(Box<Result<Shard, StoreError>>),
    /// An event of the snapshot service.
    Snapshot(Box<SnapshotEvent>),
    /// The replica's rows are damaged.
    RowsLost {
        /// The generation of the damaged rows: a snapshot may have replaced them since.
        generation: u64,
    },
    /// Transfer the leadership to the replica on this node; `None`: to the most up-to-date one.
    Transfer(Option<NodeId>),
    /// Transfer the leadership to the replica on the given node, if that replica can take over at
    /// once.
    TransferIfReady(NodeId),
    /// Whether replicas of this node may lead.
    MayLead(bool),
    /// Whether other nodes are preferred as leaders.
    Reluctant(bool),
    /// Every node of the cluster reads this format, so a leader upgrades its shard to it.
    RaiseFormat(Format),
    /// Forced recovery: report the state of this replica, which is on the given node. Other
    /// replicas may be lost for good.
    Describe(NodeId, Describe),
    /// Forced recovery: become the sole voter, because the other voters are lost for good.
    GoOnAlone(Box<ForcedReconfiguration>),
    /// Pin the rows of these ranges, whether the shard serves them or not, because a forced
    /// recovery is about to delete them.
    PinRows(Vec<KeyRange>, Box<dyn FnOnce(PinnedCopy) + Send>),
    /// A step of a comparison of the replicas.
    Compare(Box<ComparisonOrder>),
    /// The result of a [`SliceScan`].
    Summed {
        /// The id of the slice.
        id: u64,
        /// The generation of the rows that were read.
        generation: u64,
        /// The sum, or why the rows could not be read.
        sum: Result<Box<RowsSum>, RowsUnread>,
    },
}

/// The callback that receives a replica's state for a forced recovery. Dropped if there is no such
/// replica.
pub type Describe = Box<dyn FnOnce(Survivor) + Send>;

/// Why rows could not be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RowsUnread {
    /// The rows fail their checksums: a retry cannot help.
    #[error("damaged: {0}")]
    Damaged(String),
    /// The store cannot be read now.
    #[error("{0}")]
    Unavailable(String),
}

/// A request of a replica to the snapshot service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SnapshotOrder {
    /// Send a snapshot to a follower.
    Send {
        /// The group.
        group: GroupId,
        /// The follower.
        to: (NodeId, ReplicaId),
        /// The term in which this replica leads.
        term: Term,
    },
    /// Stop sending: this replica no longer leads.
    Cancel {
        /// The group.
        group: GroupId,
    },
    /// The reply to an offer.
    Answer {
        /// The node that sent the offer.
        from: NodeId,
        /// The offered transfer.
        transfer: TransferId,
        /// Whether the replica accepts the snapshot.
        wanted: bool,
    },
    /// Replace the shard's rows with the rows of the received snapshot. The intent to install is
    /// already durable.
    Install {
        /// The group.
        group: GroupId,
        /// The sending node.
        from: NodeId,
        /// The received transfer.
        transfer: TransferId,
    },
    /// Drop a received snapshot.
    Discard {
        /// The sending node.
        from: NodeId,
        /// The received transfer.
        transfer: TransferId,
    },
}

/// Log entries that Raft needs from the journal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogRead {
    /// The group.
    pub group: GroupId,
    /// First index.
    pub from: u64,
    /// Last index.
    pub to: u64,
    /// About the most bytes to return; at least one entry.
    pub bytes_max: u64,
}

/// Rows that the next commands need.
pub struct RowRead {
    /// The group.
    pub group: GroupId,
    /// Identifies the read; echoed in [`Event::RowsRead`].
    pub serial: u64,
    /// The rows to read from.
    pub view: View,
    /// The keys to look up.
    pub keys: Vec<Bytes>,
}

/// A search for rows that have expired.
pub struct ExpiredScan {
    /// The group.
    pub group: GroupId,
    /// The rows to search.
    pub view: View,
    /// The keys to search.
    pub range: KeyRange,
    /// Rows that expire at this time or earlier have expired.
    pub now_ms: u64,
}

/// A search for the pages of collections that no longer exist.
pub struct PageScan {
    /// The group.
    pub group: GroupId,
    /// The shard's rows at one version, without the rows that have expired by the log's time.
    pub view: View,
    /// The locks at that version.
    pub locks: std::sync::Arc<crate::machine::Locks>,
    /// The keys that were in transit at that version: their pages stay.
    pub in_transit: Vec<KeyRange>,
    /// The collection ids that were reserved at that version: their pages stay too.
    pub reserved: Vec<u128>,
    /// The shard's range at that version.
    pub range: KeyRange,
    /// The shard's format.
    pub format: Format,
    /// The lowest collection id to check.
    pub first: u128,
    /// The collections to check; `None` for all.
    pub suspects: Option<std::sync::Arc<crate::machine::Suspects>>,
}

/// The result of a [`PageScan`].
#[derive(Debug, Default)]
pub struct DeadPages {
    /// The stored keys of the orphaned pages.
    pub pages: Vec<Bytes>,
    /// Keys written by earlier releases that lie in the range reserved for pages, and can be
    /// renamed.
    pub keys: Vec<Bytes>,
    /// The scan has found pages, orphaned or not.
    pub has_met_pages: bool,
    /// Where the next search begins; `None` at the end.
    pub next: Option<u128>,
    /// The living heads that the scan has read.
    pub(crate) living: Vec<crate::machine::LivingHead>,
    /// Those that have chores, with their keys.
    pub(crate) chores: Vec<(Bytes, flotilla_storage::store::Row)>,
    /// The collections to check again: those that were spared or have chores, and dead ones, whose
    /// removal may fail.
    pub(crate) unsettled: Vec<u128>,
}

/// The outputs of some replicas; a lane collects them from all its replicas and performs them
/// together.
#[derive(Default)]
pub struct Effects {
    /// Writes to the journal, in this order.
    pub journal: Vec<JournalWrite>,
    /// Messages to other nodes.
    pub outbound: Vec<(NodeId, OutboundMessage)>,
    /// Reads of the journal; answered by the entries for Raft, or by [`Event::LogUnread`].
    pub log_reads: Vec<LogRead>,
    /// Reads of rows, for the read pool; answered by [`Event::RowsRead`].
    pub row_reads: Vec<RowRead>,
    /// Reads of clients, for the read pool, which replies to them itself.
    pub cold_reads: Vec<ColdRead>,
    /// Searches, for the read pool; answered by [`Event::Expired`].
    pub expired_scans: Vec<ExpiredScan>,
    /// Searches, for the read pool; answered by [`Event::Swept`].
    pub page_scans: Vec<PageScan>,
    /// Sums of rows, for the read pool; answered by [`Event::Summed`].
    pub slice_scans: Vec<SliceScan>,
    /// Calls to run; answered by [`Event::CallsRan`].
    pub calls: Vec<CallBatch>,
    /// Transactions for this node's router to resolve. They may be lost, since they are reported
    /// again.
    pub overdue: Vec<OverdueTransaction>,
    /// Shards whose handovers this node's router should continue. They may be lost, since they are
    /// reported again.
    pub handovers: Vec<Descriptor>,
    /// Frozen memtables, for the checkpoint.
    pub frozen: Vec<Frozen>,
    /// Groups that adopt their gifts, after `frozen`; answered by [`Event::Adopted`].
    pub adoptions: Vec<(GroupId, Adoption)>,
    /// Groups whose gifts are to be removed unless they may still adopt them, before `frozen` is submitted.
    pub unneeded_gifts: Vec<GroupId>,
    /// Requests to the snapshot service, to be sent after `frozen`.
    pub snapshots: Vec<SnapshotOrder>,
    /// Observations for the metrics.
    pub observed: Vec<Observed>,
    /// Events for operators.
    pub happened: Vec<OperatorEvent>,
    /// Replicas that their groups have removed: to be closed, and their data deleted.
    pub died: Vec<(GroupId, ReplicaId)>,
    /// Groups whose rows and gifts are to be deleted, after `frozen` was submitted.
    pub removed: Vec<GroupId>,
    /// A replica found that the node's data is an old copy.
    pub is_old_copy: bool,
    /// Number of batches of events that caused these effects.
    pub wakeups: u64,
    /// Number of linearizable reads that were served under a lease.
    pub reads_by_lease: u64,
    /// Number of linearizable reads that needed a round of heartbeats.
    pub reads_by_round: u64,
}

/// A human-readable event that a replica reports to operators.
#[derive(Clone, Debug)]
pub struct OperatorEvent {
    /// The event's category.
    pub kind: EventKind,
    /// The replica's group.
    pub group: GroupId,
    /// See [`NodeEvent::text`](crate::diagnosis::NodeEvent::text).
    pub text: String,
}

impl Effects {
    /// The most effects of one kind for which buffer capacity is kept from one flush to the next.
    const ROOM_MAX: usize = 4096;

    /// Takes all effects, and leaves buffers of about the same capacity: buffers that grow from
    /// nothing at each flush would copy their contents again and again.
    pub(crate) fn take(&mut self) -> Effects {
        let room = |length: usize| length.min(Effects::ROOM_MAX);
        let next = Effects {
            journal: Vec::with_capacity(room(self.journal.len())),
            outbound: Vec::with_capacity(room(self.outbound.len())),
            observed: Vec::with_capacity(room(self.observed.len())),
            ..Effects::default()
        };
        std::mem::replace(self, next)
    }
}

/// Refuses an admitted request. It does not count towards the node's measured pace.
pub fn refuse(reply: Reply, mut permit: Permit, refusal: Refusal, effects: &mut Effects) {
    permit.note_unserved();
    drop(permit);
    answer(reply, Err(refusal), effects);
}

/// Sends the reply: directly within the process, as an outbound message to another node.
pub fn answer(reply: Reply, result: Result<Answer, Refusal>, effects: &mut Effects) {
    match reply {
        // A caller that no longer waits has dropped its future; the work is done all the same.
        Reply::Oneshot(sender) => drop(sender.send(result)),
        Reply::Peer { node, id } => {
            effects.outbound.push((node, OutboundMessage::Reply { id, result }))
        }
        Reply::Shared(reply) => {
            if let Some(reply) = reply.take() {
                answer(reply, result, effects);
            }
        }
    }
}
