//! The second pass over an RDB file: turns its values into the rows and parts of an import, and reports what is left out.

use bytes::BytesMut;
use flotilla::splits::escape_key;
use flotilla_redis::rdb::{Item, Key, PayloadWriter, Record, Type};
use flotilla_shard::collection::Kind;

use super::survey::{Exception, Survey};
use super::{RdbImport, Reader, Stop, db_of};
use crate::transfer::collections::part::{self, Part, PartSplitter, id_text};
use crate::transfer::line::{Row, now_ms};
use crate::transfer::writer::{RejectedWrite, Writer};

pub(super) fn all(
    import: &RdbImport<'_>,
    survey: &Survey,
    reader: &mut Reader<'_>,
    writer: &mut Writer<'_>,
) -> Result<(), Stop> {
    let name = import.name;
    let wants_all = import.only_db.is_none() && import.selection.has(0, b"");
    loop {
        match reader.record()? {
            Record::Key(key) if import.selects(&key) => {
                store_key(key, survey.exceptions.get(&reader.position()), reader, writer)?;
            }
            Record::Functions if wants_all => writer
                .note_omission(format!("{name} has functions: Flotilla has no FCALL, use EVAL")),
            // A module may save such data even if nobody uses it, so the import still counts as whole.
            Record::ModuleData(module) if wants_all => {
                writer.complain(format_args!(
                    "skipped the settings or indexes of the module {module}"
                ));
            }
            Record::End { has_checksum: true } => break,
            Record::End { has_checksum: false } => {
                writer.complain(format_args!(
                    "{name} has no checksum, so only its structure was checked"
                ));
                break;
            }
            _ => {}
        }
    }
    let refused = writer.flush()?;
    writer.name_refused(&refused);
    Ok(())
}

fn store_key(
    key: Key,
    exception: Option<&Exception>,
    reader: &mut Reader<'_>,
    writer: &mut Writer<'_>,
) -> Result<(), Stop> {
    if key.expires_at_ms.is_some_and(|time| time <= now_ms()) {
        writer.leave_out("expired", 1);
        return Ok(());
    }
    let kind = match (exception, key.value_type) {
        (Some(Exception::TooLarge), _) => {
            let reason = "its value, or an element of it, is too large for any node".to_owned();
            writer.name_refused(&[RejectedWrite { number: 0, key: key.name, reason }]);
            return Ok(());
        }
        (Some(Exception::NeedsRestore), _) => return restore_stream(key, reader, writer),
        (None, None | Some(Type::String)) => return store_single(&key, reader, writer),
        (None, Some(Type::List)) => Kind::List,
        (None, Some(Type::Set)) => Kind::Set,
        (None, Some(Type::SortedSet)) => Kind::SortedSet,
        (None, Some(Type::Hash)) => Kind::Hash,
        (None, Some(Type::Stream)) => Kind::Stream,
    };
    let mut put = |part| writer.put_part(0, part).map(|refused| writer.name_refused(&refused));
    let mut parts =
        PartSplitter::new(db_of(&key), key.name.clone(), kind, key.expires_at_ms, &mut put);
    let mut converter = Converter::default();
    reader.value::<Stop>(&mut |item| match converter.convert(item) {
        Some(item) => Ok(parts.push(item)?),
        None => Ok(()),
    })?;
    parts.end(key.expires_at_ms)?;
    if converter.expiring_fields > 0 {
        let key = escape_key(&key.name);
        writer.complain(format_args!(
            "`{key}` has fields that expire: here they stay until they are deleted"
        ));
        writer.lose("expiries of hash fields (named above)", converter.expiring_fields);
    }
    Ok(())
}

/// Stores a string, or reports a value of a foreign type.
fn store_single(key: &Key, reader: &mut Reader<'_>, writer: &mut Writer<'_>) -> Result<(), Stop> {
    reader.value(&mut |item| {
        if let Item::Element(value) = item {
            let (db, expires_at_ms) = (db_of(key), key.expires_at_ms);
            let row = Row { db, key: key.name.clone(), value: value.to_vec(), expires_at_ms };
            let refused = writer.put(0, row)?;
            writer.name_refused(&refused);
        } else if let Item::Foreign(name) = item {
            writer.name_left_out(&key.name, &format!("Flotilla lacks its type, {name}"));
            writer.lose(name, 1);
        }
        Ok(())
    })
}

fn restore_stream(key: Key, reader: &mut Reader<'_>, writer: &mut Writer<'_>) -> Result<(), Stop> {
    let mut bytes = BytesMut::new();
    let mut payload = PayloadWriter::begin(Type::Stream, &mut bytes);
    reader.value::<Stop>(&mut |item| {
        payload.push(item, &mut bytes);
        Ok(())
    })?;
    payload.finish(&mut bytes);
    let (db, kind, expires_at_ms) = (db_of(&key), Kind::Stream, key.expires_at_ms);
    let stream = Part {
        db,
        key: key.name,
        kind,
        items: Vec::new(),
        number: 0,
        has_more: false,
        expires_at_ms,
    };
    let refused = writer.put_payload(stream, &bytes)?;
    writer.name_refused(&refused);
    Ok(())
}

/// Converts the items of one collection to those of an export.
#[derive(Default)]
struct Converter {
    group: Vec<u8>,
    consumer: Vec<u8>,
    /// The number of fields that have lost their expiry.
    expiring_fields: u64,
}

impl Converter {
    /// `None` for an item that is not stored, such as a field that has expired.
    fn convert(&mut self, item: Item<'_>) -> Option<part::Item> {
        let text = |number: i64| number.to_string().into_bytes();
        Some(match item {
            Item::Element(element) => vec![element.to_vec()],
            Item::Field { expires_at_ms: Some(time), .. } if time <= now_ms() => return None,
            Item::Field { name, value, expires_at_ms } => {
                self.expiring_fields += u64::from(expires_at_ms.is_some());
                vec![name.to_vec(), value.to_vec()]
            }
            Item::Scored { member, score } => {
                vec![member.to_vec(), format!("{score:?}").into_bytes()]
            }
            Item::Entry { id, strings } => {
                let strings = strings.iter().map(|string| string.to_vec());
                [b"entry".to_vec(), id_text(id)].into_iter().chain(strings).collect()
            }
            Item::Last { id, entries_added, max_deleted_id } => {
                vec![b"last".to_vec(), id_text(id), text(entries_added), id_text(max_deleted_id)]
            }
            Item::Group { name, last_id, entries_read } => {
                self.group = name.to_vec();
                let start = [b"group".to_vec(), name.to_vec(), id_text(last_id)];
                start.into_iter().chain(entries_read.map(text)).collect()
            }
            Item::Consumer { name, .. } => {
                self.consumer = name.to_vec();
                vec![b"consumer".to_vec(), self.group.clone(), name.to_vec()]
            }
            Item::Pending { id, delivered_ms, deliveries } => {
                let (group, consumer) = (self.group.clone(), self.consumer.clone());
                let (time, count) = (text(delivered_ms as i64), text(deliveries));
                vec![b"pending".to_vec(), group, id_text(id), consumer, time, count]
            }
            Item::TooLarge | Item::Foreign(_) => return None,
        })
    }
}
