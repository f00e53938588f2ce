//! A lane's own heartbeat generation, and the replica departures that ended its earlier
//! generations.
//!
//! Invariants:
//!
//! * No message carries a generation after a replica has departed from it.
//! * The listed generations are consecutive up to the current one, and each is listed with all its
//!   departures. Listing fewer generations is always safe: a lane that does not find the generation
//!   that it knows stops relying on the link for all groups.

use super::message::{Departures, LaneGeneration};
use flotilla_storage::GroupId;
use std::collections::{BTreeSet, VecDeque};

/// Number of messages that repeat an ended generation. The repetition replaces an acknowledgement.
const REPEATS: u64 = 16;

/// The most groups in one message.
const GROUPS_MAX: usize = 4096;

/// A lane's present generation, and the recent ones with the replicas that have departed from them.
#[derive(Debug)]
pub(super) struct GenerationLog {
    present: LaneGeneration,
    /// The groups whose replicas have departed since the last message.
    departed: BTreeSet<GroupId>,
    /// Ended generations, each with the number of the first message that listed it.
    ended: VecDeque<(u64, Departures)>,
    messages: u64,
}

impl GenerationLog {
    pub(super) fn new(present: LaneGeneration) -> GenerationLog {
        GenerationLog { present, departed: BTreeSet::new(), ended: VecDeque::new(), messages: 0 }
    }

    /// The generation that the last message named.
    pub(super) fn present(&self) -> LaneGeneration {
        self.present
    }

    /// True for the lane's present generation, and for the ended generations that the log still
    /// lists.
    pub(super) fn includes(&self, generation: LaneGeneration) -> bool {
        self.present == generation || self.ended.iter().any(|(_, it)| it.generation == generation)
    }

    /// Records that the replica of `group` has departed: from the next message on, lane heartbeats
    /// do not count for it.
    pub(super) fn depart(&mut self, group: GroupId) {
        if self.departed.len() <= GROUPS_MAX {
            self.departed.insert(group);
        }
    }

    /// Prepares a message and returns its list of departures. If replicas have departed since the
    /// last message, `next` supplies the new generation.
    pub(super) fn announce(&mut self, next: impl FnOnce() -> LaneGeneration) -> Vec<Departures> {
        self.messages += 1;
        if !self.departed.is_empty() {
            let generation = std::mem::replace(&mut self.present, next());
            let groups = std::mem::take(&mut self.departed).into_iter().collect();
            self.ended.push_back((self.messages, Departures { generation, groups }));
        }
        while self.ended.front().is_some_and(|(first, _)| first + REPEATS <= self.messages)
            || self.ended.iter().map(|(_, it)| it.groups.len()).sum::<usize>() > GROUPS_MAX
        {
            self.ended.pop_front();
        }
        debug_assert!(
            self.ended.iter().all(|(_, it)| it.generation != self.present),
            "a generation does not continue after a departure"
        );
        self.ended.iter().map(|(_, departures)| departures.clone()).collect()
    }
}
