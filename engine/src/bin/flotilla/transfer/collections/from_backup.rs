//! Reads the items of a collection from a backup, which contains its head row and its pages in
//! their stored form.
//!
//! The pages follow the head in the order of their numbers, but are needed in tree order. So a
//! large collection's pages are buffered in a temporary file. The layouts of the types are those of
//! `engine/redis/src/commands/collections`.

use std::cell::RefCell;
use std::io::{self, ErrorKind, Read, Seek, SeekFrom, Write};

use bytes::Bytes;
use flotilla::splits::escape_key;
use flotilla_shard::Row;
use flotilla_shard::collection::{self, Collection, Kind, Source, Tree};
use flotilla_shard::pages::PageId;
use tempfile::SpooledTempFile;

use super::part::{Item, Part, PartSplitter, id_text};

/// Pages are kept in memory up to this size.
const MEMORY_BYTES: usize = 64 << 20;

/// The length of the hash with which the stored keys of fields and members begin.
const HASH_BYTES: usize = 4;

/// A stream's trees other than the tree of its entries.
const GROUPS: Tree = Tree(1);
const NAMES: Tree = Tree(3);
const PENDING: Tree = Tree(4);

/// A collection whose rows are being read from a backup.
pub struct StoredCollection {
    db: u8,
    key: Bytes,
    head: Row,
    file: RefCell<SpooledTempFile>,
    /// The number of each page, and its end offset in the file.
    ends: Vec<(u64, u64)>,
}

impl Source for &StoredCollection {
    type Error = io::Error;

    fn page(&self, name: &Bytes) -> io::Result<Option<Bytes>> {
        let place = |id: PageId| self.ends.binary_search_by_key(&id.page, |it| it.0).ok();
        let Some(at) = PageId::of(name).and_then(place) else { return Ok(None) };
        let start = at.checked_sub(1).map_or(0, |before| self.ends[before].1);
        let (mut page, mut file) =
            (vec![0; (self.ends[at].1 - start) as usize], self.file.borrow_mut());
        file.seek(SeekFrom::Start(start))?;
        file.read_exact(&mut page)?;
        Ok(Some(page.into()))
    }

    /// Never used: only changes to a collection draw a number.
    fn draw(&self, _: &[u8]) -> u128 {
        0
    }

    fn broken(&self, _: &[u8]) -> io::Error {
        self.damaged()
    }
}

impl StoredCollection {
    /// Starts the collection `key` of database `db` from its head row.
    pub fn new(db: u8, key: Bytes, head: Row) -> StoredCollection {
        let file = RefCell::new(SpooledTempFile::new(MEMORY_BYTES));
        StoredCollection { db, key, head, file, ends: Vec::new() }
    }

    /// Adds the collection's next page.
    pub fn add(&mut self, page: PageId, value: &[u8]) -> io::Result<()> {
        let start = self.ends.last().map_or(0, |last| last.1);
        self.ends.push((page.page, start + value.len() as u64));
        self.file.get_mut().write_all(value)
    }

    /// Writes the collection as export lines. Call it after all pages were added.
    pub fn write(&self, out: &mut impl Write) -> io::Result<()> {
        let (kind, expires_at_ms) = (Kind::of(self.head.flags), self.head.expires_at_ms);
        let trees = Collection::open(self, self.key.clone(), kind, &self.head.value)?;
        let mut write = |part: Part| part.write(out);
        let mut parts =
            PartSplitter::new(self.db, self.key.to_vec(), kind, expires_at_ms, &mut write);
        let mut push = |item: Option<Item>| parts.push(item.ok_or_else(|| self.damaged())?);
        let mut items = trees.items(Tree(0), 0..u64::MAX, false);
        if kind == Kind::Hash && trees.encoding() == 0 {
            // A small hash keeps its insertion order, by a sequence number at the beginning of each
            // stored value.
            let mut fields = items.collect::<io::Result<Vec<_>>>()?;
            fields.sort_by(|one, other| one.value.cmp(&other.value));
            fields.iter().try_for_each(|field| push(item_of(kind, field)))?;
        } else {
            items.try_for_each(|item| push(item_of(kind, &item?)))?;
        }
        if kind == Kind::Stream {
            push(last_in(trees.meta()))?;
            for group in trees.items(GROUPS, 0..u64::MAX, false) {
                push_group(&trees, &group?, &mut push)?;
            }
        }
        parts.end(expires_at_ms)
    }

