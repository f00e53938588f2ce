//! The state of one connection, as changed by its commands.

use super::Client;
use super::transaction::{Transaction, WatchedKey, WatchedKeys};
use crate::acl::{AccessControl, AnonymousGuard, DEFAULT, User, UserSet};
use crate::codec::Protocol;
use crate::database::Database;
use crate::pubsub::{Interest, Reliance, Subscriber};
use crate::tracking::tracker::Tracker;
use bytes::Bytes;
use flotilla_router::transport::lobby::Seat;
use std::sync::{Arc, LazyLock};

/// A placeholder without permissions, used until the user list is available.
static NOT_KNOWN: LazyLock<Arc<User>> = LazyLock::new(|| Arc::new(User::new(DEFAULT)));

/// The unrestricted user of an operator who connects locally on the node's machine.
static LOCAL: LazyLock<Arc<User>> = LazyLock::new(|| Arc::new(User::free(b"local")));

/// The state of one connection.
#[derive(Debug)]
pub struct ConnectionState {
    /// The entry in the list of connections.
    pub client: Arc<Client>,
    /// The protocol version of the replies.
    pub protocol: Protocol,
    /// The selected database. `None` after a refused `SELECT`: commands on data are then refused.
    pub database: Option<Database>,
    /// The database that was selected before a transaction containing `SELECT`, kept until the
    /// transaction's outcome is known.
    before_exec: Option<Option<Database>>,
    /// Set by `QUIT`: no further request is accepted.
    pub quit: bool,
    /// Which replies are sent.
    pub replies: ReplyMode,
    /// True if the current request has turned replies back on, including its own reply.
    pub unmuted: bool,
    /// Set by `MULTI`.
    pub transaction: Option<Transaction>,
    /// The keys of `WATCH`.
    pub watched: WatchedKeys,
    /// The ACL user whose permissions the client has.
    pub user: Arc<User>,
    /// The serial number of the user list that `user` was taken from; 0: none yet.
    users_serial: u64,
    /// The count of missed user list changes when `user` was last refreshed. See
    /// [`Users::jumps`](flotilla_router::cluster::users::Users::jumps).
    users_jumps: u64,
    /// True if the client has authenticated with a password.
    has_logged_in: bool,
    /// Counts the client as anonymous while it has authenticated with neither a password nor a
    /// certificate.
    anonymous: Option<AnonymousGuard>,
    /// The user named by the client's TLS certificate.
    certified: Option<Bytes>,
    /// True for an operator who connects locally on the node's machine and needs no login.
    pub is_local: bool,
    /// True while the client must log in before it may do anything else.
    pub needs_login: bool,
    /// The connection's slot in the lobby, which limits the number of unauthenticated connections.
    pub lobby_seat: Option<Seat>,
    /// Set while the client has Pub/Sub subscriptions.
    pub subscriber: Option<Subscriber>,
    /// Set while the client tracks keys.
    pub tracker: Option<Box<Tracker>>,
    /// The requests in flight that omit their keyspace events.
    pub reliance: Reliance,
}

/// Which replies a connection gets; set by `CLIENT REPLY`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReplyMode {
    /// All replies are sent.
    #[default]
    On,
    /// No replies are sent.
    Off,
    /// The reply to the next request is skipped; later replies are sent.
    SkipNext,
}

impl ConnectionState {
    /// The state of a new connection with the entry `client`.
    pub fn new(client: Arc<Client>) -> ConnectionState {
        ConnectionState {
            client,
            protocol: Protocol::default(),
            database: Some(Database::default()),
            before_exec: None,
            quit: false,
            replies: ReplyMode::default(),
            unmuted: false,
            transaction: None,
            watched: WatchedKeys::default(),
            user: NOT_KNOWN.clone(),
            users_serial: 0,
            users_jumps: 0,
            has_logged_in: false,
            anonymous: None,
            certified: None,
            is_local: false,
            needs_login: true,
            lobby_seat: None,
            subscriber: None,
            tracker: None,
            reliance: Reliance::default(),
        }
    }

    /// True if the users have not changed since [`ConnectionState::take_users`].
    pub fn knows_users(&self, access: &AccessControl) -> bool {
        access.serial() == self.users_serial || self.is_local
    }

    /// Applies changes of the user list to this connection. Returns false if the connection must
    /// close, because its user was deleted or has lost the permission for its subscriptions or key
    /// tracking. It then gets no further messages.
    pub fn take_users(&mut self, access: &AccessControl) -> bool {
        let goes_on = self.knows_users(access) || self.refresh_user(access) && self.may_listen();
        if !goes_on {
            self.subscriber = None;
            self.set_tracker(None);
        }
        goes_on
    }

    /// Refreshes the connection's user from the current list. Returns false if the user is gone or
    /// the login is no longer valid.
    fn refresh_user(&mut self, access: &AccessControl) -> bool {
        let serial = access.serial();
        // Read before the list, so that the list can only be newer. In that case the users are
        // compared again next time.
        let jumps = access.jumps();
        let Some(users) = access.users() else { return true };
        let was_known = self.users_serial != 0 && self.users_jumps == jumps;
        (self.users_serial, self.users_jumps) = (serial, jumps);
        if !was_known && !self.has_logged_in {
            self.become_default(&users, access);
            return true;
        }
        let Some(user) = users.get(&self.user.name) else { return false };
        if !was_known && !user.has_same_login(&self.user) {
            // The client logged in against a stale user list, and the user's credentials have
            // changed since.
            return false;
        }
        self.user = user.clone();
        self.needs_login &= users.need_login();
        if !self.needs_login {
            self.lobby_seat = None;
        }
        true
    }

