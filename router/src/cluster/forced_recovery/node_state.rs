//! A node's state during a forced recovery: which nodes it has fenced off, and which coordinator it obeys.

use super::{Plan, SetAsideWriter};
use arc_swap::ArcSwapOption;
use flotilla_shard::NodeId;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

/// A node that prepares a recovery does not listen to the lost ones for so long. Then the list of nodes excludes them,
/// or the recovery was given up.
const FENCE_DURATION: Duration = Duration::from_secs(30);

/// What a node has promised to those who recover shards.
pub(crate) struct RecoveryState {
    /// False: it listens to all nodes.
    is_fencing: AtomicBool,
    state: Mutex<State>,
    started: Instant,
    /// When a connection with each node last ended.
    disconnected: Mutex<BTreeMap<NodeId, Instant>>,
    /// The last plan that an operator was shown.
    pub(super) shown: Mutex<Option<Plan>>,
    pub(super) aside_writer: ArcSwapOption<Arc<dyn SetAsideWriter>>,
}

#[derive(Debug, Default)]
struct State {
    /// Of the latest question that prepares a recovery; 0: there was none.
    token: u64,
    fence: Fence,
    /// That before this question: orders may have been given by an earlier one.
    before: Fence,
}

#[derive(Debug, Default)]
struct Fence {
    nodes: BTreeSet<NodeId>,
    /// A copy that has missed steps of a handover must not go on with it, nor begin another: its version would rise above
    /// that of a newer copy of the same keys.
    holds_handovers: bool,
    until: Option<Instant>,
}

impl Fence {
    fn is_over(&self, now: Instant) -> bool {
        self.until.is_none_or(|until| until <= now)
    }
}

impl RecoveryState {
    pub(crate) fn new(started: Instant) -> RecoveryState {
        RecoveryState {
            is_fencing: AtomicBool::new(false),
            state: Mutex::default(),
            started,
            disconnected: Mutex::default(),
            shown: Mutex::default(),
            aside_writer: ArcSwapOption::empty(),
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
        if !self.is_fencing.load(Relaxed) {
            return false;
        }
        let state = self.state.lock();
        let is_over = state.fence.is_over(now());
        if is_over {
            self.is_fencing.store(false, Relaxed);
        }
        !is_over && state.fence.nodes.contains(&node)
    }

    /// True while no handover may begin or go on here.
    pub(crate) fn holds_handovers(&self, now: impl Fn() -> Instant) -> bool {
        self.is_fencing.load(Relaxed) && {
            let fence = &self.state.lock().fence;
            fence.holds_handovers && !fence.is_over(now())
        }
    }

    /// The ranges fit together again.
    pub(super) fn resume_handovers(&self) {
        self.state.lock().fence.holds_handovers = false;
    }

    pub(super) fn prepare(
        &self,
        token: u64,
        lost: BTreeSet<NodeId>,
        holds_handovers: bool,
        now: Instant,
    ) {
        assert_ne!(token, 0, "the token 0 means that there is no preparation");
        let fence = Fence { nodes: lost, holds_handovers, until: Some(now + FENCE_DURATION) };
        let mut state = self.state.lock();
        *state = State { token, fence, before: std::mem::take(&mut state.fence) };
        self.is_fencing.store(true, Relaxed);
    }

    /// Takes back the question with this token, unless a later one was asked. No order counts until the next one.
    pub(super) fn withdraw(&self, token: u64) -> bool {
        let mut state = self.state.lock();
        let is_latest = token != 0 && state.token == token;
        if is_latest {
            *state = State { fence: std::mem::take(&mut state.before), ..State::default() };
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
        let state = RecoveryState::new(now);
        state.prepare(1, [lost].into(), true, now);
        assert!(!state.withdraw(3) && state.ignores(lost, || now));
        assert!(state.withdraw(1) && !state.ignores(lost, || now));
        assert!(!state.if_latest(1, || ()));

        state.prepare(3, [lost].into(), true, now);
        state.prepare(5, [lost].into(), true, now + FENCE_DURATION / 2);
        assert!(!state.withdraw(3) && state.withdraw(5));
        assert!(state.ignores(lost, || now + FENCE_DURATION / 2));
        assert!(!state.ignores(lost, || now + FENCE_DURATION));
    }

    #[test]
    fn handovers_are_held_until_the_recovery_ends_or_is_given_up() {
        let now = Instant::now();
        let state = RecoveryState::new(now);
        state.prepare(1, [NodeId(2)].into(), true, now);
        assert!(state.holds_handovers(|| now) && !state.holds_handovers(|| now + FENCE_DURATION));
        assert!(state.withdraw(1) && !state.holds_handovers(|| now));
        state.prepare(3, [NodeId(2)].into(), true, now);
        state.resume_handovers();
        assert!(!state.holds_handovers(|| now) && state.ignores(NodeId(2), || now));
    }
}
