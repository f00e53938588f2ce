//! All lanes of a node: the entry point for requests and frames, and the state that other threads
//! can read.
//!
//! The id of a group determines its lane. Lanes are actix arbiters under a system of their own, so
//! that several nodes can live in one process and the runtime of an embedding program is not used.
//!
//! | file or folder | subject |
//! | --- | --- |
//! | `lane` | one lane: a thread that hosts replicas and performs their effects |
//! | `shared` | state that lanes share with each other and with other threads |
//! | `control` | operations on all replicas of the node; its reasons not to lead |
//! | `completion` | reports of the journal and of checkpoints |
//! | `load` | the memory and the logs that the replicas hold |
//! | `pacing` | pauses of a lane whose CPU time is rationed |
//! | `stalls` | times in which writes wait for the store |
//!
//! Invariants:
//!
//! * Submitting never blocks and never waits for a lane.
//! * A halt is final: no effect leaves any lane after it.
//!
//! What is absent: the callers (the router, the transport).

mod completion;
mod control;
pub(crate) mod lane;
mod load;
mod pacing;
mod shared;
mod stalls;

pub use completion::LaneCompletion;
pub use control::Leadership;
pub use lane::{PostponedEvents, Wiring};

#[doc(hidden)]
pub use crate::compat::in_lanes::*;

use crate::descriptor::{Descriptor, Epoch, META_GROUP, NodeId};
use crate::diagnosis::{Diagnosis, SnapshotProgress};
use crate::heartbeats::{LaneHeartbeat, LivenessOptions};
use crate::members::ShardReport;
use crate::outbox::GroupMessage;
use crate::process::clock;
use crate::replica::ReplicaStart;
use crate::replica::effects::Event;
use crate::request::{Answer, Operation, Request};
use crate::snapshot::{SnapshotEvent, SnapshotHandle, SnapshotSink};
use crate::status::{LoadSample, Role, ShardLag, ShardStatus, SharedStatus};
use bytes::Bytes;
use flotilla_raft::ReplicaId;
use flotilla_storage::GroupId;
use flotilla_storage::journal::JournalHealth;
use lane::lifecycle::LifecycleEvents;
use lane::{Inbox, Lane, LaneEvent};
use parking_lot::Mutex;
use shared::LanesShared;
use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::Ordering;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::oneshot;

struct LanesInner {
    shared: Arc<LanesShared>,
    inboxes: Vec<Arc<Inbox>>,
    runtimes: Vec<Handle>,
    snapshots: OnceLock<SnapshotHandle>,
    system: actix::System,
    thread: Mutex<Option<JoinHandle<()>>>,
}

/// A node's lanes. Clones share them.
#[derive(Clone)]
pub struct Lanes {
    inner: Arc<LanesInner>,
}

/// The counters of a shard at its leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShardCounters {
    /// The shard.
    pub group: GroupId,
    /// The version of the shard's range.
    pub version: u64,
    /// Estimated size of the shard's keys and values.
    pub bytes: u64,
    /// Keys that were read since the replica was opened.
    pub read: u64,
    /// Keys that were written since the replica was opened.
    pub written: u64,
    /// The shard is in a handover, or its size after one is not known yet.
    pub is_handing_over: bool,
}

/// Number and timing of lanes, and limits for memtables and logs.
#[derive(Clone, Copy, Debug)]
pub struct LaneOptions {
    /// Number of threads that host groups. At least 1.
    pub lanes: usize,
    /// How often a lane checks the timers of its groups.
    pub tick_interval: Duration,
    /// How often a lane sends heartbeats to other nodes.
    pub heartbeat_interval: Duration,
    /// Groups elect another leader after this long without a heartbeat.
    pub election_timeout: Duration,
    /// The largest memtables are frozen for a checkpoint when together all hold this many bytes, or
    /// when a restart would have to apply too much again: see
    /// [`ReplicaOptions::replay_weight`](crate::ReplicaOptions::replay_weight).
    pub memtable_bytes_max: u64,
    /// A memtable is also frozen this long after its last freeze.
    pub checkpoint_age_max: Duration,
    /// Bytes of log that all replicas together keep for followers that lag behind. Less while the
    /// journal's files exceed their limit.
    pub log_retain_bytes: u64,
}

impl LaneOptions {
    /// The timing of the heartbeats of lane `lane`.
    pub(crate) fn liveness(&self, lane: usize) -> LivenessOptions {
        LivenessOptions::new(lane, self.heartbeat_interval, self.election_timeout)
    }
}

