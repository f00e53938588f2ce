//! The end of a temporary engine whose last handle is dropped.
//!
//! Other engines end in the background. A test's process often ends right after the drop, and would leave the
//! directory behind.

use super::local_nodes::Nodes;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The drop may happen on one of the engine's threads, which cannot end while it waits.
const END_AWAITED_MAX: Duration = Duration::from_secs(3);

const PAUSE: Duration = Duration::from_millis(1);

/// Stops the nodes if they are temporary, and blocks until their directory is removed.
pub(super) fn end_if_temporary(nodes: &Arc<Nodes>) {
    if !nodes.members().iter().any(|member| member.node.is_temporary()) {
        return;
    }
    nodes.begin_stop();
    // Without a future: inside of a task, tokio's channels may defer their wake-up until the task yields.
    let until = Instant::now() + END_AWAITED_MAX;
    while !nodes.have_stopped() && Instant::now() < until {
        std::thread::sleep(PAUSE);
    }
}
