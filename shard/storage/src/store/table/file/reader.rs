//! Reads one table file: lookups, scans in both directions, and the totals of a key range.
//!
//! A block that cannot be read fails every request for a key that it may have, and no other.

use std::io;
use std::ops::Range;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;

use super::block::Block;
use super::descriptor::Descriptor;
use super::folder::TableFolder;
use super::layout::{Address, Child, FOOTER_BYTES, Footer, Seal, decode_summary};
use super::read_ahead::ReadAhead;
use super::writer::BLOCK_BYTES;
use crate::GroupId;
use crate::range::KeyRange;
use crate::store::error::StoreError;
use crate::store::table::summary::{LargeRow, Summary};
use crate::store::table::totals::Totals;
use crate::store::table::{Entry, TableId, bloom};

/// The root, an index and a block of rows.
const DEPTH: usize = 3;
/// A scan adds only its first blocks to the cache, so that merges and long scans do not displace what lookups need.
const CACHED_BLOCKS_OF_SCAN: usize = 3;
/// LZ4 cannot shrink its input further than by this factor.
const COMPRESSION_MAX: u64 = 255;

/// Why a part of a table file could not be read.
#[derive(Debug)]
pub(crate) enum ReadError {
    /// The file is not what was written, or the disk cannot read it.
    Damage(String),
    /// The process lacks descriptors, memory or permissions, which says nothing about the content.
    Io(io::Error),
    /// The store is closed.
    Closed,
}

fn malformed() -> ReadError {
    ReadError::Damage("a block is malformed".to_owned())
}

/// A complete table file. It stays on the disk at least as long as this value lives.
pub(crate) struct TableFile {
    pub(super) folder: Arc<TableFolder>,
    pub(crate) id: TableId,
    pub(crate) seal: Seal,
    pub(super) descriptor: Descriptor,
    /// Footer and root stay in memory from their first use: about 200 bytes for each MiB of rows.
    pub(super) top: OnceLock<(Footer, Arc<Block>)>,
    summary: OnceLock<Summary>,
}

impl TableFile {
    pub(super) fn new(folder: Arc<TableFolder>, id: TableId, seal: Seal) -> TableFile {
        let (descriptor, top, summary) = Default::default();
        TableFile { folder, id, seal, descriptor, top, summary }
    }

    /// The entry under `key`, whose [`bloom::hash`] is `hash`.
    pub(crate) fn get(&self, key: &[u8], hash: u64) -> Result<Option<Entry>, ReadError> {
        let Some(index) = self.index_for(key, hash)? else { return Ok(None) };
        let rows = self.block(child_for(&index, key)?.address, Block::parse, true)?;
        let at = rows.floor(key).filter(|at| rows.key(*at) == key);
        Ok(at.map(|at| Entry::File(rows, at)))
    }

    /// Where the entry under `key` probably lies, judged without reading it. The inner `None` stands for a small entry.
    pub(crate) fn find_large(
        &self,
        key: &[u8],
        hash: u64,
    ) -> Result<Option<Option<LargeRow>>, ReadError> {
        let Some(index) = self.index_for(key, hash)? else { return Ok(None) };
        let at = index.floor(key).ok_or_else(malformed)?;
        let Address { offset, plain_bytes, .. } = child_at(&index, at)?.address;
        if u64::from(plain_bytes) <= BLOCK_BYTES {
            return Ok(Some(None));
        }
        // Such a block has one row, whose key begins with that of the index. This exposes most errors of the filter.
        let row = LargeRow { block: (self.id, offset), bytes: plain_bytes.into() };
        Ok(key.starts_with(index.key(at)).then_some(Some(row)))
    }

    /// A key until which no large row follows from `key` on; `None` if none follows at all. Reads one index.
    pub(crate) fn small_until(&self, key: &[u8]) -> Result<Option<Bytes>, ReadError> {
        let root = &self.top()?.1;
        let section = root.floor(key).ok_or_else(malformed)?;
        let index = self.block(child_at(root, section)?.address, Block::parse, true)?;
        for at in index.floor(key).ok_or_else(malformed)?..index.len() {
            if u64::from(child_at(&index, at)?.address.plain_bytes) > BLOCK_BYTES {
                return Ok(Some(Bytes::copy_from_slice(index.key(at))));
            }
        }
        Ok(self.section_keys(section)?.end)
    }

    /// The index of the section for `key`, unless its filter lacks the key.
    fn index_for(&self, key: &[u8], hash: u64) -> Result<Option<Arc<Block>>, ReadError> {
        let section = child_for(&self.top()?.1, key)?;
        match self.block(section.filter.ok_or_else(malformed)?, Block::of_bits, true) {
            Ok(filter) if !bloom::may_have(filter.bytes(), hash) => return Ok(None),
            Ok(_) => {}
            // The rows can be found without the filter, and the next merge writes a new one.
            Err(ReadError::Damage(_)) => self.folder.corruptions_total.inc(),
            Err(error) => return Err(error),
        }
        self.block(section.address, Block::parse, true).map(Some)
    }

