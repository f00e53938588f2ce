//! Databases 0 to 15: parts of the key space.
//!
//! Keys of database 0 are stored unchanged. The keys of each other database are stored with that
//! database's prefix, so they are contiguous, mostly in one shard.
//!
//! Invariants:
//!
//! * No database shows, changes or removes keys of another one. `FLUSHALL` removes all.
//! * A key of database 0 never begins with the prefix of another database.

use crate::acl::User;
use crate::codec::{Arguments, parse_integer};
use crate::error::CommandError;
use crate::limit::Limit;
use crate::options::RespOptions;
use bytes::{Buf as _, Bytes, BytesMut};
use flotilla_shard::{KeyRange, pages};
use std::collections::VecDeque;
use std::sync::Arc;

/// The number of databases.
pub const DATABASES: u8 = 16;

/// The stored keys of databases 1 to 15 begin with this, and then the number of the database as one byte.
pub const RESERVED: &[u8] = b"\xff\xffredis";

/// A valid database number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Database(u8);

impl Database {
    /// The database with this number.
    ///
    /// # Errors
    ///
    /// Redis's error if there is no such database.
    pub fn new(number: i64) -> Result<Database, CommandError> {
        let number = u8::try_from(number).ok().filter(|number| *number < DATABASES);
        number.map(Database).ok_or(CommandError::NO_SUCH_DATABASE)
    }

    /// The database whose number is the argument at `index`.
    ///
    /// # Errors
    ///
    /// Redis's errors if the argument is not an integer, or there is no such database.
    pub fn parse(arguments: &Arguments, index: usize) -> Result<Database, CommandError> {
        let number = parse_integer(arguments.get(index)).ok_or(CommandError::NOT_AN_INTEGER)?;
        if i32::try_from(number).is_err() {
            return Err(CommandError::fixed(
                "ERR value is out of range, value must between -2147483648 and 2147483647",
            ));
        }
        Database::new(number)
    }

    /// The database of a stored key.
    pub fn of(stored: &[u8]) -> Database {
        let number = stored.strip_prefix(RESERVED).and_then(|rest| rest.first());
        Database(number.copied().filter(|number| *number < DATABASES).unwrap_or(0))
    }

    /// The database's number.
    pub fn number(self) -> u8 {
        self.0
    }

    /// The prefix of this database's stored keys.
    fn prefix(self) -> Vec<u8> {
        if self.0 == 0 { Vec::new() } else { [RESERVED, &[self.0]].concat() }
    }

    fn prefix_bytes(self) -> usize {
        if self.0 == 0 { 0 } else { RESERVED.len() + 1 }
    }

    /// The stored form of a key.
    pub fn stored(self, key: Bytes) -> Bytes {
        if self.0 == 0 {
            return key;
        }
        let mut stored = BytesMut::with_capacity(self.prefix_bytes() + key.len());
        stored.extend_from_slice(RESERVED);
        stored.extend_from_slice(&[self.0]);
        stored.extend_from_slice(&key);
        stored.freeze()
    }

    /// The form of a key in requests to shards: its stored form, or the [alias](pages::alias) of
    /// that.
    pub fn addressed(self, key: Bytes) -> Bytes {
        pages::alias(self.stored(key))
    }

    /// The client's form of a stored key.
    pub fn shown(self, stored: Bytes) -> Bytes {
        let mut stored = pages::into_unaliased(stored);
        stored.advance(self.prefix_bytes());
        stored
    }

    /// The stored ranges of this database's keys that begin with `prefix`.
    pub fn keys_with(self, prefix: &[u8]) -> KeyRanges {
        self.clip(KeyRange::prefix([&self.prefix(), prefix].concat()))
    }

    /// The stored ranges of all keys of this database.
    pub fn keys(self) -> KeyRanges {
        self.keys_with(b"")
    }

    /// The stored ranges of this database's keys from `start` up to but excluding `end`. Both
    /// bounds are in the client's form.
    pub fn keys_between(self, start: Bytes, end: Option<Bytes>) -> KeyRanges {
        let end = match end {
            Some(end) => Some(self.stored(end)),
            None => KeyRange::prefix(self.prefix()).end,
        };
        self.clip(KeyRange { start: self.stored(start), end })
    }

    /// The parts of a range of stored keys that belong to this database.
    pub fn clip(self, range: KeyRange) -> KeyRanges {
        let own = match self.0 {
            0 => {
                let others =
                    KeyRange::new(Database(1).prefix(), Some(Database(DATABASES).prefix().into()));
                KeyRange::gaps_between([others, pages::range()].iter())
            }
            _ => vec![KeyRange::prefix(self.prefix())],
        };
        KeyRanges(own.iter().filter_map(|own| range.clip(own)).collect())
    }
}

/// The stored form of `key` in the database with this number. It also maps a key prefix to the
/// stored prefix.
pub fn stored_key(database: u8, key: &[u8]) -> Vec<u8> {
    [&Database(database).prefix(), key].concat()
}

/// The number of the database that a stored key belongs to, and the key as clients of that database see it.
pub fn split_stored_key(stored: &[u8]) -> (u8, &[u8]) {
    let database = Database::of(stored);
    (database.0, &stored[database.prefix_bytes()..])
}

/// Ranges of stored keys that are still to be read, in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyRanges(VecDeque<KeyRange>);

