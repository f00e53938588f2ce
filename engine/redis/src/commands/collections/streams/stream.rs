//! A stream that a command has opened: its metadata and its entries.

use super::DAMAGED;
use super::id::Id;
use super::portion::Portion;
use super::record::{Record, id_at_end, write_entry};
use crate::call::{Collection, Run, RunError, RunResult};
use crate::commands::collections::sizes::check_items;
use crate::error::CommandError;
use bytes::Bytes;
use flotilla_shard::collection::{Kind, Tree};
use std::ops::Range;

pub const ENTRIES: Tree = Tree(0);

/// The metadata of a stream, stored in the collection's head.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct Metadata {
    /// The last generated id; new entries get greater ones. Its entry may have been deleted.
    pub last_id: Id,
    /// The id of the oldest entry, or 0-0 if there is none.
    pub first_id: Id,
    /// The greatest id that `XDEL` has removed, or 0-0.
    pub max_deleted_id: Id,
    /// The number of entries ever added. `XSETID` can set it to any value, so it wraps on overflow,
    /// as in Redis.
    pub entries_added: i64,
    next_number: u64,
}

impl Metadata {
    fn decode(meta: &[u8]) -> Result<Metadata, CommandError> {
        if meta.is_empty() {
            return Ok(Metadata::default());
        }
        let mut record = Record(meta);
        Ok(Metadata {
            last_id: record.id()?,
            first_id: record.id()?,
            max_deleted_id: record.id()?,
            entries_added: record.signed()?,
            next_number: record.number()?,
        })
    }

    fn encode(&self) -> Vec<u8> {
        let ids = [self.last_id, self.first_id, self.max_deleted_id].map(Id::bytes);
        let (added, next) = (self.entries_added.to_be_bytes(), self.next_number.to_be_bytes());
        [ids.as_flattened(), &added, &next].concat()
    }
}

/// A stream that a command has opened. Nothing is written without [`Stream::save`].
pub struct Stream<'a> {
    /// The stream's key in its stored form.
    pub key: Bytes,
    pub trees: Collection<'a>,
    pub metadata: Metadata,
    /// The metadata when the stream was opened, to detect changes.
    stored: Metadata,
}