    /// False if a filter in memory shows that the file lacks `key`. Never reads the disk.
    pub(crate) fn may_have(&self, key: &[u8], hash: u64) -> bool {
        let address = self.top.get().and_then(|(_, root)| child_for(root, key).ok()?.filter);
        let filter = address.and_then(|address| self.folder.cache.get(self.id, address));
        filter.is_none_or(|filter| bloom::may_have(filter.bytes(), hash))
    }

    /// The entries in `range`.
    pub(crate) fn walk(
        self: &Arc<Self>,
        range: KeyRange,
        reverse: bool,
    ) -> Result<FileWalk, ReadError> {
        let root = &self.top()?.1;
        let mut path = Vec::with_capacity(DEPTH);
        path.push((root.clone(), root.span(&range, true)));
        Ok(FileWalk {
            file: self.clone(),
            range,
            reverse,
            path,
            blocks: 0,
            uses_cache: true,
            ahead: ReadAhead::default(),
        })
    }

    /// The earliest expiry in each section; 0 where the file does not record it.
    pub(crate) fn section_expiries_ms(&self) -> Result<Vec<u64>, ReadError> {
        let root = &self.top()?.1;
        (0..root.len()).map(|at| Ok(child_at(root, at)?.earliest_expiry_ms.unwrap_or(0))).collect()
    }

    /// The keys that a section may have.
    pub(crate) fn section_keys(&self, section: usize) -> Result<KeyRange, ReadError> {
        let root = &self.top()?.1;
        let bound = |at| (at < root.len()).then(|| Bytes::copy_from_slice(root.key(at)));
        Ok(KeyRange::new(bound(section).ok_or_else(malformed)?, bound(section + 1)))
    }

    /// The totals of the entries in `range`. Reads one block of rows for each bound.
    pub(crate) fn totals_in(&self, range: &KeyRange) -> Result<Totals, ReadError> {
        let mut totals = match &range.end {
            Some(end) => self.totals_below(end)?,
            None => self.top()?.0.totals,
        };
        totals.remove_all(&self.totals_below(&range.start)?);
        Ok(totals)
    }

    fn totals_below(&self, key: &[u8]) -> Result<Totals, ReadError> {
        let (mut rows, mut totals) = (self.top()?.1.clone(), Totals::default());
        for _ in 1..DEPTH {
            let at = rows.floor(key).ok_or_else(malformed)?;
            let child = child_at(&rows, at)?;
            // At its first key a block is not read, so that a bad one can be cut out of a clip.
            if rows.key(at) == key {
                return Ok(child.before);
            }
            (rows, totals) = (self.block(child.address, Block::parse, true)?, child.before);
        }
        (0..rows.count_below(key)).for_each(|at| totals.add(rows.key(at), rows.value(at)));
        Ok(totals)
    }

    /// What the entries do to older levels, as estimated when they were written.
    pub(crate) fn summary(&self) -> Result<&Summary, ReadError> {
        if let Some(summary) = self.summary.get() {
            return Ok(summary);
        }
        let summary = decode_summary(&self.read(self.top()?.0.summary)?).ok_or_else(malformed)?;
        Ok(self.summary.get_or_init(|| summary))
    }

    /// Counts a failure of a reader of `group`, and returns the error that names shard and file.
    pub(crate) fn failed(&self, group: GroupId, error: ReadError) -> StoreError {
        match error {
            ReadError::Damage(what) => {
                self.folder.corruptions_total.inc();
                StoreError::Corrupt { group, table: self.id.name(), what }
            }
            ReadError::Io(error) => self.folder.file_error(self.id, error),
            ReadError::Closed => StoreError::Reopened,
        }
    }

    pub(super) fn top(&self) -> Result<&(Footer, Arc<Block>), ReadError> {
        if let Some(top) = self.top.get() {
            return Ok(top);
        }
        let footer = self.footer()?;
        let root = Block::parse(self.read(footer.root)?).ok_or_else(malformed)?;
        Ok(self.top.get_or_init(|| (footer, Arc::new(root))))
    }

    pub(super) fn footer(&self) -> Result<Footer, ReadError> {
        Footer::decode(&self.fetch(self.footer_address())?).ok_or_else(malformed)
    }

    pub(super) fn footer_address(&self) -> Address {
        let (bytes, Seal { file_bytes, checksum, .. }) = (FOOTER_BYTES as u32, self.seal);
        let offset = file_bytes.saturating_sub(bytes.into());
        Address { offset, stored_bytes: bytes, plain_bytes: bytes, checksum }
    }

