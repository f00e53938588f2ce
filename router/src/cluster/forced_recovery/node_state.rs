//! A node's state during a forced recovery: which nodes it has fenced off, and which coordinator it obeys.

use super::{AsideWriter, Plan};
use arc_swap::ArcSwapOption;
use flotilla_shard::NodeId;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

/// A node that prepares a recovery does not listen to the lost ones for so long. Then the list of nodes excludes them,
/// or the recovery was given up.
const DEAF_FOR: Duration = Duration::from_secs(30);

/// What a node has promised to those who recover shards.
pub(crate) struct Prepared {
    /// False: it listens to all nodes.
    is_deaf: AtomicBool,
    state: Mutex<State>,
    started: Instant,
    /// When a connection with each node last ended.
    disconnected: Mutex<BTreeMap<NodeId, Instant>>,
    /// The last plan that an operator was shown.
    pub(super) shown: Mutex<Option<Plan>>,
    pub(super) aside_writer: ArcSwapOption<Arc<dyn AsideWriter>>,
}

#[derive(Debug, Default)]
struct State {
    /// Of the latest question that prepares a recovery; 0: there was none.
    token: u64,
    promise: Promise,
    /// That before this question: orders may have been given by an earlier one.
    before: Promise,
}

#[derive(Debug, Default)]
struct Promise {
    deaf_to: BTreeSet<NodeId>,
    /// A copy that has missed steps of a handover must not go on with it, nor begin another: its version would rise above
    /// that of a newer copy of the same keys.
    holds_handovers: bool,
    until: Option<Instant>,
}

impl Promise {
    fn is_over(&self, now: Instant) -> bool {
        self.until.is_none_or(|until| until <= now)
    }
}

impl Prepared {
    pub(crate) fn new(started: Instant) -> Prepared {
        Prepared {
            is_deaf: AtomicBool::new(false),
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
        if !self.is_deaf.load(Relaxed) {
            return false;
        }
        let state = self.state.lock();
        let is_over = state.promise.is_over(now());
        if is_over {
            self.is_deaf.store(false, Relaxed);
        }
        !is_over && state.promise.deaf_to.contains(&node)
    }

    /// True while no handover may begin or go on here.
    pub(crate) fn holds_handovers(&self, now: impl Fn() -> Instant) -> bool {
        self.is_deaf.load(Relaxed) && {
            let promise = &self.state.lock().promise;
            promise.holds_handovers && !promise.is_over(now())
        }
    }

    /// The ranges fit together again.
    pub(super) fn resume_handovers(&self) {
        self.state.lock().promise.holds_handovers = false;
    }

    pub(super) fn prepare(
        &self,
        token: u64,
        lost: BTreeSet<NodeId>,
        holds_handovers: bool,
        now: Instant,
    ) {
        assert_ne!(token, 0, "the token 0 means that there is no preparation");
        let promise = Promise { deaf_to: lost, holds_handovers, until: Some(now + DEAF_FOR) };
        let mut state = self.state.lock();
        *state = State { token, promise, before: std::mem::take(&mut state.promise) };
        self.is_deaf.store(true, Relaxed);
    }

    /// Takes back the question with this token, unless a later one was asked. No order counts until the next one.
    pub(super) fn withdraw(&self, token: u64) -> bool {
        let mut state = self.state.lock();
        let is_latest = token != 0 && state.token == token;
        if is_latest {
            *state = State { promise: std::mem::take(&mut state.before), ..State::default() };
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
        prepared.prepare(1, [lost].into(), true, now);
        assert!(!prepared.withdraw(3) && prepared.ignores(lost, || now));
        assert!(prepared.withdraw(1) && !prepared.ignores(lost, || now));
        assert!(!prepared.if_latest(1, || ()));

        prepared.prepare(3, [lost].into(), true, now);
        prepared.prepare(5, [lost].into(), true, now + DEAF_FOR / 2);
        assert!(!prepared.withdraw(3) && prepared.withdraw(5));
        assert!(prepared.ignores(lost, || now + DEAF_FOR / 2));
        assert!(!prepared.ignores(lost, || now + DEAF_FOR));
    }

    #[test]
    fn handovers_are_held_until_the_recovery_ends_or_is_given_up() {
        let now = Instant::now();
        let prepared = Prepared::new(now);
        prepared.prepare(1, [NodeId(2)].into(), true, now);
        assert!(prepared.holds_handovers(|| now) && !prepared.holds_handovers(|| now + DEAF_FOR));
        assert!(prepared.withdraw(1) && !prepared.holds_handovers(|| now));
        prepared.prepare(3, [NodeId(2)].into(), true, now);
        prepared.resume_handovers();
        assert!(!prepared.holds_handovers(|| now) && prepared.ignores(NodeId(2), || now));
    }
}
