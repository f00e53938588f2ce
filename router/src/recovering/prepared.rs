//! What a node has promised to those who have shards go on without lost nodes, and what it remembers for them.

use super::Plan;
use flotilla_shard::NodeId;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

/// A node that prepares a recovery does not listen to the lost ones for so long. Then the list of nodes excludes them,
/// or the recovery was given up.
const DEAF_FOR: Duration = Duration::from_secs(30);

/// What a node has promised to those who recover shards.
#[derive(Debug)]
pub(crate) struct Prepared {
    /// False: it listens to all nodes.
    is_deaf: AtomicBool,
    state: Mutex<State>,
    started: Instant,
    /// When a connection with each node last ended.
    disconnected: Mutex<BTreeMap<NodeId, Instant>>,
    /// The last plan that an operator was shown.
    pub(super) shown: Mutex<Option<Plan>>,
}

#[derive(Debug, Default)]
struct State {
    /// Of the latest question that prepares a recovery; 0: there was none.
    token: u64,
    deaf_to: BTreeSet<NodeId>,
    until: Option<Instant>,
}

impl Prepared {
    pub(crate) fn new(started: Instant) -> Prepared {
        Prepared {
            is_deaf: AtomicBool::new(false),
            state: Mutex::default(),
            started,
            disconnected: Mutex::default(),
            shown: Mutex::default(),
        }
    }

    /// A connection with `node` has ended.
    pub(crate) fn note_disconnected(&self, node: NodeId, now: Instant) {
        self.disconnected.lock().insert(node, now);
    }

    /// The time since the last connection with one of these nodes has ended, or since the start.
    pub(super) fn silence(&self, nodes: &BTreeSet<NodeId>, now: Instant) -> Duration {
        let disconnected = self.disconnected.lock();
        let last = nodes.iter().filter_map(|node| disconnected.get(node)).max();
        now.saturating_duration_since(*last.unwrap_or(&self.started))
    }

    /// True if messages of `node` are to be ignored.
    pub(crate) fn ignores(&self, node: NodeId, now: impl Fn() -> Instant) -> bool {
        if !self.is_deaf.load(Relaxed) {
            return false;
        }
        let state = self.state.lock();
        let is_over = state.until.is_none_or(|until| until <= now());
        if is_over {
            self.is_deaf.store(false, Relaxed);
        }
        !is_over && state.deaf_to.contains(&node)
    }

    pub(super) fn prepare(&self, token: u64, lost: BTreeSet<NodeId>, now: Instant) {
        let until = Some(now + DEAF_FOR);
        *self.state.lock() = State { token, deaf_to: lost, until };
        self.is_deaf.store(true, Relaxed);
    }

    /// Calls `order` if no later question was asked. None is answered meanwhile: its answer describes replicas that have
    /// the order already.
    pub(super) fn if_latest(&self, token: u64, order: impl FnOnce()) -> bool {
        let state = self.state.lock();
        let is_latest = token != 0 && state.token == token;
        if is_latest {
            order();
        }
        is_latest
    }
}
