//! The result of a run: its calls are answered, proposed, or run again after a conflict.
//!
//! What is absent: starting runs (the parent module, and `long`).

use super::long::LongCall;
use super::{BatchStart, CallReply, ProposedBatch, SERIAL_BITS, answer_call, call_of};
use crate::calls::{CallBatchResult, CallEnd, HELD, NEEDS_HOLD, NO_INTERPRETER};
use crate::command::{Called, CalledRow, CommandFailure, Write, WriteOutcome};
use crate::format::FORMAT_19;
use crate::replica::Replica;
use crate::replica::effects::{Effects, Now, refuse};
use crate::request::meaning::PASSED_BACK;
use crate::request::{Refusal, Request};
use bytes::Bytes;
use flotilla_mutation::{Mutation, planted};
use flotilla_raft::Position;
use std::collections::BTreeSet;
use std::time::Duration;

/// After this many conflicts in a row, other writes are held back so that the calls can succeed.
const CONFLICTS_MAX: u32 = 2;

/// The longest time that other writes are held back: for short calls, and for long ones.
const HOLD_MAX: [Duration; 2] = [Duration::from_millis(100), Duration::from_millis(500)];

impl Replica {
    /// Why the disk cannot take the rows that calls have written. `stores`: they do more than delete.
    fn refusal_of_rows(&self, now: &Now, called: &Called, stores: bool) -> Option<Refusal> {
        let refusal = self.read_only_refusal(now).filter(|_| !called.rows.is_empty());
        refusal.or((stores && now.conditions.is_disk_full).then_some(Refusal::DiskFull))
    }

    /// Handles the result of a batch; `None`: this node runs no calls.
    pub(in crate::replica) fn calls_ran(
        &mut self,
        now: &Now,
        serial: u64,
        ran: Option<CallBatchResult>,
        effects: &mut Effects,
    ) {
        self.needs_turn = true;
        let short = self.calls.running.take_if(|(start, _)| start.serial == serial);
        let ran = ran.unwrap_or_else(|| CallBatchResult {
            ends: vec![CallEnd::passed_back(); short.as_ref().map_or(1, |(_, all)| all.len())],
            ..CallBatchResult::default()
        });
        match short {
            Some((start, requests)) => self.use_result(now, start, requests, None, ran, effects),
            None => self.long_call_ran(now, serial, ran),
        }
    }

    /// Answers, proposes or requeues the `requests` of a run. For a long call, `held` has the keys that it has held.
    pub(super) fn use_result(
        &mut self,
        now: &Now,
        batch: BatchStart,
        requests: Vec<Request>,
        held: Option<BTreeSet<Bytes>>,
        mut ran: CallBatchResult,
        effects: &mut Effects,
    ) {
        // Reads under a lease take effect at their start. Otherwise each piece of a handover would restart a long one.
        let is_final = batch.had_lease
            && !ran.meets_unlogged
            && ran.ends.iter().all(|end| matches!(end, CallEnd::Read(_)));
        let has_other_rows = batch.range_and_restore != self.range_and_restore();
        if batch.term != self.raft.term() || has_other_rows && !is_final {
            // The result is stale: the term has changed, or rows have moved in.
            requests.into_iter().rev().for_each(|it| self.calls.waiting.push_front(it));
            return;
        }
        if let Some(error) = ran.damage.as_ref().filter(|_| self.has_better_replica()) {
            // Other replicas can run the calls. If the rows were replaced meanwhile, this replica
            // runs them again.
            requests.into_iter().rev().for_each(|it| self.calls.waiting.push_front(it));
            self.rows_damaged(now, batch.generation, error, effects);
            return;
        }
        if let Some(error) = ran.damage.as_ref().filter(|_| !self.has_other_voters()) {
            self.rows_damaged(now, batch.generation, error, effects);
        }
        let ends = std::mem::take(&mut ran.ends);
        let answers =
            self.ended_calls(now, requests, held.is_some(), ends, ran.damage.is_some(), effects);
        if !answers.is_empty() {
            self.conclude_calls(now, &batch, held, ran, answers, effects);
        }
        self.resume_locks_after_calls(batch.serial & ((1 << SERIAL_BITS) - 1));
    }

