//! One simulated node: a permanent disk and clock, and an `Incarnation`, the process run that ends
//! with each crash.
//!
//! An incarnation is assembled as in a real node: journal, store, recovery of each group, replicas,
//! checkpoints, snapshots, router. All of that is the product's code; only the wiring is made here.
//!
//! What is absent: the cluster's bootstrap, which has tests of its own, sockets, and settings.

pub mod disk;
pub mod effects;
pub mod jobs;
pub mod journal;
mod lane;
pub mod mailbox;
pub mod replica_lifecycle;
pub mod router_tasks;

use std::collections::BTreeMap;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use flotilla_router::cluster::upgrade::{Marks, Upgrade};
use flotilla_router::transport::{Inbound, Transport};
use flotilla_router::{Environment, Router, RouterMetrics, RouterOptions};
use flotilla_shard::lanes::PostponedEvents;
use flotilla_shard::lifecycle::recovery::{self, StartOptions, StoredReplica};
use flotilla_shard::machine::ShardMeta;
use flotilla_shard::raft::{Leases, Limits, Position};
use flotilla_shard::replica::LogBudget;
use flotilla_shard::replica::OrphanPins;
use flotilla_shard::snapshot::SnapshotWork;
use flotilla_shard::status::PublishedStatus;
use flotilla_shard::{
    Budget, Descriptor, FORMAT_19, FORMAT_20, FORMAT_21, FORMAT_NEWEST, FORMAT_OLDEST, Format,
    GroupId, Inventory, Lifecycle, Liveness, LivenessOptions, NodeId, Outbox, Replica, ReplicaId,
    ReplicaOptions, ReplicaStart, SnapshotHandle, SnapshotMetrics, SnapshotOptions, SnapshotSink,
    Snapshots,
};
use flotilla_storage::journal::{Journal, JournalOptions, JournalReader, Recovery};
use flotilla_storage::sim::SimFs;
use flotilla_storage::store::{
    BlockProber, CheckpointCompletion, CheckpointHandle, CheckpointWork, Checkpointer, ShardState,
    Store, StoreError, StoreMetrics, StoreOptions,
};
use prometheus::Registry;
use tokio::runtime::Handle;

use self::disk::{JOURNAL, SpaceMonitor};
use self::jobs::Interpreter;
use self::journal::SimJournal;
use self::mailbox::Mailbox;
use self::replica_lifecycle::ReplicaLifecycle;
use self::router_tasks::Tasks;
use super::clock::{ClockReading, Nanos, NodeClock, nanos};
use super::judges::Group;
use super::observers::replica::LogObserver;
use super::options::Options;
use super::state::{SimState, name};

/// Memory budget for requests: more than any simulated run needs.
const BUDGET_BYTES: u64 = 64 << 20;

/// A simulated node, with the state that survives its crashes.
pub struct Node {
    /// The node's index, from 0.
    pub at: usize,
    /// The node's disk.
    pub fs: SimFs,
    /// The store's file on the node's disk.
    pub place: disk::SimStoreFile,
    /// The node's clock.
    pub clock: NodeClock,
    /// The current incarnation; `None` while the node is down.
    pub life: Option<Incarnation>,
    /// The number of the node's incarnations so far.
    pub lives: u64,
    /// True once the creation of all the node's initial groups is durable.
    is_born: bool,
    /// The format marks of the node's data directory.
    pub marks: Marks,
    /// The node is paused until this time.
    pub paused_until: Nanos,
    /// Syncs are slow until this time.
    pub stalled_until: Nanos,
    /// True if synced data on the node's disk was damaged.
    pub is_rotten: bool,
    /// True while the node's disk is nearly full.
    pub is_full: bool,
    /// True if a disk fault is armed, and will strike at a later operation.
    pub is_armed: bool,
    /// True if the node's disk is lost, so that it never starts again.
    pub is_lost: bool,
    /// True if the node stays down until the faults have ended.
    pub is_away: bool,
}

