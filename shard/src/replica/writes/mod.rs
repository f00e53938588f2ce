//! Writes, from the request to the proposal, and the checks that all requests pass first.
//!
//! Invariants:
//!
//! * A write that is refused before its proposal certainly has no effect. One whose deadline passes
//!   afterwards ends as `maybe_committed`.
//! * Whether a watched key has stayed absent is decided here, and logged: see `absent_keys`.
//! * Back-pressure acts here, and nowhere after a proposal: writes wait for their part of what the store
//!   can follow (`throttle`), and are refused while the disk is full.
//! * Writes of a shard keep their order while they wait: a lock is not released before the writes that it
//!   protects.
//!
//! `bundles` proposes writes that wait together as one entry. `row_checks` reads rows before that, where
//! no other replica could repair them.
//!
//! What is absent: outcomes (`apply`), and serving reads (`reads`).

pub mod absent_keys;
mod bundles;
pub mod proposals;
pub(super) mod row_checks;

use super::{ENTRY_OVERHEAD_BYTES, Replica, ReplicaOptions};
use crate::command::{
    BUNDLED_WRITES_MAX, Command, Guard, HandoverOutcome, HandoverStep, Origin, TransactionStep,
    Write, WriteOutcome,
};
use crate::descriptor::META_GROUP;
use crate::format::{FORMAT_10, FORMAT_WITH_LONG_ENTRIES, FORMAT_WITH_SPLITS};
use crate::replica::effects::{Effects, Now, answer, refuse};
use crate::replica::reads::ReadRequest;
use crate::replica::writes::proposals::{PendingProposal, Place};
use crate::request::{Answer, CutStep, Operation, Refusal, Request, Target};
use flotilla_mutation::{Mutation, planted};
use flotilla_raft::{self as raft, ReplicaId};

/// The bits of an absence above its index tell so many logs apart.
const LOG_MARK_SHIFT: u32 = 46;
const LOG_MARKS: u64 = (1 << 17) - 2;

/// True for the steps of a backup that do not choose its rows.
fn is_past_pin(operation: &Operation) -> bool {
    matches!(operation, Operation::Cut { step, .. } if !matches!(step, CutStep::Pin))
}

impl Replica {
    pub(super) fn request(&mut self, now: &Now, request: Request, effects: &mut Effects) {
        if let Some(refusal) = self.refusal(now, &request) {
            refuse(request.reply, request.permit, refusal, effects);
        } else if matches!(request.operation, Operation::Write(Write::Call(_))) {
            self.call(request);
        } else if matches!(&request.operation, Operation::Write(write) if write.ends_transaction())
        {
            self.locking.ends.push_back(request);
        } else if request.operation.is_write() {
            // Proposed at the end of the turn, together with those that come meanwhile.
            self.queued_writes.push_back(request);
        } else if matches!(request.operation, Operation::Wait(_)) {
            self.serve_waiter(now, request, effects);
        } else {
            let consistency = request.consistency;
            let read = ReadRequest::of(request);
            match &read.operation {
                Operation::Cut { .. } => self.cut_step(now, read, effects),
                _ => self.read(now, consistency, read, effects),
            }
        }
    }

