//! Backup points: a leader holds writes back for a moment and pins its rows, so that the pinned rows of all shards form
//! one consistent state. The router sends the steps ([`BackupStep`]): drain the locks, pin, confirm, read, release.
//!
//! Invariants:
//!
//! * Between its replies to `Pin` and to `Confirm` this replica has proposed no client's write, and no other replica has
//!   led. Otherwise the reply is `Over`.
//! * The rows of a backup point never change once they are pinned, even if `Pin` arrives again: the router retries it
//!   after a lost connection, and the first attempt may arrive late.
//! * Rows are not pinned while a transaction holds a lock, unless that transaction cannot end.
//! * Writes are held back for [`HOLD_MAX`] at most, whatever happens to the backup.
//! * Pinned rows delay the reuse of disk space and memory. They are released when the backup stops reading them, when
//!   memory is full, and before the disk's reserve is touched.
//!
//! What is absent: the order of the steps over all shards (see [`BackupStep`]).

use super::Replica;
use crate::command::{Transaction, TransactionId};
use crate::machine::{Handovers, ShardMeta, Transactions};
use crate::replica::effects::{Effects, Now, answer, refuse};
use crate::replica::locks::BlockedRequest;
use crate::replica::read_clock::ReadClock;
use crate::replica::reads::{ColdRead, ReadRequest};
use crate::request::{Answer, BackupStep, Consistency, CutAnswer, PinnedShard, Purpose, Refusal};
use bytes::Bytes;
use flotilla_mutation::{Mutation, planted};
use flotilla_raft::{Index, Term, Time};
use flotilla_storage::store::{PinnedRows, View};
use flotilla_storage::{GroupId, KeyRange};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// How long writes may be held back. All shards of a large cluster answer within a fraction of it.
const HOLD_MAX: Duration = Duration::from_millis(500);

/// How long a drain may refuse new locks. Longer than the locks of a dead router last.
const DRAIN_MAX: Duration = Duration::from_secs(2);

/// Pinned rows are released after this long without a request: the backup has ended without
/// releasing them.
const IDLE_MAX: Duration = Duration::from_secs(60);

/// Maximum number of backup points that are pinned at the same time for nodes, and again for clients without data. Clients
/// of earlier releases take one for each snapshot, and must not keep backups out.
const PINS_MAX: usize = 16;

/// How often a replica checks whether there is still space for its pinned rows.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The backup points of one replica, by the numbers that their routers have chosen.
#[derive(Default)]
pub(super) struct BackupPoints {
    drain: Option<LockDrain>,
    hold: Option<WriteHold>,
    pins: BTreeMap<u64, PinnedPoint>,
    checked_at: Time,
}

/// New locks are refused until the existing ones have ended and the backup point is pinned.
struct LockDrain {
    point: u64,
    until: Time,
    /// See [`BackupStep::Drain`](crate::BackupStep::Drain).
    lost: Vec<KeyRange>,
}

/// Writes are held back until all shards have pinned the backup point.
struct WriteHold {
    point: u64,
    /// The term in which the hold began.
    term: Term,
    /// The last index that was proposed before the hold began.
    index: Index,
    until: Time,
}

/// The rows and the metadata of the shard at one backup point.
pub(super) struct PinnedPoint {
    rows: Arc<PinnedRows>,
    range: KeyRange,
    clock: ReadClock,
    pub(super) record: Bytes,
    pinned: PinnedShard,
    asked_at: Time,
    is_for_client: bool,
}

impl PinnedPoint {
    /// Sends the read of a chunk to the read pool, since the rows may be on disk.
    pub(super) fn read_chunk(
        &self,
        group: GroupId,
        view: View,
        read: ReadRequest,
        effects: &mut Effects,
    ) {
        effects.cold_reads.push(ColdRead {
            group,
            view,
            range: self.range.clone(),
            clock: self.clock,
            request: read,
            // Any chunk may be large.
            is_large: true,
            pinned: Some(self.rows.clone()),
            piece: None,
            conf_version: 0,
        });
    }
}

impl BackupPoints {
    /// Finds a pin, and notes that it is in use.
    pub(super) fn renew(&mut self, now: Time, point: u64) -> Option<&PinnedPoint> {
        let pin = self.pins.get_mut(&point)?;
        pin.asked_at = now;
        Some(pin)
    }

    pub(super) fn release(&mut self, point: u64) {
        self.pins.remove(&point);
    }

    /// Releases pinned rows that are no longer read, or for which there is no space.
    pub(super) fn expire_pins(&mut self, now: &Now, group: GroupId) {
        if self.pins.is_empty() || now.time < self.checked_at + CHECK_INTERVAL {
            return;
        }
        self.checked_at = now.time;
        if now.conditions.is_disk_scarce || now.conditions.is_memory_full {
            tracing::warn!(group = group.0, "a backup is given up: there is no room for its rows");
            self.pins.clear();
        }
        self.pins.retain(|_, pin| pin.asked_at + IDLE_MAX > now.time);
    }

