//! Known damage and failures of the store, shared by readers and the checkpoint thread.
//!
//! A *shard* is damaged if its record cannot be read or its tables are not valid B-trees. It is
//! neither read nor merged from then on, because a damaged tree can lose rows without an error. The
//! *file* has failed if redb refuses all further work until it is reopened; readers cannot reopen
//! it themselves, and ask the checkpoint thread to do so.
//!
//! Damage belongs to a generation of the shard: imported rows start out undamaged. However many
//! readers request a reopening, each opening of the file causes at most one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;

use parking_lot::{Condvar, Mutex, RwLock};

use crate::GroupId;
use crate::store::database::backend::FileIo;
use crate::store::error::StoreError;
use crate::store::record::is_gift;
use crate::store::table::TableId;

/// Failed reads between two checkpoints after which a shard counts as unreadable because of bad
/// sectors. The file is reopened after each of them. Fewer could be a transient disk fault.
const READ_FAILURES_MAX: u32 = 3;

type RequestReopen = Box<dyn Fn(u64) + Send + Sync>;

struct Damage {
    generation: u64,
    error: StoreError,
    part: DamagedPart,
    /// A damaged record may refer to any table with a lower number. 0 for damaged rows.
    table_next: u64,
}

/// The damaged part of a shard.
#[derive(Clone, Copy, PartialEq, Eq)]
enum DamagedPart {
    /// The record: the tables of the shard are unknown.
    Record,
    /// The rows are corrupt: the disk returns wrong data.
    Rows,
    /// The rows are unreadable: the disk returns errors.
    Unreadable,
}

/// A shard and the generation of its rows.
type Rows = (GroupId, u64);

/// Known damage and failures.
#[derive(Default)]
pub(crate) struct Health {
    /// Number of times that the file was reopened; identifies its current opening.
    opening: AtomicU64,
    /// One more than the number of the last opening for which a reader has requested a reopening.
    requested: AtomicU64,
    request_reopen: Mutex<Option<RequestReopen>>,
    /// True while a thread is running that reopens the file after failures.
    has_reopener: Mutex<bool>,
    has_reopened: Condvar,
    any_damage: AtomicBool,
    damage: RwLock<BTreeMap<GroupId, Damage>>,
    /// Damaged shards that were not reported to the lanes yet, with the damaged generation.
    unreported: Mutex<BTreeMap<GroupId, u64>>,
    /// Counts the damaged pages of the file.
    file_io: Option<Arc<FileIo>>,
    /// Count of damaged pages when all rows of a shard were last verified.
    verified_at: Mutex<BTreeMap<Rows, u64>>,
    /// One lock per shard, held while all of its rows are being verified.
    verifying: Mutex<BTreeMap<Rows, Arc<Mutex<()>>>>,
    /// For each shard: the opening of the file in which a read last failed, and the number of
    /// openings with a failed read.
    read_failures: Mutex<BTreeMap<Rows, (u64, u32)>>,
}

impl Health {
    /// Creates the health record of a file that is read through `file_io`.
    pub(crate) fn new(file_io: Arc<FileIo>) -> Health {
        Health { file_io: Some(file_io), ..Health::default() }
    }

    /// True if some page of the file is known to be damaged now.
    pub(crate) fn has_damaged_pages(&self) -> bool {
        self.file_io.as_ref().is_some_and(|file_io| file_io.has_damaged_pages())
    }

    pub(crate) fn damaged_pages(&self) -> u64 {
        self.file_io.as_ref().map_or(0, |file_io| file_io.damaged_pages())
    }

    /// True if damaged pages were found since the shard `rows` was last fully verified: they may
    /// hide some of its rows. Costs one atomic load if there is no damage.
    pub(crate) fn needs_verification(&self, rows: Rows) -> bool {
        let damaged_pages = self.damaged_pages();
        damaged_pages > 0 && self.verified_at.lock().get(&rows).is_none_or(|at| *at < damaged_pages)
    }

    /// Records that the shard `rows` was fully verified in `opening`; `damaged_pages` is the count
    /// from before the verification. Ignored if the file was reopened since: redb's cache may have
    /// differed from the file.
    pub(crate) fn mark_verified(&self, rows: Rows, opening: u64, damaged_pages: u64) {
        if damaged_pages > 0 && opening == self.opening() {
            self.verified_at.lock().insert(rows, damaged_pages);
        }
    }

