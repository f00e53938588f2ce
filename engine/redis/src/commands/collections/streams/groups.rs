//! The groups of a stream, their consumers and their pending entries, as they are stored.

use super::DAMAGED;
use super::id::Id;
use super::record::{Record, id_at_end};
use super::stream::Stream;
use crate::call::{Run, RunError, RunResult};
use bytes::Bytes;
use flotilla_shard::collection::{Item, Tree};
use std::ops::Range;

const GROUPS: Tree = Tree(1);
const CONSUMERS: Tree = Tree(2);
const NAMES: Tree = Tree(3);
const PENDING: Tree = Tree(4);
const OWNED: Tree = Tree(5);

/// The value of `entries_read`, in storage and in arguments, that means "unknown".
pub const UNKNOWN: i64 = -1;

/// A consumer group.
pub struct Group {
    pub name: Bytes,
    number: u64,
    /// The last delivered id: entries with greater ids have not been delivered to the group.
    pub last_id: Id,
    /// The number of entries ever added with ids up to `last_id`; `None` if unknown.
    pub entries_read: Option<i64>,
}

impl Group {
    fn decode(name: Bytes, value: &[u8]) -> Result<Group, RunError> {
        let mut record = Record(value);
        let (number, last_id, read) = (record.number()?, record.id()?, record.signed()?);
        Ok(Group { name, number, last_id, entries_read: (read != UNKNOWN).then_some(read) })
    }

    /// A key that begins with the group's number.
    fn key(&self, rest: &[u8]) -> Vec<u8> {
        [&self.number.to_be_bytes(), rest].concat()
    }

    /// The key of a pending entry in the tree `OWNED`, which is ordered by consumer.
    fn owned_key(&self, owner: ConsumerId, id: Id) -> Vec<u8> {
        [&self.number.to_be_bytes()[..], &owner.0.to_be_bytes(), &id.bytes()].concat()
    }
}

/// The number that identifies a consumer within its stream.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct ConsumerId(u64);

/// A consumer of a group.
pub struct Consumer {
    pub name: Bytes,
    pub number: ConsumerId,
    /// When the consumer last read or claimed entries, in milliseconds since the Unix epoch.
    pub seen_ms: u64,
}

impl Consumer {
    fn decode(name: Bytes, value: &[u8]) -> Result<Consumer, RunError> {
        let mut record = Record(value);
        Ok(Consumer { name, number: ConsumerId(record.number()?), seen_ms: record.number()? })
    }
}

/// An entry that was delivered, and has not been acknowledged.
#[derive(Clone, Copy)]
pub struct PendingEntry {
    pub id: Id,
    pub owner: ConsumerId,
    pub delivered_ms: u64,
    /// The delivery count. `XCLAIM` can set it to any value, so it wraps on overflow, as in Redis.
    pub deliveries: i64,
}

impl PendingEntry {
    fn decode(id: Id, value: &[u8]) -> Result<PendingEntry, RunError> {
        let mut record = Record(value);
        let owner = ConsumerId(record.number()?);
        Ok(PendingEntry { id, owner, delivered_ms: record.number()?, deliveries: record.signed()? })
    }

    pub fn idle_ms(&self, now_ms: u64) -> u64 {
        now_ms.saturating_sub(self.delivered_ms)
    }
}

/// A contiguous range of the pending entries of a group or of one consumer. The ranks of a group count
/// stale entries too.
pub struct PendingRange {
    owner: Option<ConsumerId>,
    pub ranks: Range<u64>,
}

/// Groups.
impl Stream<'_> {
    pub fn group(&self, name: Bytes) -> Result<Option<Group>, RunError> {
        self.trees.get(GROUPS, &name)?.map(|value| Group::decode(name, &value)).transpose()
    }

    pub fn group_count(&self) -> u64 {
        self.trees.len(GROUPS)
    }

    /// All groups, in the order of their names.
    pub fn groups(&self) -> impl Iterator<Item = Result<Group, RunError>> {
        let items = self.trees.items(GROUPS, 0..self.group_count(), false);
        items.map(|item| item.and_then(|Item { key, value }| Group::decode(key, &value)))
    }

    /// Adds a group, whose name is not in use.
    pub fn create_group(
        &mut self,
        name: Bytes,
        last_id: Id,
        entries_read: Option<i64>,
    ) -> RunResult {
        let number = self.draw_number();
        self.put_group(&Group { name, number, last_id, entries_read })
    }

    pub fn put_group(&mut self, group: &Group) -> RunResult {
        let read = group.entries_read.unwrap_or(UNKNOWN).to_be_bytes();
        let value = [&group.number.to_be_bytes()[..], &group.last_id.bytes(), &read].concat();
        self.trees.put(GROUPS, &group.name, &value).map(drop)
    }

    /// Removes a group with its consumers and pending entries.
    pub fn destroy_group(&mut self, group: &Group) -> RunResult {
        for tree in [CONSUMERS, NAMES, PENDING, OWNED] {
            let ranks = self.ranks_of(group, tree)?;
            self.trees.remove_range(tree, ranks)?;
        }
        self.trees.remove(GROUPS, &group.name).map(drop)
    }

    /// The ranks of the items of `group` in `tree`.
    fn ranks_of(&self, group: &Group, tree: Tree) -> Result<Range<u64>, RunError> {
        let rank = |number: u64| self.trees.rank(tree, &number.to_be_bytes());
        Ok(rank(group.number)?..rank(group.number.saturating_add(1))?)
    }
}

