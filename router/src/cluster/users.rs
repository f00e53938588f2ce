//! Changes of the cluster's users, which are one row of the meta group.
//!
//! Invariant: the meta group has the authoritative list. Each node keeps a copy ([`Users`]), which only follows it.

pub use crate::metadata::user_list::{LIST_BYTES_MAX, UserList, Users};

use super::meta_row::{MetaRow, MetaRowError};
use crate::error::RouteError;
use crate::router::Router;
use crate::transport::PeerMessage;
use bytes::Bytes;
use futures_util::future::select;
use std::collections::BTreeMap;
use std::ops::ControlFlow::{Break, Continue};
use std::pin::pin;
use std::time::{Duration, Instant};

/// The row of the meta group that has the list.
const ROW: MetaRow<UserList> = MetaRow::new(b"users", UserList::to_bytes, UserList::decode);

/// How long a change of users waits for this node to persist the new list.
const KEPT_MAX: Duration = Duration::from_secs(2);

/// Computes the new users from the current users. Returns `None` if nothing changes.
pub type Edit<E> =
    Box<dyn Fn(&BTreeMap<Bytes, Bytes>) -> Result<Option<BTreeMap<Bytes, Bytes>>, E> + Send + Sync>;

impl Router {
    /// Changes the users of the cluster. `edit` may be called several times. All connected nodes are sent the result
    /// before this returns.
    ///
    /// # Errors
    ///
    /// [`RouteError`] if the meta group cannot be reached. The inner result has the error of
    /// `edit`.
    pub async fn change_users<E>(
        &self,
        edit: Edit<E>,
        deadline: Instant,
    ) -> Result<Result<(), E>, RouteError> {
        let users = self.cluster().users();
        let change = |stored: Option<UserList>| {
            let exists = stored.is_some();
            let mut list = stored.unwrap_or_default();
            // The users of a restored backup are not in the meta group yet.
            if let Some(known) = users.list().filter(|known| known.version > list.version) {
                list = UserList::clone(&known);
            }
            match edit(&list.users) {
                Ok(Some(users)) => Continue(UserList { version: list.version + 1, users }),
                Ok(None) => {
                    if exists {
                        users.receive(list);
                    }
                    Break(Ok(()))
                }
                Err(error) => Break(Err(error)),
            }
        };
        let list = match ROW.update(self, deadline, change).await.map_err(route_error)? {
            Continue(list) => list,
            Break(result) => return Ok(result),
        };
        let version = list.version;
        users.receive(list);
        self.share_users();
        // Wait for a limited time only: on a full disk the list is stored later.
        select(pin!(users.keep(version)), pin!(self.core.environment.after(KEPT_MAX))).await;
        Ok(Ok(()))
    }

    /// Reconciles this node's user list with the meta group's: the newer list replaces the other.
    /// Returns false if neither has a list, so that it is unknown whether there are users. A
    /// cluster without users has an empty list in the meta group.
    ///
    /// # Errors
    ///
    /// [`RouteError`] if the meta group cannot be reached.
    pub async fn settle_users(&self, deadline: Instant) -> Result<bool, RouteError> {
        let (list, row) = self.read_users(deadline).await?;
        let known = self.cluster().users().list();
        match known.filter(|known| row.is_none() || known.version > list.version) {
            // Another node may write concurrently. The next call checks the result.
            Some(known) => {
                if ROW.compare_and_swap(self, row, &known, deadline).await? {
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

    /// The user list in the meta group, and the version of its row.
    ///
    /// # Errors
    ///
    /// [`RouteError`] if the meta group cannot be reached.
    pub async fn read_users(
        &self,
        deadline: Instant,
    ) -> Result<(UserList, Option<u64>), RouteError> {
        let row = ROW.read(self, deadline).await.map_err(route_error)?;
        Ok(row.map(|row| (row.value, Some(row.version))).unwrap_or_default())
    }

    /// Sends the user list to all other connected nodes.
    fn share_users(&self) {
        let (Some(list), Some(nodes)) = (self.cluster().users().list(), self.cluster().nodes())
        else {
            return;
        };
        for node in nodes.nodes.keys().filter(|node| **node != self.core.options.node) {
            // If the message is lost, the list is sent again later.
            let message = PeerMessage::Users(UserList::clone(&list));
            let _ = self.core.transport.send(*node, vec![message]);
        }
    }
}

fn route_error(error: MetaRowError) -> RouteError {
    match error {
        MetaRowError::Route(error) => error,
        MetaRowError::Decode(error) => {
            RouteError::Unfit(format!("the list of users is damaged: {error}"))
        }
    }
}
