//! A store whose checkpoint thread runs turn by turn, and the rows that its shards must have.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::{Arc, mpsc};

use bytes::Bytes;
use flotilla_storage::store::{
    Adoption, CheckpointCompletion, CheckpointHandle, CheckpointWork, Checkpointed, Checkpointer,
    Export, Frozen, ImportDone, ImportEnd, NextTurn, PageOptions, RowChange, Shard, Store,
    StoreError, StoreMetrics, StoreOptions, View,
};
use flotilla_storage::{GroupId, KeyRange};

use super::volume::Volume;
use crate::sim::judges::{Rule, Violation};

pub const FIRST: GroupId = GroupId(1);
pub const SECOND: GroupId = GroupId(2);
pub const THIRD: GroupId = GroupId(3);

/// Work that takes more turns does not end.
const TURNS_MAX: usize = 5000;
/// A scene stops waiting for the disk after so many failed turns. The store takes three to recognize a bad sector.
const RETRIES_MAX: usize = 5;

pub type Verdict<T = ()> = Result<T, Violation>;
pub type Rows = BTreeMap<Bytes, Bytes>;

/// A file has about twenty rows of [`puts`], and a block one.
pub fn options() -> StoreOptions {
    StoreOptions {
        cache_bytes: 1 << 20,
        merged_bytes_max: 0,
        free_bytes_min: 0,
        piece_bytes: 4 << 10,
        levels_max: 2,
        ..StoreOptions::default()
    }
}

pub fn key(row: u32) -> Bytes {
    format!("{row:05}").into()
}

/// Values of 192 bytes that do not compress, and differ by row and `round`.
pub fn puts(rows: impl Iterator<Item = u32>, round: u64) -> Vec<RowChange> {
    sized_puts(rows, round, 192)
}

pub fn sized_puts(rows: impl Iterator<Item = u32>, round: u64, bytes: usize) -> Vec<RowChange> {
    let put = |row| {
        let (mut value, mut word) = (Vec::new(), (round << 32) + u64::from(row) + 1);
        while value.len() < bytes {
            word = word.wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29);
            value.extend_from_slice(&word.to_le_bytes());
        }
        RowChange::Put { key: key(row), value: value.into(), flags: 0, expires_at_ms: None }
    };
    rows.map(put).collect()
}

pub fn deletes(rows: impl Iterator<Item = u32>) -> Vec<RowChange> {
    rows.map(|row| RowChange::Delete { key: key(row) }).collect()
}

pub fn cut(rows: Range<u32>) -> RowChange {
    RowChange::DeleteRange(KeyRange::new(key(rows.start), Some(key(rows.end))))
}

pub fn meta(group: GroupId) -> Bytes {
    format!("the record of shard {}", group.0).into()
}

pub fn ensure(holds: bool, rule: Rule, text: impl Display) -> Verdict {
    if holds { Ok(()) } else { Err(Violation::new(rule, text.to_string())) }
}

/// The violation for an error that no fault explains.
pub fn failed(error: StoreError) -> Violation {
    Violation::new(Rule::DurableLog, error.to_string())
}

/// Plays one of the many cases of a scene, and names it in a violation.
pub fn case<T>(name: impl Display, play: impl FnOnce() -> Verdict<T>) -> Verdict<T> {
    play().map_err(|found| Violation::new(found.rule, format!("{name}: {}", found.text)))
}

pub fn scan(view: &View, reverse: bool) -> Result<Rows, StoreError> {
    let all =
        PageOptions { rows_max: usize::MAX, bytes_max: usize::MAX, reverse, keys_only: false };
    let page = view.page(&KeyRange::whole(), all)?;
    Ok(page.rows.into_iter().map(|(key, row)| (key, row.value)).collect())
}

