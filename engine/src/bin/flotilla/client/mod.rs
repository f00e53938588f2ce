//! How commands talk to running nodes.
//!
//! * [`resp`] is a blocking Redis client, and [`target`] the server that a command's flags choose.
//! * [`admin`] sends a request to the admin port of one node; [`node_reports`] collects the status of all.

pub mod admin;
pub mod node_reports;
pub mod resp;
pub mod target;
