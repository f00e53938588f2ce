//! Writes, from the request to the proposal.
//!
//! Writes are queued until the end of the turn. Small ones that wait together are proposed as one entry, a [`Bundle`].
//!
//! Invariants:
//!
//! * A write that is refused before its proposal certainly has no effect. One whose deadline passes
//!   afterwards ends as `maybe_committed`.
//! * Whether a watched key has stayed absent is decided here, and logged: see `absent_keys`.
//! * Backpressure acts here, and nowhere after a proposal: writes wait for their share of what the
//!   store can sustain (`throttle`), and are refused while the disk is full.
//! * The writes of a shard keep their order while they wait: a lock is not released before the
//!   writes that it protects.
//!
//! What is absent: reading rows before a proposal (`row_checks`), and outcomes (`consensus`).

pub mod absent_keys;
pub mod proposals;

use super::{ENTRY_OVERHEAD_BYTES, Replica, ReplicaOptions};
use crate::command::{
    BUNDLED_BYTES_MAX, BUNDLED_WRITES_MAX, Bundle, Command, Guard, HandoverOutcome, HandoverStep,
    Origin, TransactionStep, Write, WriteOutcome,
};
use crate::descriptor::META_GROUP;
use crate::format::{FORMAT_10, FORMAT_19};
use crate::replica::effects::{Effects, Now, answer, refuse};
use crate::request::{Answer, Operation, Refusal, Request};
use flotilla_mutation::{Mutation, planted};
use flotilla_raft as raft;
use proposals::{PendingProposal, ProposalId};
use std::sync::atomic::Ordering::Relaxed;

/// An absence version carries, above its log index, a mark of the log that it refers to. These are
/// the mark's bit position and the number of distinct marks.
const LOG_MARK_SHIFT: u32 = 46;
const LOG_MARKS: u64 = (1 << 17) - 2;

/// Approximate size of a bundled write, without its key and value.
const WRITE_OVERHEAD_BYTES: usize = 48;

/// Writes larger than this get a log entry of their own, since they gain little from sharing one.
const BUNDLED_WRITE_BYTES_MAX: u64 = 8 << 10;

impl Replica {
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
            && (!self.holds_writes_for_backup(now) || planted(Mutation::WriteInCut))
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

