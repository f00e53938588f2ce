//! Opens journal and store, and restores the replicas of a node.
//!
//! `flotilla_shard::lifecycle::recovery` decides how the journal and the rows of each shard fit together. If data is
//! lost and there is no other replica, the loss is reported, and nothing starts until it is accepted: see
//! [`losses`](super::losses).
//!
//! What is absent: the repair of replicas that lost data, and running them.

use crate::config::memory_sizes::replay_weight;
use crate::config::node_options::{NodeOptions, Remaining, segment_bytes_min};
use crate::config::read_mode::ReadMode;
use crate::data::directory::Directory;
use crate::data::directory::STORE;
use crate::data::lists;
use crate::data::losses::LossReport;
use crate::error::Error;
use crate::identity::stale_replicas;
use crate::options::VALUE_BYTES_LIMIT;
use flotilla_router::cluster::bootstrap::BootstrapRecord;
use flotilla_shard::LocalReplica;
use flotilla_shard::lifecycle::recovery::{
    RecoveryError, StartOptions, StoredReplica, bootstrap_groups, can_go_on, end_groups,
    is_log_whole, mark_suspect, newest_write_ms, remove_unneeded_gifts, take_group,
};
use flotilla_shard::machine::ShardMeta;
use flotilla_shard::raft::{Leases, Limits};
use flotilla_shard::{
    Descriptor, ENTRY_BYTES_MAX, ENTRY_OVERHEAD_BYTES, GroupId, Inventory, META_GROUP,
    ReplicaOptions, ReplicaStart,
};
use flotilla_storage::journal::{Journal, Recovery};
use flotilla_storage::store::{ShardState, Store, StoreError, StoreMetrics, StoreOptions};
use std::collections::BTreeMap;

/// The opened journal and store, and the restored replicas.
pub(crate) struct OpenStorage {
    pub(crate) journal: Journal,
    pub(crate) store: Store,
    pub(crate) replicas: Vec<ReplicaStart>,
    /// All replicas that the directory has ever hosted.
    pub(crate) inventory: Inventory,
}

/// Opens the store. An unreadable file is moved aside if that loses no data: its rows are in the journal or
/// on other replicas, or their loss was accepted.
pub(crate) fn open_store(
    options: &NodeOptions,
    directory: &Directory,
    bootstrap: &BootstrapRecord,
    recovery: &Recovery,
    store_options: StoreOptions,
    metrics: &StoreMetrics,
) -> Result<(Store, Vec<ShardState>), Error> {
    let failed = |error: StoreError| Error::Storage(error.to_string());
    // The store is created before the groups' first records, so an existing node must have a store.
    let store_options = StoreOptions { must_exist: directory.is_bootstrapped(), ..store_options };
    let dir = directory.path().join(STORE);
    let open = || Store::open(&dir, store_options, metrics.clone());
    let mut opened = open();
    // In a working copy, a lost table file costs only its own rows. A log that is whole costs none.
    let needs_files = |group| !recovery.groups.get(&group).is_some_and(is_log_whole);
    if options.alone.is_some()
        && options.accept_data_loss
        && let Ok((store, _)) = &opened
        && store.pad_missing_files(needs_files).map_err(failed)?
    {
        drop(opened);
        opened = open();
    }
    let error = match opened {
        Err(error @ StoreError::Unreadable { .. }) => error,
        result => return result.map_err(failed),
    };
    tracing::error!(directory = %dir.display(), %error, "the store cannot be read");
    let mut losses = load_losses(options, directory, bootstrap)?;
    let mut inventory = lists::replicas(directory.path())?.unwrap_or_default();
    let found =
        inventory.compare(options.node_id, founded_shards(options, bootstrap), recovery, |_| None);
    let shards = found.present.into_iter().map(|present| present.descriptor);
    for descriptor in shards.filter(|shard| shard.group != META_GROUP) {
        let group = recovery.groups.get(&descriptor.group);
        if group.is_none_or(|group| !is_log_whole(group)) {
            let problem = format!("the store cannot be read ({error})");
            losses.add(&descriptor, None, &problem, group);
        }
    }
    losses.settle()?;
    Ok((Store::open_fresh(&dir, store_options, metrics.clone()).map_err(failed)?, Vec::new()))
}

fn load_losses(
    options: &NodeOptions,
    directory: &Directory,
    bootstrap: &BootstrapRecord,
) -> Result<LossReport, Error> {
    let copies = bootstrap.descriptors().into_iter().map(|shard| shard.replicas.len()).max();
    LossReport::load(directory.path(), options.accept_data_loss, copies.unwrap_or(1))
}

