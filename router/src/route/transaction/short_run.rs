//! Runs writes within tight limits of time and memory, over rows that the router has read.
//!
//! Group commits and reads without locks are shortcuts for small requests. Whatever exceeds these limits, or ends in an
//! unusual way, takes the general path of `writes` afterwards, which has the real limits and their errors.

use super::TRANSACTION_BYTES_MAX;
use super::writes::{guarded, run_write};
use crate::core::RouterCore;
use bytes::Bytes;
use flotilla_shard::calls::{CallEnd, RunCalls, allowance};
use flotilla_shard::machine::{LockedRows, Overlay};
use flotilla_shard::{NewRow, Write, WriteOutcome};
use futures_util::future::{Either, select};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

/// The most bytes of the requests of a group, of its rows and replies, and of the rows that are read without locks.
pub(super) const BYTES_MAX: usize = 1 << 20;

/// The most keys and pages that one run may lack.
const MISSING_MAX: usize = 256;

/// The time limit of a call.
const RUN_MAX: Duration = Duration::from_millis(20);

/// How long the thread for calls is awaited. A procedure cannot be interrupted.
const WAIT_MAX: Duration = Duration::from_millis(500);

/// The result of one run.
pub(super) struct ShortRun {
    pub(super) outcome: WriteOutcome,
    pub(super) rows: Vec<NewRow>,
    /// The keys that the run has lacked. If there are any, its result is only a guess.
    pub(super) missing: BTreeSet<Bytes>,
    pub(super) uses_shard_state: bool,
}

/// Runs writes on the present thread.
pub(super) struct Runner {
    interpreter: Option<Arc<dyn RunCalls>>,
    /// A write that renames or copies a larger collection is not short.
    borrows_above: u64,
}

/// Does `work`, on a thread for calls if it `has_calls`. `None` if it takes too long.
pub(super) async fn with_runner<T: Send + 'static>(
    core: &RouterCore,
    has_calls: bool,
    work: impl FnOnce(&Runner) -> T + Send + 'static,
) -> Option<T> {
    let borrows_above = core.options.piece_bytes.into();
    if !has_calls {
        return Some(work(&Runner { interpreter: None, borrows_above }));
    }
    let interpreter = Arc::clone(&*core.transactions.interpreter.load_full()?);
    let runner = Runner { interpreter: Some(interpreter.clone()), borrows_above };
    let (sender, done) = oneshot::channel();
    interpreter
        .spawn(Box::new(move || drop(sender.send(allowance::within(None, || work(&runner))))));
    match select(done, core.environment.after(WAIT_MAX)).await {
        Either::Left((done, _)) => done.ok(),
        Either::Right(_) => None,
    }
}

impl Runner {
    /// The time by which calls are limited; `None` if none are run.
    pub(super) fn now(&self) -> Option<Instant> {
        self.interpreter.as_ref().map(|it| it.now())
    }

    /// Runs `write`, whose guards were checked before. `None` if it needs the general path.
    pub(super) fn run(
        &self,
        write: &Write,
        guards_hold: bool,
        seed: u64,
        rows: Arc<LockedRows>,
    ) -> Option<ShortRun> {
        let (outcome, uses_shard_state, borrowed, (rows, unlocked)) = match write {
            Write::Call(call) => {
                let (interpreter, call) =
                    (self.interpreter.as_ref()?, guarded(call, guards_hold, &rows));
                let mut overlay = Overlay::over_locked(rows, TRANSACTION_BYTES_MAX)
                    .with_seed(seed)
                    .borrowing_above(self.borrows_above);
                let reply =
                    match interpreter.run(&call, &mut overlay, Some(interpreter.now() + RUN_MAX)) {
                        CallEnd::Done(reply) => {
                            overlay.keep();
                            reply
                        }
                        CallEnd::Read(reply) => reply,
                        _ if overlay.lacks_rows() => Bytes::new(),
                        _ => return None,
                    };
                (
                    WriteOutcome::Called { reply },
                    overlay.uses_shard_state(),
                    overlay.take_borrowed(),
                    overlay.into_rows(),
                )
            }
            write => {
                let ran = run_write(write, guards_hold, rows, self.borrows_above);
                (ran.outcome, false, ran.borrowed, (ran.rows, ran.unlocked))
            }
        };
        let is_short =
            borrowed.is_empty() && unlocked.ranges.is_empty() && unlocked.keys.len() <= MISSING_MAX;
        is_short.then_some(ShortRun { outcome, rows, missing: unlocked.keys, uses_shard_state })
    }
}
