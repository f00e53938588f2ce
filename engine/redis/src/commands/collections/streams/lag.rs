//! How many entries a group has read, and how many it has yet to read.
//!
//! The trees could count the lag exactly. These are the rules of Redis 7.0 instead, which knows
//! the figures only while no deleted entry lies in the way: clients get the same numbers and nulls.

use super::groups::Group;
use super::id::Id;
use super::stream::Stream;

/// Moves `group` to the entry `id`, the next one that it had not read.
pub fn advance(stream: &Stream<'_>, group: &mut Group, id: Id) {
    match group.entries_read {
        Some(read) if !has_gap_from(stream, id) => group.entries_read = Some(read.wrapping_add(1)),
        _ if stream.figures.entries_added != 0 => group.entries_read = added_through(stream, id),
        _ => {}
    }
    group.last_id = id;
}

/// How many entries were added behind the last one that `group` has read.
pub fn lag(stream: &Stream<'_>, group: &Group) -> Option<i64> {
    let added = stream.figures.entries_added;
    let counted = group.entries_read.filter(|_| added != 0 && !has_gap_from(stream, group.last_id));
    let read = counted.or_else(|| added_through(stream, group.last_id))?;
    Some(added.wrapping_sub(read))
}

/// True if an entry at or behind `id` was deleted from among those that remain.
fn has_gap_from(stream: &Stream<'_>, id: Id) -> bool {
    has_gap(stream) && id <= stream.figures.max_deleted_id
}

fn has_gap(stream: &Stream<'_>) -> bool {
    stream.length() > 0 && stream.figures.first_id <= stream.figures.max_deleted_id
}

/// How many entries were ever added with `id` or a smaller one. Only known at the stream's ends.
fn added_through(stream: &Stream<'_>, id: Id) -> Option<i64> {
    let (figures, length) = (&stream.figures, stream.length() as i64);
    let added = figures.entries_added;
    if added == 0 || id == figures.last_id || (length == 0 && id < figures.last_id) {
        return Some(added);
    }
    if id > figures.last_id || id > figures.first_id || has_gap(stream) {
        return None;
    }
    Some(added.wrapping_sub(length).wrapping_add(i64::from(id == figures.first_id)))
}
