//! A backup that is being restored into a part of the shard.
//!
//! Invariants:
//!
//! * During a restore its range serves nothing else: writes fail when they are applied, reads when
//!   they are served. Expired rows may be removed.
//! * A restore only ever deletes rows that it has added: it adds none before all shards have
//!   confirmed that the range is empty.
//! * Collections get new page ids: the old ones may be in use here, or their orphaned pages about
//!   to be removed.
//!
//! What is absent: the steps over all shards (the router's `restore`).

use super::Machine;
use crate::command::{CommandFailure, RestoreStep, Restores, Restoring, Write, WriteOutcome};
use crate::forced_recovery::version_skip_key;
use bytes::Bytes;
use flotilla_storage::KeyRange;
use flotilla_storage::pages::{self, OWNER, PageId};
use flotilla_storage::store::{Row, RowChange};

const OVER: WriteOutcome = WriteOutcome::Failed(CommandFailure::RestoreOver);
const CLOSED: WriteOutcome = WriteOutcome::Failed(CommandFailure::Restoring);

impl Machine {
    /// The restore that has begun and not ended, if any.
    pub fn restoring(&self) -> Option<&Restoring> {
        self.restores.current.as_ref()
    }

    /// The restores that the shard has seen.
    pub fn restores(&self) -> &Restores {
        &self.restores
    }

    /// True if the write must fail, because it touches a range into which a backup is being
    /// restored.
    pub(crate) fn is_closed_for(&self, write: &Write) -> bool {
        let Some(restoring) = &self.restores.current else { return false };
        !matches!(write, Write::Restore { .. })
            && write.find_claim(|claim| claim.touches(&restoring.range).then_some(())).is_some()
    }

    /// Applies a step of a restore. Every step is idempotent.
    pub(super) fn restore(
        &mut self,
        restore: u64,
        step: &RestoreStep,
        stamp_ms: u64,
    ) -> WriteOutcome {
        let Restores { opened, current, .. } = &mut self.restores;
        let Some(own) = current.as_mut().filter(|own| own.restore == restore) else {
            self.skip_versions(step);
            return self.other_restore(restore, step);
        };
        match step {
            RestoreStep::Begin { .. } => {}
            RestoreStep::Rows(rows) if !rows.iter().all(|(key, _)| own.range.contains(key)) => {
                return OVER;
            }
            RestoreStep::Rows(rows) => {
                let is_old = |key: &Bytes| {
                    own.last.as_ref().is_some_and(|last| pages::order(key, last).is_le())
                };
                let rows = &rows[rows.partition_point(|(key, _)| is_old(key))..];
                own.rows += rows.len() as u64;
                let last = rows.last().map(|(key, _)| Bytes::copy_from_slice(key));
                own.last = last.or(own.last.take());
                self.add_restored(restore, rows, stamp_ms);
            }
            RestoreStep::Complete { refuse_until_ms } => own.complete = Some(*refuse_until_ms),
            RestoreStep::Open { refuse_until_ms } => {
                self.history.keep(&KeyRange::gaps_between(std::iter::once(&own.range)));
                if own.complete.is_some() {
                    *opened = restore;
                }
                *current = None;
                if *refuse_until_ms > 0 {
                    self.sessions.refuse_until(*refuse_until_ms);
                }
            }
            RestoreStep::Cancel if own.complete.is_some() => return CLOSED,
            RestoreStep::Cancel => self.delete_restored(),
        }
        WriteOutcome::Restored
    }

    /// Applies a step of a restore that is not in progress in this shard.
    fn other_restore(&mut self, restore: u64, step: &RestoreStep) -> WriteOutcome {
        let Restores { latest, current, .. } = &mut self.restores;
        let closes = |range: &KeyRange| {
            current.as_ref().is_some_and(|it| it.complete.is_some() || it.range != *range)
        };
        match step {
            // A delayed step, or a restore that was already cancelled.
            RestoreStep::Begin { .. } if restore <= *latest => OVER,
            RestoreStep::Begin { range, .. } if closes(range) => CLOSED,
            RestoreStep::Begin { backup, range } => {
                *latest = restore;
                // Restored rows are not reported as changes, so watchers have to read again.
                self.history.keep(&KeyRange::gaps_between(std::iter::once(range)));
                let (backup, range) = (*backup, range.clone());
                let (rows, last, complete) = (0, None, None);
                let begun = Restoring { restore, backup, range, rows, last, complete };
                self.delete_restored();
                self.restores.current = Some(begun);
                WriteOutcome::Restored
            }
            RestoreStep::Open { .. } | RestoreStep::Cancel => {
                // The restore's `Begin` may still be in flight, and must then be refused.
                *latest = restore.max(*latest);
                if current.is_none() { WriteOutcome::Restored } else { OVER }
            }
            RestoreStep::Rows(_) | RestoreStep::Complete { .. } => OVER,
        }
    }

