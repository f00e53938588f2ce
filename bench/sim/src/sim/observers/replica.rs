//! Reports the actions of a replica to the judges: its journal writes, and its published state
//! after each turn.
//!
//! What is absent: the judges' rules.

use std::collections::BTreeMap;

use flotilla_shard::command::MembersChange;
use flotilla_shard::pages::{self, PageId};
use flotilla_shard::raft::{HardState, Position};
use flotilla_shard::{
    Descriptor, Epoch, GroupId, KeyRange, META_GROUP, Members, Replica, ReplicaDescriptor,
    ReplicaStart, Role, ShardStatus,
};
use flotilla_storage::journal::{Change, JournalReader, Write};
use flotilla_storage::store::PageOptions;

use crate::sim::judges::{self, Configuration, Group, Judges, Keys, ReopenedState};
use crate::sim::trace::{HASH_START, hash};

/// The observed log of one replica.
#[derive(Debug, Default)]
pub struct LogObserver {
    base: (u64, u64),
    /// The term and hash of each entry, by index.
    entries: BTreeMap<u64, (u64, u64)>,
    commit: u64,
    applied: u64,
    /// The latest configurations in the log or the rows, with the indexes of their entries.
    members: Vec<(u64, Members)>,
    /// The epoch of the published descriptor.
    epoch: Option<Epoch>,
}

/// How many of a log's latest configurations are kept: more than may be truncated at once.
const MEMBERS_KEPT: usize = 4;

/// Converts members to the judges' type.
fn configuration(members: &Members) -> Configuration {
    let ids = |list: &[ReplicaDescriptor]| {
        list.iter().map(|member| judges::Replica(member.replica.0)).collect()
    };
    Configuration {
        voters: ids(&members.voters),
        outgoing: ids(&members.outgoing),
        learners: ids(&members.learners),
        next_replica: members.next_replica.0,
    }
}

fn hash_of(payload: &[u8]) -> u64 {
    hash(HASH_START, payload)
}

/// Converts a position to the judges' type.
fn judged(position: Position) -> judges::Position {
    judges::Position::new(position.index.0, position.term.0)
}

impl LogObserver {
    /// Reports the state on disk of a replica that is about to start, and returns its observer.
    pub fn reopened(
        judges: &mut Judges,
        node: u64,
        start: &ReplicaStart,
        reader: &JournalReader,
        is_damaged: bool,
    ) -> LogObserver {
        let descriptor = &start.meta.descriptor;
        let (group, replica) = (Group(descriptor.group.0), judges::Replica(start.raft.id.0));
        let restored = &start.restored;
        let base = restored.base;
        let mut book = LogObserver {
            base: (base.index.0, base.term.0),
            commit: 0,
            applied: restored.applied.0,
            entries: BTreeMap::new(),
            members: vec![(0, start.meta.current_members())],
            epoch: Some(descriptor.epoch),
        };
        let later = start.later_members.iter();
        book.members.extend(later.map(|change| (change.at.0, change.members.clone())));
        let mut found = Vec::new();
        if !start.raft.suspect {
            book.read(reader, descriptor.group, restored.last_index.0);
            found = book.entries.values().copied().collect();
        }
        let HardState { term, vote, .. } = restored.hard_state;
        let reopened = ReopenedState {
            term: term.0,
            vote: vote.map(|vote| vote.0),
            base: judged(base),
            entries: &found,
            suspect: start.raft.suspect,
            damaged: is_damaged,
        };
        judges.reopened(group, replica, &reopened);
        let applied = match restored.needs_snapshot {
            true => Position::default(),
            false => start.applied,
        };
        book.applied = applied.index.0;
        judges.restored(group, replica, applied.index.0, applied.term.0);
        judges.lacks_rows(group, replica, restored.needs_snapshot);
        owns(judges, node, descriptor);
        book
    }

    fn read(&mut self, reader: &JournalReader, group: GroupId, last: u64) {
        let mut next = self.base.0 + 1;
        while next <= last {
            let Ok(entries) = reader.read(group, next, last, u64::MAX) else { return };
            for entry in entries {
                next = entry.index + 1;
                self.entries.insert(entry.index, (entry.term, hash_of(&entry.payload)));
            }
        }
    }

    fn term_at(&self, index: u64) -> Option<u64> {
        match index == self.base.0 {
            true => Some(self.base.1),
            false => self.entries.get(&index).map(|(term, _)| *term),
        }
    }