/// A replica on this node.
pub struct HostedReplica {
    /// The replica's id.
    pub id: ReplicaId,
    /// The product's replica.
    pub replica: Replica,
    /// The replica's published status.
    pub status: Arc<PublishedStatus>,
    /// The replica's observed log, for the judges.
    pub book: LogObserver,
    /// When a preferred replica of a group without a leader campaigns next.
    pub eager_at: Nanos,
    /// The end of the period in which a preferred replica campaigns without waiting for its
    /// election timeout.
    pub eager_until: Nanos,
    /// The events that the lane holds back for the replica.
    pub postponed: PostponedEvents,
    /// The position of a snapshot that has replaced the replica's rows since its last turn.
    pub installed: Option<Position>,
}

/// One process run of a node, from a start until the next crash.
pub struct Incarnation {
    /// The node's index.
    pub at: usize,
    /// The sequence number of this process run among all runs of its node.
    pub number: u64,
    /// The queues between the node's parts.
    pub mailbox: Mailbox,
    /// The time that the node's parts read.
    pub reading: ClockReading,
    /// The router.
    pub router: Router,
    /// Receives messages of other nodes.
    pub sink: Arc<dyn Inbound>,
    /// The journal.
    pub journal: SimJournal,
    /// Reads of the log.
    pub reader: JournalReader,
    /// Queue for frozen memtables.
    pub checkpoint_handle: CheckpointHandle,
    /// The checkpoints.
    pub checkpoints: CheckpointWork,
    /// Queue for snapshot orders.
    pub snapshot_handle: SnapshotHandle,
    /// The monitor of the disk's free space.
    pub room: SpaceMonitor,
    /// Runs the calls of the router.
    pub interpreter: Arc<Interpreter>,
    /// The snapshot service.
    pub snapshots: SnapshotWork,
    /// Heartbeats on behalf of all groups.
    pub liveness: Rc<Liveness>,
    /// The pins of removed replicas.
    orphan_pins: OrphanPins,
    log_budget: Arc<LogBudget>,
    /// Milliseconds from this node's steady clock to the two middle values of the nodes' wall
    /// clocks.
    pub middle_ms: Option<[i64; 2]>,
    /// The replicas on this node, by group.
    pub replicas: BTreeMap<GroupId, HostedReplica>,
    /// Starts and removes replicas, in place of the product's thread for that.
    pub lifecycle: ReplicaLifecycle,
    /// Probes bad blocks, in place of the product's thread for that.
    pub prober: BlockProber,
    /// True if synced data on the disk was damaged before this incarnation started.
    pub is_rotten: bool,
    /// The process dies after this many effects.
    pub effects_left: Option<u64>,
    /// The power fails when the next round is in the page cache.
    pub dies_unsynced: bool,
    /// When the memtables were last frozen, by local time.
    pub frozen_at: Nanos,
    /// True if the replicas were last told that the disk is slow, so that they are reluctant to
    /// lead.
    pub is_reluctant: bool,
    /// The newest format that this release reads.
    pub release: Format,
    /// The node's part in the agreement on the next format.
    pub upgrade: Upgrade,
    /// Which of the node's steps are scheduled.
    pub due: ScheduledSteps,
    /// The router's tasks.
    pub tasks: Tasks,
}

/// Which steps of an incarnation are already scheduled.
#[derive(Clone, Copy, Debug, Default)]
pub struct ScheduledSteps {
    /// A step of the lane is scheduled.
    pub lane: bool,
    /// A step of the checkpoints is scheduled.
    pub checkpoint: bool,
    /// A step of the snapshot service is scheduled.
    pub snapshots: bool,
    /// A retry of the checkpoints is scheduled, because the store cannot be written.
    pub store_retry: bool,
}

/// Why a node did not start.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct OpenFailure(String);

fn not_opened(error: impl std::error::Error) -> OpenFailure {
    OpenFailure(error.to_string())
}

impl Node {
    /// A node that never ran.
    pub fn new(at: usize, sim: &mut SimState) -> Node {
        let mut clock = NodeClock::new(&mut sim.random);
        clock.set_drift(0, sim.options.drift_ppm(sim.random.number()));
        clock.set_wall(sim.random.between(0, 20) as i64 - 10);
        let fs = SimFs::new(sim.random.number());
        Node {
            at,
            place: disk::SimStoreFile::new(&fs),
            fs,
            clock,
            life: None,
            lives: 0,
            is_born: false,
            marks: first_marks(&sim.options),
            paused_until: 0,
            stalled_until: 0,
            is_rotten: false,
            is_full: false,
            is_armed: false,
            is_lost: false,
            is_away: false,
        }
    }