    /// Answers the calls that have no effect, and requeues those that were not run. Returns the
    /// rest with their replies.
    fn ended_calls(
        &mut self,
        now: &Now,
        mut requests: Vec<Request>,
        is_long: bool,
        ends: Vec<CallEnd>,
        is_damaged: bool,
        effects: &mut Effects,
    ) -> Vec<(Request, CallReply)> {
        for request in requests.drain(ends.len()..).rev() {
            self.calls.waiting.push_front(request);
        }
        let mut answers = Vec::with_capacity(ends.len());
        for (request, end) in requests.into_iter().zip(ends) {
            let outcome = match end {
                CallEnd::Done(bytes) => {
                    answers.push((request, CallReply { bytes, is_read: false }));
                    continue;
                }
                CallEnd::Read(bytes) => {
                    answers.push((request, CallReply { bytes, is_read: true }));
                    continue;
                }
                CallEnd::TooLong if is_long => {
                    let refusal = Refusal::Busy { retry_after: self.options.retry_after };
                    refuse(request.reply, request.permit, refusal, effects);
                    continue;
                }
                CallEnd::TooLong => {
                    self.calls.long.push_back(LongCall::new(request, BTreeSet::new()));
                    continue;
                }
                CallEnd::Locked(NEEDS_HOLD) => {
                    let keys = call_of(&request).keys.iter().cloned().collect();
                    self.calls.long.push_back(LongCall::new(request, keys));
                    continue;
                }
                // The hold may have ended while the batch ran.
                CallEnd::Locked(HELD) if self.calls.holds.has_ended => {
                    self.calls.waiting.push_back(request);
                    continue;
                }
                CallEnd::Locked(HELD) => {
                    self.calls.holds.wait(request);
                    continue;
                }
                // Routers of all releases with transactions then run the call as one, under the same request id.
                CallEnd::Unread(why)
                    if why == NO_INTERPRETER && self.machine.format() >= FORMAT_19 =>
                {
                    answer_call(request, PASSED_BACK, effects);
                    continue;
                }
                CallEnd::Unread(error) => {
                    let refusal =
                        if is_damaged { Refusal::Corrupt(error) } else { Refusal::Storage(error) };
                    refuse(request.reply, request.permit, refusal, effects);
                    continue;
                }
                CallEnd::Restoring => {
                    refuse(request.reply, request.permit, Refusal::Restoring, effects);
                    continue;
                }
                CallEnd::Locked(holder) => {
                    self.call_met_lock(now, holder, request, effects);
                    continue;
                }
                CallEnd::Failed(reply) => WriteOutcome::Called { reply },
                CallEnd::Elsewhere(key) => WriteOutcome::Elsewhere { key },
            };
            self.answer_unlogged(now, request, outcome, effects);
        }
        answers
    }

    /// Answers a call that has written nothing.
    fn answer_unlogged(
        &mut self,
        now: &Now,
        request: Request,
        outcome: WriteOutcome,
        effects: &mut Effects,
    ) {
        self.calls.unlogged.record(now.time, self.raft.term(), &request.origin, &outcome);
        answer_call(request, outcome, effects);
    }

    /// Answers the calls of a batch that wrote nothing, or else proposes the batch's writes.
    fn conclude_calls(
        &mut self,
        now: &Now,
        batch: &BatchStart,
        held: Option<BTreeSet<Bytes>>,
        ran: CallBatchResult,
        answers: Vec<(Request, CallReply)>,
        effects: &mut Effects,
    ) {
        let CallBatchResult { mut called, stores, meets_unlogged, reads_ranges, rewritten, .. } =
            ran;
        let was_alone = batch.was_all_applied && self.raft.last().index == batch.last;
        let stores = stores && called.rows.iter().any(|(_, row)| *row != CalledRow::Deleted);
        let is_last_run = self.may_starve_by_expiry(now, batch, held.as_ref());
        // If a call's keys have moved, its retries go to another shard, which could not deduplicate
        // them against an execution in this shard.
        let has_moved = |(it, _): &(Request, CallReply)| self.out_of_range(&it.operation).is_some();
        let contended = held.map(|mut keys| {
            keys.extend(called.guards.iter().map(|guard| guard.key.clone()));
            keys
        });
        let writes_held = called.rows.iter().any(|(key, _)| self.calls.holds.has(key));
        if called.rows.is_empty() && batch.had_lease && !meets_unlogged {
            for (request, reply) in answers {
                let outcome = WriteOutcome::Called { reply: reply.bytes };
                match reply.is_read {
                    true => answer_call(request, outcome, effects),
                    false => self.answer_unlogged(now, request, outcome, effects),
                }
            }
        } else if self.holds_calls(now) || answers.iter().any(has_moved) {
            answers.into_iter().rev().for_each(|(it, _)| self.calls.waiting.push_front(it));
        } else if writes_held {
            let written = called.rows.into_iter().map(|(key, _)| key);
            let taken = written.filter(|key| self.calls.holds.has(key));
            let contended = contended.map(|keys| keys.into_iter().chain(taken).collect());
            self.retry_calls(contended, answers);
        } else if (reads_ranges && !called.rows.is_empty() && !was_alone)
            || rewritten.iter().any(|key| self.may_be_watched(key))
        {
            // Do not hold the whole shard back for a call that would outlast that anyway.
            if contended.is_none() || now.time <= batch.begun + HOLD_MAX[1] / 2 {
                self.count_conflict(now, contended.is_some());
            } else if self.machine.format() >= FORMAT_19 {
                // Its router runs it as a transaction, which locks only the listed ranges.
                for (request, _) in answers {
                    answer_call(request, PASSED_BACK, effects);
                }
                return;
            }
            self.retry_calls(contended, answers);
        } else if let Some(refusal) = self.refusal_of_rows(now, &called, stores) {
            for (request, _) in answers {
                refuse(request.reply, request.permit, refusal.clone(), effects);
            }
        } else {
            let named = answers
                .iter()
                .filter(|(request, reply)| request.origin.session != 0 && !reply.is_read);
            let replies = named.map(|(request, reply)| (request.origin, reply.bytes.clone()));
            called.replies = replies.collect();
            if planted(Mutation::ForgetCallGuards)
                || contended.is_some() && planted(Mutation::TrustHolds)
            {
                called.guards.clear();
            }
            let write = Write::Called(Box::new(called));
            let proposed = ProposedBatch { contended, is_last_run, answers };
            self.propose_call_effects(now, write, proposed, effects);
        }
    }

