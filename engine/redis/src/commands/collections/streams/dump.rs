//! Converts between a stored stream and the items of a payload, for `DUMP` and `RESTORE`.

use super::groups::{ConsumerId, Group, PendingEntry};
use super::id::Id;
use super::record::{Record, encode_fields, id_at_end};
use super::stream::{ENTRIES, Metadata, Stream};
use crate::call::{Collection, Run, RunError, RunResult};
use crate::rdb::{Item, Sink};
use bytes::Bytes;
use flotilla_shard::Kind;

/// Passes all items of a stream to `sink`.
pub fn items(key: Bytes, trees: Collection<'_>, sink: Sink<'_, RunError>) -> RunResult {
    let stream = Stream::of(key, trees)?;
    for entry in stream.trees.items(ENTRIES, 0..stream.length(), false) {
        let entry = entry?;
        let mut record = Record(&entry.value);
        let strings =
            (0..record.length()?).map(|_| record.string()).collect::<Result<Vec<_>, _>>()?;
        sink(Item::Entry { id: id_at_end(&entry.key)?.0, strings: &strings })?;
    }
    let Metadata { last_id, entries_added, max_deleted_id, .. } = stream.metadata;
    sink(Item::Last { id: last_id.0, entries_added, max_deleted_id: max_deleted_id.0 })?;
    for group in stream.groups() {
        let group = group?;
        let (last_id, entries_read) = (group.last_id.0, group.entries_read);
        sink(Item::Group { name: &group.name, last_id, entries_read })?;
        for consumer in stream.consumers(&group)? {
            let consumer = consumer?;
            sink(Item::Consumer { name: &consumer.name, seen_ms: consumer.seen_ms })?;
            let owned = stream.all_pending(&group, Some(consumer.number))?;
            for pending in stream.pending_in(&group, &owned) {
                let PendingEntry { id, delivered_ms, deliveries, .. } = pending?;
                sink(Item::Pending { id: id.0, delivered_ms, deliveries })?;
            }
        }
    }
    Ok(())
}

/// A stream that is being built, with the group and the consumer to which the next items belong.
pub struct RestoredStream<'a> {
    stream: Stream<'a>,
    group: Option<Group>,
    consumer: Option<ConsumerId>,
}

impl<'a> RestoredStream<'a> {
    pub fn new(run: &Run<'a>, key: &Bytes) -> Result<RestoredStream<'a>, RunError> {
        let stream = Stream::of(key.clone(), run.create(key, Kind::Stream))?;
        Ok(RestoredStream { stream, group: None, consumer: None })
    }

    /// Adds the next item. Returns false if it repeats the name of a group or consumer.
    pub fn add(&mut self, item: Item<'_>) -> Result<bool, RunError> {
        let stream = &mut self.stream;
        match (item, &self.group, self.consumer) {
            (Item::Entry { id, strings }, ..) => {
                stream.append(Id(id), &encode_fields(strings.len(), strings.iter().copied()))?;
            }
            (Item::Last { id, entries_added, max_deleted_id }, ..) => {
                stream.metadata.last_id = Id(id);
                stream.metadata.entries_added = entries_added;
                stream.metadata.max_deleted_id = Id(max_deleted_id);
            }
            (Item::Group { name, last_id, entries_read }, ..) => {
                let name = Bytes::copy_from_slice(name);
                if stream.group(name.clone())?.is_some() {
                    return Ok(false);
                }
                stream.create_group(name.clone(), Id(last_id), entries_read)?;
                self.group = stream.group(name)?;
            }
            (Item::Consumer { name, seen_ms }, Some(group), _) => {
                if stream.consumer(group, Bytes::copy_from_slice(name))?.is_some() {
                    return Ok(false);
                }
                self.consumer = Some(stream.create_consumer(group, name, seen_ms)?);
            }
            (Item::Pending { id, delivered_ms, deliveries }, Some(group), Some(owner)) => {
                stream.put_pending(
                    group,
                    PendingEntry { id: Id(id), owner, delivered_ms, deliveries },
                )?;
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    pub fn save(self, run: &mut Run<'a>) -> RunResult {
        self.stream.save(run)
    }
}
