//! Reports the state of a replica to the judges after each write that it applies: its range, its locks, what a commit
//! had locked, and the collections that the write may have touched.
//!
//! Collections are read only on the first replica that applies an entry. The others must have the same rows.
//!
//! What is absent: the rules (`judges`).

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use bytes::Bytes;
use flotilla_shard::machine::Machine;
use flotilla_shard::pages::{self, PageId};
use flotilla_shard::raft::Position;
use flotilla_shard::{
    Descriptor, FORMAT_20, GroupId, HandoverStep, Inspector, KeyRange, TransactionId,
    TransactionOutcome, TransactionStep, Write, WriteOutcome,
};
use flotilla_storage::store::{Lookup, PageOptions};

use super::replica::{self as observe, keys_of};
use crate::sim::judges::{Collection, Group, Judges, Keys};

const COMMITTED: WriteOutcome = WriteOutcome::Transaction(TransactionOutcome::Committed);

/// The observations of the inspectors of all replicas, shared between clones.
#[derive(Clone, Default)]
pub struct Inspections(Rc<RefCell<InspectionState>>);

#[derive(Default)]
struct InspectionState {
    /// The unreported observations, each with its group and the index of its entry.
    observations: Vec<(GroupId, u64, Observation)>,
    /// The keys that have ever had a collection.
    collections: BTreeSet<Bytes>,
    /// By group: term and index of the last entry whose collections were read.
    read_through: BTreeMap<GroupId, (u64, u64)>,
    /// By group: the anchors of the transactions that had locks after that entry.
    anchors: BTreeMap<GroupId, Vec<Bytes>>,
    /// The transactions that had locks when a forced recovery changed a range before format 20.
    /// That step must be applied as released versions apply it, so these locks may lie outside the
    /// range until the leader has ended them.
    stranded: BTreeSet<(GroupId, TransactionId)>,
    /// The group commits that were not counted yet.
    group_commits: u64,
}

enum Observation {
    Range(Descriptor),
    Locks { range: Keys, locks: Vec<Keys> },
    Commit { anchor: Bytes, locks: Vec<Keys> },
    Collection(Collection),
}

impl Inspections {
    /// An inspector for one replica.
    pub fn inspector(&self) -> Box<dyn Inspector> {
        Box::new(ReplicaInspector { shared: self.clone(), before: None })
    }

    /// Passes on the observations of a replica on `node`, which has just taken its turn.
    pub fn report(&self, judges: &mut Judges, node: u64) {
        for (group, index, observation) in self.0.borrow_mut().observations.drain(..) {
            let group = Group(group.0);
            match observation {
                Observation::Range(descriptor) => observe::owns(judges, node, &descriptor),
                Observation::Locks { range, locks } => judges.locks(group, index, &range, &locks),
                Observation::Commit { anchor, locks } => {
                    judges.commit_took_effect(group, index, &anchor, &locks);
                }
                Observation::Collection(found) => judges.collection(group, index, &found),
            }
        }
    }

    /// The number of group commits since the last call.
    pub(crate) fn take_group_commits(&self) -> u64 {
        std::mem::take(&mut self.0.borrow_mut().group_commits)
    }

    /// The anchors of the transactions that have locks in `group`.
    pub fn anchors_in(&self, group: GroupId) -> Vec<Bytes> {
        self.0.borrow().anchors.get(&group).cloned().unwrap_or_default()
    }
}

struct ReplicaInspector {
    shared: Inspections,
    before: Option<PendingWrite>,
}

/// A write, and the state to which it is applied.
struct PendingWrite {
    range: KeyRange,
    range_version: u64,
    rows_version: u64,
    /// The keys that the write names. If there are none, it may touch any key.
    keys: Vec<Bytes>,
    commit: Option<Commit>,
    may_strand_locks: bool,
}

struct Commit {
    id: TransactionId,
    anchor: Bytes,
    locks: Vec<Keys>,
    owed: usize,
    /// True if a duplicate without effect gets the same reply as the commit itself.
    is_reply_ambiguous: bool,
    is_of_group: bool,
}

impl Inspector for ReplicaInspector {
    fn before(&mut self, machine: &Machine, write: &Write) {
        let (descriptor, mut keys) = (machine.descriptor(), Vec::new());
        write.for_each_key(|key| keys.push(key.slice_ref(pages::key_of(key))));
        keys.sort_unstable();
        keys.dedup();
        self.before = Some(PendingWrite {
            range: descriptor.range.clone(),
            range_version: descriptor.epoch.version,
            rows_version: machine.shard().version(),
            keys,
            commit: commit_of(machine, write),
            may_strand_locks: machine.format() < FORMAT_20
                && matches!(write, Write::Handover(step) if matches!(**step, HandoverStep::Assign { .. })),
        });
    }

