//! The users of a cluster and their rights, as nodes keep and exchange them.
//!
//! The [`UserList`] is a single value, like the list of nodes: the meta group holds it, and every node keeps the newest
//! one that it has seen. So logins and checks of rights need no other node.
//!
//! Invariants:
//!
//! * Of two lists the one with the higher version is newer; they are never merged.
//! * A node that does not know the list accepts no login: a missing list never means that there are no users.
//!
//! What is absent: changing the list ([`change_users`](crate::cluster::users)), the meaning of the rules (see the servers), and
//! the disk.

use bytes::{Bytes, BytesMut};
use flotilla_shard::{DecodeError, Reader, Writer};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::watch;

/// Maximum size of a user list in bytes. Every node sends the list to every other node after each
/// change.
pub const LIST_BYTES_MAX: usize = 1 << 20;

/// All users of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UserList {
    /// Increases by one with each change. 0 if the list was never changed.
    pub version: u64,
    /// The rules of each user, by name.
    pub users: BTreeMap<Bytes, Bytes>,
}

impl UserList {
    /// The least number of bytes of an encoded list.
    pub const ENCODED_BYTES_MIN: usize = 8 + 4;

    /// The number of bytes of names and rules.
    pub fn text_bytes(&self) -> usize {
        self.users.iter().map(|(name, rules)| 8 + name.len() + rules.len()).sum()
    }

    /// Encodes the list.
    pub fn to_bytes(&self) -> Bytes {
        let mut buffer = BytesMut::new();
        self.encode(&mut Writer::new(&mut buffer));
        buffer.freeze()
    }

    /// Appends the list's bytes to `out`.
    pub fn encode(&self, out: &mut Writer<'_>) {
        out.u64(self.version);
        out.u32(self.users.len() as u32);
        for (name, rules) in &self.users {
            out.bytes(name);
            out.bytes(rules);
        }
    }

    /// Reads the bytes that [`UserList::encode`] wrote.
    ///
    /// # Errors
    ///
    /// [`DecodeError`] when bytes are missing.
    pub fn decode(input: &mut Reader) -> Result<UserList, DecodeError> {
        let version = input.u64()?;
        let mut users = BTreeMap::new();
        for _ in 0..input.count(8)? {
            // Copied, so that the list does not keep a whole frame in memory.
            let name = Bytes::copy_from_slice(&input.bytes()?);
            users.insert(name, Bytes::copy_from_slice(&input.bytes()?));
        }
        Ok(UserList { version, users })
    }
}

/// The newest user list that this node knows.
pub struct Users {
    list: watch::Sender<Option<Arc<UserList>>>,
    /// The number of user lists that this node has adopted so far.
    serial: AtomicU64,
    /// How often the node has skipped versions of the list.
    jumps: AtomicU64,
    /// The user list that the node had before it started. Other nodes may have changed the list
    /// since.
    former: Mutex<Option<Arc<UserList>>>,
    /// Callback that triggers persisting the list immediately. `None` if this node does not persist
    /// it.
    persist: Mutex<Option<Box<dyn Fn() + Send>>>,
    /// The version of the list that is persisted.
    kept: watch::Sender<u64>,
}

impl fmt::Debug for Users {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Users").field("list", &self.list()).finish_non_exhaustive()
    }
}

impl Default for Users {
    fn default() -> Users {
        let list = watch::Sender::new(None);
        let [serial, jumps] = [0, 0].map(AtomicU64::new);
        let kept = watch::Sender::new(0);
        Users { list, serial, jumps, former: Mutex::default(), persist: Mutex::default(), kept }
    }
}

impl Users {
    /// The list; `None` while it is not known.
    pub fn list(&self) -> Option<Arc<UserList>> {
        self.list.borrow().clone()
    }

    /// A number that changes with each new list, and is 0 while the list is unknown. Cheap enough
    /// to check on every request.
    pub fn serial(&self) -> u64 {
        self.serial.load(Ordering::Acquire)
    }

    /// A counter that increases when the node has skipped versions of the list. Users may have been
    /// deleted and recreated in between, so existing logins must be checked again.
    pub fn jumps(&self) -> u64 {
        self.jumps.load(Ordering::Acquire)
    }

    /// Records the list that the node knew before it started. The list takes effect once another
    /// node has sent its own, or on [`Users::begin`].
    pub fn remember(&self, list: UserList) {
        *self.former.lock() = Some(Arc::new(list));
    }

    /// Adopts the list that the node knew before it started, unless a newer list is known.
    pub fn begin(&self) {
        let former = self.former.lock().clone();
        former.into_iter().for_each(|list| self.receive(UserList::clone(&list)));
    }

    /// Adopts `list`, unless a newer one is known.
    pub fn receive(&self, list: UserList) {
        let former = self.former.lock().take();
        let list = match former {
            Some(former) if former.version > list.version => former,
            _ => Arc::new(list),
        };
        self.list.send_if_modified(|known| {
            if known.as_ref().is_some_and(|known| known.version >= list.version) {
                return false;
            }
            if known.as_ref().is_some_and(|known| known.version + 1 < list.version) {
                self.jumps.fetch_add(1, Ordering::Release);
            }
            *known = Some(list);
            self.serial.fetch_add(1, Ordering::Release);
            true
        });
    }

    /// Registers the callback `persist`, which must arrange for the list to be stored and
    /// [`Users::note_kept`] to be called.
    pub fn keep_with(&self, persist: Box<dyn Fn() + Send>) {
        *self.persist.lock() = Some(persist);
    }

    /// Records that this version of the list is persisted.
    pub fn note_kept(&self, version: u64) {
        self.kept.send_replace(version);
    }

    /// Waits until the node has persisted this version. After a restart the node relies on the
    /// persisted list until it receives a newer one.
    pub(crate) async fn keep(&self, version: u64) {
        match &*self.persist.lock() {
            Some(persist) => persist(),
            None => return,
        }
        let _ = self.kept.subscribe().wait_for(|kept| *kept >= version).await;
    }

    /// Subscribes to changes of the list.
    pub fn subscribe(&self) -> watch::Receiver<Option<Arc<UserList>>> {
        self.list.subscribe()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(version: u64) -> UserList {
        UserList { version, users: [("ann".into(), "on ~* +@all".into())].into() }
    }

    #[test]
    fn only_newer_lists_are_taken() {
        let users = Users::default();
        assert_eq!((users.serial(), users.list()), (0, None));
        users.receive(UserList::default());
        assert_eq!(users.serial(), 1);
        for (version, newest) in [(2, 2), (1, 2), (2, 2), (3, 3)] {
            users.receive(list(version));
            assert_eq!(users.list().map(|list| list.version), Some(newest));
        }
        assert_eq!(users.serial(), 3);
    }

    #[test]
    fn an_older_list_of_another_node_does_not_replace_the_own() {
        let users = Users::default();
        users.remember(list(5));
        assert_eq!((users.serial(), users.list()), (0, None));
        users.receive(list(4));
        assert_eq!(users.list().map(|list| list.version), Some(5));

        let users = Users::default();
        users.remember(list(5));
        users.begin();
        assert_eq!(users.list().map(|list| list.version), Some(5));
    }

    #[test]
    fn what_is_written_is_read() {
        for list in [UserList::default(), list(7)] {
            let bytes = list.to_bytes();
            assert_eq!(UserList::decode(&mut Reader::new(bytes.clone())), Ok(list));
            for length in 0..bytes.len() {
                assert!(UserList::decode(&mut Reader::new(bytes.slice(..length))).is_err());
            }
        }
    }
}