impl<'a> Stream<'a> {
    /// Opens the stream that the argument at `index` names; an absent key gives an empty one.
    pub fn open(run: &Run<'a>, index: usize) -> Result<Stream<'a>, RunError> {
        let key = run.key(index)?;
        let trees = run.open(&key, Kind::Stream)?;
        Stream::of(key, trees)
    }

    pub fn of(key: Bytes, trees: Collection<'a>) -> Result<Stream<'a>, RunError> {
        let metadata = Metadata::decode(trees.meta())?;
        Ok(Stream { key, trees, metadata, stored: metadata })
    }

    pub fn save(mut self, run: &mut Run<'a>) -> RunResult {
        if self.metadata != self.stored {
            self.trees.set_meta(self.metadata.encode());
        }
        run.save(self.trees)
    }

    /// Sends a keyspace event.
    pub fn notify(&self, run: &mut Run<'_>, event: &'static str) {
        run.notify(b't', event, &self.key);
    }

    pub fn exists(&self) -> bool {
        self.trees.exists()
    }

    /// The number of entries.
    pub fn length(&self) -> u64 {
        self.trees.len(ENTRIES)
    }

    /// Allocates the number for a new group or consumer.
    pub fn draw_number(&mut self) -> u64 {
        let number = self.metadata.next_number;
        self.metadata.next_number = number.wrapping_add(1);
        number
    }

    /// The stored fields of an entry.
    pub fn fields(&self, id: Id) -> Result<Option<Bytes>, RunError> {
        self.trees.get(ENTRIES, &id.bytes())
    }

    /// The id and the stored fields of the newest entry.
    pub fn newest(&self) -> Result<Option<(Id, Bytes)>, RunError> {
        let Some(rank) = self.length().checked_sub(1) else { return Ok(None) };
        let item = self.trees.at(ENTRIES, rank)?.ok_or(DAMAGED)?;
        Ok(Some((id_at_end(&item.key)?, item.value)))
    }

    /// The number of entries with smaller ids.
    pub fn rank(&self, id: Id) -> Result<u64, RunError> {
        // Answer from the metadata if possible, so that blocked readers and open-ended ranges read
        // no page.
        if id > self.metadata.last_id {
            Ok(self.length())
        } else if id <= self.metadata.first_id {
            Ok(0)
        } else {
            self.trees.rank(ENTRIES, &id.bytes())
        }
    }

    /// The number of entries with this id or a smaller one.
    pub fn rank_behind(&self, id: Id) -> Result<u64, RunError> {
        id.next().map_or(Ok(self.length()), |next| self.rank(next))
    }

    /// The ids of the entries at `ranks`.
    pub fn ids(&self, ranks: Range<u64>) -> Result<Vec<Id>, RunError> {
        self.trees.items(ENTRIES, ranks, false).map(|item| Ok(id_at_end(&item?.key)?)).collect()
    }

    /// The first of `ranks`, as far as `portion` admits their entries.
    pub fn admitted(
        &self,
        ranks: Range<u64>,
        portion: &mut Portion,
    ) -> Result<Range<u64>, RunError> {
        for (rank, item) in ranks.clone().zip(self.trees.items(ENTRIES, ranks.clone(), false)) {
            let item = item?;
            if !portion.admits(id_at_end(&item.key)?, Some(&item.value))? {
                return Ok(ranks.start..rank);
            }
        }
        Ok(ranks)
    }

    /// Adds an entry, whose id is greater than the last one.
    pub fn append(&mut self, id: Id, fields: &[u8]) -> RunResult {
        self.trees.put(ENTRIES, &id.bytes(), fields)?;
        self.metadata.last_id = id;
        self.metadata.entries_added = self.metadata.entries_added.wrapping_add(1);
        if self.length() == 1 {
            self.metadata.first_id = id;
        }
        Ok(())
    }

    /// Removes an entry; false if there is none.
    pub fn delete(&mut self, id: Id) -> Result<bool, RunError> {
        if self.trees.remove(ENTRIES, &id.bytes())?.is_none() {
            return Ok(false);
        }
        self.metadata.max_deleted_id = self.metadata.max_deleted_id.max(id);
        if id == self.metadata.first_id {
            self.find_first_id()?;
        }
        Ok(true)
    }

    pub fn remove_oldest(&mut self, count: u64) -> RunResult {
        self.trees.remove_range(ENTRIES, 0..count)?;
        self.find_first_id()
    }

    fn find_first_id(&mut self) -> RunResult {
        self.metadata.first_id = self.ids(0..1)?.pop().unwrap_or(Id::ZERO);
        Ok(())
    }

    /// Replies with an array of the entries at `ranks`, all of which exist.
    pub fn write_range(&self, run: &mut Run<'_>, ranks: Range<u64>, reverse: bool) -> RunResult {
        check_items(run, &self.trees, ENTRIES, ranks.end - ranks.start)?;
        run.replies().array((ranks.end - ranks.start) as usize);
        self.write_each(run, ranks, reverse)
    }

    /// Writes the entries at `ranks`, without an array around them.
    pub fn write_each(&self, run: &mut Run<'_>, ranks: Range<u64>, reverse: bool) -> RunResult {
        for item in self.trees.items(ENTRIES, ranks, reverse) {
            let item = item?;
            write_entry(id_at_end(&item.key)?, Some(&item.value), &mut run.replies())?;
            run.check()?;
        }
        Ok(())
    }

    /// Replies with an array of the entries with these ids. Deleted ones have null for their fields.
    pub fn write_listed(&self, run: &mut Run<'_>, ids: &[Id]) -> RunResult {
        run.replies().array(ids.len());
        for id in ids {
            write_entry(*id, self.fields(*id)?.as_deref(), &mut run.replies())?;
            run.check()?;
        }
        Ok(())
    }
}

/// The first `count` of `ranks`.
pub fn first(ranks: Range<u64>, count: u64) -> Range<u64> {
    ranks.start..ranks.end.min(ranks.start.saturating_add(count))
}
