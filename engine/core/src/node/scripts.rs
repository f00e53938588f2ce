//! The interpreter for the scripts of Redis clients. Without the feature `redis` it is a stub that runs nothing.

use crate::config::node_options::NodeOptions;
use flotilla_router::Router;
use flotilla_shard::calls::RunCalls;
use std::sync::Arc;

/// Runs scripts for the shards that a node leads, and the multi-shard scripts of the node's own
/// clients.
#[cfg(feature = "redis")]
pub struct Scripts(pub(crate) Arc<flotilla_redis::CallRunner>);

#[cfg(feature = "redis")]
impl Scripts {
    pub(crate) fn new(options: &NodeOptions, router: &Router) -> Scripts {
        let options =
            flotilla_redis::RespOptions::within(options.key_bytes_max, options.value_bytes_max, 0);
        let scripts = Arc::new(flotilla_redis::CallRunner::new(options));
        router.run_calls_with(scripts.clone());
        Scripts(scripts)
    }

    pub(crate) fn calls(&self) -> Option<Arc<dyn RunCalls>> {
        Some(self.0.clone())
    }
}

/// Runs no scripts: other nodes have to lead the shards that scripts use.
#[cfg(not(feature = "redis"))]
pub struct Scripts;

#[cfg(not(feature = "redis"))]
impl Scripts {
    pub(crate) fn new(_: &NodeOptions, _: &Router) -> Scripts {
        Scripts
    }

    pub(crate) fn calls(&self) -> Option<Arc<dyn RunCalls>> {
        None
    }
}
