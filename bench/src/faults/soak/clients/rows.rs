//! The rows that make up most of the data, and the clients that overwrite them.
//!
//! Each row has one writer, which reads it before each overwrite. All rows are read at the end. So every acknowledged write
//! is checked, usually long after it has left the servers' memory.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard};

use futures_util::future::try_join_all;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::step::{
    Client, Problem, VALUE_BYTES, acknowledged, connection, insist, number_of, numbered_value,
    value_of,
};
use crate::clients::rotation::{RotatingConnection, Servers};
use crate::load::connection::WriteResult;
use crate::load::resp::Reply;

/// The number of rows that are filled or checked with one exchange.
const BATCH: u32 = 128;
const FILLERS: u32 = 8;

/// The versions that each row may have. The fill writes version 0.
struct Versions {
    /// By row: the version that was last acknowledged or read.
    current: Vec<u32>,
    /// By row: the version that was last sent.
    sent: Vec<u32>,
    /// Row and version of the writes with an unknown outcome that have not been read.
    in_doubt: BTreeSet<(u32, u32)>,
}

impl Versions {
    fn begin_write(&mut self, row: u32) -> u32 {
        self.sent[row as usize] += 1;
        self.sent[row as usize]
    }

    fn end_write(&mut self, row: u32, version: u32, result: &WriteResult) {
        match result {
            WriteResult::Acknowledged => self.current[row as usize] = version,
            WriteResult::InDoubt(_) => _ = self.in_doubt.insert((row, version)),
            WriteResult::Refused(_) => {}
        }
    }

    fn observe(&mut self, row: u32, version: u32) -> Result<(), Problem> {
        let current = &mut self.current[row as usize];
        if version != *current && !self.in_doubt.remove(&(row, version)) {
            return Err(Problem::Violation(format!(
                "row {row} has version {version} instead of {current}"
            )));
        }
        *current = version;
        Ok(())
    }
}

/// All rows. Clones share their versions.
#[derive(Clone)]
pub struct Rows {
    count: u32,
    versions: Arc<Mutex<Versions>>,
}

impl Rows {
    pub fn new(bytes: u64) -> Rows {
        let count = u32::try_from(bytes / VALUE_BYTES as u64).expect("--data is at most 1 TiB");
        let zeros = || vec![0; count as usize];
        let versions = Versions { current: zeros(), sent: zeros(), in_doubt: BTreeSet::new() };
        Rows { count, versions: Arc::new(Mutex::new(versions)) }
    }

    pub fn count(&self) -> u32 {
        self.count
    }

