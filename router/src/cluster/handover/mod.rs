//! Splits and merges. Both are a *handover*: one shard, the giver, passes keys to a neighbouring shard, the taker.
//!
//! A split creates a Raft group without keys on this node. The group gets its replicas like any other shard, and then takes
//! the upper part of the keys. In a merge the taker gets all keys, and the giver's group ends. The caller only tells the
//! taker to expect the keys and then waits: the taker's leader drives the protocol, which [`HandoverStep`] documents.
//!
//! | file | subject |
//! | --- | --- |
//! | `driver` | the steps of a handover, on the node that leads the taker |
//! | `adoption` | the steps of a split that copies no rows |
//! | `sizes` | where the next piece ends |
//! | `large` | copying a large collection before its key is given |
//! | `requests` | requests that are addressed to a group, and not to a key |
//! | `group_ids` | allocating ids of groups, and recording the groups that have ended |
//! | `replica_cleanup` | deleting the replicas of ended groups |
//!
//! What is absent: when shards should split or merge. The planner or an operator decides that.

mod adoption;
pub(crate) mod driver;
pub(super) mod group_ids;
mod large;
mod replica_cleanup;
pub(super) mod requests;
mod sizes;

use crate::core::RouterCore;
use crate::error::RouteError;
use crate::metadata::cluster_view::FormatMissing;
use crate::router::Router;
use bytes::Bytes;
use flotilla_mutation::all::{Mutation, planted};
use flotilla_shard::effects::Event;
use flotilla_shard::{
    Descriptor, Epoch, FORMAT_19, FORMAT_20, GroupId, Handover, HandoverAnswer, HandoverOutcome,
    HandoverQuery, HandoverRole, HandoverState, HandoverStep, KeyRange, NodeId, ReplicaDescriptor,
    ReplicaId,
};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// Polling interval while a caller waits for its handover to end.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// How long to wait for a new group to respond before its creation is retried.
const FOUNDING_INTERVAL: Duration = Duration::from_millis(50);

/// How long a split waits for nodes that may just be connecting.
const CONNECTING_MAX: Duration = Duration::from_secs(3);

/// How often a split tries to adopt tables before it copies rows.
const ADOPTION_TRIES: u32 = 3;

/// A shard does not split by size while fewer eighths of its stored bytes than this are live.
const LIVE_EIGHTHS_MIN: u64 = 5;

/// The background tasks of handovers on this node, tracked so that at most one of each kind runs for a group.
#[derive(Debug, Default)]
pub(crate) struct HandoverTasks {
    /// The takers whose handovers this node drives. The meta group stands for a read of the group list.
    running: Mutex<BTreeSet<GroupId>>,
    /// The ended groups for which the node is checking whether their replicas are still needed.
    cleaning_up: Mutex<BTreeSet<GroupId>>,
    /// When the node last checked for groups that have ended.
    checked_at: Mutex<Option<Instant>>,
}

/// Where a shard is split.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SplitAt {
    /// This is the first key of the new shard.
    Key(Bytes),
    /// Each part gets about half of the bytes.
    Middle,
}