    fn damaged(&self) -> io::Error {
        let text = format!("the collection `{}` is damaged", escape_key(&self.key));
        io::Error::new(ErrorKind::InvalidData, text)
    }
}

/// Converts a stored item of a collection's first tree to an export item; `None` if it is
/// malformed.
fn item_of(kind: Kind, collection::Item { key, value }: &collection::Item) -> Option<Item> {
    let name = || key.get(HASH_BYTES..).map(<[u8]>::to_vec);
    Some(match kind {
        Kind::Hash => vec![name()?, value.get(1 + usize::from(*value.first()?)..)?.to_vec()],
        Kind::Set => vec![name()?],
        Kind::SortedSet => {
            let score = format!("{:?}", f64::from_be_bytes(*value.first_chunk()?));
            vec![name()?, score.strip_suffix(".0").unwrap_or(&score).into()]
        }
        Kind::List | Kind::String => vec![value.to_vec()],
        Kind::Stream => {
            let mut rest = &value[..];
            let mut entry = vec![b"entry".to_vec(), id_at(key, 0)?];
            for _ in 0..take_length(&mut rest)? {
                let length = take_length(&mut rest)?;
                entry.push(rest.split_off(..length)?.to_vec());
            }
            entry
        }
    })
}

/// Decodes a varint length: seven bits per byte, the lowest first.
fn take_length(input: &mut &[u8]) -> Option<usize> {
    let mut length = 0;
    for shift in (0..32).step_by(7) {
        let byte = *input.split_off_first()?;
        length |= usize::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(length);
        }
    }
    None
}

fn id_at(bytes: &[u8], at: usize) -> Option<Vec<u8>> {
    Some(id_text(u128::from_be_bytes(*bytes.get(at..)?.first_chunk()?)))
}

fn number_at(bytes: &[u8], at: usize) -> Option<Vec<u8>> {
    Some(i64::from_be_bytes(*bytes.get(at..)?.first_chunk()?).to_string().into_bytes())
}

/// Builds a stream's `last` item from the metadata in its head, which is empty until the stream
/// first changes.
fn last_in(meta: &[u8]) -> Option<Item> {
    let meta = if meta.is_empty() { &[0; 56] } else { meta };
    Some(vec![b"last".to_vec(), id_at(meta, 0)?, number_at(meta, 48)?, id_at(meta, 32)?])
}

/// Emits the items for a stream's consumer group, its consumers and its pending entries.
fn push_group(
    trees: &Collection<&StoredCollection>,
    group: &collection::Item,
    push: &mut dyn FnMut(Option<Item>) -> io::Result<()>,
) -> io::Result<()> {
    let (name, number) = (group.key.to_vec(), group.value.get(..8).unwrap_or_default());
    let read = number_at(&group.value, 24).filter(|read| read != b"-1");
    let item = |id| [b"group".to_vec(), name.clone(), id].into_iter().chain(read).collect();
    push(id_at(&group.value, 8).map(item))?;
    let own = |tree| -> io::Result<_> {
        let items = trees.items(tree, trees.rank(tree, number)?..u64::MAX, false);
        Ok(items.take_while(|item| item.as_ref().map_or(true, |it| it.key.starts_with(number))))
    };
    for consumer in own(NAMES)? {
        push(Some(vec![b"consumer".to_vec(), name.clone(), consumer?.value.to_vec()]))?;
    }
    for pending in own(PENDING)? {
        let collection::Item { key, value } = pending?;
        let consumer = trees.get(NAMES, &[number, value.get(..8).unwrap_or_default()].concat())?;
        let item = || {
            let (id, time, count) =
                (id_at(&key, 8)?, number_at(&value, 8)?, number_at(&value, 16)?);
            Some(vec![b"pending".to_vec(), name.clone(), id, consumer?.to_vec(), time, count])
        };
        push(item())?;
    }
    Ok(())
}
