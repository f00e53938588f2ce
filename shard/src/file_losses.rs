//! What a node knows of the nodes whose files were deleted or replaced while they ran.
//!
//! `replica/lost_files.rs` has the rules that follow from it.

use crate::descriptor::NodeId;
use parking_lot::RwLock;
use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::{Acquire, Release};

/// For each node: the nodes that it knows to have lost files, as it has last reported them.
pub type LossReports = BTreeMap<NodeId, Vec<NodeId>>;

/// The reports of lost files, shared by all replicas of a node.
#[derive(Debug, Default)]
pub struct FileLosses {
    reports: RwLock<LossReports>,
    /// Spares the writes of a healthy cluster the lock.
    is_any: AtomicBool,
}

impl FileLosses {
    /// Changes the reports.
    pub fn update(&self, change: impl FnOnce(&mut LossReports)) {
        let mut reports = self.reports.write();
        change(&mut reports);
        reports.retain(|_, lost| !lost.is_empty());
        self.is_any.store(!reports.is_empty(), Release);
    }

    /// True if any node reports a loss.
    pub fn is_any(&self) -> bool {
        self.is_any.load(Acquire)
    }

    /// The nodes that have lost files. Only a node's report of itself counts, so its restart ends the loss.
    pub fn nodes(&self) -> Vec<NodeId> {
        let reports = self.reports.read();
        reports.iter().filter(|(node, lost)| lost.contains(node)).map(|(node, _)| *node).collect()
    }

    /// The nodes that `node` knows to have lost files.
    pub(crate) fn known_to(&self, node: NodeId) -> Vec<NodeId> {
        self.reports.read().get(&node).cloned().unwrap_or_default()
    }
}
