//! Writes and reads backup files. `docs/internals/formats/backup.md` specifies their bytes.
//!
//! | file | subject |
//! | --- | --- |
//! | `format` | encoding and decoding of one backup |
//! | `encryption` | encrypted backups and exports |
//! | `file_kind` | recognizes a file by its first bytes, for error messages |
//! | `source` | the rows of a running cluster as of one backup point |
//! | `write` | a full or incremental backup from a source |
//! | `create`, `stream` | such a backup as a file, or as a stream of bytes |
//! | `destination` | the name, the date and the base of a new backup |
//! | `retention` | which backups are no longer needed |
//! | `layers` | reads a backup together with those that it is based on |
//! | `clock` | converts the times in a backup to wall time |
//! | `folder` | the backups in a folder, and which is based on which |
//! | `live_restore` | feeds the rows of a backup to a running cluster |
//! | `legacy_keys` | renames keys of early releases that collide with the pages of collections |
//! | `discarded_rows` | saves the rows that a replica gives up in a forced recovery |
//!
//! What is absent: nodes and data directories. [`crate::backup`] is the public path of the items here.

pub(crate) mod clock;
pub(crate) mod create;
mod destination;
pub(crate) mod discarded_rows;
mod encryption;
mod file_kind;
pub(crate) mod folder;
pub(crate) mod format;
pub(crate) mod layers;
pub(crate) mod legacy_keys;
mod live_restore;
mod retention;
pub(crate) mod source;
mod stream;
pub(crate) mod write;

pub use super::error::BackupError;
pub use create::{BackupOptions, create};
pub use destination::check_target;
pub use encryption::{Encrypted, decrypted, refuse_plain, use_secret};
pub use file_kind::FileKind;
pub use flotilla_storage::store::PinnedChunk;
pub use folder::{
    BackupFile, list, read_keys, read_rows, read_stream_keys, read_stream_rows, verify,
    verify_stream,
};
pub use format::{BackupInfo, FORMAT_VERSION};
pub use live_restore::{RestoreTarget, restore_into, restore_stream_into};
pub use retention::{delete_unneeded, list_unneeded};
pub use source::{Source, SourceShard};
pub use stream::BackupStream;
pub use write::{Progress, write_to};