    /// True if other writers were held back for a run, and rows may have expired during it. No hold prevents a conflict
    /// with those, but a transaction does.
    fn may_starve_by_expiry(
        &mut self,
        now: &Now,
        batch: &BatchStart,
        held: Option<&BTreeSet<Bytes>>,
    ) -> bool {
        let was_protected =
            held.map_or(self.calls.conflicts[0] >= 2 * CONFLICTS_MAX, |keys| !keys.is_empty());
        if !was_protected || self.machine.format() < FORMAT_19 {
            return false;
        }
        let took_ms = now.time.since(batch.begun).as_millis() as u64;
        let begun_ms = self.stamp_ms(now).saturating_sub(took_ms);
        self.machine.may_expire_after(begun_ms)
    }

    fn propose_call_effects(
        &mut self,
        now: &Now,
        write: Write,
        batch: ProposedBatch,
        effects: &mut Effects,
    ) {
        // The times are already in the shard's clock.
        match self.propose_unshifted(now, &write) {
            Ok(Position { index, term }) => {
                self.share.take(batch.answers.len(), write.payload_bytes());
                self.calls.proposed.insert((index, term), batch);
            }
            Err(error) => {
                let refusal = self.write_refusal(error);
                for (request, _) in batch.answers {
                    refuse(request.reply, request.permit, refusal.clone(), effects);
                }
            }
        }
    }

    /// Requeues calls after a conflict: a key that they read has changed.
    fn retry_calls(
        &mut self,
        mut contended: Option<BTreeSet<Bytes>>,
        answers: Vec<(Request, CallReply)>,
    ) {
        self.needs_turn = true;
        for (request, _) in answers.into_iter().rev() {
            match contended.take() {
                Some(keys) => self.calls.long.push_front(LongCall::new(request, keys)),
                None => self.calls.waiting.push_front(request),
            }
        }
    }

    /// Holds all other writes of the shard back once conflicts repeat.
    fn count_conflict(&mut self, now: &Now, is_long: bool) {
        let conflicts = &mut self.calls.conflicts[usize::from(is_long)];
        *conflicts += 1;
        if *conflicts >= CONFLICTS_MAX {
            self.calls.held_until = Some((now.time + HOLD_MAX[usize::from(is_long)], is_long));
        }
    }

    /// Completes or retries the proposed calls up to `position`, whose entry was just applied.
    pub(in crate::replica) fn calls_applied(
        &mut self,
        now: &Now,
        position: Position,
        outcome: Option<&WriteOutcome>,
        effects: &mut Effects,
    ) {
        while let Some(own) = self.calls.proposed.keys().next().copied()
            && own.0 <= position.index
            && let Some(ProposedBatch { contended, is_last_run, answers }) =
                self.calls.proposed.remove(&own)
        {
            self.needs_turn = true;
            let is_long = contended.is_some();
            match outcome {
                _ if own != (position.index, position.term) => {
                    // Another leader's entry has replaced the batch, which never takes effect.
                    let refusal = Refusal::NotLeader { leader: self.status.leader_node() };
                    for (request, _) in answers {
                        refuse(request.reply, request.permit, refusal.clone(), effects);
                    }
                }
                Some(&WriteOutcome::Batch { written, .. }) if written || is_last_run => {
                    self.calls.conflicts[usize::from(is_long)] = 0;
                    self.calls.held_until.take_if(|(_, of_long)| *of_long == is_long);
                    for (request, reply) in answers {
                        let outcome = match written {
                            true => WriteOutcome::Called { reply: reply.bytes },
                            false => PASSED_BACK,
                        };
                        answer_call(request, outcome, effects);
                    }
                }
                Some(
                    WriteOutcome::Batch { written: false, .. }
                    | WriteOutcome::Failed(CommandFailure::Locked),
                ) => {
                    if !is_long {
                        self.count_conflict(now, false);
                    }
                    self.retry_calls(contended, answers);
                }
                _ => {
                    let failure = match outcome {
                        Some(WriteOutcome::Failed(failure)) => *failure,
                        _ => CommandFailure::RowDamaged,
                    };
                    for (request, _) in answers {
                        answer_call(request, WriteOutcome::Failed(failure), effects);
                    }
                }
            }
        }
    }
}
