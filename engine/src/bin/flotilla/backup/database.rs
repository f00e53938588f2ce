//! Restoring one database of a backup into the same database of a running cluster, perhaps below a prefix.
//!
//! A database's keys form one range of the stored keys, so that range can refuse requests until the
//! restore is complete.

use std::collections::BTreeSet;
use std::path::Path;

use bytes::Bytes;
use flotilla::backup::{BackupError, Begun, Cancelled, RestoreTarget, read_rows};
use flotilla::server::admin::restore::RemoteTarget;
use flotilla::server::resp::{split_stored_key, stored_key};
use flotilla_shard::{Row, pages};

/// A restore target that forwards only the keys of one database to the cluster.
pub struct OneDatabase {
    cluster: RemoteTarget,
    db: u8,
    /// The prefix of the restored keys in their stored form: the database's prefix, then the
    /// user's.
    prefix: Bytes,
    are_names_new: bool,
    /// The number of rows forwarded to the cluster. A large collection has many rows.
    rows: u64,
    /// The number of keys forwarded to the cluster. `None` if an earlier restore had written all
    /// keys and was interrupted just before it finished.
    pub keys: Option<u64>,
    /// The databases other than `db` that have keys in the backup.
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

/// The caller's prefix and key count refer to the whole backup, and are replaced by those of this
/// database.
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
        // Under a new prefix no key can be hit by a retry of a write to the original cluster, so
        // old sessions need not be refused.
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
