//! Writes, from the request to the proposal, and the checks that all requests pass first.
//!
//! Writes are queued until the end of the turn. Small ones that wait together are proposed as one entry, a [`Bundle`].
//!
//! While a replica is the sole voter, it reads the rows that a write needs before it proposes the write ([`RowChecks`]).
//! If such a row is damaged, no other replica can repair it, and the write must fail. It has to fail before it is in the
//! log, because learners and later replicas apply the log to intact rows and would succeed. With several voters nothing is
//! read ahead: a leader that meets a damaged row when it applies an entry steps down, and is rebuilt.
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
//! * A write fails for a damaged row only when all entries before it are applied. So no earlier
//!   attempt of it can still take effect, and no earlier write repairs the row.
//! * A format is proposed only after every node of the cluster has marked its data directory for
//!   it.
//!
//! What is absent: outcomes (`consensus`), serving reads (`reads`), and rows that are found damaged after the proposal
//! (`machine::damaged_rows`).

pub mod absent_keys;
pub mod proposals;

use super::{ENTRY_OVERHEAD_BYTES, Replica, ReplicaOptions};
use crate::command::{
    BUNDLED_BYTES_MAX, BUNDLED_WRITES_MAX, Bundle, Change, Command, CommandFailure, Guard,
    HandoverOutcome, HandoverStep, Origin, TransactionStep, Write, WriteOutcome,
};
use crate::descriptor::META_GROUP;
use crate::format::{FORMAT_10, FORMAT_19, FORMAT_20, FORMAT_21, Format};
use crate::machine::sessions::SessionLookup;
use crate::machine::{Fetched, is_lost, lost_row};
use crate::replica::effects::{Effects, Now, RowRead, RowsUnread, answer, refuse};
use crate::replica::reads::ReadRequest;
use crate::request::{
    Answer, CutStep, DISSOLVED, Operation, ReadPointStep, Refusal, Request, Target,
};
use bytes::Bytes;
use flotilla_mutation::{Mutation, planted};
use flotilla_raft::{self as raft, Index, ReplicaId, Term, Time};
use flotilla_storage::store::Lookup;
use proposals::{PendingProposal, ProposalId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// An absence version carries, above its log index, a mark of the log that it refers to. These are
/// the mark's bit position and the number of distinct marks.
const LOG_MARK_SHIFT: u32 = 46;
const LOG_MARKS: u64 = (1 << 17) - 2;

/// Approximate size of a bundled write, without its key and value.
const WRITE_OVERHEAD_BYTES: usize = 48;

/// Writes larger than this get a log entry of their own, since they gain little from sharing one.
const BUNDLED_WRITE_BYTES_MAX: u64 = 8 << 10;

/// The most keys whose rows are read at the same time for queued writes.
const CHECKED_KEYS_MAX: usize = 256;

/// Once the rows that were read for writes have this size, further reads wait until these writes are applied.
const CHECKED_BYTES_MAX: usize = 1 << 20;

/// The most row reads in flight for queued writes. At this limit, newly arriving writes are not
/// checked.
const ROW_READS_MAX: usize = 2;

/// The most queued writes that are checked behind a write that waits for its rows.
const LOOK_AHEAD_WRITES: usize = 256;

/// The pause after rows could not be read.
const ROW_READ_PAUSE: Duration = Duration::from_millis(20);

/// This bit is set in the serials of row reads for queued writes, and clear in those of the apply
/// queue.
const OWN_SERIALS: u64 = 1 << 63;

/// True for the steps of backups and read points that do not choose rows, and so hold whichever keys the shard has.
fn is_past_pin(operation: &Operation) -> bool {
    match operation {
        Operation::Cut { step: CutStep::ReadPoint(step), .. } => step.is_past_pin(),
        Operation::Cut { step, .. } => {
            !matches!(step, CutStep::Pin | CutStep::LockedPageBack { .. })
        }
        _ => false,
    }
}

/// The result of checking which rows the queued writes need before they can be proposed.
#[derive(Default)]
struct NeededRows {
    /// Number of writes at the front of the queue that can be proposed now.
    ready: usize,
    /// The keys of needed rows that are not being read yet, in the order of the writes.
    keys: Vec<Bytes>,
    /// The number of writes that wait for rows.
    waiting: usize,
    /// The first write after the ready ones needs a damaged row.
    is_damaged: bool,
}

/// The row reads by which a sole voter checks queued writes before it proposes them.
#[derive(Default)]
pub(super) struct RowChecks {
    /// The number of reads so far.
    reads: u64,
    /// The reads in flight, by serial.
    reading: BTreeMap<u64, PendingRowRead>,
    /// The earliest time for the next row read, after a read has failed.
    retry_at: Time,
    /// One of the rows is damaged, so rows are read one by one to find it.
    one_by_one: bool,
    /// The number of queued writes that wait for rows, as far as they were checked.
    waiting: usize,
    /// The end of the log when the first queued write began to wait for rows. Earlier writes have freed theirs once it is
    /// applied.
    earlier_writes_end: Option<Index>,
}

/// A row read in flight.
struct PendingRowRead {
    keys: Vec<Bytes>,
    /// The index of the last freeze before the read. A later freeze makes its result stale.
    frozen_through: Index,
}

impl RowChecks {
    /// True if the read with this serial is for queued writes.
    pub(super) fn is_own(serial: u64) -> bool {
        serial & OWN_SERIALS != 0
    }

    /// The number of queued writes that wait for rows.
    pub(super) fn waiting(&self) -> usize {
        if self.reading.is_empty() { 0 } else { self.waiting }
    }

    /// The number of keys whose rows are being read.
    fn under_way(&self) -> usize {
        self.reading.values().map(|reading| reading.keys.len()).sum()
    }

    fn is_reading(&self, key: &Bytes) -> bool {
        self.reading.values().any(|reading| reading.keys.binary_search(key).is_ok())
    }
}

/// A proposal to upgrade the shard's format. One per term is enough: a leader loses no entry of its
/// own term.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct FormatProposal {
    term: Term,
    format: Format,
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
        if matches!(request.operation.as_read_point(), Some(ReadPointStep::Prepare))
            && self.gives_keys_of(&request.operation)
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
            match &read.operation {
                Operation::Cut { step: CutStep::ReadPoint(_), .. } => {
                    self.read_point_step(now, read, effects);
                }
                Operation::Cut { .. } => self.backup_step(now, read, effects),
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

    /// The refusal of a leader that takes no change of keys at all, not even a delete.
    pub(super) fn read_only_refusal(&self, now: &Now) -> Option<Refusal> {
        let deletes_take_reserve = now.conditions.is_disk_full
            && self.is_disk_shared.as_ref().is_some_and(|it| it.load(Relaxed))
            && self.group != META_GROUP
            && self.leads();
        self.refusal_for_lost_files().or(deletes_take_reserve.then_some(Refusal::DiskFull))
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
        let lock_refusal = || write.as_lock().and_then(|_| self.refusal_for_lost_files());
        if let Some(refusal) =
            self.read_only_refusal(now).filter(|_| write.changes_keys()).or_else(lock_refusal)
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

    /// How many of the next queued writes can share an entry.
    fn bundled(&self, now: &Now) -> usize {
        if self.machine.format() < FORMAT_10
            || now.conditions.is_disk_full
            || self.refusal_for_lost_files().is_some()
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

    /// The number of writes at the front of the queue that may be proposed now. Starts reading the
    /// rows that the remaining writes need.
    fn checked_writes(&mut self, now: &Now, effects: &mut Effects) -> usize {
        if self.has_other_voters() || !self.leads() {
            return self.queued_writes.len();
        }
        if self.row_checks.reading.len() >= ROW_READS_MAX {
            return 0;
        }
        loop {
            let needed = self.needed_rows();
            self.row_checks.waiting = needed.waiting;
            if needed.is_damaged && needed.ready == 0 && self.has_applied_all() {
                if let Some(request) = self.queued_writes.pop_front() {
                    self.fail_for_damage(request, effects);
                }
                continue;
            }
            let end = &mut self.row_checks.earlier_writes_end;
            *end = (needed.ready == 0).then(|| end.unwrap_or(self.raft.last().index));
            if needed.keys.is_empty() || self.may_read_ahead() {
                self.read_needed(now, needed.keys, effects);
            }
            return needed.ready;
        }
    }

    /// True if more rows fit into memory, or if waiting would free none.
    fn may_read_ahead(&mut self) -> bool {
        let last = self.raft.last().index;
        let end = self.row_checks.earlier_writes_end.map_or(last, |end| end.min(last));
        let is_idle = self.row_checks.reading.is_empty() && self.apply_queue.applied().index >= end;
        let rows = self.apply_queue.read_before().values().flatten();
        is_idle || rows.map(|row| row.value.len()).sum::<usize>() < CHECKED_BYTES_MAX
    }

    fn read_needed(&mut self, now: &Now, keys: Vec<Bytes>, effects: &mut Effects) {
        let checks = &mut self.row_checks;
        let under_way = checks.under_way();
        if keys.is_empty() && under_way == 0 {
            checks.one_by_one = false;
        }
        let room = if checks.one_by_one { 1 } else { CHECKED_KEYS_MAX };
        let keys: Vec<Bytes> = keys.into_iter().take(room.saturating_sub(under_way)).collect();
        if keys.is_empty() || now.time < checks.retry_at {
            return;
        }
        checks.reads += 1;
        let (serial, frozen_through) = (OWN_SERIALS | checks.reads, self.frozen_through);
        checks.reading.insert(serial, PendingRowRead { keys: keys.clone(), frozen_through });
        let view = self.machine.shard().view();
        effects.row_reads.push(RowRead { group: self.group, serial, view, keys });
    }

    pub(super) fn has_applied_all(&self) -> bool {
        self.apply_queue.applied().index == self.raft.last().index
    }

    fn needed_rows(&mut self) -> NeededRows {
        let known = self.apply_queue.read_before();
        let (shard, value_bytes_max) = (self.machine.shard(), self.options.value_bytes_max);
        let (mut needed, mut seen) = (NeededRows::default(), BTreeSet::new());
        let room = CHECKED_KEYS_MAX.saturating_sub(self.row_checks.under_way());
        for (at, request) in self.queued_writes.iter().enumerate() {
            let Operation::Write(write) = &request.operation else { continue };
            let (mut waits, mut may_fail) = (false, false);
            write.for_each_read(&mut |key| {
                // A write with many cold rows is checked again for each row read, so stop looking
                // up keys once a read is full.
                let has_enough = waits && needed.keys.len() >= room;
                if !has_enough && matches!(shard.lookup(key), Lookup::Below) {
                    match known.get(key) {
                        Some(row) => may_fail |= row.as_ref().is_some_and(is_lost),
                        None => {
                            waits = true;
                            if !self.row_checks.is_reading(key) && seen.insert(key.clone()) {
                                needed.keys.push(key.clone());
                            }
                        }
                    }
                }
            });
            needed.waiting += usize::from(waits);
            if needed.waiting == 0 {
                if may_fail && self.machine.needs_lost(write, known, value_bytes_max) {
                    needed.is_damaged = true;
                    break;
                }
                needed.ready += 1;
            } else if needed.keys.len() >= room || at >= needed.ready + LOOK_AHEAD_WRITES {
                break;
            }
        }
        needed
    }

    /// Fails a write that needs a damaged row. If an earlier attempt was applied while the row was
    /// intact, its reply is returned instead.
    fn fail_for_damage(&self, request: Request, effects: &mut Effects) {
        assert!(self.has_applied_all(), "an earlier entry could repair the row");
        if request.is_parcel_of_writes() {
            return refuse(request.reply, request.permit, DISSOLVED, effects);
        }
        let outcome = match self.machine.look_up(&request.origin) {
            SessionLookup::Never => WriteOutcome::Failed(CommandFailure::RowDamaged),
            SessionLookup::Answered(outcome) => outcome.clone(),
            SessionLookup::Refused(failure) => WriteOutcome::Failed(failure),
        };
        let Request { reply, permit, .. } = request;
        drop(permit);
        answer(reply, Ok(Answer::Written(outcome)), effects);
    }

    /// Handles the rows for queued writes.
    pub(super) fn rows_checked(
        &mut self,
        now: &Now,
        serial: u64,
        generation: u64,
        rows: Result<Fetched, RowsUnread>,
        effects: &mut Effects,
    ) {
        let reading = self.row_checks.reading.remove(&serial);
        let Some(PendingRowRead { keys, frozen_through }) = reading else { return };
        let is_outdated =
            generation < self.machine.shard().generation() || frozen_through != self.frozen_through;
        match rows {
            _ if is_outdated => {}
            Ok(rows) => self.apply_queue.read_before().extend(rows),
            Err(RowsUnread::Damaged(error)) if self.has_other_voters() => {
                self.rows_damaged(now, generation, &error, effects);
            }
            Err(RowsUnread::Damaged(error)) => match <[Bytes; 1]>::try_from(keys) {
                Ok([key]) => {
                    tracing::error!(group = self.group.0, %error, "a write needs a damaged row");
                    self.has_damage = true;
                    self.apply_queue.read_before().insert(key, Some(lost_row()));
                }
                Err(_) => self.row_checks.one_by_one = true,
            },
            Err(RowsUnread::Unavailable(error)) => {
                tracing::error!(group = self.group.0, %error, "cannot read rows that writes need; trying again");
                self.row_checks.retry_at = now.time + ROW_READ_PAUSE;
            }
        }
    }

    /// Drops the rows that no write needed after all.
    fn forget_read_rows(&mut self) {
        if !self.apply_queue.read_before().is_empty() && self.has_applied_all() {
            self.apply_queue.read_before().clear();
        }
    }

    /// Proposes `format` if this replica leads and its shard has a lower format. Call this
    /// repeatedly until the shard is upgraded, since the leadership may change.
    pub(super) fn raise_format(&mut self, now: &Now, format: Format) {
        if format >= FORMAT_20 {
            // On a new node no shard has been upgraded yet, and the first snapshot would become one
            // long table, which is slow to divide in a split.
            self.machine.shard().use_levels();
        }
        if format >= FORMAT_21 {
            self.machine.shard().use_table_files();
        }
        let proposing = Some(FormatProposal { term: self.raft.term(), format });
        let is_needed = self.machine.format() < format && self.proposed_format != proposing;
        if !is_needed || !self.leads() || !self.is_settled() || self.is_replacing_rows() {
            return;
        }
        let command = Command {
            origin: Origin::default(),
            stamp_ms: self.optional_stamp_ms(now),
            value_bytes_max: self.options.value_bytes_max,
            change: Change::RaiseFormat { format },
        };
        if self.raft.propose(now.time, command.encode()).is_ok() {
            self.proposed_format = proposing;
        }
    }

    /// The shard's format, as of the last applied entry.
    pub fn format(&self) -> Format {
        self.machine.format()
    }
}
