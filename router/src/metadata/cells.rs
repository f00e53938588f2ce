//! Cells: the few sets of nodes that hold shards together, also known as copysets.
//!
//! A node pays for each peer to which it replicates, far more than for each shard. So the nodes are divided into disjoint
//! cells, as long as the remaining nodes can form another one. The last nodes form a ring of overlapping cells.
//!
//! Invariants:
//!
//! * Every node is in a cell, and every cell is spread over the zones as well as any set of nodes can be.
//! * A revision keeps each previous cell that it can, so one node that comes or goes changes only a few cells.
//!
//! What is absent: moving shards to their cells (`cluster/planner`).

use flotilla_mutation::{Mutation, planted};
use flotilla_shard::NodeId;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// Bounds the bootstrap record: its list of cells repeats after this many shards for each node and copy.
/// The imbalance that this leaves is too small to move a shard.
const FOUNDING_ROUNDS_MAX: usize = 16;

/// The nodes of one cell, in ascending order.
pub type Cell = Vec<NodeId>;

/// Divides `nodes`, given with their zones, into cells of `copies` nodes. An empty zone is shared with
/// no other node. Of `previous` cells that exclude each other, the first is kept.
pub fn form_cells(nodes: &BTreeMap<NodeId, &str>, copies: usize, previous: &[Cell]) -> Vec<Cell> {
    let mut pool = Pool::new(nodes, copies);
    let Some(crowding) = pool.least_crowding() else { return Vec::new() };
    let previous = previous.iter().filter(|_| !planted(Mutation::ForgetCells));
    let mut cells: Vec<Cell> = previous.filter(|cell| pool.take(cell, crowding)).cloned().collect();
    loop {
        let cell = pool.pick(&BTreeMap::new());
        if !pool.take(&cell, crowding) {
            cells.extend(pool.ring());
            return cells;
        }
        cells.push(cell);
    }
}

/// The cells that the `shards` of a new cluster take in turn, so that all nodes get about equally many.
/// Empty if every node holds every shard.
pub fn founding_cells(nodes: &BTreeMap<NodeId, &str>, copies: usize, shards: usize) -> Vec<Cell> {
    if !(1..nodes.len()).contains(&copies) {
        return Vec::new();
    }
    let cells = form_cells(nodes, copies, &[]);
    // A shard's first leader is its voter number `group % copies`. The order of the cells shifts
    // whenever both cycles end together, or each cell would always get the same leader.
    let rounds = (1..copies).find(|it| (it * cells.len()).is_multiple_of(copies)).unwrap_or(copies);
    let mut replicas: BTreeMap<NodeId, usize> = nodes.keys().map(|node| (*node, 0)).collect();
    let next = |turn: usize| {
        let first = (turn + turn / (rounds * cells.len())) % cells.len();
        let cell = cells[first..].iter().chain(&cells[..first]).min_by_key(|cell| {
            let counts = cell.iter().map(|node| replicas[node]);
            (counts.clone().max(), counts.sum::<usize>())
        })?;
        cell.iter().for_each(|node| *replicas.entry(*node).or_default() += 1);
        Some(cell.clone())
    };
    (0..shards.min(FOUNDING_ROUNDS_MAX * nodes.len() * copies)).filter_map(next).collect()
}

/// The nodes that are in no cell yet. A zone is named by its first node.
struct Pool {
    copies: usize,
    zone_of: BTreeMap<NodeId, NodeId>,
    free: BTreeMap<NodeId, BTreeSet<NodeId>>,
}

impl Pool {
    fn new(nodes: &BTreeMap<NodeId, &str>, copies: usize) -> Pool {
        let mut pool = Pool { copies, zone_of: BTreeMap::new(), free: BTreeMap::new() };
        let mut first = BTreeMap::new();
        for (node, name) in nodes {
            let zone = if name.is_empty() { *node } else { *first.entry(name).or_insert(*node) };
            pool.zone_of.insert(*node, zone);
            pool.free.entry(zone).or_default().insert(*node);
        }
        pool
    }

    /// How many of the `others` are in the zone of `node`.
    fn shared(&self, node: NodeId, others: &[NodeId]) -> usize {
        others.iter().filter(|other| self.zone_of[other] == self.zone_of[&node]).count()
    }

    /// The fewest pairs that share a zone in any cell of free nodes; `None` if there is no such cell.
    fn least_crowding(&self) -> Option<usize> {
        let places = |shared| self.free.values().filter(move |zone| zone.len() > shared);
        let costs = (0..self.copies).flat_map(|shared| places(shared).map(move |_| shared));
        let costs: Vec<usize> = costs.take(self.copies).collect();
        (costs.len() == self.copies.max(1)).then(|| costs.iter().sum())
    }

