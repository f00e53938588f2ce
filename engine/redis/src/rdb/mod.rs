//! RDB, the serialization format of Redis and Valkey: their files, and the payloads of `DUMP` and `RESTORE`.
//!
//! A value is read and written as a sequence of [`Item`]s, so a collection never has to fit into memory.
//!
//! | file | subject |
//! | --- | --- |
//! | `file`, `payload` | the two containers of values |
//! | `value`, `stream` | the encodings of each type |
//! | `packed` | listpacks and ziplists |
//! | `input`, `lzf`, `checksum` | lengths, strings and the CRC |
//! | `writer` | writing a payload |
//!
//! Invariants, since the bytes may come from any client:
//!
//! * No memory is reserved for an announced length, and every iteration of a loop consumes input.
//! * Memory holds the strings of one item or listpack, and the pending entries of one consumer group.
//!
//! What is absent: the check for repeated members, which needs the whole collection, and the encodings that only release
//! candidates or Redis before 2.6 wrote. This folder uses nothing else of its crate, so that the fuzzer can include it.

mod checksum;
mod file;
mod input;
mod lzf;
mod packed;
mod payload;
mod stream;
mod value;
mod writer;

pub use checksum::crc64;
pub use file::{FileReader, Key, Record};
pub use payload::Payload;
pub use writer::PayloadWriter;

/// The type of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Type {
    String,
    List,
    Set,
    SortedSet,
    Hash,
    Stream,
}

/// A piece of a value. Times are milliseconds since 1970, and the id of a stream entry has its time in the upper half.
///
/// A stream has its entries in ascending order, then `Last`, and then its groups. Each group is followed by its consumers,
/// and each consumer by its pending entries.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Item<'a> {
    /// The value of a string, or an element of a list or set.
    Element(&'a [u8]),
    Field {
        name: &'a [u8],
        value: &'a [u8],
        expires_at_ms: Option<u64>,
    },
    /// A member of a sorted set. The score is never NaN.
    Scored {
        member: &'a [u8],
        score: f64,
    },
    /// An entry of a stream, whose `strings` are alternating fields and values.
    Entry {
        id: u128,
        strings: &'a [&'a [u8]],
    },
    Last {
        id: u128,
        entries_added: i64,
        max_deleted_id: u128,
    },
    Group {
        name: &'a [u8],
        last_id: u128,
        entries_read: Option<i64>,
    },
    Consumer {
        name: &'a [u8],
        seen_ms: u64,
    },
    Pending {
        id: u128,
        delivered_ms: u64,
        deliveries: i64,
    },
    /// Stands for items that were skipped because they exceed the reader's limit.
    TooLarge,
    /// The only item of a value that has no [`Type`], with the name of its type in Redis.
    Foreign(&'a str),
}

impl Item<'_> {
    /// The bytes of the item's strings and numbers.
    pub fn bytes(&self) -> usize {
        match self {
            Item::Element(element) => element.len(),
            Item::Field { name, value, .. } => name.len() + value.len(),
            Item::Scored { member, .. } => member.len() + 8,
            Item::Entry { strings, .. } => strings.iter().fold(16, |sum, it| sum + it.len() + 1),
            Item::Group { name, .. } | Item::Consumer { name, .. } => name.len() + 24,
            Item::Last { .. } | Item::Pending { .. } => 40,
            Item::TooLarge | Item::Foreign(_) => 0,
        }
    }
}

/// Receives the items of a value. Its error ends the reading.
pub type Sink<'a, E> = &'a mut dyn FnMut(Item<'_>) -> Result<(), E>;

/// Why a file or payload cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("it is cut short, or a length in it is damaged")]
    CutShort,
    #[error("it is damaged: {0}")]
    Damaged(&'static str),
    #[error("it is damaged: its checksum is wrong")]
    Checksum,
    #[error("it has the RDB version {0}, which this release does not know")]
    Version(u16),
    #[error("it is damaged, or has a record of type {0}, which this release does not know")]
    UnknownType(u8),
    #[error(transparent)]
    Io(#[from] std::io::Error),
}

/// Redis and Valkey give different meanings to the type numbers that they have added since version 11.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Dialect {
    Redis,
    Valkey,
}

impl Dialect {
    fn of(version: u16) -> Result<Dialect, Error> {
        match version {
            1..=15 => Ok(Dialect::Redis),
            80..=81 => Ok(Dialect::Valkey),
            _ => Err(Error::Version(version)),
        }
    }
}

/// Reports `damage` unless the condition holds.
fn require(condition: bool, damage: &'static str) -> Result<(), Error> {
    if condition { Ok(()) } else { Err(Error::Damaged(damage)) }
}