/// What a node knows apart from its store.
#[derive(Clone, Default)]
pub struct Model {
    /// The rows at each applied index, from 1. Indexes are unique among all shards.
    history: Vec<Arc<Rows>>,
    /// The applied index that the store has reported as durable.
    pub acknowledged: BTreeMap<GroupId, u64>,
}

impl Model {
    fn add(&mut self, rows: &Rows) -> (u64, u64) {
        self.history.push(Arc::new(rows.clone()));
        (self.history.len() as u64, 1)
    }

    fn at(&self, applied: (u64, u64)) -> Rows {
        Rows::clone(&self.history[applied.0 as usize - 1])
    }
}

struct Lane(mpsc::Sender<Result<Checkpointed, StoreError>>);

impl CheckpointCompletion for Lane {
    fn checkpointed(&self, done: &[Checkpointed]) {
        done.iter().for_each(|done| drop(self.0.send(Ok(*done))));
    }

    fn failed(&self, error: &StoreError) {
        drop(self.0.send(Err(error.clone())));
    }
}

/// A running store with its model.
pub struct Host {
    pub volume: Volume,
    pub store: Store,
    pub model: Model,
    pub shards: BTreeMap<GroupId, (Shard, Rows)>,
    options: StoreOptions,
    handle: CheckpointHandle,
    work: CheckpointWork,
    reports: mpsc::Receiver<Result<Checkpointed, StoreError>>,
}

impl Host {
    /// An empty store that may write table files.
    pub fn with_files() -> Verdict<Host> {
        let host = Host::without_files(options())?;
        host.store.use_table_files();
        Ok(host)
    }

    pub fn without_files(options: StoreOptions) -> Verdict<Host> {
        Host::open(Volume::new(1), Model::default(), options)
    }

    /// Opens the store. Each acknowledged checkpoint must be there, unless its record is reported as damaged.
    pub fn open(volume: Volume, mut model: Model, options: StoreOptions) -> Verdict<Host> {
        let opened = Store::open_file(Box::new(volume.clone()), options, StoreMetrics::new());
        let (store, states) = opened.map_err(failed)?;
        for (group, index) in &model.acknowledged {
            let is_kept = store.state(*group).is_some_and(|state| state.applied.0 >= *index)
                || store.damaged().iter().any(|shard| shard.group == *group);
            ensure(is_kept, Rule::DurableLog, format_args!("{group} has lost index {index}"))?;
        }
        let mut shards = BTreeMap::new();
        for state in states {
            let shard = store.open_shard(&state, KeyRange::whole());
            shards.insert(state.group, (shard, model.at(state.applied)));
            model.acknowledged.insert(state.group, state.applied.0);
        }
        let (lane, reports) = mpsc::channel();
        let (handle, work) =
            Checkpointer::without_thread(store.clone(), vec![Arc::new(Lane(lane))]);
        Ok(Host { volume, store, model, shards, options, handle, work, reports })
    }

    /// Another store on a copy of the disk, which `change` gets first.
    pub fn copy(&self, seed: u64, change: impl FnOnce(&Volume)) -> Verdict<Host> {
        let volume = self.volume.copy(seed);
        change(&volume);
        Host::open(volume, self.model.clone(), self.options)
    }

    /// Kills the process, and starts again.
    pub fn kill(self) -> Verdict<Host> {
        let (volume, model, options) = (self.volume.clone(), self.model.clone(), self.options);
        volume.fs.kill();
        // Destructors must not reach the disk.
        volume.fs.fail_after(0);
        drop(self);
        volume.fs.kill();
        Host::open(volume, model, options)
    }

    /// Loses power, and starts again.
    pub fn crash(self) -> Verdict<Host> {
        self.volume.fs.crash();
        self.kill()
    }

    /// The shard with its expected rows; a missing one is created.
    pub fn shard(&mut self, group: GroupId) -> &mut (Shard, Rows) {
        let new = || (self.store.create_shard(group, KeyRange::whole(), meta(group)), Rows::new());
        self.shards.entry(group).or_insert_with(new)
    }

