//! Runs the node's side of the data format upgrade: a thread that acts once a second, and more
//! often while anything changes. It stores the format marks in the directory, and upgrades the
//! shards.
//!
//! Invariants:
//!
//! * A decision is stored in the directory before the next decision, before a peer is informed, and
//!   before a shard is upgraded.
//! * After a failed write the content of the directory is unknown, so the previous marks are
//!   written again first.
//! * The directory is released only after all parts of the node have stopped, even if this thread
//!   panics.
//!
//! What is absent: the decisions (see [`flotilla_router::cluster::upgrade`]).

use super::other_nodes::OtherNodes;
use crate::config::node_options::NodeOptions;
use crate::data::directory::Directory;
use crate::data::lists;
use crate::error::Error;
use crate::upgrade::{UpgradeOrder, UpgradeStatus, words};
use flotilla_router::cluster::upgrade::{Marks, Upgrade};
use flotilla_router::transport::{PeerMessage, Transport};
use flotilla_router::{Router, TransportSlot};
use flotilla_shard::{
    FORMAT_20, FORMAT_NEWEST, FORMAT_OLDEST, FORMAT_WITH_USERS, Format, Lanes, NodeId,
};
use parking_lot::Mutex;
use prometheus::{IntGauge, IntGaugeVec, Opts, Registry};
use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering::Relaxed};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant, UNIX_EPOCH};

/// The interval between two ticks right after a change. It doubles up to `INTERVAL_MAX` while
/// nothing changes.
const INTERVAL_MIN: Duration = Duration::from_millis(10);
const INTERVAL_MAX: Duration = Duration::from_secs(1);

/// The longest interval between two ticks while shards are being upgraded: each has to find a
/// leader first.
const INTERVAL_RISING_MAX: Duration = Duration::from_millis(100);

type OrderReply = Result<UpgradeStatus, Error>;

/// The running thread. [`UpgradeThread::stop`] stops it and returns the directory.
pub(super) struct UpgradeThread {
    orders: Sender<(UpgradeOrder, Sender<OrderReply>)>,
    status: Arc<Mutex<UpgradeStatus>>,
    thread: JoinHandle<Directory>,
}

/// Sends an operator's orders to the thread. Clones share it.
#[derive(Clone)]
pub(super) struct UpgradeHandle {
    orders: Sender<(UpgradeOrder, Sender<OrderReply>)>,
    status: Arc<Mutex<UpgradeStatus>>,
}

/// The parts of the node that the thread uses.
pub(super) struct UpgradeContext {
    pub(super) node: NodeId,
    pub(super) others: OtherNodes,
    pub(super) after: Duration,
    pub(super) router: Router,
    pub(super) transport: TransportSlot,
    pub(super) lanes: Lanes,
    /// The data format to which the cluster is upgraded, shared with the transport.
    pub(super) risen: Arc<AtomicU8>,
}

impl UpgradeContext {
    pub(super) fn of(
        options: &NodeOptions,
        others: OtherNodes,
        router: &Router,
        transport: TransportSlot,
        lanes: &Lanes,
        risen: Arc<AtomicU8>,
    ) -> UpgradeContext {
        let (node, after) = (options.node_id, options.upgrade_after);
        let (router, lanes) = (router.clone(), lanes.clone());
        UpgradeContext { node, others, after, router, transport, lanes, risen }
    }
}

struct Gauges {
    shards: IntGauge,
    members: IntGaugeVec,
    /// The other nodes that have a series in the `members` gauge.
    shown: BTreeSet<NodeId>,
}

struct Driver {
    parts: UpgradeContext,
    upgrade: Upgrade,
    directory: Directory,
    status: Arc<Mutex<UpgradeStatus>>,
    gauges: Gauges,
    started: Instant,
    /// True after a failed write: the directory may contain the old or the new marks.
    is_unknown: bool,
    /// The lowest format of this node's shards, as of a value of [`Lanes::changes`]; `None` if it has
    /// no replicas.
    lowest: (u64, Option<Format>),
    /// Cached from the directory: the time until which users may have shared sessions.
    shared_sessions_until_ms: u64,
}

impl UpgradeThread {
    pub(super) fn start(
        parts: UpgradeContext,
        directory: Directory,
        registry: &Registry,
    ) -> Result<UpgradeThread, Error> {
        let failed = |error: &dyn std::error::Error| Error::Storage(error.to_string());
        let gauges = Gauges::register(registry).map_err(|error| failed(&error))?;
        let (marks, boot, is_new) = (directory.marks(), directory.boot(), directory.is_new());
        let others = parts.others.get();
        let upgrade = Upgrade::new(FORMAT_NEWEST, parts.after, marks, boot, is_new, others);
        announce(&parts.router, &upgrade);
        let started = Instant::now();
        let shared_sessions_until_ms = directory.shared_sessions_until_ms()?;
        let status = status(parts.node, &upgrade, 0, Duration::ZERO, shared_sessions_until_ms);
        let status = Arc::new(Mutex::new(status));
        let mut driver = Driver {
            parts,
            upgrade,
            directory,
            status: status.clone(),
            gauges,
            started,
            is_unknown: false,
            lowest: (0, None),
            shared_sessions_until_ms,
        };
        let (orders, received) = channel();
        let thread = std::thread::Builder::new()
            .name("flotilla-upgrade".into())
            .spawn(move || {
                let ran = catch_unwind(AssertUnwindSafe(|| driver.run(&received)));
                if ran.is_err() {
                    driver.parts.lanes.halt("the upgrade thread panicked");
                }
                driver.directory
            })
            .map_err(|error| failed(&error))?;
        Ok(UpgradeThread { orders, status, thread })
    }