    /// Starts the node from its disk. `descriptors` are the shards of the cluster's bootstrap.
    ///
    /// # Errors
    ///
    /// If a disk operation fails. The node remains down.
    pub fn open(
        &mut self,
        sim: &mut SimState,
        descriptors: &[Descriptor],
        origin: std::time::Instant,
        handle: &Handle,
    ) -> Result<(), OpenFailure> {
        self.lives += 1;
        let options = sim.options.clone();
        let journal_options = journal_options(&options, sim.random.number());
        let fs = Arc::new(self.fs.clone());
        let (mut journal, recovery) =
            Journal::open(fs, JOURNAL, journal_options).map_err(not_opened)?;
        count_recovery(sim, &recovery);
        let (store, states) = self.open_store(sim, &options)?;
        let mut start = start_options(name(self.at), &options);
        let mine = descriptors.iter().filter(|it| it.replica_on(name(self.at)).is_some());
        let founded = mine.cloned().collect();
        let data = OpenedData { journal: &mut journal, recovery, store: &store, states };
        let (inventory, starts) = self.restore(sim, founded, &mut start, data)?;
        let reading = ClockReading::new(origin);
        reading.set(&self.clock, sim.now);
        let mailbox = Mailbox::new(reading.clone(), sim.random.fork(), handle.clone());
        let lifecycle = Lifecycle::new(inventory);
        let lifecycle =
            ReplicaLifecycle::new(self.at, lifecycle, self.fs.clone(), store.clone(), start);
        let release = start.replica.format_newest;
        let parts =
            Components { mailbox, reading, journal, store, place: self.place.clone(), lifecycle };
        let mut life = assemble(self.at, self.lives, &options, parts)?;
        let now = life.now(&self.clock, sim.now, life.conditions(self.is_full, &options));
        life.is_rotten = self.is_rotten;
        for start in starts {
            if start.raft.suspect {
                sim.count("suspect replicas started");
            }
            if start.restored.needs_snapshot {
                sim.count("replicas started without rows");
            }
            life.host(sim, &now, start);
        }
        let others = (0..options.nodes as usize).filter(|other| *other != self.at).map(name);
        life.release = release;
        let is_new = self.lives == 1;
        life.upgrade = Upgrade::new(release, UPGRADE_AFTER, self.marks, self.lives, is_new, others);
        life.router.learn(descriptors.to_vec());
        life.router.cluster().note_risen(self.marks.risen);
        // Clients use transactions only when all shards are upgraded. A node that does not know
        // that yet will learn it soon.
        life.router.cluster().note_rising(true);
        life.frozen_at = now.time.0;
        self.life = Some(life);
        Ok(())
    }