    /// A forced recovery skips versions by restoring an internal row that no client uses. That must
    /// also work if another restore keeps this one from beginning.
    fn skip_versions(&mut self, step: &RestoreStep) {
        if let RestoreStep::Rows(rows) = step
            && let [(key, row)] = &rows[..]
            && version_skip_key(&self.descriptor.range).as_ref() == Some(key)
        {
            // Watchers may have seen changes that are lost.
            self.history.keep(&[]);
            self.shard.apply(vec![RowChange::Restore { key: key.clone(), row: row.clone() }]);
            self.shard.apply(vec![RowChange::Delete { key: key.clone() }]);
        }
    }

    fn add_restored(&mut self, restore: u64, rows: &[(Bytes, Row)], stamp_ms: u64) {
        let rows: Vec<_> =
            rows.iter().cloned().map(|(key, row)| renumbered(restore, key, row)).collect();
        let changes = self.restoring_changes(&rows, stamp_ms);
        if !changes.is_empty() {
            self.shard.apply(changes);
        }
    }

    /// The changes that store `rows` with their versions. Also records the expiry times of
    /// the rows.
    pub(super) fn restoring_changes(
        &mut self,
        rows: &[(Bytes, Row)],
        stamp_ms: u64,
    ) -> Vec<RowChange> {
        let expiries = rows.iter().filter_map(|(_, row)| row.expires_at_ms);
        self.earliest_expiry.note(expiries.clone().min());
        self.expiring_until_ms = expiries.fold(self.expiring_until_ms, u64::max);
        self.note_pages(rows.iter().map(|(key, _)| key));
        let lasting = rows.iter().filter(|(_, row)| !row.is_expired(stamp_ms));
        lasting
            .map(|(key, row)| RowChange::Restore { key: key.clone(), row: row.clone() })
            .collect()
    }

    /// Ends the current restore and deletes its rows. Clearing the range is safe: rows are only
    /// added after it was found to be empty.
    fn delete_restored(&mut self) {
        if let Some(Restoring { range, last: Some(_), .. }) = self.restores.current.take() {
            self.delete_range(&range);
        }
    }
}

/// Gives a backup's row the page id under which `restore` stores it. A collection's key may have
/// got a prefix, which its owner page must contain too.
fn renumbered(restore: u64, mut key: Bytes, mut row: Row) -> (Bytes, Row) {
    let is_page = pages::is_name(&key);
    if !is_page && row.flags == 0 {
        return (key, row);
    }
    let owner = key.slice_ref(pages::key_of(&key));
    // Include the key, since collections of different shards may have had the same id.
    pages::renumber(&mut key, &mut row, pages::draw(&[&restore.to_be_bytes(), &owner]));
    if is_page && PageId::of(&key).is_some_and(|it| it.page == OWNER) {
        row.value = owner;
    }
    (key, row)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Otherwise the sweep would treat the collection's pages as orphaned.
    #[test]
    fn a_collection_below_a_prefix_owns_its_pages_under_a_number_of_this_restore() {
        let row = |flags, value: Bytes| Row { version: 1, flags, expires_at_ms: None, value };
        let head = row(1, [&[pages::HAS_PAGES][..], &7_u128.to_be_bytes()].concat().into());
        let number = |restore, key: &'static str| {
            pages::number_in(&renumbered(restore, key.into(), head.clone()).1).unwrap()
        };
        let new = number(1, "old/k");
        assert!(![7, number(2, "old/k"), number(1, "old/l")].contains(&new));
        for (page, value) in [(OWNER, "old/k"), (OWNER + 1, "k")] {
            let found = renumbered(1, pages::name(b"old/k", 7, page), row(0, "k".into()));
            assert_eq!(found, (pages::name(b"old/k", new, page), row(0, value.into())));
        }
    }
}
