//! Scenes in which the planner has enough nodes for several cells.

use flotilla_router::cluster::planner::form_cells;
use flotilla_shard::NodeId;

use crate::placement::PlacementArgs;
use crate::sim::judges::{Rule, Violation};

/// Node 10 takes the place of node 1, which concerns no other cell.
pub fn a_node_is_replaced() -> Result<(), Violation> {
    let nine_from = |first: u64| (first..first + 9).map(|id| (NodeId(id), "")).collect();
    let before = form_cells(&nine_from(1), 3, &[]);
    let after = form_cells(&nine_from(2), 3, &before);
    match before.iter().find(|cell| !cell.contains(&NodeId(1)) && !after.contains(cell)) {
        Some(cell) => {
            Err(Violation::new(Rule::Liveness, format!("the intact cell {cell:?} is dissolved")))
        }
        None => Ok(()),
    }
}

/// Shards on random nodes all reach a cell, and the moves end.
pub fn scattered_shards_gather() -> Result<(), Violation> {
    let checked = PlacementArgs::small(15, 0, 1).check();
    checked.map_err(|error| Violation::new(Rule::Liveness, error.to_string()))
}
