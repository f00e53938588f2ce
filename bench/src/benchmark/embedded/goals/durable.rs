//! Transfers by begin and commit in Flotilla, redb and fjall. Each reads two rows, writes both, and
//! is synced before it returns. Conflicts are retried, and not counted.

use fjall::{KeyspaceCreateOptions, OptimisticTxDatabase, PersistMode, Readable};
use redb::{ReadableDatabase, ReadableTable, TableDefinition};

use super::drive::{Trial, number};
use super::ledger::{Ledger, Posting, is_committed, random_transfer};

const TABLE: TableDefinition<'_, &[u8], &[u8]> = TableDefinition::new("accounts");

#[derive(Clone, Copy)]
pub(super) enum Database {
    Flotilla,
    Redb,
    Fjall,
}

pub(super) fn measure(trial: &Trial, database: Database, threads: u64) -> anyhow::Result<f64> {
    match database {
        Database::Flotilla => in_flotilla(trial, threads),
        Database::Redb => in_redb(trial, threads),
        Database::Fjall => in_fjall(trial, threads),
    }
}

/// Runs transfers by `attempt`, which returns false after a conflict, and checks each `balance`.
fn transfers(
    trial: &Trial,
    threads: u64,
    attempt: impl Fn([Posting; 2]) -> anyhow::Result<bool> + Sync,
    balance: impl Fn(&[u8]) -> anyhow::Result<i64>,
) -> anyhow::Result<f64> {
    let ledger = Ledger::new();
    let operation = || {
        let transfer = random_transfer();
        while !attempt(transfer)? {}
        ledger.record(transfer);
        anyhow::Ok(())
    };
    // The first one waits until the store is ready.
    operation()?;
    let done = trial.on_threads(threads, operation)?;
    ledger.check(balance)?;
    Ok(done.per_second)
}

fn in_flotilla(trial: &Trial, threads: u64) -> anyhow::Result<f64> {
    let db = trial.builder().start_blocking()?;
    db.pause_placement()?;
    let attempt = |transfer: [Posting; 2]| -> anyhow::Result<bool> {
        let tx = db.begin();
        for posting in transfer {
            tx.put(posting.key(), posting.added_to(tx.get(posting.key())?.as_deref())?);
        }
        is_committed(tx.commit())
    };
    let rate = transfers(trial, threads, attempt, |key| number(db.get(key)?.as_deref()))?;
    db.shutdown()?;
    Ok(rate)
}

fn in_redb(trial: &Trial, threads: u64) -> anyhow::Result<f64> {
    let db = redb::Database::create(trial.directory.path().join("redb"))?;
    let attempt = |transfer: [Posting; 2]| -> anyhow::Result<bool> {
        let tx = db.begin_write()?;
        let mut table = tx.open_table(TABLE)?;
        for posting in transfer {
            let key = posting.key();
            let balance = posting.added_to(table.get(&key[..])?.as_ref().map(|it| it.value()))?;
            table.insert(&key[..], balance.as_bytes())?;
        }
        drop(table);
        tx.commit()?;
        Ok(true)
    };
    transfers(trial, threads, attempt, |key| {
        number(db.begin_read()?.open_table(TABLE)?.get(key)?.as_ref().map(|it| it.value()))
    })
}

fn in_fjall(trial: &Trial, threads: u64) -> anyhow::Result<f64> {
    let db = OptimisticTxDatabase::builder(trial.directory.path()).open()?;
    let accounts = db.keyspace("accounts", KeyspaceCreateOptions::default)?;
    let attempt = |transfer: [Posting; 2]| -> anyhow::Result<bool> {
        let mut tx = db.write_tx()?.durability(Some(PersistMode::SyncAll));
        for posting in transfer {
            let balance = posting.added_to(tx.get(&accounts, posting.key())?.as_deref())?;
            tx.insert(&accounts, posting.key(), balance);
        }
        Ok(tx.commit()?.is_ok())
    };
    transfers(trial, threads, attempt, |key| number(accounts.get(key)?.as_deref()))
}
