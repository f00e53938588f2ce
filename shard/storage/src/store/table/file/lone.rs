//! A table file in memory and without a store, for the fuzzer.

use std::path::Path;
use std::sync::Arc;

use super::folder::TableFolder;
use super::layout::{FOOTER_BYTES, Seal};
use super::reader::TableFile;
use super::writer::FileWriter;
use crate::range::KeyRange;
use crate::sim::SimFs;
use crate::store::metrics::StoreMetrics;
use crate::store::table::summary::Summary;
use crate::store::table::{TableId, bloom};
use crate::store::table_place::TablePlace;

/// Any bytes, read as a table file. Its methods return `None` for damage.
pub struct LoneTable(Arc<TableFile>);

fn folder(fs: &SimFs) -> Arc<TableFolder> {
    let place = TablePlace::simulated(Arc::new(fs.clone()), Path::new("/"));
    TableFolder::new(Some(place), None, 1 << 20, &StoreMetrics::new()).expect("the disk is empty")
}

impl LoneTable {
    /// The file with these entries, whose keys must ascend. `table_bytes` determines the size of its blocks.
    pub fn encode(entries: &[(Vec<u8>, Vec<u8>)], table_bytes: u64) -> Option<Vec<u8>> {
        let fs = SimFs::new(1);
        let folder = folder(&fs);
        let mut writer = FileWriter::new(&folder, table_bytes);
        entries.iter().try_for_each(|(key, stored)| writer.push(key, stored)).ok()?;
        fs.content(&folder.path_of(writer.finish(&Summary::default()).ok()?.id)).ok()
    }

    /// Opens `content` with a seal that fits it.
    pub fn new(content: &[u8]) -> LoneTable {
        let (fs, id) = (SimFs::new(1), TableId::FIRST_FILE);
        let folder = folder(&fs);
        fs.put(&folder.path_of(id), content);
        let checksum = crc32c::crc32c(&content[content.len().saturating_sub(FOOTER_BYTES)..]);
        LoneTable(
            folder.hold(id, Seal { file_bytes: content.len() as u64, row_bytes: 0, checksum }),
        )
    }

    /// Reads the summary and every block.
    pub fn check(&self) -> Option<()> {
        self.0.summary().and(self.0.check(&KeyRange::whole())).ok()
    }

    /// The entry under `key`.
    pub fn get(&self, key: &[u8]) -> Option<Option<Vec<u8>>> {
        Some(self.0.get(key, bloom::hash(key)).ok()?.map(|entry| entry.stored().to_vec()))
    }

    /// The keys in `range`, up to the first damage.
    pub fn keys(&self, range: &KeyRange, reverse: bool) -> impl Iterator<Item = Vec<u8>> {
        let mut walk = self.0.walk(range.clone(), reverse).ok();
        std::iter::from_fn(move || Some(walk.as_mut()?.next().ok()??.key().to_vec()))
    }

    /// The number of entries in `range`, according to the indexes.
    pub fn count(&self, range: &KeyRange) -> Option<u64> {
        Some(self.0.totals_in(range).ok()?.rows)
    }
}
