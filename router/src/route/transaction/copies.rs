//! Gives pages to the large collections that a transaction has renamed or copied.
//!
//! A run only [borrows](BorrowedPages) their pages. If a collection stays in its shard and its original
//! is gone, it inherits them. Otherwise the write releases its locks, has the pages copied while both keys
//! are served, and runs again. That transaction commits the last round of the copy with its other rows.
//!
//! Invariants:
//!
//! * All pieces of a copy precede the lock on its key in the destination's log, and its reservation is
//!   confirmed after that lock. From then on the lock keeps the pages, so no shard has to refuse the
//!   head after the commit.
//! * Nothing but the commit has an effect that clients can see.
//!
//! What is absent: the rounds (`route::page_copy`), and small collections, which a run copies itself.

use super::coordinator::{Coordinator, TRANSACTION_BYTES_MAX, without_effect};
use super::footprint::Footprint;
use crate::core::RouterCore;
use crate::error::RouteError;
use crate::route::page_copy::{CopyError, Difference, PageCopy, Source};
use crate::route::pending::Pending;
use bytes::Bytes;
use flotilla_mutation::{Mutation, planted};
use flotilla_shard::machine::BorrowedPages;
use flotilla_shard::pages::{self, PageId};
use flotilla_shard::{
    Answer, Descriptor, Expiry, FORMAT_20, HandoverAnswer, HandoverQuery, Kind, NewRow, Operation,
};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// How often a write releases its locks to copy pages. After that it copies them under its locks,
/// which always succeeds up to the size of a transaction.
const ATTEMPTS_MAX: u32 = 3;

/// A head with a provisional collection id.
struct NewHead {
    key: Bytes,
    provisional: u128,
    original: BorrowedPages,
    /// True if the head takes over the pages of its original.
    inherits: bool,
}

/// The copies of one write.
pub(super) struct Copies {
    core: Arc<RouterCore>,
    /// The copies by the key of their new head.
    by_key: BTreeMap<Bytes, PageCopy>,
    attempts: u32,
    /// The time that the write had at first. It has as much again after each piece.
    timeout: Duration,
}

impl Copies {
    pub(super) fn new(core: Arc<RouterCore>, coordinator: &Coordinator) -> Copies {
        let timeout = coordinator.deadline().saturating_duration_since(core.environment.now());
        Copies { core, by_key: BTreeMap::new(), attempts: 0, timeout }
    }

    /// The size above which the next run borrows the pages of a collection.
    pub(super) fn borrows_above(&self) -> u64 {
        let borrows = self.attempts <= ATTEMPTS_MAX && self.core.cluster.has_format(FORMAT_20);
        if borrows { self.core.options.piece_bytes.into() } else { u64::MAX }
    }

    /// Returns the rows to commit for a run that has written `rows`; `None` if the transaction has
    /// aborted, and the write must run again.
    pub(super) async fn complete(
        &mut self,
        coordinator: &mut Coordinator,
        rows: Vec<NewRow>,
        mut borrowed: BTreeMap<u128, BorrowedPages>,
    ) -> Result<Option<Vec<NewRow>>, RouteError> {
        if borrowed.is_empty() {
            return Ok(Some(rows));
        }
        let new_head = |row: &NewRow| {
            let (provisional, original) = borrowed.remove_entry(&number_in(row)?)?;
            Some(NewHead { key: row.key.clone(), provisional, original, inherits: false })
        };
        let mut heads: Vec<_> = rows.iter().filter_map(new_head).collect();
        let keys = heads.iter().map(|head| head.key.clone()).collect();
        if !coordinator.extend(Footprint { keys, ..Footprint::default() }).await? {
            return Ok(None);
        }
        let mut rows: Rows = rows.into_iter().map(|row| (row.key.clone(), row)).collect();
        self.find_heirs(coordinator, &rows, &mut heads).await?;
        self.by_key.retain(|key, PageCopy { source, .. }| {
            heads.iter().any(|NewHead { key: own, original, inherits, .. }| {
                !inherits
                    && (own, &original.from, original.number) == (key, &source.key, source.number)
            })
        });
        if self.add_pages(coordinator, &mut rows, &heads).await? {
            return Ok(Some(rows.into_values().collect()));
        }
        drop(rows);
        coordinator.suspend();
        self.attempts += 1;
        if self.attempts > ATTEMPTS_MAX {
            self.by_key.clear();
        } else {
            self.copy(coordinator, &heads).await?;
        }
        Ok(None)
    }

    /// Marks the heads that need no copy.
    async fn find_heirs(
        &self,
        coordinator: &mut Coordinator,
        rows: &Rows,
        heads: &mut [NewHead],
    ) -> Result<(), RouteError> {
        let mut inherited = Vec::new();
        for NewHead { key, original: BorrowedPages { from, number, .. }, inherits, .. } in heads {
            let is_gone = rows.get(from).is_some_and(|row| number_in(row) != Some(*number));
            let shard = self.shard_of(from)?;
            if !is_gone || inherited.contains(number) || !shard.range.contains(key) {
                continue;
            }
            // The map may be stale. Both keys are locked, so the leader's answer stays true.
            let (core, state) = (self.core.clone(), Operation::Handover(HandoverQuery::State));
            let state = Pending::to_shard(core, &shard, state, coordinator.deadline()).await?;
            *inherits = matches!(state, Answer::Handover(HandoverAnswer::State(state))
                if [&*from, &*key].iter().all(|it| state.report.descriptor.range.contains(it)));
            inherited.extend(inherits.then_some(*number));
            coordinator.renew();
        }
        Ok(())
    }

