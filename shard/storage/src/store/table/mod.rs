//! Tables: sorted entries, each a row or a tombstone. A table is either a B-tree in redb or an immutable file. Both
//! kinds are read as [`Entry`] and [`Walk`], and written through an [`Appender`].
//!
//! * `file`: the tables of large shards.
//! * `row_tables`, `filters`: the tables in redb, and what is known about them in memory only.
//! * `totals`, `summary`, `bloom`: the sums, estimates and filters of a table.
//!
//! What is absent: which shard and level a table belongs to (`record`).

use std::sync::Arc;

use bytes::Bytes;
use redb::AccessGuard;

use self::file::block::Block;
use self::file::reader::FileWalk;
use self::totals::Totals;
use crate::GroupId;
use crate::range::KeyRange;
use crate::store::error::StoreError;

pub(super) mod bloom;
pub(super) mod file;
pub(super) mod filters;
pub(super) mod metrics;
pub(super) mod row_tables;
pub(super) mod summary;
pub(super) mod totals;

/// A step of background work reads at most this many times the target size of a table, however little it writes.
pub(crate) const READ_TABLES_MAX: u64 = 3;

/// Prefix of the names of row tables in redb.
const TABLE_PREFIX: &str = "rows.";
const FILE_SUFFIX: &str = ".table";

/// Identifies a table of rows in a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TableId(pub u64);

impl TableId {
    /// Files are counted apart from the tables in redb, so that beginning one needs no commit.
    pub(crate) const FIRST_FILE: TableId = TableId(1 << 63);

    /// The table's name in the redb file, or the name of its own file.
    pub fn name(self) -> String {
        match self.0.checked_sub(TableId::FIRST_FILE.0) {
            Some(number) => format!("{number:012x}{FILE_SUFFIX}"),
            None => format!("{TABLE_PREFIX}{:016x}", self.0),
        }
    }

    pub(crate) fn is_file(self) -> bool {
        self >= TableId::FIRST_FILE
    }

    /// The table in redb with this name; `None` if it is not the name of a table of rows.
    pub(crate) fn from_name(name: &str) -> Option<TableId> {
        let digits = name.strip_prefix(TABLE_PREFIX)?;
        let id = TableId(u64::from_str_radix(digits, 16).ok()?);
        (id.name() == name).then_some(id)
    }

    /// The table whose file has this name; `None` for any other file.
    pub(crate) fn from_file_name(name: &str) -> Option<TableId> {
        let digits = name.strip_suffix(FILE_SUFFIX).filter(|digits| digits.len() < 16)?;
        let id = TableId(TableId::FIRST_FILE.0 + u64::from_str_radix(digits, 16).ok()?);
        (id.name() == name).then_some(id)
    }
}

type RedbBytes = AccessGuard<'static, &'static [u8]>;

/// A row or a tombstone as stored. Its own checksum is not verified yet.
pub(crate) enum Entry {
    /// Key and stored form.
    Redb(Box<(RedbBytes, RedbBytes)>),
    /// A block, and the place in it.
    File(Arc<Block>, usize),
}

impl Entry {
    #[inline]
    pub(crate) fn key(&self) -> &[u8] {
        match self {
            Entry::Redb(entry) => entry.0.value(),
            Entry::File(block, at) => block.key(*at),
        }
    }

    #[inline]
    pub(crate) fn stored(&self) -> &[u8] {
        match self {
            Entry::Redb(entry) => entry.1.value(),
            Entry::File(block, at) => block.value(*at),
        }
    }
}

/// A scan of one table.
pub(crate) enum Walk {
    Redb { rows: Box<redb::Range<'static, &'static [u8], &'static [u8]>>, reverse: bool },
    File { rows: FileWalk, group: GroupId },
}

impl Iterator for Walk {
    type Item = Result<Entry, StoreError>;

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        match self {
            Walk::Redb { rows, reverse } => {
                let entry = if *reverse { rows.next_back() } else { rows.next() }?;
                let entry = entry.map_err(|error| StoreError::database("walk over rows", error));
                Some(entry.map(|entry| Entry::Redb(Box::new(entry))))
            }
            Walk::File { rows, group } => {
                rows.next().map_err(|error| rows.file.failed(*group, error)).transpose()
            }
        }
    }
}

/// Stores the key and the stored form of the next entry.
type Sink<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> Result<(), StoreError>;

/// Takes the entries of a new table, in key order.
pub(crate) struct Appender<'a> {
    sink: Sink<'a>,
    totals: Totals,
    first: Option<Bytes>,
    last: Vec<u8>,
}

impl<'a> Appender<'a> {
    pub(crate) fn new(sink: Sink<'a>) -> Appender<'a> {
        Appender { sink, totals: Totals::default(), first: None, last: Vec::new() }
    }

    pub(crate) fn push(&mut self, key: &[u8], stored: &[u8]) -> Result<(), StoreError> {
        self.totals.add(key, stored);
        self.first.get_or_insert_with(|| Bytes::copy_from_slice(key));
        key.clone_into(&mut self.last);
        (self.sink)(key, stored)
    }

    /// Keys and stored forms so far.
    pub(crate) fn bytes(&self) -> u64 {
        self.totals.bytes
    }

    /// The smallest range with all entries, and their totals; `None` without entries.
    pub(crate) fn finish(self) -> Option<(KeyRange, Totals)> {
        Some((
            KeyRange { start: self.first?, end: Some(KeyRange::successor(&self.last)) },
            self.totals,
        ))
    }
}
