//! Reads on the caller's thread, of shards that are led in this process under a lease.
//!
//! Invariant: what a request would be refused for, a direct read is not served for either. The caller then starts a request.
//!
//! What is absent: when a replica allows it (`flotilla_shard`'s grants).

use crate::metrics::Outcome;
use crate::route::map::{Located, locate};
use crate::route::scan::{Page, PageOptions, remaining};
use crate::router::Router;
use flotilla_shard::{Answer, Consistency, KeyRange, Operation};
use std::sync::atomic::Ordering;

impl Router {
    /// The linearizable answer to a get, or to a page of one shard, if this thread can find it now. Unless it `may_block`, the disk is not read.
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
            // Weaker reads stay with this node's replica, so that the next one does not see less than this one.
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

    /// The same for [`Router::page`]. It may block on the disk.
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
