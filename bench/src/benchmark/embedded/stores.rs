//! A common blocking interface to Flotilla, redb and fjall, with their default settings. Every
//! write is synced.

use std::hint::black_box;
use std::path::Path;
use std::sync::Mutex;

use clap::ValueEnum;
use fjall::{KeyspaceCreateOptions, PersistMode};
use flotilla::{BlockingEngine, Engine, WriteBatch};
use redb::{ReadableDatabase, ReadableTable, TableDefinition};

const TABLE: TableDefinition<'_, &[u8], &[u8]> = TableDefinition::new("rows");

/// The stores that are compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Kind {
    /// Flotilla with one replica.
    Flotilla,
    /// Three replicas in the process.
    Flotilla3,
    /// redb.
    Redb,
    /// fjall.
    Fjall,
}

/// A store that is open.
pub enum Store {
    Flotilla(BlockingEngine),
    Redb(redb::Database),
    /// The mutex serializes updates, as fjall's single-writer database does.
    Fjall(fjall::Database, fjall::Keyspace, Mutex<()>),
}

/// Parses `value` as a decimal number and adds one. An absent value counts as 0.
pub fn increment(value: Option<&[u8]>) -> String {
    let number = value.and_then(|text| std::str::from_utf8(text).ok()?.parse::<u64>().ok());
    (number.unwrap_or(0) + 1).to_string()
}

/// Reads up to `rows` rows from the start of `all`, or from its end if `reverse`. Returns the
/// number read.
fn read<T, E>(
    all: impl DoubleEndedIterator<Item = Result<T, E>>,
    rows: usize,
    reverse: bool,
) -> Result<usize, E> {
    let count = |count, row: Result<T, E>| row.map(|row| drop(black_box(row))).map(|()| count + 1);
    if reverse {
        all.rev().take(rows).try_fold(0, count)
    } else {
        all.take(rows).try_fold(0, count)
    }
}

impl Store {
    pub fn open(kind: Kind, directory: &Path) -> anyhow::Result<Store> {
        Ok(match kind {
            Kind::Flotilla => Store::Flotilla(BlockingEngine::open(directory)?),
            Kind::Flotilla3 => {
                Store::Flotilla(Engine::builder(directory).replicas(3).start_blocking()?)
            }
            Kind::Redb => Store::Redb(redb::Database::create(directory.join("redb"))?),
            Kind::Fjall => {
                let database = fjall::Database::builder(directory).open()?;
                let keyspace = database.keyspace("rows", KeyspaceCreateOptions::default)?;
                Store::Fjall(database, keyspace, Mutex::new(()))
            }
        })
    }

    pub fn close(self) -> anyhow::Result<()> {
        if let Store::Flotilla(db) = self {
            db.shutdown()?;
        }
        Ok(())
    }

    /// Writes `rows` in one synced commit.
    pub fn write<'a>(
        &self,
        rows: impl Iterator<Item = ([u8; 16], &'a [u8])>,
    ) -> anyhow::Result<()> {
        match self {
            Store::Flotilla(db) => {
                let mut batch = WriteBatch::new();
                rows.for_each(|(key, value)| _ = batch.put(key, value));
                db.write(batch)?;
            }
            Store::Redb(db) => {
                let write = db.begin_write()?;
                let mut table = write.open_table(TABLE)?;
                for (key, value) in rows {
                    table.insert(&key[..], value)?;
                }
                drop(table);
                write.commit()?;
            }
            Store::Fjall(db, keyspace, _) => {
                let mut batch = db.batch().durability(Some(PersistMode::SyncAll));
                rows.for_each(|(key, value)| batch.insert(keyspace, key, value));
                batch.commit()?;
            }
        }
        Ok(())
    }

    /// Applies `look` to the latest value of `key`.
    pub fn get<T>(&self, key: &[u8], look: impl Fn(&[u8]) -> T) -> anyhow::Result<Option<T>> {
        Ok(match self {
            Store::Flotilla(db) => db.get(key)?.map(|value| look(&value)),
            Store::Redb(db) => {
                db.begin_read()?.open_table(TABLE)?.get(key)?.map(|it| look(it.value()))
            }
            Store::Fjall(_, keyspace, _) => keyspace.get(key)?.map(|value| look(&value)),
        })
    }

    /// Reads the keys and values of the first `rows` rows, or of the last if `reverse`. Returns the
    /// number read.
    pub fn scan(&self, rows: usize, reverse: bool) -> anyhow::Result<usize> {
        Ok(match self {
            Store::Flotilla(db) => read(db.scan(..), rows, reverse)?,
            Store::Redb(db) => {
                let table = db.begin_read()?.open_table(TABLE)?;
                let lengths = table
                    .iter()?
                    .map(|row| row.map(|(key, value)| key.value().len() + value.value().len()));
                read(lengths, rows, reverse)?
            }
            Store::Fjall(_, keyspace, _) => {
                read(keyspace.iter().map(|row| row.into_inner()), rows, reverse)?
            }
        })
    }

    /// Adds one to a counter.
    pub fn increment(&self, key: &[u8]) -> anyhow::Result<()> {
        match self {
            Store::Flotilla(db) => _ = db.update(key, |value| Some(increment(value).into()))?,
            Store::Redb(db) => {
                let write = db.begin_write()?;
                let mut table = write.open_table(TABLE)?;
                let next = increment(table.get(key)?.as_ref().map(|value| value.value()));
                table.insert(key, next.as_bytes())?;
                drop(table);
                write.commit()?;
            }
            Store::Fjall(db, keyspace, turn) => {
                let _turn = turn.lock();
                keyspace.insert(key, increment(keyspace.get(key)?.as_deref()))?;
                db.persist(PersistMode::SyncAll)?;
            }
        }
        Ok(())
    }
}