    /// The reason to refuse a request, as far as that can be decided without Raft.
    fn refusal(&self, now: &Now, request: &Request) -> Option<Refusal> {
        let descriptor = self.machine.descriptor();
        if self.membership.has_died {
            // Not as suspect: a router that takes it for the only replica would report a loss.
            return Some(Refusal::GroupNotFound);
        }
        if self.suspect {
            return Some(Refusal::Suspect);
        }
        if self.is_replacing_rows() {
            return Some(Refusal::Damaged);
        }
        if request.deadline <= now.instant {
            return Some(Refusal::Timeout { maybe_committed: false });
        }
        // Client and shard must agree on its range.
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

    /// Proposes queued writes, unless they wait for a merge, a new leader is not settled yet, or a
    /// backup holds them. A replica that does not lead refuses them at once in any state. Returns true
    /// if anything was proposed.
    pub(super) fn propose_queued(&mut self, now: &Now, effects: &mut Effects) -> bool {
        let (mut proposed, mut checked) = (self.propose_ends(now, effects), None);
        if self.queued_writes.is_empty() {
            self.forget_read_rows();
        }
        while !self.queued_writes.is_empty()
            && self.is_settled()
            && (!self.holds_writes(now) || planted(Mutation::WriteInCut))
            && !self.holds_for_calls(now)
        {
            let allowed = self.allowed(now);
            if allowed == 0 {
                break;
            }
            let ready = checked.unwrap_or_else(|| self.checked_writes(now, effects));
            if ready == 0 {
                break;
            }
            let queued = self.queued_writes.len();
            proposed |= match self.bundled(now).min(ready).min(allowed) {
                0 | 1 => {
                    let request = self.queued_writes.pop_front().expect("one is queued");
                    let request = self.pass_locks(now, request, effects);
                    request.is_some_and(|request| self.propose(now, request, effects))
                }
                count => self.propose_bundle(now, count, effects),
            };
            checked = Some(ready - (queued - self.queued_writes.len()));
        }
        proposed
    }

    /// How many of the next queued writes may be proposed, as far as the store can follow. Those that only
    /// delete go on a little longer.
    fn allowed(&self, now: &Now) -> usize {
        let is_delete = |request: &&Request| match &request.operation {
            Operation::Write(write) => write.is_delete_only(),
            _ => false,
        };
        match self.leads() {
            true if self.awaits_merge(now) => 0,
            true if self.share.allows_writes() => usize::MAX,
            true if self.share.allows_releases() => {
                self.queued_writes.iter().take(BUNDLED_WRITES_MAX).take_while(is_delete).count()
            }
            true => 0,
            // They are refused.
            false => usize::MAX,
        }
    }

    /// True while no more rows may get into memory, because the store does not follow at all. Only the size
    /// of all of them counts: a shard whose frozen memtables wait to be merged goes on writing to the next one. If
    /// its rows in the store are damaged, they wait for ever, and must not fill the node's memory.
    fn awaits_merge(&self, now: &Now) -> bool {
        let shard = self.machine.shard();
        let is_stuck = || shard.is_damaged() && shard.frozen_count() >= 2;
        self.leads() && (now.conditions.is_memory_full || is_stuck())
    }

    /// True while calls must wait for the store.
    pub(super) fn holds_calls_for_store(&self, now: &Now) -> bool {
        self.awaits_merge(now) || self.leads() && !self.share.allows_releases()
    }

    /// True if requests wait for the store.
    pub(super) fn is_stalled(&self, now: &Now) -> bool {
        !self.queued_writes.is_empty() && self.allowed(now) == 0
            || self.calls.has_waiting() && self.holds_calls_for_store(now)
    }

    /// True while committed entries are not applied, because memory is full. A leader that has caught up
    /// applies all: it holds writes back before they are proposed.
    pub(super) fn must_hold_apply(&self, now: &Now) -> bool {
        now.conditions.is_memory_full
            && !(self.leads() && self.has_applied_past())
            && self.raft.known_commit() > self.apply_queue.applied().index
    }

    /// The cluster's lists, which are swapped in the meta group, are small, and may have to change before any key can be
    /// deleted: in a recovery, or at the end of a merge.
    fn needs_room(&self, write: &Write) -> bool {
        let is_list = self.group == META_GROUP
            && matches!(write, Write::CompareAndSwap { .. })
            && !planted(Mutation::RefuseListsOnFullDisk);
        !write.is_delete_only() && !is_list
    }

    pub(super) fn propose(&mut self, now: &Now, request: Request, effects: &mut Effects) -> bool {
        let Request { operation, origin, deadline, entered, sent, permit, reply, .. } = request;
        let Operation::Write(mut write) = operation else { unreachable!("reads are not proposed") };
        if self.machine.format() < write.format() && self.leads() {
            // The router knows that the cluster has risen: this shard is about to.
            refuse(reply, permit, Refusal::Busy { retry_after: self.options.retry_after }, effects);
            return false;
        }
        if now.conditions.is_disk_full && self.needs_room(&write) && self.leads() {
            refuse(reply, permit, Refusal::DiskFull, effects);
            return false;
        }
        if self.machine.is_closed_for(&write) && self.leads() {
            refuse(reply, permit, Refusal::Restoring, effects);
            return false;
        }
        if matches!(write, Write::Restore { .. })
            && self.machine.format() < FORMAT_10
            && self.leads()
        {
            let reason = "the shard has the format of an older release".to_owned();
            refuse(reply, permit, Refusal::Storage(reason), effects);
            return false;
        }
        // A backup needs each key in some shard.
        if let Write::Handover(step) = &write
            && let HandoverStep::Give(_, keys) = &**step
            && (self.is_draining(now) || self.leads() && self.hides_earlier_keys_in(keys))
        {
            answer(
                reply,
                Ok(Answer::Written(WriteOutcome::Handover(HandoverOutcome::Later))),
                effects,
            );
            return false;
        }
        match self.propose_write(now, &origin, &mut write) {
            Ok(position) => {
                if let Write::Transaction { step, .. } = &write {
                    self.step_proposed(step, position.index);
                }
                self.share.take(1, write.payload_bytes());
                let (name, proposed) = (origin.name(), now.instant);
                let waiting =
                    PendingProposal { reply, deadline, entered, sent, name, proposed, permit };
                let place = Place { index: position.index.0, term: position.term.0, part: 0 };
                self.proposals.push(place, waiting);
                true
            }
            Err(error) => {
                refuse(reply, permit, self.write_refusal(error), effects);
                false
            }
        }
    }

    /// Proposes a write, of a client or of the replica itself.
    pub(super) fn propose_write(
        &mut self,
        now: &Now,
        origin: &Origin,
        write: &mut Write,
    ) -> Result<raft::Position, raft::ProposeError> {
        let stamp_ms = self.stamp_ms(now);
        let shift_ms = self.shift_ms(now);
        if shift_ms != 0 {
            write.shift_times(shift_ms);
        }
        write.prolong(self.expiring.clock.begun_ms());
        if let Write::Atomic { guards, .. } = write {
            self.decide_absences(guards);
        } else if let Write::Transaction { step, .. } = write
            && let TransactionStep::Lock(lock) = &mut **step
        {
            self.decide_absences(&mut lock.guards);
        } else if let Write::Handover(step) = write {
            self.prepare_handover(now, stamp_ms, step);
        }
        self.propose_stamped(now, stamp_ms, origin, write)
    }

    /// Marks the indexes at which absent keys are watched as those of this log: the key may be in another shard when its
    /// guard is decided.
    pub(super) fn log_mark(&self) -> u64 {
        let mark = (self.group.0 % LOG_MARKS + 1) << LOG_MARK_SHIFT;
        if self.machine.format() >= FORMAT_WITH_SPLITS { mark } else { 0 }
    }

    /// See [`AbsentKeys::decide`](absent_keys::AbsentKeys::decide). An absence in another log counts as ended.
    pub(super) fn decide_absences(&self, guards: &mut [Guard]) {
        for guard in guards.iter_mut() {
            let Some(raft::Index(marked)) = guard.absent_at() else { continue };
            let index = marked ^ self.log_mark();
            let is_own = index >> LOG_MARK_SHIFT == 0;
            guard.version = if is_own { Guard::absence(raft::Index(index)) } else { Guard::NEVER };
        }
        self.absent_keys.decide(guards);
    }

    /// Proposes a write whose times are those of the shard's clock.
    pub(super) fn propose_unshifted(
        &mut self,
        now: &Now,
        write: &Write,
    ) -> Result<raft::Position, raft::ProposeError> {
        let stamp_ms = self.stamp_ms(now);
        self.propose_stamped(now, stamp_ms, &Origin::default(), write)
    }

    fn propose_stamped(
        &mut self,
        now: &Now,
        stamp_ms: u64,
        origin: &Origin,
        write: &Write,
    ) -> Result<raft::Position, raft::ProposeError> {
        let payload = Command::encode_write(origin, stamp_ms, self.options.value_bytes_max, write);
        // A single value may come from a node with a higher limit. Several are bounded by the one here.
        let bytes_max = match write {
            Write::Batch { .. }
            | Write::Atomic { .. }
            | Write::Conditional { .. }
            | Write::Steps { .. } => self.entry_bytes_max(),
            // What the anchor has taken fits elsewhere, too.
            Write::Transaction { step, .. }
                if !matches!(**step, TransactionStep::Release { .. }) =>
            {
                self.entry_bytes_max()
            }
            _ if self.machine.format() < FORMAT_WITH_LONG_ENTRIES => {
                usize::try_from(self.options.old_entry_bytes_max).unwrap_or(usize::MAX)
            }
            // Raft has a limit, too.
            _ => usize::MAX,
        };
        let bytes = payload.len();
        if bytes > bytes_max {
            return Err(raft::ProposeError::TooLarge { bytes, bytes_max });
        }
        let position = self.raft.propose(now.time, payload)?;
        self.absent_keys.proposed(now.time, write, position.index);
        if let Write::Watch { .. } = write {
            self.watchers.proposed = position;
        }
        Ok(position)
    }

    /// The longest entry that all replicas can store: those of earlier releases have files for the longest
    /// value.
    pub(super) fn entry_bytes_max(&self) -> usize {
        let ReplicaOptions { value_bytes_max, entry_bytes_max, .. } = self.options;
        let is_old = self.machine.format() < FORMAT_WITH_LONG_ENTRIES;
        let bytes_max =
            if is_old { value_bytes_max + ENTRY_OVERHEAD_BYTES } else { entry_bytes_max };
        usize::try_from(bytes_max).unwrap_or(usize::MAX)
    }

    /// Refuses all requests whose deadline has passed.
    pub(super) fn expire(&mut self, now: &Now, effects: &mut Effects) {
        self.proposals.expire(now.instant, |late| {
            let refusal = Refusal::Timeout { maybe_committed: true };
            refuse(late.reply, late.permit, refusal, effects);
        });
        self.reads.expire(now.instant, |late| {
            let refusal = Refusal::Timeout { maybe_committed: false };
            refuse(late.reply, late.permit, refusal, effects);
        });
        self.expire_calls(now, effects);
        if self.queued_writes.iter().any(|request| request.deadline <= now.instant) {
            let (late, waiting) = std::mem::take(&mut self.queued_writes)
                .into_iter()
                .partition::<Vec<_>, _>(|request| request.deadline <= now.instant);
            self.queued_writes = waiting.into();
            for late in late {
                let refusal = Refusal::Timeout { maybe_committed: false };
                refuse(late.reply, late.permit, refusal, effects);
            }
        }
    }

    pub(super) fn write_refusal(&self, error: raft::ProposeError) -> Refusal {
        match error {
            raft::ProposeError::NotLeader { leader } => self.not_leader(leader),
            raft::ProposeError::Busy => Refusal::Busy { retry_after: self.options.retry_after },
            raft::ProposeError::TooLarge { bytes, bytes_max } => {
                Refusal::TooLarge { bytes: bytes as u64, bytes_max: bytes_max as u64 }
            }
            raft::ProposeError::Configuration(error) => {
                unreachable!("no client changes members: {error}")
            }
            raft::ProposeError::Empty => unreachable!("a command is never empty"),
        }
    }

    pub(super) fn not_leader(&self, leader: Option<ReplicaId>) -> Refusal {
        let leader = leader.filter(|leader| *leader != self.id);
        Refusal::NotLeader { leader: leader.and_then(|leader| self.node_of(leader)) }
    }
}