/// Why a split or merge failed. The shards are unchanged, except after
/// [`HandoverError::Unfinished`] and [`HandoverError::Stopped`], and if a finding has ended it early.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum HandoverError {
    /// The upgrade is not complete.
    #[error("{}", flotilla_shard::until_upgraded!("splits and merges are refused"))]
    OlderFormat,
    /// No shard has this number.
    #[error("there is no shard {}: `flotilla shard list` shows them", .0.0)]
    NoShard(GroupId),
    /// The shard is in another handover.
    #[error("shard {} is splitting or merging already: try again when that has ended", .0.0)]
    Busy(GroupId),
    /// A comparison has found that the shard's replicas differ.
    #[error(
        "the replicas of shard {shard} differ, so it does not split, merge or move: start all its nodes, and run `flotilla \
         verify`. If that cannot repair it, choose the right replica with `flotilla verify --shard {shard} --trust NODE`",
        shard = .0.0
    )]
    Disputed(GroupId),
    /// The shard has fewer than two keys.
    #[error("shard {} has fewer than two keys, so it has no middle: name a key", .0.0)]
    TooSmall(GroupId),
    /// Much of the shard's size is dead, and about to be removed.
    #[error("shard {} is smaller than it seems: it is still removing rows that it no longer needs", .0.0)]
    Shrinking(GroupId),
    /// The split key is the shard's first key, or belongs to another shard.
    #[error("the key does not lie inside of shard {}: name one after its first key, and before its end", .0.0)]
    Outside(GroupId),
    /// The two shards to merge are not adjacent, or are the same shard.
    #[error("shards {} and {} are not neighbours: `flotilla shard list` shows their order", .0.0, .1.0)]
    Apart(GroupId, GroupId),
    /// Too few nodes respond for the new shard to get as many replicas as the old shard.
    #[error(
        "shard {} splits only while {copies} nodes respond, one for each copy of the new shard: start those that `flotilla status` \
         does not reach, or let another one join", .group.0
    )]
    TooFewNodes {
        /// The shard.
        group: GroupId,
        /// The number of the shard's voters.
        copies: usize,
    },
    /// The handover was withdrawn before any key had moved.
    #[error(
        "no key has left shard {}: it has changed meanwhile or keeps keys locked, or the shard that was to take them \
         lacks copies or room. See `flotilla status`, and try again", .0.0
    )]
    Withdrawn(GroupId),
    /// The handover ended before all keys had moved, for lack of disk space or because of a forced
    /// recovery.
    #[error(
        "not all keys have left shard {}: the disk had no room for their copy, or a forced recovery has ended the move. \
         `flotilla shard list` shows where the keys are. See `flotilla status`, free some space if it is short, and try again", .0.0
    )]
    Stopped(GroupId),
    /// The deadline has passed, but the handover may still be in progress.
    #[error("keys of shard {} may still be on their way: `flotilla shard list` shows when they have arrived", .0.0)]
    Unfinished(GroupId),
    /// A shard or the meta group cannot be reached, or a backup is being restored.
    #[error(transparent)]
    Route(#[from] RouteError),
}

/// Fails if one of `shards` is known to have an open finding. A handover would copy one replica's rows to all.
fn check_undisputed(core: &RouterCore, shards: &[GroupId]) -> Result<(), HandoverError> {
    match shards.iter().find(|shard| core.verify_status.dispute(**shard).is_some()) {
        Some(shard) if !planted(Mutation::HandOverDisputedRows) => {
            Err(HandoverError::Disputed(*shard))
        }
        _ => Ok(()),
    }
}

impl Router {
    /// Splits a shard, and returns the new one, which has the upper part. Its first replica is on this node.
    ///
    /// # Errors
    ///
    /// [`HandoverError`].
    pub async fn split(
        &self,
        group: GroupId,
        at: SplitAt,
        deadline: Instant,
    ) -> Result<GroupId, HandoverError> {
        let giver = self.idle_shard(group, deadline).await?;
        let key = match at {
            SplitAt::Key(key) => key,
            SplitAt::Middle => self.middle_of(&giver, deadline).await?,
        };
        self.split_at(giver, key, deadline).await
    }

    async fn middle_of(
        &self,
        shard: &Descriptor,
        deadline: Instant,
    ) -> Result<Bytes, HandoverError> {
        match requests::query(&self.core, shard, HandoverQuery::Middle, deadline).await? {
            HandoverAnswer::Middle(Some(key)) => Ok(key),
            _ => Err(HandoverError::TooSmall(shard.group)),
        }
    }

