//! The ACL state of a server: its users, login checks, and the log of denied requests.

use super::denials::Denials;
use super::user::{DEFAULT, User, UserSet};
use arc_swap::ArcSwapOption;
use flotilla_router::cluster::users::Users;
use flotilla_router::transport::access::Password;
use prometheus::IntGauge;
use std::sync::Arc;

/// A server's view of the cluster's ACL users. Checks logins and records denials.
pub struct AccessControl {
    users: Arc<Users>,
    /// The password of the node, also valid for the user `default`.
    password: Option<Password>,
    /// Cache of the parsed users, with the serial number of the user list that they were parsed
    /// from.
    read: ArcSwapOption<(u64, Arc<UserSet>)>,
    /// Recently denied requests and logins, for `ACL LOG`.
    pub denials: Denials,
    /// The number of clients that have not logged in.
    anonymous: IntGauge,
    /// True while the node starts: the user list dates from before the restart and may be stale.
    is_list_stale: bool,
}

/// Counts a client that has not logged in, until it is dropped.
#[derive(Debug)]
pub struct AnonymousGuard(IntGauge);

impl Drop for AnonymousGuard {
    fn drop(&mut self) {
        self.0.dec();
    }
}

/// The outcome of a login.
pub enum Login {
    /// The name and the password are right.
    As(Arc<User>),
    /// The name or the password is wrong, or the user is off.
    Refused,
    /// The user list is not available yet, or may be stale while the node starts.
    TooEarly,
}

impl AccessControl {
    /// Uses the users of the cluster, and the password of the node.
    pub fn new(users: Arc<Users>, password: Option<Password>) -> AccessControl {
        let anonymous = IntGauge::new("anonymous", "not registered").expect("a valid name");
        let (read, denials) = (ArcSwapOption::empty(), Denials::default());
        AccessControl { users, password, read, denials, anonymous, is_list_stale: false }
    }

    /// Marks the user list as possibly stale, for a node that is starting. A login that the list
    /// rejects gets `Login::TooEarly`, since a newer list may accept it.
    pub fn while_starting(self) -> AccessControl {
        AccessControl { is_list_stale: true, ..self }
    }

    /// Sets the gauge that counts clients that have not logged in.
    pub fn counting(self, anonymous: IntGauge) -> AccessControl {
        AccessControl { anonymous, ..self }
    }

    /// Counts a client that has not logged in.
    pub fn count_anonymous(&self) -> AnonymousGuard {
        self.anonymous.inc();
        AnonymousGuard(self.anonymous.clone())
    }

    /// The serial number of the user list. It changes with each change of the users, and is 0 until
    /// the list is available.
    pub fn serial(&self) -> u64 {
        self.users.serial()
    }

    /// A counter that grows when changes of the user list were missed. See [`Users::jumps`].
    pub fn jumps(&self) -> u64 {
        self.users.jumps()
    }

    /// The cluster's user list, with unparsed rules.
    pub fn list(&self) -> &Arc<Users> {
        &self.users
    }

    /// The users; `None` while they are not known.
    pub fn users(&self) -> Option<Arc<UserSet>> {
        // Read the serial number before the list, so that the cached set is never older than its
        // number.
        let serial = self.serial();
        if let Some(read) = &*self.read.load()
            && read.0 == serial
        {
            return Some(read.1.clone());
        }
        let list = self.users.list()?;
        let set = Arc::new(UserSet::read(&list.users, self.password.is_some()));
        self.read.store(Some(Arc::new((serial, set.clone()))));
        Some(set)
    }

    /// True if clients must log in before they can do anything.
    pub fn needs_login(&self) -> bool {
        self.users().is_none_or(|users| users.need_login())
    }

    /// Logs in a client that has sent no password: as the user named by its TLS certificate
    /// (`certified`), or else as `default`.
    pub fn without_login(&self, certified: Option<&str>) -> Login {
        let users = self.users();
        let name = certified;
        let certified = users.as_ref().and_then(|users| users.get(certified?.as_bytes()));
        if let Some(user) = certified.filter(|user| user.is_on) {
            return Login::As(user.clone());
        }
        match users {
            None => Login::TooEarly,
            Some(_) if self.is_list_stale && name.is_some() => Login::TooEarly,
            Some(users) if users.need_login() => Login::Refused,
            Some(users) => Login::As(users.default().clone()),
        }
    }

    /// Checks a name and a password.
    pub fn log_in(&self, name: &[u8], password: &[u8]) -> Login {
        let Some(users) = self.users() else { return Login::TooEarly };
        let is_right = |user: &&Arc<User>| {
            let is_of_node = || self.password.as_ref().is_some_and(|known| known.is(password));
            user.is_on && (user.has_password(password) || name == DEFAULT && is_of_node())
        };
        if let Some(user) = users.get(name).filter(is_right) {
            return Login::As(user.clone());
        }
        if self.is_list_stale { Login::TooEarly } else { Login::Refused }
    }
}