    /// Restores the replicas that exist on the disk, and deletes leftover data of removed replicas.
    fn restore(
        &mut self,
        sim: &mut SimState,
        founded: Vec<Descriptor>,
        start: &mut StartOptions,
        data: OpenedData<'_>,
    ) -> Result<(Inventory, Vec<ReplicaStart>), OpenFailure> {
        let OpenedData { journal, mut recovery, store, states } = data;
        if !self.is_born {
            recovery::bootstrap_groups(founded.clone(), journal, &mut recovery)
                .map_err(not_opened)?;
            self.is_born = true;
        }
        let mut states: BTreeMap<GroupId, ShardState> =
            states.into_iter().map(|state| (state.group, state)).collect();
        let damaged: BTreeMap<GroupId, String> =
            store.damaged().iter().map(|shard| (shard.group, shard.error.to_string())).collect();
        start.replica.format_newest = self.choose_release(sim);
        if sim.options.embedding.surroundings.has_slews {
            // Only one node has the earlier default: two such nodes would form a quorum that no later release protects.
            let is_earlier = self.at == 0 && start.replica.format_newest <= FORMAT_20;
            start.leases.clock_drift_max_ppm =
                if is_earlier { EARLIER_DRIFT_PPM } else { flotilla::ClockDrift::default().ppm() };
        }
        let mut inventory = disk::load_inventory(&self.fs).map_err(not_opened)?;
        let stored = |group| {
            let meta = ShardMeta::decode(states.get(&group)?.meta.clone()).ok()?;
            Some(meta.descriptor)
        };
        let found = inventory.compare(name(self.at), founded, &recovery, stored);
        recovery::end_groups(&found.ended, journal, &mut recovery).map_err(not_opened)?;
        for group in found.ended {
            sim.judges.is_vacant(Group(group.0), name(self.at).0, self.is_rotten);
        }
        let mut all = Vec::new();
        for present in found.present {
            let id = present.descriptor.group;
            let group = recovery::take_group(&present, journal, &mut recovery);
            let (group, state) = (group.map_err(not_opened)?, states.remove(&id));
            let remains = StoredReplica::of(present.descriptor, group, state, damaged.get(&id));
            all.push((id, remains.map_err(not_opened)?));
        }
        let is_left = |group: &&GroupId| !all.iter().any(|(id, _)| id == *group);
        for group in damaged.keys().chain(states.keys()).filter(is_left) {
            sim.count("shards without a replica removed at a start");
            store.abandon(*group).map_err(not_opened)?;
        }
        let mut starts = Vec::new();
        for (_, remains) in all {
            let opened = remains.open(start, sim.random.number(), false, store, journal);
            starts.push(opened.map_err(not_opened)?);
        }
        recovery::remove_unneeded_gifts(store, &starts);
        Ok((inventory, starts))
    }

    /// Chooses the release that the node starts with, as the newest format that it reads. Skips
    /// releases that would refuse the directory's format marks.
    fn choose_release(&self, sim: &mut SimState) -> Format {
        let mut earlier = EARLIER_RELEASES.to_vec();
        if let Some(combined) = sim.options.combined {
            earlier.extend([FORMAT_19, FORMAT_20, FORMAT_21]);
            earlier.retain(|_| sim.now < nanos(combined.upgrade_at));
        }
        earlier.retain(|reads| *reads >= self.marks.marked);
        // In a combined run, one node holds the cluster at its first format until the operator
        // upgrades it.
        let stays = sim.options.combined.is_some() && self.at == 0;
        match !earlier.is_empty() && (stays || sim.random.permille(400)) {
            true => sim.random.pick(&earlier),
            false => FORMAT_NEWEST,
        }
    }

    fn open_store(
        &self,
        sim: &mut SimState,
        options: &Options,
    ) -> Result<(Store, Vec<ShardState>), OpenFailure> {
        let (defaults, ballast) =
            (StoreOptions::default(), options.combined.and_then(|it| it.ballast));
        let store_options = StoreOptions {
            free_bytes_min: ballast
                .map_or(defaults.free_bytes_min, |it| disk::reserve_of(it.disk_bytes)),
            cache_bytes: 1 << 20,
            merged_bytes_max: options.merged_bytes,
            compact_file_bytes_min: 4 << 20,
            slice_bytes_min: 16 << 10,
            piece_bytes: 8 << 10,
            ..defaults
        };
        let open = |must_exist| {
            let store_options = StoreOptions { must_exist, ..store_options };
            Store::open_file(Box::new(self.place.clone()), store_options, StoreMetrics::new())
        };
        match open(self.is_born) {
            Err(StoreError::Unreadable { .. }) if self.is_rotten => {
                sim.count("stores set aside");
                disk::set_store_aside(&self.fs).map_err(not_opened)?;
                open(false).map_err(not_opened)
            }
            result => result.map_err(not_opened),
        }
    }

    /// True if the disk has failed during an operation: the power is off.
    pub fn is_down_in_io(&self) -> bool {
        self.fs.is_down()
    }

    /// The node's files that may be damaged, with their lengths.
    pub fn files(&self, folder: &str) -> Vec<(std::path::PathBuf, u64)> {
        let mut files = disk::files(&self.fs, Path::new(folder));
        files.retain(|(_, len)| *len > 0);
        files
    }
}

/// The opened data of a node.
struct OpenedData<'a> {
    journal: &'a mut Journal,
    recovery: Recovery,
    store: &'a Store,
    states: Vec<ShardState>,
}

/// The components from which a running node is assembled.
struct Components {
    mailbox: Mailbox,
    reading: ClockReading,
    journal: Journal,
    store: Store,
    place: disk::SimStoreFile,
    lifecycle: ReplicaLifecycle,
}