    pub(super) fn handle(&self) -> UpgradeHandle {
        UpgradeHandle { orders: self.orders.clone(), status: self.status.clone() }
    }

    /// Stops the thread once no handle is left, and returns the directory.
    pub(super) fn stop(self) -> Option<Directory> {
        drop(self.orders);
        self.thread.join().ok()
    }
}

impl UpgradeHandle {
    pub(super) fn status(&self) -> UpgradeStatus {
        self.status.lock().clone()
    }

    /// Executes an operator's order, and returns the new status. Blocks while a small file is
    /// written.
    pub(super) fn order(&self, order: UpgradeOrder) -> Result<UpgradeStatus, Error> {
        let (sender, answer) = channel();
        self.orders.send((order, sender)).map_err(|_| Error::Shutdown)?;
        answer.recv().map_err(|_| Error::Shutdown)?
    }
}

impl Driver {
    fn run(&mut self, orders: &Receiver<(UpgradeOrder, Sender<OrderReply>)>) {
        let (mut interval, mut seen) = (INTERVAL_MIN, None);
        loop {
            let lowest = self.tick();
            let state = Some((self.upgrade.changes(), lowest));
            let is_calm = seen == state;
            let is_rising = lowest < self.upgrade.marks().risen;
            let max = if is_rising { INTERVAL_RISING_MAX } else { INTERVAL_MAX };
            interval = if is_calm { (interval * 2).min(max) } else { INTERVAL_MIN };
            seen = state;
            match orders.recv_timeout(interval) {
                Ok((order, reply)) => {
                    let obeyed = self.obey(order);
                    self.tick();
                    let answer = obeyed.map(|()| self.status.lock().clone());
                    // The caller may be gone.
                    let _ = reply.send(answer);
                }
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }
        }
    }

    fn obey(&mut self, order: UpgradeOrder) -> Result<(), Error> {
        self.restore()?;
        let has_cells =
            self.directory.bootstrap().record().is_some_and(|it| !it.cells().is_empty());
        if has_cells && matches!(order, UpgradeOrder::Back) {
            let reason =
                "it is too late: the cluster was founded on cells, which no earlier release reads";
            return Err(Error::Cluster(reason.to_owned()));
        }
        let decided = match order {
            UpgradeOrder::Finish => Ok(self.upgrade.finish()),
            UpgradeOrder::Hold => self.upgrade.hold(),
            UpgradeOrder::Back => self.upgrade.back(),
        };
        let marks = decided.map_err(|error| Error::Cluster(error.to_string()))?;
        tracing::info!(?order, "an operator decides about the next format");
        self.write(marks)
    }

    /// Writes the previous marks again after a failed write.
    fn restore(&mut self) -> Result<(), Error> {
        if self.is_unknown {
            let marks = self.directory.marks();
            self.directory.set_marks(marks)?;
            self.is_unknown = false;
        }
        Ok(())
    }

    /// Takes the steps that are due. Returns the lowest format of this node's shards.
    fn tick(&mut self) -> Format {
        let changes = self.parts.lanes.changes();
        if self.lowest.0 != changes {
            let (lowest, highest) = self.parts.lanes.formats().unwrap_or_default();
            let has_replicas = !self.parts.lanes.present().is_empty();
            self.lowest = (changes, has_replicas.then_some(lowest));
            self.upgrade.hosts(highest);
        }
        // A drained or spare node has nothing to upgrade, so nobody must wait for it.
        let lowest = self.lowest.1.unwrap_or(self.upgrade.marks().risen);
        if self.restore().is_err() {
            return lowest;
        }
        let others = self.parts.others.get();
        self.upgrade.set_others(others.iter().copied());
        for node in &others {
            let transport = &self.parts.transport;
            self.upgrade.observe(*node, transport.reads(*node), transport.is_connected(*node));
        }
        for (node, report) in self.parts.router.take_reports() {
            self.upgrade.receive(node, report);
        }
        let now = self.started.elapsed();
        while let Some(marks) = self.upgrade.next(now) {
            if let Err(error) = self.write(marks) {
                tracing::warn!(%error, "cannot mark the directory with a format; retrying");
                return lowest;
            }
        }
        let risen = self.upgrade.marks().risen;
        self.parts.risen.store(risen, Relaxed);
        announce(&self.parts.router, &self.upgrade);
        if risen > FORMAT_OLDEST && lowest < risen {
            self.parts.lanes.raise_format(risen);
        }
        for node in &others {
            let report = PeerMessage::Formats(self.upgrade.report_for(*node));
            // A lost report is repeated.
            let _ = self.parts.transport.send(*node, vec![report]);
        }
        self.gauges.show(self.parts.node, lowest, &self.upgrade);
        *self.status.lock() =
            status(self.parts.node, &self.upgrade, lowest, now, self.shared_sessions_until_ms);
        lowest
    }

