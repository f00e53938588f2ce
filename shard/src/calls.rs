//! Running calls, such as scripts: the interface between a replica and the engine's interpreter.
//!
//! A replica orders a [`CallBatch`]; a thread for calls runs it with the interpreter, one call after the
//! other over the same rows; the replica proposes the result.
//!
//! What is absent: when a batch is run, and what becomes of it (`replica::calls`).

pub mod allowance;
pub(crate) mod chore;
#[doc(hidden)]
pub mod deadline;
pub mod procedure;
mod threads;

pub use threads::Threads;

#[doc(hidden)]
pub use crate::compat::in_calls::*;

use crate::command::{Call, Called, TransactionId};
use crate::format::Format;
use crate::load_sample::SampledTransaction;
use crate::machine::{Locks, Overlay, OverlayClock, OverlayContext};
use allowance::Allowance;
use bytes::Bytes;
use flotilla_storage::store::PinnedRows;
use flotilla_storage::{GroupId, KeyRange};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

pub use crate::request::meaning::{DEFERRED, DEFERRED_FOR_REPLY, NO_INTERPRETER};

/// Time limit for a call in a shared batch. A call that exceeds it is run again by itself.
const SHORT: Duration = Duration::from_millis(5);

/// Time limit for a batch. The remaining calls move to the next batch.
const BATCH_MAX: Duration = Duration::from_millis(20);

/// The most bytes of an entry for several calls: what they write, their replies and guards.
const BYTES_MAX: usize = 4 << 20;

/// Time limit for a call that contains only commands.
pub const COMMAND_TIME_MAX: Duration = Duration::from_secs(60);

/// A reply above this size is sent only when the client's node has room for it.
pub const LARGE_REPLY_BYTES: usize = crate::admission::LARGE_REPLY_BYTES;

/// How long a leader keeps a large reply that it has announced. Other calls may need its memory.
#[doc(hidden)]
pub const REPLY_KEPT: Duration = Duration::from_secs(1);

/// When a leader defers a request that is still waiting: after a second, or after half of the time to its deadline.
#[doc(hidden)]
pub fn deferral_time(sent: Instant, deadline: Instant) -> Instant {
    sent + (deadline.saturating_duration_since(sent) / 2).min(Duration::from_secs(1))
}

/// A pseudo transaction, which stands for the long calls that hold keys. No session has this id.
pub(crate) const HELD: TransactionId = TransactionId { session: 0, sequence: 1 };

/// The pseudo transaction in the end of a write that must run as a long call, and hold its keys.
pub(crate) const NEEDS_HOLD: TransactionId = TransactionId { session: 0, sequence: 2 };

/// What is known about the writes of a call before it runs.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Intent {
    /// The call never writes.
    Reads,
    /// The call is likely to write.
    Writes,
    /// That depends on the script with this hash.
    Script(u64),
}

/// The interpreter of calls.
pub trait RunCalls: Send + Sync {
    /// Does `work` on another thread, where it may take long.
    fn spawn(&self, work: Box<dyn FnOnce() + Send>);

    /// The present time, for deadlines.
    fn now(&self) -> Instant {
        Instant::now()
    }

    /// True if the call contains a client's script, which could crash the process that runs it.
    fn has_script(&self, _call: &Call) -> bool {
        false
    }

    /// True if the call is known to write. As a long call it then holds its keys without waiting for a conflict.
    fn is_write(&self, _call: &Call) -> bool {
        false
    }

    /// Whether the call writes. One that does not needs no locks.
    #[doc(hidden)]
    fn intent(&self, _call: &Call) -> Intent {
        Intent::Writes
    }

    /// True if the call heeds its time limit and its [`Allowance`], so that its locks may be renewed while it runs.
    fn can_interrupt(&self, _call: &Call) -> bool {
        false
    }

    /// False if this node, which leads `group`, lacks the code for the call. The call is then passed back.
    fn can_run(&self, _group: GroupId, _call: &Call) -> bool {
        true
    }

    /// Runs a call until `deadline`. With `None`, only the general time limit for calls applies.
    fn run(&self, call: &Call, overlay: &mut Overlay, deadline: Option<Instant>) -> CallEnd;
}

/// How a call ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CallEnd {
    /// The call succeeded with this reply, and its writes take effect.
    Done(Bytes),
    /// The call is read-only and returned this reply. It needs no record for deduplicating retries.
    Read(Bytes),
    /// The call failed with this reply and wrote nothing.
    Failed(Bytes),
    /// The call needs a key of another shard, and wrote nothing.
    Elsewhere(Bytes),
    /// The call needs a key that this transaction has locked, and wrote nothing.
    Locked(TransactionId),
    /// The rows cannot be read.
    Unread(String),
    /// The call needs a key in a range into which a backup is being restored.
    Restoring,
    /// The deadline passed.
    TooLong,
}

impl CallEnd {
    /// True for a reply above [`LARGE_REPLY_BYTES`].
    pub fn is_large(&self) -> bool {
        matches!(self, CallEnd::Done(it) | CallEnd::Read(it) if it.len() > LARGE_REPLY_BYTES)
    }

    /// The end of a call that its leader cannot run. The caller's router runs it under locks instead.
    pub fn passed_back() -> CallEnd {
        CallEnd::Unread(NO_INTERPRETER.to_owned())
    }
}