    /// Replaces the provisional ids in `rows`, and adds the last round of each copy. Returns false if
    /// a copy is missing or too far behind.
    async fn add_pages(
        &mut self,
        coordinator: &mut Coordinator,
        rows: &mut Rows,
        heads: &[NewHead],
    ) -> Result<bool, RouteError> {
        if heads.iter().any(|head| !head.inherits && !self.by_key.contains_key(&head.key)) {
            return Ok(false);
        }
        for head in heads {
            let Some(copy) = self.by_key.get_mut(&head.key) else {
                // What was written to the original since it was borrowed must not reach the heir.
                let number = head.original.number;
                rows.retain(|key, _| collection_of(key) != Some(number));
                renumber(rows, head, number);
                continue;
            };
            renumber(rows, head, copy.number);
            match add_last_round(coordinator, copy, &head.key, rows).await {
                Ok(true) => {}
                Ok(false) => return Ok(false),
                Err(CopyError::Route(error)) => return Err(without_effect(error)),
                Err(CopyError::Ended) => {
                    self.by_key.remove(&head.key);
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }

    /// Copies the pages for `heads` until all copies have caught up, or one has ended.
    async fn copy(
        &mut self,
        coordinator: &mut Coordinator,
        heads: &[NewHead],
    ) -> Result<(), RouteError> {
        for head in heads.iter().filter(|head| !head.inherits) {
            match self.catch_up(coordinator, head).await {
                Ok(()) => {}
                Err(CopyError::Route(error)) => return Err(without_effect(error)),
                Err(CopyError::Ended) => {
                    self.by_key.clear();
                    break;
                }
            }
        }
        Ok(())
    }

    async fn catch_up(
        &mut self,
        coordinator: &mut Coordinator,
        NewHead { key, original, .. }: &NewHead,
    ) -> Result<(), CopyError> {
        let mut copy = match self.by_key.remove(key) {
            Some(copy) => copy,
            None => {
                let shard = self.shard_of(&original.from)?;
                let source = Source { shard, key: original.from.clone(), number: original.number };
                let (target, deadline) = (self.shard_of(key)?, coordinator.deadline());
                PageCopy::begin(&self.core, source, target, (key.clone(), false), deadline).await?
            }
        };
        copy.fall_behind();
        while !copy.is_caught_up() {
            if self.core.refuses_new() {
                return Err(self.core.refusal().into());
            }
            copy.advance(coordinator.deadline()).await?;
            coordinator.prolong(self.timeout);
            for other in self.by_key.values_mut() {
                other.keep_alive(coordinator.deadline()).await?;
            }
        }
        self.by_key.insert(key.clone(), copy);
        Ok(())
    }

    fn shard_of(&self, key: &[u8]) -> Result<Descriptor, RouteError> {
        let shard = self.core.map.load().lookup(key).map(|it| Descriptor::clone(&it.descriptor));
        shard.ok_or(RouteError::NoLeader { group: None })
    }
}

/// The rows of a transaction by key.
type Rows = BTreeMap<Bytes, NewRow>;

/// Adds what `copy` lacks to `rows`. Returns false if that exceeds the size of a transaction.
async fn add_last_round(
    coordinator: &mut Coordinator,
    copy: &mut PageCopy,
    key: &[u8],
    rows: &mut Rows,
) -> Result<bool, CopyError> {
    copy.confirm(coordinator.deadline()).await?;
    let mut bytes: usize = rows.values().map(size).sum();
    let mut round = copy.round();
    while !round.is_over() && !planted(Mutation::RenameWithoutLastRound) {
        coordinator.renew();
        let Difference { pages, removed } = copy.read(&mut round, coordinator.deadline()).await?;
        let stored = pages.into_iter().map(|(page, row)| (page, Some(row.value)));
        for (page, value) in stored.chain(removed.into_iter().map(|page| (page, None))) {
            bytes += add_page(rows, pages::name(key, copy.number, page), value);
        }
        if bytes > TRANSACTION_BYTES_MAX {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Gives `head` and the pages that were written for it the collection id `number`.
fn renumber(rows: &mut Rows, head: &NewHead, number: u128) {
    let name = |number, page| pages::name(&head.key, number, page);
    let written = rows.range(name(head.provisional, 0)..=name(head.provisional, u64::MAX));
    let written: Vec<_> = written.map(|(key, _)| key.clone()).collect();
    for key in written.iter().filter(|key| collection_of(key) == Some(head.provisional)) {
        if let Some((row, id)) = rows.remove(key).zip(PageId::of(key)) {
            add_page(rows, name(number, id.page), row.value);
        }
    }
    for (page, value) in &head.original.written {
        add_page(rows, name(number, *page), value.clone());
    }
    if let Some(value) = rows.get_mut(&head.key).and_then(|row| row.value.as_mut()) {
        *value = pages::with_number(value, number);
    }
}

/// Adds a page, unless `rows` has a later state of it. Returns the bytes that were added.
fn add_page(rows: &mut Rows, key: Bytes, value: Option<Bytes>) -> usize {
    if rows.contains_key(&key) {
        return 0;
    }
    let row = NewRow { key: key.clone(), value, expiry: Expiry::Never, kind: Kind::String };
    size(rows.entry(key).or_insert(row))
}

fn size(row: &NewRow) -> usize {
    row.key.len() + row.value.as_ref().map_or(0, Bytes::len)
}

/// The collection id if `row` is a head with pages.
fn number_in(row: &NewRow) -> Option<u128> {
    pages::number_in_head(row.value.as_ref().filter(|_| row.kind != Kind::String)?)
}

/// The collection id if `key` is the name of a page.
fn collection_of(key: &[u8]) -> Option<u128> {
    PageId::of(key).filter(|_| pages::is_name(key)).map(|id| id.collection)
}
