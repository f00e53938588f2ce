//! A node's state during a forced recovery: which nodes it has fenced off, and which coordinator it obeys.

use super::{Plan, SetAsideWriter};
use arc_swap::ArcSwapOption;
use flotilla_shard::NodeId;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

/// How long a node that prepares a recovery ignores the lost nodes. By then the node list excludes
/// them, or the recovery was abandoned.
const FENCE_DURATION: Duration = Duration::from_secs(30);

/// A node's state during forced recovery: which nodes it has fenced off, and which coordinator it
/// obeys.
pub(crate) struct RecoveryState {
    /// False if no node is fenced off.
    is_fencing: AtomicBool,
    state: Mutex<State>,
    started: Instant,
    /// When a connection with each node last ended.
    disconnected: Mutex<BTreeMap<NodeId, Instant>>,
    /// The last plan that an operator was shown.
    pub(super) shown: Mutex<Option<Plan>>,
    pub(crate) aside_writer: ArcSwapOption<Arc<dyn SetAsideWriter>>,
}

#[derive(Debug, Default)]
struct State {
    /// The token of the latest preparation, or 0 if there is none.
    token: u64,
    fence: Fence,
    /// The fence from before the latest preparation. A withdrawal restores it, because orders may
    /// have been sent under an earlier preparation.
    before: Fence,
}

#[derive(Debug, Default)]
struct Fence {
    nodes: BTreeSet<NodeId>,
    /// The token of the preparation that has paused handovers. A replica that has missed steps of a
    /// handover must not continue it or begin another: its range version would overtake that of a
    /// newer replica with the same keys.
    handovers_held_by: Option<u64>,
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

    /// Records that a connection with `node` has closed.
    pub(crate) fn note_disconnected(&self, node: NodeId, now: Instant) {
        self.disconnected.lock().insert(node, now);
    }

    /// The time since the last connection with any of `nodes` closed, or since this process
    /// started.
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

    /// True while handovers are paused on this node.
    pub(crate) fn holds_handovers(&self, now: impl Fn() -> Instant) -> bool {
        self.is_fencing.load(Relaxed) && {
            let fence = &self.state.lock().fence;
            fence.handovers_held_by.is_some() && !fence.is_over(now())
        }
    }

    /// Ends the pause of handovers that the preparation with `token` has begun. That of another
    /// operator stays: the plan made under it counts on replicas that would otherwise be deleted.
    pub(super) fn resume_handovers(&self, token: u64) {
        let State { fence, before, .. } = &mut *self.state.lock();
        for fence in [fence, before] {
            fence.handovers_held_by.take_if(|holder| *holder == token);
        }
    }

    pub(super) fn prepare(
        &self,
        token: u64,
        lost: BTreeSet<NodeId>,
        holds_handovers: bool,
        now: Instant,
    ) {
        assert_ne!(token, 0, "the token 0 means that there is no preparation");
        let handovers_held_by = holds_handovers.then_some(token);
        let fence = Fence { nodes: lost, handovers_held_by, until: Some(now + FENCE_DURATION) };
        let mut state = self.state.lock();
        *state = State { token, fence, before: std::mem::take(&mut state.fence) };
        self.is_fencing.store(true, Relaxed);
    }

    /// Withdraws the preparation with this token, unless a later one has replaced it. No order is
    /// accepted until the next preparation.
    pub(super) fn withdraw(&self, token: u64) -> bool {
        let mut state = self.state.lock();
        let is_latest = token != 0 && state.token == token;
        if is_latest {
            *state = State { fence: std::mem::take(&mut state.before), ..State::default() };
        }
        is_latest
    }

    /// Calls `order` if `token` belongs to the latest preparation. The lock blocks new preparations
    /// meanwhile, so their inventories describe replicas that have already received the order.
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
        state.resume_handovers(3);
        assert!(!state.holds_handovers(|| now) && state.ignores(NodeId(2), || now));
    }

    #[test]
    fn an_operator_who_finishes_does_not_resume_handovers_for_a_later_one() {
        let now = Instant::now();
        let state = RecoveryState::new(now);
        state.prepare(1, [NodeId(2)].into(), true, now);
        state.prepare(3, [NodeId(2)].into(), true, now);
        state.resume_handovers(1);
        assert!(state.holds_handovers(|| now));
        assert!(state.withdraw(3) && !state.holds_handovers(|| now));
    }
}
