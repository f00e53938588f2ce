//! State that requests share: that of the server, and that of each connection.
//!
//! | file | subject |
//! | --- | --- |
//! | `server` | what all connections of a server share |
//! | `connection` | one connection, as changed by its commands |
//! | `transaction` | the commands since `MULTI`, and the keys of `WATCH` |
//! | `queue_memory` | the memory of all open transactions |
//! | `clients` | the list of connections |
//! | `known_scripts` | the scripts that this node has seen |
//! | `slow_commands` | the latest slow commands, for `SLOWLOG` |
//! | `key_count` | the number of keys, for `INFO` |
//!
//! What is absent: commands. They use this state, and nothing here refers to them.

pub mod blocked;
pub mod clients;
pub mod connection;
pub mod key_count;
pub mod known_scripts;
pub mod queue_memory;
pub mod server;
pub mod slow_commands;
pub mod transaction;