    /// True while rows are pinned for a backup.
    pub(super) fn has_pins(&self) -> bool {
        !self.pins.is_empty()
    }

    /// Stops refusing new locks. Called when the leadership changes.
    pub(super) fn end_drain(&mut self) {
        self.drain = None;
    }

    /// When the backup points need the next tick; `None` if no writes are held and no rows are
    /// pinned.
    pub(super) fn next_tick(&self) -> Option<Time> {
        let held = self.hold.as_ref().map(|hold| hold.until);
        let kept = (!self.pins.is_empty()).then(|| self.checked_at + CHECK_INTERVAL);
        held.into_iter().chain(kept).min()
    }

    /// True while new locks are refused for a backup.
    pub(super) fn is_draining(&self, now: &Now) -> bool {
        self.drain.as_ref().is_some_and(|drain| now.time < drain.until)
    }
}

impl Replica {
    /// True while new writes have to wait for a backup.
    pub(super) fn holds_writes_for_backup(&self, now: &Now) -> bool {
        self.backup_points.hold.as_ref().is_some_and(|hold| {
            now.time < hold.until && self.leads() && self.raft.term() == hold.term
        })
    }

    /// A transaction whose locks keep `point` from being pinned.
    fn unfinished(&self, point: u64) -> Option<TransactionId> {
        let drain = self.backup_points.drain.as_ref().filter(|drain| drain.point == point);
        let lost = drain.map_or(&[][..], |drain| &drain.lost);
        let can_end = |it: &&Transaction| !lost.iter().any(|shard| shard.contains(&it.anchor));
        let applied = self.machine.transactions().locks().transactions();
        let found = applied.chain(self.locks.proposed.transactions()).find(can_end);
        found.map(Transaction::id).filter(|_| !planted(Mutation::PinBesideLock))
    }

    /// Answers a `Drain` once no lock is left. This does not start refusing locks, only the step's
    /// arrival does: a step that has waited may belong to a backup that was abandoned since.
    fn drain(&mut self, point: u64, read: ReadRequest, effects: &mut Effects) {
        if !self.leads() {
            return refuse(read.reply, read.permit, self.not_leader(self.raft.leader()), effects);
        }
        if self.backup_points.drain.as_ref().is_some_and(|drain| drain.point != point) {
            let refusal = Refusal::Busy { retry_after: self.options.retry_after };
            return refuse(read.reply, read.permit, refusal, effects);
        }
        match self.unfinished(point) {
            Some(id) => self.locks.wait_for_lock(id, BlockedRequest::Read(read), effects),
            None => answer(read.reply, Ok(Answer::Cut(CutAnswer::Done)), effects),
        }
    }

    /// Handles a step that has just arrived.
    pub(super) fn backup_step(&mut self, now: &Now, read: ReadRequest, effects: &mut Effects) {
        let Purpose::Backup { point, step, .. } = read.operation.purpose() else {
            unreachable!("only steps of a backup come here")
        };
        match step {
            // Start the drain at once, so that a `Release` queued behind it ends it. `Pin` detects
            // locks that a new leader has not applied yet.
            BackupStep::Drain { lost } if self.leads() && !self.backup_points.is_draining(now) => {
                let (until, lost) = (now.time + DRAIN_MAX, lost.to_vec());
                self.backup_points.drain = Some(LockDrain { point, until, lost });
                self.serve_backup_step(now, read, effects);
            }
            BackupStep::Pin if !self.leads() => {
                let refusal = self.not_leader(self.raft.leader());
                refuse(read.reply, read.permit, refusal, effects);
            }
            BackupStep::Pin if self.backup_points.pins.contains_key(&point) => {
                self.serve_backup_step(now, read, effects);
            }
            BackupStep::Pin if self.machine.restoring().is_some() => {
                refuse(read.reply, read.permit, Refusal::Restoring, effects);
            }
            BackupStep::Pin if now.conditions.is_disk_scarce => {
                refuse(read.reply, read.permit, Refusal::DiskFull, effects);
            }
            BackupStep::Pin if self.is_held_for_another(now, point, read.reply.is_to_client()) => {
                let refusal = Refusal::Busy { retry_after: self.options.retry_after };
                refuse(read.reply, read.permit, refusal, effects);
            }
            BackupStep::Pin => {
                let (term, until) = (self.raft.term(), now.time + HOLD_MAX);
                // Everything proposed so far belongs to the backup point, by whichever leader.
                let index = self.raft.last().index;
                self.backup_points.hold = Some(WriteHold { point, term, index, until });
                self.reads.wait_for(index, read);
                self.needs_turn = true;
            }
            BackupStep::Confirm => self.read(now, Consistency::Linearizable, read, effects),
            BackupStep::Drain { .. }
            | BackupStep::Record
            | BackupStep::Chunk { .. }
            | BackupStep::Keep
            | BackupStep::Release => self.serve_backup_step(now, read, effects),
        }
    }

