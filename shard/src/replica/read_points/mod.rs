//! Read points: rows that a leader pins for snapshots and read-only transactions. [`ReadPointStep`] has the protocol.
//!
//! | file | subject |
//! | --- | --- |
//! | `holds` | pausing the apply queue and handovers while other shards are marked |
//! | `pins` | the pinned rows, and their limits |
//! | `transactions` | locks in pinned rows, and the rows that their anchors owe |
//!
//! Invariants:
//!
//! * A mark is confirmed only if nothing was applied between the mark and the arrival of `Confirm`, and the leadership of
//!   the mark's term is confirmed after that. Safety rests on this alone: holds merely make it likely.
//! * Only a settled leader pins, so a pin has every write that an earlier leader has acknowledged, or still may.
//! * Pinned rows never change, and are served whether or not the replica still leads or has their keys.
//!
//! What is absent: the order of the steps over all shards (the router).

mod holds;
mod pins;
mod transactions;

use super::Replica;
use crate::replica::effects::{Effects, Now, answer, refuse};
use crate::replica::read_clock::ReadClock;
use crate::replica::reads::serve::LATE_MS;
use crate::replica::reads::{ColdRead, ReadRequest};
use crate::request::{
    Answer, Consistency, CutAnswer, ForeignLocks, Operation, Purpose, ReadPointStep, Refusal,
    ShardMoment,
};
use flotilla_mutation::{Mutation, planted};
use flotilla_raft::Time;
use flotilla_storage::{GroupId, KeyRange};
use holds::{ApplyHold, HandoverHold, MarkAdmission};
pub(super) use pins::ReadPins;
use pins::{PinName, ReadPin};

/// The read points of one replica.
#[derive(Default)]
pub(super) struct ReadPoints {
    pub(super) pins: ReadPins,
    pub(super) apply_hold: ApplyHold,
    pub(super) handover_hold: HandoverHold,
}

impl ReadPoints {
    /// When [`Replica::check_read_points`] is needed next.
    pub(super) fn next_tick(&self) -> Time {
        self.pins.next_tick().min(self.apply_hold.next_tick())
    }

    /// Ends all holds. Called when the leadership changes.
    pub(super) fn end_holds(&mut self) {
        (self.apply_hold, self.handover_hold) = Default::default();
    }
}

/// The pin's number, the range and the step of a read point's operation.
fn parts(operation: &Operation) -> (u64, &KeyRange, &ReadPointStep) {
    let Purpose::ReadPoint { number, range, step } = operation.purpose() else {
        unreachable!("only steps of read points come here")
    };
    (number, range, step)
}

fn reply(read: ReadRequest, found: CutAnswer, effects: &mut Effects) {
    answer(read.reply, Ok(Answer::Cut(found)), effects);
}

impl Replica {
    /// The number of pins that this replica keeps for read points.
    pub fn read_pins(&self) -> usize {
        self.read_points.pins.count()
    }

    /// Makes old read points end while all memtables of the node take more than `bytes_max`.
    pub fn limit_read_pins(&mut self, bytes_max: u64) {
        self.read_points.pins.memtable_bytes_max = Some(bytes_max);
    }

    /// Handles a step that has just arrived.
    pub(super) fn read_point_step(&mut self, now: &Now, read: ReadRequest, effects: &mut Effects) {
        let (number, _, step) = parts(&read.operation);
        match step {
            ReadPointStep::Open | ReadPointStep::Prepare => self.prove_leading(now, read, effects),
            ReadPointStep::Mark { born_ms } => {
                let applied = self.apply_queue.applied().index;
                match self.read_points.apply_hold.admit(now.time, applied, *born_ms) {
                    MarkAdmission::Join => self.serve_read_point(now, read, effects),
                    MarkAdmission::WaitFor(index) => {
                        self.reads.wait_for(index, read);
                        self.needs_turn = true;
                    }
                    MarkAdmission::Refuse => reply(read, CutAnswer::Over, effects),
                }
            }
            ReadPointStep::Confirm { applied, locks } => {
                self.needs_turn |= self.read_points.apply_hold.remove(number);
                match self.check_mark(now, (*applied, number), locks) {
                    true => self.prove_leading(now, read, effects),
                    false => reply(read, CutAnswer::Over, effects),
                }
            }
            ReadPointStep::Get { applied, .. } | ReadPointStep::Page { applied, .. } => {
                match self.read_points.pins.renew(now.time, (*applied, number)) {
                    Some(pin) => pin.read(self.group, read, effects),
                    None => reply(read, CutAnswer::Over, effects),
                }
            }
            ReadPointStep::Keep(names) => {
                for name in names {
                    self.read_points.pins.renew(now.time, *name);
                }
                reply(read, CutAnswer::Done, effects);
            }
            ReadPointStep::Release { applied } => {
                self.needs_turn |= self.read_points.apply_hold.remove(number);
                self.read_points.pins.remove(*applied, number);
                reply(read, CutAnswer::Done, effects);
            }
        }
    }

    /// Serves the step as a linearizable read.
    fn prove_leading(&mut self, now: &Now, read: ReadRequest, effects: &mut Effects) {
        match planted(Mutation::ConfirmWithoutLeading) {
            true => self.serve_read_point(now, read, effects),
            false => self.read(now, Consistency::Linearizable, read, effects),
        }
    }

