//! One Raft group, as an IO-free value and as an actor.
//!
//! [`replica`] holds one group: consensus, state machine and descriptor in one IO-free value that
//! takes events and returns effects. [`lane`] performs the effects. Each group is an actix actor;
//! many groups share a lane, which is one OS thread, and the lane flushes the effects of all of
//! them together. [`lanes`] is the entry point for the rest of the node.
//!
//! | folder or file | subject |
//! | --- | --- |
//! | `command` | changes of rows, as the log carries them |
//! | `request` | operations, replies and refusals |
//! | `machine` | applying commands: deterministic |
//! | `replica` | one replica of one group: IO-free |
//! | `lane`, `lanes` | one thread that hosts replicas; all such threads of a node |
//! | `heartbeats` | one heartbeat between two lanes instead of one for each group |
//! | `admission` | memory and time budgets for requests and responses |
//! | `throttle` | writes go no faster than checkpoints can follow |
//! | `snapshot` | sending rows to followers that the log cannot bring up to date |
//! | `birth`, `inventory`, `lifecycle` | replicas that begin and end on a node |
//! | `collection` | values with many items, in trees of pages |
//! | `recovery` | from the data on disk to a replica that can start |
//! | `diagnosis` | events, slow requests and hot keys, for operators |
//! | `long_wait` | waits of many seconds that tests shorten |
//! | `usage` | what the process takes from its machine |
//!
//! What is absent: other shards, routing, and the network beyond the [`outbox::Outbox`] trait.
#![forbid(unsafe_code)]

pub mod admission;
pub mod birth;
pub mod calls;
mod clock;
pub mod codec;
pub mod collection;
pub mod command;
mod demand;
pub mod descriptor;
pub mod diagnosis;
pub mod format;
mod grant;
pub mod heartbeats;
pub mod inventory;
pub mod lane;
pub mod lanes;
pub mod lifecycle;
pub mod long_wait;
pub mod machine;
pub mod members;
pub mod metrics;
pub mod outbox;
mod postponed;
pub mod recovery;
pub mod replica;
pub mod request;
pub mod snapshot;
pub mod status;
mod supervise;
pub mod survivors;
mod throttle;
pub mod usage;

pub use admission::queue::{Admission, Waiting};
pub use admission::responses::{charge_response, detach_value, is_counted};
pub use admission::{Account, Budget, Pace, Part, Permit, Rule};
pub use birth::Birth;
pub use codec::{Codec, DecodeError, Reader, Writer};
pub use collection::Kind;
pub use command::{
    BatchChange, Call, Called, CalledRow, Changes, Command, CommandFailure, Condition, Decision,
    Entry, Expect, ExpireCondition, Expiry, Guard, HandedPiece, Handover, HandoverOutcome,
    HandoverRole, HandoverStep, Happened, KeyChange, Lock, Locked, NewRow, Origin, Requirement,
    RestoreStep, Restores, Restoring, Seen, Step, StepOutcome, Transaction, TransactionId,
    TransactionOutcome, TransactionStep, Write, WriteOutcome,
};
pub use descriptor::{Descriptor, Epoch, META_GROUP, NodeId, ReplicaDescriptor};
pub use flotilla_raft as raft;
pub use flotilla_raft::{Message, ReplicaId};
pub use flotilla_storage::store::{PinnedChunk, Row};
pub use flotilla_storage::{GroupId, KeyRange, pages};
pub use format::{
    ALIAS_TOO_EARLY, FORMAT_10, FORMAT_20, FORMAT_FOUNDED, FORMAT_NEWEST, FORMAT_OLDEST,
    FORMAT_WITH_ADMIN_QUESTIONS, FORMAT_WITH_CLIENTS, FORMAT_WITH_COLLECTIONS,
    FORMAT_WITH_INQUIRIES, FORMAT_WITH_LIMITS, FORMAT_WITH_LONG_ENTRIES, FORMAT_WITH_SPLITS,
    FORMAT_WITH_TRANSACTIONS, FORMAT_WITH_USERS, FORMAT_WITH_WATCHES, FRAMES_NEWEST, Format,
    frames_format, is_readable, stored_format,
};
pub use heartbeats::{
    Contact, Cover, Departures, LaneGeneration, LaneGenerations, LaneHeartbeat, Liveness,
    LivenessOptions, Offer,
};
pub use inventory::{Found, Inventory, LatestReplica, Presence, Present};
pub use lane::Wiring;
pub use lanes::{LaneCompletion, LaneOptions, Lanes, Leadership, ShardReading};
pub use lifecycle::{
    Lifecycle, LifecycleHandle, LifecycleOptions, LifecycleService, LifecycleStep, SaveInventory,
};
pub use members::{Members, Placement, ReplicaNews, ReplicaNote, ShardReport};
pub use metrics::ShardMetrics;
pub use outbox::{GroupMessage, OutboundMessage, Outbox, Piggyback};
pub use postponed::Postponed;
pub use replica::effects;
pub use replica::reads::{ColdRead, ColdReadOutcome};
pub use replica::{
    ENTRY_BYTES_MAX, ENTRY_OVERHEAD_BYTES, Inspector, Overdue, Replica, ReplicaOptions,
    ReplicaStart,
};
pub use request::{
    Answer, Consistency, CutAnswer, CutStep, HandoverAnswer, HandoverQuery, HandoverState, Marks,
    Operation, PinnedShard, Refusal, Reply, Request, SharedReply, Standing, Turn, Wait, WaitStep,
};
pub use snapshot::{
    SnapshotEvent, SnapshotHandle, SnapshotMessage, SnapshotMetrics, SnapshotOptions, SnapshotSink,
    Snapshots,
};
pub use status::{Role, ShardLag, ShardStatus};
pub use supervise::supervise;
pub use throttle::WriteAccount;