fn journal_options(options: &Options, boot_nonce: u64) -> JournalOptions {
    JournalOptions {
        segment_bytes: options.segment_bytes,
        batch_bytes_max: options.segment_bytes / 2,
        spare_segments_max: 2,
        rewrite_segments_min: 3,
        total_bytes_target: options.segment_bytes * 12,
        rewrite_bytes_max: options.segment_bytes / 4,
        boot_nonce: Some(boot_nonce),
        ..JournalOptions::default()
    }
}

/// The marks of a directory in a cluster that began with the newest format.
pub const NEWEST: Marks = Marks { marked: FORMAT_NEWEST, risen: FORMAT_NEWEST, is_held: false };

/// The marks of the directories with which a cluster begins.
fn first_marks(options: &Options) -> Marks {
    match options.combined.map(|combined| combined.first_format) {
        Some(format) => Marks { marked: format, risen: format, is_held: false },
        None if options.changes.starts_newest => NEWEST,
        None => Marks::default(),
    }
}

/// The newest formats that earlier releases read. Combined runs also use the release that
/// introduced collections.
const EARLIER_RELEASES: [Format; 2] = [FORMAT_OLDEST, 10];

/// The clock drift that releases up to 0.2.2 tolerate by default.
const EARLIER_DRIFT_PPM: u32 = 10_000;

/// How long all nodes must have supported a newer data format before the cluster is upgraded to
/// that format.
const UPGRADE_AFTER: Duration = Duration::from_secs(5);

fn count_recovery(sim: &mut SimState, recovery: &Recovery) {
    sim.count("journals recovered");
    if recovery.torn_bytes > 0 {
        sim.count("torn tails cut");
    }
    sim.add("damaged journal records met", recovery.corrupt.len() as u64);
}

fn start_options(node: NodeId, options: &Options) -> StartOptions {
    StartOptions {
        node,
        election_timeout: options.election_timeout,
        heartbeat_interval: options.heartbeat_interval,
        disk_stall_max: options.disk_stall_max,
        leases: Leases { reads: options.lease_reads, clock_drift_max_ppm: options.drift_max_ppm },
        limits: Limits {
            cache_bytes_max: options.log_cache_bytes as usize,
            message_bytes_max: 4 << 10,
            inflight_bytes_max: 32 << 10,
            inflight_messages_max: 16,
            apply_bytes_max: 16 << 10,
            ..Limits::default()
        },
        accepts_old_copies: false,
        goes_on_alone: false,
        replica: ReplicaOptions {
            compact_entries_min: options.compact_entries_min,
            ..ReplicaOptions::default()
        },
    }
}

fn router_of(
    at: usize,
    options: &Options,
    mailbox: &Mailbox,
    interpreter: Arc<Interpreter>,
) -> Result<Router, OpenFailure> {
    let Options { piece_bytes, adopt_bytes_min, .. } = *options;
    let router = Router::with_environment(
        RouterOptions { piece_bytes, adopt_bytes_min, ..RouterOptions::new(name(at)) },
        mailbox.clone(),
        Arc::new(mailbox.clone()) as Arc<dyn Transport>,
        Budget::new(BUDGET_BYTES),
        RouterMetrics::register(&Registry::new()).map_err(not_opened)?,
        Arc::new(mailbox.clone()),
    );
    router.run_calls_with(interpreter);
    Ok(router)
}

fn snapshot_options(number: u64, options: &Options) -> SnapshotOptions {
    SnapshotOptions {
        chunk_bytes: options.chunk_bytes,
        bytes_per_second: 1 << 20,
        resume_timeout: options.snapshot_timeout(),
        ..SnapshotOptions::new(number)
    }
}

