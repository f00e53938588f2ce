//! What other threads can read of a replica without sending it a message: its status as a few atomics, counters of its
//! requests (`request_counters`), and under a lease its rows (`direct_reads`).
//!
//! Routers look up the leader here without a lock; status pages read the rest. Each field was exact at some recent moment,
//! but not all fields at the same moment.

pub(crate) mod direct_reads;
mod request_counters;

#[doc(hidden)]
pub use crate::load_sample::{LoadSample, SampledTransaction};

use crate::descriptor::{Descriptor, Epoch, META_GROUP, NodeId};
use crate::format::Format;
use crate::members::{Members, ShardReport};
use crate::request::{Answer, Operation};
use crate::status::direct_reads::GrantSlot;
use crate::status::request_counters::RequestCounters;
use flotilla_raft::{Index, Raft, ReplicaId, Role as RaftRole, Time};
use flotilla_storage::store::{KeysGauge, Shard};
use flotilla_storage::{GroupId, KeyRange};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// The change of size, in bytes, after which the pages of a shard are summed again.
const PAGES_SUMMED_EVERY: u64 = 16 << 20;

/// A replica's role in its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Takes writes and serves reads.
    Leader,
    /// Follows a leader, or waits for one.
    Follower,
    /// Requests votes.
    Candidate,
}

impl Role {
    /// One of `leader`, `follower`, `candidate`.
    pub fn as_str(self) -> &'static str {
        match self {
            Role::Leader => "leader",
            Role::Follower => "follower",
            Role::Candidate => "candidate",
        }
    }
}

/// One shard, from the view of its replica on this node.
#[derive(Clone, Debug)]
pub struct ShardStatus {
    /// The group.
    pub group: GroupId,
    /// The shard's keys.
    pub range: KeyRange,
    /// The epoch of the shard's descriptor.
    pub epoch: Epoch,
    /// This replica's role.
    pub role: Role,
    /// The leader's node, if known.
    pub leader: Option<NodeId>,
    /// This replica's term.
    pub term: u64,
    /// The last entry in this replica's log.
    pub last_index: u64,
    /// The last entry that this replica knows to be committed.
    pub commit_index: u64,
    /// The last entry that this replica has applied.
    pub applied_index: u64,
    /// The last entry that is durable in this replica's journal.
    pub persisted_index: u64,
    /// About how many keys the shard holds.
    pub keys_estimate: u64,
    /// The replica lost journal content: it neither votes nor acknowledges.
    pub suspect: bool,
    /// The replica's rows are damaged or lost: it votes and keeps the log, and waits for a snapshot.
    pub needs_snapshot: bool,
    /// A snapshot is replacing the replica's rows.
    pub installing: bool,
    /// The replica leads and serves reads under a lease, as of its last turn.
    pub leased: bool,
    /// The nodes that host replicas of the shard.
    pub nodes: Vec<NodeId>,
}

/// Replicas of one shard that lag behind, as far as this replica knows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ShardLag {
    /// The group.
    pub group: GroupId,
    /// Number of committed entries that this replica has not applied, if any of them was committed
    /// more than a second ago; else 0.
    pub entries: u64,
    /// The nodes whose replicas have not acknowledged entries that were committed a second ago;
    /// known only on the leader.
    pub nodes_behind: Vec<NodeId>,
    /// Time without a known leader; `None` if the leader is known.
    pub leaderless_for: Option<Duration>,
    /// A leader has been known since the replica was opened.
    pub had_leader: bool,
}

