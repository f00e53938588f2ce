//! Opens a journal: finds the log, replays it, and makes it durable before use.
//!
//! | Module | Subject |
//! | --- | --- |
//! | `files` | reads all segments |
//! | `scan` | finds batches in the bytes of one segment |
//! | `select` | chooses the batches of the log: boots, beginning, corruption, torn tail |
//! | `end` | detects an end of the log that may be unreadable |
//! | `groups`, `replay` | rebuild each group from its records |
//! | `result` | what was found |
//! | `room` | finds space on a full disk |
//! | `inspect` | runs the same steps for diagnostics, without writing |
//!
//! This file combines these steps and then writes: batches that are kept but not proven to be
//! synced are rewritten, and the first batch of the new boot invalidates the torn tail.
//!
//! Damage is an error only where it may hide the end of the log. No input may cause a panic.

mod end;
mod files;
mod groups;
mod inspect;
mod replay;
mod result;
mod room;
mod scan;
mod select;

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::hash::{BuildHasher, Hasher, RandomState};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::RwLock;

use self::files::{Files, scan_all};
use self::groups::replay_all;
pub use self::inspect::{
    InspectedBatch, InspectedGroup, InspectedSegment, Inspection, Place, PlaceKind, inspect,
};
pub use self::result::{Corruption, RecoveredGroup, Recovery};
pub use self::room::make_room;
use self::scan::ScannedBatch;
use self::select::{Selected, select};
use crate::GroupId;
use crate::fs::{File, FileSystem, read_exact_at};
use crate::journal::core::{Chain, Journal, JournalStats};
use crate::journal::error::JournalError;
use crate::journal::format::batch::{HEADER_BYTES, Header, batch_bytes};
use crate::journal::format::stage::Stage;
use crate::journal::index::JournalIndex;
use crate::journal::options::{BLOCK_BYTES, JournalOptions};
use crate::journal::plan::Plan;
use crate::journal::segments::Segments;
use crate::journal::segments::file::{Segment, full_or_io, segment_name};
use crate::journal::segments::first::FirstSegment;
use crate::journal::segments::reserve::Reserve;

impl Journal {
    /// Opens the journal in `dir`, which is created if necessary, and recovers its content. On a full disk it uses the
    /// reserve, or unused space at the ends of older segments.
    ///
    /// Everything in the result is durable when this returns, even if a killed process had left
    /// unsynced pages. The caller must hold the directory's lock ([`FileSystem::try_lock`]).
    ///
    /// # Errors
    ///
    /// Invalid options, another format version, or an error of the disk. Damage is not an error:
    /// see [`Recovery::corrupt`].
    pub fn open(
        fs: Arc<dyn FileSystem>,
        dir: impl Into<PathBuf>,
        options: JournalOptions,
    ) -> Result<(Journal, Recovery), JournalError> {
        options.validate()?;
        let dir = dir.into();
        match open_once(Arc::clone(&fs), dir.clone(), options.clone(), false) {
            Err(JournalError::Full { .. }) => {
                make_room(fs.as_ref(), &dir)?;
                open_once(fs, dir, options, true)
            }
            opened => opened,
        }
    }
}

