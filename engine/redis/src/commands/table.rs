//! The command table: the rows of all families, sorted at compile time, and the lookup by name.
//!
//! Names of up to sixteen bytes, which nearly all are, are packed into integers, so a lookup is a binary search without
//! string comparisons.
//!
//! Invariants, both established at compile time: no two commands have the same name, and the id of a command is its index.

use super::command::Command;
use super::management::{
    self, acl, client, command_info, config, info, login, slowlog, unsupported,
};
use super::{
    cluster, collections, expiry, keys, keyspace, object, once, pubsub, range, scripts, strings,
    transaction,
};
use crate::metrics::CommandId;

/// The commands of all families.
const FAMILIES: &[&[Command]] = &[
    unsupported::COMMANDS,
    slowlog::COMMANDS,
    acl::COMMANDS,
    client::COMMANDS,
    cluster::COMMANDS,
    collections::bits::COMMANDS,
    collections::dump::COMMANDS,
    collections::geo::COMMANDS,
    collections::hashes::COMMANDS,
    collections::hyperloglog::COMMANDS,
    collections::lists::COMMANDS,
    collections::sets::COMMANDS,
    collections::sort::COMMANDS,
    collections::sorted_sets::COMMANDS,
    collections::streams::COMMANDS,
    config::COMMANDS,
    expiry::COMMANDS,
    info::COMMANDS,
    keys::COMMANDS,
    keyspace::COMMANDS,
    command_info::COMMANDS,
    login::COMMANDS,
    super::memory::COMMANDS,
    object::COMMANDS,
    once::COMMANDS,
    pubsub::COMMANDS,
    range::COMMANDS,
    scripts::COMMANDS,
    management::connection::COMMANDS,
    strings::COMMANDS,
    transaction::COMMANDS,
];

static SORTED: [Command; count(FAMILIES)] = sorted(FAMILIES);
static PACKED_NAMES: [(u128, CommandId); count(FAMILIES)] = packed_names(&SORTED);

/// All commands, in the order of their names, which is that of their ids.
pub fn all() -> &'static [Command] {
    &SORTED
}

/// The command with this id.
pub fn get(id: CommandId) -> Option<&'static Command> {
    SORTED.get(usize::from(id.0))
}

/// The name of the command with this id.
pub fn name_of(id: CommandId) -> Option<&'static str> {
    get(id).map(|command| command.name)
}

/// The command called `name`, in upper or lower case.
pub fn find(name: &[u8]) -> Option<&'static Command> {
    let Some(packed) = pack(name) else { return find_long(name) };
    let index = PACKED_NAMES.binary_search_by_key(&packed, |(name, _)| *name).ok()?;
    get(PACKED_NAMES[index].1)
}

#[cold]
fn find_long(name: &[u8]) -> Option<&'static Command> {
    SORTED.iter().find(|command| command.name.as_bytes().eq_ignore_ascii_case(name))
}

/// The placeholder for names that cannot be packed. No name packs to this value, since it ends in a
/// zero byte.
const TOO_LONG: u128 = 1 << 8;

/// Packs up to sixteen bytes into an integer, with letters in lower case.
const fn pack(name: &[u8]) -> Option<u128> {
    if name.len() > 16 {
        return None;
    }
    let mut packed = 0;
    let mut index = 0;
    while index < name.len() {
        if name[index] == 0 {
            return None;
        }
        packed = packed << 8 | name[index].to_ascii_lowercase() as u128;
        index += 1;
    }
    Some(packed)
}

/// The number of commands in `families`.
const fn count(families: &[&[Command]]) -> usize {
    let (mut count, mut family) = (0, 0);
    while family < families.len() {
        count += families[family].len();
        family += 1;
    }
    count
}

/// The commands of all families in the order of their names, with their ids.
const fn sorted<const COUNT: usize>(families: &[&[Command]]) -> [Command; COUNT] {
    let mut all = [families[0][0]; COUNT];
    let (mut count, mut family) = (0, 0);
    while family < families.len() {
        let mut index = 0;
        while index < families[family].len() {
            let command = families[family][index];
            let mut place = count;
            while place > 0 && is_before(command.name, all[place - 1].name) {
                all[place] = all[place - 1];
                place -= 1;
            }
            all[place] = command;
            (count, index) = (count + 1, index + 1);
        }
        family += 1;
    }
    while count > 0 {
        count -= 1;
        all[count].id = CommandId(count as u16);
    }
    all
}

const fn is_before(name: &str, other: &str) -> bool {
    let (name, other) = (name.as_bytes(), other.as_bytes());
    let mut index = 0;
    while index < name.len() && index < other.len() {
        if name[index] != other[index] {
            return name[index] < other[index];
        }
        index += 1;
    }
    assert!(name.len() != other.len(), "two commands have the same name");
    name.len() < other.len()
}

/// The packed names of `commands` in ascending order.
const fn packed_names<const COUNT: usize>(
    commands: &[Command; COUNT],
) -> [(u128, CommandId); COUNT] {
    let mut names = [(0, CommandId(0)); COUNT];
    let mut count = 0;
    while count < COUNT {
        let packed = match pack(commands[count].name.as_bytes()) {
            Some(packed) => packed,
            None => TOO_LONG,
        };
        let mut place = count;
        while place > 0 && names[place - 1].0 > packed {
            names[place] = names[place - 1];
            place -= 1;
        }
        names[place] = (packed, commands[count].id);
        count += 1;
    }
    names
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::acl::NAMES;

    #[test]
    fn every_command_is_found_in_any_case() {
        for (place, command) in all().iter().enumerate() {
            assert_eq!(usize::from(command.id.0), place);
            for name in [command.name.to_owned(), command.name.to_uppercase()] {
                assert_eq!(find(name.as_bytes()).map(|it| it.id), Some(command.id));
            }
        }
        assert_eq!(find(b"gEt").map(|it| it.name), Some("get"));
        assert!(all().is_sorted_by_key(|command| command.name));
    }

    #[test]
    fn rules_know_every_command_and_whether_it_has_keys() {
        for command in all() {
            let name = NAMES.get(NAMES.of(command.name, None));
            assert!(command.categories().next().is_some(), "{}", command.name);
            let has_keys = command.keys.first != 0 || command.has_flag("movablekeys");
            assert_eq!(has_keys, !name.keys.is_empty(), "{}", command.name);
        }
    }

    #[test]
    fn nothing_else_is_found() {
        for name in [b"".as_slice(), b"ge", b"gett", b"g\0t", b"\0get", b"flushallx", b"GET\0"] {
            assert!(find(name).is_none(), "{}", name.escape_ascii());
        }
    }

    #[test]
    fn arity() {
        let accepts = |name: &[u8], count| find(name).unwrap().accepts(count);
        assert!(accepts(b"get", 2) && !accepts(b"get", 1) && !accepts(b"get", 3));
        assert!(!accepts(b"del", 1) && accepts(b"del", 2) && accepts(b"del", 100));
    }
}
