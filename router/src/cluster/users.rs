//! Changes of the users: read from the meta group, changed, and written back if nothing else has changed them.
//!
//! Invariant: the meta group decides; the copies of the nodes only follow.

use crate::error::RouteError;
use crate::transport::PeerMessage;
use crate::router::Router;
use crate::metadata::user_list::UserList;
use bytes::Bytes;
use flotilla_shard::{Answer, Expect, Expiry, Operation, Reader, Write, WriteOutcome};
use futures_util::future::select;
use std::collections::BTreeMap;
use std::pin::pin;
use std::time::{Duration, Instant};

/// The row of the meta group that has the list.
const ROW: &[u8] = b"users";

/// Longest time until the node has stored the list.
const KEPT_MAX: Duration = Duration::from_secs(2);

/// The next users, from the present ones; `None`: nothing changes.
pub type Edit<E> =
    Box<dyn Fn(&BTreeMap<Bytes, Bytes>) -> Result<Option<BTreeMap<Bytes, Bytes>>, E> + Send + Sync>;

impl Router {
    /// Changes the users of the cluster. `edit` may be called several times. All connected nodes are sent the result
    /// before this returns.
    ///
    /// # Errors
    ///
    /// [`RouteError`] if the meta group cannot be reached; within, the error of `edit`.
    pub async fn change_users<E>(
        &self,
        edit: Edit<E>,
        deadline: Instant,
    ) -> Result<Result<(), E>, RouteError> {
        loop {
            let (mut list, row) = self.read_users(deadline).await?;
            // Those of a restored backup are not in the meta group yet.
            if let Some(known) = self.cluster().users().list()
                && known.version > list.version
            {
                list = UserList::clone(&known);
            }
            let users = match edit(&list.users) {
                Ok(Some(users)) => users,
                Ok(None) => {
                    if row.is_some() {
                        self.cluster().users().receive(list);
                    }
                    return Ok(Ok(()));
                }
                Err(error) => return Ok(Err(error)),
            };
            let list = UserList { version: list.version + 1, users };
            if self.write_users(&list, row, deadline).await? {
                let version = list.version;
                self.cluster().users().receive(list);
                self.share_users();
                let kept = pin!(self.cluster().users().keep(version));
                // On a full disk it is stored later.
                select(kept, pin!(self.core.environment.after(KEPT_MAX))).await;
                return Ok(Ok(()));
            }
        }
    }

    /// Takes the newer list of this node and the meta group for both. A cluster without users has an empty one there: if
    /// there is none at all, it is not known whether there are users. False: there is none.
    ///
    /// # Errors
    ///
    /// [`RouteError`] if the meta group cannot be reached.
    pub async fn settle_users(&self, deadline: Instant) -> Result<bool, RouteError> {
        let (list, row) = self.read_users(deadline).await?;
        let known = self.cluster().users().list();
        match known.filter(|known| row.is_none() || known.version > list.version) {
            // Another node may write at the same time. The next look will tell.
            Some(known) => {
                if self.write_users(&known, row, deadline).await? {
                    tracing::info!(version = known.version, "the meta group has the list of users");
                }
                Ok(true)
            }
            None => {
                if row.is_some() {
                    self.cluster().users().receive(list);
                }
                Ok(row.is_some())
            }
        }
    }

    /// Replaces the list in the meta group if its row still has this version. False: it has another one.
    async fn write_users(
        &self,
        list: &UserList,
        row: Option<u64>,
        deadline: Instant,
    ) -> Result<bool, RouteError> {
        let swap = Write::CompareAndSwap {
            key: Bytes::from_static(ROW),
            expect: row.map_or(Expect::Absent, Expect::Version),
            new: Some(list.to_bytes()),
            expiry: Expiry::Never,
        };
        let answer = self.start_meta(Operation::Write(swap), deadline).await?;
        Ok(matches!(answer, Answer::Written(WriteOutcome::Swap { swapped: true, .. })))
    }

    /// The list in the meta group, and the version of its row.
    ///
    /// # Errors
    ///
    /// [`RouteError`] if the meta group cannot be reached.
    pub async fn read_users(
        &self,
        deadline: Instant,
    ) -> Result<(UserList, Option<u64>), RouteError> {
        let read = Operation::Get { key: Bytes::from_static(ROW) };
        let Answer::Value(Some(row)) = self.start_meta(read, deadline).await? else {
            return Ok((UserList::default(), None));
        };
        match UserList::decode(&mut Reader::new(row.value)) {
            Ok(list) => Ok((list, Some(row.version))),
            Err(error) => Err(RouteError::Unfit(format!("the list of users is damaged: {error}"))),
        }
    }

    /// Sends the list to all other nodes that are connected.
    fn share_users(&self) {
        let (Some(list), Some(nodes)) = (self.cluster().users().list(), self.cluster().nodes())
        else {
            return;
        };
        for node in nodes.nodes.keys().filter(|node| **node != self.core.options.node) {
            // What is lost is sent again.
            let message = PeerMessage::Users(UserList::clone(&list));
            let _ = self.core.transport.send(*node, vec![message]);
        }
    }
}