fn assemble(
    at: usize,
    number: u64,
    options: &Options,
    parts: Components,
) -> Result<Incarnation, OpenFailure> {
    let Components { mailbox, reading, journal, store, place, lifecycle } = parts;
    let ballast = options.combined.and_then(|combined| combined.ballast);
    let room = SpaceMonitor::new(store.clone(), place, ballast.map(|ballast| ballast.disk_bytes));
    let reader = journal.reader();
    let completion: Arc<dyn CheckpointCompletion> = Arc::new(mailbox.clone());
    let (checkpoint_handle, checkpoints) =
        Checkpointer::without_thread(store.clone(), vec![completion]);
    let clock = reading.clone();
    let (snapshot_handle, snapshots) = Snapshots::without_thread(
        snapshot_options(number, options),
        store,
        checkpoint_handle.clone(),
        Arc::new(mailbox.clone()) as Arc<dyn Outbox>,
        Arc::new(mailbox.clone()) as Arc<dyn SnapshotSink>,
        SnapshotMetrics::new(),
        Box::new(move || std::time::Duration::from_nanos(clock.local())),
    );
    mailbox.set_snapshots(snapshot_handle.clone());
    let lane = LivenessOptions::new(0, options.heartbeat_interval, options.election_timeout);
    let seed = mailbox.random();
    let liveness = Rc::new(Liveness::new(lane, seed));
    // Pretend that the node has this many replicas, so that in most runs a group that is not woken
    // sleeps until the end.
    liveness.set_replicas([1, 200, 100_000, 100_000][(seed % 4) as usize]);
    let interpreter = Arc::new(Interpreter::new(mailbox.clone(), options));
    let router = router_of(at, options, &mailbox, interpreter.clone())?;
    Ok(Incarnation {
        prober: BlockProber::new(lifecycle.store.clone()),
        tasks: Tasks::new(mailbox.clone()),
        sink: router.sink(),
        at,
        number,
        mailbox,
        reading,
        router,
        journal: SimJournal::new(journal),
        reader,
        checkpoint_handle,
        checkpoints,
        snapshot_handle,
        room,
        interpreter,
        snapshots,
        liveness,
        orphan_pins: OrphanPins::default(),
        log_budget: Arc::default(),
        middle_ms: None,
        replicas: BTreeMap::new(),
        lifecycle,
        is_rotten: false,
        effects_left: None,
        dies_unsynced: false,
        frozen_at: 0,
        is_reluctant: false,
        // A placeholder until the release of this incarnation is known.
        release: FORMAT_NEWEST,
        upgrade: Upgrade::new(FORMAT_NEWEST, UPGRADE_AFTER, Marks::default(), number, false, []),
        due: ScheduledSteps::default(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::observers::replica as observe;
    use crate::sim::state::SimState;
    use crate::sim::trace::Trace;
    use crate::sim::world::descriptors;

    /// Starts a node of a cluster of three, whose first start is interrupted after this many disk
    /// operations. Returns false if the start needed fewer.
    fn starts_again(operations: u64, end: fn(&SimFs)) -> bool {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let options = Options { nodes: 3, replicas: 3, ..Options::plain(operations, None) };
        let mut sim = SimState::new(options, Trace::new(None));
        let descriptors = descriptors(&sim.options, 0);
        observe::members(&mut sim.judges, &descriptors);
        let mut node = Node::new(0, &mut sim);
        let mut open = |node: &mut Node| {
            node.open(&mut sim, &descriptors, std::time::Instant::now(), runtime.handle())
        };
        node.fs.fail_after(operations);
        let first = open(&mut node);
        let was_cut = node.is_down_in_io();
        assert!(was_cut || first.is_ok(), "{first:?}");
        end(&node.fs);
        node.life = None;

        open(&mut node).unwrap_or_else(|error| panic!("cut after {operations}: {error}"));
        let life = node.life.as_ref().expect("it was opened");
        assert_eq!(life.replicas.len(), descriptors.len());
        for (group, hosted) in &life.replicas {
            let status = hosted.status.snapshot(hosted.replica.descriptor());
            let is_new = status.last_index == 0 && status.applied_index == 0;
            let lacks = status.suspect || status.needs_snapshot;
            assert!(is_new && !lacks, "cut after {operations}, group {group}: {status:?}");
        }
        was_cut
    }

    #[test]
    fn a_first_start_may_end_anywhere_and_the_next_one_is_a_first_one() {
        for end in [SimFs::kill, SimFs::crash] {
            let operations = (0..).find(|operations| !starts_again(*operations, end));
            assert!(operations.is_some_and(|operations| operations > 20), "{operations:?}");
        }
    }
}
