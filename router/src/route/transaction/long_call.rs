//! The time and the memory of a command or script that runs as a transaction.
//!
//! While it works, its locks and its deadline are renewed. It reserves memory like a long call in one shard.
//!
//! Invariant: a call holds no locks while it waits for memory.
//!
//! What is absent: procedures, which cannot be interrupted, so that their locks must lapse.

use super::coordinator::Coordinator;
use crate::core::RouterCore;
use crate::error::RouteError;
use flotilla_shard::Call;
use flotilla_shard::admission::{ExpectedReply, ReplyTurn};
use flotilla_shard::calls::allowance::Allowance;
use flotilla_shard::calls::{COMMAND_TIME_MAX, CallEnd};
use futures_util::future::{Either, select};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

/// How often the locks are checked during a run.
const TICK: Duration = Duration::from_millis(200);

/// How long the deadline of a script is renewed: enough for a few runs that each find further keys.
const SCRIPT_TIME_MAX: Duration = Duration::from_secs(10);

/// The state of one call over all its runs.
pub(super) struct LongCall<'a> {
    core: &'a RouterCore,
    pub(super) allowance: Arc<Allowance>,
    has_script: bool,
    turn: &'a ReplyTurn,
    entered: Instant,
    timeout: Duration,
}

impl<'a> LongCall<'a> {
    /// `None` unless the interpreter can interrupt `call`.
    pub(super) fn new(
        core: &'a RouterCore,
        call: &Call,
        turn: &'a ReplyTurn,
        deadline: Instant,
    ) -> Option<LongCall<'a>> {
        let interpreter = core.transactions.interpreter.load_full()?;
        let entered = core.environment.now();
        interpreter.can_interrupt(call).then(|| LongCall {
            core,
            allowance: Allowance::new(core.budget.clone()),
            has_script: interpreter.has_script(call),
            turn,
            entered,
            timeout: deadline.saturating_duration_since(entered),
        })
    }

    /// Awaits the result of a run; `None` if its thread has ended without one.
    pub(super) async fn await_run<T>(
        &self,
        coordinator: &mut Coordinator,
        mut ran: oneshot::Receiver<T>,
    ) -> Result<Option<T>, RouteError> {
        // A command runs again only for further pages. A script may find further keys forever.
        if !self.has_script {
            self.renew(coordinator);
        }
        loop {
            match select(&mut ran, self.core.environment.after(TICK)).await {
                Either::Left((result, _)) => return Ok(result.ok()),
                Either::Right((Err(_), _)) => return Err(RouteError::Shutdown),
                Either::Right(_) => self.renew(coordinator),
            }
            if self.core.closed.load(Ordering::Acquire) {
                return Err(RouteError::Shutdown);
            }
            if self.core.environment.now() >= coordinator.deadline() {
                return Err(RouteError::Timeout { maybe_committed: false });
            }
        }
    }

    fn renew(&self, coordinator: &mut Coordinator) {
        let time_max = if self.has_script { SCRIPT_TIME_MAX } else { COMMAND_TIME_MAX };
        if self.core.environment.now() < self.entered + time_max {
            coordinator.prolong(self.timeout);
            coordinator.keep_locks();
        } else if !self.has_script {
            self.allowance.cancel();
        }
    }

    /// True if a run must be discarded, because the node had no memory for it or has none for its reply.
    pub(super) fn lacks_memory(&self, end: &CallEnd) -> bool {
        self.allowance.take_lack() || end.is_large() && !self.expect_reply().has_room()
    }

    fn expect_reply(&self) -> ExpectedReply {
        ExpectedReply::in_turn(&self.core.budget, self.turn.clone())
    }

    /// Aborts the transaction, and waits until there is memory for the next one.
    pub(super) async fn await_memory(
        &self,
        coordinator: &mut Coordinator,
        has_large_reply: bool,
    ) -> Result<(), RouteError> {
        let (core, mut reply) = (self.core, self.expect_reply());
        coordinator.suspend();
        self.allowance.release();
        while has_large_reply && !reply.may_run_again() {
            if reply.renews_timeout() {
                self.renew(coordinator);
            }
            coordinator.pause(core.options.backoff_max, core.busy()).await?;
        }
        while !self.allowance.reserve() {
            self.renew(coordinator);
            coordinator.pause(core.options.backoff_max, core.busy()).await?;
        }
        Ok(())
    }
}

impl Drop for LongCall<'_> {
    fn drop(&mut self) {
        self.allowance.cancel();
    }
}
