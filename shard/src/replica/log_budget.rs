//! Keeps the logs of a node within its limits, in bytes and in journal records, whose index is in memory.
//!
//! A follower needs the *oldest* entries of a log, so cutting all logs a little would make them all useless. Instead, near a
//! limit each log drops what no follower needs, and *offers* what giving up its furthest follower would free. Only as many
//! offers are taken as the target needs, the largest first.
//!
//! An offer names an index, and stands until the next one of its log. So a decision that is repeated before a slow lane has
//! acted on it gives up no further follower.

use flotilla_mutation::all::{Mutation, planted};
use flotilla_storage::GroupId;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

/// Above the first percentage of their budget, logs are compacted to the second. The headroom keeps them within the budget
/// between two decisions.
const LIMIT_PERCENT: u64 = 90;
const TARGET_PERCENT: u64 = 80;

/// Entries that wait for a checkpoint count for at most this percentage of the budget, or one burst would cost all followers.
const RECENT_PERCENT: u64 = 25;

/// Bytes and records.
pub type LogAmount = [u64; 2];

/// What compacting a log through an index would free.
pub(super) struct Offer {
    pub(super) size: LogAmount,
    /// The part of the size that no checkpoint has yet.
    pub(super) recent: LogAmount,
    pub(super) through: u64,
    pub(super) freed: LogAmount,
    pub(super) is_taken: bool,
}

/// The state that all replicas of a node share. By default it has no limits.
pub struct LogBudget {
    is_tight: AtomicBool,
    lacks_records: AtomicBool,
    share_records: AtomicU64,
    offers: Mutex<BTreeMap<GroupId, Offer>>,
}

impl Default for LogBudget {
    fn default() -> LogBudget {
        LogBudget {
            is_tight: AtomicBool::new(false),
            lacks_records: AtomicBool::new(false),
            share_records: AtomicU64::new(u64::MAX),
            offers: Mutex::default(),
        }
    }
}

fn percent(amount: u64, percent: u64) -> u64 {
    (u128::from(amount) * u128::from(percent) / 100) as u64
}

impl LogBudget {
    /// Compares the `total` of so many `logs` with the `budget`, and takes offers if need be. While the budget is tight,
    /// [`Event::Trim`](super::effects::Event::Trim) must follow for each log that is not empty.
    pub fn review(&self, total: LogAmount, logs: u64, budget: LogAmount) {
        self.share_records.store(budget[1] / logs.max(1), Relaxed);
        let is_over = |amount: u64, unit: usize| amount > percent(budget[unit], LIMIT_PERCENT);
        let is_tight = is_over(total[0], 0) || is_over(total[1], 1);
        self.lacks_records.store(is_over(total[1], 1), Relaxed);
        let mut offers = self.offers.lock();
        if !self.is_tight.swap(is_tight, Relaxed) || !is_tight {
            return offers.clear();
        }
        let mut offers = Vec::from_iter(offers.values_mut());
        for (unit, budget) in budget.into_iter().enumerate() {
            let recent: u64 = offers.iter().map(|it| it.recent[unit]).sum();
            // Unlike the total, this lacks what is dropped anyway.
            let size = offers.iter().map(|it| it.size[unit]).sum::<u64>()
                - recent.saturating_sub(percent(budget, RECENT_PERCENT));
            let mut left =
                size - offers.iter().filter(|it| it.is_taken).map(|it| it.freed[unit]).sum::<u64>();
            if !is_over(left, unit) {
                continue;
            }
            // If snapshots hold more than the target, small logs would be given up in vain.
            let held = size - offers.iter().map(|it| it.freed[unit]).sum::<u64>();
            let target = percent(budget, TARGET_PERCENT);
            let spared = if held > target { target / logs.max(1) } else { 0 };
            offers.sort_by_key(|offer| std::cmp::Reverse(offer.freed[unit]));
            for offer in offers
                .iter_mut()
                .filter(|it| !it.is_taken && it.freed[unit] > 0 && it.size[unit] > spared)
            {
                if left > target || planted(Mutation::GiveUpAllLogs) {
                    offer.is_taken = true;
                    left -= offer.freed[unit];
                }
            }
        }
    }

    /// True while the logs are close to a limit.
    pub fn is_tight(&self) -> bool {
        self.is_tight.load(Relaxed)
    }

    pub(super) fn lacks_records(&self) -> bool {
        self.lacks_records.load(Relaxed)
    }

    /// True if a log of this size must make an offer, or keep one. Most logs are idle, and need not.
    pub(crate) fn awaits(&self, group: GroupId, bytes: u64) -> bool {
        self.is_tight()
            && self
                .offers
                .lock()
                .get(&group)
                .map_or(bytes > 0, |it| it.is_taken || it.size[0] != bytes)
    }

    /// Forgets the offer of a log, and returns its index if it was taken.
    pub fn withdraw(&self, group: GroupId) -> Option<u64> {
        self.offers.lock().remove(&group).filter(|offer| offer.is_taken).map(|offer| offer.through)
    }

    pub(super) fn offer(&self, group: GroupId, offer: Offer) {
        self.offers.lock().insert(group, offer);
    }

    /// Each replica's equal part of the records.
    pub(super) fn share_records(&self) -> u64 {
        self.share_records.load(Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_largest_offers_that_the_target_needs_are_taken() {
        let whole = |bytes, records| ([bytes, records], [bytes, records]);
        for (logs, taken) in [
            (vec![whole(40, 1), whole(50, 1)], vec![]),
            (vec![whole(10, 1); 10], vec![0, 1]),
            (vec![whole(30, 1), whole(40, 1), whole(25, 1)], vec![1]),
            (vec![whole(80, 1), whole(1, 95)], vec![1]),
            (vec![whole(50, 45), whole(45, 50)], vec![0]),
            (vec![([200, 1], [0, 0]), whole(5, 1), whole(30, 1)], vec![2]),
        ] {
            let budget = LogBudget::default();
            let review = || budget.review([1000; 2], logs.len() as u64, [100; 2]);
            review();
            for (through, &(size, freed)) in (0..).zip(&logs) {
                budget.offer(
                    GroupId(through),
                    Offer { size, recent: [0; 2], through, freed, is_taken: false },
                );
            }
            (0..3).for_each(|_| review());
            assert_eq!(
                Vec::from_iter((0..10).filter_map(|it| budget.withdraw(GroupId(it)))),
                taken,
                "{logs:?}"
            );
        }
    }
}