/// The shared atomics. One writer, the replica; any number of readers.
#[derive(Debug, Default)]
pub struct PublishedStatus {
    /// The replica's id.
    replica: u64,
    role: AtomicU8,
    /// The leader's node id; 0 if unknown.
    leader: AtomicU64,
    term: AtomicU64,
    last_index: AtomicU64,
    commit_index: AtomicU64,
    applied_index: AtomicU64,
    persisted_index: AtomicU64,
    /// Read on demand, because the store may correct its estimate while the replica sleeps.
    keys: Mutex<KeysGauge>,
    bytes_estimate: AtomicU64,
    memory_bytes: AtomicU64,
    pub(crate) requests: RequestCounters,
    pub(crate) grant: GrantSlot,
    pub(crate) damage: Mutex<DamageReport>,
    suspect: AtomicBool,
    needs_snapshot: AtomicBool,
    installing: AtomicBool,
    restoring: AtomicBool,
    handing_over: AtomicBool,
    /// At its last compaction, the log kept entries for a follower that the other replicas have dropped.
    pub(crate) has_needed_log: AtomicBool,
    /// About the stored bytes of the pages of collections, and the size of the shard when they were summed.
    pub(crate) page_bytes: AtomicU64,
    pages_summed_at: AtomicU64,
    leased: AtomicBool,
    has_pending: AtomicBool,
    stalled: AtomicBool,
    format: AtomicU8,
    lag_entries: AtomicU64,
    /// One bit for each replica that lags behind, by its position in the descriptor.
    behind: AtomicU64,
    /// Since when no leader is known; 0 while one is known.
    leaderless_since: AtomicU64,
    had_leader: AtomicBool,
    /// When the leader first saw the oldest lock; 0: there is none, or the replica does not lead.
    locked_since: AtomicU64,
}

/// What an operator has to know about a replica's damage.
#[doc(hidden)]
#[derive(Clone, Debug, Default)]
pub struct DamageReport {
    /// Damage that no snapshot will repair, and its remedy. The text completes "shard 7 ".
    pub problem: Option<String>,
    /// A committed entry needs a row that cannot be read.
    pub has_waiting_entry: bool,
    /// The replica leads as a last resort, and refuses writes.
    pub is_read_only: bool,
    /// The keys that the replay at this start has given up.
    pub guess: Option<std::sync::Arc<crate::machine::Guess>>,
}

impl PublishedStatus {
    /// The replica's damage.
    #[doc(hidden)]
    pub fn damage(&self) -> DamageReport {
        self.damage.lock().clone()
    }

    /// The status of a replica that has not had a turn yet.
    pub(crate) fn of(replica: ReplicaId) -> PublishedStatus {
        PublishedStatus { replica: replica.0, ..PublishedStatus::default() }
    }

    /// The replica's id.
    pub(crate) fn replica(&self) -> ReplicaId {
        ReplicaId(self.replica)
    }

    /// The leader's node as the replica knows it.
    pub fn leader_node(&self) -> Option<NodeId> {
        match self.leader.load(Relaxed) {
            0 => None,
            node => Some(NodeId(node)),
        }
    }

    /// The answer to a get or a page that began before `now`, if the replica lets this thread read its rows. Unless it
    /// `may_block`, only rows in memory are found.
    pub fn read_directly(&self, now: Time, read: &Operation, may_block: bool) -> Option<Answer> {
        self.grant.read(now, read, may_block)
    }

    /// The replica's role.
    pub fn role(&self) -> Role {
        match self.role.load(Relaxed) {
            2 => Role::Leader,
            1 => Role::Candidate,
            _ => Role::Follower,
        }
    }

    /// True while a proposal of this replica has no outcome yet.
    pub fn has_pending(&self) -> bool {
        self.has_pending.load(Relaxed)
    }

    /// True while writes are stalled until the store has merged earlier ones, which fill the
    /// memory.
    pub fn is_stalled(&self) -> bool {
        self.stalled.load(Relaxed)
    }

    /// The shard's format, as far as the replica has applied its log; 0 before its first turn.
    pub fn format(&self) -> Format {
        self.format.load(Relaxed)
    }

    /// True while a backup is being restored: its keys are closed.
    pub fn is_restoring(&self) -> bool {
        self.restoring.load(Relaxed)
    }

    /// True while the shard is in a handover, and afterwards until its store knows its new size.
    pub fn is_handing_over(&self) -> bool {
        self.handing_over.load(Relaxed)
    }