    fn freeze(&mut self, group: GroupId, changes: Vec<RowChange>) -> Frozen {
        let (shard, rows) = self.shard(group);
        for change in &changes {
            match change {
                RowChange::Put { key, value, .. } => drop(rows.insert(key.clone(), value.clone())),
                RowChange::Delete { key } => drop(rows.remove(key)),
                RowChange::DeleteRange(range) => rows.retain(|key, _| !range.contains(key)),
                RowChange::Restore { .. } => unreachable!("no scene restores rows"),
            }
        }
        shard.apply(changes);
        let applied = self.model.add(&self.shards[&group].1);
        self.shard(group).0.freeze(applied, meta(group), 0)
    }

    /// Applies a command, and leaves its checkpoint to the next turns.
    pub fn submit(&mut self, group: GroupId, changes: Vec<RowChange>) {
        let frozen = self.freeze(group, changes);
        self.handle.submit(0, vec![frozen]);
    }

    /// Applies a command, and does all work that follows from it.
    pub fn write(&mut self, group: GroupId, changes: Vec<RowChange>) -> Verdict {
        self.submit(group, changes);
        self.settle()
    }

    /// Applies a command and writes its checkpoint, but merges nothing.
    pub fn flush(&mut self, group: GroupId, changes: Vec<RowChange>) -> Verdict {
        let frozen = self.freeze(group, changes);
        self.model.acknowledged.insert(group, frozen.applied().0);
        self.store.checkpoint(&[frozen]).map(drop).map_err(failed)
    }

    pub fn give(&mut self, giver: GroupId, taker: GroupId) -> Verdict {
        let mut frozen = self.freeze(giver, Vec::new());
        frozen.give_to(taker);
        self.handle.submit(0, vec![frozen]);
        self.turn().map(drop)
    }

    pub fn adopt(&mut self, taker: GroupId) -> Verdict {
        let gift = self.store.gift(taker);
        let gift = gift.ok_or_else(|| Violation::new(Rule::DurableLog, "a gift is lost"))?;
        let applied = self.model.add(&self.model.at(gift.applied));
        let (range, meta, handle) = (KeyRange::whole(), meta(taker), self.handle.clone());
        let adoption = Adoption { range, applied, version: 0, meta, pages_since: Some(0) };
        let shard = self.call(|done| handle.adopt(taker, adoption, done))?;
        ensure(self.install(shard, applied), Rule::Liveness, "an adoption fails")
    }

    pub fn export(&self, group: GroupId) -> Verdict<(Export, Rows)> {
        let export = self.store.export(group).map_err(failed)?.expect("the shard has a record");
        let rows = self.model.at(export.applied());
        Ok((export, rows))
    }

    /// Replaces the rows of `group`; false if the import has failed, or waits for the disk.
    pub fn try_import(
        &mut self,
        group: GroupId,
        (mut export, rows): (Export, Rows),
    ) -> Verdict<bool> {
        let import = self.handle.import(group, KeyRange::whole());
        while let Some(chunk) = export.next(3000).map_err(failed)? {
            import.write(chunk, Box::new(drop));
        }
        let (applied, version, meta) = (self.model.add(&rows), export.version(), meta(group));
        let end =
            ImportEnd { applied, version, meta, rows: export.rows(), digest: export.digest() };
        import.verify(end, Box::new(drop));
        let shard = self.call(|done| import.swap(done))?;
        Ok(self.install(shard, applied))
    }

    pub fn import(&mut self, group: GroupId, source: (Export, Rows)) -> Verdict {
        ensure(self.try_import(group, source)?, Rule::Liveness, "an import fails")
    }

    fn install(&mut self, shard: Option<Shard>, applied: (u64, u64)) -> bool {
        let Some(shard) = shard else { return false };
        self.model.acknowledged.insert(shard.group(), applied.0);
        self.shards.insert(shard.group(), (shard, self.model.at(applied)));
        true
    }