impl KeyRanges {
    /// All keys of all databases.
    pub fn all() -> KeyRanges {
        KeyRanges([KeyRange::whole()].into())
    }

    /// Takes the next range, or the last one if `reverse`.
    pub fn take(&mut self, reverse: bool) -> Option<KeyRange> {
        if reverse { self.0.pop_back() } else { self.0.pop_front() }
    }

    /// Puts back `rest`, the unread part of the range that `take` returned.
    pub fn put_back(&mut self, rest: Option<KeyRange>, reverse: bool) {
        match rest {
            Some(rest) if reverse => self.0.push_back(rest),
            Some(rest) => self.0.push_front(rest),
            None => {}
        }
    }

    /// Only the keys that also lie in one of `ranges`, which are in order and do not overlap.
    pub fn within(self, ranges: &[KeyRange]) -> KeyRanges {
        let clipped = self.0.iter().flat_map(|part| ranges.iter().filter_map(|it| part.clip(it)));
        KeyRanges(clipped.collect())
    }

    /// Skips the keys before `start`.
    pub fn skip_to(&mut self, start: &Bytes) {
        for range in &mut self.0 {
            range.start = range.start.clone().max(start.clone());
        }
        self.0.retain(|range| !range.is_empty());
    }

    /// Skips the keys up to the end of `range`.
    pub fn skip(&mut self, range: &KeyRange) {
        match &range.end {
            Some(end) => self.skip_to(end),
            None => self.0.clear(),
        }
    }

    /// The start of the first remaining range; `None` if none is left.
    pub fn start(&self) -> Option<&Bytes> {
        self.0.front().map(|range| &range.start)
    }
}

impl IntoIterator for KeyRanges {
    type Item = KeyRange;
    type IntoIter = std::collections::vec_deque::IntoIter<KeyRange>;

    fn into_iter(self) -> Self::IntoIter {
        self.0.into_iter()
    }
}

/// The context in which a command's arguments are parsed.
#[derive(Clone, Copy, Debug)]
pub struct Scope<'a> {
    /// The server's options, for their size limits.
    pub options: &'a RespOptions,
    /// The database of the command's keys.
    pub database: Database,
    /// The user whose ACL rules limit which keys are listed; `None`: all keys are listed.
    pub viewer: Option<&'a Arc<User>>,
}

impl Scope<'_> {
    /// Validates a client's key, and returns it [in the form used in requests to
    /// shards](Database::addressed).
    ///
    /// # Errors
    ///
    /// If the key is empty, too long, or reserved.
    pub fn key(&self, key: Bytes) -> Result<Bytes, CommandError> {
        let bytes_max = self.options.key_bytes_max.saturating_sub(self.database.prefix_bytes());
        if key.is_empty() {
            return Err(Limit::EmptyKey.into());
        }
        if key.len() > bytes_max {
            return Err(Limit::Key { bytes: key.len(), bytes_max }.into());
        }
        if self.database.0 == 0 && Database::of(&key).0 != 0 {
            return Err(Limit::KeyOfDatabases.into());
        }
        let stored = self.database.stored(key);
        if pages::is_reserved(&stored) {
            return Err(Limit::KeyOfPages.into());
        }
        Ok(pages::alias(stored))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(parts: KeyRanges) -> Vec<(Bytes, Option<Bytes>)> {
        parts.into_iter().map(|range| (range.start, range.end)).collect()
    }

    #[test]
    fn databases_share_no_key() {
        let databases: Vec<Database> =
            (0..16).map(|number| Database::new(number).unwrap()).collect();
        for database in &databases {
            for key in ["a", "\0", "zz"] {
                let key = Bytes::from(key);
                let stored = database.stored(key.clone());
                assert_eq!(database.shown(stored.clone()), key);
                assert_eq!(Database::of(&stored), *database);
                assert_eq!(split_stored_key(&stored), (database.0, &key[..]));
                assert_eq!(stored_key(database.0, &key), stored);
                let holders = databases
                    .iter()
                    .filter(|other| other.keys().into_iter().any(|range| range.contains(&stored)));
                assert_eq!(holders.collect::<Vec<_>>(), [database]);
            }
        }
        assert!(Database::new(16).is_err() && Database::new(-1).is_err());
    }

    #[test]
    fn the_keys_of_database_0_lie_on_both_sides_of_the_others() {
        let (zero, one) = (Database::default(), Database(1));
        let [start, behind, pages] = [1, 16, 255].map(|byte| Bytes::from(stored_key(byte, b"")));
        let rest = [(behind, Some(pages)), (Bytes::from_static(b"\xff\xffredit"), None)];
        assert_eq!(found(zero.keys())[0], (Bytes::new(), Some(start.clone())));
        assert_eq!(found(zero.keys())[1..], rest);
        assert_eq!(found(zero.keys_with(b"a")), [("a".into(), Some("b".into()))]);
        assert_eq!(found(zero.keys_with(&start)), []);
        assert_eq!(found(zero.keys_between("z".into(), None))[0], ("z".into(), Some(start)));
        let stored = |key: &'static str| one.stored(key.into());
        assert_eq!(found(one.keys_with(b"a")), [(stored("a"), Some(stored("b")))]);
        assert_eq!(
            found(one.keys_between("z".into(), None)),
            [(stored("z"), Some(Database(2).stored(Bytes::new())))]
        );
    }
}
