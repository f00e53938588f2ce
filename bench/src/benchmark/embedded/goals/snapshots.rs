//! What a read of one moment costs its reader, and what snapshots cost the writers beside them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::ensure;
use flotilla::{Engine, View, WriteBatch};
use futures_util::future::try_join_all;

use super::drive::{Trial, number, start};
use super::ledger::{Ledger, is_committed, random_transfer};

const ROWS: u64 = 8192;
const SCANNED_ROWS: u64 = 10;
const TRANSFER_TASKS: u64 = 16;
const PUT_TASKS: u64 = 64;

/// One in this many snapshots beside transfers is read in full. The others are only taken, so that
/// the result does not measure the CPU time of scans.
const AUDIT_EVERY: u32 = 10;

/// Where a scan reads.
#[derive(Clone, Copy)]
pub(super) enum Source {
    Engine,
    Transaction,
    Snapshot,
}

/// A number as a value of 100 bytes.
fn padded(number: u64) -> String {
    format!("{number:0100}")
}

/// An engine whose rows all hold 0.
async fn filled(trial: &Trial) -> anyhow::Result<Engine> {
    let db = start(trial.builder()).await?;
    let mut batch = WriteBatch::new();
    for row in 0..ROWS {
        batch.put(row.to_be_bytes(), padded(0));
    }
    db.write(batch).await?;
    Ok(db)
}

async fn sum(view: View) -> anyhow::Result<i64> {
    let rows = view.scan(..).into_vec().await?;
    rows.iter().map(|row| number(Some(&row.value[..]))).sum()
}

pub(super) async fn scans(trial: &Trial, source: Source) -> anyhow::Result<f64> {
    let db = filled(trial).await?;
    let engine = db.clone();
    let done = trial.on_tasks(1, move |_, _| scan(engine.clone(), source)).await?;
    db.shutdown().await?;
    Ok(done.per_second)
}

async fn scan(db: Engine, source: Source) -> anyhow::Result<()> {
    let first = rand::random_range(0..ROWS - SCANNED_ROWS);
    let range = first.to_be_bytes()..(first + SCANNED_ROWS).to_be_bytes();
    let rows = match source {
        Source::Engine => db.scan(range).into_vec().await?,
        Source::Transaction => {
            let tx = db.begin();
            let rows = tx.view().scan(range).into_vec().await?;
            tx.commit().await?;
            rows
        }
        Source::Snapshot => db.snapshot(range.clone()).await?.view().scan(range).into_vec().await?,
    };
    let is_right = rows.len() as u64 == SCANNED_ROWS && rows[0].key[..] == first.to_be_bytes();
    ensure!(is_right, "the scan from row {first} has wrong rows");
    Ok(())
}

pub(super) async fn transfers(trial: &Trial, snapshots_per_second: u32) -> anyhow::Result<f64> {
    let db = start(trial.builder().shards(8)).await?;
    // Waits until all shards serve.
    audit(db.clone(), true).await?;
    let ledger = Arc::new(Ledger::new());
    let (engine, shared) = (db.clone(), ledger.clone());
    let writers =
        trial.on_tasks(TRANSFER_TASKS, move |_, _| transfer(engine.clone(), shared.clone()));
    let (done, ()) =
        tokio::try_join!(writers, take_snapshots(&db, snapshots_per_second, trial.duration))?;
    let rows = db.scan(..).into_vec().await?;
    let balances: BTreeMap<&[u8], &[u8]> =
        rows.iter().map(|row| (&row.key[..], &row.value[..])).collect();
    ledger.check(|key| number(balances.get(key).copied()))?;
    db.shutdown().await?;
    Ok(done.per_second)
}

async fn transfer(db: Engine, ledger: Arc<Ledger>) -> anyhow::Result<()> {
    let transfer = random_transfer();
    loop {
        let tx = db.begin();
        for posting in transfer {
            let balance = tx.get(posting.key()).await?;
            tx.put(posting.key(), posting.added_to(balance.as_deref())?);
        }
        if is_committed(tx.commit().await)? {
            ledger.record(transfer);
            return Ok(());
        }
    }
}

/// Starts snapshots in an open loop, so that slow ones do not lower the rate.
async fn take_snapshots(db: &Engine, per_second: u32, duration: Duration) -> anyhow::Result<()> {
    let (begun, mut audits) = (tokio::time::Instant::now(), Vec::new());
    for taken in 1..=(duration * per_second).as_secs() as u32 {
        tokio::time::sleep_until(begun + Duration::from_secs(taken.into()) / per_second).await;
        audits.push(tokio::spawn(audit(db.clone(), taken % AUDIT_EVERY == 1)));
    }
    try_join_all(audits).await?.into_iter().collect()
}

async fn audit(db: Engine, reads: bool) -> anyhow::Result<()> {
    let snapshot = db.snapshot(..).await?;
    if reads {
        let total = sum(snapshot.view()).await?;
        ensure!(total == 0, "the balances of a snapshot add up to {total}");
    }
    Ok(())
}

pub(super) async fn puts(trial: &Trial, snapshots: u64) -> anyhow::Result<f64> {
    let db = filled(trial).await?;
    // Each snapshot has its own version of a row that the load overwrites.
    let (marked, mut open) = (0_u64.to_be_bytes(), Vec::new());
    for mark in 0..snapshots {
        db.put(marked, padded(mark)).await?;
        open.push((mark, db.snapshot(..).await?));
    }
    let engine = db.clone();
    let done =
        trial.on_tasks(PUT_TASKS, move |task, earlier| put(engine.clone(), task, earlier)).await?;
    let total = sum(db.view()).await?;
    ensure!(total == done.count as i64, "the rows show {total} of {} puts", done.count);
    for (mark, snapshot) in open {
        let found = number(snapshot.get(marked).await?.as_deref())?;
        ensure!(found == mark as i64, "snapshot {mark} reads {found}");
    }
    db.shutdown().await?;
    Ok(done.per_second)
}

/// Overwrites the task's next row with the number of times that it has done so.
async fn put(db: Engine, task: u64, earlier: u64) -> anyhow::Result<()> {
    let place = earlier * PUT_TASKS + task;
    db.put((place % ROWS).to_be_bytes(), padded(place / ROWS + 1)).await?;
    Ok(())
}