    /// Splits a shard in the middle because of its size, unless much of that size is dead. After a split
    /// each half also stores the pages of the other, until it has swept them.
    ///
    /// # Errors
    ///
    /// [`HandoverError`]; `Busy` if the shard no longer has the range `version` at which it was measured.
    pub async fn split_large(
        &self,
        group: GroupId,
        version: u64,
        deadline: Instant,
    ) -> Result<GroupId, HandoverError> {
        let core = &self.core;
        let giver = self.idle_shard(group, deadline).await?;
        if giver.epoch.version != version {
            return Err(HandoverError::Busy(group));
        }
        if !core.cluster.has_format(FORMAT_20) {
            let key = self.middle_of(&giver, deadline).await?;
            return self.split_at(giver, key, deadline).await;
        }
        let stored = requests::summary_of(core, &giver, false).await?;
        let may_have_inherited =
            stored.may_have_pages && stored.bytes >= core.options.adopt_bytes_min;
        if may_have_inherited && stored.is_sweeping {
            return Err(HandoverError::Shrinking(group));
        }
        let HandoverAnswer::Halves { middle: Some(key), bytes } =
            requests::query(core, &giver, HandoverQuery::Halves, deadline).await?
        else {
            return Err(HandoverError::TooSmall(group));
        };
        // The size is an estimate, which may lag behind the sweep.
        if may_have_inherited && bytes < stored.bytes / 8 * LIVE_EIGHTHS_MIN {
            return Err(HandoverError::Shrinking(group));
        }
        self.split_at(giver, key, deadline).await
    }

    /// Splits `giver` by an adoption if that is possible, and else by pieces.
    async fn split_at(
        &self,
        mut giver: Descriptor,
        key: Bytes,
        deadline: Instant,
    ) -> Result<GroupId, HandoverError> {
        let (group, range, mut tries) = (giver.group, giver.range.clone(), 0);
        loop {
            if key == giver.range.start || !giver.range.encloses(&key) {
                return Err(HandoverError::Outside(group));
            }
            self.read_disputes().await;
            check_undisputed(&self.core, &[group])?;
            self.await_nodes(&giver, deadline).await?;
            let adopts = tries < ADOPTION_TRIES && self.can_adopt(&giver).await?;
            match self.split_once(giver, key.clone(), adopts, deadline).await {
                Err(HandoverError::Withdrawn(_) | HandoverError::Stopped(_)) if adopts => {
                    tries += 1
                }
                result => return result,
            }
            giver = self.idle_shard(group, deadline).await?;
            // Another split or merge was faster, so the reason for this one may be gone.
            if giver.range != range {
                return Err(HandoverError::Withdrawn(group));
            }
        }
    }

    /// True if `giver` is large, has the format for gifts, and all its voters are connected.
    async fn can_adopt(&self, giver: &Descriptor) -> Result<bool, RouteError> {
        let core = &self.core;
        let is_connected = |voter: &ReplicaDescriptor| core.reaches(voter.node);
        if !core.cluster.has_format(FORMAT_20) || !giver.replicas.iter().all(is_connected) {
            return Ok(false);
        }
        let summary = requests::summary_of(core, giver, false).await?;
        Ok(summary.format >= FORMAT_20 && summary.bytes >= core.options.adopt_bytes_min)
    }

    /// Creates a shard for the keys of `giver` from `key` on, and waits for the end of the handover.
    async fn split_once(
        &self,
        giver: Descriptor,
        key: Bytes,
        adopts: bool,
        deadline: Instant,
    ) -> Result<GroupId, HandoverError> {
        let (core, group) = (&self.core, giver.group);
        let node = core.options.node;
        let child = Descriptor {
            group: group_ids::reserve_groups(core, 1, requests::step_deadline(core).min(deadline))
                .await?,
            range: KeyRange::empty(),
            epoch: Epoch::FIRST,
            replicas: vec![ReplicaDescriptor { node, replica: ReplicaId(node.0) }],
        };
        let range = KeyRange::new(key, giver.range.end.clone());
        let handover = Handover { giver, taker: child.group, range, is_downward: true };
        let expect = if adopts { HandoverStep::ExpectGift } else { HandoverStep::Expect };
        loop {
            core.lanes.found(child.clone());
            core.lanes.tell(vec![(child.group, Event::RaiseFormat(core.cluster.risen()))]);
            let until = deadline.min(core.environment.now() + FOUNDING_INTERVAL);
            match requests::step(core, &child, expect(handover.clone()), until).await {
                // A retry is refused if the split has already ended, so only the new shard's range tells the outcome.
                Ok(_) => break,
                Err(_) => self.await_next_poll(group, deadline).await?,
            }
        }
        self.await_handover(&handover, child, deadline).await.map(|()| handover.taker)
    }