    fn call(&mut self, request: impl FnOnce(ImportDone<Shard>)) -> Verdict<Option<Shard>> {
        let (sender, receiver) = mpsc::channel();
        request(Box::new(move |result| drop(sender.send(result))));
        let mut result = None;
        self.work_until(|_| {
            result = receiver.try_recv().ok();
            result.is_some()
        })?;
        Ok(result.and_then(Result::ok))
    }

    pub fn remove(&mut self, group: GroupId) -> Verdict {
        self.shards.remove(&group);
        self.model.acknowledged.remove(&group);
        self.handle.remove(0, group);
        self.turn().map(drop)
    }

    pub fn turn(&mut self) -> Verdict<NextTurn> {
        let next = self.work.turn();
        for report in self.reports.try_iter() {
            let (group, (index, _)) = report.map_err(failed)?;
            self.model.acknowledged.insert(group, index);
        }
        Ok(next)
    }

    /// Takes turns until `is_done`, or until no work is left. Returns false if the disk keeps failing.
    pub fn work_until(&mut self, mut is_done: impl FnMut(&Host) -> bool) -> Verdict<bool> {
        let mut retries = 0;
        for _ in 0..TURNS_MAX {
            let next = self.turn()?;
            retries += usize::from(matches!(next, NextTurn::After(_)));
            if is_done(self) || next == NextTurn::WhenAsked || retries == RETRIES_MAX {
                return Ok(retries < RETRIES_MAX);
            }
        }
        Err(Violation::new(Rule::Liveness, "the checkpoint thread never comes to rest"))
    }

    pub fn settle(&mut self) -> Verdict {
        ensure(self.work_until(|_| false)?, Rule::Liveness, "the store stays unavailable")
    }

    /// The files on the disk that the record of `group` refers to.
    pub fn tables_of(&self, group: GroupId) -> BTreeSet<PathBuf> {
        let extents = self.store.state(group).into_iter().flat_map(|state| state.extents);
        let names: Vec<String> = extents.map(|extent| extent.table.name()).collect();
        let mut tables = self.volume.tables();
        tables.retain(|path| names.iter().any(|name| path.ends_with(name)));
        tables
    }

    /// Compares scans and lookups with the model, and verifies all blocks and the totals of all extents.
    pub fn check_shard(&self, group: GroupId) -> Verdict {
        let (shard, rows) = &self.shards[&group];
        let view = shard.view();
        let mut is_same = scan(&view, true).map_err(failed)? == *rows;
        for key in (0..100).step_by(7).map(key) {
            is_same &=
                view.get(&key).map_err(failed)?.map(|row| row.value).as_ref() == rows.get(&key);
        }
        ensure(is_same, Rule::SameContents, format_args!("{group} differs from its model"))?;
        if let Some(mut export) = self.store.export(group).map_err(failed)? {
            while export.next(1 << 20).map_err(failed)?.is_some() {}
        }
        ensure(!shard.is_damaged(), Rule::DurableLog, format_args!("{group} counts as damaged"))?;
        self.store.check_table_files(group).map_err(failed)
    }

    pub fn check(&self) -> Verdict {
        if let Some(shard) = self.store.damaged().first() {
            return Err(failed(shard.error.clone()));
        }
        self.shards.keys().try_for_each(|group| self.check_shard(*group))
    }

    /// Does all work. Then the rows must be right, and every file must belong to a shard.
    pub fn check_at_rest(&mut self) -> Verdict {
        self.settle()?;
        self.check()?;
        self.check_no_leftovers()
    }

    pub fn check_no_leftovers(&self) -> Verdict {
        let used = self.shards.keys().flat_map(|group| self.tables_of(*group)).collect();
        let unused = &self.volume.tables() - &used;
        ensure(unused.is_empty(), Rule::Liveness, format_args!("{unused:?} are never removed"))
    }
}