/// One attempt to open the journal. `is_scarce`: the disk is full, so start with a shorter segment.
fn open_once(
    fs: Arc<dyn FileSystem>,
    dir: PathBuf,
    options: JournalOptions,
    is_scarce: bool,
) -> Result<(Journal, Recovery), JournalError> {
    fs.create_dir_all(&dir).map_err(|error| JournalError::io("creation", &dir, &error))?;
    let (files, scanned, unread) = scan_all(fs.as_ref(), &dir)?;
    let first_number = files.keys().last().map_or(1, |number| number + 1);
    let selected = select(scanned);
    let hidden = unread.hides_end(&selected);
    if let Some((segment, offset)) = hidden.filter(|_| !options.accept_lost_end) {
        return Err(JournalError::EndUnreadable { path: dir.join(segment_name(segment)), offset });
    }
    rewrite_unproven(&dir, &files, &selected)?;

    let mut recovery = Recovery { torn_bytes: selected.torn_bytes, ..Recovery::default() };
    let sealed = sealed_segments(&files, &selected);
    let mut shared = JournalIndex {
        files: sealed.iter().map(|segment| (segment.number, segment.file.clone())).collect(),
        ..JournalIndex::default()
    };
    let mut heads = HashMap::new();
    // Data that could not be read or found this time may still exist.
    let is_complete = unread.is_empty() && selected.gaps.is_empty();
    let ends = if is_complete { ends_of(&selected) } else { BTreeMap::new() };
    let (mut lost, mut lifted) = replay_all(&selected, &mut shared, &mut heads, &mut recovery);
    lifted.retain(|_| options.lift_marks && hidden.is_none());
    for group in &lifted {
        recovery.groups.entry(*group).and_modify(|recovered| recovered.suspect = false);
    }
    if let Some((segment, _)) = hidden {
        lost = lose_end(&mut recovery, segment, selected.next_batch);
    }
    let largest = shared.groups.values().flat_map(|log| log.runs()).map(|run| run.location.length);
    let needed = batch_bytes(1, largest.max().unwrap_or(0) as usize) + BLOCK_BYTES;
    // Segments may have been larger in the past, and their live records must fit when copied.
    let segment_bytes = options.segment_bytes.max(needed as u64);
    let options = JournalOptions { segment_bytes, ..options };

    let reserve_bytes = u64::from(options.reserve_segments) * options.segment_bytes;
    let mut reserve = Reserve::find(fs.as_ref(), &dir, reserve_bytes)?;
    let first = match is_scarce {
        true => FirstSegment::create_short(fs.as_ref(), &dir, &options, first_number)?,
        false => FirstSegment::create(fs.as_ref(), &dir, &options, first_number, &mut reserve)?,
    };
    let segments =
        Segments::start(Arc::clone(&fs), &dir, &options, sealed.clone().into(), first, reserve);
    shared.files.insert(segments.active().number, segments.active().file.clone());
    let chain = Chain {
        boot_nonce: options.boot_nonce.unwrap_or_else(random_nonce),
        boot_first: selected.next_batch,
        boot_previous: selected.last_batch,
        last_batch: selected.next_batch - 1,
        last_crc: selected.last_crc,
        next_record: selected.next_record,
        synced_through: selected.last_batch,
        said_synced_through: selected.last_batch,
        said_oldest_segment: 0,
        last_with_records: 0,
    };
    let stats =
        JournalStats { corrupt_records: recovery.corrupt.len() as u64, ..JournalStats::default() };
    let mut journal = Journal {
        options,
        segments,
        shared: Arc::new(RwLock::new(shared)),
        heads,
        stage: Stage::default(),
        plan: Plan::default(),
        sealed: VecDeque::new(),
        spare_stage: Stage::default(),
        chain,
        rewrite: None,
        stats,
        suspected: Vec::new(),
        stopped: None,
    };
    for group in lost {
        journal.stage_lost(group);
    }
    for group in lifted {
        tracing::warn!(%group, "the group is no longer suspect: what it may have forgotten is accepted");
        journal.stage_lifted(group);
    }
    journal.write_boot_batch()?;
    // Truncate nearly empty segments. Each aborted start leaves a whole segment with a few bytes in
    // it, and a restart loop may run for days.
    journal.segments.cut_sealed(&ends);
    // Delete unused segments only after the boot batch is durable: one of them may hold the proof
    // that a batch was synced.
    for number in files.keys() {
        if !sealed.iter().any(|segment| segment.number == *number) {
            let path = dir.join(segment_name(*number));
            fs.remove(&path).map_err(|error| JournalError::io("deletion", path, &error))?;
        }
    }
    Ok((journal, recovery))
}

