//! Chooses the memtables that a lane freezes for the next checkpoint.
//!
//! What is absent: when a round begins (`lanes::shared`), and freezing itself (`replica::compact`).

use std::time::Duration;

/// When memtables are full, the largest are frozen: one part in this many of all rows, or a little more.
const FREEZE_PARTS: u64 = 8;

/// Each memtable is frozen after this many rounds at the latest. Until then the journal keeps its commands.
pub(super) const FREEZE_ROUNDS_MAX: u64 = 16;

/// The memtables that a lane freezes now.
pub(super) struct Freeze {
    /// The number of the present round.
    pub(super) round: u64,
    /// In a new round: those with at least this need for a checkpoint.
    pub(super) bytes_min: Option<u64>,
    /// Those that are older than this.
    pub(super) age_max: Duration,
}

impl Freeze {
    /// True for a memtable with this need for a checkpoint. One that is only old waits while an earlier one
    /// of its shard is being merged: a full one may need that place, and its writes would have to wait.
    pub(super) fn takes(&self, bytes: u64, is_old: bool, is_merging: bool) -> bool {
        self.bytes_min.is_some_and(|min| bytes >= min) || is_old && !is_merging
    }
}

/// The least of the largest `sizes` that together are one part in [`FREEZE_PARTS`] of all; at least 1.
pub(super) fn least_of_largest(mut sizes: Vec<u64>) -> u64 {
    sizes.sort_unstable_by(|a, b| b.cmp(a));
    let mut wanted = sizes.iter().sum::<u64>() / FREEZE_PARTS;
    let last = sizes.into_iter().find(|bytes| {
        let is_last = *bytes >= wanted;
        wanted = wanted.saturating_sub(*bytes);
        is_last
    });
    last.unwrap_or(0).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_memtable_is_frozen_beside_another_one_for_its_size_and_not_for_its_age() {
        let freeze = |bytes_min| Freeze { round: 1, bytes_min, age_max: Duration::from_secs(60) };
        for (bytes_min, is_old, is_merging, takes) in [
            (None, false, false, false),
            (None, true, false, true),
            (None, true, true, false),
            (Some(11), true, true, false),
            (Some(10), false, true, true),
        ] {
            let taken = freeze(bytes_min).takes(10, is_old, is_merging);
            assert_eq!(taken, takes, "{bytes_min:?}, old: {is_old}, merging: {is_merging}");
        }
    }

    #[test]
    fn the_largest_memtables_are_frozen_first() {
        assert_eq!(least_of_largest(vec![]), 1);
        assert_eq!(least_of_largest(vec![0, 0]), 1, "those without changes never are");
        assert_eq!(least_of_largest(vec![5]), 5);
        assert_eq!(least_of_largest(vec![10, 80, 10]), 80);
        assert_eq!(least_of_largest((1..=100).collect()), 94, "94 to 100 are 679 of 5,050");
    }
}
