//! What the embedding programs of a simulated run do, by random choice.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use flotilla_shard::KeyRange;
use futures_util::future::join;

use super::table::{KEYS, SCANNED};
use super::{Program, Reads};
use crate::sim::clients::bank::number;
use crate::sim::random::Random;

/// The number of operations of one program.
const OPERATIONS: usize = 3;

/// The longest pause within an operation.
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// Runs some operations on the rows, until one fails.
pub async fn use_rows(program: Program, mut random: Random) -> Option<()> {
    for _ in 0..OPERATIONS {
        let (program, random) = (program.clone(), &mut random);
        match random.below(12) {
            0..2 => program.snapshot(reads(random)).await?,
            2 => overlapping_snapshots(program, random).await?,
            3 => _ = program.begin().put(row(random)).commit().await?,
            4..6 => _ = call(program, random).await?,
            6..8 => program.use_cart(random).await?,
            _ => _ = transact(program, random).await?,
        }
    }
    Some(())
}

/// Reads all or some of the bank's accounts, which have these `keys`, at a read point. Returns their
/// numbers and values.
pub async fn read_accounts(
    program: Program,
    keys: Vec<Bytes>,
    mut random: Random,
) -> Option<Vec<(usize, i64)>> {
    let (first, share) = (random.below(keys.len() as u64) as usize, random.pick(&[0, 300, 1000]));
    let chosen =
        keys.into_iter().enumerate().filter(|(at, _)| *at == first || random.permille(share));
    let (accounts, keys): (Vec<usize>, Vec<Bytes>) = chosen.unzip();
    let point = program.read_point(keys.iter().map(KeyRange::only).collect()).await?;
    let found = program.at_point(point.get_many(keys, program.deadline).await)?;
    program.history.count("read points of accounts");
    let values = found.into_iter().map(|entry| entry.map_or(0, |entry| number(&entry.value)));
    Some(accounts.into_iter().zip(values).collect())
}

/// Two callers of one router ask for the same shards, so that they may share an attempt.
async fn overlapping_snapshots(program: Program, random: &mut Random) -> Option<()> {
    let (reads, pause) = (reads(random), pause(random));
    let first = program.clone().snapshot(reads.clone());
    let second = async move {
        program.pause(pause).await?;
        program.snapshot(reads).await
    };
    let (first, second) = join(first, second).await;
    first.and(second)
}

async fn transact(program: Program, random: &mut Random) -> Option<bool> {
    let mut open = program.clone().begin();
    for _ in 0..random.between(1, 2) {
        open = match random.permille(400) {
            true => open.scan(span(random), random.permille(300)).await?,
            false => open.get(rows(random)).await?,
        };
        program.pause(pause(random)).await?;
    }
    for _ in 0..random.pick(&[0, 0, 1, 1, 2, 3]) {
        // Only a row that was read is deleted. A blind deletion of unknown outcome would excuse the
        // loss of any later value.
        open = match random.pick(open.reads()) {
            (row, Some(_)) if random.permille(600) => open.delete(row),
            (row, _) if random.permille(600) => open.put(row),
            _ => open.put(row(random)),
        };
    }
    match random.permille(200) {
        true => open.abandon_commit(random.below(6)).await,
        false => open.commit().await,
    }
}

async fn call(program: Program, random: &mut Random) -> Option<bool> {
    let tested = match random.permille(500) {
        true => (row(random), None),
        false => program.clone().begin().get(vec![row(random)]).await?.reads()[0],
    };
    let written = if random.permille(600) { tested.0 } else { row(random) };
    let call = program.test_and_set(tested, written);
    if random.permille(700) {
        return program.call(call).await;
    }
    // A duplicate is sent during the call, or after its end.
    let (call, pause) = (program.named(call), pause(random));
    let first = program.clone().call(call.clone());
    let duplicate = async move {
        program.pause(pause).await?;
        program.send(call).await
    };
    join(first, duplicate).await.0
}

fn reads(random: &mut Random) -> Reads {
    let span = if random.permille(500) { span(random) } else { Range::default() };
    Reads { rows: rows(random), span, reverse: random.permille(300), pause: pause(random) }
}

fn row(random: &mut Random) -> usize {
    random.below(KEYS.len() as u64) as usize
}

fn rows(random: &mut Random) -> Vec<usize> {
    let rows: BTreeSet<usize> = (0..random.between(1, 4)).map(|_| row(random)).collect();
    Vec::from_iter(rows)
}

fn span(random: &mut Random) -> Range<usize> {
    let [one, other] = [(); 2].map(|()| random.below(SCANNED.end as u64) as usize);
    one.min(other)..one.max(other) + 1
}

fn pause(random: &mut Random) -> Duration {
    if random.permille(500) { Duration::ZERO } else { random.delay(Duration::ZERO, PAUSE_MAX) }
}