    fn is_held_for_another(&self, now: &Now, point: u64, is_for_client: bool) -> bool {
        let pins = self.backup_points.pins.values();
        let is_full = pins.filter(|pin| pin.is_for_client == is_for_client).count() >= PINS_MAX
            && !self.backup_points.pins.contains_key(&point);
        let hold = self.backup_points.hold.as_ref().filter(|_| self.holds_writes_for_backup(now));
        is_full || hold.is_some_and(|hold| hold.point != point)
    }

    /// Answers a step whose conditions are met: for `Pin`, everything proposed before is applied; for
    /// `Confirm`, the leadership was confirmed since it arrived.
    pub(super) fn serve_backup_step(
        &mut self,
        now: &Now,
        read: ReadRequest,
        effects: &mut Effects,
    ) {
        let Purpose::Backup { point, step, range } = read.operation.purpose() else {
            unreachable!("only steps of a backup come here")
        };
        if let BackupStep::Drain { .. } = step {
            return self.drain(point, read, effects);
        }
        // Keys that have moved here since the router read its map would be in two shards of the
        // backup point.
        let is_whole = self.machine.restoring().is_none()
            && self.unfinished(point).is_none()
            && range.covers(&self.descriptor().range);
        if matches!(step, BackupStep::Confirm | BackupStep::Release) {
            self.backup_points.drain.take_if(|drain| drain.point == point);
        }
        let hold = self.backup_points.hold.as_ref().filter(|hold| hold.point == point);
        let is_held = hold.is_some() && self.holds_writes_for_backup(now);
        let is_applied = hold.is_some_and(|hold| hold.index <= self.apply_queue.applied().index);
        let pin = self.backup_points.renew(now.time, point);
        let found = match (step, pin) {
            (BackupStep::Pin, Some(pin)) if is_held => CutAnswer::Pinned(pin.pinned.clone()),
            (BackupStep::Pin, None) if is_held && is_applied && is_whole => {
                CutAnswer::Pinned(self.pin(now, point, read.reply.is_to_client()))
            }
            // A late `Pin` must not pin again: the backup may already be reading the rows.
            (BackupStep::Pin, _) => CutAnswer::Over,
            (BackupStep::Confirm, Some(_)) if is_held => {
                self.end_hold();
                CutAnswer::Done
            }
            (BackupStep::Record, Some(pin)) => CutAnswer::Record(pin.record.clone()),
            (BackupStep::Chunk { .. }, Some(pin)) => {
                return pin.read_chunk(self.group, self.machine.shard().view(), read, effects);
            }
            (BackupStep::Keep, Some(_)) => CutAnswer::Done,
            _ => {
                // The backup has ended, or this attempt has failed.
                self.backup_points.release(point);
                if is_held {
                    self.end_hold();
                }
                match step {
                    BackupStep::Release => CutAnswer::Done,
                    _ => CutAnswer::Over,
                }
            }
        };
        answer(read.reply, Ok(Answer::Cut(found)), effects);
    }

    fn pin(&mut self, now: &Now, point: u64, is_for_client: bool) -> PinnedShard {
        assert!(!self.backup_points.pins.contains_key(&point), "pinned rows never change");
        debug_assert!(
            self.holds_writes_for_backup(now),
            "rows are pinned while writes are held back"
        );
        let shard = self.machine.shard();
        let view = shard.view().at(self.machine.stamp_ms());
        let rows = Arc::new(view.pin_rows().within(self.descriptor().range.clone()));
        let pinned = PinnedShard {
            node: self.node_of(self.id).expect("a leader is a member of its group"),
            version: shard.version(),
            keys_estimate: shard.keys_estimate(),
        };
        // Leave out transactions: all shards already have the rows that this one still records as
        // owed.
        let (transactions, handovers) = (Transactions::default(), Handovers::default());
        let ahead_ms = self.current_ahead_ms(now);
        let record =
            ShardMeta { transactions, handovers, ahead_ms, ..self.machine.meta() }.encode();
        let pin = PinnedPoint {
            rows,
            range: self.descriptor().range.clone(),
            clock: self.read_clock(now, false),
            record,
            pinned: pinned.clone(),
            asked_at: now.time,
            is_for_client,
        };
        self.backup_points.pins.insert(point, pin);
        pinned
    }

    fn end_hold(&mut self) {
        self.backup_points.hold = None;
        self.needs_turn = true;
    }

    /// Ends an expired hold, and releases pinned rows that are no longer read or for which there is
    /// no space.
    pub(super) fn check_backup_points(&mut self, now: &Now) {
        let backup_points = &mut self.backup_points;
        if backup_points.hold.as_ref().is_some_and(|hold| hold.until <= now.time) {
            backup_points.hold = None;
            self.needs_turn = true;
        }
        backup_points.expire_pins(now, self.group);
    }
}
