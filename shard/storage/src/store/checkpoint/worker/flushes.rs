//! Writes submitted memtables, in as few commits as the space allows, and notifies their lanes.

use std::collections::{BTreeMap, VecDeque};

use super::Worker;
use crate::GroupId;
use crate::store::checkpoint::completion::Checkpointed;
use crate::store::shard::Frozen;

/// One commit of a checkpoint writes at most 1/`SLICES_MAX` of the live bytes in redb, unless that is below
/// `slice_bytes_min` or a single shard has more.
const SLICES_MAX: u64 = 8;

/// One commit of a checkpoint writes at most 1/`FREE_SHARE` of the free disk space, unless a single
/// shard has more.
const FREE_SHARE: u64 = 8;

/// After a checkpoint that wrote at least this many bytes, an extra empty commit frees the replaced
/// pages. A smaller checkpoint does not free enough to justify that commit.
const RELEASE_BYTES_MIN: u64 = 16 << 20;

#[derive(Default)]
pub(super) struct Flushes {
    /// Submitted memtables that are not on the disk yet, in order, with their lanes.
    pub(super) pending: Vec<(usize, Frozen)>,
    /// Bytes written to redb by the last checkpoint.
    pub(super) last_written: u64,
    /// Memory of the memtables of the last checkpoint. Unlike the bytes written, it does not depend on compression.
    pub(super) last_flushed: u64,
}

impl Flushes {
    pub(super) fn is_due(&self) -> bool {
        !self.pending.is_empty()
    }

    /// Drops the memtables of a shard, or cancels a gift.
    pub(super) fn forget(&mut self, group: GroupId) {
        self.pending.retain(|(_, frozen)| frozen.group() != group);
        for (_, frozen) in &mut self.pending {
            frozen.gift.take_if(|gift| *gift == group);
        }
    }
}

impl Worker {
    /// Merges all pending memtables; false if the disk failed.
    pub(super) fn checkpoint(&mut self) -> bool {
        self.sweep.waits = false;
        let written_before = self.store.redb().file_io.written_bytes();
        self.flushes.last_flushed =
            self.flushes.pending.iter().map(|(_, frozen)| frozen.memtable.memory_bytes()).sum();
        self.merges.resting.clear();
        let mut slices = self.slices();
        while let Some(slice) = slices.pop_front() {
            if !self.checkpoint_slice(slice) {
                self.flushes.pending.extend(slices.into_iter().flatten());
                return false;
            }
            if self.must_yield() {
                self.flushes.pending.extend(slices.drain(..).flatten());
            }
        }
        self.store.metrics().checkpoints_total.inc();
        self.merges.is_due = true;
        // An empty commit frees the pages that the last commit replaced. Do it now, because the
        // next checkpoint needs their space.
        self.flushes.last_written = self.store.redb().file_io.written_bytes() - written_before;
        if self.flushes.last_written >= RELEASE_BYTES_MIN
            && let Err(error) = self.store.redb().commit_unchanged()
        {
            self.begin_outage(&error);
            return false;
        }
        true
    }

    /// Splits the pending memtables into slices, one per commit. Commits are limited because the
    /// rows that a commit writes take their space twice until it ends.
    fn slices(&mut self) -> VecDeque<Vec<(usize, Frozen)>> {
        let snapshot = self.store.redb().snapshot();
        let bytes_min = self.store.redb().options().slice_bytes_min;
        let bytes_max = bytes_min.max(snapshot.redb_live_bytes() / SLICES_MAX);
        // Leaves free space for the next checkpoints.
        let free = self.store.redb().file.space().map_or(u64::MAX, |space| space.free);
        let bytes_max = bytes_max.min(free / FREE_SHARE);
        let mut groups: BTreeMap<GroupId, Vec<(usize, Frozen)>> = BTreeMap::new();
        for (lane, frozen) in self.flushes.pending.drain(..) {
            groups.entry(frozen.group()).or_default().push((lane, frozen));
        }
        let mut slices = VecDeque::from([Vec::new()]);
        let mut bytes = 0;
        for (group, batch) in groups {
            let new: u64 = batch.iter().map(|(_, frozen)| frozen.memtable.memory_bytes()).sum();
            let old = snapshot.state(group).filter(|state| !state.has_levels());
            let more = new + old.map_or(0, |state| state.bytes);
            if bytes > 0 && bytes + more > bytes_max {
                slices.push_back(Vec::new());
                bytes = 0;
            }
            bytes += more;
            slices.back_mut().expect("there is a slice").extend(batch);
        }
        slices
    }

    /// Commits one slice of the pending memtables and notifies their lanes; false if the disk
    /// failed.
    pub(super) fn checkpoint_slice(&mut self, slice: Vec<(usize, Frozen)>) -> bool {
        let (lanes, frozen): (Vec<usize>, Vec<Frozen>) = slice.into_iter().unzip();
        let redb = self.store.redb();
        let memory = frozen.iter().map(|frozen| frozen.memtable.memory_bytes()).sum();
        *redb.writing.lock() = redb.growth_mark().map(|mark| (mark, memory));
        let written = self.store.write_checkpoint(&frozen);
        *redb.writing.lock() = None;
        let (report, leaves_rows) = match written {
            Ok(written) => written,
            Err(error) => {
                // The failed checkpoint may have written tables of new levels, which are orphaned
                // now. If it has taken effect, its retry will not report the rows that it cut off.
                self.sweep.orphans.get_or_insert_default();
                self.sweep.unused_rows.request();
                self.flushes.pending.splice(..0, lanes.into_iter().zip(frozen));
                self.begin_outage(&error);
                return false;
            }
        };
        let mut done: BTreeMap<usize, Vec<Checkpointed>> = BTreeMap::new();
        for (lane, frozen) in lanes.iter().zip(&frozen) {
            let done = done.entry(*lane).or_default();
            if !frozen.is_stale() && !report.left_out.contains(&frozen.group()) {
                done.push((frozen.group(), frozen.applied()));
            }
        }
        // Free the memtables, thousands of rows, on this thread, before lanes are notified that the
        // memory is free.
        drop(frozen);
        for (lane, done) in done {
            if !done.is_empty() {
                self.completions[lane].checkpointed(&done);
            }
        }
        self.report_new_damage();
        if report.leaves_tables {
            self.sweep.orphans.get_or_insert_default();
        }
        if leaves_rows {
            self.sweep.unused_rows.request();
        }
        if !report.damaged.is_empty() {
            self.report_damaged(report.damaged);
        }
        self.end_outage();
        true
    }
}
