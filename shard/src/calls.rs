//! Running programs of clients: the interface between a replica and the engine's interpreter.
//!
//! A replica orders a [`CallBatch`]; a thread for calls runs it with the interpreter, one call after the
//! other over the same rows; the replica proposes the result.
//!
//! What is absent: when a batch is run, and what becomes of it (`replica::calls`).

#[doc(hidden)]
pub use crate::compat::in_calls::*;

use crate::command::{Call, Called, TransactionId};
use crate::format::Format;
use crate::machine::{Locks, Overlay, OverlayClock, OverlayContext};
use bytes::Bytes;
use flotilla_storage::store::PinnedRows;
use flotilla_storage::{GroupId, KeyRange};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long a call may take while others wait behind it. Then it is run again, by itself.
const SHORT: Duration = Duration::from_millis(5);

/// How long a batch may take: its last calls are run with the next one.
const BATCH_MAX: Duration = Duration::from_millis(20);

/// The most bytes of an entry for several calls: what they write, their replies and guards.
const BYTES_MAX: usize = 4 << 20;

/// Why a leader without an interpreter refuses calls. Routers of other nodes know it by these words.
pub const NO_INTERPRETER: &str = "the leader of the shard runs no scripts";

/// The interpreter of calls.
pub trait RunCalls: Send + Sync {
    /// Does `work` on another thread, where it may take long.
    fn spawn(&self, work: Box<dyn FnOnce() + Send>);

    /// The present time, for deadlines.
    fn now(&self) -> Instant {
        Instant::now()
    }

    /// True if the call holds code of a client, which may end the process that runs it.
    fn has_script(&self, _call: &Call) -> bool {
        false
    }

    /// Runs a call until `deadline`; `None`: as long as calls may take.
    fn run(&self, call: &Call, overlay: &mut Overlay, deadline: Option<Instant>) -> CallEnd;
}

/// How a call ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CallEnd {
    /// With this reply. What it has written counts.
    Done(Bytes),
    /// With this reply, and it never writes: a repetition needs no record of it.
    Read(Bytes),
    /// With this reply. It has written nothing.
    Failed(Bytes),
    /// It needs a key of another shard. It has written nothing.
    Elsewhere(Bytes),
    /// It needs a key that this transaction has locked. It has written nothing.
    Locked(TransactionId),
    /// The rows cannot be read.
    Unread(String),
    /// A backup is being restored there.
    Restoring,
    /// The deadline passed.
    TooLong,
}

/// Calls to be run.
pub struct CallBatch {
    /// The group.
    pub group: GroupId,
    /// To be repeated in the result.
    pub serial: u64,
    /// The rows, those of the range at a version.
    pub rows: Arc<PinnedRows>,
    /// The locks at that version.
    pub locks: Arc<Locks>,
    /// The keys of the shard.
    pub range: KeyRange,
    /// A backup is being restored there.
    pub closed: Option<KeyRange>,
    /// Watchers get each change of these keys, and an entry has one row for a key: only one call may write it.
    pub watched: Vec<KeyRange>,
    /// The shard's version.
    pub version: u64,
    /// The shard's format.
    pub format: Format,
    /// The times by which rows expire.
    pub clock: OverlayClock,
    /// The longest value.
    pub value_bytes_max: u64,
    /// The longest entry of the log.
    pub entry_bytes_max: usize,
    /// The calls.
    pub calls: Vec<Call>,
    /// It is a single call that may take long.
    pub is_long: bool,
}

/// What a batch would do.
#[derive(Debug, Default)]
pub struct CallBatchResult {
    /// How the first calls ended; the others were not run.
    pub ends: Vec<CallEnd>,
    /// What they would write, without replies.
    pub called: Called,
    /// That may need more room than it frees.
    pub stores: bool,
    /// A row has expired, and the log does not say so yet.
    pub meets_unlogged: bool,
    /// Keys were searched for: no guard notices a new one.
    pub reads_ranges: bool,
    /// Keys that several of the calls have written.
    pub rewritten: Vec<Bytes>,
    /// A row that a call needs fails its checksum.
    pub damage: Option<String>,
}

impl CallBatch {
    /// Runs the calls. May take long.
    pub fn run(self, runner: &dyn RunCalls) -> CallBatchResult {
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
        let (begun, mut ends) = (runner.now(), Vec::with_capacity(calls.len()));
        let (mut reply_bytes, mut rewritten) = (0, Vec::new());
        for call in &calls {
            let deadline = (!is_long).then(|| runner.now() + SHORT);
            let end = runner.run(call, &mut overlay, deadline);
            if let CallEnd::Done(reply) | CallEnd::Read(reply) = &end {
                reply_bytes += reply.len();
            }
            let is_watched = |key: &Bytes| self.watched.iter().any(|range| range.contains(key));
            let is_full = !ends.is_empty() && overlay.bytes() + reply_bytes > BYTES_MAX;
            if is_full || overlay.rewritten().any(is_watched) {
                // Run again with the next batch.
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