/// Consumers.
impl Stream<'_> {
    pub fn consumer(&self, group: &Group, name: Bytes) -> Result<Option<Consumer>, RunError> {
        let value = self.trees.get(CONSUMERS, &group.key(&name))?;
        value.map(|value| Consumer::decode(name, &value)).transpose()
    }

    pub fn consumer_name(&self, group: &Group, owner: ConsumerId) -> Result<Bytes, RunError> {
        Ok(self.trees.get(NAMES, &group.key(&owner.0.to_be_bytes()))?.ok_or(DAMAGED)?)
    }

    pub fn consumer_count(&self, group: &Group) -> Result<u64, RunError> {
        self.ranks_of(group, CONSUMERS).map(|ranks| ranks.end - ranks.start)
    }

    /// The consumers of `group`, in the order of their names.
    pub fn consumers(
        &self,
        group: &Group,
    ) -> Result<impl Iterator<Item = Result<Consumer, RunError>>, RunError> {
        let items = self.trees.items(CONSUMERS, self.ranks_of(group, CONSUMERS)?, false);
        Ok(items.map(|item| {
            let Item { key, value } = item?;
            let name = key.get(size_of::<u64>()..).ok_or(DAMAGED)?;
            Consumer::decode(key.slice_ref(name), &value)
        }))
    }

    /// Adds a consumer, whose name is not in use, without an event.
    pub fn create_consumer(
        &mut self,
        group: &Group,
        name: &[u8],
        seen_ms: u64,
    ) -> Result<ConsumerId, RunError> {
        let number = self.draw_number();
        self.trees.put(NAMES, &group.key(&number.to_be_bytes()), name)?;
        let value = [number, seen_ms].map(u64::to_be_bytes);
        self.trees.put(CONSUMERS, &group.key(name), value.as_flattened())?;
        Ok(ConsumerId(number))
    }

    /// Records that a consumer is active now, and creates it if it is new.
    pub fn see_consumer(
        &mut self,
        run: &mut Run<'_>,
        group: &Group,
        name: &Bytes,
    ) -> Result<ConsumerId, RunError> {
        let owner = match self.consumer(group, name.clone())? {
            Some(consumer) => consumer.number,
            None => {
                let number = self.draw_number();
                self.trees.put(NAMES, &group.key(&number.to_be_bytes()), name)?;
                self.notify(run, "xgroup-createconsumer");
                ConsumerId(number)
            }
        };
        let value = [owner.0, run.now_ms()].map(u64::to_be_bytes);
        self.trees.put(CONSUMERS, &group.key(name), value.as_flattened())?;
        Ok(owner)
    }

    /// Removes a consumer with its pending entries, and returns the number of those entries.
    pub fn delete_consumer(&mut self, group: &Group, consumer: &Consumer) -> Result<u64, RunError> {
        let owned = self.all_pending(group, Some(consumer.number))?.ranks;
        let by_id = |key: &[u8]| group.key(key.get(2 * size_of::<u64>()..).unwrap_or_default());
        self.trees.remove_indexed(owned.clone(), by_id)?;
        self.trees.remove(NAMES, &group.key(&consumer.number.0.to_be_bytes()))?;
        self.trees.remove(CONSUMERS, &group.key(&consumer.name))?;
        Ok(owned.end - owned.start)
    }
}

