//! Reads on the caller's thread, of shards that are led in this process under a lease.
//!
//! Invariant: a direct read is not served in any case in which a normal request would be refused.
//! The caller then starts a normal request.
//!
//! What is absent: the conditions under which a replica allows direct reads (`flotilla_shard`'s
//! grants).

use crate::metrics::Outcome;
use crate::route::map::{Located, locate};
use crate::route::scan::{Page, PageOptions, remaining};
use crate::router::Router;
use flotilla_shard::{Answer, Consistency, KeyRange, Operation};
use std::sync::atomic::Ordering;

impl Router {
    /// Serves a get, or a page of one shard, linearizably on the calling thread. `None` if that is
    /// not possible now. Without `may_block`, the disk is not read.
    pub fn read_directly(
        &self,
        read: &Operation,
        consistency: Consistency,
        may_block: bool,
    ) -> Option<Answer> {
        let (core, begun) = (&self.core, self.core.environment.now());
        if core.refuses_new() || core.closed.load(Ordering::Acquire) {
            return None;
        }
        let group = match locate(&core.map.load(), read) {
            Located::In(piece) => piece.descriptor.group,
            Located::Unknown | Located::Across => return None,
        };
        let answer = core.lanes.read_directly(group, read, may_block).or_else(|| {
            // Reads with weaker consistency stay on the local replica, so that a later read cannot
            // see older data than an earlier one.
            if consistency != Consistency::Linearizable {
                return None;
            }
            let leader = core.in_process.load().get(&core.lanes.leader(group)?)?.upgrade()?;
            leader.lanes.read_directly(group, read, may_block)
        });
        let answer = answer.filter(|_| !core.transport.may_be_given_up())?;
        core.metrics.ended(read.kind(), Outcome::Ok, Some(core.environment.now() - begun));
        Some(answer)
    }

    /// Like [`Router::page`], but served on the calling thread. `None` if that is not possible now.
    /// May block on the disk.
    pub fn page_directly(
        &self,
        range: &KeyRange,
        options: PageOptions,
        consistency: Consistency,
    ) -> Option<Page> {
        let (part, page) = self.next_page(range, options)?;
        let Answer::Page { rows, rest } = self.read_directly(&page, consistency, true)? else {
            return None;
        };
        Some(Page { rows, rest: remaining(range, &part, rest, options.reverse) })
    }
}