    /// Takes the nodes of `cell`, if they are free, and both they and the remaining nodes form a cell
    /// with this `crowding`.
    fn take(&mut self, cell: &[NodeId], crowding: usize) -> bool {
        let is_free = |node| self.zone_of.get(node).is_some_and(|it| self.free[it].contains(node));
        let pairs = cell.iter().enumerate().map(|(at, node)| self.shared(*node, &cell[..at]));
        if cell.len() != self.copies || !cell.iter().all(is_free) || pairs.sum::<usize>() > crowding
        {
            return false;
        }
        for node in cell {
            self.free.entry(self.zone_of[node]).or_default().remove(node);
        }
        let is_taken = self.least_crowding() == Some(crowding);
        for node in cell.iter().filter(|_| !is_taken) {
            self.free.entry(self.zone_of[node]).or_default().insert(*node);
        }
        is_taken
    }

    /// A cell of the free nodes with the fewest `uses`. Large zones go first, so that the last cells
    /// still find several zones.
    fn pick(&self, uses: &BTreeMap<NodeId, usize>) -> Cell {
        let mut cell = Cell::new();
        for _ in 0..self.copies {
            let free = self.free.values().flat_map(|zone| zone.iter().map(|it| (*it, zone.len())));
            let best = free.filter(|(node, _)| !cell.contains(node)).min_by_key(|(node, size)| {
                (self.shared(*node, &cell), uses.get(node), Reverse(*size), *node)
            });
            cell.extend(best.map(|(node, _)| node));
        }
        cell.sort_unstable();
        cell
    }

    /// Overlapping cells that use all free nodes about equally often.
    fn ring(&self) -> Vec<Cell> {
        let (mut cells, mut uses) = (Vec::new(), BTreeMap::new());
        for _ in self.free.values().flatten() {
            let cell = self.pick(&uses);
            cell.iter().for_each(|node| *uses.entry(*node).or_default() += 1);
            if !cells.contains(&cell) {
                cells.push(cell);
            }
        }
        cells
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// One node for each character, which names its zone. A blank is a node without a zone.
    fn nodes(zones: &str) -> BTreeMap<NodeId, &str> {
        (0..zones.len()).map(|at| (NodeId(at as u64 + 1), zones[at..=at].trim())).collect()
    }

    #[test]
    fn cells_are_disjoint_except_for_the_last_and_zones_come_first() {
        for (zones, expected) in [
            ("  ", ""),
            ("         ", "123 456 789"),
            ("       ", "123 456 457 467 567"),
            ("aaabbbccc", "147 258 369"),
            ("aabc", "134 234"),
            ("aaabbb", "124 356"),
        ] {
            let text = |cell: &Cell| cell.iter().map(NodeId::to_string).collect::<String>();
            let cells: Vec<String> = form_cells(&nodes(zones), 3, &[]).iter().map(text).collect();
            assert_eq!(cells.join(" "), expected, "{zones:?}");
        }
    }

    #[test]
    fn founders_get_equally_many_replicas_and_in_disjoint_cells_equally_many_leaders() {
        for (count, copies) in (6..=20).flat_map(|count| [(count, 1), (count, 3), (count, 5)]) {
            let turns = founding_cells(&nodes(&" ".repeat(count)), copies, 8 * count);
            let shards = || turns.iter().cycle().zip(1..=8 * count);
            for node in (1..=count as u64).map(NodeId) {
                let held = shards().filter(|(cell, _)| cell.contains(&node)).count();
                let led = shards().filter(|(cell, group)| cell[group % copies] == node).count();
                assert!(held.abs_diff(8 * copies) <= copies, "{held}: {count} nodes, {copies}");
                assert!(led == 8 || count % copies > 0, "{led}: {count} nodes, {copies} copies");
            }
        }
    }

    proptest! {
        #[test]
        fn revised_cells_cover_all_nodes_and_as_many_zones_as_possible(
            before in "[a-d]{3,20}",
            after in "[a-d]{3,20}",
        ) {
            let zones = nodes(&after);
            let cells = form_cells(&zones, 3, &form_cells(&nodes(&before), 3, &[]));
            assert!(BTreeSet::from_iter(cells.iter().flatten()).into_iter().eq(zones.keys()));
            let most = BTreeSet::from_iter(zones.values()).len().min(3);
            for cell in &cells {
                assert_eq!(BTreeSet::from_iter(cell.iter().map(|node| zones[node])).len(), most);
            }
            assert_eq!(form_cells(&zones, 3, &cells), cells);
        }
    }
}
