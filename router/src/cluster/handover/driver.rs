//! Drives the steps of a handover, on the node that leads the destination shard (the taker).
//!
//! Each round starts by reading the state of both shards. So a failed round is simply retried, here
//! or under the next leader, and two concurrent rounds do no harm.
//!
//! Invariants:
//!
//! * The source shard gives a piece only if the destination has just responded and has free space.
//!   The first piece also requires that the destination has as many voters as the source.
//! * A handover that has not begun is abandoned only after the source has refused it.
//! * A handover that has begun ends at the destination's current boundary when this node's disk
//!   runs low. Waiting would keep the moved rows on disk twice, and copying a large collection
//!   would use up the reserve.
//! * An open finding about either shard ends a handover in the same way, or withdraws it.
//! * The head of a large collection is read after its pages are copied. The destination adds the age
//!   of a piece to its expiry times, so an earlier head would expire later by the time of the copy.
//! * A handover is active for at most half of the time, which leaves the other half to clients. Only
//!   the copy of a large collection does not pause: it has to catch up with their writes.

use super::adoption::AdoptionProgress;
use super::large::EarlyCopy;
use super::{check_undisputed, group_ids, requests, sizes};
use crate::core::RouterCore;
use crate::error::RouteError;
use crate::metrics::HandoverEnd;
use crate::router::Router;
use crate::transport::PeerMessage;
use flotilla_shard::diagnosis::EventKind;
use flotilla_shard::pages::{self, PageId};
use flotilla_shard::{
    Descriptor, FORMAT_20, GiftState, Handover, HandoverAnswer, HandoverOutcome, HandoverQuery,
    HandoverRole, HandoverState, HandoverStep, KeyRange,
};
use std::ops::ControlFlow::{self, Break, Continue};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The most rows in the first piece, and the factor by which that limit grows with each piece. A
/// handover must begin within `WAITING_MAX`, and a few keys are less likely to be locked.
const FIRST_ROWS: u32 = 16;

/// Pause before the next round if this round could not move a piece.
pub(super) const WAITING_PAUSE: Duration = Duration::from_millis(20);

/// Pause before the next round after an error, and while a backup pins the rows of a source shard
/// that is about to end.
const BLOCKED_PAUSE: Duration = Duration::from_millis(250);

/// A handover that could not begin in this time is withdrawn.
pub(super) const WAITING_MAX: Duration = Duration::from_secs(30);

/// How long to keep requesting a piece with locked keys, which blocks new locks on them. After that
/// the handover backs off for `LOCKED_PAUSE`.
pub(super) const LOCKED_MAX: Duration = Duration::from_secs(1);
const LOCKED_PAUSE: Duration = Duration::from_secs(2);

/// The longest pause after a piece, however long it took.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// Pause before the next round while some replicas have not adopted their gifts.
const ADOPTING_PAUSE: Duration = Duration::from_millis(50);

pub(super) struct HandoverDriver {
    pub(super) core: Arc<RouterCore>,
    pub(super) handover: Handover,
    pub(super) giver: Descriptor,
    pub(super) taker: Descriptor,
    pub(super) begun: Instant,
    /// The destination's progress with a gift when this driver began.
    pub(super) gift: GiftState,
    pub(super) adoption: AdoptionProgress,
    /// The most rows in the next piece.
    rows: u32,
    /// When the source shard first deferred the next piece.
    deferred_since: Option<Instant>,
    /// The first page of a large collection that the destination shard may still lack.
    next_page: Option<PageId>,
    early: EarlyCopy,
}

/// Starts a driver task for each handover that a leader on this node has reported.
pub(crate) fn sweep_handovers(core: &Arc<RouterCore>, now: Instant) {
    let reported = core.lanes.take_handovers();
    // Dropping the reports is safe: leaders repeat them.
    if core.holds_handovers() {
        return;
    }
    for shard in reported {
        if !core.handovers.running.lock().insert(shard.group) {
            continue;
        }
        let owned = core.clone();
        core.spawn(async move {
            if let Err(error) = resume(&owned, &shard).await {
                tracing::debug!(group = shard.group.0, %error, "a handover waits");
            }
            owned.handovers.running.lock().remove(&shard.group);
        });
    }
    group_ids::check_for_ended_groups(core, now);
}

