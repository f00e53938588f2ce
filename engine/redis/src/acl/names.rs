//! The commands and categories that rules can name.
//!
//! They include commands that this server does not have, so that users can be copied from a Redis.

use std::collections::HashMap;
use std::sync::LazyLock;

/// Redis's ACL categories, in Redis's order.
pub const CATEGORIES: [&str; 21] = [
    "keyspace",
    "read",
    "write",
    "set",
    "sortedset",
    "list",
    "hash",
    "string",
    "bitmap",
    "hyperloglog",
    "geo",
    "stream",
    "pubsub",
    "admin",
    "fast",
    "slow",
    "blocking",
    "dangerous",
    "connection",
    "transaction",
    "scripting",
];

/// The index of a command or subcommand in [`NAMES`].
pub type NameId = u16;

/// A command or a subcommand.
#[derive(Debug)]
pub struct Name {
    /// The name in lower case. A subcommand is written `command|subcommand`.
    pub text: &'static str,
    /// The access that the command needs to its keys, one letter per key; the last letter also
    /// covers all further keys. `r`: read, `w`: write, `b`: both, `n`: neither.
    pub keys: &'static [u8],
    /// The command's ACL categories, one bit each.
    categories: u32,
    /// The number of the command's subcommands, which follow the command in the list of names.
    subcommands: u16,
}

impl Name {
    /// True if the command belongs to the category at this index of [`CATEGORIES`].
    pub fn is_in(&self, category: usize) -> bool {
        self.categories & 1 << category != 0
    }

    /// The names of the command's ACL categories, in the order of [`CATEGORIES`].
    pub fn categories(&self) -> impl Iterator<Item = &'static str> {
        (0..CATEGORIES.len()).filter(|at| self.is_in(*at)).map(|at| CATEGORIES[at])
    }

    /// True for a subcommand, such as `client|kill`.
    pub fn is_subcommand(&self) -> bool {
        self.text.contains('|')
    }
}

/// All commands and subcommands.
pub struct Names {
    all: Vec<Name>,
    by_text: HashMap<&'static str, NameId>,
}

/// All commands and subcommands. Each command is directly followed by its subcommands.
pub static NAMES: LazyLock<Names> = LazyLock::new(|| Names::read(include_str!("commands.txt")));

/// The index of the ACL category with this name, ignoring case.
pub fn category(name: &[u8]) -> Option<usize> {
    CATEGORIES.iter().position(|category| category.as_bytes().eq_ignore_ascii_case(name))
}

impl Names {
    fn read(text: &'static str) -> Names {
        let lines = text.lines().filter(|line| !line.starts_with('#'));
        let mut all: Vec<Name> = lines.map(read_line).collect();
        for place in 0..all.len() {
            let command = all[place].text;
            let is_part =
                |name: &&Name| name.text.split_once('|').is_some_and(|it| it.0 == command);
            all[place].subcommands = all[place + 1..].iter().take_while(is_part).count() as u16;
        }
        let places = all.iter().enumerate();
        let by_text: HashMap<_, _> =
            places.map(|(place, name)| (name.text, place as NameId)).collect();
        Names { all, by_text }
    }

    /// All commands and subcommands, in the order of their ids.
    pub fn all(&self) -> &[Name] {
        &self.all
    }

    pub fn get(&self, id: NameId) -> &Name {
        &self.all[usize::from(id)]
    }

    /// The command or subcommand with this name, in upper or lower case.
    pub fn find(&self, name: &[u8]) -> Option<NameId> {
        let name = std::str::from_utf8(name).ok()?.to_ascii_lowercase();
        self.by_text.get(name.as_str()).copied()
    }

    /// The ids of the subcommands of a command.
    pub fn subcommands(&self, id: NameId) -> std::ops::Range<NameId> {
        id + 1..id + 1 + self.get(id).subcommands
    }

    /// The id that ACL rules use for a request: the subcommand's if it has one, else the command's.
    ///
    /// # Panics
    ///
    /// If `command` is not in the list. A test ensures that every command of this server is.
    pub fn of(&self, command: &str, subcommand: Option<&[u8]>) -> NameId {
        let id = self.by_text[command];
        let Some(subcommand) = subcommand else { return id };
        let start = self.get(id).text.len() + 1;
        let is = |part: &NameId| {
            self.get(*part).text.as_bytes()[start..].eq_ignore_ascii_case(subcommand)
        };
        self.subcommands(id).find(is).unwrap_or(id)
    }
}

fn read_line(line: &'static str) -> Name {
    let mut words = line.split(' ');
    let text = words.next().expect("a name");
    let keys = words.next().expect("the use of its keys").trim_matches('-').as_bytes();
    let bit = |name: &str| 1 << category(name.as_bytes()).expect("a category");
    Name { text, keys, categories: words.map(bit).sum(), subcommands: 0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_found() {
        let id = NAMES.find(b"CLIENT").unwrap();
        let kill = NAMES.find(b"client|Kill").unwrap();
        assert!(NAMES.subcommands(id).contains(&kill));
        assert!(NAMES.get(kill).is_subcommand() && !NAMES.get(id).is_subcommand());
        assert_eq!(NAMES.find(b"client|"), None);
        assert_eq!(NAMES.of("client", Some(b"KILL")), kill);
        assert_eq!((NAMES.of("client", Some(b"no")), NAMES.of("client", None)), (id, id));
    }
}