/// Creates the shards of a new node, or restores the shards of an existing node.
pub(crate) fn recover(
    options: &NodeOptions,
    directory: &mut Directory,
    bootstrap: &BootstrapRecord,
    mut journal: Journal,
    mut recovery: Recovery,
    store: Store,
    states: Vec<ShardState>,
) -> Result<OpenStorage, Error> {
    report(directory, &recovery);
    let founded = founded_shards(options, bootstrap);
    if !directory.is_bootstrapped() {
        bootstrap_groups(founded.clone(), &mut journal, &mut recovery).map_err(failed)?;
        directory.set_bootstrapped()?;
    }
    let mut states: BTreeMap<GroupId, ShardState> =
        states.into_iter().map(|state| (state.group, state)).collect();
    let damaged: BTreeMap<GroupId, String> =
        store.damaged().iter().map(|shard| (shard.group, shard.error.to_string())).collect();
    let mut losses = load_losses(options, directory, bootstrap)?;
    let listed = lists::replicas(directory.path())?;
    let mut inventory = listed.clone().unwrap_or_default();
    let stored = |group| {
        let meta = ShardMeta::decode(states.get(&group)?.meta.clone()).ok()?;
        Some(meta.descriptor)
    };
    let is_founder = bootstrap.nodes.contains_key(&options.node_id);
    if is_founder {
        let is_stored = stored(META_GROUP).is_some();
        inventory.forget_interrupted_founding(options.node_id, &recovery, is_stored);
    }
    let present = inventory.compare(options.node_id, founded, &recovery, stored);
    if is_founder {
        prevent_second_founding(options, directory, listed, &mut inventory)?;
    }
    end_groups(&present.ended, &mut journal, &mut recovery).map_err(failed)?;
    mark_old_copies(options, directory, &present.present, &mut journal, &mut recovery)?;
    let mut found = Vec::new();
    for present in present.present {
        let id = present.descriptor.group;
        // If the journal lost this group's data, other replicas can restore it; with a single
        // replica it is lost.
        let group = take_group(&present, &mut journal, &mut recovery).map_err(failed)?;
        let state = states.remove(&id);
        let last = state.as_ref().and_then(|state| ShardMeta::decode(state.meta.clone()).ok());
        let remains = StoredReplica::of(present.descriptor, group, state, damaged.get(&id))
            .map_err(failed)?;
        if let Some(problem) = remains.loss() {
            let (mut shard, group) =
                (remains.bootstrap_descriptor().clone(), Some(remains.group()));
            last.into_iter().for_each(|meta| shard.range = meta.descriptor.range);
            let has_others =
                if options.alone.is_some() { Some(false) } else { remains.has_others() };
            losses.add(&shard, has_others, &problem, group);
        }
        found.push(remains);
    }
    // Report all losses and have them accepted before anything is changed permanently.
    let damage = losses.describe();
    losses.settle()?;
    remove_orphaned_rows(&store, damaged.keys().chain(states.keys()), &found);
    let replicas = open_replicas(options, found, &losses, &store, &mut journal)?;
    remove_unneeded_gifts(&store, &replicas);
    if let Some(remaining) = &options.alone {
        *remaining.lock() = Remaining { damage, ..remaining_in(&replicas, &journal) };
    }
    Ok(OpenStorage { journal, store, replicas, inventory })
}

fn open_replicas(
    options: &NodeOptions,
    found: Vec<StoredReplica>,
    losses: &LossReport,
    store: &Store,
    journal: &mut Journal,
) -> Result<Vec<ReplicaStart>, Error> {
    let start = start_options(options);
    let mut replicas = Vec::new();
    for remains in found {
        let is_lost =
            losses.is_accepted(remains.bootstrap_descriptor().group) && remains.loss().is_some();
        let replica = remains.open(&start, rand::random(), is_lost, store, journal);
        replicas.push(replica.map_err(failed)?);
    }
    Ok(replicas)
}

/// Summarizes which shards the replicas can serve without other nodes, and their newest write.
fn remaining_in(replicas: &[ReplicaStart], journal: &Journal) -> Remaining {
    let served = || replicas.iter().filter(|replica| can_go_on(replica));
    let newest = served().map(|replica| newest_write_ms(replica, journal)).max();
    Remaining {
        shards: served().map(|replica| replica.meta.descriptor.group).collect(),
        newest_write_ms: newest.unwrap_or(0),
        damage: Vec::new(),
    }
}

/// Marks as suspect in the journal the replicas that were listed as coming from a stale copy of the
/// directory, then deletes that list.
fn mark_old_copies(
    options: &NodeOptions,
    directory: &Directory,
    present: &[LocalReplica],
    journal: &mut Journal,
    recovery: &mut Recovery,
) -> Result<(), Error> {
    let path = directory.path();
    if options.accept_old_copies {
        return stale_replicas::remove(path);
    }
    let Some(marked) = stale_replicas::load(path)? else { return Ok(()) };
    let is_marked = |it: &&LocalReplica| marked.contains(&(it.descriptor.group, it.replica));
    let groups = present.iter().filter(is_marked).map(|present| present.descriptor.group);
    mark_suspect(groups, journal, recovery).map_err(failed)?;
    stale_replicas::remove(path)
}

