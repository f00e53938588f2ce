//! Inspects a journal without changing it: reports what recovery would return, and where there is
//! damage.
//!
//! Opens files read-only; the journal must not be in use.

use std::collections::{BTreeMap, HashMap};
use std::fs;
use std::io;
use std::path::Path;

use super::groups::replay_all;
use super::result::{Corruption, RecoveredGroup, Recovery};
use super::scan::scan;
use super::select::select;
use crate::GroupId;
use crate::journal::index::{JournalIndex, SingleKind};
use crate::journal::segments::file::segment_number;

/// Content of a journal's directory.
#[derive(Clone, Debug, Default)]
pub struct Inspection {
    /// Segment files, oldest first.
    pub segments: Vec<InspectedSegment>,
    /// Existing groups, by number.
    pub groups: BTreeMap<GroupId, InspectedGroup>,
    /// Torn and corrupt places, in log order.
    pub places: Vec<Place>,
    /// Sequence number of the highest batch that is proven to have been synced.
    pub synced_through: u64,
    /// Sequence number of the last batch of the log.
    pub last_batch: u64,
}

impl Inspection {
    /// True if durable data is lost or a group is suspect. A torn tail does not count: every crash
    /// may leave one, and nothing in it was ever acknowledged.
    pub fn is_damaged(&self) -> bool {
        self.places.iter().any(|place| place.kind == PlaceKind::Corrupt)
            || self.segments.iter().any(|segment| segment.other_version.is_some())
            || self.groups.values().any(|group| group.recovered.suspect)
    }
}

/// A segment file, as found by an inspection.
#[derive(Clone, Debug, Default)]
pub struct InspectedSegment {
    /// Number of the segment.
    pub number: u64,
    /// Length of the file.
    pub bytes: u64,
    /// Batches in the segment, in order.
    pub batches: Vec<InspectedBatch>,
    /// The segment's format version, if this program does not support it. The content is then not
    /// inspected.
    pub other_version: Option<u16>,
}

/// A batch, as found by an inspection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InspectedBatch {
    /// Sequence number of the batch.
    pub sequence: u64,
    /// Offset of the batch in its segment.
    pub offset: u64,
    /// Length, including padding.
    pub bytes: u64,
    /// Number of records; 0 = a marker.
    pub records: u64,
    /// True if the whole batch is intact.
    pub is_whole: bool,
}

/// A group, as found by an inspection.
#[derive(Clone, Debug, Default)]
pub struct InspectedGroup {
    /// The group as recovery would return it.
    pub recovered: RecoveredGroup,
    /// Bytes of the group's live records.
    pub live_bytes: u64,
}

/// Kind of a damaged place.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PlaceKind {
    /// Written, but never reported durable: recovery truncates it.
    Torn,
    /// The data was durable and is now damaged.
    Corrupt,
}

/// A place in the log whose bytes differ from the bytes that were written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Place {
    /// Kind of the damage.
    pub kind: PlaceKind,
    /// Sequence number of the batch.
    pub batch: u64,
    /// Segment and offset of the batch, if any part of it was found.
    pub at: Option<(u64, u64)>,
    /// Group of the record, if the batch still identifies it.
    pub group: Option<GroupId>,
    /// Live data was lost.
    pub is_harmful: bool,
}

/// Inspects the journal in `dir`, which must not be open for writing.
///
/// # Errors
///
/// When the directory or a file cannot be read. Damage is not an error.
pub fn inspect(dir: &Path) -> io::Result<Inspection> {
    let mut files = BTreeMap::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if let Some(number) = entry.file_name().to_str().and_then(segment_number) {
            files.insert(number, entry.path());
        }
    }
    let mut inspection = Inspection::default();
    let mut scanned = Vec::new();
    let mut offsets = HashMap::new();
    for (number, path) in files {
        let content = fs::read(&path)?;
        let segment = scan(number, &content);
        let batches = segment.batches.iter().map(|batch| {
            let header = &batch.header;
            offsets.entry(header.sequence).or_insert((number, u64::from(header.offset)));
            InspectedBatch {
                sequence: header.sequence,
                offset: u64::from(header.offset),
                bytes: u64::from(header.length),
                records: u64::from(header.record_count),
                is_whole: batch.is_whole() && !batch.end_damaged,
            }
        });
        inspection.segments.push(InspectedSegment {
            number,
            bytes: content.len() as u64,
            batches: batches.collect(),
            other_version: segment.other_version,
        });
        scanned.push(segment);
    }

    let selected = select(scanned);
    (inspection.synced_through, inspection.last_batch) =
        (selected.synced_through, selected.last_batch);
    let (mut shared, mut heads) = (JournalIndex::default(), HashMap::new());
    let mut recovery = Recovery::default();
    replay_all(&selected, &mut shared, &mut heads, &mut recovery);
    for (group, recovered) in recovery.groups {
        let log = shared.groups.get(&group);
        let singles = SingleKind::ALL.iter().filter_map(|single| log?.single(*single));
        let live_bytes =
            recovered.log_bytes + singles.map(|item| u64::from(item.location.length)).sum::<u64>();
        inspection.groups.insert(group, InspectedGroup { recovered, live_bytes });
    }
    let corrupt = recovery.corrupt.iter().map(|corruption: &Corruption| Place {
        kind: PlaceKind::Corrupt,
        batch: corruption.batch,
        at: offsets.get(&corruption.batch).copied(),
        group: corruption.group,
        is_harmful: corruption.harmful,
    });
    inspection.places.extend(corrupt);
    let mut torn: Vec<Place> = offsets
        .iter()
        .filter(|(sequence, _)| **sequence > selected.last_batch)
        .map(|(sequence, at)| Place {
            kind: PlaceKind::Torn,
            batch: *sequence,
            at: Some(*at),
            group: None,
            is_harmful: false,
        })
        .collect();
    torn.sort_by_key(|place| place.batch);
    inspection.places.extend(torn);
    Ok(inspection)
}
