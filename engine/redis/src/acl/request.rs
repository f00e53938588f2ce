//! What a request touches: a command, keys and channels.

use super::names::{CATEGORIES, NAMES, NameId};
use crate::codec::{Arguments, parse_integer};
use std::ops::Range;

/// What may be done to keys. A bit for each.
pub const READ: u8 = 1;
pub const WRITE: u8 = 2;

/// What a user may not do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Violation {
    /// Use the command.
    Command,
    /// Use this argument as a key.
    Key(usize),
    /// Use this argument as a channel.
    Channel(usize),
}

/// Where the keys stand among the arguments, as in `COMMAND INFO`. All fields are 0 without such keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyPositions {
    pub first: i32,
    /// Counts from the end if negative: -1 is the last argument.
    pub last: i32,
    pub step: i32,
}

/// Keys whose places depend on other arguments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MovableKeys {
    None,
    /// They follow their number, which is the argument at this place.
    Counted(usize),
    /// The first half of what follows `STREAMS`.
    Streams,
    /// The one behind `STORE` or `STOREDIST`.
    Stored,
    /// The one behind a subcommand.
    OfSubcommand,
}

/// What the rules need to know of a command.
#[derive(Clone, Copy, Debug)]
pub struct CommandShape {
    /// Its name in lower case.
    pub name: &'static str,
    pub keys: KeyPositions,
    /// Its other keys.
    pub movable_keys: MovableKeys,
    /// Everyone may send it: to log in, for instance.
    pub needs_no_right: bool,
}

/// A request whose number of arguments is right.
pub struct AclRequest<'a> {
    /// The command or subcommand.
    pub name: NameId,
    pub(super) command: CommandShape,
    arguments: &'a Arguments,
    /// The place of the command's name: another one may precede it.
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

    /// What follows the command, or the subcommand.
    pub(super) fn first_argument(&self) -> Option<&'a [u8]> {
        let at = if NAMES.get(self.name).is_subcommand() { 2 } else { 1 };
        (at < self.count()).then(|| self.argument(at))
    }

    fn count(&self) -> usize {
        self.arguments.len() - self.start
    }

    /// True if it may change keys.
    pub fn writes(&self) -> bool {
        let write = CATEGORIES.iter().position(|category| *category == "write");
        write.is_some_and(|write| NAMES.get(self.name).is_in(write))
    }

    /// The places of the keys that are there, with what is done to them.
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

    /// The places of the keys that are there. If the arguments are wrong, some may be missing: the request will fail.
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
        // Requests for other commands, as in `ACL DRYRUN`, may lack their keys.
        let fixed = (first as usize..(end.max(0) as usize).min(count)).step_by(step as usize);
        fixed.chain(self.movable_keys().filter(|_| has_keys).unwrap_or_default())
    }

    fn movable_keys(&self) -> Option<Range<usize>> {
        let count = self.count();
        let is = |at: usize, word: &str| self.argument(at).eq_ignore_ascii_case(word.as_bytes());
        // Arguments of options are passed over: they may look like options.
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

    /// The places of the channels, and whether they are patterns.
    pub(super) fn channels(&self) -> Option<(Range<usize>, bool)> {
        match self.command.name {
            "publish" => Some((1..2, false)),
            "subscribe" => Some((1..self.count(), false)),
            "psubscribe" => Some((1..self.count(), true)),
            _ => None,
        }
    }
}