    /// True if the user is still permitted the connection's subscriptions and key tracking.
    fn may_listen(&self) -> bool {
        let user = (!self.needs_login).then_some(&self.user);
        if user.is_some_and(|user| user.is_free()) {
            return true;
        }
        let interests = self.subscriber.iter().flat_map(|subscriber| subscriber.interests());
        let mut interests = interests.map(|interest| match interest {
            Interest::Channel(name) => (name, false),
            Interest::Pattern(name) => (name, true),
        });
        interests.all(|(name, is_pattern)| user.is_some_and(|it| it.may_listen(name, is_pattern)))
            && (self.tracker.is_none() || user.is_some_and(|it| it.may_track()))
    }

    /// True if the client must still log in although it has a certificate: the certificate's user
    /// is unknown here.
    pub fn is_unknown(&self) -> bool {
        self.needs_login && self.certified.is_some()
    }

    /// Makes the connection reload its user, as when it is handed over to a server with a newer
    /// user list.
    pub fn forget_users(&mut self) {
        self.users_serial = 0;
    }

    /// Records the user named by the client's TLS certificate.
    pub fn certify(&mut self, user: &str) {
        self.certified = Some(Bytes::copy_from_slice(user.as_bytes()));
        self.forget_users();
    }

    /// Resets the login: the client becomes the user of its certificate, or else `default`.
    fn become_default(&mut self, users: &UserSet, access: &AccessControl) {
        let certified = self.certified.as_ref().and_then(|name| users.get(name));
        let certified = certified.filter(|user| user.is_on).cloned();
        self.has_logged_in = false;
        self.needs_login = certified.is_none() && users.need_login();
        self.anonymous = certified.is_none().then(|| access.count_anonymous());
        self.become_user(certified.unwrap_or_else(|| users.default().clone()));
        if !self.needs_login {
            self.lobby_seat = None;
        }
    }

    fn become_user(&mut self, user: Arc<User>) {
        self.client.change_labels(|labels| labels.user = user.name.clone());
        self.user = user;
    }

    /// Gives all permissions to an operator who connects locally on the node's machine.
    pub fn become_local(&mut self) {
        self.log_in(LOCAL.clone());
        self.is_local = true;
    }

    /// Logs the client in as `user`, after the caller has checked the password.
    pub fn log_in(&mut self, user: Arc<User>) {
        self.become_user(user);
        self.has_logged_in = true;
        self.anonymous = None;
        self.needs_login = false;
        self.lobby_seat = None;
    }

    /// True if the last request turned replies on; resets the flag.
    pub fn take_unmuted(&mut self) -> bool {
        std::mem::take(&mut self.unmuted)
    }

    /// Records that a request was refused: an open transaction will fail.
    pub fn note_refused(&mut self) {
        if let Some(transaction) = &mut self.transaction {
            transaction.fail();
        }
    }

    /// Records that requests were dropped. `ends_transaction` is true if an `EXEC` or a `DISCARD`
    /// was among them.
    pub fn note_dropped(&mut self, ends_transaction: bool) {
        if ends_transaction && self.transaction.is_some() {
            self.end_transaction();
        }
        self.note_refused();
    }

    /// Records the result of a `WATCH`; `None` if it failed.
    pub fn note_watched(&mut self, keys: Option<Vec<WatchedKey>>) {
        match keys {
            Some(keys) => self.watched.add(keys),
            None => self.watched.note_failed(),
        }
    }

    /// Records which database is selected.
    pub fn select(&mut self, database: Option<Database>) {
        self.database = database;
        self.client.note_database(database);
    }

    /// True while a transaction with `SELECT` is in flight. The database of later requests depends
    /// on its outcome.
    pub fn is_undecided(&self) -> bool {
        self.before_exec.is_some()
    }

    /// Records that a transaction with a `SELECT` has been planned, before which `database` was selected.
    pub fn note_selected_by_exec(&mut self, database: Option<Database>) {
        self.before_exec = Some(database);
    }

    /// Records whether a transaction that selects a database took effect.
    pub fn note_executed(&mut self, took_effect: bool) {
        if let Some(before) = self.before_exec.take()
            && !took_effect
        {
            self.select(before);
        }
    }

    /// Begins, changes or ends the tracking of keys.
    pub fn set_tracker(&mut self, tracker: Option<Box<Tracker>>) {
        let tracking = tracker.as_ref().map(|tracker| (tracker.mode, tracker.redirect));
        self.client.change_labels(|labels| labels.tracking = tracking);
        self.tracker = tracker;
    }

    /// Drops the transaction and the watched keys.
    pub fn end_transaction(&mut self) {
        self.transaction = None;
        self.watched = WatchedKeys::default();
        self.client.note_queued(None);
    }

    /// Resets the connection to its initial state, for `RESET`.
    pub fn reset(&mut self, access: &AccessControl) {
        self.end_transaction();
        if let Some(users) = access.users().filter(|_| !self.is_local) {
            self.become_default(&users, access);
        }
        self.subscriber = None;
        self.set_tracker(None);
        self.client.note_interests([0; 2]);
        self.select(Some(Database::default()));
        self.replies = ReplyMode::default();
        self.unmuted = true;
        self.protocol = Protocol::default();
        self.client.note_protocol(self.protocol);
        self.client.change_labels(|labels| labels.name = Bytes::new());
    }
}
