//! Single members of a set, and the encoding that follows from them.

use crate::call::{Collection, Stop};
use crate::codec::parse_integer;
use crate::commands::collections::scan::{BY_NAME, key_of_name, name_of};
use flotilla_shard::collection::Item;

/// Redis's default of `set-max-intset-entries`.
pub const COMPACT_MEMBERS_MAX: u64 = 512;

/// Sorts members that are integers.
pub fn ascending(items: &mut [Item]) {
    items.sort_by_cached_key(|item| parse_integer(name_of(item)));
}

/// Adds a member; true if it is new.
pub fn add(set: &mut Collection<'_>, member: &[u8]) -> Result<bool, Stop> {
    if set.put(BY_NAME, &key_of_name(member), b"")?.is_some() {
        return Ok(false);
    }
    if set.encoding() == 0
        && (set.len(BY_NAME) > COMPACT_MEMBERS_MAX || parse_integer(member).is_none())
    {
        set.set_encoding(1);
    }
    Ok(true)
}

pub fn contains(set: &Collection<'_>, member: &[u8]) -> Result<bool, Stop> {
    Ok(set.get(BY_NAME, &key_of_name(member))?.is_some())
}

/// Removes a member; true if it was there.
pub fn remove(set: &mut Collection<'_>, member: &[u8]) -> Result<bool, Stop> {
    Ok(set.remove(BY_NAME, &key_of_name(member))?.is_some())
}
