//! The parts of a request that ACL rules check: its command, keys and channels.

use super::names::{CATEGORIES, NAMES, NameId};
use crate::codec::{Arguments, parse_integer};
use std::ops::Range;

/// Kinds of access to a key, as bit flags.
pub const READ: u8 = 1;
pub const WRITE: u8 = 2;

/// The part of a request that a user has no permission for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Violation {
    /// The command is not permitted.
    Command,
    /// The key at this argument index is not permitted.
    Key(usize),
    /// The channel at this argument index is not permitted.
    Channel(usize),
}

/// The fixed positions of a command's keys among its arguments, as in `COMMAND INFO`. All fields
/// are 0 if there are none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyPositions {
    pub first: i32,
    /// Counts from the end if negative: -1 is the last argument.
    pub last: i32,
    pub step: i32,
}

/// Keys whose positions depend on other arguments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MovableKeys {
    None,
    /// The argument at this index is the number of keys, and the keys follow it.
    Counted(usize),
    /// The keys are the first half of the arguments after `STREAMS`.
    Streams,
    /// The key is the argument after `STORE` or `STOREDIST`.
    Stored,
    /// The key is the argument after the subcommand.
    OfSubcommand,
}

/// The properties of a command that ACL checks need.
#[derive(Clone, Copy, Debug)]
pub struct CommandShape {
    /// The command's name in lower case.
    pub name: &'static str,
    pub keys: KeyPositions,
    /// The keys that are not at fixed positions.
    pub movable_keys: MovableKeys,
    /// True if every user may send the command, as with `AUTH`.
    pub needs_no_right: bool,
}

/// A request to check against ACL rules. Its number of arguments is already validated.
pub struct AclRequest<'a> {
    /// The command or subcommand.
    pub name: NameId,
    pub(super) command: CommandShape,
    arguments: &'a Arguments,
    /// The index of the command's name in `arguments`. Not 0 if the request is nested in another,
    /// as in `ACL DRYRUN`.
    start: usize,
}

impl<'a> AclRequest<'a> {
    /// The request that begins at argument `start`.
    pub fn new(command: CommandShape, start: usize, arguments: &'a Arguments) -> AclRequest<'a> {
        let subcommand = (arguments.len() > start + 1).then(|| arguments.get(start + 1));
        AclRequest { name: NAMES.of(command.name, subcommand), command, arguments, start }
    }

    /// An argument, counted from the command's name.
    pub fn argument(&self, at: usize) -> &'a [u8] {
        self.arguments.get(self.start + at)
    }

    /// The first argument after the command or subcommand.
    pub(super) fn first_argument(&self) -> Option<&'a [u8]> {
        let at = if NAMES.get(self.name).is_subcommand() { 2 } else { 1 };
        (at < self.count()).then(|| self.argument(at))
    }

    fn count(&self) -> usize {
        self.arguments.len() - self.start
    }

    /// True if the command is in the ACL category `write`.
    pub fn writes(&self) -> bool {
        let write = CATEGORIES.iter().position(|category| *category == "write");
        write.is_some_and(|write| NAMES.get(self.name).is_in(write))
    }

    /// The argument index of each key in the request, with the access (`READ`, `WRITE`) that it
    /// needs.
    pub(super) fn keys(&self) -> impl Iterator<Item = (usize, u8)> {
        let uses = NAMES.get(self.name).keys;
        let returns_value = self.command.name == "set"
            && (3..self.count()).any(|at| self.argument(at).eq_ignore_ascii_case(b"get"));
        let is_stored = self.command.movable_keys == MovableKeys::Stored;
        let use_of = move |place: usize| match uses[place.min(uses.len() - 1)] {
            _ if is_stored && place > 0 => WRITE,
            b'b' if self.command.name == "set" && !returns_value => WRITE,
            b'b' => READ | WRITE,
            b'r' => READ,
            b'w' => WRITE,
            _ => 0,
        };
        self.key_places().enumerate().map(move |(place, at)| (at, use_of(place)))
    }

    /// The argument indexes of the request's keys. With invalid arguments some may be missing, but
    /// then the request fails anyway.
    pub fn key_places(&self) -> impl Iterator<Item = usize> + use<> {
        let (count, has_keys) = (self.count(), !NAMES.get(self.name).keys.is_empty());
        let KeyPositions { first, last, step } = self.command.keys;
        let (first, end, step) = match (first, self.command.movable_keys) {
            _ if !has_keys => (0, 0, 1),
            // The key follows a subcommand.
            (0, MovableKeys::None | MovableKeys::OfSubcommand) => (2, 3, 1),
            (0, _) => (0, 0, 1),
            _ if last < 0 => (first, count as i32 + 1 + last, step),
            _ => (first, last + 1, step),
        };
        // A request nested in another, as in `ACL DRYRUN`, may lack its keys.
        let fixed = (first as usize..(end.max(0) as usize).min(count)).step_by(step as usize);
        fixed.chain(self.movable_keys().filter(|_| has_keys).unwrap_or_default())
    }

    fn movable_keys(&self) -> Option<Range<usize>> {
        let count = self.count();
        let is = |at: usize, word: &str| self.argument(at).eq_ignore_ascii_case(word.as_bytes());
        // Skip the arguments of options: they may look like options themselves.
        let options = |first: usize, lengths: &'static [(&str, usize)]| {
            let next = move |at: &usize| {
                let length =
                    lengths.iter().find(|(word, _)| is(*at, word)).map_or(0, |(_, length)| *length);
                Some(at + 1 + length).filter(|next| *next < count)
            };
            std::iter::successors(Some(first).filter(|first| *first < count), next)
        };
        match self.command.movable_keys {
            MovableKeys::None | MovableKeys::OfSubcommand => None,
            MovableKeys::Counted(at) => {
                let keys =
                    usize::try_from(parse_integer((at < count).then(|| self.argument(at))?)?)
                        .ok()?;
                (keys < count - at).then(|| at + 1..at + 1 + keys)
            }
            MovableKeys::Streams => {
                let mut options = options(1, &[("count", 1), ("block", 1), ("group", 2)]);
                let first = options.find(|at| is(*at, "streams"))? + 1;
                Some(first..first + (count - first) / 2)
            }
            MovableKeys::Stored => {
                let first = match self.command.name {
                    "georadius" => 6,
                    "georadiusbymember" => 5,
                    _ => 2,
                };
                let lengths = &[
                    ("by", 1),
                    ("get", 1),
                    ("limit", 2),
                    ("count", 1),
                    ("store", 1),
                    ("storedist", 1),
                ];
                let stores =
                    |at: &usize| at + 1 < count && (is(*at, "store") || is(*at, "storedist"));
                options(first, lengths).filter(stores).last().map(|at| at + 1..at + 2)
            }
        }
    }

    /// The argument indexes of the request's channels, and whether they are patterns.
    pub(super) fn channels(&self) -> Option<(Range<usize>, bool)> {
        match self.command.name {
            "publish" => Some((1..2, false)),
            "subscribe" => Some((1..self.count(), false)),
            "psubscribe" => Some((1..self.count(), true)),
            _ => None,
        }
    }
}
