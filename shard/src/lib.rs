//! One Raft group, as an IO-free value and as an actor.
//!
//! [`replica`] holds one group: consensus, state machine and descriptor in one IO-free value that
//! takes events and returns effects. [`lanes`] performs the effects, and is the entry point for the
//! rest of the node. Each group is an actix actor; many groups share a lane, which is one OS thread, and
//! the lane flushes the effects of all of them together.
//!
//! | folder or file | subject |
//! | --- | --- |
//! | `command` | writes, as the log carries them |
//! | `request` | operations, replies and refusals |
//! | `machine` | the deterministic state machine |
//! | `collection` | values with many items, stored as B+ trees of pages |
//! | `calls` | the interface to the code that executes scripts and commands on collections |
//! | `replica` | one replica of one group: IO-free |
//! | `status` | what other threads can read of a replica without a message |
//! | `lanes` | the threads that host replicas |
//! | `heartbeats` | one heartbeat between two lanes instead of one for each group |
//! | `admission` | admission control: memory and time budgets for requests |
//! | `throttle` | limiting writes to the rate that checkpoints can sustain |
//! | `snapshot` | sending rows to followers that the log cannot bring up to date |
//! | `lifecycle` | creating replicas, recovering them from disk, and removing them |
//! | `comparison` | the messages and the job by which replicas are compared |
//! | `forced_recovery` | the messages of a recovery from the loss of a quorum |
//! | `descriptor`, `members` | a shard's key range and its replicas |
//! | `times` | conversion between a shard's clock and wall clocks |
//! | `codec`, `format` | encoding, and the versions of encodings |
//! | `diagnosis`, `metrics` | events, slow requests, hot keys and counters, for operators |
//! | `process` | clocks, supervision of tasks, resource usage |
//! | `compat` | public paths of earlier releases |
//!
//! What is absent: other shards, routing, and the network beyond the [`outbox::Outbox`] trait.
#![forbid(unsafe_code)]

pub mod admission;
#[doc(hidden)]
pub mod border;
pub mod calls;
pub mod codec;
pub mod collection;
pub mod command;
pub mod comparison;
mod compat;
pub mod descriptor;
pub mod diagnosis;
#[doc(hidden)]
pub mod file_losses;
pub mod forced_recovery;
pub mod format;
pub mod heartbeats;
pub mod lanes;
pub mod lifecycle;
mod load_sample;
#[doc(hidden)]
pub mod loss;
pub mod machine;
pub mod members;
pub mod metrics;
mod number_map;
pub mod outbox;
pub mod process;
pub mod replica;
pub mod request;
pub mod snapshot;
pub mod status;
mod throttle;
#[doc(hidden)]
pub mod times;

pub use admission::queue::{Admission, Waiting};
pub use admission::{Account, Budget, Pace, Part, Permit, Rule};
pub use codec::{Codec, DecodeError, Reader, Writer};
pub use collection::Kind;
pub use command::{
    BatchChange, Call, Called, CalledRow, Changes, Command, CommandFailure, Condition, Decision,
    Entry, Expect, ExpireCondition, Expiry, GiftState, Guard, HandedPiece, Handover,
    HandoverOutcome, HandoverRole, HandoverStep, Happened, KeyChange, Lock, Locked, NewRow,
    OfferedGift, Origin, Requirement, RestoreStep, Restores, Restoring, Seen, StagedPages, Step,
    StepOutcome, Transaction, TransactionId, TransactionOutcome, TransactionStep, WatchKind, Write,
    WriteOutcome,
};
pub use descriptor::{Descriptor, Epoch, META_GROUP, NodeId, ReplicaDescriptor};
pub use flotilla_raft as raft;
pub use flotilla_raft::{Message, ReplicaId};
#[doc(hidden)]
pub use flotilla_storage::platform;
pub use flotilla_storage::store::{PinnedChunk, Row, row_of, rows_of};
pub use flotilla_storage::{GroupId, KeyRange, pages};
pub use format::{
    ALIAS_TOO_EARLY, FORMAT_10, FORMAT_19, FORMAT_20, FORMAT_21, FORMAT_22, FORMAT_FOUNDED,
    FORMAT_NEWEST, FORMAT_OLDEST, FORMAT_WITH_USERS, FRAMES_NEWEST, Format, is_readable,
};
pub use heartbeats::{
    Contact, Cover, Departures, LaneGeneration, LaneGenerations, LaneHeartbeat, Liveness,
    LivenessOptions, Offer,
};
pub use lanes::{
    LaneCompletion, LaneOptions, Lanes, Leadership, PostponedEvents, ShardCounters, Wiring,
};
pub use lifecycle::creation_record::CreationRecord;
pub use lifecycle::inventory::{Inventory, LatestReplica, LocalReplica, Presence, StoredGroups};
pub use lifecycle::{
    Lifecycle, LifecycleHandle, LifecycleOptions, LifecycleService, LifecycleStep, SaveInventory,
};
pub use members::{Members, Placement, ReplicaNews, ReplicaNote, ShardReport};
pub use metrics::ShardMetrics;
pub use outbox::{GroupMessage, OutboundMessage, Outbox, Piggyback};
pub use process::requeue::requeue;
pub use process::supervise::supervise;
pub use replica::effects;
pub use replica::reads::responses::{charge_response, charge_value, detach_value, is_counted};
pub use replica::reads::{ColdRead, ColdReadOutcome};
pub use replica::{
    ENTRY_BYTES_MAX, ENTRY_OVERHEAD_BYTES, Inspector, OverdueTransaction, Replica, ReplicaOptions,
    ReplicaStart,
};
pub use request::{
    Answer, ChangedPages, Consistency, CutAnswer, CutStep, ForeignLocks, HandoverAnswer,
    HandoverQuery, HandoverState, HandoverSummary, Marks, Operation, OwedRow, PinnedShard,
    ReadPointStep, Refusal, Reply, Request, ShardMoment, SharedReply, Standing, Turn, Wait,
    WaitStep,
};
pub use snapshot::{
    SnapshotEvent, SnapshotHandle, SnapshotMessage, SnapshotMetrics, SnapshotOptions, SnapshotSink,
    Snapshots,
};
pub use status::{Role, ShardLag, ShardStatus};
pub use throttle::WriteAccount;

#[doc(hidden)]
pub use compat::root::*;
