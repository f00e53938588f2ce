//! Calls and transactions over several shards that only read. They take no locks, and add nothing to any log.
//!
//! The router runs such a request over rows from ordinary reads, in rounds, and then proves that all rows were current at
//! one moment. That moment is a read of one shard which includes all absent keys. Every other key must have the same version
//! before and after it. Pages need no proof, since their head changes with them.
//!
//! Invariant: nothing that a run has produced is used before that proof, since torn rows may cause any error. Whenever
//! something is unusual, the request takes locks instead.

use super::expiry::expires_within;
use super::history;
use super::short_run::{BYTES_MAX, with_runner};
use crate::core::RouterCore;
use crate::route::pending::Pending;
use crate::route::straddling::CLOCK_JITTER;
use bytes::Bytes;
use flotilla_mutation::all::{Mutation, planted};
use flotilla_shard::machine::LockedRows;
use flotilla_shard::{Answer, Entry, Operation, Write, WriteOutcome, pages};
use futures_util::future::try_join_all;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

/// The most rounds of reads for one request.
const ROUNDS_MAX: u32 = 16;

/// The result of one round of reads.
struct Round {
    rows: BTreeMap<Bytes, Option<Entry>>,
    is_of_one_shard: bool,
}

/// Runs a request without guards that names `keys`. `None` if it needs locks, for which half of its time is left.
pub(super) async fn run(
    core: &Arc<RouterCore>,
    write: &Arc<Write>,
    mut keys: BTreeSet<Bytes>,
    deadline: Instant,
) -> Option<WriteOutcome> {
    let (begun, seed) = (core.environment.now(), core.environment.random());
    let deadline = begun + deadline.saturating_duration_since(begun) / 2;
    let (now_ms, value_bytes_max) = (core.environment.wall_ms(), BYTES_MAX as u64);
    let mut known =
        Arc::new(LockedRows { version: 1, now_ms, value_bytes_max, ..LockedRows::default() });
    for _ in 0..ROUNDS_MAX {
        let round = read(core, Vec::from_iter(keys), false, deadline).await?;
        add(Arc::make_mut(&mut known), &round)?;
        let (own, rows, is_call) =
            (write.clone(), known.clone(), matches!(**write, Write::Call(_)));
        let run =
            with_runner(core, is_call, move |runner| runner.run(&own, true, seed, rows)).await??;
        // Ordinary reads tell neither the time nor the limits of their shard.
        if run.uses_shard_state {
            return None;
        }
        keys = run.missing;
        if keys.is_empty() {
            if !run.rows.is_empty() {
                return None;
            }
            if !planted(Mutation::SkipCallValidation) {
                validate(core, &known, round, begun, deadline).await?;
            }
            history::note_unlocked_run(core, write, known.rows.keys());
            return Some(run.outcome);
        }
    }
    None
}

/// Adds the rows of `round`. `None` if they are too large, or a page is missing: a collection that moves keeps its version,
/// but gets other pages.
fn add(known: &mut LockedRows, round: &Round) -> Option<()> {
    known.rows.extend(round.rows.clone());
    let entries = || known.rows.values().flatten();
    // Times to live are thus judged by a shard's clock, whatever that of this node shows.
    let read_at_ms =
        entries().filter_map(|it| Some(it.expires_at_ms?.saturating_sub(it.left_ms?))).max();
    known.now_ms = read_at_ms.unwrap_or(known.now_ms);
    known.version = entries().map(|it| it.version).max().unwrap_or(0) + 1;
    let is_usual = entries().map(|it| it.value.len()).sum::<usize>() <= BYTES_MAX
        && entries().all(|it| it.expires_at_ms.is_none() || it.left_ms.is_some())
        && !round.rows.iter().any(|(key, row)| row.is_none() && pages::is_name(key));
    is_usual.then_some(())
}

/// `Some` if all `known` rows, which were read since `begun`, were current at one moment.
async fn validate(
    core: &Arc<RouterCore>,
    known: &LockedRows,
    last: Round,
    begun: Instant,
    deadline: Instant,
) -> Option<()> {
    let version = |row: &Option<Entry>| row.as_ref().map(|entry| entry.version);
    let is_unchanged = |round: &Round| {
        round.rows.iter().all(|(key, row)| version(row) == version(&known.rows[key]))
    };
    let absent = Vec::from_iter(
        known.rows.iter().filter(|(_, row)| row.is_none()).map(|(key, _)| key.clone()),
    );
    let has_absent = !absent.is_empty();
    let moment = match last.is_of_one_shard && absent.iter().all(|key| last.rows.contains_key(key))
    {
        true => last,
        false => read(core, absent, true, deadline)
            .await
            .filter(|it| it.is_of_one_shard && is_unchanged(it))?,
    };
    let others =
        known.rows.keys().filter(|key| !pages::is_name(key) && !moment.rows.contains_key(*key));
    read(core, others.cloned().collect(), true, deadline).await.filter(is_unchanged)?;
    // Two keys that expire together do so by the clocks of their own shards.
    let spread = core.environment.now() - begun + CLOCK_JITTER;
    let may_straddle =
        has_absent && known.rows.values().flatten().any(|it| expires_within(it, spread));
    (!may_straddle).then_some(())
}

/// Reads `keys` from all their shards at once. The request was admitted already, so these reads do not wait for memory.
async fn read(
    core: &Arc<RouterCore>,
    keys: Vec<Bytes>,
    keys_only: bool,
    deadline: Instant,
) -> Option<Round> {
    let parts = core.map.load().group_keys(&keys, &Vec::from_iter(0..keys.len()));
    let parts: Vec<Vec<Bytes>> =
        parts.iter().map(|part| part.iter().map(|at| keys[*at].clone()).collect()).collect();
    let bytes_max = (BYTES_MAX / parts.len().max(1)) as u64;
    let ask = |keys| {
        Pending::step(
            core.clone(),
            Operation::GetWithin { keys, bytes_max, keys_only },
            None,
            deadline,
        )
    };
    let answers = try_join_all(Vec::from_iter(parts.iter().cloned().map(ask))).await.ok()?;
    let mut round = Round { rows: BTreeMap::new(), is_of_one_shard: parts.len() <= 1 };
    for (keys, answer) in parts.into_iter().zip(answers) {
        let Answer::Values(rows) = answer else { return None };
        round.rows.extend(keys.into_iter().zip(rows));
    }
    Some(round)
}