/// Removes the stored rows of groups that have no replica here. These belong to removed replicas,
/// or to a damaged record that may name a shard which never existed, for which no leader would send
/// a snapshot.
fn remove_orphaned_rows<'g>(
    store: &Store,
    stored: impl Iterator<Item = &'g GroupId>,
    present: &[StoredReplica],
) {
    let is_present = |group: &GroupId| {
        present.iter().any(|remains| remains.bootstrap_descriptor().group == *group)
    };
    for group in stored.filter(|group| !is_present(group)) {
        if let Err(error) = store.abandon(*group) {
            tracing::warn!(group = group.0, %error, "cannot remove the rows of a shard that does not live here");
        }
    }
}

/// Flags the inventory as untrusted if its file is damaged or the directory is a stale copy, and
/// records on disk if the meta group's replica was lost.
fn prevent_second_founding(
    options: &NodeOptions,
    directory: &Directory,
    listed: Option<Inventory>,
    inventory: &mut Inventory,
) -> Result<(), Error> {
    let Some(listed) = listed else {
        inventory.distrust(options.node_id);
        return Ok(());
    };
    if !options.accept_old_copies && stale_replicas::load(directory.path())?.is_some() {
        // A stale copy may not remember that this node founded the meta group.
        inventory.distrust(options.node_id);
    }
    persist_meta_replica_loss(directory, &listed, inventory)
}

/// Persists that the journal has lost the meta group's replica. At the next start the journal may
/// look intact again, and would not show the loss.
fn persist_meta_replica_loss(
    directory: &Directory,
    listed: &Inventory,
    inventory: &Inventory,
) -> Result<(), Error> {
    let is_lost = inventory.get(META_GROUP).is_some_and(|latest| latest.is_dead);
    if !is_lost || listed.get(META_GROUP) == inventory.get(META_GROUP) {
        return Ok(());
    }
    let saved = lists::save_replicas(directory.path())(inventory);
    saved.map_err(|error| Error::Storage(format!("{}: {error}", directory.path().display())))
}

/// The shards that this node has hosted since the bootstrap of its cluster; none if it joined later.
fn founded_shards(options: &NodeOptions, bootstrap: &BootstrapRecord) -> Vec<Descriptor> {
    let mut shards = bootstrap.descriptors();
    shards.retain(|shard| shard.replica_on(options.node_id).is_some());
    shards
}

fn failed(error: RecoveryError) -> Error {
    match error {
        RecoveryError::Corrupt { .. } => Error::Corrupt(error.to_string()),
        RecoveryError::Journal(_) | RecoveryError::Store(_) => Error::Storage(error.to_string()),
    }
}

/// Options of all replicas of the node.
pub(crate) fn start_options(options: &NodeOptions) -> StartOptions {
    let entry_bytes_max = ENTRY_BYTES_MAX.max(options.value_bytes_max + ENTRY_OVERHEAD_BYTES);
    let old_entry_bytes_max = leader_value_bytes_max(options) + ENTRY_OVERHEAD_BYTES;
    StartOptions {
        node: options.node_id,
        election_timeout: options.election_timeout,
        heartbeat_interval: options.heartbeat_interval,
        disk_stall_max: options.disk_stall_max,
        leases: Leases {
            reads: options.reads == ReadMode::Lease,
            clock_drift_max_ppm: options.clock_drift_max.ppm(),
        },
        limits: Limits {
            entry_bytes_max: usize::try_from(entry_bytes_max.max(old_entry_bytes_max))
                .unwrap_or(usize::MAX),
            ..Limits::default()
        },
        accepts_old_copies: options.accept_old_copies,
        goes_on_alone: options.alone.is_some(),
        replica: ReplicaOptions {
            value_bytes_max: options.value_bytes_max,
            entry_bytes_max,
            old_entry_bytes_max,
            replay_weight: replay_weight(options.memtable_bytes),
            ..ReplicaOptions::default()
        },
    }
}

/// The longest value that this node accepts as a leader: what its journal segments can hold, or its
/// own `value_bytes_max` if that is more. Other nodes may allow their clients longer values, for
/// example while the setting is being changed.
fn leader_value_bytes_max(options: &NodeOptions) -> u64 {
    let held = options.segment_bytes.saturating_sub(segment_bytes_min(0));
    options.value_bytes_max.max(held.min(VALUE_BYTES_LIMIT))
}

fn report(directory: &Directory, recovery: &Recovery) {
    let path = directory.path().display();
    if recovery.torn_bytes > 0 {
        tracing::info!(
            directory = %path,
            torn_bytes = recovery.torn_bytes,
            "the last write before the stop is incomplete; nothing in it was acknowledged"
        );
    }
    let suspects = recovery.groups.values().filter(|group| group.suspect).count();
    if suspects > 0 && recovery.corrupt.is_empty() {
        tracing::warn!(
            directory = %path,
            suspects,
            "replicas here are marked: they may have forgotten what they acknowledged, and wait until others replace \
             them. If this directory is no old copy, and was only taken for one beside a copy of it, start once with \
             --accept-old-copies"
        );
    }
    for corruption in &recovery.corrupt {
        tracing::error!(directory = %path, ?corruption, "the journal is damaged");
    }
}
