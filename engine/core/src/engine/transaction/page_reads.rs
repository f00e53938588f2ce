//! The pages that the scans of one transaction are reading.
//!
//! A page read locks its transaction. A program may stop polling a scan at any time, as `select!` does,
//! and then use the transaction. So every later call drives the earlier reads to their end.

use crate::scan::PageFuture;
use futures_util::FutureExt;
use futures_util::future::{Shared, WeakShared};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;

/// The reads that may be unfinished, with ascending numbers. Their scans own them.
#[derive(Clone, Debug, Default)]
pub(super) struct PageReads(Arc<Mutex<VecDeque<(u64, WeakShared<PageFuture>)>>>);

impl PageReads {
    /// Returns a future that runs `read` after all earlier reads.
    pub(super) fn add(&self, read: PageFuture) -> PageFuture {
        let (this, mut queue) = (self.clone(), self.0.lock());
        let number = queue.back().map_or(0, |(last, _)| last + 1);
        let in_turn: PageFuture = Box::pin(async move {
            this.finish_before(number).await;
            read.await
        });
        let shared = in_turn.shared();
        queue.extend(shared.downgrade().map(|weak| (number, weak)));
        Box::pin(shared)
    }

    /// Drives all reads to their end.
    pub(super) async fn finish(&self) {
        self.finish_before(u64::MAX).await;
    }

    async fn finish_before(&self, number: u64) {
        while let Some(read) = self.oldest_before(number) {
            // The result belongs to its scan.
            let _ = read.await;
        }
    }

    fn oldest_before(&self, number: u64) -> Option<Shared<PageFuture>> {
        let mut queue = self.0.lock();
        loop {
            let (_, oldest) = queue.front().filter(|(oldest, _)| *oldest < number)?;
            if let Some(read) = oldest.upgrade().filter(|read| read.peek().is_none()) {
                return Some(read);
            }
            queue.pop_front();
        }
    }
}
