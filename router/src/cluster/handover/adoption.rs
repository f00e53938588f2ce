//! Drives a split in which the new shard adopts the tables of the old one, instead of copying rows.
//!
//! Invariants:
//!
//! * The keys are given only when the new shard's voters are on exactly the source's nodes, and all respond.
//! * The destination's log decides between `Adopt` and `Withdraw`, once. The keys wait for at most
//!   [`GIFTS_MAX`] under one driver before it withdraws, and then return to the source.
//!
//! What is absent: the end of the handover, which is the same as for pieces (`driver`), and further tries
//! (`Router::split`).

use super::driver::{HandoverDriver, LOCKED_MAX, WAITING_MAX, WAITING_PAUSE};
use super::requests;
use crate::error::RouteError;
use flotilla_shard::raft::Position;
use flotilla_shard::{
    Descriptor, FORMAT_21, GiftState, HandoverOutcome, HandoverState, HandoverStep, NodeId,
    OfferedGift,
};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// How long the given keys wait for all nodes to write their gifts.
const GIFTS_MAX: Duration = Duration::from_secs(2);

/// The pause between two requests to adopt.
const GIFTS_PAUSE: Duration = Duration::from_millis(5);

/// How long the keys stay with the source for its checkpoints before the gift.
const CHECKPOINT_MAX: Duration = Duration::from_secs(15);

/// The progress of one driver with an adoption.
#[derive(Default)]
pub(super) struct AdoptionProgress {
    /// When the source was asked for a checkpoint.
    checkpoint_at: Option<Instant>,
    /// When the source first deferred the keys.
    deferred_at: Option<Instant>,
    /// When the keys were first seen given.
    given_at: Option<Instant>,
}

fn nodes_of(shard: &Descriptor) -> BTreeSet<NodeId> {
    shard.replicas.iter().map(|replica| replica.node).collect()
}

impl HandoverDriver {
    /// True if the handover adopts, or was meant to.
    pub(super) fn adopts(&self) -> bool {
        self.gift != GiftState::None
    }

    /// Takes the next step towards the adoption. Returns the pause until the next round.
    pub(super) async fn advance_adoption(
        &mut self,
        taker: &HandoverState,
        has_begun: bool,
    ) -> Result<Duration, RouteError> {
        if has_begun { self.adopt().await } else { self.give_whole(taker).await }
    }

    async fn give_whole(&mut self, taker: &HandoverState) -> Result<Duration, RouteError> {
        let (core, now) = (self.core.clone(), self.core.environment.now());
        let is_locked = self.adoption.deferred_at.is_some_and(|at| now >= at + LOCKED_MAX);
        let has_moved = nodes_of(&self.giver) != nodes_of(&self.handover.giver);
        if is_locked || has_moved || now >= self.begun + WAITING_MAX {
            self.send(&self.giver, HandoverStep::Withdraw(self.handover.clone())).await?;
            return Ok(Duration::ZERO);
        }
        let summary = requests::summary_of(&core, &self.taker, false).await?;
        if !summary.are_members_ready || !taker.has_room || taker.is_restoring {
            return Ok(WAITING_PAUSE);
        }
        // The keys wait for the checkpoint of the source's memtable, so that should be small.
        // A leader of an earlier release would begin another checkpoint at each request.
        let flushes = self.adoption.checkpoint_at.is_none() || core.cluster.has_format(FORMAT_21);
        let giver = requests::summary_of(&core, &self.giver, flushes).await?;
        let asked_at = *self.adoption.checkpoint_at.get_or_insert(now);
        if giver.is_merging
            && now < asked_at + CHECKPOINT_MAX
            && self.adoption.deferred_at.is_none()
        {
            return Ok(WAITING_PAUSE);
        }
        let step = HandoverStep::GiveWhole(self.handover.clone());
        if self.send(&self.giver, step.clone()).await? != HandoverOutcome::Done {
            self.adoption.deferred_at.get_or_insert(now);
            return Ok(WAITING_PAUSE);
        }
        self.adoption.given_at = Some(core.environment.now());
        // The repetition has no effect, but tells the followers at once that the step is committed.
        self.send(&self.giver, step).await?;
        Ok(Duration::ZERO)
    }

    async fn adopt(&mut self) -> Result<Duration, RouteError> {
        let now = self.core.environment.now();
        let is_late = now >= *self.adoption.given_at.get_or_insert(now) + GIFTS_MAX;
        let handover = self.handover.clone();
        if is_late {
            self.send(&self.taker, HandoverStep::Withdraw(handover)).await?;
            return Ok(Duration::ZERO);
        }
        let giver = requests::summary_of(&self.core, &self.giver, false).await?;
        let (clock_ms, ahead_ms) = (giver.clock_ms, giver.ahead_ms);
        let offer = OfferedGift { handover, given_at: Position::default(), clock_ms, ahead_ms };
        Ok(match self.send(&self.taker, HandoverStep::Adopt(offer)).await? {
            HandoverOutcome::Done => Duration::ZERO,
            _ => GIFTS_PAUSE,
        })
    }

    async fn send(
        &self,
        shard: &Descriptor,
        step: HandoverStep,
    ) -> Result<HandoverOutcome, RouteError> {
        requests::step(&self.core, shard, step, requests::step_deadline(&self.core)).await
    }
}