    fn after(&mut self, machine: &Machine, position: Position, outcome: &WriteOutcome) {
        let before = self.before.take().expect("each write is shown before it is applied");
        let (descriptor, mut found) = (machine.descriptor(), Vec::new());
        let has_written = machine.shard().version() != before.rows_version;
        let has_moved = descriptor.range != before.range;
        if has_moved || descriptor.epoch.version != before.range_version {
            found.push(Observation::Range(descriptor.clone()));
        }
        let (shared, group) = (&mut *self.shared.0.borrow_mut(), descriptor.group);
        if before.may_strand_locks {
            shared
                .stranded
                .extend(machine.transactions().locks().held().map(|(id, ..)| (group, id)));
        }
        let locks = locks_of(machine, |id| !shared.stranded.contains(&(group, id)));
        if !locks.is_empty() {
            found.push(Observation::Locks { range: keys_of(&descriptor.range), locks });
        }
        let is_of_group = before.commit.as_ref().is_some_and(|it| it.is_of_group);
        if let Some(Commit { id, anchor, locks, owed, is_reply_ambiguous, .. }) = before.commit {
            let is_confirmed = *outcome == COMMITTED && !is_reply_ambiguous;
            if is_confirmed || has_written || owed_by(machine, id) > owed {
                found.push(Observation::Commit { anchor, locks });
            }
        }
        if shared.is_first_at(machine, position) && (has_written || has_moved) {
            shared.group_commits += u64::from(is_of_group);
            let touched = shared.touched_collections(machine, before.keys);
            let touched = touched.iter().filter_map(|key| read_collection(machine, key));
            found.extend(touched.map(Observation::Collection));
        }
        shared.observations.extend(found.into_iter().map(|it| (group, position.index.0, it)));
    }
}

impl InspectionState {
    /// True if no other replica has applied this entry yet.
    fn is_first_at(&mut self, machine: &Machine, position: Position) -> bool {
        let (group, at) = (machine.descriptor().group, (position.term.0, position.index.0));
        let read_through = self.read_through.entry(group).or_default();
        if at <= *read_through {
            return false;
        }
        *read_through = at;
        let transactions = machine.transactions().locks().transactions();
        self.anchors.insert(group, transactions.map(|it| it.anchor.clone()).collect());
        true
    }

    /// The keys of the shard that may have a collection, among those `named` by a write.
    fn touched_collections(&mut self, machine: &Machine, mut named: Vec<Bytes>) -> Vec<Bytes> {
        let is_head = |key: &&Bytes| matches!(machine.shard().lookup(key), Lookup::Row(row) if row.flags != 0);
        self.collections.extend(named.iter().filter(is_head).cloned());
        if named.is_empty() {
            named.extend(self.collections.iter().cloned());
        }
        let range = &machine.descriptor().range;
        named.retain(|key| range.contains(key) && self.collections.contains(key));
        named
    }
}

fn commit_of(machine: &Machine, write: &Write) -> Option<Commit> {
    let Write::Transaction { range, step } = write else { return None };
    let TransactionStep::Commit { id, reply, rows, owed } = &**step else { return None };
    Some(Commit {
        id: *id,
        anchor: range.start.clone(),
        locks: locks_of(machine, |holder| holder == *id),
        owed: owed_by(machine, *id),
        is_reply_ambiguous: *reply == COMMITTED,
        is_of_group: rows.iter().chain(&owed.rows).any(|row| row.marked_offset().is_some()),
    })
}

/// 1 if the shard keeps rows of the transaction for other shards, else 0.
fn owed_by(machine: &Machine, id: TransactionId) -> usize {
    let transactions = machine.transactions();
    let unfinished = transactions.unfinished().filter(|it| it.id() == id).count();
    unfinished - usize::from(transactions.locks().has(id))
}

/// The locks of the transactions that are `wanted`. The lock of a page counts as a lock of its
/// collection's key.
fn locks_of(machine: &Machine, wanted: impl Fn(TransactionId) -> bool) -> Vec<Keys> {
    let mut locks = Vec::new();
    let table = machine.transactions().locks();
    for (id, keys, ranges) in table.held().chain(table.shared()) {
        if wanted(id) {
            locks.extend(keys.iter().map(|key| Keys::only(pages::key_of(key))));
            locks.extend(ranges.iter().map(keys_of));
        }
    }
    locks
}

/// Reads the collection at `key`. `None` if the key has no head with pages, or the rows cannot be
/// read now.
fn read_collection(machine: &Machine, key: &Bytes) -> Option<Collection> {
    let view = machine.shard().view().at(machine.stamp_ms());
    let head = view.get(key).ok()??;
    let first = PageId { collection: pages::number_in(&head)?, page: pages::OWNER };
    let options = PageOptions { rows_max: 1 << 20, bytes_max: 1 << 30, ..PageOptions::default() };
    let pages = view.collection_pages((first, false), options).ok()?;
    let pages = pages.into_iter().map(|(id, row)| (id.page, row.value)).collect();
    Some(Collection { key: key.clone(), head: head.value, pages })
}
