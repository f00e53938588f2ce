//! The arrival of a request: the checks that all requests pass, and the choice of the subject that serves it.

use super::Replica;
use super::effects::{Effects, Now, refuse};
use super::reads::ReadRequest;
use crate::command::Write;
use crate::request::{BackupStep, Operation, Purpose, ReadPointStep, Refusal, Request, Target};
use flotilla_mutation::{Mutation, planted};
use flotilla_raft::ReplicaId;

/// True for the steps of backups and read points that do not choose rows, and so hold whichever keys the shard has.
fn is_past_pin(operation: &Operation) -> bool {
    match operation.purpose() {
        Purpose::ReadPoint { step, .. } => step.is_past_pin(),
        Purpose::Backup { step, .. } => step != BackupStep::Pin,
        _ => false,
    }
}

impl Replica {
    pub(super) fn request(&mut self, now: &Now, request: Request, effects: &mut Effects) {
        let request = match &self.orphan_pins {
            Some(orphans) if is_past_pin(&request.operation) => {
                let Some(request) = orphans.serve(now, request, effects) else { return };
                request
            }
            _ => request,
        };
        // This comes before the refusals, because a router's map is outdated for as long as pieces keep leaving.
        if matches!(
            request.operation.purpose(),
            Purpose::ReadPoint { step: ReadPointStep::Prepare, .. }
        ) && self.gives_keys_of(&request.operation)
        {
            self.read_points.handover_hold.want();
        }
        if let Some(refusal) = self.refusal(now, &request) {
            refuse(request.reply, request.permit, refusal, effects);
        } else if matches!(request.operation, Operation::Write(Write::Call(_))) {
            self.call(request);
        } else if matches!(&request.operation, Operation::Write(write) if write.ends_transaction())
        {
            self.locks.ends.push_back(request);
        } else if request.operation.is_write() {
            // Proposed at the end of the turn, together with the writes that arrive meanwhile.
            self.queued_writes.push_back(request);
        } else if matches!(request.operation, Operation::Wait(_)) {
            if !self.leads() {
                return refuse(
                    request.reply,
                    request.permit,
                    self.not_leader(self.raft.leader()),
                    effects,
                );
            }
            self.waiters.serve(now, request, &mut self.machine, self.options.retry_after, effects);
        } else {
            let consistency = request.consistency;
            let read = ReadRequest::of(request);
            match read.operation.purpose() {
                Purpose::ReadPoint { .. } => self.read_point_step(now, read, effects),
                Purpose::Backup { .. } => self.backup_step(now, read, effects),
                _ => self.read(now, consistency, read, effects),
            }
        }
    }

    /// The reason to refuse a request, as far as that can be decided without Raft.
    fn refusal(&self, now: &Now, request: &Request) -> Option<Refusal> {
        let descriptor = self.machine.descriptor();
        if self.membership.has_ended {
            // Not `Suspect`: a router that takes this for the only replica would report data loss.
            return Some(Refusal::GroupNotFound);
        }
        if self.suspect {
            return Some(Refusal::Suspect);
        }
        if self.is_replacing_rows() {
            return Some(Refusal::Damaged);
        }
        if let Some(refusal) = self.refusal_for_waiting_entry() {
            return Some(refusal);
        }
        if self.is_guessing() {
            return Some(Refusal::Busy { retry_after: self.options.retry_after });
        }
        if request.deadline <= now.instant {
            return Some(Refusal::Timeout { maybe_committed: false });
        }
        // For a range request, client and shard must agree on the version of the shard's range.
        let names_range = matches!(request.operation.target(), Target::Range(_));
        if names_range
            && !is_past_pin(&request.operation)
            && request.epoch.version != descriptor.epoch.version
        {
            return Some(Refusal::EpochMismatch { descriptors: vec![descriptor.clone()] });
        }
        self.out_of_range(&request.operation)
    }

    /// The refusal for an operation with keys that the shard does not have, or no longer.
    pub(super) fn out_of_range(&self, operation: &Operation) -> Option<Refusal> {
        let descriptor = self.machine.descriptor();
        let has = |key: &[u8]| self.machine.shard().is_within(key, &descriptor.range);
        let is_inside = match operation.target() {
            Target::Range(range) => is_past_pin(operation) || self.machine.has_range(range),
            Target::Keys(keys) => keys.iter().all(|key| has(key)),
            Target::Write(write) => {
                let mut is_inside = true;
                write.for_each_key(|key| is_inside &= has(key));
                is_inside
            }
        };
        let is_inside = is_inside || planted(Mutation::ReadGivenKeys) && !operation.is_write();
        (!is_inside).then(|| Refusal::OutOfRange { descriptor: descriptor.clone() })
    }

    pub(super) fn not_leader(&self, leader: Option<ReplicaId>) -> Refusal {
        let leader = leader.filter(|leader| *leader != self.id);
        Refusal::NotLeader { leader: leader.and_then(|leader| self.node_of(leader)) }
    }
}
