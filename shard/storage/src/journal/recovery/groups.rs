//! Rebuilds all groups from the batches of the log.

use std::collections::{BTreeMap, HashMap};

use super::replay::{PlacedRecord, fill_terms, replay};
use super::result::{Corruption, Recovery};
use super::scan::ScannedBatch;
use super::select::{Gap, Selected};
use crate::GroupId;
use crate::journal::index::JournalIndex;
use crate::journal::index::head::GroupHead;

/// Replays all groups. Returns two lists in ascending order: the groups that have lost data and are
/// not yet marked for it, and the groups that are suspect only because of a mark that an operator
/// may clear.
pub(super) fn replay_all(
    selected: &Selected,
    shared: &mut JournalIndex,
    heads: &mut HashMap<GroupId, GroupHead>,
    recovery: &mut Recovery,
) -> (Vec<GroupId>, Vec<GroupId>) {
    let mut lost: BTreeMap<u64, Corruption> = BTreeMap::new();
    let groups = records_by_group(selected, &mut lost, recovery);
    let (mut newly_lost, mut marked) = (Vec::new(), Vec::new());
    for (group, records) in groups {
        let replayed = replay(&records, &selected.gaps, selected.oldest_record, &mut shared.space);
        let Some(mut replayed) = replayed else {
            continue;
        };
        fill_terms(&mut replayed, &records);
        for sequence in &replayed.missed {
            if let Some(corruption) = lost.get_mut(sequence) {
                corruption.harmful = true;
            }
        }
        if replayed.newly_lost {
            tracing::error!(%group, "journal content of the group is lost; it is suspect now");
            newly_lost.push(group);
        }
        if replayed.only_marked {
            marked.push(group);
        }
        recovery.groups.insert(group, replayed.recovered);
        heads.insert(group, replayed.head);
        shared.groups.insert(group, replayed.log);
    }
    recovery.corrupt.extend(lost.into_values());
    recovery.corrupt.extend(selected.gaps.iter().map(|gap: &Gap| Corruption {
        segment: gap.segment,
        batch: gap.batch,
        group: None,
        harmful: gap.from < gap.to,
    }));
    recovery.corrupt.sort_by_key(|corruption| (corruption.batch, corruption.group));
    (newly_lost, marked)
}

/// Sorts the records of the log by group, and collects the damaged records in `lost`, by sequence
/// number.
fn records_by_group<'a>(
    selected: &'a Selected,
    lost: &mut BTreeMap<u64, Corruption>,
    recovery: &mut Recovery,
) -> BTreeMap<GroupId, Vec<PlacedRecord<'a>>> {
    let mut groups: BTreeMap<GroupId, Vec<PlacedRecord<'_>>> = BTreeMap::new();
    for ScannedBatch { header, records, end_damaged } in &selected.kept {
        let corruption = |group, harmful| Corruption {
            segment: Some(header.segment),
            batch: header.sequence,
            group,
            harmful,
        };
        if *end_damaged && records.is_some() && header.sequence <= selected.synced_through {
            recovery.corrupt.push(corruption(None, false));
        }
        for (record, sequence) in records.iter().flatten().zip(header.first_record..) {
            let entry = &record.entry;
            if !record.is_intact() {
                lost.insert(sequence, corruption(Some(entry.group), false));
            }
            groups.entry(entry.group).or_default().push(PlacedRecord { sequence, header, record });
        }
    }
    groups
}
