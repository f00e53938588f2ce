//! Runs a Flotilla node as a standalone process: settings, startup and shutdown, and the admin
//! port.
//!
//! * [`settings`] reads files, the environment and flags.
//! * [`process`] binds the ports, starts the node with its servers, and stops them.
//! * [`login`] lets programs connect to protected nodes, and [`local`] those of the node's machine.
//! * [`admin`] answers operators, health checks and Prometheus over HTTP.
//!
//! What is absent: the Redis protocol (`flotilla_redis`), the node itself (`flotilla_engine`), and all commands of the
//! command line but `serve`.

#![forbid(unsafe_code)]

pub mod admin;
#[cfg(unix)]
pub mod local;
pub mod login;
pub mod process;
pub mod settings;

// For the commands of the binary. The crate `flotilla` does not offer them to programs.
#[doc(hidden)]
pub use admin::client::{AdminError, call_admin};
pub use admin::diagnosis::thresholds::Leadership;
pub use admin::problems::Assessment;