    /// Runs `walk` if `rows` need verification. Concurrent readers wait for one run.
    pub(crate) fn verify(
        &self,
        rows: Rows,
        walk: impl FnOnce() -> Result<u64, StoreError>,
    ) -> Result<(), StoreError> {
        let verifying = self.verifying.lock().entry(rows).or_default().clone();
        let _proving = verifying.lock();
        if self.needs_verification(rows) {
            walk()?;
        }
        Ok(())
    }

    pub(crate) fn opening(&self) -> u64 {
        self.opening.load(Ordering::Acquire)
    }

    pub(crate) fn begin_opening(&self) {
        self.opening.fetch_add(1, Ordering::AcqRel);
    }

    /// Sets the callback through which readers request a reopening of the file; its argument is the
    /// number of the opening that failed.
    pub(crate) fn set_reopen_request(&self, ask: Option<RequestReopen>) {
        *self.request_reopen.lock() = ask;
    }

    /// Sets whether a thread reopens the file after failures, so that waiting for it makes sense.
    pub(crate) fn set_reopener(&self, has_reopener: bool) {
        *self.has_reopener.lock() = has_reopener;
        self.has_reopened.notify_all();
    }

    /// Wakes waiting readers, once a snapshot of the reopened file is published.
    pub(crate) fn reopened(&self) {
        drop(self.has_reopener.lock());
        self.has_reopened.notify_all();
    }

    /// Waits until `is_over` returns true; it is checked after each reopening of the file. Returns
    /// false if the deadline `until` passes first, or if no thread reopens the file.
    pub(crate) fn wait_for_reopening(&self, until: Instant, is_over: impl Fn() -> bool) -> bool {
        let mut has_reopener = self.has_reopener.lock();
        while !is_over() {
            if !*has_reopener || self.has_reopened.wait_until(&mut has_reopener, until).timed_out()
            {
                return false;
            }
        }
        true
    }

    /// Records that `group` is damaged in `generation`; the first error is kept.
    pub(crate) fn mark_damaged(&self, group: GroupId, generation: u64, error: &StoreError) {
        let (error, part) = (error.clone(), DamagedPart::Rows);
        self.insert(group, Damage { generation, error, part, table_next: 0 });
    }

    /// Records that the rows of `group` lie on unreadable sectors.
    pub(crate) fn mark_unreadable(&self, group: GroupId, generation: u64, error: &StoreError) {
        let what = format!("its rows cannot be read from the disk: {error}");
        let table = "unknown".to_owned();
        let error = StoreError::Corrupt { group, table, what };
        self.insert(
            group,
            Damage { generation, error, part: DamagedPart::Unreadable, table_next: 0 },
        );
    }

    /// Records that the record of `group` cannot be read. `table_next`: the number of the file's
    /// next table.
    pub(crate) fn mark_record_damaged(
        &self,
        group: GroupId,
        generation: u64,
        error: &StoreError,
        table_next: u64,
    ) {
        let (error, part) = (error.clone(), DamagedPart::Record);
        self.insert(group, Damage { generation, error, part, table_next });
    }

    fn insert(&self, group: GroupId, damage: Damage) {
        let mut all = self.damage.write();
        if all.get(&group).is_none_or(|known| {
            let is_worse = damage.part == DamagedPart::Record && known.part != DamagedPart::Record;
            // Ignore late reports from readers of an older generation.
            known.generation < damage.generation
                || known.generation == damage.generation && is_worse
        }) {
            tracing::error!(group = group.0, error = %damage.error, "a shard is damaged");
            self.unreported.lock().insert(group, damage.generation);
            all.insert(group, damage);
        }
        self.any_damage.store(true, Ordering::Release);
    }

    /// Shards found damaged since the last call, with the damaged generation. Gifts are left out.
    pub(crate) fn take_unreported(&self) -> Vec<(GroupId, u64)> {
        let unreported = std::mem::take(&mut *self.unreported.lock());
        unreported.into_iter().filter(|(group, _)| !is_gift(*group)).collect()
    }

    /// Clears the damage of `group`: its rows were replaced or removed.
    pub(crate) fn forget(&self, group: GroupId) {
        self.damage.write().remove(&group);
        self.read_failures.lock().retain(|(of, _), _| *of != group);
        self.verified_at.lock().retain(|(of, _), _| *of != group);
        self.verifying.lock().retain(|(of, _), _| *of != group);
    }

