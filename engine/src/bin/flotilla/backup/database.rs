//! Restoring one database of a backup into the same database of a running cluster, perhaps below a prefix.
//!
//! Its keys are one range of the stored keys, which can be closed until all are there.

use std::collections::BTreeSet;
use std::path::Path;

use bytes::Bytes;
use flotilla::backup::{BackupError, Begun, Cancelled, RestoreTarget, read_rows};
use flotilla::server::admin::restore::RemoteTarget;
use flotilla::server::resp::{split_stored_key, stored_key};
use flotilla_shard::{Row, pages};

/// Passes on the keys of one database.
pub struct OneDatabase {
    cluster: RemoteTarget,
    db: u8,
    /// What the stored keys will begin with.
    prefix: Bytes,
    are_names_new: bool,
    /// How many rows were passed on: large collections have many.
    rows: u64,
    /// How many keys were passed on; `None` if all were there already, since a restore was interrupted at its end.
    pub keys: Option<u64>,
    /// Other databases that have keys.
    pub others: BTreeSet<u8>,
}

impl OneDatabase {
    pub fn new(cluster: RemoteTarget, db: u8, prefix: &[u8]) -> OneDatabase {
        let (are_names_new, prefix) = (!prefix.is_empty(), stored_key(db, prefix).into());
        OneDatabase {
            cluster,
            db,
            prefix,
            are_names_new,
            rows: 0,
            keys: None,
            others: BTreeSet::new(),
        }
    }
}

/// All calls are for all keys of the backup: the prefix is that of this database.
impl RestoreTarget for OneDatabase {
    fn begin(&mut self, backup: u64, _prefix: &Bytes) -> Result<Begun, BackupError> {
        let begun = self.cluster.begin(backup, &self.prefix)?;
        self.keys = matches!(begun, Begun::Closed(_)).then_some(0);
        Ok(begun)
    }

    fn add(&mut self, restore: u64, rows: Vec<(Bytes, Row)>) -> Result<(), BackupError> {
        let mut moved: Vec<(Bytes, Row)> = Vec::with_capacity(rows.len());
        for (stored, row) in rows {
            match split_stored_key(&stored) {
                (db, key) if db == self.db => {
                    moved.push(([&self.prefix[..], key].concat().into(), row));
                }
                (db, _) => {
                    self.others.insert(db);
                }
            }
        }
        if moved.is_empty() {
            return Ok(());
        }
        let added = moved.iter().filter(|(key, _)| !pages::is_name(key)).count();
        self.keys = self.keys.map(|keys| keys + added as u64);
        self.rows += moved.len() as u64;
        self.cluster.add(restore, moved)
    }

    fn finish(
        &mut self,
        restore: u64,
        _prefix: &Bytes,
        _keys: u64,
        sessions_ms: u64,
    ) -> Result<(), BackupError> {
        // Other keys are written by other names.
        let sessions_ms = if self.are_names_new { 0 } else { sessions_ms };
        self.cluster.finish(restore, &self.prefix, self.rows, sessions_ms)
    }

    fn cancel(&mut self, only: Option<u64>) -> Result<Cancelled, BackupError> {
        self.cluster.cancel(only)
    }
}

/// Reads a backup to its end, which checks it, and returns the databases that have keys.
pub fn databases_in(backup: &Path) -> Result<BTreeSet<u8>, BackupError> {
    let mut found = BTreeSet::new();
    read_rows(backup, &mut |stored, _| {
        found.insert(split_stored_key(&stored).0);
        Ok(())
    })?;
    Ok(found)
}
