//! Checks at the end of a run that all space returns: dead pages are swept, and chores end.
//!
//! What is absent: the pages of living collections (`judges::collections`).

use flotilla_shard::collection::has_chores;
use flotilla_shard::pages::{self, OWNER};
use flotilla_storage::store::View;

use super::World;

impl World {
    /// Describes garbage that a leader still stores; `None` if there is none. Only runs with sorted sets wait for
    /// this, since it may take more than a minute.
    pub(super) fn garbage(&self) -> Option<String> {
        if !self.sim.options.has_sorted_sets {
            return None;
        }
        self.led_shards().into_iter().find_map(|shard| {
            let mut leaders = self.hosted(shard.group).into_iter().filter(|it| it.1.is_leader());
            let garbage = leaders.find_map(|(_, leader)| garbage_in(&leader.replica.view()))?;
            Some(format!("group {} still has {garbage}", shard.group))
        })
    }
}

/// Also `None` if the rows cannot be read.
fn garbage_in(view: &View) -> Option<String> {
    let mut next = 0;
    loop {
        let (id, first) =
            view.next_collection(next, (&mut Vec::new(), 1), |_| Ok(false)).ok()??;
        if id.page != OWNER {
            return Some(format!("page {} of a collection without page 0", id.page));
        }
        let (key, head) = (first.value.escape_ascii(), view.get(&first.value).ok()?);
        match head.filter(|head| pages::number_in(head) == Some(id.collection)) {
            None => return Some(format!("dead pages of {key}")),
            Some(head) if has_chores(&head) => return Some(format!("chores at {key}")),
            Some(_) => next = id.collection.checked_add(1)?,
        }
    }
}