/// Rewrites and syncs the kept batches that are not proven to be synced. After `kill -9` they may
/// have been read from cached pages that never reached the disk, and an fsync alone has no effect
/// on pages whose writeback has failed.
fn rewrite_unproven(dir: &Path, files: &Files, selected: &Selected) -> Result<(), JournalError> {
    let mut touched: BTreeMap<u64, Arc<dyn File>> = BTreeMap::new();
    for batch in &selected.kept {
        let header = &batch.header;
        if header.sequence <= selected.synced_through {
            continue;
        }
        let Some(file) = files.get(&header.segment) else {
            continue;
        };
        let failed = |operation, error: &std::io::Error| {
            let path = dir.join(segment_name(header.segment));
            full_or_io(operation, dir, &path, u64::from(header.length), error)
        };
        let mut bytes = vec![0; header.length as usize];
        let offset = u64::from(header.offset);
        read_exact_at(file.as_ref(), &mut bytes, offset)
            .map_err(|error| failed("reading", &error))?;
        repair_ends(batch, &mut bytes);
        file.write_all_at(&bytes, offset).map_err(|error| failed("write", &error))?;
        touched.insert(header.segment, Arc::clone(file));
    }
    for (number, file) in touched {
        file.sync_data()
            .map_err(|error| JournalError::io("sync", dir.join(segment_name(number)), &error))?;
    }
    Ok(())
}

/// Encodes header, footer and both directories of an intact batch into `bytes` again, in case one
/// copy is damaged.
fn repair_ends(batch: &ScannedBatch, bytes: &mut [u8]) {
    let mut header: Header = batch.header;
    let mut directory = Vec::with_capacity(header.directory_bytes());
    for record in batch.records.iter().flatten() {
        record.entry.encode(&mut directory);
    }
    bytes[HEADER_BYTES..header.body_start()].copy_from_slice(&directory);
    let foot = header.body_end();
    bytes[foot..foot + directory.len()].copy_from_slice(&directory);
    header.encode(bytes);
    debug_assert_eq!(header.crc, batch.header.crc);
}

/// Records that an operator has accepted the loss of the journal's end in `segment`. Marks all
/// groups as suspect and returns them.
fn lose_end(recovery: &mut Recovery, segment: u64, batch: u64) -> Vec<GroupId> {
    suspect_all(recovery);
    // Report harmful corruption: a group that was created in the lost part seems never to have
    // existed, and must not be created anew.
    let segment = Some(segment);
    recovery.corrupt.push(Corruption { segment, batch, group: None, harmful: true });
    recovery.groups.keys().copied().collect()
}

/// Marks all groups as suspect: any of them may have written to the lost end of the log.
fn suspect_all(recovery: &mut Recovery) {
    tracing::error!("the end of the journal is lost; all its groups are suspect now");
    recovery.groups.values_mut().for_each(|recovered| recovered.suspect = true);
}

/// End offset of the last kept batch in each segment.
fn ends_of(selected: &Selected) -> BTreeMap<u64, u64> {
    let mut ends = BTreeMap::new();
    for header in selected.kept.iter().map(|batch| &batch.header) {
        let end: &mut u64 = ends.entry(header.segment).or_default();
        *end = (*end).max(u64::from(header.offset + header.length));
    }
    ends
}

/// Returns the segments that hold batches of the log.
fn sealed_segments(files: &Files, selected: &Selected) -> Vec<Segment> {
    let mut sealed: VecDeque<Segment> = VecDeque::new();
    for header in selected.kept.iter().map(|batch| &batch.header) {
        // Search from the back: a batch is usually in the same segment as the batch before it. Only
        // forged numbers refer to an earlier segment.
        if sealed.iter().rev().any(|segment| segment.number == header.segment) {
            continue;
        }
        if let Some(file) = files.get(&header.segment) {
            sealed.push_back(Segment {
                number: header.segment,
                file: Arc::clone(file),
                bytes: file.len().unwrap_or(0),
                first_batch: header.sequence,
                first_record: header.first_record,
            });
        }
    }
    sealed.into()
}

/// A random number that distinguishes this boot from all others.
fn random_nonce() -> u64 {
    RandomState::new().build_hasher().finish()
}