impl Lanes {
    /// Starts the threads; they host no group until [`Lanes::open`].
    ///
    /// # Errors
    ///
    /// If a thread or a runtime cannot be started.
    pub fn start(options: LaneOptions) -> io::Result<Lanes> {
        assert!(options.lanes > 0, "a node needs a lane");
        let shared = Arc::new(LanesShared::new(options));
        let inboxes: Vec<Arc<Inbox>> = (0..options.lanes).map(|_| Arc::default()).collect();
        let (report, reported) = std::sync::mpsc::channel();
        let thread = std::thread::Builder::new().name("flotilla-system".into()).spawn({
            let (shared, inboxes) = (shared.clone(), inboxes.clone());
            move || run_system(shared, inboxes, report)
        })?;
        let (system, runtimes) = reported
            .recv()
            .map_err(|_| io::Error::other("the threads of the node could not be started"))??;
        let thread = Mutex::new(Some(thread));
        let snapshots = OnceLock::new();
        Ok(Lanes {
            inner: Arc::new(LanesInner { shared, inboxes, runtimes, snapshots, system, thread }),
        })
    }

    /// Starts the replicas, each on its lane. Returns when all of them run.
    pub async fn open(&self, wiring: Wiring, replicas: Vec<ReplicaStart>) {
        let _ = self.inner.snapshots.set(wiring.snapshots.clone());
        let (journal, checkpoints) = (wiring.journal.health(), wiring.checkpoints.clone());
        self.inner.shared.set_accounts(&wiring.budget, &wiring.metrics, journal, Some(checkpoints));
        let mut by_lane: Vec<Vec<ReplicaStart>> =
            self.inner.inboxes.iter().map(|_| Vec::new()).collect();
        for start in replicas {
            by_lane[self.lane_of(start.meta.descriptor.group)].push(start);
        }
        let mut opened = Vec::new();
        for (inbox, replicas) in self.inner.inboxes.iter().zip(by_lane) {
            let (sender, receiver) = oneshot::channel();
            inbox.put(LaneEvent::Open(Box::new(wiring.clone()), replicas, sender));
            opened.push(receiver);
        }
        for receiver in opened {
            // A lane that died while opening has halted the node: there is nothing more to wait
            // for.
            let _ = receiver.await;
        }
    }

    /// Sets the hook for a halt of the node. It is called once, with the reason, on the thread that
    /// found it. Only the first hook counts.
    pub fn on_halt(&self, hook: impl Fn(&str) + Send + Sync + 'static) {
        self.inner.shared.on_halt(hook);
    }

    /// Stops all effects at once, permanently.
    pub fn halt(&self, reason: &str) {
        self.inner.shared.halt(reason);
    }

    /// True after a halt.
    pub fn is_halted(&self) -> bool {
        self.inner.shared.is_halted()
    }

    /// Passes an event to the replica of `group`.
    pub fn tell(&self, group: GroupId, event: Event) {
        self.inner.inboxes[self.lane_of(group)].put(LaneEvent::Replica(group, event));
    }

    /// Passes events to the replicas of their groups, with one wake-up for each lane.
    pub fn tell_many(&self, events: Vec<(GroupId, Event)>) {
        for (lane, events) in self.by_lane(events, |(group, _)| *group) {
            self.inner.inboxes[lane].put(LaneEvent::Replicas(events));
        }
    }

    /// Sends a request to its group.
    pub fn submit(&self, request: Request) {
        self.tell(request.group, Event::Request(request));
    }

    /// Serves a get or a scan page on the calling thread, if the replica of `group` allows that
    /// now. Unless `may_block` is set, only rows in memory are found.
    pub fn read_directly(
        &self,
        group: GroupId,
        read: &Operation,
        may_block: bool,
    ) -> Option<Answer> {
        let shared = &self.inner.shared;
        let statuses = shared.statuses.load();
        let answer = statuses.get(&group)?.status.read_directly(clock::now(), read, may_block)?;
        shared.count_direct_read();
        (!shared.is_halted()).then_some(answer)
    }

    /// Sends requests to their groups, with one wake-up for each lane.
    pub fn submit_all(&self, requests: Vec<Request>) {
        for (lane, requests) in self.by_lane(requests, |request| request.group) {
            self.inner.inboxes[lane].put(LaneEvent::Requests(requests));
        }
    }

