//! The earlier name of `flotilla-consensus`, for programs that depend on it by Git.
#![forbid(unsafe_code)]

pub use flotilla_consensus::*;
