//! Fetches the bytes of a block, and finds out which keys it hides if that fails.
//!
//! A read error counts as a wrong checksum, since btrfs and ZFS report every flipped bit as one. Either may pass.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};

use bytes::Bytes;
use flotilla_mutation::all::{Mutation, planted};

use super::block::Block;
use super::failed_reads::BadBlock;
use super::layout::Address;
use super::read_ahead::ReadAhead;
use super::reader::{ReadError, TableFile, child_at, child_for};
use crate::fs::{File, read_exact_at};
use crate::range::KeyRange;
use crate::store::error::BAD_BLOCK;
use crate::store::table::bloom;

impl TableFile {
    /// The verified bytes at `address`, as they are stored.
    pub(super) fn fetch(&self, address: Address) -> Result<Vec<u8>, ReadError> {
        match self.folder.failed_reads.get((self.id, address.offset)) {
            Some(known) if known.is_confirmed => Err(ReadError::Damage(known.what)),
            known => self.fetch_from_disk(address, known.is_some()),
        }
    }

    /// Tries a bad block again, and returns true if it is sound now.
    pub(crate) fn probe(&self, block: BadBlock) -> bool {
        let is_sound =
            !planted(Mutation::KeepBadBlocks) && self.fetch_from_disk(block.address, true).is_ok();
        if !is_sound {
            self.folder.failed_reads.note(self.id, BadBlock { is_confirmed: true, ..block });
        }
        is_sound
    }

    fn fetch_from_disk(&self, address: Address, is_known: bool) -> Result<Vec<u8>, ReadError> {
        let mut read = self.folder.open(self).and_then(|file| self.read_verified(&*file, address));
        // The file may have been put back. The old descriptor stays, because it may hold the last copy of other blocks.
        if let Err(ReadError::Damage(_)) = read
            && let Ok(file) = self.folder.open_anew(self.id)
        {
            read = self.read_verified(&*file, address).or(read);
        }
        let (path, offset) = (|| self.folder.path_of(self.id), address.offset);
        match read {
            Ok(stored) if is_known => {
                tracing::info!(file = %path().display(), offset, "a bad block can be read again");
                self.folder.failed_reads.forget((self.id, offset));
                Ok(stored)
            }
            Err(ReadError::Damage(cause)) => {
                let what = format!("{BAD_BLOCK} {offset} of {} {cause}", path().display());
                if !is_known {
                    tracing::error!("{what}");
                    // If this fails, the index is noted instead.
                    let keys = self.keys_behind(address)?;
                    let block = BadBlock { address, keys, what: what.clone(), is_confirmed: false };
                    self.folder.failed_reads.note(self.id, block);
                }
                Err(ReadError::Damage(what))
            }
            read => read,
        }
    }

    fn read_verified(&self, file: &dyn File, address: Address) -> Result<Vec<u8>, ReadError> {
        let mut stored = vec![0; address.stored_bytes as usize];
        read_exact_at(file, &mut stored, address.offset).map_err(|error| match error.kind() {
            ErrorKind::OutOfMemory => ReadError::Io(error),
            ErrorKind::UnexpectedEof => unreadable("the file is shorter than its record says"),
            // File systems have many codes for a sector or an extent that is bad.
            _ => unreadable(error),
        })?;
        self.folder.metrics.read_bytes_total.inc_by(stored.len() as u64);
        // A fuzzer cannot guess checksums, and would never reach the decoders behind them.
        match crc32c::crc32c(&stored) == address.checksum || cfg!(fuzzing) {
            true => Ok(stored),
            false => Err(ReadError::Damage("fails its checksum".to_owned())),
        }
    }

    /// The keys that are reached through the block at `address`.
    fn keys_behind(&self, address: Address) -> Result<Option<KeyRange>, ReadError> {
        // Once the footer and the root are in memory, no read needs them on the disk.
        let Some((_, root)) = self.top.get() else { return Ok(Some(KeyRange::whole())) };
        for at in 0..root.len() {
            let section = child_at(root, at)?;
            if section.address.offset == address.offset {
                return Ok(Some(keys_of_child(root, at)));
            }
            if section.address.offset > address.offset {
                let index = self.block(section.address, Block::parse, true)?;
                let is_it = |at: &usize| {
                    child_at(&index, *at).is_ok_and(|it| it.address.offset == address.offset)
                };
                let rows = (0..index.len()).find(is_it);
                return Ok(
                    rows.and_then(|it| keys_of_child(&index, it).clip(&keys_of_child(root, at)))
                );
            }
        }
        Ok(None)
    }

    /// Reads every block for `clip` from the disk, and so learns of all bad ones. Returns the first damage.
    pub(crate) fn check(&self, clip: &KeyRange) -> Result<(), ReadError> {
        let mut damage = None;
        let mut is_sound = |address: Address| {
            let is_known = self.folder.failed_reads.get((self.id, address.offset)).is_some();
            match self.check_address(address).and_then(|()| self.fetch_from_disk(address, is_known))
            {
                Err(error @ ReadError::Damage(_)) => {
                    damage.get_or_insert(error);
                    Ok(false)
                }
                read => read.map(|_| true),
            }
        };
        if is_sound(self.footer_address())? && is_sound(self.footer()?.root)?
            || self.top.get().is_some()
        {
            let (footer, root) = self.top()?;
            for at in root.span(clip, true) {
                let section = child_at(root, at)?;
                if is_sound(section.address)? {
                    let index = self.block(section.address, Block::parse, false)?;
                    let mut ahead = ReadAhead::default();
                    for at in index.span(clip, true) {
                        let rows = child_at(&index, at)?.address;
                        self.prefetch(ahead.window(rows, false));
                        is_sound(rows)?;
                    }
                }
                section.filter.map(&mut is_sound).transpose()?;
            }
            is_sound(footer.summary)?;
        }
        damage.map_or(Ok(()), Err)
    }

    /// The parts of `clip` that known bad blocks hide, in key order.
    pub(crate) fn bad_keys(&self, clip: &KeyRange) -> Vec<KeyRange> {
        self.folder.failed_reads.keys_in(self.id, clip)
    }

    /// The filters for `keys`; `None` if one cannot be read.
    pub(crate) fn filter_of(&self, keys: &KeyRange) -> Option<impl Fn(&[u8]) -> bool + use<>> {
        let root = self.top().ok()?.1.clone();
        let filter = |at| {
            let address = child_at(&root, at).ok()?.filter?;
            Some((address.offset, self.block(address, Block::of_bits, false).ok()?))
        };
        let filters: BTreeMap<_, _> = root.span(keys, true).map(filter).collect::<Option<_>>()?;
        Some(move |key: &[u8]| {
            let filter = child_for(&root, key).ok().and_then(|it| filters.get(&it.filter?.offset));
            filter.is_none_or(|filter| bloom::may_have(filter.bytes(), bloom::hash(key)))
        })
    }
}

/// Classifies the failure to open a table file. A lack of descriptors or permissions is no damage.
pub(super) fn unopened(error: io::Error) -> ReadError {
    match error.kind() {
        ErrorKind::NotFound => unreadable("the file is missing"),
        _ if error.raw_os_error() == Some(crate::platform::BAD_SECTOR) => unreadable(error),
        _ => ReadError::Io(error),
    }
}

fn unreadable(cause: impl std::fmt::Display) -> ReadError {
    ReadError::Damage(format!("cannot be read: {cause}"))
}

fn keys_of_child(index: &Block, at: usize) -> KeyRange {
    let separator = |at| Bytes::copy_from_slice(index.key(at));
    KeyRange::new(separator(at), (at + 1 < index.len()).then(|| separator(at + 1)))
}