    /// Delivers messages of the replicas on the node `from` to their groups.
    pub fn deliver(&self, from: NodeId, messages: Vec<GroupMessage>) {
        for (lane, messages) in self.by_lane(messages, |message| message.group) {
            self.inner.inboxes[lane].put(LaneEvent::Messages(from, messages));
        }
    }

    /// Sets the receiver of the events that create and remove replicas while the node runs.
    pub(crate) fn set_lifecycle(&self, lifecycle_events: Arc<dyn LifecycleEvents>) {
        self.inner.shared.set_lifecycle(lifecycle_events);
    }

    /// Starts a newly created replica, with `record` as its first record in the journal.
    pub(crate) fn start_replica(&self, record: Bytes, start: ReplicaStart) {
        let lane = self.lane_of(start.meta.descriptor.group);
        self.inner.inboxes[lane].put(LaneEvent::StartReplica(record, Box::new(start)));
    }

    /// Stops the replica of `group`, and deletes its data.
    pub(crate) fn remove_replica(&self, group: GroupId) {
        self.inner.inboxes[self.lane_of(group)].put(LaneEvent::RemoveReplica(group));
    }

    /// Takes the overdue transactions that leaders on this node have reported since the last call.
    pub fn take_overdue(&self) -> Vec<crate::replica::OverdueTransaction> {
        std::mem::take(&mut self.inner.shared.overdue.lock())
    }

    /// Takes the shards whose leaders on this node have asked, since the last call, to continue
    /// their handovers.
    pub fn take_handovers(&self) -> Vec<Descriptor> {
        std::mem::take(&mut self.inner.shared.handovers.lock())
    }

    /// Starts the first replica of a new group, unless this node has ever had a replica of that
    /// group. Idempotent.
    pub fn found(&self, descriptor: Descriptor) {
        self.inner.shared.lifecycle_events().inspect(|events| events.founded(descriptor));
    }

    /// A counter that grows whenever a replica on this node is created or removed, or its leader,
    /// descriptor or format changes. State derived from these after reading the counter is valid
    /// while the counter is unchanged.
    pub fn changes(&self) -> u64 {
        self.inner.shared.changes.load(Ordering::Acquire)
    }

    /// Waits until [`Lanes::changes`] differs from `seen`.
    pub async fn changed(&self, seen: u64) {
        // Created first, so that no change is missed between the check and the wait.
        let changed = self.inner.shared.changed.notified();
        if self.changes() == seen {
            changed.await;
        }
    }

    /// The groups that this node leads, with the epochs of their descriptors.
    pub fn led(&self) -> BTreeMap<GroupId, Epoch> {
        let statuses = self.inner.shared.statuses.load();
        let led = statuses.values().filter(|entry| entry.status.role() == Role::Leader);
        led.map(|entry| (entry.descriptor.group, entry.descriptor.epoch)).collect()
    }

    /// The replicas on this node.
    pub fn present(&self) -> Vec<(GroupId, ReplicaId)> {
        let statuses = self.inner.shared.statuses.load();
        statuses.iter().map(|(group, entry)| (*group, entry.status.replica())).collect()
    }

    /// The replicas on this node that neither vote nor acknowledge, because they may have lost
    /// durable state.
    pub fn suspects(&self) -> Vec<(GroupId, ReplicaId)> {
        let statuses = self.inner.shared.statuses.load();
        let suspects = statuses.iter().filter(|(_, entry)| entry.status.is_suspect());
        suspects.map(|(group, entry)| (*group, entry.status.replica())).collect()
    }

    /// Reports for other nodes about the shards that this node leads.
    pub fn reports(&self) -> Vec<ShardReport> {
        let statuses = self.inner.shared.statuses.load();
        let led = statuses.values().filter(|entry| entry.status.role() == Role::Leader);
        led.map(SharedStatus::report).collect()
    }

    /// The report for one shard; `None` unless this node leads the shard.
    pub fn report(&self, group: GroupId) -> Option<ShardReport> {
        let statuses = self.inner.shared.statuses.load();
        let led = statuses.get(&group).filter(|entry| entry.status.role() == Role::Leader);
        led.map(SharedStatus::report)
    }

