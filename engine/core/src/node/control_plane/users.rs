//! Stores the user list in the data directory, and decides when a starting node may rely on it.
//!
//! Users may have been removed while the node was down. So it waits for the list of a node that is
//! already serving, or reads the meta group's. If neither is available, it falls back to its stored
//! list after a while. If the stored list is lost, the node waits indefinitely, and clients get
//! `LOADING` meanwhile.

use crate::data::lists;
use crate::error::Error;
use crate::open_files::unless_exhausted;
use flotilla_router::cluster::users::{UserList, Users};
use flotilla_shard::{FORMAT_WITH_USERS, Format};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long to wait for another node to report its user list.
const PEER_REPORT_TIMEOUT: Duration = Duration::from_millis(500);

/// How long to keep trying the meta group before falling back to the stored user list.
const META_READ_TIMEOUT: Duration = Duration::from_secs(10);

/// Pause between two attempts to read the user list from the meta group.
const META_READ_PAUSE: Duration = Duration::from_millis(400);

/// The facts at a node's start that decide how it gets its user list.
pub(super) struct UsersAtStart {
    /// The format with which the directory is marked.
    pub(super) marked: Format,
    /// True if other nodes may have changed the users while this node was down.
    pub(super) asks_others: bool,
    /// True if the node is a founder of the cluster. Any other node joined a cluster that may
    /// already have had users.
    pub(super) is_founder: bool,
}

/// Keeps the user list in the data directory up to date.
pub(super) struct StoredUsers {
    directory: PathBuf,
    users: Arc<Users>,
    /// The version of the user list that is stored in the directory.
    kept: Option<u64>,
    /// True if the directory has no user list and its data format predates users: the node has
    /// never seen a cluster with users.
    had_none: bool,
    is_founder: bool,
    started: Instant,
    looked_at: Instant,
}

impl StoredUsers {
    pub(super) fn new(
        directory: PathBuf,
        users: Arc<Users>,
        start: &UsersAtStart,
    ) -> Result<StoredUsers, Error> {
        let stored = unless_exhausted(lists::users(&directory))?;
        let had_none = matches!(stored, Ok(None)) && start.marked < FORMAT_WITH_USERS;
        let kept = stored.as_ref().ok().and_then(|list| Some(list.as_ref()?.version));
        match stored {
            Ok(Some(list)) => users.remember(list),
            Ok(None) if start.marked < FORMAT_WITH_USERS => {
                if start.is_founder {
                    users.remember(UserList::default());
                }
            }
            Ok(None) => {
                tracing::error!(
                    "the file `users` is missing; waiting for that of other nodes. `flotilla acl setuser` begins a \
                     new one"
                )
            }
            Err(error) => {
                tracing::error!(%error, "the file `users` is damaged; waiting for that of other nodes");
            }
        }
        if !start.asks_others {
            users.begin();
        }
        let (is_founder, now) = (start.is_founder, Instant::now());
        Ok(StoredUsers {
            directory,
            users,
            kept,
            had_none,
            is_founder,
            started: now,
            looked_at: now,
        })
    }

    /// True if it is time to read the user list from the meta group. `others` is as in
    /// [`StoredUsers::turn`].
    pub(super) fn must_read_meta(&mut self, others: &[Option<Format>]) -> bool {
        let had_none = self.had_none && self.is_founder;
        let must = self.users.serial() == 0
            && !others.is_empty()
            && !had_none
            && self.started.elapsed() >= PEER_REPORT_TIMEOUT
            && self.looked_at.elapsed() >= META_READ_PAUSE;
        if must {
            self.looked_at = Instant::now();
        }
        must
    }

    /// Handles the result of reading the meta group: whether it has a user list, or `None` if it
    /// did not answer.
    pub(super) fn note_meta_read(&mut self, has_list: Option<bool>) {
        match has_list {
            Some(true) => {}
            // The meta group gets a user list as soon as the cluster can have users, so without a
            // list no users exist.
            Some(false) if self.had_none => self.users.receive(UserList::default()),
            Some(false) => self.users.begin(),
            None if self.started.elapsed() < META_READ_TIMEOUT => {}
            None if self.had_none => self.users.receive(UserList::default()),
            None => self.users.begin(),
        }
    }

