//! Group commits: the writes of one node that wait for the same key commit as one transaction. From format 22 on.
//!
//! A write that gets its latch takes the waiters along, so nothing waits for a group to fill. The group locks the keys of
//! all its members, runs them in order (`pass`), and commits once, under a request id of its own.
//!
//! Invariants:
//!
//! * No member may have taken effect before, or be repeated by its caller: shards keep no reply for it.
//! * No reply leaves before the commit, not even an error of a member, which may rest on the rows of earlier ones.
//! * If the commit is in doubt, so are its members. A group that fails without effect dissolves, so that the key of one
//!   member cannot fail the others.

mod locking;
mod pass;

use super::Coordinator;
use crate::core::RouterCore;
use crate::error::RouteError;
use crate::route::transaction::footprint::{Footprint, Sharing};
use crate::route::transaction::history;
use crate::route::transaction::latches::Latch;
use crate::route::transaction::short_run::{BYTES_MAX, with_runner};
use bytes::Bytes;
use flotilla_mutation::all::{Mutation, planted};
use flotilla_shard::{FORMAT_22, Origin, TransactionOutcome, Write, WriteOutcome};
use pass::Pass;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering::Relaxed};
use std::time::Instant;

const MEMBERS_MAX: usize = 64;

/// After so many further rounds of locks, the members before the first unfinished one commit.
const ROUNDS_FOR_ALL: u32 = 4;

/// A group whose first member is unfinished after so many rounds dissolves. Alone, a write has no such limit.
const ROUNDS_MAX: u32 = 12;

/// A write runs alone once so many of its groups have failed to get their locks.
const SETBACKS_MAX: u8 = 2;

/// The earliest deadline holds for a whole group. The others differ from the first by its remaining time divided by this.
const DEADLINE_SPREAD_DIVISOR: u32 = 4;

const COMMITTED: WriteOutcome = WriteOutcome::Transaction(TransactionOutcome::Committed);

/// The result of each member; `None` if the group has had no effect on it.
type Results = Vec<Option<Result<WriteOutcome, RouteError>>>;

/// A write that may commit in a group.
pub(in crate::route::transaction) struct Member {
    /// The write without its guards, which the footprint has.
    write: Arc<Write>,
    footprint: Footprint,
    sharing: Sharing,
    deadline: Instant,
    bytes: usize,
    seed: u64,
    setbacks: AtomicU8,
}

impl Member {
    /// `None` if the write joins no group.
    pub(in crate::route::transaction) fn new(
        core: &RouterCore,
        write: &Arc<Write>,
        footprint: &Footprint,
        sharing: Sharing,
        deadline: Instant,
    ) -> Option<Arc<Member>> {
        let bytes = write.payload_bytes() as usize + footprint.bytes();
        let may_join =
            core.cluster.has_format(FORMAT_22) && footprint.ranges.is_empty() && bytes < BYTES_MAX;
        may_join.then(|| {
            let (write, footprint, seed) =
                (write.clone(), footprint.clone(), core.environment.random());
            Arc::new(Member {
                write,
                footprint,
                sharing,
                deadline,
                bytes,
                seed,
                setbacks: AtomicU8::new(0),
            })
        })
    }

    fn runs_alone(&self) -> bool {
        self.setbacks.load(Relaxed) >= SETBACKS_MAX
    }

    fn send_alone(&self) {
        self.setbacks.store(SETBACKS_MAX, Relaxed);
    }
}

/// Commits `first`, which holds `latch`, together with writes that wait for it. `None` if it must run alone.
async fn lead(
    core: &Arc<RouterCore>,
    first: Arc<Member>,
    latch: &Latch,
) -> Option<Result<WriteOutcome, RouteError>> {
    if first.runs_alone() {
        return None;
    }
    let spread =
        first.deadline.saturating_duration_since(core.environment.now()) / DEADLINE_SPREAD_DIVISOR;
    let mut bytes = first.bytes;
    let (key, followers) = latch.take_followers(MEMBERS_MAX - 1, |other| {
        let fits = !other.runs_alone()
            && bytes + other.bytes <= BYTES_MAX
            && other.deadline.max(first.deadline) - other.deadline.min(first.deadline) <= spread;
        bytes += if fits { other.bytes } else { 0 };
        fits
    })?;
    let members: Arc<[_]> =
        [first].into_iter().chain(followers.iter().map(|it| it.member.clone())).collect();
    let mut results = Box::pin(commit(core, &members, key)).await.into_iter();
    let own = results.next().flatten();
    followers.into_iter().for_each(|follower| latch.dismiss(follower, results.next().flatten()));
    own
}