    /// Delivers heartbeats of another node's lanes to all lanes of this node.
    pub fn receive_heartbeats(&self, from: NodeId, heartbeats: &[LaneHeartbeat]) {
        self.inner
            .inboxes
            .iter()
            .for_each(|inbox| inbox.put(LaneEvent::LaneHeartbeats(from, heartbeats.to_vec())));
    }

    /// Tells the replicas that messages to `node` were lost, or that its connection is gone.
    pub fn unreachable(&self, node: NodeId) {
        self.inner.inboxes.iter().for_each(|inbox| inbox.put(LaneEvent::Unreachable(node)));
    }

    /// Freezes all memtables for a checkpoint now.
    pub fn freeze_all(&self) {
        tell_all(&self.inner.inboxes, || Event::Freeze);
    }

    /// The node's snapshot service; `None` before [`Lanes::open`].
    pub fn snapshots(&self) -> Option<&SnapshotHandle> {
        self.inner.snapshots.get()
    }

    /// The runtimes of the lanes: futures spawned there share the lanes' threads.
    pub fn handles(&self) -> &[Handle] {
        &self.inner.runtimes
    }

    /// The node of the leader of `group`, as known by the replica on this node. Takes no lock.
    pub fn leader(&self, group: GroupId) -> Option<NodeId> {
        self.inner.shared.statuses.load().get(&group)?.status.leader_node()
    }

    /// The status of every shard that has keys and a replica on this node, ordered by group.
    /// Excludes the meta group: see [`Lanes::meta_status`].
    pub fn statuses(&self) -> Vec<ShardStatus> {
        let statuses = self.inner.shared.statuses.load();
        let shards = statuses.values().filter(|entry| entry.has_keys());
        shards.map(|entry| entry.status.snapshot(&entry.descriptor)).collect()
    }

    /// The status of the meta group's replica on this node, if there is one.
    pub fn meta_status(&self) -> Option<ShardStatus> {
        let statuses = self.inner.shared.statuses.load();
        statuses.get(&META_GROUP).map(|entry| entry.status.snapshot(&entry.descriptor))
    }

    /// The replicas that lag behind, for every shard with a replica on this node, ordered by group.
    pub fn lags(&self) -> Vec<ShardLag> {
        let (now, statuses) = (clock::now(), self.inner.shared.statuses.load());
        let shards = statuses.values().filter(|entry| entry.has_keys());
        shards.map(|entry| entry.status.lag(now, &entry.descriptor)).collect()
    }

    /// The damage of each replica on this node, ordered by group.
    #[doc(hidden)]
    pub fn damage(&self) -> Vec<(GroupId, crate::status::DamageReport)> {
        let statuses = self.inner.shared.statuses.load();
        statuses.values().map(|entry| (entry.descriptor.group, entry.status.damage())).collect()
    }

    /// Lets the replicas that start from now on [accept a loss](crate::Replica::accept_data_loss).
    #[doc(hidden)]
    pub fn accept_data_loss(&self, accepts: bool) {
        self.inner.shared.accepts_data_loss.store(accepts, std::sync::atomic::Ordering::Relaxed);
    }

    /// Calls `visit` on the lane of `group` with its replica, or drops it if there is none.
    #[doc(hidden)]
    pub fn visit(&self, group: GroupId, visit: impl FnOnce(&mut crate::Replica) + Send + 'static) {
        self.inner.inboxes[self.lane_of(group)].put(LaneEvent::Visit(group, Box::new(visit)));
    }

    /// The shards with keys that are closed because a backup is being restored.
    pub fn restoring(&self) -> Vec<GroupId> {
        let statuses = self.inner.shared.statuses.load();
        let restoring = statuses.values().filter(|entry| entry.status.is_restoring());
        restoring.map(|entry| entry.descriptor.group).collect()
    }

    /// The shard with the oldest lock among the shards that this node leads, and the age of that
    /// lock.
    pub fn oldest_lock(&self) -> Option<(GroupId, std::time::Duration)> {
        let (now, statuses) = (clock::now(), self.inner.shared.statuses.load());
        let ages = statuses.values().map(|it| (it.descriptor.group, it.status.oldest_lock(now)));
        ages.filter_map(|(group, age)| Some((group, age?))).max_by_key(|(_, age)| *age)
    }

    /// The shards whose writes are stalled on this node until the store has merged earlier writes.
    pub fn stalled(&self) -> Vec<GroupId> {
        let statuses = self.inner.shared.statuses.load();
        let stalled = statuses.values().filter(|entry| entry.status.is_stalled());
        stalled.map(|entry| entry.descriptor.group).collect()
    }

