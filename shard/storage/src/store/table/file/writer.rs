//! Writes one table file, from its first row to its durable footer.

use std::io;
use std::mem::take;
use std::sync::Arc;

use flotilla_mutation::all::{Mutation, planted};

use super::block::{LENGTHS_BYTES, put_entry};
use super::folder::TableFolder;
use super::layout::{Address, Child, Footer, Seal, encode_summary};
use super::reader::TableFile;
use crate::fs::File;
use crate::store::error::StoreError;
use crate::store::row;
use crate::store::table::summary::Summary;
use crate::store::table::totals::Totals;
use crate::store::table::{TableId, bloom};

/// A lookup reads and decompresses one block of rows.
pub(super) const BLOCK_BYTES: u64 = 8 << 10;
/// Rows that share an index and a filter. Both then have a few KiB, so loading one costs no more than loading a block.
const SECTION_BYTES: u64 = 512 << 10;
/// After so many blocks in a row that did not shrink, only every such block is tried, until one does.
const COMPRESSION_PROBE_BLOCKS: u32 = 8;

const BUFFER_BYTES: usize = 256 << 10;
/// The journal's fsyncs wait for whatever the disk is writing, so a file is synced in pieces.
const UNSYNCED_BYTES_MAX: u64 = 2 << 20;

/// A block of rows or an index that is being filled.
#[derive(Default)]
struct OpenBlock {
    bytes: Vec<u8>,
    /// A key above all earlier rows, and not above the first row here.
    separator: Vec<u8>,
    before: Totals,
}

/// A table file that is being written. Dropping it unfinished removes the file; after an error it must be dropped.
pub(crate) struct FileWriter {
    output: Output,
    block_bytes: usize,
    section_bytes: u64,
    rows: OpenBlock,
    section: OpenBlock,
    root: Vec<u8>,
    /// Hashes of the keys of the open section.
    hashes: Vec<u64>,
    /// Of the open section; `None` if the file does not record it.
    earliest_expiry_ms: Option<u64>,
    last: Vec<u8>,
    totals: Totals,
}

impl FileWriter {
    /// Begins a file for about `table_bytes` of rows. The disk is not touched before there is something to write.
    pub(crate) fn new(folder: &Arc<TableFolder>, table_bytes: u64) -> FileWriter {
        let (file, buffer, written, synced) = Default::default();
        FileWriter {
            output: Output {
                folder: folder.clone(),
                id: folder.new_id(),
                file,
                buffer,
                written,
                synced,
                plain_blocks: 0,
            },
            block_bytes: BLOCK_BYTES.min(table_bytes / 16) as usize,
            section_bytes: SECTION_BYTES.min(table_bytes / 4),
            rows: OpenBlock::default(),
            section: OpenBlock::default(),
            root: Vec::new(),
            hashes: Vec::new(),
            earliest_expiry_ms: None,
            last: Vec::new(),
            totals: Totals::default(),
        }
    }

    /// Makes each section record its earliest expiry.
    pub(crate) fn with_expiries(self) -> FileWriter {
        FileWriter { earliest_expiry_ms: Some(u64::MAX), ..self }
    }

    pub(crate) fn id(&self) -> TableId {
        self.output.id
    }

    /// Appends an entry.
    ///
    /// # Panics
    ///
    /// If `key` is not above the last one: lookups would miss rows.
    pub(crate) fn push(&mut self, key: &[u8], stored: &[u8]) -> Result<(), StoreError> {
        if self.totals.rows > 0 {
            assert!(key > &self.last[..], "the keys of a table file must ascend");
            if self.rows.bytes.len() + LENGTHS_BYTES + key.len() + stored.len() > self.block_bytes {
                self.begin_block(key)?;
            }
        }
        put_entry(&mut self.rows.bytes, key, stored);
        self.hashes.push(bloom::hash(key));
        if let (Some(earliest_ms), Some(at_ms)) =
            (&mut self.earliest_expiry_ms, row::expiry_ms(stored))
        {
            *earliest_ms = at_ms.min(*earliest_ms);
        }
        self.totals.add(key, stored);
        key.clone_into(&mut self.last);
        Ok(())
    }

    fn begin_block(&mut self, first: &[u8]) -> Result<(), StoreError> {
        self.end_block()?;
        let common = self.last.iter().zip(first).take_while(|(a, b)| a == b).count();
        first[..=common].clone_into(&mut self.rows.separator);
        self.rows.before = self.totals;
        if self.totals.bytes - self.section.before.bytes >= self.section_bytes {
            self.end_section()?;
            self.section.separator.clone_from(&self.rows.separator);
            self.section.before = self.totals;
        }
        Ok(())
    }

