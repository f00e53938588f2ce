//! Backups: all keys of a cluster as of one moment, in files, and new clusters from them.
//!
//! A backup is full, or has only what changed since another one, its base. [`Engine::backup_to`] keeps a folder
//! of them, [`Engine::backup`] returns the bytes of a full one, [`restore`] makes a data directory, and
//! [`Engine::restore_backup`] restores into the running cluster.
//! `docs/internals/formats/backup.md` specifies the bytes.
//!
//! Invariants:
//!
//! * A backup that is cut off, altered, or not one at all is refused. Nothing of it is ever served.
//! * Rows keep their versions and expiry, and shards the writes of sessions: a write that is repeated after
//!   the restore is recognized, or refused if the shards are others.
//!
//! What is absent: when backups are made, and how long they are kept.
//!
//! [`Engine::backup`]: crate::Engine::backup
//! [`Engine::backup_to`]: crate::Engine::backup_to
//! [`Engine::restore_backup`]: crate::Engine::restore_backup

// The files themselves are written and read in `backup_file`. Here is what needs a data directory or a node:
//
// * `restore` builds a data directory from a backup, with `new_directory` and `store_order`.
// * `stopped` opens a stopped node for a backup.
// * `survivor` reads the last directory of a lost cluster, in a `working_copy`.
mod new_directory;
mod restore;
mod stopped;
mod store_order;
mod survivor;
#[cfg(test)]
mod tests;
mod working_copy;

pub use crate::backup_file::{
    BackupError, BackupFile, BackupInfo, BackupOptions, BackupStream, Encrypted, FORMAT_VERSION,
    FileKind, PinnedChunk, Progress, RestoreTarget, Source, SourceShard, create, decrypted, list,
    read_keys, read_rows, read_stream_keys, read_stream_rows, refuse_plain, restore_into,
    restore_stream_into, use_secret, verify, verify_stream, write_to,
};
pub use restore::{RestoreOptions, restore, restore_from};
pub use stopped::open_stopped;
pub use survivor::{Recovered, Survivor, has_others, recover};

pub use flotilla_router::backup::restore::{Begun, Cancelled, RestoreError};
