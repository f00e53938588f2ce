//! What a node's servers use of its [interpreter](super::calls).

use super::calls::Interpreter;
use std::sync::Arc;

/// Runs calls for the shards that a node leads, and those that are passed back to the node.
pub struct Scripts(pub(crate) Arc<Interpreter>);

#[cfg(feature = "redis")]
impl Scripts {
    /// Makes the node lead like one without the feature `redis`. For tests, whose nodes all come from one build.
    #[doc(hidden)]
    pub fn pass_back_redis_calls(&self) {
        self.0.runs_redis.store(false, std::sync::atomic::Ordering::Relaxed);
    }
}
