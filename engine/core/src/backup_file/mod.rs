//! x

pub(crate) mod create;
pub(crate) mod discarded_rows;
mod encryption;
mod error;
mod file_kind;
pub(crate) mod folder;
pub(crate) mod format;
pub(crate) mod layers;
pub(crate) mod legacy_keys;
mod live_restore;
pub(crate) mod source;
mod stream;
pub(crate) mod write;

pub use create::{BackupOptions, create};
pub use encryption::{Encrypted, decrypted, refuse_plain, use_secret};
pub use error::BackupError;
pub use file_kind::FileKind;
pub use flotilla_storage::store::PinnedChunk;
pub use folder::{
    BackupFile, list, read_keys, read_rows, read_stream_keys, read_stream_rows, verify,
    verify_stream,
};
pub use format::{BackupInfo, FORMAT_VERSION};
pub use info::BackupInfo;
pub use live_restore::{RestoreTarget, restore_into, restore_stream_into};
pub use source::{Source, SourceShard};
pub use stream::BackupStream;
pub use write::{Progress, write_to};