    /// The damage of `group` in `generation`, if any. Costs one atomic load without damage.
    pub(crate) fn damage(&self, group: GroupId, generation: u64) -> Option<StoreError> {
        if !self.any_damage.load(Ordering::Acquire) {
            return None;
        }
        let all = self.damage.read();
        all.get(&group)
            .filter(|damage| damage.generation == generation)
            .map(|damage| damage.error.clone())
    }

    /// True if the record or the rows of some shard are damaged.
    pub(crate) fn any_shard_damaged(&self) -> bool {
        !self.damage.read().is_empty()
    }

    /// True if some record is damaged, so that it is unknown which tables are referenced.
    pub(crate) fn any_record_damaged(&self) -> bool {
        self.damage.read().values().any(|damage| damage.part == DamagedPart::Record)
    }

    /// True if a damaged record may refer to `table`, which existed when the damage was found.
    pub(crate) fn is_preserved(&self, table: TableId) -> bool {
        self.any_damage.load(Ordering::Acquire)
            && self.damage.read().values().any(|damage| table.0 < damage.table_next)
    }

    /// The shards whose records are damaged.
    pub(crate) fn damaged_records(&self) -> BTreeSet<GroupId> {
        self.damaged_in(DamagedPart::Record).into_iter().map(|(group, _)| group).collect()
    }

    /// The shards whose rows repeatedly could not be read, with their generation.
    pub(crate) fn unreadable(&self) -> Vec<(GroupId, u64)> {
        self.damaged_in(DamagedPart::Unreadable)
    }

    fn damaged_in(&self, part: DamagedPart) -> Vec<(GroupId, u64)> {
        let all = self.damage.read();
        let damaged = all.iter().filter(|(_, damage)| damage.part == part);
        damaged.map(|(group, damage)| (*group, damage.generation)).collect()
    }

    /// Resets the read failures after a successful checkpoint, which shows that the failures were
    /// transient.
    pub(crate) fn clear_read_failures(&self) {
        self.read_failures.lock().clear();
    }

    /// Records a failed read of `group`, on a transaction of `opening`, and requests a reopening.
    pub(crate) fn read_failed(
        &self,
        group: GroupId,
        generation: u64,
        opening: u64,
        error: &StoreError,
    ) {
        if opening != self.opening() {
            return;
        }
        if error.is_io() {
            let mut failures = self.read_failures.lock();
            let (last, count) = failures.entry((group, generation)).or_insert((opening, 1));
            // Count once per opening, and not only for consecutive openings: reads of other shards
            // may have failed at the same bad sector in between.
            if *last < opening {
                (*last, *count) = (opening, *count + 1);
            }
            if *count >= READ_FAILURES_MAX {
                self.mark_unreadable(group, generation, error);
            }
        } else if !matches!(error, StoreError::Reopened) {
            return;
        }
        if self.requested.fetch_max(opening + 1, Ordering::AcqRel) <= opening
            && let Some(ask) = &*self.request_reopen.lock()
        {
            ask(opening);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GROUP: GroupId = GroupId(7);

    fn damage() -> StoreError {
        StoreError::Corrupt { group: GROUP, table: "rows".to_owned(), what: "damaged".to_owned() }
    }

    /// Readers of an older generation may still report damage after the rows were replaced.
    #[test]
    fn late_damage_of_replaced_rows_does_not_hide_that_of_the_new_ones() {
        let health = Health::default();
        health.mark_damaged(GROUP, 3, &damage());
        health.mark_damaged(GROUP, 2, &damage());
        assert!(health.damage(GROUP, 3).is_some());
        assert_eq!(health.take_unreported(), [(GROUP, 3)]);
        health.forget(GROUP);
        health.mark_damaged(GROUP, 3, &damage());
        assert!(health.damage(GROUP, 4).is_none(), "the next rows are sound");
    }

    #[test]
    fn failed_reads_of_replaced_rows_do_not_count_against_the_new_ones() {
        let health = Health::default();
        let failed = || {
            let error = std::io::Error::other("a bad sector");
            StoreError::database("read a row", redb::Error::Io(error))
        };
        for generation in [0, 0, 1] {
            health.read_failed(GROUP, generation, health.opening(), &failed());
            health.begin_opening();
        }
        assert_eq!(health.unreadable(), []);
        for _ in 0..2 {
            health.read_failed(GROUP, 1, health.opening(), &failed());
            health.begin_opening();
        }
        assert_eq!(health.unreadable(), [(GROUP, 1)]);
    }
}