    /// How many of the next queued writes the throttle lets through now. Delete-only writes have an
    /// extra allowance.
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
            // A replica that does not lead lets all writes through, to be refused.
            false => usize::MAX,
        }
    }

    /// True while a leader must add no more rows to memory, because the store does not keep up at
    /// all. Only the node's total counts: a shard whose frozen memtables wait to be merged keeps
    /// writing to the next one. The exception is a shard whose stored rows are damaged: its
    /// memtables are never merged, and must not fill the node's memory.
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
            // No checkpoint could free this shard's memory.
            && self.giving_up.is_none()
            && !(self.leads() && self.has_applied_earlier_terms())
            && self.raft.known_commit() > self.apply_queue.applied().index
    }

    /// True if `write` must be refused on a full disk. Compare-and-swaps of the cluster's lists in
    /// the meta group are exempt: they are small, and may be needed before any key can be deleted,
    /// in a recovery or at the end of a merge.
    fn needs_room(&self, write: &Write) -> bool {
        let is_list = self.group == META_GROUP
            && matches!(write, Write::CompareAndSwap { .. })
            && !planted(Mutation::RefuseListsOnFullDisk);
        !write.is_delete_only() && !is_list
    }

    /// The refusal of a leader that takes neither changes of keys nor locks, because of lost files or damage.
    pub(super) fn refusal_of_changes(&self) -> Option<Refusal> {
        let busy = self
            .giving_up
            .as_ref()
            .map(|_| Refusal::Busy { retry_after: self.options.retry_after });
        self.refusal_for_lost_files().or_else(|| self.refusal_of_last_resort()).or(busy)
    }

    /// The refusal of a leader that takes no change of keys at all, not even a delete.
    pub(super) fn read_only_refusal(&self, now: &Now) -> Option<Refusal> {
        let deletes_take_reserve = now.conditions.is_disk_full
            && self.is_disk_shared.as_ref().is_some_and(|it| it.load(Relaxed))
            && self.group != META_GROUP
            && self.leads();
        self.refusal_of_changes().or(deletes_take_reserve.then_some(Refusal::DiskFull))
    }

    pub(super) fn propose(&mut self, now: &Now, request: Request, effects: &mut Effects) -> bool {
        debug_assert!(self.is_settled(), "a new leader proposes nothing for clients");
        let Request { operation, origin, deadline, entered, sent, permit, reply, .. } = request;
        let Operation::Write(mut write) = operation else { unreachable!("reads are not proposed") };
        if self.machine.format() < write.format() && self.leads() {
            // The router sends a write of a newer format only once the cluster is upgraded, so this
            // shard is about to be upgraded too.
            refuse(reply, permit, Refusal::Busy { retry_after: self.options.retry_after }, effects);
            return false;
        }
        // A lock does not tell whether a delete follows, and after the commit in another shard it is too late to refuse.
        let lock_refusal = || write.as_lock().and_then(|_| self.refusal_of_changes());
        // A discard waits until the transactions have ended.
        let is_awaited = self.giving_up.is_some()
            && write.ends_transaction()
            && self.refusal_for_lost_files().is_none();
        if let Some(refusal) = self
            .read_only_refusal(now)
            .filter(|_| write.changes_keys() && !is_awaited)
            .or_else(lock_refusal)
        {
            refuse(reply, permit, refusal, effects);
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
        if let Write::Handover(step) = &mut write
            && self.defers_handover(now, step, effects)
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
                let place = ProposalId { index: position.index.0, term: position.term.0, part: 0 };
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
        let stamp_ms = match write {
            Write::Handover(step) if matches!(**step, HandoverStep::ExpectGift(_)) => {
                self.optional_stamp_ms(now)
            }
            _ => self.stamp_ms(now),
        };
        let shift_ms = self.shift_ms(now);
        if shift_ms != 0 {
            write.shift_times(shift_ms);
        }
        write.prolong(self.expiry.clock.begun_ms());
        if let Write::Atomic { guards, .. } = write {
            guards.retain(|it| it.version != Guard::UNWATCHED || self.may_be_watched(&it.key));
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

    /// The mark that ties the index of a watched absence to this shard's log. The key may be in
    /// another shard by the time its guard is decided.
    pub(super) fn log_mark(&self) -> u64 {
        let mark = (self.group.0 % LOG_MARKS + 1) << LOG_MARK_SHIFT;
        if self.machine.format() >= FORMAT_19 { mark } else { 0 }
    }

    /// See [`AbsentKeys::decide`](absent_keys::AbsentKeys::decide). An absence observed in another
    /// shard's log counts as ended.
    pub(super) fn decide_absences(&self, guards: &mut [Guard]) {
        for guard in guards.iter_mut() {
            if guard.version == Guard::UNWATCHED {
                guard.version = Guard::NEVER;
            }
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
        // A single value may come from a node with a higher limit. Writes with several values are
        // bounded by this node's limit.
        let bytes_max = match write {
            Write::Batch { .. }
            | Write::Atomic { .. }
            | Write::Conditional { .. }
            | Write::Steps { .. } => self.entry_bytes_max(),
            // A release is exempt: rows that fitted into the anchor's entry fit into the other
            // shards' too.
            Write::Transaction { step, .. }
                if !matches!(**step, TransactionStep::Release { .. }) =>
            {
                self.entry_bytes_max()
            }
            _ if self.machine.format() < FORMAT_19 => {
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

    /// The longest entry that all replicas can store. Earlier releases size their journal files for
    /// the longest value.
    pub(super) fn entry_bytes_max(&self) -> usize {
        let ReplicaOptions { value_bytes_max, entry_bytes_max, .. } = self.options;
        let is_old = self.machine.format() < FORMAT_19;
        let bytes_max =
            if is_old { value_bytes_max + ENTRY_OVERHEAD_BYTES } else { entry_bytes_max };
        usize::try_from(bytes_max).unwrap_or(usize::MAX)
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

    /// How many of the next queued writes can share an entry.
    fn bundled(&self, now: &Now) -> usize {
        if self.machine.format() < FORMAT_10
            || now.conditions.is_disk_full
            || self.refusal_of_changes().is_some()
        {
            return 1;
        }
        let mut bytes = 0;
        let fits = |request: &&Request| {
            let Operation::Write(write) = &request.operation else { return false };
            let write_bytes = write.payload_bytes();
            bytes += write_bytes;
            bytes <= BUNDLED_BYTES_MAX
                && write_bytes <= BUNDLED_WRITE_BYTES_MAX
                && write.may_share_entry()
                && !self.machine.is_closed_for(write)
                && self.blocker(write).is_none()
        };
        self.queued_writes.iter().take(BUNDLED_WRITES_MAX).take_while(fits).count()
    }

    /// About how many bytes the next `count` queued writes have as one entry.
    fn bundle_bytes(&self, count: usize) -> usize {
        let bytes = self.queued_writes.iter().take(count).map(|request| match &request.operation {
            Operation::Write(write) => write.payload_bytes() as usize + WRITE_OVERHEAD_BYTES,
            _ => 0,
        });
        bytes.sum::<usize>() + 2 * WRITE_OVERHEAD_BYTES
    }

    /// Proposes the next `count` queued writes as one entry. If that fails, it refuses them and
    /// returns false.
    fn propose_bundle(&mut self, now: &Now, count: usize, effects: &mut Effects) -> bool {
        debug_assert!(self.is_settled(), "a new leader proposes nothing for clients");
        let (stamp_ms, shift_ms) = (self.stamp_ms(now), self.shift_ms(now));
        let begun_ms = self.expiry.clock.begun_ms();
        let bytes = self.bundle_bytes(count);
        let mut bundle = Bundle::new(stamp_ms, self.options.value_bytes_max, bytes);
        let (mut waiting, mut watched) = (Vec::with_capacity(count), Vec::new());
        let first = self.queued_writes.front().map(|request| request.origin);
        for request in self.queued_writes.drain(..count) {
            let Request { operation, mut origin, deadline, entered, sent, permit, reply, .. } =
                request;
            if planted(Mutation::ShareOrigin) {
                origin = first.unwrap_or_default();
            }
            let Operation::Write(mut write) = operation else {
                unreachable!("only writes are queued")
            };
            if shift_ms != 0 {
                write.shift_times(shift_ms);
            }
            write.prolong(begun_ms);
            bundle.push(&origin, &write);
            if self.absent_keys.is_watching() {
                watched.push(write);
            }
            let (name, proposed) = (origin.name(), now.instant);
            let write = PendingProposal { reply, deadline, entered, sent, name, proposed, permit };
            waiting.push(write);
        }
        match self.raft.propose(now.time, bundle.finish()) {
            Ok(position) => {
                self.share.take(count, bytes as u64);
                for write in watched {
                    self.absent_keys.proposed(now.time, &write, position.index);
                }
                for (part, waiting) in (0..).zip(waiting) {
                    let place = ProposalId { index: position.index.0, term: position.term.0, part };
                    self.proposals.push(place, waiting);
                }
                true
            }
            Err(error) => {
                let refusal = self.write_refusal(error);
                for waiting in waiting {
                    refuse(waiting.reply, waiting.permit, refusal.clone(), effects);
                }
                false
            }
        }
    }
}
