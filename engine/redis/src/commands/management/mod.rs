//! Commands about the server and the connection. They touch no key, and most need no data.

pub mod acl;
pub mod client;
pub mod command_info;
pub mod config;
pub mod connection;
pub mod info;
pub mod login;
pub mod notifications;
pub mod slowlog;
mod tracking;
pub mod unsupported;
