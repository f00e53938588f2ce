//! Detects that the whole process was paused, for example with its virtual machine. The cluster may
//! have declared this node lost in the meantime, so results are withheld from callers until the
//! peers have responded again.
//!
//! The pause is measured by the wall clock, because monotonic clocks stop while a machine is suspended. A wall clock that
//! is set forward looks like a pause, and delays responses once.
//!
//! Invariant: the first thread that checks after a pause detects it, so the order in which threads
//! resume does not matter.
//!
//! What is absent: stopping a node that was declared lost (see [`core`](super::core)).

use super::clock::wall_us;
use super::peers::PeerSet;
use arc_swap::ArcSwap;
use flotilla_shard::process::long_wait::LongWait;
use parking_lot::Mutex;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How often the process records that it is running.
const INTERVAL: LongWait = LongWait::from_secs(1);

/// A gap of at least this length counts as a process pause. Nodes are declared lost after ten
/// seconds of silence at the earliest.
const PAUSE_MIN: LongWait = LongWait::from_secs(8);

/// How long to wait for the peers after a pause, before silent peers count as unreachable. Only the
/// next keepalive may reveal that a peer has closed the connection.
const PEERS_AWAITED: Duration = Duration::from_secs(3);

/// Tracks when the process last ran, and whether it has heard from its peers since its last pause.
pub(crate) struct PauseDetector {
    /// When the process last ran, in microseconds since the Unix epoch.
    ran_at_us: AtomicU64,
    /// When the process started or last resumed from a pause.
    woke_at: Mutex<Instant>,
    awaits_peers: AtomicBool,
    /// True if a peer has reported that the cluster was recovered without this node.
    pub(super) is_given_up: AtomicBool,
}

impl PauseDetector {
    pub(super) fn new() -> PauseDetector {
        PauseDetector {
            ran_at_us: AtomicU64::new(wall_us()),
            woke_at: Mutex::new(Instant::now()),
            awaits_peers: AtomicBool::new(false),
            is_given_up: AtomicBool::new(false),
        }
    }

    /// The time since the process started or last resumed from a pause.
    pub(super) fn awake_for(&self) -> Duration {
        self.woke_at.lock().elapsed()
    }

    fn was_paused(&self) -> bool {
        Duration::from_micros(wall_us().saturating_sub(self.ran_at_us.load(Acquire)))
            >= PAUSE_MIN.get()
    }

    /// Periodically records that the process is running, until the task is cancelled.
    pub(super) async fn watch(&self, peers: &ArcSwap<PeerSet>) {
        loop {
            sleep(INTERVAL.get()).await;
            self.note_running(peers);
        }
    }

    /// Records that the process is running. After a pause, all earlier responses of the peers are
    /// disregarded.
    pub(super) fn note_running(&self, peers: &ArcSwap<PeerSet>) {
        let mut woke_at = self.woke_at.lock();
        if self.was_paused() {
            tracing::warn!("the process stood still for a while");
            *woke_at = Instant::now();
            peers.load().listed.values().for_each(|peer| peer.was_heard.store(false, Relaxed));
            self.awaits_peers.store(true, Relaxed);
        }
        self.ran_at_us.store(wall_us(), Release);
    }

    /// See [`Transport::may_be_given_up`](crate::transport::Transport::may_be_given_up).
    pub(super) fn may_be_given_up(&self, peers: &ArcSwap<PeerSet>) -> bool {
        if self.was_paused() {
            self.note_running(peers);
        }
        if !self.awaits_peers.load(Relaxed) {
            return false;
        }
        let woke_at = self.woke_at.lock();
        let is_over = has_heard_all(&peers.load()) || woke_at.elapsed() >= PEERS_AWAITED;
        let awaits = !is_over || self.is_given_up.load(Relaxed);
        self.awaits_peers.store(awaits, Relaxed);
        awaits
    }
}

/// True once every peer has responded since the start or the last process pause, or could not be
/// reached.
pub(super) fn has_heard_all(peers: &PeerSet) -> bool {
    peers.listed.values().all(|peer| peer.was_heard.load(Acquire) || peer.address().is_empty())
}