async fn resume(core: &Arc<RouterCore>, shard: &Descriptor) -> Result<(), RouteError> {
    let state = requests::state_of(core, shard, requests::step_deadline(core)).await?;
    announce(core, &state);
    let taker = state.report.descriptor;
    match state.role {
        HandoverRole::Idle if taker.range.is_empty() => {
            requests::step(core, &taker, HandoverStep::Retire, requests::step_deadline(core))
                .await
                .map(drop)
        }
        HandoverRole::Idle | HandoverRole::Giving(_) => Ok(()),
        HandoverRole::Ended => group_ids::end_group(core, taker.group).await,
        HandoverRole::Taking(handover) => {
            // Ask the shard, whatever this node knows about the cluster's format: it may be late.
            // If a node of an earlier release leads by now, the transport does not send it the
            // query, which then times out. That node drives the handover itself.
            let gift = match handover.is_merge() {
                true => GiftState::None,
                false => requests::summary_of(core, &taker, false).await?.gift,
            };
            Router { core: core.clone() }.read_disputes().await;
            let (core, giver, begun) =
                (core.clone(), handover.giver.clone(), core.environment.now());
            let mut driver = HandoverDriver {
                core,
                handover: *handover,
                giver,
                taker,
                begun,
                gift,
                adoption: AdoptionProgress::default(),
                rows: FIRST_ROWS,
                deferred_since: None,
                next_page: None,
                early: EarlyCopy::default(),
            };
            driver.run().await
        }
    }
}

/// Broadcasts the shard's new range immediately. Requests for the moved keys wait for it, and the
/// next periodic report would come too late.
fn announce(core: &RouterCore, state: &HandoverState) {
    // Only the leader may report a shard, because receivers take the sender for the leader.
    if core.lanes.leader(state.report.descriptor.group) == Some(core.options.node) {
        for node in core.other_nodes() {
            let _ =
                core.transport.send(node, vec![PeerMessage::Shards(vec![state.report.clone()])]);
        }
    }
}

impl HandoverDriver {
    /// Runs rounds while this node leads the destination shard. Continues after errors, because
    /// otherwise a stuck handover would never be withdrawn.
    async fn run(&mut self) -> Result<(), RouteError> {
        while self.core.lanes.leader(self.taker.group) == Some(self.core.options.node)
            && !self.core.holds_handovers()
        {
            let pause = match self.round().await {
                Ok(Continue(pause)) => pause,
                Ok(Break(())) => break,
                Err(error) => {
                    tracing::debug!(group = self.taker.group.0, %error, "a handover waits");
                    BLOCKED_PAUSE
                }
            };
            requests::pause(&self.core, pause).await?;
        }
        Ok(())
    }

    /// Moves one piece, if that is possible now. Returns the pause until the next round.
    async fn round(&mut self) -> Result<ControlFlow<(), Duration>, RouteError> {
        let (core, begun) = (self.core.clone(), self.core.environment.now());
        let taker = self.refresh_taker().await?;
        if let HandoverRole::Taking(part) = &taker.role
            && self.adopts()
            && part.range.is_empty()
        {
            // The adoption is declined, and the keys wait to be returned.
            self.handover = Handover::clone(part);
        }
        if !taker.role.takes(&self.handover) {
            return Ok(Break(()));
        }
        let Some(giver) = self.refresh_giver().await? else { return self.finish().await };
        if giver.role.gives_more_than(&self.handover) {
            return self.finish_at_border().await;
        }
        let rest = self.handover.rest(&self.taker.range);
        let has_begun = giver.role.gives(&self.handover);
        if rest.is_empty() && has_begun {
            // The source keeps its rows until each of its nodes has them in the new shard.
            if self.adopts()
                && !requests::summary_of(&core, &self.taker, false).await?.are_members_ready
            {
                return Ok(Continue(ADOPTING_PAUSE));
            }
            return self.finish_giver(&giver).await;
        }
        if !has_begun && self.giver.epoch.version != self.handover.giver.epoch.version {
            return self.finish().await;
        }
        if requests::is_superseded(&core, &self.giver)
            || requests::is_superseded(&core, &self.taker)
        {
            return Ok(Continue(BLOCKED_PAUSE));
        }
        if has_begun && self.must_stop() || self.is_disputed() {
            // Withdrawing shortens the destination's handover. Its leader then continues with that
            // shortened handover. One that has not begun is withdrawn at the source.
            let shard = if has_begun { &self.taker } else { &self.giver };
            let step = HandoverStep::Withdraw(self.handover.clone());
            requests::step(&core, shard, step, requests::step_deadline(&core)).await?;
            return Ok(Continue(WAITING_PAUSE));
        }
        if self.adopts() {
            return self.advance_adoption(&taker, has_begun).await.map(Continue);
        }
        let mut given = rest.without(&self.giver.range).unwrap_or_else(KeyRange::empty);
        if given.is_empty() {
            match self.give(&rest, &taker, has_begun).await? {
                Continue(piece) => given = piece,
                Break(pause) => return Ok(Continue(pause)),
            }
        }
        self.take(given).await?;
        Ok(Continue((core.environment.now() - begun).min(PAUSE_MAX)))
    }