    /// Reports a turn of a replica, which submits `writes` to its journal. `installed` is the
    /// position of a snapshot that replaced its rows before the turn.
    pub fn turned(
        &mut self,
        judges: &mut Judges,
        replica: judges::Replica,
        status: &ShardStatus,
        writes: &[Write],
        installed: Option<Position>,
    ) {
        let group = Group(status.group.0);
        judges.term(group, replica, status.term);
        judges.lacks_rows(group, replica, status.needs_snapshot || status.installing);
        // A replica that learns in the same turn that it was removed publishes nothing any more.
        if let Some(position) = installed
            && (status.applied_index >= position.index.0 || status.suspect)
        {
            judges.restored(group, replica, position.index.0, position.term.0);
            self.applied = position.index.0;
        }
        let mut compacted = Vec::new();
        for write in writes {
            match &write.change {
                Change::Append { entries, .. } => {
                    for entry in entries {
                        let hash = hash_of(&entry.payload);
                        judges.entry(group, replica, entry.index, entry.term, hash);
                        let _ = self.entries.split_off(&entry.index);
                        self.entries.insert(entry.index, (entry.term, hash));
                        self.members.retain(|(index, _)| *index < entry.index);
                        if let Some(change) = MembersChange::of(&entry.payload) {
                            let members = configuration(&change.members);
                            judges.configured(group, replica, entry.index, members);
                            self.note_members(entry.index, change.members);
                        }
                    }
                }
                Change::Compact { index, term } if *index > self.base.0 => {
                    if self.term_at(*index) == Some(*term) {
                        compacted.push((*index, *term));
                    } else {
                        judges.compacted(group, replica, *index, *term);
                        self.entries.clear();
                        self.base = (*index, *term);
                    }
                }
                _ => {}
            }
            if write.ticket != 0 {
                judges.wrote(group, replica, write.ticket);
            }
        }
        if status.commit_index > self.commit
            && let Some(term) = self.term_at(status.commit_index)
        {
            self.commit = status.commit_index;
            judges.committed(group, replica, status.commit_index, term);
        }
        for index in self.applied + 1..=status.applied_index {
            if let Some((term, hash)) = self.entries.get(&index) {
                judges.applied(group, replica, index, *term, *hash);
            }
        }
        self.applied = self.applied.max(status.applied_index);
        for (index, term) in compacted {
            judges.compacted(group, replica, index, term);
            self.entries = self.entries.split_off(&(index + 1));
            self.base = (index, term);
        }
        if status.role == Role::Leader {
            judges.leads(group, replica, status.term);
        }
        if status.suspect {
            judges.suspects(group, replica);
        }
    }
}

impl LogObserver {
    fn note_members(&mut self, index: u64, members: Members) {
        self.members.push((index, members));
        let excess = self.members.len().saturating_sub(MEMBERS_KEPT);
        self.members.drain(..excess);
    }

    /// Copies the group membership from `replica` after a snapshot has replaced the replica's rows.
    pub fn has_members_of(&mut self, replica: &Replica) {
        let applied = self.applied;
        self.members.retain(|(index, _)| *index > applied);
        self.members.insert(0, (applied, replica.members()));
    }

    /// The last two configurations in the replica's log.
    pub fn latest_members(&self) -> &[(u64, Members)] {
        &self.members[self.members.len().saturating_sub(2)..]
    }

    /// True if the shard's descriptor has changed since the last call.
    pub fn has_new_epoch(&mut self, replica: &Replica) -> bool {
        let epoch = Some(replica.descriptor().epoch);
        std::mem::replace(&mut self.epoch, epoch) != epoch
    }
}

/// Converts a range to the judges' type.
pub fn keys_of(range: &KeyRange) -> Keys {
    Keys { start: range.start.to_vec(), end: range.end.as_ref().map(|end| end.to_vec()) }
}

/// Reports the range that a replica on `node` has. The meta group has keys of its own.
pub fn owns(judges: &mut Judges, node: u64, descriptor: &Descriptor) {
    let keys = keys_of(&descriptor.range);
    if descriptor.group != META_GROUP {
        judges.owns(node, Group(descriptor.group.0), descriptor.epoch.version, &keys);
    }
}

/// Reports the voters of each group to the judges.
pub fn members(judges: &mut Judges, descriptors: &[Descriptor]) {
    for descriptor in descriptors {
        let replicas = descriptor.replicas.iter();
        let members: Vec<_> = replicas.map(|replica| judges::Replica(replica.replica.0)).collect();
        judges.members(Group(descriptor.group.0), &members);
    }
}

/// A checksum of all rows of a replica; `None` if they cannot be read now.
pub fn checksum(replica: &Replica) -> Option<u64> {
    let view = replica.view();
    let mut range = replica.descriptor().range.clone();
    let options =
        PageOptions { rows_max: 1000, bytes_max: 1 << 20, reverse: false, keys_only: false };
    let mut sum = hash(HASH_START, &[replica.format()]);
    loop {
        let page = view.page(&range, options).ok()?;
        for (key, row) in page.rows {
            sum = hash(sum, &key);
            sum = hash(sum, &row.value);
            sum = hash(sum, &row.version.to_le_bytes());
            let Some(collection) = pages::number_in(&row) else { continue };
            let first = PageId { collection, page: pages::OWNER };
            for (id, page) in view.collection_pages((first, false), options).ok()? {
                sum = hash(hash(sum, &id.page.to_le_bytes()), &page.value);
            }
        }
        match page.more {
            Some(more) => range = more,
            None => return Some(sum),
        }
    }
}