    /// How long this leader has seen the oldest lock of a transaction at `now`; `None` without one.
    pub fn oldest_lock(&self, now: Time) -> Option<Duration> {
        let since = self.locked_since.load(Relaxed);
        (since > 0).then(|| now.since(Time(since)))
    }

    /// About how many bytes the shard's keys and values have.
    pub fn bytes_estimate(&self) -> u64 {
        self.bytes_estimate.load(Relaxed)
    }

    /// Bytes of the shard's rows in memory.
    pub fn memory_bytes(&self) -> u64 {
        self.memory_bytes.load(Relaxed)
    }

    /// All fields, with the shard's data from `descriptor`.
    pub fn snapshot(&self, descriptor: &Descriptor) -> ShardStatus {
        let keys = self.keys.lock().clone();
        ShardStatus {
            group: descriptor.group,
            range: descriptor.range.clone(),
            epoch: descriptor.epoch,
            role: self.role(),
            leader: self.leader_node(),
            term: self.term.load(Relaxed),
            last_index: self.last_index.load(Relaxed),
            commit_index: self.commit_index.load(Relaxed),
            applied_index: self.applied_index.load(Relaxed),
            persisted_index: self.persisted_index.load(Relaxed),
            keys_estimate: keys.get(),
            suspect: self.suspect.load(Relaxed),
            needs_snapshot: self.needs_snapshot.load(Relaxed),
            installing: self.installing.load(Relaxed),
            leased: self.leased.load(Relaxed),
            nodes: descriptor.replicas.iter().map(|replica| replica.node).collect(),
        }
    }

    /// The replicas that lag behind at `now`.
    pub fn lag(&self, now: Time, descriptor: &Descriptor) -> ShardLag {
        let behind = self.behind.load(Relaxed);
        let replicas = descriptor.replicas.iter().enumerate();
        let since = self.leaderless_since.load(Relaxed);
        ShardLag {
            group: descriptor.group,
            entries: self.lag_entries.load(Relaxed),
            nodes_behind: replicas
                .filter(|(place, _)| behind & (1 << (place % 64)) != 0)
                .map(|(_, replica)| replica.node)
                .collect(),
            leaderless_for: (since > 0).then(|| now.since(Time(since))),
            had_leader: self.had_leader.load(Relaxed),
        }
    }

    pub(crate) fn publish_lag(&self, raft: &Raft, shard: &Descriptor, entries: u64, due: Index) {
        let place = |id| shard.replicas.iter().position(|replica| replica.replica == id);
        let places = raft.followers_below(due).filter_map(place);
        self.behind.store(places.fold(0, |bits, place| bits | (1 << (place % 64))), Relaxed);
        self.lag_entries.store(entries, Relaxed);
    }

    /// True if a lagging voter would need a snapshot from any other leader.
    pub(crate) fn keeps_log_for_voter(&self) -> bool {
        self.has_needed_log.load(Relaxed) && self.behind.load(Relaxed) != 0
    }

    /// The replica no longer votes, acknowledges or serves.
    pub(crate) fn is_suspect(&self) -> bool {
        self.suspect.load(Relaxed)
    }

    pub(crate) fn suspect(&self) {
        self.suspect.store(true, Relaxed);
        self.leased.store(false, Relaxed);
        self.stalled.store(false, Relaxed);
        self.locked_since.store(0, Relaxed);
        self.role.store(0, Relaxed);
        self.leader.store(0, Relaxed);
    }

    pub(crate) fn publish_rows(&self, needs_snapshot: bool, installing: bool, restoring: bool) {
        self.restoring.store(restoring, Relaxed);
        self.needs_snapshot.store(needs_snapshot, Relaxed);
        self.installing.store(installing, Relaxed);
    }

    pub(crate) fn publish_handover(&self, is_handing_over: bool) {
        self.handing_over.store(is_handing_over, Relaxed);
    }