/// Pending entries.
impl Stream<'_> {
    pub fn pending(&self, group: &Group, id: Id) -> Result<Option<PendingEntry>, RunError> {
        let value = self.trees.get(PENDING, &group.key(&id.bytes()))?;
        value.map(|value| PendingEntry::decode(id, &value)).transpose()
    }

    /// Adds or updates a pending entry, which may move it to another consumer.
    pub fn put_pending(&mut self, group: &Group, pending: PendingEntry) -> RunResult {
        let PendingEntry { id, owner, delivered_ms, deliveries } = pending;
        let value = [owner.0.to_be_bytes(), delivered_ms.to_be_bytes(), deliveries.to_be_bytes()];
        if let Some(old) = self.trees.put(PENDING, &group.key(&id.bytes()), value.as_flattened())? {
            let old_owner = PendingEntry::decode(id, &old)?.owner;
            if old_owner == owner {
                return Ok(());
            }
            self.trees.remove(OWNED, &group.owned_key(old_owner, id))?;
        }
        self.trees.put(OWNED, &group.owned_key(owner, id), &[]).map(drop)
    }

    /// Removes a pending entry. Returns false if the entry was not pending.
    pub fn remove_pending(&mut self, group: &Group, id: Id) -> Result<bool, RunError> {
        let Some(old) = self.trees.remove(PENDING, &group.key(&id.bytes()))? else {
            return Ok(false);
        };
        self.trees.remove(OWNED, &group.owned_key(PendingEntry::decode(id, &old)?.owner, id))?;
        Ok(true)
    }

    /// The pending entries of `group`, or those of one of its consumers.
    pub fn all_pending(
        &self,
        group: &Group,
        owner: Option<ConsumerId>,
    ) -> Result<PendingRange, RunError> {
        self.pending_between(group, owner, Id::ZERO, Id::MAX)
    }

    /// As [`Stream::all_pending`], from `start` to `end`, both included.
    pub fn pending_between(
        &self,
        group: &Group,
        owner: Option<ConsumerId>,
        start: Id,
        end: Id,
    ) -> Result<PendingRange, RunError> {
        let (tree, first, mut behind) = match owner {
            Some(owner) => (OWNED, group.owned_key(owner, start), group.owned_key(owner, end)),
            None => (PENDING, group.key(&start.bytes()), group.key(&end.bytes())),
        };
        // Appending a zero byte gives the next greater key, the exclusive end.
        behind.push(0);
        let (start, end) = (self.trees.rank(tree, &first)?, self.trees.rank(tree, &behind)?);
        Ok(PendingRange { owner, ranks: start..end.max(start) })
    }

    /// The entries of `range`, which belongs to `group`, in the order of their ids.
    pub fn pending_in(
        &self,
        group: &Group,
        range: &PendingRange,
    ) -> impl Iterator<Item = Result<PendingEntry, RunError>> {
        self.pending_items(range).map(move |item| {
            let item = item?;
            let id = id_at_end(&item.key)?;
            match range.owner {
                Some(_) => Ok(self.pending(group, id)?.ok_or(DAMAGED)?),
                None => PendingEntry::decode(id, &item.value),
            }
        })
    }

    /// The number of pending entries of `group`, or of one of its consumers.
    pub fn pending_count(&self, group: &Group, owner: Option<ConsumerId>) -> Result<u64, RunError> {
        let ranks = match owner {
            Some(_) => self.all_pending(group, owner)?.ranks,
            None => self.ranks_of(group, OWNED)?,
        };
        Ok(ranks.end - ranks.start)
    }

    /// The first pending entry of `group` from `start` on, or with `reverse` the last.
    pub fn pending_from(
        &self,
        group: &Group,
        start: Id,
        reverse: bool,
    ) -> Result<Option<PendingEntry>, RunError> {
        let ranks = self.pending_between(group, None, start, Id::MAX)?.ranks;
        let item = self.trees.items(PENDING, ranks, reverse).next().transpose()?;
        item.map(|item| PendingEntry::decode(id_at_end(&item.key)?, &item.value)).transpose()
    }

    fn pending_items(&self, range: &PendingRange) -> impl Iterator<Item = Result<Item, RunError>> {
        let tree = if range.owner.is_some() { OWNED } else { PENDING };
        self.trees.items(tree, range.ranks.clone(), false)
    }
}

/// Advances `group` to its next unread entry `id`, and updates its count of entries read.
pub fn advance(stream: &Stream<'_>, group: &mut Group, id: Id) {
    match group.entries_read {
        Some(read) if !has_gap_from(stream, id) => group.entries_read = Some(read.wrapping_add(1)),
        _ if stream.metadata.entries_added != 0 => group.entries_read = added_through(stream, id),
        _ => {}
    }
    group.last_id = id;
}

/// The group's lag: the number of entries added after the last one that `group` has read. `None` if
/// unknown.
///
/// The trees could give the exact lag. This follows the rules of Redis 7.0 instead, which knows the
/// lag only if no deleted entry is in the way, so that clients get the same numbers and nulls.
pub fn lag(stream: &Stream<'_>, group: &Group) -> Option<i64> {
    let added = stream.metadata.entries_added;
    let counted = group.entries_read.filter(|_| added != 0 && !has_gap_from(stream, group.last_id));
    let read = counted.or_else(|| added_through(stream, group.last_id))?;
    Some(added.wrapping_sub(read))
}

/// True if an entry with `id` or a greater id was deleted between the entries that remain in the
/// stream.
fn has_gap_from(stream: &Stream<'_>, id: Id) -> bool {
    has_gap(stream) && id <= stream.metadata.max_deleted_id
}

fn has_gap(stream: &Stream<'_>) -> bool {
    stream.length() > 0 && stream.metadata.first_id <= stream.metadata.max_deleted_id
}

/// How many entries were ever added with `id` or a smaller one. Only known at the stream's ends.
fn added_through(stream: &Stream<'_>, id: Id) -> Option<i64> {
    let (metadata, length) = (&stream.metadata, stream.length() as i64);
    let added = metadata.entries_added;
    if added == 0 || id == metadata.last_id || (length == 0 && id < metadata.last_id) {
        return Some(added);
    }
    if id > metadata.last_id || id > metadata.first_id || has_gap(stream) {
        return None;
    }
    Some(added.wrapping_sub(length).wrapping_add(i64::from(id == metadata.first_id)))
}