    /// True if this node is low on disk space and the cluster's format supports ending a handover
    /// early.
    fn must_stop(&self) -> bool {
        self.core.lanes.lacks_space() && self.core.cluster.has_format(FORMAT_20)
    }

    fn is_disputed(&self) -> bool {
        check_undisputed(&self.core, &[self.giver.group, self.taker.group]).is_err()
    }

    async fn refresh_taker(&mut self) -> Result<HandoverState, RouteError> {
        let state =
            requests::state_of(&self.core, &self.taker, requests::step_deadline(&self.core))
                .await?;
        if self.taker != state.report.descriptor {
            self.taker = state.report.descriptor.clone();
            announce(&self.core, &state);
        }
        Ok(state)
    }

    /// Reads the source shard's state from its leader. `None` if its group has ended.
    async fn refresh_giver(&mut self) -> Result<Option<HandoverState>, RouteError> {
        let core = &self.core;
        if core.cluster.has_ended(self.giver.group) {
            return Ok(None);
        }
        match requests::state_of(core, &self.giver, requests::step_deadline(core)).await {
            Ok(state) => {
                self.giver = state.report.descriptor.clone();
                Ok(Some(state))
            }
            Err(error) => {
                group_ids::read_groups(core, requests::step_deadline(core)).await.and(Err(error))
            }
        }
    }

    /// Makes the source shard give up the next piece of `rest`. Returns the piece's range, or else
    /// the pause until the next attempt.
    async fn give(
        &mut self,
        rest: &KeyRange,
        taker: &HandoverState,
        has_begun: bool,
    ) -> Result<ControlFlow<Duration, KeyRange>, RouteError> {
        let (core, now) = (self.core.clone(), self.core.environment.now());
        if !has_begun && now >= self.begun + WAITING_MAX {
            requests::step(
                &core,
                &self.giver,
                HandoverStep::Withdraw(self.handover.clone()),
                requests::step_deadline(&core),
            )
            .await?;
            return Ok(Break(Duration::ZERO));
        }
        let members = &taker.report.members;
        let lacks_copies = members.is_joint() || members.voters.len() < self.giver.replicas.len();
        // Wait during a restore in the destination: cancelling it would delete the moved rows.
        if !taker.has_room || taker.is_restoring || lacks_copies && !has_begun {
            return Ok(Break(WAITING_PAUSE));
        }
        let is_downward = self.handover.is_downward;
        let (left, large) =
            sizes::beyond_next_piece(&core, &self.giver, rest, self.rows, is_downward).await?;
        if let Some(source) = large.filter(|_| core.cluster.has_format(FORMAT_20)) {
            let was_copying = self.early.is_in_first_rounds();
            let is_ready = self.early.prepare(&core, source, &self.taker).await?;
            if was_copying || self.early.is_in_first_rounds() {
                // The time in which the handover must begin counts from the end of the copy.
                self.begun = core.environment.now();
            }
            if !is_ready {
                return Ok(Break(Duration::ZERO));
            }
        }
        let (Some(gone), Some(piece)) = (self.handover.range.without(&left), rest.without(&left))
        else {
            let words =
                "the rest of the giver's page lies at no end of the keys that it is to give";
            return Err(RouteError::Corrupt(words.to_owned()));
        };
        let step = HandoverStep::Give(self.handover.clone(), gone);
        if requests::step(&core, &self.giver, step, requests::step_deadline(&core)).await?
            == HandoverOutcome::Done
        {
            self.deferred_since = None;
            self.rows = sizes::ROWS_MAX.min(self.rows * FIRST_ROWS);
            return Ok(Continue(piece));
        }
        let since = *self.deferred_since.get_or_insert(now);
        let is_stuck = self.deferred_since.take_if(|_| now >= since + LOCKED_MAX).is_some();
        Ok(Break(if is_stuck { LOCKED_PAUSE } else { WAITING_PAUSE }))
    }