    /// Sums the bytes of the pages again if the shard's size has changed much.
    pub(crate) fn publish_pages(&self, shard: &Shard) {
        let bytes = self.bytes_estimate();
        if bytes.abs_diff(self.pages_summed_at.load(Relaxed)) >= PAGES_SUMMED_EVERY {
            self.pages_summed_at.store(bytes, Relaxed);
            self.page_bytes
                .store(shard.view().stored_bytes_in(&flotilla_storage::pages::range()), Relaxed);
        }
    }

    pub(crate) fn publish_lock(&self, since: Option<Time>) {
        self.locked_since.store(since.map_or(0, |since| since.0.max(1)), Relaxed);
    }

    pub(crate) fn publish_format(&self, format: Format) {
        self.format.store(format, Relaxed);
    }

    pub(crate) fn publish_pending(&self, has_pending: bool) {
        self.has_pending.store(has_pending, Relaxed);
    }

    pub(crate) fn publish_stall(&self, is_stalled: bool) {
        self.stalled.store(is_stalled, Relaxed);
    }

    /// Updates the sizes of the rows. Reads the memtables, so it is skipped while nothing has
    /// changed there.
    pub(crate) fn count_rows(&self, shard: &Shard) {
        *self.keys.lock() = shard.keys_gauge();
        let rows = shard.rows_estimate();
        self.bytes_estimate.store(rows.saturating_mul(shard.row_bytes_estimate()), Relaxed);
        self.memory_bytes.store(shard.memory_bytes(), Relaxed);
    }

    pub(crate) fn publish(&self, now: Time, raft: &Raft, leader: Option<NodeId>, applied: Index) {
        self.leased.store(raft.lease_read(now).is_some(), Relaxed);
        let role = match raft.role() {
            RaftRole::Leader => 2,
            RaftRole::Candidate | RaftRole::PreCandidate => 1,
            RaftRole::Follower => 0,
        };
        self.role.store(role, Relaxed);
        self.leader.store(leader.map_or(0, |node| node.0), Relaxed);
        if leader.is_some() {
            self.leaderless_since.store(0, Relaxed);
            self.had_leader.store(true, Relaxed);
        } else if self.leaderless_since.load(Relaxed) == 0 {
            self.leaderless_since.store(now.0.max(1), Relaxed);
        }
        self.term.store(raft.term().0, Relaxed);
        self.last_index.store(raft.last().index.0, Relaxed);
        self.commit_index.store(raft.commit().0, Relaxed);
        self.applied_index.store(applied.0, Relaxed);
        self.persisted_index.store(raft.persisted_index().0, Relaxed);
    }
}

/// A replica's atomics with its descriptor, as lanes share them.
#[derive(Clone, Debug)]
pub struct SharedStatus {
    /// The shard.
    pub descriptor: Arc<Descriptor>,
    /// The shard's members.
    pub members: Arc<Members>,
    /// The atomics.
    pub status: Arc<PublishedStatus>,
    /// The node of [`Descriptor::preferred`], cached here so that a walk over all shards has no
    /// cache miss for it.
    pub(crate) preferred: NodeId,
}

impl SharedStatus {
    /// The shared status of a replica whose shard is described by `report`.
    pub(crate) fn new(report: ShardReport, status: Arc<PublishedStatus>) -> SharedStatus {
        let ShardReport { descriptor, members } = report;
        let preferred = descriptor.preferred().node;
        SharedStatus {
            descriptor: Arc::new(descriptor),
            members: Arc::new(members),
            status,
            preferred,
        }
    }

    /// The group with its members.
    pub(crate) fn report(&self) -> ShardReport {
        ShardReport {
            descriptor: Descriptor::clone(&self.descriptor),
            members: Members::clone(&self.members),
        }
    }

    /// False for the meta group, which has no keys of users.
    pub(crate) fn is_shard(&self) -> bool {
        self.descriptor.group != META_GROUP
    }

    /// True for a shard with keys. False for the meta group, and for a shard that waits for its
    /// first keys or its removal: clients do not depend on these.
    pub(crate) fn has_keys(&self) -> bool {
        self.is_shard() && !self.descriptor.range.is_empty()
    }
}
