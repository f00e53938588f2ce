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
    /// These two before that question: orders may have been given by an earlier one.
    before: (BTreeSet<NodeId>, Option<Instant>),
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
        let mut state = self.state.lock();
        let before = (std::mem::take(&mut state.deaf_to), state.until);
        *state = State { token, deaf_to: lost, until, before };
        self.is_deaf.store(true, Relaxed);
    }

    /// Takes back the question with this token, unless a later one was asked. No order counts until the next one.
    pub(super) fn withdraw(&self, token: u64) -> bool {
        let mut state = self.state.lock();
        let is_latest = token != 0 && state.token == token;
        if is_latest {
            let (deaf_to, until) = std::mem::take(&mut state.before);
            *state = State { deaf_to, until, ..State::default() };
        }
        is_latest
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_withdrawn_question_leaves_what_an_earlier_one_has_promised() {
        let (now, lost) = (Instant::now(), NodeId(2));
        let prepared = Prepared::new(now);
        prepared.prepare(1, [lost].into(), now);
        assert!(!prepared.withdraw(3) && prepared.ignores(lost, || now));
        assert!(prepared.withdraw(1) && !prepared.ignores(lost, || now));
        assert!(!prepared.if_latest(1, || ()));

        prepared.prepare(3, [lost].into(), now);
        prepared.prepare(5, [lost].into(), now + DEAF_FOR / 2);
        assert!(!prepared.withdraw(3) && prepared.withdraw(5));
        assert!(prepared.ignores(lost, || now + DEAF_FOR / 2));
        assert!(!prepared.ignores(lost, || now + DEAF_FOR));
    }
}
