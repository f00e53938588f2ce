//! Users whose rules change while clients are connected, and while they are stored.

use super::{Fake, context};
use crate::acl::{AccessControl, Login, User};
use crate::clients::state::ConnectionState;
use crate::options::RespOptions;
use flotilla_router::cluster::users::{UserList, Users};
use std::sync::Arc;

fn list(version: u64, rules: &[(&'static str, &'static str)]) -> UserList {
    let users = rules.iter().map(|(name, rules)| ((*name).into(), (*rules).into()));
    UserList { version, users: users.collect() }
}

#[test]
fn logins_by_an_old_list_are_looked_at_again() {
    let context = context(Fake::default(), RespOptions::default(), None);
    let connect = || {
        let address = context.server.local_address;
        ConnectionState::new(context.server.clients.enter(address, address))
    };
    let users = Arc::new(Users::default());
    let access = AccessControl::new(users.clone(), None);
    users.receive(list(1, &[("ann", "on >x +@all ~*")]));
    let (mut ann, mut other) = (connect(), connect());
    assert!(ann.take_users(&access) && other.take_users(&access));
    let Login::As(user) = access.log_in(b"ann", b"x") else { panic!("the password is right") };
    ann.log_in(user);
    // As in Redis, a new password ends no connection.
    users.receive(list(2, &[("ann", "on >y +@all ~*"), ("default", "off")]));
    assert!(ann.take_users(&access) && other.take_users(&access));
    assert!(!other.needs_login);
    // But after a skipped version of the list, the user may have been removed and created again.
    users.receive(list(4, &[("ann", "on >z +@all ~*"), ("default", "off")]));
    assert!(!ann.take_users(&access));
    assert!(other.take_users(&access) && other.needs_login);
}

#[test]
fn stored_rules_mean_the_same() {
    for rules in [
        "on >x %RW~* %W~app:* +@all",
        "on nopass ~a* %R~b &c* -@all +get +config|get +select|1",
        "off ~* &* +@all -@dangerous +info",
        "on (~a* +@read) (%W~b) allchannels",
    ] {
        let user = User::read(b"ann", rules.as_bytes());
        assert_ne!(user, User::new(b"ann"), "{rules} is understood");
        assert_eq!(User::read(b"ann", &user.describe()), user, "{rules}");
    }
}