    /// True if the shard has a middle key at which it could be split. May read all its keys.
    ///
    /// # Errors
    ///
    /// [`HandoverError`] if the shard cannot be asked.
    pub async fn has_middle(
        &self,
        group: GroupId,
        deadline: Instant,
    ) -> Result<bool, HandoverError> {
        let shard = self.idle_shard(group, deadline).await?;
        let answer = requests::query(&self.core, &shard, HandoverQuery::Middle, deadline).await?;
        Ok(matches!(answer, HandoverAnswer::Middle(Some(_))))
    }

    /// Moves all keys of `giver` into its neighbour `taker`. Then `giver` ends.
    ///
    /// # Errors
    ///
    /// [`HandoverError`].
    pub async fn merge(
        &self,
        giver: GroupId,
        taker: GroupId,
        deadline: Instant,
    ) -> Result<(), HandoverError> {
        let from = self.idle_shard(giver, deadline).await?;
        let to = self.idle_shard(taker, deadline).await?;
        let is_downward = from.range.end.as_ref() == Some(&to.range.start);
        let handover = Handover { range: from.range.clone(), giver: from, taker, is_downward };
        if !handover.fits(&to.range) {
            return Err(HandoverError::Apart(giver, taker));
        }
        self.read_disputes().await;
        check_undisputed(&self.core, &[giver, taker])?;
        // Make the group list cover the source's id before that disappears from all shard maps, so
        // that it is not reused.
        group_ids::reserve_groups(&self.core, 0, requests::step_deadline(&self.core).min(deadline))
            .await?;
        match requests::step(&self.core, &to, HandoverStep::Expect(handover.clone()), deadline)
            .await
        {
            Ok(HandoverOutcome::Done) => self.await_handover(&handover, to, deadline).await,
            Ok(_) => Err(HandoverError::Busy(taker)),
            Err(_) => Err(HandoverError::Unfinished(giver)),
        }
    }

    /// The handover state of the shard `group`, as its leader reports it.
    ///
    /// # Errors
    ///
    /// [`HandoverError`] if there is no such shard, if it cannot be reached, or before the upgrade to format 19.
    pub async fn shard_state(
        &self,
        group: GroupId,
        deadline: Instant,
    ) -> Result<HandoverState, HandoverError> {
        let core = &self.core;
        while let Err(missing) = core.cluster.require_format(FORMAT_19) {
            if missing == FormatMissing::UntilUpgrade
                || self.await_next_poll(group, deadline).await.is_err()
            {
                return Err(HandoverError::OlderFormat);
            }
        }
        let known = requests::descriptor_of(core, group).ok_or(HandoverError::NoShard(group))?;
        Ok(requests::state_of(core, &known, deadline).await?)
    }

    /// About how many rows a merge would copy from a shard: its keys or, if it has large collections,
    /// their pages of about 1 KiB.
    ///
    /// # Errors
    ///
    /// As [`Self::shard_state`].
    pub async fn rows_to_merge(
        &self,
        group: GroupId,
        deadline: Instant,
    ) -> Result<u64, HandoverError> {
        let (core, keys) = (&self.core, self.shard_state(group, deadline).await?.keys_estimate);
        if !core.cluster.has_format(FORMAT_20) {
            return Ok(keys);
        }
        let known = requests::descriptor_of(core, group).ok_or(HandoverError::NoShard(group))?;
        let stored = requests::summary_of(core, &known, false).await?;
        Ok(if stored.may_have_pages { keys.max(stored.bytes >> 10) } else { keys })
    }