    fn end_block(&mut self) -> Result<(), StoreError> {
        let address = self.output.add_compressed(&self.rows.bytes)?;
        self.rows.bytes.clear();
        let child =
            Child { address, before: self.rows.before, filter: None, earliest_expiry_ms: None };
        put_entry(&mut self.section.bytes, &self.rows.separator, &child.encode());
        Ok(())
    }

    fn end_section(&mut self) -> Result<(), StoreError> {
        let filter = Some(self.output.add(&bloom::build(&take(&mut self.hashes)))?);
        let address = self.output.add(&take(&mut self.section.bytes))?;
        let earliest_expiry_ms =
            self.earliest_expiry_ms.as_mut().map(|it| std::mem::replace(it, u64::MAX));
        let child = Child { address, before: self.section.before, filter, earliest_expiry_ms };
        put_entry(&mut self.root, &self.section.separator, &child.encode());
        Ok(())
    }

    /// Makes the content of the file durable. Its name becomes durable with the next commit.
    pub(crate) fn finish(mut self, summary: &Summary) -> Result<Arc<TableFile>, StoreError> {
        self.end_block()?;
        self.end_section()?;
        let output = &mut self.output;
        let (summary, root) = (output.add(&encode_summary(summary))?, output.add(&self.root)?);
        let footer = output.add(&Footer { root, summary, totals: self.totals }.encode())?;
        output.flush(!planted(Mutation::CommitUnsyncedTableFile))?;
        output.file = None;
        let seal = Seal {
            file_bytes: output.written,
            row_bytes: self.totals.bytes,
            checksum: footer.checksum,
        };
        Ok(output.folder.add(output.id, seal))
    }
}

/// The bytes of the file, buffered.
struct Output {
    folder: Arc<TableFolder>,
    id: TableId,
    /// The unfinished file, once it exists.
    file: Option<Arc<dyn File>>,
    buffer: Vec<u8>,
    written: u64,
    synced: u64,
    /// The number of blocks of rows since the last one that was compressed.
    plain_blocks: u32,
}

impl Output {
    fn add(&mut self, plain: &[u8]) -> Result<Address, StoreError> {
        let start = self.buffer.len();
        self.buffer.extend_from_slice(plain);
        self.added(start, plain.len())
    }

    /// Compresses the block if that saves an eighth, which is worth the time of its readers.
    fn add_compressed(&mut self, plain: &[u8]) -> Result<Address, StoreError> {
        self.plain_blocks += 1;
        if self.plain_blocks > COMPRESSION_PROBE_BLOCKS
            && !self.plain_blocks.is_multiple_of(COMPRESSION_PROBE_BLOCKS)
        {
            return self.add(plain);
        }
        let start = self.buffer.len();
        self.buffer.resize(start + lz4_flex::block::get_maximum_output_size(plain.len()), 0);
        let bytes = lz4_flex::block::compress_into(plain, &mut self.buffer[start..]);
        let bytes = bytes.ok().filter(|bytes| *bytes < plain.len() - plain.len() / 8);
        self.buffer.truncate(start + bytes.unwrap_or(0));
        if bytes.is_none() {
            return self.add(plain);
        }
        self.plain_blocks = 0;
        self.added(start, plain.len())
    }

    /// The address of the block that fills the buffer from `start` on.
    fn added(&mut self, start: usize, plain_bytes: usize) -> Result<Address, StoreError> {
        let address = Address {
            offset: self.written + start as u64,
            stored_bytes: (self.buffer.len() - start) as u32,
            plain_bytes: u32::try_from(plain_bytes).expect("rows stay far below 4 GiB"),
            checksum: crc32c::crc32c(&self.buffer[start..]),
        };
        if self.buffer.len() >= BUFFER_BYTES {
            self.flush(false)?;
        }
        Ok(address)
    }

    fn flush(&mut self, must_sync: bool) -> Result<(), StoreError> {
        self.write_buffer(must_sync).map_err(|error| self.folder.file_error(self.id, error))
    }

    fn write_buffer(&mut self, must_sync: bool) -> io::Result<()> {
        let file = match &self.file {
            Some(file) => file,
            None => self.file.insert(self.folder.create(self.id)?),
        };
        for piece in self.buffer.chunks(UNSYNCED_BYTES_MAX as usize) {
            if self.written - self.synced >= UNSYNCED_BYTES_MAX {
                file.sync_data()?;
                self.synced = self.written;
            }
            file.write_all_at(piece, self.written)?;
            self.written += piece.len() as u64;
            self.folder.metrics.written_bytes_total.inc_by(piece.len() as u64);
        }
        self.buffer.clear();
        if must_sync { file.sync_data() } else { Ok(()) }
    }
}

impl Drop for Output {
    fn drop(&mut self) {
        // No commit can have named an unfinished file, and a full disk needs its space now.
        if self.file.take().is_some() {
            self.folder.remove(self.id);
        }
    }
}
