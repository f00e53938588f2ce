//! x

pub mod node_reports;
pub mod resp;
pub mod target;