/// Runs the transaction of `members`, which have waited for `key`.
async fn commit(core: &Arc<RouterCore>, members: &Arc<[Arc<Member>]>, key: Bytes) -> Results {
    let mut coordinator = coordinator_of(core, members).anchored_at(key.clone());
    match try_commit(core, &mut coordinator, members, key).await {
        Ok(Some(results)) => return results,
        Ok(None) => members.iter().for_each(|it| _ = it.setbacks.fetch_add(1, Relaxed)),
        Err(_) => members.iter().for_each(|it| it.send_alone()),
    }
    Results::new()
}

fn coordinator_of(core: &Arc<RouterCore>, members: &[Arc<Member>]) -> Coordinator {
    let shares = members.iter().any(|it| it.sharing != Sharing::Nothing);
    let mut union = Footprint::default();
    for member in members {
        let mut own = member.footprint.clone();
        // Guarded rows are read, so that each guard can be checked in its turn. Only a leader can check an absence.
        own.reads.extend(own.guards.iter().map(|guard| guard.key.clone()));
        own.guards.retain(|guard| guard.absent_at().is_some());
        if shares && member.sharing == Sharing::Nothing {
            own.keys.extend(own.reads.iter().cloned());
        }
        union.add(own);
    }
    let stores = members.iter().any(|it| !it.write.is_delete_only());
    let deadline =
        members.iter().fold(members[0].deadline, |earliest, it| earliest.min(it.deadline));
    let sharing = if shares { Sharing::Keys } else { Sharing::Nothing };
    Coordinator::new(core.clone(), union, sharing, stores, deadline)
}

/// `None` if the group has not got or kept its locks. Neither that nor an error has an effect.
async fn try_commit(
    core: &Arc<RouterCore>,
    coordinator: &mut Coordinator,
    members: &Arc<[Arc<Member>]>,
    key: Bytes,
) -> Result<Option<Results>, RouteError> {
    let Some(pass) = run_locked(core, coordinator, members).await? else { return Ok(None) };
    let rows = pass.rows();
    core.transactions.contention.note_group(core, key, &rows, pass.runs.len());
    let name = rows.is_empty().then(Origin::default);
    let decided = match coordinator.decide(name, rows, COMMITTED).await {
        Ok(None) => return Ok(None),
        Ok(Some(outcome)) if outcome == COMMITTED => {
            core.metrics.group_commit_writes.observe(pass.runs.len() as f64);
            Ok(())
        }
        Ok(Some(_)) => Err(RouteError::Timeout { maybe_committed: true }),
        Err(error) if error.maybe_committed() && !planted(Mutation::DissolveGroupInDoubt) => {
            Err(error)
        }
        Err(error) => return Err(error),
    };
    let mut results = vec![None; members.len()];
    for (at, run) in pass.runs {
        history::note_run(core, &members[at].write, &run.rows);
        results[at] = Some(decided.clone().map(|()| run.outcome));
    }
    Ok(Some(results))
}

/// Runs the members, and locks further keys for them, until a pass can commit. Its runs have used only locked keys.
async fn run_locked(
    core: &RouterCore,
    coordinator: &mut Coordinator,
    members: &Arc<[Arc<Member>]>,
) -> Result<Option<Pass>, RouteError> {
    let has_calls = members.iter().any(|it| matches!(*it.write, Write::Call(_)));
    let mut extensions = 0;
    for _ in 0..ROUNDS_MAX {
        if coordinator.rows().is_none() {
            extensions = 0;
            coordinator.try_lock().await?;
        }
        let Some(rows) = coordinator.rows().cloned() else { return Ok(None) };
        let (members, absences_hold) = (members.clone(), coordinator.guards_hold());
        let pass = with_runner(core, has_calls, move |runner| {
            Pass::run(runner, &members, rows, absences_hold)
        });
        let mut pass = pass.await.ok_or_else(|| core.busy())?;
        let (mut more, mut finished) = (Footprint::default(), 0);
        let mut is_guess = false;
        for (_, run) in &pass.runs {
            more.add(coordinator.lacking(pass::needs_of(run)));
            is_guess |= !run.missing.is_empty() || !more.is_empty();
            finished += usize::from(!is_guess);
        }
        if !is_guess || finished > 0 && extensions >= ROUNDS_FOR_ALL {
            pass.runs.truncate(finished);
            return Ok((finished > 0).then_some(pass));
        }
        extensions += 1;
        coordinator.extend(more).await?;
    }
    Ok(None)
}
