//! The users of a server: who is logged in as whom, and what is refused.

use super::denials::Denials;
use super::user::{DEFAULT, User, UserSet};
use arc_swap::ArcSwapOption;
use flotilla_router::cluster::users::Users;
use flotilla_router::transport::access::Password;
use prometheus::IntGauge;
use std::sync::Arc;

/// The users of a server.
pub struct AccessControl {
    users: Arc<Users>,
    /// The password of the node, also valid for the user `default`.
    password: Option<Password>,
    /// The users with the serial number of their list.
    read: ArcSwapOption<(u64, Arc<UserSet>)>,
    /// What was refused.
    pub denials: Denials,
    /// The number of clients that have not logged in.
    anonymous: IntGauge,
    /// The list is what the node knew before its start: others may have changed it.
    is_former: bool,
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
    /// The users are not known yet.
    TooEarly,
}

impl AccessControl {
    /// Uses the users of the cluster, and the password of the node.
    pub fn new(users: Arc<Users>, password: Option<Password>) -> AccessControl {
        let anonymous = IntGauge::new("anonymous", "not registered").expect("a valid name");
        let (read, denials) = (ArcSwapOption::empty(), Denials::default());
        AccessControl { users, password, read, denials, anonymous, is_former: false }
    }

    /// For a node that starts: a client that its list does not let in may be in a newer one, and has to wait.
    pub fn while_starting(self) -> AccessControl {
        AccessControl { is_former: true, ..self }
    }

    /// Counts the clients that have not logged in.
    pub fn counting(self, anonymous: IntGauge) -> AccessControl {
        AccessControl { anonymous, ..self }
    }

    /// Counts a client that has not logged in.
    pub fn count_anonymous(&self) -> AnonymousGuard {
        self.anonymous.inc();
        AnonymousGuard(self.anonymous.clone())
    }

    /// Another number after each change of the users; 0 while they are not known.
    pub fn serial(&self) -> u64 {
        self.users.serial()
    }

    /// See [`Users::jumps`].
    pub fn jumps(&self) -> u64 {
        self.users.jumps()
    }

    /// The list behind them.
    pub fn list(&self) -> &Arc<Users> {
        &self.users
    }

    /// The users; `None` while they are not known.
    pub fn users(&self) -> Option<Arc<UserSet>> {
        // Read before the list: the set may only be newer than its number.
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

    /// The user of a client without a password, which may have shown the certificate of a user.
    pub fn without_login(&self, certified: Option<&str>) -> Login {
        let users = self.users();
        let name = certified;
        let certified = users.as_ref().and_then(|users| users.get(certified?.as_bytes()));
        if let Some(user) = certified.filter(|user| user.is_on) {
            return Login::As(user.clone());
        }
        match users {
            None => Login::TooEarly,
            Some(_) if self.is_former && name.is_some() => Login::TooEarly,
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
        if self.is_former { Login::TooEarly } else { Login::Refused }
    }
}
