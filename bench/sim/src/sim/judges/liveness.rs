//! Liveness: every request ends, and every replica catches up.
//!
//! The simulation calls these checks after it has stopped injecting faults and has waited for a
//! stated time.

use std::collections::BTreeMap;

use super::group_record::GroupRecord;
use super::{Replica, Rule, Violation};

/// Requests in flight by number, with their start times.
#[derive(Debug, Default)]
pub(super) struct OpenRequests {
    under_way: BTreeMap<u64, u64>,
}

impl OpenRequests {
    pub(super) fn began(&mut self, request: u64, now_ms: u64) {
        self.under_way.insert(request, now_ms);
    }

    pub(super) fn ended(&mut self, request: u64) -> Result<(), Violation> {
        match self.under_way.remove(&request) {
            Some(_) => Ok(()),
            None => {
                let text = format!("request {request} ended twice, or never began");
                Err(Violation::new(Rule::Liveness, text))
            }
        }
    }

    pub(super) fn must_be_none(&self) -> Result<(), Violation> {
        let oldest = self.under_way.iter().min_by_key(|(_, since)| **since);
        match oldest {
            None => Ok(()),
            Some((request, since)) => {
                let text = format!(
                    "{} requests never ended; the oldest, {request}, was asked at {since} ms",
                    self.under_way.len()
                );
                Err(Violation::new(Rule::Liveness, text))
            }
        }
    }
}

impl GroupRecord {
    /// Checks that every replica in `present` has applied all committed entries.
    pub(super) fn must_be_caught_up(&self, present: &[Replica]) -> Result<(), Violation> {
        let end = self.chain.end();
        if self.leaders.is_empty() {
            let text = format!("{} never had a leader", self.group);
            return Err(Violation::new(Rule::Liveness, text));
        }
        for replica in present {
            let applied = self.books.get(replica).map_or(0, |book| book.applied);
            if applied != end {
                let text = format!("has applied {applied} of {end} although nothing is in its way");
                return Err(self.broken(Rule::Liveness, *replica, &text));
            }
        }
        Ok(())
    }
}
