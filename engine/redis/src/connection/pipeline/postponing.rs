//! Postponing reads whose values cannot be sent yet and hold memory that other reads need.
//!
//! The size of a value is known only once it is read. So the later reads of a pipeline can take all memory for results,
//! and the first one would then wait for them while they wait for it. Such reads give their values up, and are repeated
//! when their turn comes.
//!
//! Invariant: a read is not postponed past a request that has started because the read had finished.

use super::Pipeline;
use super::keys::{ByHash, Keys};
use super::request::Work;
use crate::backend::Backend;
use flotilla_shard::is_counted;

impl<B: Backend> Pipeline<B> {
    /// Postpones the reads that hold large values, the latest first, while `is_scarce`. If `cancels`, this includes
    /// unfinished reads of several keys, which may hold the values of some of their shards.
    pub fn postpone_reads(&mut self, is_scarce: impl Fn() -> bool, cancels: bool) {
        let mut overtaken: ByHash<()> = ByHash::default();
        for (position, request) in self.requests.iter_mut().enumerate().rev() {
            let follows_all = matches!(request.access.keys, Keys::Message | Keys::All);
            if follows_all && !request.is_waiting() || !is_scarce() {
                return;
            }
            let keys = request.access.keys.as_slice();
            let holds_values = match &request.work {
                Work::Compound(_) => cancels && position > 0,
                work => work.rows().iter().flatten().any(|row| is_counted(&row.value)),
            };
            if holds_values
                && request.read_retry.is_some()
                && !keys.iter().any(|key| overtaken.contains_key(key))
            {
                request.work = Work::Postponed;
            } else if !request.is_waiting() && !request.may_be_repeated() {
                overtaken.extend(keys.iter().map(|key| (*key, ())));
            }
        }
    }
}
