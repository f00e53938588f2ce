//! Backups: a consistent snapshot of all keys of a cluster, written to files, and restores from
//! these files.
//!
//! A backup is either full or incremental: the changes since another backup, its base.
//! [`Engine::backup_to`] maintains a folder of backups, [`Engine::backup`] returns the bytes of a
//! full backup, [`restore`] creates a data directory, and [`Engine::restore_backup`] restores into
//! the running cluster. `docs/internals/formats/backup.md` specifies the file format.
//!
//! With the feature `s3`, every path of a backup or a folder may be a URL like `s3://bucket/prod/`: see [`use_bucket`].
//! [`delete_unneeded`] keeps a folder from growing.
//!
//! Invariants:
//!
//! * A file that is truncated, altered or not a backup is refused. None of its data is ever served.
//! * Rows keep their versions and expiry, and shards keep their session tables: a write that is
//!   retried after the restore is deduplicated, or refused if the shard boundaries differ.
//!
//! What is absent: when backups are made.
//!
//! [`Engine::backup`]: crate::Engine::backup
//! [`Engine::backup_to`]: crate::Engine::backup_to
//! [`Engine::restore_backup`]: crate::Engine::restore_backup

// `file` reads and writes the files, and `storage` keeps them. This module has the parts that need a
// data directory or a node:
//
// * `running` has the methods of a running engine, with `restore_steps`.
// * `restore` builds a data directory from a backup, with `new_directory` and `store_order`.
// * `stopped` opens a stopped node for a backup.
// * `survivor` reads the last directory of a lost cluster, in a `working_copy`.
mod error;
pub(crate) mod file;
mod new_directory;
mod restore;
pub(crate) mod restore_steps;
mod running;
mod stopped;
mod storage;
mod store_order;
mod survivor;
#[cfg(test)]
mod tests;
mod working_copy;

pub use crate::backup::file::{
    BackupError, BackupFile, BackupInfo, BackupOptions, BackupStream, Encrypted, FORMAT_VERSION,
    FileKind, PinnedChunk, Progress, RestoreTarget, Source, SourceShard, check_target, create,
    decrypted, delete_unneeded, list, list_unneeded, read_keys, read_rows, read_stream_keys,
    read_stream_rows, refuse_plain, restore_into, restore_stream_into, use_secret, verify,
    verify_stream, write_to,
};
pub use restore::{RestoreOptions, restore, restore_from};
pub use stopped::open_stopped;
pub use storage::address::is_url;
pub use storage::{BucketOptions, use_bucket};
pub use survivor::{Recovered, Survivor, has_others, recover};

pub use flotilla_router::backup::restore::{Begun, Cancelled, RestoreError};
