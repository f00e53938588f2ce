//! Commands about the server and the connection. They touch no key, and most need no data.

pub mod absent;
pub mod acl;
pub mod client;
pub mod config;
pub mod connection;
pub mod info;
pub mod listing;
pub mod login;
pub mod notifications;
pub mod slow;
mod tracking;
