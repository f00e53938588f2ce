//! Opens a stopped single-node cluster for a backup.

use super::BackupError;
use crate::data::directory::Directory;
use crate::data::owner::Owner;
use crate::{BlockingEngine, Engine, Error};
use flotilla_router::cluster::bootstrap::BootstrapState;
use std::path::Path;

/// Opens the data directory of a stopped node, under the name of its cluster and without any ports.
/// This writes to the directory; [`Survivor::open`](super::Survivor::open) only reads it.
///
/// # Errors
///
/// [`BackupError::Refused`] if the directory does not belong to a single-node cluster, or cannot be
/// opened.
pub fn open_stopped(directory: &Path) -> Result<BlockingEngine, BackupError> {
    let refused = |error: Error| BackupError::Refused(error.to_string());
    let identity = Directory::identity(directory).map_err(refused)?;
    let Some((_, BootstrapState::Committed(record))) = identity else {
        let text = "it is not the data directory of a node".to_owned();
        return Err(BackupError::Refused(text).at(directory));
    };
    if Owner::of(directory).map_err(refused)?.is_some_and(|owner| owner.has_others) {
        let text = "its cluster has other nodes, and this one alone may lack writes: start them, and back up the \
                    running cluster";
        return Err(BackupError::Refused(text.to_owned()).at(directory));
    }
    let builder = Engine::builder(directory).cluster_name(record.cluster_name);
    builder.start_blocking().map_err(refused)
}
