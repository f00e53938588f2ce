//! Appends commands to a machine's log.
//!
//! A copy has one append in flight, and the commands that arrive meanwhile form its next record. So they share a
//! commit even where calls cannot: at a leader that lacks the procedure, or while a wide watch covers the head.

use super::format::{LENGTH_BYTES, Position, Proposal, new_id};
use super::log::{Log, NO_HEAD};
use super::state::LocalState;
use super::{StateMachine, follow, repair, trim};
use crate::error::Error;
use crate::procedure::{Abort, Procedure, Rows};
use bytes::Bytes;
use std::time::{Duration, Instant};
use tokio::sync::{mpsc, oneshot};

/// The limit for a record with one command, however large values may be. It must fit into a transaction.
pub(super) const COMMAND_BYTES_MAX: u64 = 16 << 20;

/// The limit for a record with several commands.
const BATCH_BYTES_MAX: u64 = 256 << 10;

/// The rows are checked before an append, unless that was done so recently. No forced recovery fits into this time,
/// and a command that followed a head that was set back would be lost in its repair.
const UNCHECKED_MAX: Duration = Duration::from_secs(1);

/// Writes a record and advances the head. Returns the index of the record's first command, or fails if there is no
/// valid head.
pub(crate) struct Append;

impl Procedure for Append {
    const NAME: &'static str = "flotilla/append/1";
    type Input = Proposal;
    type Output = u64;
    type Error = ();

    fn keys(proposal: &Proposal) -> Vec<Bytes> {
        vec![proposal.layout.head()]
    }

    fn run(rows: &mut Rows<'_>, proposal: Proposal) -> Result<u64, Abort<()>> {
        let layout = proposal.layout.clone();
        let head = rows.get(layout.head())?.and_then(Position::decode);
        let Some(record) = head.and_then(|head| proposal.into_record(head)) else {
            return Err(Abort::with(()));
        };
        rows.put(layout.record(record.end.index), record.encode())?;
        rows.put(layout.head(), record.end.encode())?;
        Ok(record.previous_index() + 1)
    }
}

/// A command that waits to be appended.
pub(super) struct Submission<O> {
    pub(super) command: Vec<u8>,
    /// The command is not sent after this time.
    pub(super) deadline: Instant,
    pub(super) index: oneshot::Sender<Result<u64, Error>>,
    pub(super) output: Option<oneshot::Sender<O>>,
}

/// Appends the commands from `queue`, in their order.
pub(super) async fn run<S: StateMachine>(
    log: &Log,
    state: &LocalState<S>,
    mut queue: mpsc::Receiver<Submission<S::Output>>,
) {
    let bytes_max = BATCH_BYTES_MAX.min(log.engine.limits().value_bytes_max) as usize;
    let (mut next, mut checked_at) = (queue.recv().await, None::<Instant>);
    while next.is_some() {
        let (mut batch, mut bytes, now) = (Vec::new(), log.layout.overhead_bytes(), Instant::now());
        while let Some(submission) = next
            .take_if(|it| batch.is_empty() || bytes + LENGTH_BYTES + it.command.len() <= bytes_max)
        {
            if submission.deadline <= now {
                let _ = submission.index.send(Err(Error::Timeout { maybe_committed: false }));
            } else {
                bytes += LENGTH_BYTES + submission.command.len();
                batch.push(submission);
            }
            next = queue.try_recv().ok();
        }
        if !batch.is_empty() {
            let is_checked = checked_at.is_some_and(|at| now - at < UNCHECKED_MAX);
            let first = append(log, state, &mut batch, is_checked).await;
            checked_at = first.as_ref().ok().and(if is_checked { checked_at } else { Some(now) });
            for (place, submission) in (0u64..).zip(batch) {
                // The caller may have left.
                let _ = submission.index.send(first.clone().map(|first| first + place));
            }
        }
        if next.is_none() {
            next = queue.recv().await;
        }
    }
}

/// Takes the commands out of `batch`, appends them as one record, and returns the index of the first.
async fn append<S: StateMachine>(
    log: &Log,
    state: &LocalState<S>,
    batch: &mut [Submission<S::Output>],
    is_checked: bool,
) -> Result<u64, Error> {
    state.check_running()?;
    if !is_checked {
        // These steps may write, but the commands were not sent.
        let not_sent = |error: Error| {
            if error.maybe_committed() { Error::Timeout { maybe_committed: false } } else { error }
        };
        follow::checked(state, repair::mended_head(log)).await.map_err(not_sent)?;
        trim::raise_version::<S>(log).await.map_err(not_sent)?;
    }
    let id = new_id();
    state.add_waiters(id, batch.iter_mut().map(|it| it.output.take()).collect());
    let commands =
        batch.iter_mut().map(|it| Bytes::from(std::mem::take(&mut it.command))).collect();
    let proposal = Proposal { id, layout: log.layout.clone(), commands };
    log.engine.call::<Append>(&proposal).await?.map_err(|()| log.error(NO_HEAD))
}