/// Calls to be run.
pub struct CallBatch {
    /// The group.
    pub group: GroupId,
    /// Identifies the batch; echoed in the result.
    pub serial: u64,
    /// The rows of the shard's range, pinned at one version.
    pub rows: Arc<PinnedRows>,
    /// The transaction locks at the version of `rows`.
    pub locks: Arc<Locks>,
    /// The keys of the shard.
    pub range: KeyRange,
    /// The range into which a backup is being restored, if any.
    pub closed: Option<KeyRange>,
    /// Watched key ranges. Watchers must see every change, and an entry holds one row per key, so
    /// only one call of the batch may write a given watched key.
    pub watched: Vec<KeyRange>,
    /// The shard's version.
    pub version: u64,
    /// The shard's format.
    pub format: Format,
    /// The times by which rows expire.
    pub clock: OverlayClock,
    /// Maximum size of a value.
    pub value_bytes_max: u64,
    /// Maximum size of a log entry.
    pub entry_bytes_max: usize,
    /// The calls.
    pub calls: Vec<Call>,
    /// The batch is a single call that is exempt from the short time limit.
    pub is_long: bool,
    /// The memory of a long call.
    pub allowance: Option<Arc<Allowance>>,
    /// The keys that long calls hold. A call that writes one has to wait.
    pub held: Arc<BTreeSet<Bytes>>,
}

/// The result of running a batch of calls. Nothing is proposed or applied yet.
#[derive(Debug, Default)]
pub struct CallBatchResult {
    /// The outcomes of the calls that were run, a prefix of the batch.
    pub ends: Vec<CallEnd>,
    /// The writes that the calls would make, without their replies.
    pub called: Called,
    /// True if the calls' writes may need more disk space than they free.
    pub stores: bool,
    /// A call met a row that has expired by the leader's clock, but not yet by the log's.
    pub meets_unlogged: bool,
    /// A call scanned a key range. Version guards cannot detect a key that is inserted there.
    pub reads_ranges: bool,
    /// Keys that several of the calls have written.
    pub rewritten: Vec<Bytes>,
    /// Set if a row that a call needs fails its checksum.
    pub damage: Option<String>,
}

impl CallBatch {
    /// Runs the calls. May take long.
    pub fn run(self, runner: &dyn RunCalls) -> CallBatchResult {
        self.run_sampled(runner, None)
    }

    /// As [`CallBatch::run`], and adds the calls that succeed to `sample`.
    pub(crate) fn run_sampled(
        self,
        runner: &dyn RunCalls,
        sample: Option<&mut Vec<SampledTransaction>>,
    ) -> CallBatchResult {
        allowance::within(self.allowance.clone(), || self.run_each(runner, sample))
    }

    fn run_each(
        self,
        runner: &dyn RunCalls,
        mut sample: Option<&mut Vec<SampledTransaction>>,
    ) -> CallBatchResult {
        let CallBatch { rows, locks, range, closed, version, clock, calls, is_long, .. } = self;
        let CallBatch { format, value_bytes_max, entry_bytes_max, serial, .. } = self;
        let context = OverlayContext {
            range,
            closed,
            version,
            format,
            clock,
            value_bytes_max,
            entry_bytes_max,
            serial,
        };
        let mut overlay = Overlay::new(rows, locks, context);
        overlay.set_watched(self.watched);
        let (begun, mut ends) = (runner.now(), Vec::with_capacity(calls.len()));
        let (mut reply_bytes, mut rewritten) = (0, Vec::new());
        for call in &calls {
            let deadline = (!is_long).then(|| runner.now() + SHORT);
            let end = match chore::run(call, &mut overlay) {
                Some(end) => end,
                None if runner.can_run(self.group, call) => {
                    let run = |it: &mut Overlay| {
                        deadline::excusing_disk(|| runner.run(call, it, deadline))
                    };
                    match &mut sample {
                        Some(sample) => {
                            let (end, used) = overlay.sampled(&call.keys, run);
                            if matches!(end, CallEnd::Done(_) | CallEnd::Read(_)) {
                                sample.extend(used);
                            }
                            end
                        }
                        None => run(&mut overlay),
                    }
                }
                None => CallEnd::passed_back(),
            };
            let end = match end {
                CallEnd::TooLong if !is_long && runner.is_write(call) => {
                    CallEnd::Locked(NEEDS_HOLD)
                }
                CallEnd::Done(_) if overlay.written().any(|key| self.held.contains(key)) => {
                    CallEnd::Locked(HELD)
                }
                end => end,
            };
            if let CallEnd::Done(reply) | CallEnd::Read(reply) = &end {
                reply_bytes += reply.len();
            }
            let is_watched = |key: &Bytes| overlay.is_watched(key);
            let is_full = !ends.is_empty() && overlay.bytes() + reply_bytes > BYTES_MAX;
            if is_full || overlay.awaits_commit() || overlay.rewritten().any(is_watched) {
                // Discard this call's writes; it runs again with the next batch.
                overlay.forget();
                break;
            }
            match end {
                CallEnd::Done(_) => {
                    rewritten.extend(overlay.rewritten().cloned());
                    overlay.keep();
                }
                _ => overlay.forget(),
            }
            ends.push(end);
            if runner.now() - begun >= BATCH_MAX {
                break;
            }
        }
        let (meets_unlogged, reads_ranges) = (overlay.meets_unlogged(), overlay.reads_ranges());
        let (damage, stores) = (overlay.damage(), overlay.stores());
        let called = overlay.into_called();
        CallBatchResult { ends, called, stores, meets_unlogged, reads_ranges, rewritten, damage }
    }
}