    /// The descriptors of all shards with a replica on this node, ordered by group.
    pub fn descriptors(&self) -> Vec<Descriptor> {
        let statuses = self.inner.shared.statuses.load();
        statuses.values().map(|entry| Descriptor::clone(&entry.descriptor)).collect()
    }

    /// Keys that leaders on this node have removed because they had expired.
    pub fn expired_keys(&self) -> u64 {
        self.inner.shared.expired_keys()
    }

    /// Bytes of rows in memory, for all shards together.
    pub fn memory_bytes(&self) -> u64 {
        let statuses = self.inner.shared.statuses.load();
        statuses.values().map(|entry| entry.status.memory_bytes()).sum()
    }

    /// Stops all groups and completes all waiting requests.
    pub async fn close(&self) {
        let mut closed = Vec::new();
        for inbox in &self.inner.inboxes {
            let (sender, receiver) = oneshot::channel();
            inbox.put(LaneEvent::Close(sender));
            closed.push(receiver);
        }
        for receiver in closed {
            let _ = receiver.await;
        }
    }

    /// Stops the threads. Drops futures that still run on the lanes, and requests that no lane has
    /// taken. Blocks until all threads have ended: do not call it on a lane.
    pub fn stop(&self) {
        self.inner.system.stop();
        if let Some(thread) = self.inner.thread.lock().take()
            && thread.join().is_err()
        {
            tracing::error!("the thread that hosts the lanes panicked while it stopped");
        }
        self.inner.inboxes.iter().for_each(|inbox| inbox.close());
    }

    fn lane_of(&self, group: GroupId) -> usize {
        (group.0 % self.inner.inboxes.len() as u64) as usize
    }

    fn by_lane<T>(
        &self,
        items: Vec<T>,
        group: impl Fn(&T) -> GroupId,
    ) -> impl Iterator<Item = (usize, Vec<T>)> {
        let mut lanes: Vec<Vec<T>> = self.inner.inboxes.iter().map(|_| Vec::new()).collect();
        match &mut lanes[..] {
            [only] => *only = items,
            lanes => {
                for item in items {
                    lanes[self.lane_of(group(&item))].push(item);
                }
            }
        }
        lanes.into_iter().enumerate().filter(|(_, items)| !items.is_empty())
    }

    /// The node's diagnostic data for operators.
    pub fn diagnosis(&self) -> &Arc<Diagnosis> {
        &self.inner.shared.diagnosis
    }

    /// The state of the journal; `None` before [`Lanes::open`].
    pub fn journal(&self) -> Option<&JournalHealth> {
        self.inner.shared.journal()
    }

    /// The counters of the shards that this node leads, ordered by group.
    pub fn readings(&self) -> Vec<ShardCounters> {
        let reading = |entry: &SharedStatus| {
            let (read, written) = entry.status.requests.counts();
            let (group, version) = (entry.descriptor.group, entry.descriptor.epoch.version);
            let (bytes, is_handing_over) =
                (entry.status.bytes_estimate(), entry.status.is_handing_over());
            ShardCounters { group, version, bytes, read, written, is_handing_over }
        };
        let statuses = self.inner.shared.statuses.load();
        let led = statuses.values().filter(|entry| entry.status.role() == Role::Leader);
        led.filter(|entry| entry.is_shard()).map(reading).collect()
    }

    /// The shards that are led here, and whose lagging voters would need a snapshot from any other leader.
    #[doc(hidden)]
    pub fn with_needed_logs(&self) -> Vec<GroupId> {
        let statuses = self.inner.shared.statuses.load();
        statuses
            .iter()
            .filter(|(_, it)| it.status.keeps_log_for_voter())
            .map(|(group, _)| *group)
            .collect()
    }

    /// The local replicas that store more than about `bytes` in pages of collections.
    #[doc(hidden)]
    pub fn with_pages(&self, bytes: u64) -> Vec<GroupId> {
        let statuses = self.inner.shared.statuses.load();
        let found = statuses.values().filter(|entry| entry.status.page_bytes.load(Relaxed) > bytes);
        found.map(|entry| entry.descriptor.group).collect()
    }

    /// Returns the keys of requests to `group` that were sampled since the last call, and starts a
    /// new sample of `next` keys.
    pub fn sample_keys(&self, group: GroupId, next: u32) -> Vec<Bytes> {
        self.sample_requests(group, next).keys
    }

