//! A set of commands, and the rules that describe it.

use super::names::{CATEGORIES, NAMES, NameId};
use bytes::Bytes;
use std::collections::BTreeMap;

/// The set of commands that an ACL selector permits.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CommandSet {
    /// One bit per `NameId`, set if that command or subcommand is permitted.
    bits: [u64; 8],
    /// True if the rules began with `+@all`, so the set also includes commands added by later
    /// releases.
    has_later: bool,
    /// First arguments with which a command may be used that is not in the set.
    first_arguments: BTreeMap<NameId, Vec<Bytes>>,
}

impl CommandSet {
    pub fn all() -> CommandSet {
        CommandSet { bits: [u64::MAX; 8], has_later: true, first_arguments: BTreeMap::new() }
    }

    /// True if the set contains all commands.
    pub fn is_whole(&self) -> bool {
        self.has_later && self.bits == [u64::MAX; 8]
    }

    pub fn contains(&self, id: NameId) -> bool {
        self.bits[usize::from(id / 64)] & 1 << (id % 64) != 0
    }

    /// True if a command that is not in the set may be used with this first argument.
    pub fn permits_with(&self, id: NameId, argument: &[u8]) -> bool {
        let permitted = self.first_arguments.get(&id);
        permitted.is_some_and(|all| all.iter().any(|it| it.eq_ignore_ascii_case(argument)))
    }

    /// True if a command that is not in the set may be used with some first argument.
    pub fn has_arguments_for(&self, id: NameId) -> bool {
        self.first_arguments.contains_key(&id)
    }

    fn set_bit(&mut self, id: NameId, is_in: bool) {
        let (word, bit) = (&mut self.bits[usize::from(id / 64)], 1 << (id % 64));
        *word = if is_in { *word | bit } else { *word & !bit };
    }

    /// Adds or removes a command with all its subcommands, or a single subcommand.
    pub fn set(&mut self, id: NameId, is_in: bool) {
        self.set_bit(id, is_in);
        self.first_arguments.remove(&id);
        NAMES.subcommands(id).for_each(|part| self.set_bit(part, is_in));
    }

    /// Adds or removes the commands and subcommands of a category.
    pub fn set_category(&mut self, category: usize, is_in: bool) {
        for (id, name) in NAMES.all().iter().enumerate() {
            if name.is_in(category) {
                self.set(id as NameId, is_in);
            }
        }
    }

    /// Permits a command with this first argument.
    pub fn permit_with(&mut self, id: NameId, argument: &[u8]) {
        if !self.permits_with(id, argument) {
            self.first_arguments.entry(id).or_default().push(Bytes::copy_from_slice(argument));
        }
    }

    /// Describes the set as ACL rules, chosen as Redis does: the best-fitting categories first,
    /// then single commands.
    pub fn describe(&self) -> String {
        let starts_whole = self.has_later;
        let (mut described, sign) = match starts_whole {
            true => (CommandSet::all(), '-'),
            false => (CommandSet::default(), '+'),
        };
        let mut rules = if starts_whole { "+@all".to_owned() } else { "-@all".to_owned() };
        let mut left = self.clone();
        let mut unused: Vec<usize> = (0..CATEGORIES.len()).collect();
        while let Some(best) = left.best_category(&unused, starts_whole) {
            rules += &format!(" {sign}@{}", CATEGORIES[best]);
            described.set_category(best, !starts_whole);
            left.set_category(best, starts_whole);
            unused.retain(|category| *category != best);
        }
        for (id, name) in NAMES.all().iter().enumerate() {
            let id = id as NameId;
            if self.contains(id) != described.contains(id) {
                rules += if self.contains(id) { " +" } else { " -" };
                rules += name.text;
                described.set(id, self.contains(id));
            }
            let arguments = self.first_arguments.get(&id).into_iter().flatten();
            for argument in arguments.filter(|_| !self.contains(id)) {
                rules += &format!(" +{}|{}", name.text, String::from_utf8_lossy(argument));
            }
        }
        rules
    }

    /// The `unused` ACL category that describes the set's commands (or, if `starts_whole`, the
    /// commands it lacks) with the fewest exceptions.
    fn best_category(&self, unused: &[usize], starts_whole: bool) -> Option<usize> {
        let score = |category: &usize| {
            let (mut same, mut different) = (0_usize, 0_usize);
            for (id, _) in NAMES.all().iter().enumerate().filter(|(_, name)| name.is_in(*category))
            {
                match self.contains(id as NameId) == starts_whole {
                    true => different += 1,
                    false => same += 1,
                }
            }
            (same > different).then_some((different, std::cmp::Reverse(same), *category))
        };
        unused.iter().filter_map(score).min().map(|(.., category)| category)
    }
}