    /// True if the shard is still in the state of the pin. The rows that it owes to `locks` are then kept for the reply,
    /// because applying resumes before the leadership is confirmed.
    fn check_mark(&mut self, now: &Now, name: PinName, locks: &[ForeignLocks]) -> bool {
        if name.0 != self.apply_queue.applied().index && !planted(Mutation::ConfirmLapsedMark) {
            return false;
        }
        let clock = self.read_clock(now, true);
        let Some(pin) = self.read_points.pins.renew(now.time, name) else { return false };
        pin.awaits_confirm = false;
        pin.owed = transactions::owed_rows(&self.machine, locks, clock);
        pin.owed.is_some()
    }

    /// Answers a step that waits no longer: a `Mark` is admitted, and for the others the leadership is confirmed.
    pub(super) fn serve_read_point(&mut self, now: &Now, read: ReadRequest, effects: &mut Effects) {
        let (number, _, step) = parts(&read.operation);
        if let ReadPointStep::Confirm { applied, .. } = step {
            if self.gives_keys_of(&read.operation) {
                self.read_points.handover_hold.end();
            }
            let pin = self.read_points.pins.renew(now.time, (*applied, number));
            let owed = pin.filter(|pin| pin.term == self.raft.term()).and_then(|it| it.owed.take());
            return reply(read, owed.map_or(CutAnswer::Over, CutAnswer::Owed), effects);
        }
        let clock = self.read_clock(now, read.is_timed);
        // A mark never waits for the log, because other shards are held meanwhile. `Prepare` has just done that.
        if !matches!(step, ReadPointStep::Mark { .. })
            && self.machine.may_expire_after(clock.revealed_ms)
            && clock.is_late(LATE_MS)
        {
            return self.read_unresolved(now, read, effects);
        }
        match self.take_moment(now, &read, clock) {
            Ok(found) => reply(read, found, effects),
            Err(refusal) => refuse(read.reply, read.permit, refusal, effects),
        }
    }

    /// Carries out `Open`, `Prepare` or `Mark`.
    fn take_moment(
        &mut self,
        now: &Now,
        read: &ReadRequest,
        clock: ReadClock,
    ) -> Result<CutAnswer, Refusal> {
        let (number, range, step) = parts(&read.operation);
        let Some(node) = self.node_of(self.id).filter(|_| self.leads()) else {
            return Err(self.not_leader(self.raft.leader()));
        };
        if self.machine.restoring().is_some_and(|it| read.operation.reads_in(&it.range)) {
            return Err(Refusal::Restoring);
        }
        let own = self.descriptor().range.clone();
        if !own.covers(range) {
            return Err(Refusal::OutOfRange { descriptor: self.descriptor().clone() });
        }
        if !self.has_applied_earlier_terms() || read.reply.is_abandoned() {
            return Ok(CutAnswer::Over);
        }
        let applied = self.apply_queue.applied().index;
        let locks = transactions::foreign_locks(&self.machine, range);
        let is_mark = matches!(step, ReadPointStep::Mark { .. });
        if is_mark || *step == ReadPointStep::Open && locks.is_empty() {
            let shard = self.machine.shard();
            let mut pin = ReadPin::new(now.time, shard, range.clone(), clock, self.raft.term());
            pin.awaits_confirm = is_mark;
            if !self.read_points.pins.insert((applied, number), pin, shard) {
                return Err(Refusal::Busy { retry_after: self.options.retry_after });
            }
        }
        if let ReadPointStep::Mark { born_ms } = step {
            let left = read.deadline.saturating_duration_since(now.instant);
            self.read_points.apply_hold.insert(now.time, number, *born_ms, left);
        }
        let moment = ShardMoment { node, group: self.group, range: own, applied, locks };
        Ok(CutAnswer::Moment(Box::new(moment)))
    }

    /// Ends the marks that have lapsed, and the pins that are not renewed or for which there is no room.
    pub(super) fn check_read_points(&mut self, now: &Now) {
        self.needs_turn |= self.read_points.apply_hold.expire(now.time);
        self.read_points.pins.expire(now, self.group);
    }
}

impl ReadPin {
    /// Sends a `Get` or a `Page` to the read pool, as an ordinary read of the pinned view.
    pub(super) fn read(&self, group: GroupId, read: ReadRequest, effects: &mut Effects) {
        let (_, range, step) = parts(&read.operation);
        let operation = match *step {
            ReadPointStep::Get { ref keys, keys_only, .. }
                if keys.iter().all(|it| self.range.contains(it)) =>
            {
                Operation::GetWithin { keys: keys.clone(), bytes_max: u64::MAX, keys_only }
            }
            ReadPointStep::Page { rows_max, bytes_max, reverse, keys_only, .. }
                if self.range.covers(range) =>
            {
                Operation::Page { range: range.clone(), rows_max, bytes_max, reverse, keys_only }
            }
            _ => return reply(read, CutAnswer::Over, effects),
        };
        effects.cold_reads.push(ColdRead {
            group,
            view: self.view.clone(),
            range: self.range.clone(),
            clock: self.clock,
            request: ReadRequest { operation, ..read },
            is_large: false,
            pinned: None,
            piece: None,
            conf_version: 0,
        });
    }
}