    /// Stores the user list if it has changed, or decides how to start without a reported one.
    /// `others` has the newest format that each other node reads; `None` for a node that is not
    /// connected.
    pub(super) fn turn(&mut self, others: &[Option<Format>]) {
        let Some(list) = self.users.list() else {
            // A cluster with a node whose release does not support users has no users.
            if others.iter().flatten().any(|reads| *reads < FORMAT_WITH_USERS)
                || others.is_empty() && self.had_none
            {
                self.users.receive(UserList::default());
            } else if others.is_empty()
                || self.had_none && self.is_founder && self.started.elapsed() >= PEER_REPORT_TIMEOUT
            {
                self.users.begin();
            }
            return;
        };
        if list.version == 0 || self.kept.is_some_and(|kept| kept >= list.version) {
            return;
        }
        match lists::save_users(&self.directory, &list) {
            Ok(()) => {
                tracing::info!(version = list.version, "the list of users has changed");
                self.kept = Some(list.version);
                self.users.note_kept(list.version);
            }
            Err(error) => {
                tracing::warn!(%error, "the list of users cannot be stored; trying again")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: UsersAtStart =
        UsersAtStart { marked: FORMAT_WITH_USERS, asks_others: true, is_founder: true };

    fn start(directory: &tempfile::TempDir, start: &UsersAtStart) -> (Arc<Users>, StoredUsers) {
        let users = Arc::new(Users::default());
        (users.clone(), StoredUsers::new(directory.path().to_owned(), users, start).unwrap())
    }

    fn version(users: &Users) -> Option<u64> {
        users.list().map(|list| list.version)
    }

    #[test]
    fn a_lost_list_is_never_taken_for_an_empty_one() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("users");
        for content in [None, Some("damaged")] {
            if let Some(content) = content {
                std::fs::write(&file, content).unwrap();
            }
            let (users, mut kept) = start(&directory, &START);
            kept.started -= PEER_REPORT_TIMEOUT;
            kept.turn(&[]);
            kept.turn(&[None, Some(FORMAT_WITH_USERS)]);
            assert_eq!(version(&users), None);
            users.receive(UserList { version: 3, ..UserList::default() });
            kept.turn(&[]);
            assert_eq!(lists::users(directory.path()).unwrap().map(|list| list.version), Some(3));
            std::fs::remove_file(&file).unwrap();
        }
    }

    #[test]
    fn others_are_asked_for_a_moment() {
        let directory = tempfile::tempdir().unwrap();
        lists::save_users(directory.path(), &UserList { version: 2, ..UserList::default() })
            .unwrap();
        let others = [Some(FORMAT_WITH_USERS)];
        for (answers, expected) in [(Some(false), Some(2)), (None, None)] {
            let (users, mut kept) = start(&directory, &START);
            kept.turn(&others);
            assert!(!kept.must_read_meta(&others));
            kept.started -= PEER_REPORT_TIMEOUT;
            kept.looked_at -= META_READ_PAUSE;
            kept.turn(&others);
            assert!(kept.must_read_meta(&others), "the meta group may have a newer one");
            assert_eq!(version(&users), None);
            kept.note_meta_read(answers);
            assert_eq!(version(&users), expected);
            kept.started -= META_READ_TIMEOUT;
            kept.note_meta_read(None);
            assert_eq!(version(&users), Some(2), "what cannot be asked is not waited for");
        }

        let (users, mut kept) = start(&directory, &START);
        kept.turn(&[]);
        assert_eq!(version(&users), Some(2), "a single node has none to ask");
    }

    #[test]
    fn clusters_without_users_need_no_list() {
        let directory = tempfile::tempdir().unwrap();
        let (users, _) =
            start(&directory, &UsersAtStart { marked: 1, asks_others: false, is_founder: true });
        assert_eq!(version(&users), Some(0));
        let joined = UsersAtStart { marked: 6, asks_others: true, is_founder: false };
        let (users, mut kept) = start(&directory, &joined);
        kept.started -= PEER_REPORT_TIMEOUT;
        kept.turn(&[Some(FORMAT_WITH_USERS)]);
        assert_eq!(version(&users), None, "the others may have users");
        kept.note_meta_read(Some(false));
        assert_eq!(version(&users), Some(0));
        let (users, mut kept) = start(&directory, &joined);
        kept.turn(&[Some(FORMAT_WITH_USERS - 1)]);
        assert_eq!(version(&users), Some(0));
        let (users, mut kept) = start(&directory, &joined);
        kept.turn(&[]);
        assert_eq!(version(&users), Some(0), "the others were removed");
    }
}
