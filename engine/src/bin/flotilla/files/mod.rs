//! Local files that commands read and write: standard streams, secrets, and the owners of data directories.

pub mod ownership;
pub mod secret;
pub mod streams;