    /// As [`Lanes::sample_keys`], with the transactions.
    #[doc(hidden)]
    pub fn sample_requests(&self, group: GroupId, next: u32) -> LoadSample {
        let statuses = self.inner.shared.statuses.load();
        statuses
            .get(&group)
            .map_or_else(LoadSample::default, |entry| entry.status.requests.sample(next))
    }

    /// True while the disk is full, or will soon be.
    pub fn lacks_space(&self) -> bool {
        self.is_disk_full() || self.inner.shared.is_disk_scarce.load(Relaxed)
    }

    /// The number of lanes.
    pub fn count(&self) -> usize {
        self.inner.inboxes.len()
    }
}

impl SnapshotSink for Lanes {
    fn snapshot_event(&self, event: SnapshotEvent) {
        self.tell(event.group(), Event::Snapshot(Box::new(event)));
    }

    fn snapshots_sent(&self, sent: Vec<(GroupId, NodeId, u64)>) {
        let statuses = self.inner.shared.statuses.load();
        let progress = |(group, to, sent_bytes): (GroupId, NodeId, u64)| {
            let bytes = statuses.get(&group).map_or(0, |entry| entry.status.bytes_estimate());
            SnapshotProgress { group, to, sent_bytes, bytes: bytes.max(sent_bytes) }
        };
        *self.diagnosis().snapshots.lock() = sent.into_iter().map(progress).collect();
    }

    fn snapshots_panicked(&self, message: &str) {
        self.halt(&format!("the snapshot service panicked: {message}"));
    }
}

impl Drop for LanesInner {
    fn drop(&mut self) {
        self.system.stop();
    }
}

/// Passes an event to every replica on these lanes.
fn tell_all(inboxes: &[Arc<Inbox>], event: impl Fn() -> Event + Clone + Send + 'static) {
    inboxes.iter().for_each(|inbox| inbox.put(LaneEvent::AllReplicas(Box::new(event.clone()))));
}

type SystemHandles = (actix::System, Vec<Handle>);

fn run_system(
    shared: Arc<LanesShared>,
    inboxes: Vec<Arc<Inbox>>,
    report: std::sync::mpsc::Sender<io::Result<SystemHandles>>,
) {
    // Actix panics if it cannot create a runtime, so all are created here. That of the system needs no descriptors.
    let runner = match tokio::runtime::Builder::new_current_thread().build() {
        Ok(runtime) => actix::System::with_tokio_rt(|| runtime),
        Err(error) => return drop(report.send(Err(error))),
    };
    let mut arbiters = Vec::new();
    let lanes = inboxes.into_iter().enumerate().map(|(number, inbox)| {
        let (arbiter, runtime) = start_lane(number, inbox, shared.clone())?;
        arbiters.push(arbiter);
        Ok(runtime)
    });
    let failure = match lanes.collect::<io::Result<Vec<Handle>>>() {
        Ok(runtimes) => {
            if report.send(Ok((actix::System::current(), runtimes))).is_ok()
                && let Err(error) = runner.run()
            {
                shared.halt(&format!("the system of lanes failed: {error}"));
            }
            None
        }
        Err(error) => Some(error),
    };
    for arbiter in arbiters {
        arbiter.stop();
        if arbiter.join().is_err() {
            tracing::error!("a lane panicked while it stopped");
        }
    }
    // Reported last, so that the caller finds the descriptors of the other lanes free.
    if let Some(error) = failure {
        let _ = report.send(Err(error));
    }
}

fn start_lane(
    number: usize,
    inbox: Arc<Inbox>,
    shared: Arc<LanesShared>,
) -> io::Result<(actix::Arbiter, Handle)> {
    let pacer = Arc::new(Mutex::new(pacing::Pacer::new(shared.options.heartbeat_interval)));
    let parking = pacer.clone();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .on_thread_park(move || parking.lock().end_round())
        .build()?;
    let arbiter = actix::Arbiter::with_tokio_rt(|| runtime);
    let (sender, receiver) = std::sync::mpsc::channel();
    arbiter.spawn_fn(move || {
        let tick_interval = shared.options.tick_interval;
        Lane::new(number, inbox, shared, pacer).spawn(tick_interval);
        let _ = sender.send(Handle::current());
    });
    Ok((arbiter, receiver.recv().map_err(io::Error::other)?))
}
