//! Chooses older entries to read from the journal, one request at a time.
//!
//! Entries that are only in the journal may be needed for applying after a restart, and by every
//! follower that is behind the cached tail. One fetch is in flight at a time, and its result is
//! shared. Applying and the followers are served round-robin, so that none starves.

use crate::{
    ready::Fetch,
    types::{Index, ReplicaId, Time},
};

/// Purpose of a fetch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Need {
    /// Applying entries to the state machine.
    Apply,
    /// Replicating entries to a follower.
    Follower(ReplicaId),
}

#[derive(Default)]
pub(crate) struct Fetching {
    outstanding: Option<Fetch>,
    /// No fetch starts before this time, because the last fetch failed.
    retry_at: Option<Time>,
    /// Purpose of the last fetch.
    served: Option<Need>,
}

impl Fetching {
    /// True if a fetch may start now.
    pub(crate) fn is_free(&self) -> bool {
        self.outstanding.is_none() && self.retry_at.is_none()
    }

    pub(crate) fn is_awaiting(&self, from: Index) -> bool {
        self.outstanding.is_some_and(|fetch| fetch.from == from)
    }

    pub(crate) fn retry_at(&self) -> Option<Time> {
        self.retry_at
    }

    /// Chooses round-robin from `needs`, which must be sorted: the first after the one served last,
    /// else the first of all.
    pub(crate) fn choose(
        &self,
        needs: impl Iterator<Item = (Need, Index)> + Clone,
    ) -> Option<(Need, Index)> {
        let after = needs.clone().find(|(need, _)| Some(*need) > self.served);
        after.or_else(|| needs.into_iter().next())
    }

    pub(crate) fn begin(&mut self, need: Need, fetch: Fetch) {
        assert!(self.is_free(), "two fetches at a time");
        self.outstanding = Some(fetch);
        self.served = Some(need);
    }

    /// Ends the fetch in flight if it began at `from`.
    pub(crate) fn finish(&mut self, from: Index) -> Option<Fetch> {
        self.outstanding.take_if(|fetch| fetch.from == from)
    }

    /// Ends the fetch in flight without a result.
    pub(crate) fn abandon(&mut self, retry_at: Time) {
        if self.outstanding.take().is_some() {
            self.retry_at = Some(retry_at);
        }
    }

    /// Allows the next fetch once `retry_at` has passed; true if that happened now.
    pub(crate) fn tick(&mut self, now: Time) -> bool {
        self.retry_at.take_if(|at| *at <= now).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn needs_take_turns() {
        let needs = [
            (Need::Apply, Index(1)),
            (Need::Follower(ReplicaId(2)), Index(5)),
            (Need::Follower(ReplicaId(3)), Index(9)),
        ];
        let mut fetching = Fetching::default();
        let mut order = Vec::new();
        for _ in 0..6 {
            let (need, from) = fetching.choose(needs.iter().copied()).unwrap();
            fetching.begin(need, Fetch { from, to: from, bytes_max: 1 });
            assert!(fetching.finish(from).is_some());
            order.push(from.0);
        }
        assert_eq!(order, [1, 5, 9, 1, 5, 9]);
    }
}
