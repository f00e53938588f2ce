//! x

pub(crate) mod activity;
pub(crate) mod cluster_gauges;
pub(crate) mod node_gauges;
pub(crate) mod records;