    /// Copies the rows of `given` to the destination shard without pausing, because no shard serves
    /// them meanwhile.
    async fn take(&mut self, mut given: KeyRange) -> Result<(), RouteError> {
        let core = self.core.clone();
        // The collection whose pages the destination has, and their reservation, if any.
        let (mut copied, mut reserved) = (None, None);
        while !given.is_empty() && !self.is_disputed() {
            let (handover, bytes_max) = (Box::new(self.handover.clone()), core.options.piece_bytes);
            // Allow twice the size, so that a piece that has grown meanwhile needs no second log
            // entry.
            let query =
                HandoverQuery::Piece { handover, range: given.clone(), bytes_max: bytes_max * 2 };
            let HandoverAnswer::Piece(Some(piece)) =
                requests::query(&core, &self.giver, query, requests::step_deadline(&core)).await?
            else {
                return Ok(());
            };
            if let Some((key, number)) = piece.lacks_pages()
                && copied != Some(number)
            {
                reserved = self.early.complete(&core, key, number).await?;
                if reserved.is_none() && !self.take_pages(key, number).await? {
                    return Ok(());
                }
                // Read the head again, with the source's present clock.
                copied = Some(number);
                continue;
            }
            given = given.without(&piece.range).unwrap_or_else(KeyRange::empty);
            core.metrics.handed_bytes.inc_by(piece.payload_bytes() as u64);
            let (handover, piece) = (self.handover.clone(), *piece);
            let (is_large, keys) = (piece.lacks_pages().is_some(), piece.range.clone());
            let step = match reserved.filter(|_| is_large) {
                Some((number, pieces)) => {
                    HandoverStep::TakeReserved { handover, piece, number, pieces }
                }
                None => HandoverStep::Take(handover, piece),
            };
            let deadline = requests::step_deadline(&core);
            let outcome = requests::step(&core, &self.taker, step, deadline).await?;
            if !self.early.is_beyond(&keys) {
                self.early = EarlyCopy::default();
            }
            if outcome != HandoverOutcome::Done {
                return Ok(());
            }
            self.refresh_taker().await?;
        }
        Ok(())
    }

    /// Copies all pages of a large collection to the destination shard, resuming where an earlier
    /// round stopped. Returns false if a shard refuses because another round is further ahead, or
    /// if the disk has no space for the rest.
    async fn take_pages(&mut self, key: &[u8], number: u128) -> Result<bool, RouteError> {
        let (core, begun) =
            (self.core.clone(), self.next_page.filter(|it| it.collection == number));
        let mut next = begun.map_or(pages::OWNER, |it| it.page);
        while !self.must_stop() {
            let (handover, first) =
                (Box::new(self.handover.clone()), pages::name(key, number, next));
            let query =
                HandoverQuery::Pages { handover, first, bytes_max: core.options.piece_bytes * 2 };
            let HandoverAnswer::Piece(Some(piece)) =
                requests::query(&core, &self.giver, query, requests::step_deadline(&core)).await?
            else {
                return Ok(false);
            };
            let Some(last) = piece.rows.last().and_then(|(name, _)| PageId::of(name)) else {
                return Ok(true);
            };
            core.metrics.handed_bytes.inc_by(piece.payload_bytes() as u64);
            let step = HandoverStep::Take(self.handover.clone(), *piece);
            if requests::step(&core, &self.taker, step, requests::step_deadline(&core)).await?
                != HandoverOutcome::Done
            {
                return Ok(false);
            }
            next = last.page + 1;
            self.next_page = Some(PageId { page: next, ..last });
        }
        Ok(false)
    }