    /// The present descriptor of a shard that has keys and can take part in a handover.
    async fn idle_shard(
        &self,
        group: GroupId,
        deadline: Instant,
    ) -> Result<Descriptor, HandoverError> {
        let state =
            self.shard_state(group, requests::step_deadline(&self.core).min(deadline)).await?;
        match state.role {
            HandoverRole::Giving(_) | HandoverRole::Taking(_) => Err(HandoverError::Busy(group)),
            _ if state.report.descriptor.range.is_empty() => Err(HandoverError::NoShard(group)),
            _ if self.core.holds_handovers()
                || requests::is_superseded(&self.core, &state.report.descriptor) =>
            {
                Err(HandoverError::Busy(group))
            }
            _ if state.is_restoring => Err(RouteError::Restoring.into()),
            _ => Ok(state.report.descriptor),
        }
    }

    /// Waits briefly until as many nodes are connected as `giver` has replicas, and fails if they
    /// are not.
    async fn await_nodes(
        &self,
        giver: &Descriptor,
        deadline: Instant,
    ) -> Result<(), HandoverError> {
        let (core, copies) = (&self.core, giver.replicas.len());
        let until = deadline.min(core.environment.now() + CONNECTING_MAX);
        let is_connected = |node: &&NodeId| core.transport.is_connected(**node);
        while 1 + core.other_nodes().iter().filter(is_connected).count() < copies {
            let paused = self.await_next_poll(giver.group, until).await;
            paused.map_err(|_| HandoverError::TooFewNodes { group: giver.group, copies })?;
        }
        Ok(())
    }

    async fn await_handover(
        &self,
        handover: &Handover,
        mut taker: Descriptor,
        deadline: Instant,
    ) -> Result<(), HandoverError> {
        let (core, giver) = (&self.core, handover.giver.group);
        let (mut has_begun, mut is_whole) = (false, false);
        // A new shard that gets no keys ends.
        while !core.cluster.has_ended(taker.group) {
            if let Ok(state) =
                requests::state_of(core, &taker, requests::step_deadline(core).min(deadline)).await
            {
                taker = state.report.descriptor;
                has_begun |= taker.range.clip(&handover.range).is_some();
                is_whole |= taker.range.covers(&handover.range);
                // A destination that has withdrawn keeps a shortened handover until the source has
                // been told.
                let is_stopping = matches!(&state.role, HandoverRole::Taking(part)
                    if part.giver == handover.giver && part.range != handover.range);
                has_begun |= is_stopping;
                if !state.role.takes(handover) && !is_stopping {
                    break;
                }
            }
            self.await_next_poll(giver, deadline).await?;
        }
        if !is_whole {
            check_undisputed(core, &[giver, handover.taker])?;
        }
        if !has_begun {
            return Err(HandoverError::Withdrawn(giver));
        }
        if !is_whole {
            return Err(HandoverError::Stopped(giver));
        }
        // Refresh this node's view, so that it reflects the result when the call returns.
        match handover.is_merge() {
            true => drop(group_ids::read_groups(core, requests::step_deadline(core)).await),
            false => {
                drop(requests::state_of(core, &handover.giver, requests::step_deadline(core)).await)
            }
        }
        Ok(())
    }

    async fn await_next_poll(
        &self,
        giver: GroupId,
        deadline: Instant,
    ) -> Result<(), HandoverError> {
        let is_in_time = self.core.environment.now() < deadline
            && requests::pause(&self.core, POLL_INTERVAL).await.is_ok();
        if is_in_time { Ok(()) } else { Err(HandoverError::Unfinished(giver)) }
    }
}
