//! What the whole plan depends on.

use super::PlanView;
use crate::nodes::figures::{Figures, ShardFigures};
use crate::nodes::policy::Policy;
use bytes::Bytes;
use flotilla_shard::{GroupId, NodeId, ShardReport};
use std::collections::{BTreeMap, BTreeSet};

/// The cluster at one moment. [`Outlook::steps`] makes the plan.
#[derive(Clone, Copy, Debug)]
pub struct Outlook<'v> {
    /// Nodes and shards.
    pub view: PlanView<'v>,
    /// The leaders of the shards, as far as known.
    pub leaders: &'v BTreeMap<GroupId, NodeId>,
    /// Sizes, load and zones.
    pub figures: &'v Figures,
    /// The nodes that have been away for too long.
    pub dead: &'v BTreeSet<NodeId>,
    /// The borders between the shards of the bootstrap, in ascending order. No merge removes them.
    pub borders: &'v [Bytes],
    /// The thresholds.
    pub policy: &'v Policy,
    /// True if only repairs are wanted.
    pub is_paused: bool,
}

/// A shard that needs no repair, whose nodes all respond, and whose figures are those of its present range.
#[derive(Clone, Copy)]
pub(super) struct Steady<'v> {
    pub(super) report: &'v ShardReport,
    pub(super) figures: &'v ShardFigures,
    pub(super) leader: NodeId,
}