    /// Finishes after all keys have moved: the source shard deletes their rows, or ends if this is
    /// a merge.
    async fn finish_giver(
        &mut self,
        giver: &HandoverState,
    ) -> Result<ControlFlow<(), Duration>, RouteError> {
        let core = &self.core;
        if !self.handover.is_merge() {
            requests::step(
                core,
                &self.giver,
                HandoverStep::Finish(self.handover.clone()),
                requests::step_deadline(core),
            )
            .await?;
        } else if giver.is_pinned {
            return Ok(Continue(BLOCKED_PAUSE));
        } else {
            group_ids::end_group(core, self.giver.group).await?;
        }
        self.finish().await
    }

    /// Finishes after the destination shard has withdrawn: the source deletes the rows that were
    /// moved, and serves all other keys again.
    async fn finish_at_border(&mut self) -> Result<ControlFlow<(), Duration>, RouteError> {
        let (core, step) = (self.core.clone(), HandoverStep::Finish(self.handover.clone()));
        if requests::step(&core, &self.giver, step, requests::step_deadline(&core)).await?
            != HandoverOutcome::Done
        {
            // The source's format is about to be upgraded, or another round was faster.
            return Ok(Continue(BLOCKED_PAUSE));
        }
        let (giver, taker) = (self.giver.group.0, self.taker.group.0);
        if !self.adopts() {
            tracing::warn!(
                giver,
                taker,
                "a split or merge ends early, because the disk has no room or replicas differ"
            );
        }
        // Refresh the shard map: requests for the keys that returned to the source wait for that.
        self.refresh_giver().await?;
        self.finish_as(false).await
    }

    async fn finish(&mut self) -> Result<ControlFlow<(), Duration>, RouteError> {
        let Handover { range, .. } = &self.handover;
        self.finish_as(!range.is_empty() && self.taker.range.covers(range)).await
    }

    async fn finish_as(&mut self, is_whole: bool) -> Result<ControlFlow<(), Duration>, RouteError> {
        let core = &self.core;
        requests::step(
            core,
            &self.taker,
            HandoverStep::Finish(self.handover.clone()),
            requests::step_deadline(core),
        )
        .await?;
        let (end, words) = match (is_whole, self.handover.is_merge()) {
            (true, true) => (HandoverEnd::Merged, "two shards have merged"),
            (true, false) => (HandoverEnd::Split, "a shard has split"),
            (false, _) if self.adopts() => {
                (HandoverEnd::Declined, "a split without copying is declined")
            }
            (false, _) => (HandoverEnd::Withdrawn, "a split or merge is withdrawn"),
        };
        tracing::info!(giver = self.giver.group.0, taker = self.taker.group.0, "{words}");
        let (giver, taker) = (self.giver.group, self.taker.group);
        let event = match end {
            HandoverEnd::Merged => {
                (EventKind::Merge, format!("has merged shard {} into shard {}", giver.0, taker.0))
            }
            HandoverEnd::Split => {
                (EventKind::Split, format!("has split shard {} off shard {}", taker.0, giver.0))
            }
            HandoverEnd::Withdrawn | HandoverEnd::Declined => {
                let kind =
                    if self.handover.is_merge() { EventKind::Merge } else { EventKind::Split };
                (
                    kind,
                    format!(
                        "has withdrawn the move of keys from shard {} to shard {}",
                        giver.0, taker.0
                    ),
                )
            }
        };
        core.diagnosis.iter().for_each(|it| it.events.record(event.0, Some(taker), &event.1));
        core.metrics.handover_ended(end);
        self.refresh_taker().await.map(|_| Break(()))
    }
}
