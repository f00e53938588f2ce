//! Direct reads: a leader under a lease lets other threads of its process read its rows, for a short time.
//!
//! A direct read is linearizable if the clock was read after the read had begun and before the
//! grant's end, and the grant was still valid after the rows were read. So the replica revokes the
//! grant before anything else may learn of a state that the rows do not show: see `replica::reads`.
//!
//! Invariant: a direct read decides nothing. If a row may have expired, or cannot be read, the replica is asked.

use crate::command::Entry;
use crate::request::PAGE_PASSED_BYTES_MAX;
use crate::request::{Answer, Operation};
use arc_swap::ArcSwapOption;
use flotilla_raft::Time;
use flotilla_storage::KeyRange;
use flotilla_storage::store::{Lookup, PageOptions, Row, ShardReader};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// A leader's permission for other threads to read its rows directly.
pub(crate) struct ReadGrant {
    pub(crate) rows: ShardReader,
    pub(crate) range: KeyRange,
    pub(crate) until: Time,
    /// Rows that expire at this time or earlier have expired, according to the log.
    pub(crate) revealed_ms: u64,
    /// The shard's clock does not reach this time while the grant lasts.
    pub(crate) unreached_ms: u64,
    /// The offset of the shard's clock from the clients' clocks.
    pub(crate) shift_ms: i64,
    pub(crate) is_revoked: AtomicBool,
}

/// Where other threads find the grant of a replica.
#[derive(Default)]
pub(crate) struct GrantSlot {
    grant: ArcSwapOption<ReadGrant>,
    /// A thread has looked for a grant and found none. Replicas whose reads all come through the
    /// lane grant nothing.
    is_wanted: AtomicBool,
}

impl GrantSlot {
    /// The answer to a get or a page that began before `now`; `None`: ask the replica. Unless it `may_block`, the disk is
    /// not read.
    pub(crate) fn read(&self, now: Time, operation: &Operation, may_block: bool) -> Option<Answer> {
        let grant = self.grant.load();
        let Some(grant) = grant.as_ref().filter(|grant| now < grant.until) else {
            self.is_wanted.store(true, Ordering::Relaxed);
            return None;
        };
        let answer = grant.find(operation, may_block)?;
        (!grant.is_revoked.load(Ordering::SeqCst)).then_some(answer)
    }

    pub(crate) fn is_wanted(&self) -> bool {
        self.is_wanted.load(Ordering::Relaxed)
    }

    /// Revokes the present grant, and puts `next` in its place.
    pub(crate) fn replace(&self, next: Option<ReadGrant>) {
        self.is_wanted.store(false, Ordering::Relaxed);
        if let Some(last) = self.grant.swap(next.map(Arc::new)) {
            last.is_revoked.store(true, Ordering::SeqCst);
        }
    }
}

impl ReadGrant {
    fn find(&self, operation: &Operation, may_block: bool) -> Option<Answer> {
        match operation {
            Operation::Get { key } if self.range.contains(key) => {
                let row = match self.rows.lookup(key) {
                    Lookup::Row(row) => Some(row),
                    Lookup::Absent => None,
                    Lookup::Below if may_block => self.rows.view().get(key).ok()?,
                    Lookup::Below => return None,
                };
                match row.filter(|row| !row.is_expired(self.revealed_ms)) {
                    Some(row) => Some(Answer::Value(Some(self.entry(row)?))),
                    None => Some(Answer::Value(None)),
                }
            }
            &Operation::Page { ref range, rows_max, bytes_max, reverse, keys_only }
                if may_block && self.range.covers(range) =>
            {
                let (rows_max, bytes_max) = (rows_max as usize, usize::try_from(bytes_max).ok()?);
                let options = PageOptions { rows_max, bytes_max, reverse, keys_only };
                let page = self
                    .rows
                    .view()
                    .at(self.revealed_ms)
                    .page_within(range, options, PAGE_PASSED_BYTES_MAX)
                    .ok()?;
                let mut rows = Vec::with_capacity(page.rows.len());
                for (key, row) in page.rows {
                    rows.push((key, self.entry(row)?));
                }
                Some(Answer::Page { rows, rest: page.more })
            }
            _ => None,
        }
    }

    /// Converts a row for clients; `None` if it may have expired.
    fn entry(&self, row: Row) -> Option<Entry> {
        let mut entry = (!row.is_expired(self.unreached_ms)).then(|| Entry::from(row))?;
        entry.convert_times(None, self.shift_ms);
        Some(entry)
    }
}

impl std::fmt::Debug for GrantSlot {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("GrantSlot").finish_non_exhaustive()
    }
}
