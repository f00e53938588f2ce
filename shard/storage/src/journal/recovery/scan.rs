//! Finds the batches in the bytes of one segment, and checks each record.
//!
//! Independent of other segments. Accepts any bytes: damage, stale batches, zeros, garbage.

use std::collections::HashMap;
use std::io;

use bytes::Bytes;

use crate::fs::File;
use crate::journal::format::batch::{
    DirectoryEntry, End, HEADER_BYTES, Header, HeaderSearch, Kind, decode_directory,
};
use crate::journal::format::record::{is_well_formed, term_starts};
use crate::journal::options::BLOCK_BYTES;

/// A record that the scan found in the directory of its batch.
pub(super) struct ScannedRecord {
    pub entry: DirectoryEntry,
    content: Content,
}

// Recovery holds all records of the journal at once, which may be millions.
const _: () = assert!(size_of::<ScannedRecord>() <= 64);

/// What recovery keeps of a payload. The bytes of entries stay on disk, and the rare cases are boxed.
enum Content {
    Damaged,
    /// The term of all entries.
    Term(u64),
    /// (index, term) of the first entry of each run of equal terms.
    #[expect(clippy::box_collection, reason = "a thin pointer keeps every record small")]
    Terms(Box<Vec<(u64, u64)>>),
    Payload(Box<Bytes>),
}

impl ScannedRecord {
    /// True if the payload matches its CRC, and is well formed.
    pub(super) fn is_intact(&self) -> bool {
        !matches!(self.content, Content::Damaged)
    }

    /// The payload of an intact record without entries.
    pub(super) fn payload(&self) -> Option<&Bytes> {
        match &self.content {
            Content::Payload(payload) => Some(payload),
            _ => None,
        }
    }

    /// Yields (index, term) of the first entry of each run of equal terms, in ascending order.
    pub(super) fn terms(&self) -> impl Iterator<Item = (u64, u64)> + '_ {
        let (only, several): (_, &[_]) = match &self.content {
            Content::Term(term) => (Some((self.entry.first, *term)), &[]),
            Content::Terms(starts) => (None, starts),
            Content::Damaged | Content::Payload(_) => (None, &[]),
        };
        only.into_iter().chain(several.iter().copied())
    }
}

/// A batch whose header or footer is intact.
pub(super) struct ScannedBatch {
    pub header: Header,
    /// `None` if both directories are lost.
    pub records: Option<Vec<ScannedRecord>>,
    /// The header, the footer or a copy of the directory is damaged.
    pub end_damaged: bool,
}

impl ScannedBatch {
    /// True if all records are intact.
    pub(super) fn is_whole(&self) -> bool {
        self.records.as_ref().is_some_and(|records| records.iter().all(ScannedRecord::is_intact))
    }
}

/// Batches of a segment, by offset.
pub(super) struct ScannedSegment {
    pub batches: Vec<ScannedBatch>,
    /// Format version of the batch at offset 0, if this program does not support it.
    pub other_version: Option<u16>,
}

/// Number of attempts to read a block before it counts as unreadable.
const READ_ATTEMPTS: u32 = 3;

/// Reads a whole file into `content`. Returns the offsets of unreadable blocks, which are zeroed in
/// `content`: they count as damage and affect only the groups with records in them.
///
/// The caller reuses `content` for all files: allocating new memory for each file takes several
/// times as long as checking its bytes.
pub(super) fn read_whole(file: &dyn File, content: &mut Vec<u8>) -> io::Result<Vec<u64>> {
    let length = usize::try_from(file.len()?).map_err(|_| io::ErrorKind::FileTooLarge)?;
    if content.len() < length {
        // Unlike `resize`, `vec!` does not write the zeros, which takes a third of a second per
        // segment in an unoptimized build.
        *content = vec![0; length];
    }
    content.truncate(length);
    let mut unread = Vec::new();
    match file.read_at(content, 0) {
        Ok(count) => content.truncate(count),
        Err(error) => {
            tracing::error!(%error, "a journal segment cannot be read in one piece");
            for (at, block) in content.chunks_mut(BLOCK_BYTES).enumerate() {
                let offset = (at * BLOCK_BYTES) as u64;
                let read = (0..READ_ATTEMPTS).find_map(|_| file.read_at(block, offset).ok());
                // Clear the previous file's bytes from the buffer, so that they are not taken for
                // data of this file.
                block[read.unwrap_or(0)..].fill(0);
                if read.is_none() {
                    unread.push(offset);
                }
            }
        }
    }
    Ok(unread)
}

