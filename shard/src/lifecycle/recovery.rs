//! Restoring a replica from the data on disk.
//!
//! The store holds each shard as of its last checkpoint; the journal holds all later entries, and
//! the replica's votes and acknowledgements. Both must match: a replica whose journal lacks
//! something that it may have acknowledged is suspect, and neither votes nor acknowledges. A
//! replica with lost rows still votes and acknowledges, and waits for a snapshot from another one.
//!
//! What is absent: reading the journal's bytes (`flotilla_storage`), the decision to accept a
//! permanent loss (the engine's), and running replicas.

use crate::command::{Command, MembersChange, configuration_in};
use crate::descriptor::{Descriptor, Epoch, NodeId};
use crate::lifecycle::creation_record::CreationRecord;
use crate::lifecycle::inventory::LocalReplica;
use crate::machine::ShardMeta;
use crate::replica::{ReplicaOptions, ReplicaStart};
use flotilla_mutation::{Mutation, planted};
use flotilla_raft::{
    Configuration, HardState, Index, Leases, Limits, Options, Position, Recovered, ReplicaId, Term,
};
use flotilla_storage::journal::{Change, Journal, JournalError, RecoveredGroup, Recovery, Write};
use flotilla_storage::store::{ShardState, Store, StoreError};
use flotilla_storage::{GroupId, KeyRange};
use std::time::Duration;

