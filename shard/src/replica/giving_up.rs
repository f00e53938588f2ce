//! How the only member of a shard gives data up: after a guess, or when an operator discards its bad blocks.
//!
//! Either leaves other rows than the log would produce. So the log before that moment must never be applied again:
//!
//! * Writes are refused as busy until one checkpoint has made the whole change. A crash before that undoes all of it.
//! * The log is compacted first, so that a later member needs a snapshot. No member is added meanwhile.
//!
//! What is absent: what is lost (`machine::damaged_rows`, `loss`).

use super::Replica;
use super::effects::{Effects, Now};
use crate::command::Change;
use crate::descriptor::META_GROUP;
use crate::loss::{Decision, Discard, DiscardOrder, Done, log_keys};
use crate::request::Refusal;
use flotilla_raft::Index;
use std::sync::Arc;
use std::task::Poll;

enum Stage {
    /// The log is being applied.
    Replaying,
    /// An entry behind the compaction is being applied, and transactions end.
    Draining,
    /// The caller finds out what is lost.
    Surveying(Decision),
    /// The checkpoint of this index is being written. It is reported to the caller, if there is one.
    Flushing(Index, Option<Done>),
}

/// The progress of giving data up.
pub(super) struct GivingUp {
    stage: Stage,
    has_guessed: bool,
    order: Option<DiscardOrder>,
}

impl GivingUp {
    fn begin(order: Option<DiscardOrder>) -> Box<GivingUp> {
        Box::new(GivingUp { stage: Stage::Replaying, has_guessed: false, order })
    }
}

impl Replica {
    /// Begins to discard the shard's bad blocks.
    #[doc(hidden)]
    pub fn discard(&mut self, order: DiscardOrder) {
        self.needs_turn = true;
        match (self.discard_obstacle(order.is_copy), &mut self.giving_up) {
            (Some(why), _) => order.refuse(why),
            (None, Some(state)) if state.order.is_some() => {
                order.refuse("is being repaired already")
            }
            (None, Some(state)) => state.order = Some(order),
            (None, state) => *state = Some(GivingUp::begin(Some(order))),
        }
    }

    /// Why the bad blocks cannot be discarded now. The text completes "shard 7 ". `is_copy`: as in [`DiscardOrder`].
    #[doc(hidden)]
    pub fn discard_obstacle(&self, is_copy: bool) -> Option<&'static str> {
        if !self.is_only_member() {
            Some(
                "has other replicas, which may have the rows: see `flotilla status` and docs/operate/repair.md#all-replicas-damaged",
            )
        } else if self.suspect || self.is_replacing_rows() || self.machine.shard().is_damaged() {
            Some("is damaged as a whole: restore a backup")
        } else if self.refusal_for_waiting_entry().is_some() {
            Some("cannot apply its log: start the node once with --accept-data-loss first")
        } else if is_copy {
            None
        } else if self.group == META_GROUP {
            Some("is the meta group: use `flotilla recover --partial`")
        } else if self.is_handing_over() || self.machine.restoring().is_some() {
            Some(
                "is in a split, merge or restore: if that does not end, use `flotilla recover --partial`",
            )
        } else {
            None
        }
    }

    pub(super) fn begin_guess(&mut self, effects: &mut Effects) {
        self.giving_up.get_or_insert_with(|| GivingUp::begin(None)).has_guessed = true;
        self.refuse_unproposed(&Refusal::Busy { retry_after: self.options.retry_after }, effects);
    }

    /// True from the first guess until its checkpoint. A crash would undo it, so nothing is served meanwhile.
    pub(super) fn is_guessing(&self) -> bool {
        self.giving_up.as_ref().is_some_and(|state| state.has_guessed)
    }

    /// Takes the next step, if it is due.
    pub(super) fn poll_giving_up(&mut self, now: &Now, effects: &mut Effects) {
        let Some(mut state) = self.giving_up.take() else { return };
        state.order.take_if(|order| order.rows.is_closed());
        if let Some(why) = state.order.as_ref().and_then(|it| self.discard_obstacle(it.is_copy)) {
            state.order.take().into_iter().for_each(|order| order.refuse(why));
        }
        let is_drained = self.has_applied_all() && self.can_freeze();
        let has_locks = !self.machine.transactions().locks().is_empty();
        state.stage = match state.stage {
            Stage::Replaying | Stage::Draining if state.order.is_none() && !state.has_guessed => {
                return;
            }
            Stage::Replaying if self.leads_settled() => {
                self.apply_queue.forget_lost();
                self.forget_through(now, self.checkpointed, effects);
                // When this entry is committed, the journal has the compaction too.
                let entry = self.propose_change(now, Change::Ceiling { ms: 0 });
                entry.map_or(Stage::Replaying, |_| Stage::Draining)
            }
            Stage::Draining if is_drained && state.has_guessed => self.flush_loss(None, effects),
            Stage::Draining if is_drained => {
                match state.order.take_if(|it| it.is_copy || !has_locks) {
                    Some(order) => Stage::Surveying(order.accept(self.view())),
                    None => Stage::Draining,
                }
            }
            Stage::Surveying(mut decision) if is_drained => match decision.poll() {
                Poll::Ready(Some(discard)) => self.flush_loss(Some(discard), effects),
                Poll::Pending => Stage::Surveying(decision),
                Poll::Ready(None) => Stage::Replaying,
            },
            Stage::Flushing(index, done) if index <= self.checkpointed => {
                // These may know rows from cached blocks.
                self.forget_row_checks();
                self.restart_sweep();
                let _ = done.map(|done| done.send(()));
                state.has_guessed = false;
                Stage::Replaying
            }
            stage => stage,
        };
        self.giving_up = Some(state);
    }

    fn flush_loss(&mut self, discard: Option<Discard>, effects: &mut Effects) -> Stage {
        self.report_guess();
        self.machine.guess = None;
        let (blocks, changes, done) = match discard {
            Some(Discard { loss, done }) => (loss.blocks, loss.changes, Some(done)),
            None => Default::default(),
        };
        self.events.data_given_up(effects);
        self.machine.give_up(changes);
        self.freeze_now();
        if let Some((_, frozen)) = &mut self.frozen {
            frozen.give_up(blocks);
        }
        Stage::Flushing(self.frozen_through, done)
    }

    /// Names the keys of a guess. That comes before any checkpoint, after which nobody could.
    pub(super) fn report_guess(&self) {
        let Some(mut guess) = self.machine.guess.as_deref().cloned() else { return };
        guess.doubtful.retain(|key| !guess.unknown.contains(key));
        log_keys(self.group, &guess.unknown, "are deleted");
        log_keys(self.group, &guess.doubtful, "may have wrong values");
        self.status.damage.lock().guess = Some(Arc::new(guess));
    }
}
