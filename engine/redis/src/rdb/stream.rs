//! Reads a stream: its nodes of entries, its counters, and its consumer groups.
//!
//! | revision | since Redis | adds |
//! | --- | --- | --- |
//! | 2 | 7.0 | the counters behind the lag of groups |
//! | 3 | 7.2 | when each consumer last got an entry, which is skipped |
//! | 4 | 8.6 | the recent ids of idempotent producers, which are skipped |
//! | 5 | 8.8 | pending entries without a consumer. They go to the consumer with the empty name, as `XPENDING` shows them |

use super::input::Input;
use super::packed::{Packed, Packing};
use super::{Error, Item, Sink, require};
use std::borrow::Cow;
use std::io::BufRead;

const INVALID: &str = "the entries of a stream are inconsistent";
const INVALID_PENDING: &str = "the pending entries of a stream do not match its consumers";

/// The flag of an entry that was deleted.
const DELETED: i64 = 1;
/// The flag of an entry that has the fields of its node, and so lists only values.
pub const SAME_FIELDS: i64 = 2;

/// An entry with more fields is too large: each takes two bytes in a listpack, but about a hundred while it is read.
/// This is as many as fit into the arguments of one `XADD`.
const FIELDS_MAX: i64 = (1 << 19) - 2;

pub fn read<E: From<Error>>(
    input: &mut Input<impl BufRead>,
    revision: u8,
    sink: Sink<'_, E>,
) -> Result<(), E> {
    let (mut count, mut oldest, mut newest, mut has_skipped) = (0, u128::MAX, 0, false);
    for _ in 0..input.number()? {
        read_node(input, &mut |item| {
            if let Item::Entry { id, .. } = item {
                require(id > newest, INVALID)?;
                (count, oldest, newest) = (count + 1, oldest.min(id), id);
            }
            has_skipped |= matches!(item, Item::TooLarge);
            sink(item)
        })?;
    }
    let (length, id) = (input.number()?, read_id(input)?);
    require((length == count || has_skipped) && id >= newest, INVALID)?;
    let (mut max_deleted_id, mut entries_added) = (0, length as i64);
    if revision >= 2 {
        let _first_id = read_id(input)?;
        (max_deleted_id, entries_added) = (read_id(input)?, input.number()? as i64);
    }
    sink(Item::Last { id, entries_added, max_deleted_id })?;
    for _ in 0..input.number()? {
        let (name, last_id) = (&input.name()?, read_id(input)?);
        let entries_read = match revision {
            2.. => input.number()?.try_into().ok(),
            // Without the counter, it is known only at the ends of the stream.
            _ if last_id == id => Some(entries_added),
            _ => (last_id <= oldest).then_some(i64::from(last_id == oldest)),
        };
        sink(Item::Group { name, last_id, entries_read })?;
        read_consumers(input, revision, sink)?;
    }
    if revision >= 4 {
        skip_producers(input)?;
    }
    Ok(())
}

fn id_of(ms: u64, sequence: u64) -> u128 {
    u128::from(ms) << 64 | u128::from(sequence)
}

fn read_id(input: &mut Input<impl BufRead>) -> Result<u128, Error> {
    Ok(id_of(input.number()?, input.number()?))
}

/// Reads an id, and a listpack of entries whose ids are relative to it.
fn read_node<E: From<Error>>(input: &mut Input<impl BufRead>, sink: Sink<'_, E>) -> Result<(), E> {
    let (Some(base), Some(bytes)) = (input.string()?, input.string()?) else {
        return sink(Item::TooLarge);
    };
    let base = u128::from_be_bytes(base.try_into().map_err(|_| Error::Damaged(INVALID))?);
    let mut packed = Packed::open(Packing::Listpack, &bytes)?;
    let (_living, _deleted) = (packed.integer()?, packed.integer()?);
    let Some(fields) = counted_strings(&mut packed, 1)? else { return sink(Item::TooLarge) };
    require(packed.integer()? == 0, INVALID)?;
    while packed.has_more()? {
        let flags = packed.integer()?;
        let ms = ((base >> 64) as u64).wrapping_add_signed(packed.integer()?);
        let id = id_of(ms, (base as u64).wrapping_add_signed(packed.integer()?));
        let own = match flags & SAME_FIELDS {
            0 => counted_strings(&mut packed, 2)?,
            _ => Some(fields.iter().map(|_| packed.string()).collect::<Result<_, _>>()?),
        };
        let Some(own) = own else { return sink(Item::TooLarge) };
        let strings: Vec<&[u8]> = match flags & SAME_FIELDS {
            0 => own.iter().map(|string| &string[..]).collect(),
            _ => fields.iter().zip(&own).flat_map(|(name, value)| [&name[..], value]).collect(),
        };
        let _elements = packed.integer()?;
        require(!strings.is_empty(), INVALID)?;
        if flags & DELETED == 0 {
            sink(Item::Entry { id, strings: &strings })?;
        }
    }
    Ok(())
}