    /// Stores the time until which users may have shared sessions, as they do in formats 14 to 19.
    /// Sharing ends on this node when it is marked with a later format, and on all nodes when the
    /// cluster is upgraded, so the time is stored before both steps.
    fn note_shared_sessions(&mut self, before: Marks, marks: Marks) -> Result<(), Error> {
        let were_shared = (FORMAT_WITH_USERS..FORMAT_20).contains(&before.marked)
            || self.shared_sessions_until_ms > 0;
        if were_shared && before.risen < FORMAT_20 && marks.marked >= FORMAT_20 {
            let now_ms = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64;
            self.directory.set_shared_sessions_until(now_ms)?;
            self.shared_sessions_until_ms = now_ms;
        }
        Ok(())
    }

    fn write(&mut self, marks: Marks) -> Result<(), Error> {
        let before = self.directory.marks();
        if marks == before {
            return Ok(());
        }
        let founded = match marks.marked >= FORMAT_WITH_USERS && before.marked < FORMAT_WITH_USERS {
            true => lists::create_user_list(self.directory.path())
                .map_err(|error| Error::Storage(format!("the list of users: {error}"))),
            false => Ok(()),
        };
        let noted = founded.and_then(|()| self.note_shared_sessions(before, marks));
        match noted.and_then(|()| self.directory.set_marks(marks)) {
            Ok(()) => {
                if marks.marked > before.marked {
                    let format = marks.marked;
                    tracing::info!(
                        format,
                        "all members read this format: the directory is marked with it"
                    );
                }
                if marks.marked < before.marked {
                    tracing::info!(
                        "the mark is removed: the previous release can open the directory again"
                    );
                }
                if marks.risen > before.risen {
                    tracing::info!(
                        format = marks.risen,
                        "all members are marked: the shards are upgraded to this format"
                    );
                }
                Ok(())
            }
            Err(error) => {
                self.is_unknown = true;
                self.upgrade.not_written(before);
                Err(error)
            }
        }
    }
}

/// Passes the cluster's data format, and whether an upgrade may be imminent, to the router, which
/// derives the supported requests from them.
fn announce(router: &Router, upgrade: &Upgrade) {
    let Marks { marked, risen, .. } = upgrade.marks();
    router.cluster().note_risen(risen);
    router.cluster().note_rising(upgrade.is_new() || !upgrade.is_informed() || marked > risen);
}

fn status(
    node: NodeId,
    upgrade: &Upgrade,
    shards: u8,
    now: Duration,
    shared_sessions_until_ms: u64,
) -> UpgradeStatus {
    let Marks { marked, risen, is_held } = upgrade.marks();
    let rising = (shards < risen).then(|| "the shards are rising".to_owned());
    UpgradeStatus {
        node_id: node,
        reads: upgrade.newest(),
        marked,
        risen,
        is_informed: upgrade.is_informed(),
        shards,
        is_held,
        is_new: upgrade.is_new(),
        members: upgrade.members(),
        waiting_for: words(&upgrade.waiting(now)).or(rising),
        shared_sessions_until_ms,
    }
}

impl Gauges {
    fn register(registry: &Registry) -> Result<Gauges, prometheus::Error> {
        let shards = IntGauge::new(
            "flotilla_shards_format",
            "Lowest data format of the shards on this node; 0 while they are not open.",
        )?;
        let members = IntGaugeVec::new(
            Opts::new(
                "flotilla_member_format",
                "Highest data format that the release of each node reads; 0 if it was never connected.",
            ),
            &["node"],
        )?;
        registry.register(Box::new(shards.clone()))?;
        registry.register(Box::new(members.clone()))?;
        Ok(Gauges { shards, members, shown: BTreeSet::new() })
    }

    fn show(&mut self, node: NodeId, shards: u8, upgrade: &Upgrade) {
        self.shards.set(i64::from(shards));
        let show = |node: NodeId, format: u8| {
            self.members.with_label_values(&[&node.to_string()]).set(i64::from(format));
        };
        show(node, upgrade.newest());
        let members = upgrade.members();
        members.iter().for_each(|(node, reads)| show(*node, reads.unwrap_or(0)));
        let present: BTreeSet<NodeId> = members.into_iter().map(|(node, _)| node).collect();
        // Remove the series of nodes that have left; they would otherwise stay until this node
        // restarts.
        for node in self.shown.difference(&present) {
            // An error means that there is no such series.
            let _ = self.members.remove_label_values(&[&node.to_string()]);
        }
        self.shown = present;
    }
}