/// Finds the batches in the content of segment `number`.
pub(super) fn scan(number: u64, content: &[u8]) -> ScannedSegment {
    let mut segment = ScannedSegment { batches: Vec::new(), other_version: None };
    let mut found: Vec<(Header, bool)> = Vec::new();
    let mut at = 0;
    // End of the last batch found: the batch of a footer must not begin before this offset.
    let mut free_from = 0;
    while at + BLOCK_BYTES <= content.len() {
        match Header::find(content, at, End::Head, number) {
            HeaderSearch::Header(header) => {
                at += header.length as usize;
                free_from = at;
                found.push((header, true));
                continue;
            }
            HeaderSearch::OtherVersion(version) if at == 0 => segment.other_version = Some(version),
            _ => {}
        }
        at += BLOCK_BYTES;
        let foot = at - HEADER_BYTES;
        if let HeaderSearch::Header(header) = Header::find(content, foot, End::Foot, number)
            && header.offset as usize >= free_from
        {
            free_from = at;
            found.push((header, false));
        }
    }
    let nonce = boot_nonce(&found);
    segment.batches = found
        .into_iter()
        .filter(|(header, _)| Some(header.boot_nonce) == nonce)
        .map(|(header, has_head)| read_batch(header, has_head, content))
        .collect();
    segment
}

/// Returns the boot nonce that all batches of a segment must share: the nonce of the batch at
/// offset 0, or if that batch is lost, the most frequent nonce.
///
/// Block-aligned user data could look like a batch and survive in a recycled file. The nonce keeps
/// such data out of the log.
fn boot_nonce(found: &[(Header, bool)]) -> Option<u64> {
    if let Some((header, _)) = found.first()
        && header.offset == 0
    {
        return Some(header.boot_nonce);
    }
    let mut counts: HashMap<u64, usize> = HashMap::new();
    for (header, _) in found {
        *counts.entry(header.boot_nonce).or_default() += 1;
    }
    counts.into_iter().max_by_key(|(nonce, count)| (*count, *nonce)).map(|(nonce, _)| nonce)
}

fn read_batch(header: Header, has_head: bool, content: &[u8]) -> ScannedBatch {
    let start = header.offset as usize;
    let end = start + header.length as usize;
    let batch = &content[start..end];
    let head = decode_directory(&header, batch, End::Head);
    let foot = decode_directory(&header, batch, End::Foot);
    let has_foot = Header::find(content, end - HEADER_BYTES, End::Foot, header.segment)
        == HeaderSearch::Header(header);
    let end_damaged = !has_head || !has_foot || head.is_none() || foot.is_none();
    let records = head.or(foot).map(|directory| {
        directory.into_iter().map(|entry| read_record(&header, entry, batch)).collect()
    });
    ScannedBatch { header, records, end_damaged }
}

fn read_record(header: &Header, entry: DirectoryEntry, batch: &[u8]) -> ScannedRecord {
    let start = header.body_start() + entry.offset as usize;
    let payload = &batch[start..start + entry.length as usize];
    let intact = crc32c::crc32c(payload) == entry.crc
        && match entry.kind {
            Kind::Entries => is_well_formed(payload, entry.count),
            Kind::Base => payload.len() == 8,
            _ => true,
        };
    let content = if !intact {
        Content::Damaged
    } else if entry.kind == Kind::Entries {
        match &term_starts(payload, entry.count, entry.first)[..] {
            [(_, term)] => Content::Term(*term),
            starts => Content::Terms(Box::new(starts.to_vec())),
        }
    } else {
        Content::Payload(Box::new(Bytes::copy_from_slice(payload)))
    };
    ScannedRecord { entry, content }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fs::FileSystem;
    use crate::sim::SimFs;
    use std::path::Path;

    #[test]
    fn nothing_of_a_file_shows_in_the_next_one() {
        const BLOCK: usize = BLOCK_BYTES;
        let fs = SimFs::new(1);
        let mut content = Vec::new();
        for (name, byte, blocks, lost) in
            [("a", 7, 4, None), ("b", 8, 3, Some(1)), ("c", 9, 2, None), ("d", 10, 5, Some(4))]
        {
            let path = Path::new(name);
            let mut written = vec![byte; blocks * BLOCK];
            fs.put(path, &written);
            if let Some(block) = lost {
                fs.fail_reads(path, (block * BLOCK) as u64).unwrap();
                written[block * BLOCK..(block + 1) * BLOCK].fill(0);
            }
            let file = fs.open(path).unwrap();
            let unread = read_whole(file.as_ref(), &mut content).unwrap();
            let lost: Vec<u64> = lost.iter().map(|block| (block * BLOCK) as u64).collect();
            assert_eq!(unread, lost, "{name}");
            assert!(content == written, "{name}");
        }
    }
}
