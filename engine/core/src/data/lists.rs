//! List files in a data directory: the replicas that it has hosted, and the nodes and users of the
//! cluster.
//!
//! The files `replicas` and `nodes` are absent until a shard's members or the cluster's nodes first
//! change. The file `users` exists as soon as the cluster can have users, so that a missing file
//! never means that every client is admitted.

use crate::checksummed_file;
use crate::data::directory::Directory;
use crate::error::Error;
use flotilla_router::cluster::membership::NodeList;
use flotilla_router::cluster::users::{UserList, Users};
use flotilla_shard::{FORMAT_WITH_USERS, Inventory, SaveInventory};
use parking_lot::Mutex;
use std::io;
use std::path::Path;
use std::sync::Arc;

pub(super) const REPLICAS: &str = "replicas";
pub(super) const NODES: &str = "nodes";
pub(super) const USERS: &str = "users";

/// Serializes writes of the user list, which come from two threads.
static WRITING_USERS: Mutex<()> = Mutex::new(());

/// Reads the inventory of the replicas that the directory has hosted; `None` if the file is
/// damaged.
pub(crate) fn replicas(directory: &Path) -> Result<Option<Inventory>, Error> {
    match checksummed_file::read(directory, REPLICAS, Inventory::decode) {
        Ok(inventory) => Ok(Some(inventory.unwrap_or_default())),
        Err(error) if error.kind() == io::ErrorKind::InvalidData => {
            // The current replicas can still be found in the journal.
            tracing::error!(%error, "the file `{REPLICAS}` is damaged; the journal says what lives here");
            Ok(None)
        }
        Err(error) => Err(failed(directory, REPLICAS, &error)),
    }
}

/// Returns a callback that stores the directory's replica inventory.
pub(crate) fn save_replicas(directory: &Path) -> SaveInventory {
    let directory = directory.to_owned();
    Box::new(move |inventory| {
        checksummed_file::replace(&directory, REPLICAS, |out| inventory.encode(out))
    })
}

/// The newest list of nodes that this node has seen, if it was ever changed.
pub(crate) fn nodes(directory: &Path) -> Result<Option<NodeList>, Error> {
    match checksummed_file::read(directory, NODES, NodeList::decode) {
        Ok(list) => Ok(list),
        Err(error) if error.kind() == io::ErrorKind::InvalidData => {
            tracing::error!(%error, "the file `{NODES}` is damaged; other nodes have the list");
            Ok(None)
        }
        Err(error) => Err(failed(directory, NODES, &error)),
    }
}

/// Stores the newest list of nodes.
pub(crate) fn save_nodes(directory: &Path, list: &NodeList) -> io::Result<()> {
    checksummed_file::replace(directory, NODES, |out| list.encode(out))
}

/// The newest list of users that this node has seen; `None`: there is none.
///
/// # Errors
///
/// If the file cannot be read, or is damaged.
pub(crate) fn users(directory: &Path) -> io::Result<Option<UserList>> {
    checksummed_file::read(directory, USERS, UserList::decode)
}

/// The users stored in the directory, for authenticating clients that connect before its node has
/// started.
pub fn former_users(directory: &Path) -> Arc<Users> {
    let known = Users::default();
    let has_list = || Ok::<_, Error>(Directory::marked(directory)? >= Some(FORMAT_WITH_USERS));
    match users(directory) {
        Ok(Some(list)) => known.receive(list),
        Ok(None) if has_list().is_ok_and(|it| !it) => known.receive(UserList::default()),
        // The node reports a missing or damaged list when it opens the directory.
        Ok(None) | Err(_) => {}
    }
    Arc::new(known)
}

/// Stores the newest list of users.
pub(crate) fn save_users(directory: &Path, list: &UserList) -> io::Result<()> {
    let _writing = WRITING_USERS.lock();
    checksummed_file::replace(directory, USERS, |out| list.encode(out))
}

/// Creates an empty user list unless one exists. From then on a missing list counts as data loss.
pub(crate) fn create_user_list(directory: &Path) -> io::Result<()> {
    let _writing = WRITING_USERS.lock();
    if directory.join(USERS).try_exists()? {
        return Ok(());
    }
    checksummed_file::replace(directory, USERS, |out| UserList::default().encode(out))
}

fn failed(directory: &Path, name: &str, error: &io::Error) -> Error {
    Error::Storage(format!("{}: {error}", directory.join(name).display()))
}