type Strings<'a> = Vec<Cow<'a, [u8]>>;

/// Reads a number of fields, and `each` strings for each of them; `None` if there are too many.
fn counted_strings<'a>(packed: &mut Packed<'a>, each: i64) -> Result<Option<Strings<'a>>, Error> {
    let count = packed.integer()?;
    require(count >= 0, INVALID)?;
    // Reading up to the limit tells a damaged count from a large one.
    let strings = (0..count.min(FIELDS_MAX) * each).map(|_| packed.string());
    Ok(Some(strings.collect::<Result<_, _>>()?).filter(|_| count <= FIELDS_MAX))
}

/// Reads the pending entries and the consumers of a group.
fn read_consumers<E: From<Error>>(
    input: &mut Input<impl BufRead>,
    revision: u8,
    sink: Sink<'_, E>,
) -> Result<(), E> {
    let mut pending = PendingList::read(input)?;
    // The consumer with the empty name comes last, because it also gets the entries without a consumer.
    let (mut unnamed_seen_ms, mut unnamed) = (None, Vec::new());
    for _ in 0..input.number()? {
        let (name, seen_ms) = (&input.name()?, input.time()?.unwrap_or(0));
        if revision >= 3 {
            input.time()?;
        }
        if name.is_empty() {
            require(unnamed_seen_ms.replace(seen_ms).is_none(), "a consumer is repeated")?;
            unnamed = pending.assign(input)?;
        } else {
            sink(Item::Consumer { name, seen_ms })?;
            pending.assign(input)?.into_iter().try_for_each(|at| sink(pending.item(at)))?;
        }
    }
    if revision >= 5 {
        unnamed.append(&mut pending.assign(input)?);
    }
    require(!pending.is_assigned.contains(&false), INVALID_PENDING)?;
    if unnamed_seen_ms.is_some() || !unnamed.is_empty() {
        sink(Item::Consumer { name: b"", seen_ms: unnamed_seen_ms.unwrap_or(0) })?;
    }
    unnamed.into_iter().try_for_each(|at| sink(pending.item(at)))
}

/// The pending entries of a group. They are kept in memory, because their consumers follow them.
struct PendingList {
    /// The id, the time of delivery and the count of deliveries, sorted by id.
    entries: Vec<(u128, u64, i64)>,
    is_assigned: Vec<bool>,
}

impl PendingList {
    fn read(input: &mut Input<impl BufRead>) -> Result<PendingList, Error> {
        let mut entries: Vec<(u128, u64, i64)> = Vec::new();
        for _ in 0..input.number()? {
            let id = u128::from_be_bytes(input.array()?);
            // This also keeps a damaged count from loading the rest of the file.
            require(entries.last().is_none_or(|last| last.0 < id), INVALID_PENDING)?;
            entries.push((id, input.time()?.unwrap_or(0), input.number()? as i64));
        }
        Ok(PendingList { is_assigned: vec![false; entries.len()], entries })
    }

    /// Reads the ids of one consumer, and returns their positions.
    fn assign(&mut self, input: &mut Input<impl BufRead>) -> Result<Vec<usize>, Error> {
        let mut positions = Vec::new();
        for _ in 0..input.number()? {
            let id = u128::from_be_bytes(input.array()?);
            let found = self.entries.binary_search_by_key(&id, |entry| entry.0).ok();
            let at =
                found.filter(|at| !self.is_assigned[*at]).ok_or(Error::Damaged(INVALID_PENDING))?;
            self.is_assigned[at] = true;
            positions.push(at);
        }
        Ok(positions)
    }

    fn item(&self, at: usize) -> Item<'static> {
        let (id, delivered_ms, deliveries) = self.entries[at];
        Item::Pending { id, delivered_ms, deliveries }
    }
}

/// Skips two settings, each producer with the names and ids of its messages, and two counters.
fn skip_producers(input: &mut Input<impl BufRead>) -> Result<(), Error> {
    input.skip_numbers(2)?;
    for _ in 0..input.number()? {
        input.string()?;
        for _ in 0..input.number()? {
            input.string()?;
            read_id(input)?;
        }
    }
    input.skip_numbers(2)
}
