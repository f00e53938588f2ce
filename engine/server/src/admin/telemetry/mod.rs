//! What one node measures and records about itself.
//!
//! * [`activity`] and [`records`] are its answers in a diagnosis: one measured second, its events and its slow requests.
//! * [`node_gauges`] and [`cluster_gauges`] are the metrics that the admin port adds to those of the engine.

pub(crate) mod activity;
pub(crate) mod cluster_gauges;
pub(crate) mod node_gauges;
pub(crate) mod records;