    /// A block from the cache or from the disk. `keeps`: add it to the cache.
    pub(super) fn block(
        &self,
        address: Address,
        parse: fn(Vec<u8>) -> Option<Block>,
        keeps: bool,
    ) -> Result<Arc<Block>, ReadError> {
        let TableFolder { cache, metrics, .. } = &*self.folder;
        if let Some(block) = cache.get(self.id, address) {
            metrics.cache_hits_total.inc_by(u64::from(keeps));
            return Ok(block);
        }
        let block = Arc::new(parse(self.read(address)?).ok_or_else(malformed)?);
        if keeps {
            metrics.cache_misses_total.inc();
            cache.insert(self.id, address, block.clone());
        }
        Ok(block)
    }

    /// Refuses an address that would take more memory than the file can fill.
    pub(super) fn check_address(&self, address: Address) -> Result<(), ReadError> {
        let Address { offset, stored_bytes, plain_bytes, .. } = address;
        let fits = offset.saturating_add(stored_bytes.into()) <= self.seal.file_bytes
            && u64::from(plain_bytes) <= u64::from(stored_bytes) * COMPRESSION_MAX;
        fits.then_some(()).ok_or_else(malformed)
    }

    /// The verified and decompressed bytes of a block.
    fn read(&self, address: Address) -> Result<Vec<u8>, ReadError> {
        self.check_address(address)?;
        let (stored, Address { stored_bytes, plain_bytes, .. }) = (self.fetch(address)?, address);
        if stored_bytes == plain_bytes {
            return Ok(stored);
        }
        let plain = lz4_flex::block::decompress(&stored, plain_bytes as usize).ok();
        plain.filter(|plain| plain.len() == plain_bytes as usize).ok_or_else(malformed)
    }

    /// Only a hint: the read that follows reports a file that cannot be opened.
    pub(super) fn prefetch(&self, window: Option<Range<u64>>) {
        if let Some(window) = window
            && let Ok(file) = self.folder.open(self)
        {
            file.prefetch(window.start, window.end - window.start);
        }
    }
}

impl Drop for TableFile {
    fn drop(&mut self) {
        // Windows removes only closed files.
        self.descriptor.close();
        self.folder.release(self.id);
    }
}

pub(super) fn child_at(index: &Block, at: usize) -> Result<Child, ReadError> {
    Child::decode(index.value(at)).ok_or_else(malformed)
}

pub(super) fn child_for(index: &Block, key: &[u8]) -> Result<Child, ReadError> {
    child_at(index, index.floor(key).ok_or_else(malformed)?)
}

/// A scan of a table file. It reads no block that lies wholly outside of its range.
pub(crate) struct FileWalk {
    pub(crate) file: Arc<TableFile>,
    range: KeyRange,
    reverse: bool,
    /// The blocks from the root to the current one, each with the entries that are left.
    path: Vec<(Arc<Block>, Range<usize>)>,
    blocks: usize,
    uses_cache: bool,
    ahead: ReadAhead,
}

impl FileWalk {
    /// Makes the scan read from the disk also what is in memory, so that it finds damage before a restart would.
    pub(crate) fn past_cache(self) -> FileWalk {
        if let Err(ReadError::Damage(_)) = self.file.footer().and_then(|it| self.file.read(it.root))
        {
            self.file.folder.corruptions_total.inc();
        }
        FileWalk { uses_cache: false, ..self }
    }

    /// The next entry. After an error the scan stays before the block that failed.
    #[inline]
    pub(crate) fn next(&mut self) -> Result<Option<Entry>, ReadError> {
        loop {
            let depth = self.path.len();
            let Some((block, left)) = self.path.last_mut() else { return Ok(None) };
            let mut rest = left.clone();
            let Some(at) = (if self.reverse { rest.next_back() } else { rest.next() }) else {
                self.path.pop();
                continue;
            };
            if depth == DEPTH {
                *left = rest;
                return Ok(Some(Entry::File(block.clone(), at)));
            }
            let keeps = self.blocks < CACHED_BLOCKS_OF_SCAN;
            let address = child_at(block, at)?.address;
            if !keeps && depth + 1 == DEPTH {
                self.file.prefetch(self.ahead.window(address, self.reverse));
            }
            let child = match self.uses_cache {
                true => self.file.block(address, Block::parse, keeps)?,
                false => Arc::new(Block::parse(self.file.read(address)?).ok_or_else(malformed)?),
            };
            *left = rest;
            self.blocks += 1;
            let span = child.span(&self.range, depth + 1 < DEPTH);
            self.path.push((child, span));
        }
    }
}
