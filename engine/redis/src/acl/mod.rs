//! Users and their rights, with the rules of Redis 7.0 (`ACL SETUSER`).
//!
//! | file | subject |
//! | --- | --- |
//! | `names`, `commands.txt` | the commands and categories that rules can name |
//! | `command_set` | a set of commands, and the shortest rules for it |
//! | `selector` | rules about commands, keys and channels that count together |
//! | `user` | a user: passwords and selectors |
//! | `rules` | the text of rules |
//! | `request` | what a request touches |
//! | `control` | the users of a server, and logins |
//! | `denials` | what was refused (`ACL LOG`) |
//!
//! Invariants:
//!
//! * A rule that is not understood never gives a right.
//! * Passwords are kept as their SHA-256, as in Redis, so that its user files work here.
//!
//! What is absent: the replies of `ACL` (`commands/management/acl`), and how the list of users reaches all nodes
//! ([`flotilla_router::cluster::users`]).

mod command_set;
mod control;
mod denials;
mod names;
mod request;
mod rules;
mod selector;
mod user;

pub use control::{AccessControl, AnonymousGuard, Login};
pub use denials::{Denial, DenialContext};
pub use names::{CATEGORIES, NAMES};
pub use request::{AclRequest, CommandShape, KeyPositions, MovableKeys, Violation};
pub use rules::{has_spaces, merge_parentheses};
pub use selector::Selector;
pub use user::{DEFAULT, User, UserSet};
