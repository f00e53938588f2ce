//! Stands in for the interpreter in programs without Redis clients.

use crate::config::node_options::NodeOptions;
use flotilla_router::Router;
use flotilla_shard::calls::RunCalls;
use std::sync::Arc;

/// Runs no scripts: other nodes have to lead the shards that scripts use.
pub struct Scripts;

impl Scripts {
    pub(crate) fn new(_: &NodeOptions, _: &Router) -> Scripts {
        Scripts
    }

    pub(crate) fn calls(&self) -> Option<Arc<dyn RunCalls>> {
        None
    }
}