    fn versions(&self) -> MutexGuard<'_, Versions> {
        self.versions.lock().expect("no holder panics")
    }

    /// Keys ascend with their rows, and cover the key space evenly.
    fn key(&self, row: u32) -> Vec<u8> {
        let prefix = (u64::from(row) * 0xffff / u64::from(self.count)) as u16;
        [&prefix.to_be_bytes(), format!("row{row:010}").as_bytes()].concat()
    }

    /// The rows from `first` on that make one batch.
    fn batch(&self, first: u32) -> std::ops::Range<u32> {
        first..self.count.min(first + BATCH)
    }

    pub async fn fill(&self, servers: Servers) -> anyhow::Result<()> {
        let fill_part = async |filler: u32| {
            let mut connection = connection(servers.clone());
            for first in (filler * BATCH..self.count).step_by((FILLERS * BATCH) as usize) {
                let pairs: Vec<_> =
                    self.batch(first).flat_map(|row| [self.key(row), value(row, 0)]).collect();
                let command: Vec<&[u8]> =
                    [&b"MSET"[..]].into_iter().chain(pairs.iter().map(Vec::as_slice)).collect();
                let is_ok = |reply: Reply<'_>| matches!(reply, Reply::Simple(b"OK")).then_some(());
                insist(async || {
                    acknowledged(connection.get().await?.write(&command, is_ok).await.0)
                })
                .await?;
            }
            anyhow::Ok(())
        };
        try_join_all((0..FILLERS).map(fill_part)).await.map(drop)
    }

    /// The client `number` of `writers`.
    pub fn writer(&self, number: u32, writers: u32, servers: Servers) -> Writer {
        let random = SmallRng::seed_from_u64(number.into());
        Writer { rows: self.clone(), number, writers, random, connection: connection(servers) }
    }

    /// Checks every row, after the writers have ended.
    pub async fn check_all(&self, servers: Servers) -> anyhow::Result<()> {
        self.read_all(servers, |row, version| self.versions().observe(row, version)).await
    }

    /// The lowest version that each row can have from now on.
    pub fn oldest_versions(&self) -> Vec<u32> {
        let versions = self.versions();
        let mut oldest = versions.current.clone();
        for (row, version) in &versions.in_doubt {
            oldest[*row as usize] = oldest[*row as usize].min(*version);
        }
        oldest
    }

    /// Checks every row of a copy that was made after [`Rows::oldest_versions`] returned `oldest`.
    pub async fn check_copy(&self, servers: Servers, oldest: &[u32]) -> anyhow::Result<()> {
        self.read_all(servers, |row, version| match oldest[row as usize] {
            due if version < due => Err(Problem::Violation(format!(
                "row {row} has version {version}, which is older than {due}"
            ))),
            _ => Ok(()),
        })
        .await
    }

    async fn read_all(
        &self,
        servers: Servers,
        check: impl Fn(u32, u32) -> Result<(), Problem>,
    ) -> anyhow::Result<()> {
        let mut connection = connection(servers);
        for first in (0..self.count).step_by(BATCH as usize) {
            let keys: Vec<_> = self.batch(first).map(|row| self.key(row)).collect();
            let keys: Vec<_> = keys.iter().map(Vec::as_slice).collect();
            insist(async || {
                let results = connection.get().await?.get_all(&keys).await;
                let results = results.map_err(|error| Problem::Failure(format!("{error:#}")))?;
                (first..)
                    .zip(results)
                    .try_for_each(|(row, result)| check(row, version_of(row, value_of(result)?)?))
            })
            .await?;
        }
        Ok(())
    }
}

fn value(row: u32, version: u32) -> Vec<u8> {
    numbered_value(u64::from(row) << 32 | u64::from(version))
}

fn version_of(row: u32, value: Option<Vec<u8>>) -> Result<u32, Problem> {
    let value = value.ok_or_else(|| Problem::Violation(format!("row {row} is missing")))?;
    match number_of(&value) {
        Some(number) if number >> 32 == u64::from(row) => Ok(number as u32),
        _ => Err(Problem::Violation(format!("row {row} has a value that was never written to it"))),
    }
}

/// Reads and overwrites random rows among those whose remainder by `writers` is `number`.
pub struct Writer {
    rows: Rows,
    number: u32,
    writers: u32,
    random: SmallRng,
    connection: RotatingConnection,
}

impl Client for Writer {
    const LOAD: &'static str = "overwrites";

    async fn step(&mut self) -> Result<(), Problem> {
        let row = self.random.random_range(0..self.rows.count / self.writers) * self.writers
            + self.number;
        let (key, open) = (self.rows.key(row), self.connection.get().await?);
        let found = version_of(row, value_of(open.get(&key).await)?)?;
        self.rows.versions().observe(row, found)?;
        let version = self.rows.versions().begin_write(row);
        let result = open.set(&key, &value(row, version)).await;
        self.rows.versions().end_write(row, version, &result);
        acknowledged(result)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_acknowledged_version_or_one_in_doubt_may_be_read() {
        let rows = Rows::new(2 * VALUE_BYTES as u64);
        for result in [
            WriteResult::InDoubt(String::new()),
            WriteResult::Acknowledged,
            WriteResult::Refused(String::new()),
        ] {
            let version = rows.versions().begin_write(1);
            rows.versions().end_write(1, version, &result);
        }
        assert_eq!(rows.oldest_versions(), [0, 1]);
        let reads = [0, 3, 2, 1, 1, 2].map(|version| rows.versions().observe(1, version).is_ok());
        assert_eq!(reads, [false, false, true, true, true, false]);
    }

    #[test]
    fn a_missing_foreign_or_damaged_value_has_no_version() {
        assert_eq!(version_of(7, Some(value(7, 3))), Ok(3));
        let mut damaged = value(7, 3);
        damaged[900] ^= 1;
        for wrong in [None, Some(value(8, 3)), Some(damaged), Some(Vec::new())] {
            assert!(matches!(version_of(7, wrong), Err(Problem::Violation(_))));
        }
    }
}
