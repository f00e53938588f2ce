//! A node's telemetry: the measurements and records that it keeps about itself.
//!
//! * [`activity`] and [`records`] are the node's responses in a diagnosis: a one-second
//!   measurement, its events and its slow requests.
//! * [`node_gauges`] and [`cluster_gauges`] are the metrics that the admin port adds to those of
//!   the engine.

pub(crate) mod activity;
pub(crate) mod cluster_gauges;
pub(crate) mod node_gauges;
pub(crate) mod records;
