//! Handling Raft's output, and applying committed entries to the state machine.
//!
//! What is absent: the meaning of commands (`machine`), and performing effects (`lane`).

use super::Replica;
use super::compact::compaction;
use crate::diagnosis::WriteTiming;
use crate::machine::apply_queue::ApplyStep;
use crate::outbox::{GroupMessage, OutboundMessage};
use crate::replica::effects::{Effects, LogRead, Now, Observed, RowRead, answer, refuse};
use crate::replica::writes::proposals::{PendingProposal, Place};
use crate::request::{Answer, Refusal};
use flotilla_raft::{self as raft, HardState};
use flotilla_storage::journal::{Change, LogEntry, Write as JournalWrite};
use std::time::Instant;

impl Replica {
    /// Handles Raft's output, except for entries to apply, which are queued. True if something was
    /// proposed.
    pub(super) fn handle_ready(
        &mut self,
        now: &Now,
        ready: raft::Ready,
        effects: &mut Effects,
    ) -> bool {
        if let Some(change) = ready.role_changed {
            self.note_leader(&change, effects);
            self.role_changed(&change, effects);
        }
        if let Some(persist) = ready.persist {
            self.persist(persist, effects);
        }
        for envelope in ready.messages {
            if let Some(node) = self.node_of(envelope.to) {
                let message = GroupMessage {
                    group: self.group,
                    from: self.id,
                    to: envelope.to,
                    generations: self.generations(now, envelope.to, &envelope.message),
                    piggyback: self.piggyback(now, envelope.to, &envelope.message),
                    message: envelope.message,
                };
                effects.outbound.push((node, OutboundMessage::Raft(message)));
            }
        }
        if let Some(last) = ready.apply.last() {
            self.proposals.note_committed(last.index.0, now.instant);
        }
        self.apply_queue.extend(ready.apply, &self.machine);
        if let Some(fetch) = ready.fetch {
            effects.log_reads.push(LogRead {
                group: self.group,
                from: fetch.from.0,
                to: fetch.to.0,
                bytes_max: fetch.bytes_max as u64,
            });
        }
        for outcome in ready.reads {
            match outcome.result {
                Ok(index) => effects.reads_by_round += self.reads.confirm(outcome.id, index),
                Err(error) => {
                    for read in self.reads.refuse(outcome.id) {
                        let refusal = self.read_refusal(&error);
                        refuse(read.reply, read.permit, refusal, effects);
                    }
                }
            }
        }
        for follower in ready.snapshots {
            self.send_snapshot(follower, effects);
        }
        if let Some(position) = ready.install {
            self.install(now, position, effects);
        }
        ready.leaves_joint.is_some() && self.leave_joint(now)
    }

    fn persist(&mut self, persist: raft::Persist, effects: &mut Effects) {
        if let Some(base) = persist.reset {
            self.log.compact(base.index.0);
            effects.journal.push(compaction(self.group, base));
        }
        let entries: Vec<LogEntry> = persist.entries.into_iter().map(to_journal).collect();
        if !entries.is_empty() && !self.leads() {
            let bytes = entries.iter().map(|entry| entry.payload.len() as u64).sum();
            self.share.renew();
            self.share.take(entries.len(), bytes);
        }
        for entry in &entries {
            self.note_members(&entry.payload);
            self.log.append(entry.index, entry.payload.len());
        }
        effects.journal.push(JournalWrite {
            group: self.group,
            ticket: persist.ticket.0,
            change: Change::Append {
                state: persist.hard_state.as_ref().map(HardState::encode),
                entries,
            },
        });
    }

    /// Applies committed entries. True if something was proposed.
    pub(super) fn apply(&mut self, now: &Now, effects: &mut Effects) -> bool {
        let mut proposed = false;
        if self.is_replacing_rows() {
            return proposed;
        }
        if self.has_damage && self.has_others() {
            self.apply_queue.forget_lost();
        }
        loop {
            self.check_grant_before_entry();
            self.inspect_next_write();
            match self.apply_queue.step(&mut self.machine) {
                ApplyStep::Applied { position, part, outcome } => {
                    self.recount = true;
                    self.inspect_applied(position, outcome.as_ref());
                    self.handover_applied(position.index, outcome.as_ref());
                    self.calls_applied(now, position, outcome.as_ref(), effects);
                    let place = Place { index: position.index.0, term: position.term.0, part };
                    let leader = self.status.leader_node();
                    let waiting = self.proposals.take(place, |lost| {
                        effects.observed.push(Observed::LostProposal);
                        let refusal = Refusal::NotLeader { leader };
                        refuse(lost.reply, lost.permit, refusal, effects);
                    });
                    let committed = self.proposals.committed_at(place.index);
                    if let Some(waiting) = waiting {
                        let mut outcome = outcome.expect("only writes of clients are pending");
                        let clock = self.read_clock(now, true);
                        clock.convert_outcome(&mut outcome);
                        effects.observed.push(observed(&waiting, committed, now));
                        answer(waiting.reply, Ok(Answer::Written(outcome)), effects);
                    }
                    self.step_applied(now, position.index, effects);
                }
                ApplyStep::Reconfigured { before } => {
                    proposed |= self.reconfigured(now, &before, effects);
                }
                ApplyStep::Read { serial, keys } => {
                    let view = self.machine.shard().view();
                    effects.row_reads.push(RowRead { group: self.group, serial, view, keys });
                    break;
                }
                ApplyStep::Idle => break,
            }
        }
        self.tend_watchers(now, effects);
        self.tend_waiters(now, effects);
        self.note_lasting_damage(effects);
        proposed
    }
}

/// The times of a write that is applied `now`.
fn observed(write: &PendingProposal, committed: Option<Instant>, now: &Now) -> Observed {
    let PendingProposal { name, entered, sent, proposed, .. } = *write;
    let (committed, applied) = (committed.unwrap_or(now.instant), now.instant);
    Observed::Write { entered, timing: WriteTiming { name, sent, proposed, committed, applied } }
}

fn to_journal(entry: raft::Entry) -> LogEntry {
    LogEntry { index: entry.index.0, term: entry.term.0, payload: entry.payload }
}