/// Why a replica cannot be restored.
#[derive(Debug, thiserror::Error)]
pub enum RecoveryError {
    /// An inconsistency that neither a crash nor damage explains.
    #[error("shard {group}: {problem}")]
    Corrupt {
        /// The group.
        group: GroupId,
        /// The problem, and a remedy.
        problem: String,
    },
    /// The journal cannot be written.
    #[error(transparent)]
    Journal(#[from] JournalError),
    /// The store cannot be written.
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// The most entries that are searched, from the end of a log, for the newest command. Each new
/// leader appends an entry that is no command.
const LEADERS_MAX: usize = 1000;

/// How many terms an old copy may have forgotten.
const FORGOTTEN_TERMS: u64 = 1 << 32;

/// The first term in which a replica may campaign if it remembers `term` from an old copy. It is
/// randomized at each start: a copy that is restored twice must not lead in the same term twice.
fn campaign_from(term: Term, seed: u64) -> Term {
    Term(term.0.saturating_add(FORGOTTEN_TERMS + seed % FORGOTTEN_TERMS))
}

/// Options of all replicas of a node.
#[derive(Clone, Copy, Debug)]
pub struct StartOptions {
    /// The node that hosts the replicas.
    pub node: NodeId,
    /// See [`Options::election_timeout`].
    pub election_timeout: Duration,
    /// See [`Options::heartbeat_interval`].
    pub heartbeat_interval: Duration,
    /// See [`Options::disk_stall_max`].
    pub disk_stall_max: Duration,
    /// See [`Options::leases`]. Lease promises are made even if this node does not read by leases:
    /// another one may rely on them.
    pub leases: Leases,
    /// See [`Options::limits`].
    pub limits: Limits,
    /// The directory may be an old copy, and an operator accepts that.
    pub accepts_old_copies: bool,
    /// Forced recovery: makes each replica here the sole voter of its shard, whatever its log says.
    /// Only for a copy of a data directory whose node never connects to the other nodes again,
    /// since they may elect a leader too.
    pub goes_on_alone: bool,
    /// All other options.
    pub replica: ReplicaOptions,
}

impl StartOptions {
    /// Raft's options for `replica` of the shard, which remembers `term`.
    fn raft(&self, replica: ReplicaId, meta: &ShardMeta, seed: u64, term: Term) -> Options {
        // An old copy may have forgotten that the replica ever existed.
        let campaign_from = match self.accepts_old_copies {
            true => campaign_from(term, seed),
            false => Term(0),
        };
        Options {
            id: replica,
            voters: meta.current_members().voters.iter().map(|voter| voter.replica).collect(),
            configuration_in,
            election_timeout: self.election_timeout,
            heartbeat_interval: self.heartbeat_interval,
            seed,
            suspect: false,
            campaign_from,
            pre_vote: true,
            check_quorum: true,
            disk_stall_max: self.disk_stall_max,
            may_lead: true,
            leases: Some(self.leases),
            limits: self.limits,
        }
    }
}

/// The start state of a newly created replica: a learner without rows and log.
pub fn new_learner(
    birth: CreationRecord,
    options: &StartOptions,
    seed: u64,
    store: &Store,
) -> ReplicaStart {
    let CreationRecord { replica, meta } = birth;
    let replica = replica.expect("a replica that is born by order has an id");
    let shard = store.create_shard(meta.descriptor.group, KeyRange::whole(), meta.encode());
    let mut raft = options.raft(replica, &meta, seed, Term(0));
    if !raft.voters.contains(&replica) {
        // The leader that ordered this replica's creation knows that the replica is new. A higher
        // term would depose that leader.
        raft.campaign_from = Term(0);
    }
    ReplicaStart {
        raft,
        meta,
        shard,
        applied: Position::default(),
        restored: Recovered::default(),
        later_members: Vec::new(),
        log_bytes: 0,
        options: options.replica,
    }
}

/// True if every row of the shard can be rebuilt from its log.
pub fn is_log_whole(group: &RecoveredGroup) -> bool {
    group.base == (0, 0) && !group.suspect
}

/// Journals the bootstrap of all shards as one durable step. To be repeated if a crash interrupted
/// it.
///
/// # Errors
///
/// [`RecoveryError::Journal`] if the write failed.
pub fn bootstrap_groups(
    descriptors: impl IntoIterator<Item = Descriptor>,
    journal: &mut Journal,
    recovery: &mut Recovery,
) -> Result<(), RecoveryError> {
    let mut writes = Vec::new();
    for descriptor in descriptors {
        let group = descriptor.group;
        if recovery.groups.contains_key(&group) {
            continue;
        }
        let meta = ShardMeta::new(descriptor).encode();
        let recovered = RecoveredGroup { birth: meta.clone(), ..RecoveredGroup::default() };
        recovery.groups.insert(group, recovered);
        writes.push(Write { group, ticket: 0, change: Change::Birth { meta } });
    }
    journal_now(journal, &writes)
}

/// Journals the removal of groups that no longer have a replica on this node, and deletes their
/// data.
///
/// # Errors
///
/// [`RecoveryError`] if the removal could not be written.
pub fn end_groups(
    ended: &[GroupId],
    journal: &mut Journal,
    recovery: &mut Recovery,
) -> Result<(), RecoveryError> {
    let known = ended.iter().filter(|group| recovery.groups.contains_key(group));
    let death = |group: &GroupId| Write { group: *group, ticket: 0, change: Change::Death };
    let deaths: Vec<Write> = known.map(death).collect();
    if !deaths.is_empty() {
        journal_now(journal, &deaths)?;
    }
    ended.iter().for_each(|group| drop(recovery.groups.remove(group)));
    Ok(())
}

/// Durably marks groups as suspect, because their replicas have lost entries that they
/// acknowledged.
///
/// # Errors
///
/// [`RecoveryError::Journal`] if the marks could not be written.
pub fn mark_suspect(
    groups: impl Iterator<Item = GroupId>,
    journal: &mut Journal,
    recovery: &mut Recovery,
) -> Result<(), RecoveryError> {
    let mut writes = Vec::new();
    for group in groups {
        if let Some(recovered) = recovery.groups.get_mut(&group) {
            recovered.suspect = true;
            writes.push(Write { group, ticket: 0, change: Change::Suspect });
        }
    }
    journal_now(journal, &writes)
}

/// Takes the journal's record of a group that was hosted here. If the journal has lost all of it,
/// the group's votes and acknowledgements are unknown, so the replica must not vote or acknowledge,
/// now or after a restart.
///
/// # Errors
///
/// [`RecoveryError::Journal`] if that state could not be written.
pub fn take_group(
    present: &LocalReplica,
    journal: &mut Journal,
    recovery: &mut Recovery,
) -> Result<RecoveredGroup, RecoveryError> {
    let group = present.descriptor.group;
    // Bootstrap replicas have creation records in the first release's encoding, without a replica
    // id.
    let replica = (present.descriptor.epoch != Epoch::FIRST).then_some(present.replica);
    let meta =
        CreationRecord { replica, meta: ShardMeta::new(present.descriptor.clone()) }.encode();
    if let Some(mut recovered) = recovery.groups.remove(&group) {
        if recovered.birth.is_empty() {
            // The creation record is lost; the group is suspect.
            recovered.birth = meta;
        }
        return Ok(recovered);
    }
    let birth = Write { group, ticket: 0, change: Change::Birth { meta: meta.clone() } };
    let lost = Write { group, ticket: 0, change: Change::Lost };
    journal_now(journal, &[birth, lost])?;
    Ok(RecoveredGroup { birth: meta, suspect: true, ..RecoveredGroup::default() })
}

/// The data of a shard that is left on disk.
pub struct StoredReplica {
    bootstrap: Descriptor,
    /// The replica's id, if its creation record has one.
    replica: Option<ReplicaId>,
    group: RecoveredGroup,
    meta: ShardMeta,
    state: Option<ShardState>,
    /// The record in the store is damaged.
    is_damaged: bool,
    /// The members come from the last checkpoint, not from the creation record.
    knows_members: bool,
    /// Why the replica's rows are lost; `None` if they are not.
    rows_lost: Option<String>,
    restored: Recovered,
    /// The log must be emptied and start behind the rows before the replica sends any message.
    restarts: bool,
    /// The journal lacks something that the replica may have acknowledged.
    suspect: bool,
}

impl StoredReplica {
    /// Matches rows and journal. `bootstrap` is the shard's first descriptor, `state` the store's
    /// data of the shard, `damage` an error in its record there.
    ///
    /// # Errors
    ///
    /// [`RecoveryError::Corrupt`] if the replica's vote cannot be read.
    pub fn of(
        bootstrap: Descriptor,
        group: RecoveredGroup,
        state: Option<ShardState>,
        damage: Option<&String>,
    ) -> Result<StoredReplica, RecoveryError> {
        let mut rows_lost = damage.map(|error| format!("its record in the store: {error}"));
        // The journal has already detected an unreadable creation record, and marked the group as
        // suspect.
        let birth = CreationRecord::decode(group.birth.clone())
            .ok()
            .filter(|birth| birth.replica.is_some());
        let replica = birth.as_ref().and_then(|birth| birth.replica);
        let mut meta = birth.map_or_else(|| ShardMeta::new(bootstrap.clone()), |birth| birth.meta);
        let mut knows_members = false;
        if let Some(state) = &state {
            match ShardMeta::decode(state.meta.clone()) {
                Ok(stored) => (meta, knows_members) = (stored, true),
                Err(error) => rows_lost = Some(format!("its record in the store: {error}")),
            }
        }
        let applied = state.as_ref().map_or(Position::default(), |state| position(state.applied));
        if rows_lost.is_some() && is_log_whole(&group) && state.is_none() {
            // The log is complete from the start: it can rebuild the rows.
            rows_lost = None;
        }
        let (restored, fit) =
            restored(&group, applied, rows_lost.is_some()).map_err(|problem| {
                let problem = format!("{problem}; restore a backup");
                RecoveryError::Corrupt { group: bootstrap.group, problem }
            })?;
        if fit == LogMatch::RowsMissing {
            rows_lost.get_or_insert_with(|| match &state {
                Some(_) => "its rows end before its log begins".to_owned(),
                None => "the store has no record of it".to_owned(),
            });
        }
        let suspect = group.suspect || fit == LogMatch::Suspect;
        Ok(StoredReplica {
            bootstrap,
            replica,
            group,
            meta,
            state,
            is_damaged: damage.is_some(),
            knows_members,
            rows_lost,
            restored,
            restarts: fit == LogMatch::Restarts,
            suspect,
        })
    }

    /// The shard's descriptor at its bootstrap.
    pub fn bootstrap_descriptor(&self) -> &Descriptor {
        &self.bootstrap
    }

    /// The journal's data of the shard.
    pub fn group(&self) -> &RecoveredGroup {
        &self.group
    }

    /// True if the shard has other voters, which have its data; `None` if this replica's stored
    /// state cannot tell.
    pub fn has_others(&self) -> Option<bool> {
        let changes_later = self.restored.hard_state.configured > self.restored.applied;
        let voters = self.meta.current_members().voters.len();
        self.knows_members.then_some(voters > 1 || changes_later)
    }

    /// A description of the loss if this were the only replica.
    pub fn loss(&self) -> Option<String> {
        match &self.rows_lost {
            Some(problem) => Some(problem.clone()),
            None if self.suspect && self.group.birth.is_empty() => {
                Some("the journal has no record of it".to_owned())
            }
            None if self.suspect => Some(
                "its part of the journal is damaged, older than the store, or was marked as that of an old copy, which \
                 --accept-old-copies lifts"
                    .to_owned(),
            ),
            None => None,
        }
    }

    /// Forced recovery: replaces a log that does not continue the stored rows by an empty one that
    /// does. The rows are the shard's state at a checkpoint, and no other replica is left that has
    /// more. Entries behind a gap are dropped, since they would make a state that never existed.
    fn restart_log_at_rows(&mut self, journal: &mut Journal) -> Result<(), RecoveryError> {
        let has_rows = self.knows_members && !self.is_damaged;
        let is_needed = if self.restored.needs_snapshot { has_rows } else { self.suspect };
        if !is_needed {
            return Ok(());
        }
        let (index, term) = self.state.as_ref().map_or((0, 0), |state| state.applied);
        let birth = Change::Birth { meta: self.group.birth.clone() };
        let changes = [Change::Death, birth, Change::Compact { index, term }];
        let group = self.bootstrap.group;
        journal_now(journal, &changes.map(|change| Write { group, ticket: 0, change }))?;
        let base = position((index, term));
        // The rows may be of a later term than any that the journal remembers.
        let term = self.restored.hard_state.term.max(base.term);
        self.restored = Recovered {
            hard_state: HardState { term, commit: base.index, ..HardState::default() },
            base,
            last_index: base.index,
            applied: base.index,
            ..Recovered::default()
        };
        (self.rows_lost, self.suspect, self.group.log_bytes) = (None, false, 0);
        Ok(())
    }

    /// Opens the shard's rows and assembles the start state of its replica. `seed` is for its
    /// election timeouts. `is_lost`: no replica has the missing data, and the loss was accepted.
    ///
    /// # Errors
    ///
    /// [`RecoveryError`] if the disk fails, or its data belongs to another node.
    pub fn open(
        mut self,
        options: &StartOptions,
        seed: u64,
        is_lost: bool,
        store: &Store,
        journal: &mut Journal,
    ) -> Result<ReplicaStart, RecoveryError> {
        if options.goes_on_alone {
            self.restart_log_at_rows(journal)?;
        }
        let id = self.bootstrap.group;
        let StoredReplica { meta, state, rows_lost, mut restored, mut suspect, .. } = self;
        if self.is_damaged && rows_lost.is_none() {
            // All rows are rebuilt from the log.
            store.abandon(id)?;
        }
        if self.restarts {
            let Position { index, term } = restored.base;
            let change = Change::Compact { index: index.0, term: term.0 };
            journal_now(journal, &[Write { group: id, ticket: 0, change }])?;
        }
        // Give the store the whole key space: the shard's actual range changes, and the state
        // machine tracks it.
        let range = KeyRange::whole();
        let shard = match &state {
            Some(state) => store.open_shard(state, range),
            None => store.create_shard(id, range, meta.encode()),
        };
        let replica = self.replica.or_else(|| self.bootstrap.replica_on(options.node));
        let replica = replica.ok_or_else(|| {
            let node = options.node;
            let problem = format!(
                "its descriptor has no replica on node {node}; the directory is another node's"
            );
            RecoveryError::Corrupt { group: id, problem }
        })?;
        let mut later_members = Vec::new();
        if !suspect && !planted(Mutation::ForgetLoggedMembers) {
            match members_in_log(id, &restored, journal) {
                Ok(found) => later_members = found,
                Err(problem) => {
                    tracing::error!(group = id.0, problem, "the members of the group are unknown");
                    suspect = !options.goes_on_alone;
                }
            }
        }
        match options.goes_on_alone {
            true => restored.hard_state.configured = Index(0),
            false => restored.configurations = configurations(&meta, &later_members),
        }
        if suspect {
            tracing::error!(
                group = id.0,
                "this replica lost journal content: it neither votes nor acknowledges"
            );
        }
        if let Some(problem) = &rows_lost {
            tracing::error!(
                group = id.0,
                problem,
                "the rows are lost here: this replica waits for a snapshot"
            );
        }
        // A permanently lost shard replies like one that waits for a snapshot, and reports the
        // loss.
        restored.needs_snapshot |= is_lost && !options.goes_on_alone;
        let applied = if rows_lost.is_some() {
            Position::default()
        } else {
            state.as_ref().map_or(Position::default(), |state| position(state.applied))
        };
        let term = restored.hard_state.term;
        let mut raft = Options { suspect, ..options.raft(replica, &meta, seed, term) };
        if options.goes_on_alone {
            raft.voters = vec![replica];
        }
        let log_bytes = if self.restarts || suspect { 0 } else { self.group.log_bytes };
        let options = options.replica;
        Ok(ReplicaStart { meta, shard, applied, raft, restored, later_members, log_bytes, options })
    }
}

/// Removes the gifts that none of the `replicas` of a starting node can adopt any more.
pub fn remove_unneeded_gifts(store: &Store, replicas: &[ReplicaStart]) {
    let may_adopt = |taker: &GroupId| {
        let mut shards = replicas.iter().map(|replica| &replica.meta.descriptor);
        shards.any(|shard| shard.group == *taker && shard.range.is_empty())
    };
    for taker in store.gifts().into_iter().filter(|taker| !may_adopt(taker)) {
        if let Err(error) = store.abandon_gift(taker) {
            tracing::warn!(group = taker.0, %error, "cannot remove the tables that were kept for a split");
        }
    }
}

/// True if the replica can become the sole voter in a forced recovery: it has its rows, is a voter,
/// and is not suspect. A replica that was removed or is still being added may lack days of writes.
pub fn can_go_on(replica: &ReplicaStart) -> bool {
    let members = match replica.later_members.last() {
        Some(change) => change.members.clone(),
        None => replica.meta.current_members(),
    };
    let votes = members.voters.iter().any(|voter| voter.replica == replica.raft.id);
    votes && !replica.raft.suspect && !replica.restored.needs_snapshot
}

/// The time of the newest write in the rows or the log of a replica, by the clock of its shard, in milliseconds since
/// the Unix epoch; 0 if there is none.
pub fn newest_write_ms(replica: &ReplicaStart, journal: &Journal) -> u64 {
    let (log, reader) = (&replica.restored, journal.reader());
    let group = replica.meta.descriptor.group;
    let after = log.base.index.max(replica.applied.index).0;
    // Skip the empty entries with which leaders begin their terms.
    let entries = (after + 1..=log.last_index.0).rev().take(LEADERS_MAX);
    let commands = entries.filter_map(|index| {
        let entry = reader.read(group, index, index, 1).ok()?.pop()?;
        Command::decode(entry.payload).ok()
    });
    let stamp_ms = commands.map(|command| command.stamp_ms).next();
    stamp_ms.unwrap_or(0).max(replica.meta.stamp_ms)
}

/// The membership changes in the log that the rows do not contain yet, in order. The hard state
/// points to the latest, and each points to the one before it.
fn members_in_log(
    group: GroupId,
    restored: &Recovered,
    journal: &Journal,
) -> Result<Vec<MembersChange>, String> {
    let known = if restored.needs_snapshot { restored.base.index } else { restored.applied };
    let (mut found, reader) = (Vec::new(), journal.reader());
    let mut index = restored.hard_state.configured;
    while index > known && index <= restored.last_index {
        let entries = reader.read(group, index.0, index.0, 1).map_err(|error| error.to_string())?;
        let change = entries.first().and_then(|entry| MembersChange::of(&entry.payload));
        let change = change.filter(|change| change.at == index && change.previous < index);
        let change = change.ok_or_else(|| format!("entry {index} does not contain them"))?;
        index = change.previous;
        found.push(change);
    }
    found.reverse();
    Ok(found)
}

/// The configurations for Raft: that of the rows, and the later ones.
fn configurations(meta: &ShardMeta, later: &[MembersChange]) -> Vec<(Index, Configuration)> {
    let later = later.iter().filter_map(|it| Some((it.at, it.members.configuration().ok()?)));
    meta.configuration().into_iter().chain(later).collect()
}

/// How rows and journal match.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LogMatch {
    /// The log continues where the rows end.
    Fits,
    /// A snapshot replaced the rows, and the log restarts after the snapshot's position.
    Restarts,
    /// The rows lack entries that the log no longer holds.
    RowsMissing,
    /// The log lacks entries that the replica may have acknowledged.
    Suspect,
}

/// The state from which Raft starts. The rows end at `applied`, or are lost.
fn restored(
    group: &RecoveredGroup,
    applied: Position,
    are_rows_lost: bool,
) -> Result<(Recovered, LogMatch), String> {
    let hard_state = match &group.state {
        Some(bytes) => {
            HardState::decode(bytes).map_err(|error| format!("its vote cannot be read: {error}"))?
        }
        None => HardState::default(),
    };
    let mut restored = Recovered {
        hard_state,
        base: position(group.base),
        term_starts: group.term_starts.iter().map(|start| position(*start)).collect(),
        last_index: Index(group.last_index),
        applied: applied.index,
        needs_snapshot: are_rows_lost,
        configurations: Vec::new(),
    };
    if !are_rows_lost && !group.suspect && restored.resume_after_swap(applied) {
        return Ok((restored, LogMatch::Restarts));
    }
    if restored.base.index > applied.index {
        restored.needs_snapshot = true;
    }
    let agrees = restored.needs_snapshot || restored.term_at(applied.index) == Some(applied.term);
    if !group.suspect && agrees && restored.validate().is_ok() {
        let fit = if restored.needs_snapshot { LogMatch::RowsMissing } else { LogMatch::Fits };
        return Ok((restored, fit));
    }
    // The log differs from the log that the replica once acknowledged. Restart the log after the
    // rows, and mark the replica as suspect.
    let base = if restored.needs_snapshot { restored.base } else { applied };
    let suspect = Recovered {
        hard_state: HardState { commit: base.index, installing: None, ..restored.hard_state },
        base,
        term_starts: Vec::new(),
        last_index: base.index,
        applied: base.index,
        needs_snapshot: restored.needs_snapshot,
        configurations: Vec::new(),
    };
    Ok((suspect, LogMatch::Suspect))
}

/// Writes to the journal durably, before any replica runs.
fn journal_now(journal: &mut Journal, writes: &[Write]) -> Result<(), RecoveryError> {
    journal.write(writes)?;
    Ok(journal.sync()?)
}

fn position((index, term): (u64, u64)) -> Position {
    Position { index: Index(index), term: Term(term) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::descriptor::ReplicaDescriptor;
    use flotilla_raft::ReplicaId;
    use flotilla_storage::KeyRange;
    use flotilla_storage::store::{StoreMetrics, StoreOptions};

    #[test]
    fn a_copy_that_is_restored_twice_leads_in_different_terms() {
        let terms = [1, 2].map(|seed| campaign_from(Term(5), seed));
        assert_ne!(terms[0], terms[1]);
        assert!(terms.iter().all(|term| term.0 > FORGOTTEN_TERMS));
    }

    /// A new learner must not skip terms, or it would depose the leader that has just added it.
    /// Only a founder may have existed before without the copy knowing.
    #[test]
    fn only_founders_are_born_as_old_copies() {
        let options = StartOptions {
            node: NodeId(2),
            election_timeout: Duration::from_millis(300),
            heartbeat_interval: Duration::from_millis(50),
            disk_stall_max: Duration::from_secs(1),
            leases: Leases { reads: true, clock_drift_max_ppm: 0 },
            limits: Limits::default(),
            accepts_old_copies: true,
            goes_on_alone: false,
            replica: ReplicaOptions::default(),
        };
        let dir = tempfile::tempdir().unwrap();
        let (store, _) =
            Store::open(dir.path(), StoreOptions::default(), StoreMetrics::new()).unwrap();
        for (group, replica, is_old) in [(1, 2, true), (2, 4, false)] {
            let founder = ReplicaDescriptor { node: NodeId(2), replica: ReplicaId(2) };
            let meta = ShardMeta::new(Descriptor {
                group: GroupId(group),
                range: KeyRange::whole(),
                epoch: Epoch::FIRST,
                replicas: vec![founder],
            });
            let birth = CreationRecord { replica: Some(ReplicaId(replica)), meta };
            let start = new_learner(birth, &options, 1, &store);
            assert_eq!(start.raft.campaign_from > Term(0), is_old);
        }
    }

    fn group(last_index: u64, starts: &[(u64, u64)], term: u64) -> RecoveredGroup {
        let state =
            HardState { term: Term(term), vote: Some(ReplicaId(1)), ..HardState::default() };
        RecoveredGroup {
            state: Some(state.encode()),
            last_index,
            term_starts: starts.to_vec(),
            ..RecoveredGroup::default()
        }
    }

    fn at(index: u64, term: u64) -> Position {
        position((index, term))
    }

    #[test]
    fn rows_and_log_that_match_make_a_healthy_replica() {
        let group = group(9, &[(1, 1), (5, 3)], 3);
        let (restored, fit) = restored(&group, at(6, 3), false).expect("rows and log match");
        assert_eq!(fit, LogMatch::Fits);
        assert_eq!((restored.last_index, restored.applied), (Index(9), Index(6)));
    }

    #[test]
    fn a_log_that_lacks_what_the_rows_contain_makes_a_suspect() {
        for (group, applied) in [
            (group(4, &[(1, 1)], 1), at(6, 1)),
            (group(9, &[(1, 1)], 1), at(6, 2)),
            (group(0, &[], 1), at(6, 1)),
        ] {
            let (restored, fit) = restored(&group, applied, false).expect("the rows are whole");
            assert_eq!(fit, LogMatch::Suspect);
            assert_eq!((restored.base, restored.last_index), (applied, applied.index));
            restored.validate().expect("the log of a suspect replica is valid");
        }
    }

    #[test]
    fn a_group_without_a_journal_record_stays_suspect() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let open = || {
            let options = flotilla_storage::journal::JournalOptions {
                segment_bytes: 1 << 20,
                ..Default::default()
            };
            let fs = std::sync::Arc::new(flotilla_storage::fs::RealFs);
            Journal::open(fs, dir.path(), options).expect("a journal")
        };
        let replicas =
            (1..=3).map(|n| ReplicaDescriptor { node: NodeId(n), replica: ReplicaId(n) });
        let descriptor = Descriptor {
            group: GroupId(4),
            range: KeyRange::whole(),
            epoch: Epoch::FIRST,
            replicas: replicas.collect(),
        };
        let (mut journal, mut recovery) = open();
        let present = LocalReplica { replica: ReplicaId(2), descriptor };
        let taken = take_group(&present, &mut journal, &mut recovery);
        let group = taken.expect("a healthy disk");
        assert_eq!(restored(&group, at(6, 2), false).expect("whole rows").1, LogMatch::Suspect);
        drop(journal);
        let (_, recovery) = open();
        let again = &recovery.groups[&GroupId(4)];
        assert!(again.suspect);
        assert_eq!(restored(again, at(6, 2), false).expect("whole rows").1, LogMatch::Suspect);
    }

    #[test]
    fn rows_older_than_the_log_wait_for_a_snapshot_and_the_log_stays() {
        let group = RecoveredGroup { base: (5, 1), ..group(9, &[(6, 1)], 1) };
        for (applied, are_rows_lost) in [(at(3, 1), false), (at(0, 0), true)] {
            let (restored, fit) = restored(&group, applied, are_rows_lost).expect("a whole log");
            assert_eq!(fit, LogMatch::RowsMissing);
            assert!(restored.needs_snapshot);
            assert_eq!((restored.base, restored.last_index), (at(5, 1), Index(9)));
            restored.validate().expect("its acknowledged entries are there");
        }
    }

    #[test]
    fn after_a_swap_the_log_begins_behind_the_snapshot_or_goes_on() {
        let installing = |group: &RecoveredGroup, to: Position| {
            let bytes = group.state.as_ref().expect("a state");
            let state = HardState::decode(bytes).expect("a state");
            let state = HardState { installing: Some(to), ..state };
            RecoveredGroup { state: Some(state.encode()), ..group.clone() }
        };
        let group = group(9, &[(1, 1)], 3);
        // The snapshot has replaced the rows, and the log ends before the snapshot's position.
        let swapped = installing(&group, at(20, 3));
        let (begun, fit) = restored(&swapped, at(20, 3), false).expect("rows and log match");
        assert_eq!((fit, begun.base, begun.last_index), (LogMatch::Restarts, at(20, 3), Index(20)));
        begun.validate().expect("the state is valid");
        // The swap did not take place.
        let (old, fit) = restored(&swapped, at(6, 1), false).expect("rows and log match");
        assert_eq!((fit, old.applied, old.last_index), (LogMatch::Fits, Index(6), Index(9)));
        // The log contains the snapshot's position, and continues from there.
        let inside = installing(&group, at(8, 1));
        let (held, fit) = restored(&inside, at(8, 1), false).expect("rows and log match");
        assert_eq!((fit, held.applied, held.last_index), (LogMatch::Fits, Index(8), Index(9)));
        // Rows that end before the log begins: the log's entries were acknowledged, and stay.
        let below = RecoveredGroup { base: (7, 1), term_starts: vec![(8, 1)], ..group.clone() };
        let below = installing(&below, at(5, 1));
        let (kept, fit) = restored(&below, at(5, 1), false).expect("a snapshot will come");
        assert_eq!((fit, kept.base, kept.last_index), (LogMatch::RowsMissing, at(7, 1), Index(9)));
        assert!(kept.needs_snapshot);
    }
}
