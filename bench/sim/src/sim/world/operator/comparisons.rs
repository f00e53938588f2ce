//! Entries that make replicas sum a slice of their rows, at random times and keys. The judges compare the sums.

use std::time::Duration;

use flotilla_shard::command::Slice;
use flotilla_shard::comparison::ComparisonOrder;
use flotilla_shard::effects::Event;

use crate::sim::state::{Phase, SimEvent};
use crate::sim::world::World;

/// The longest pause between two entries of a group.
const PAUSE_MAX: Duration = Duration::from_millis(1500);

impl World {
    /// Asks all replicas of one node to propose a slice. Only leaders with format 20 do.
    pub(crate) fn propose_slices(&mut self) {
        if self.phase != Phase::Faults {
            return;
        }
        let pause = self.sim.delay(PAUSE_MAX / self.nodes.len() as u32);
        self.sim.after(pause + Duration::from_millis(1), SimEvent::SumSlices);
        let at = self.sim.random.below(self.nodes.len() as u64) as usize;
        self.with_incarnation(at, None, |life, sim, _| {
            for group in life.replicas.keys() {
                // Mostly continue behind the group's last slice, which may end inside a collection.
                let after = sim.slice_ends.remove(group).filter(|_| sim.random.permille(800));
                let bytes_max = sim.random.pick(&[1, 300, 4 << 10, 1 << 20]);
                let slice = Slice { id: sim.now, after, bytes_max };
                let order = ComparisonOrder::Propose(slice, Box::new(drop));
                life.mailbox.put(*group, Event::Compare(Box::new(order)));
            }
            true
        });
    }
}
