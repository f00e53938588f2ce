//! The pins of replicas that were removed by a merge or a move. Their lane goes on serving them, so a long snapshot or
//! backup neither delays the removal nor ends with it. The store keeps the rows of a removed shard for its views.
//!
//! Invariants:
//!
//! * A pin passes to the lane in the event that ends its replica, so no read misses it.
//! * Such a pin is only read, renewed and released. It is never confirmed: that needs a leader.
//!
//! What is absent: taking pins, and their time limits (`read_points`, `backup`).

use super::Replica;
use super::backup::BackupPoints;
use super::effects::{Effects, Now, answer};
use super::read_points::ReadPins;
use super::reads::ReadRequest;
use crate::request::{Answer, BackupStep, CutAnswer, Purpose, ReadPointStep, Request};
use flotilla_storage::GroupId;
use flotilla_storage::store::View;
use std::cell::RefCell;
use std::rc::Rc;

/// The pins of a lane's removed replicas. Clones share them.
#[doc(hidden)]
#[derive(Clone, Default)]
pub struct OrphanPins(Rc<RefCell<Vec<RemovedReplica>>>);

struct RemovedReplica {
    group: GroupId,
    reads: ReadPins,
    /// With the view that a job of the read pool needs besides the pinned rows.
    backups: Option<(BackupPoints, View)>,
}

impl OrphanPins {
    /// Serves `request` if it is for one of these pins, and returns it otherwise.
    pub fn serve(&self, now: &Now, request: Request, effects: &mut Effects) -> Option<Request> {
        let (mut all, group) = (self.0.borrow_mut(), request.group);
        let mut of_group = all.iter_mut().filter(|it| it.group == group);
        of_group.try_fold(request, |request, removed| removed.serve(now, request, effects))
    }

    /// Ends the pins that are not renewed, or for which there is no room.
    pub fn expire(&self, now: &Now) {
        self.0.borrow_mut().retain_mut(|RemovedReplica { group, reads, backups }| {
            reads.expire(now, *group);
            backups.iter_mut().for_each(|(points, _)| points.expire_pins(now, *group));
            backups.take_if(|(points, _)| !points.has_pins());
            reads.count() > 0 || backups.is_some()
        });
    }

    /// Ends all pins, which would keep the store open.
    pub(crate) fn clear(&self) {
        self.0.borrow_mut().clear();
    }
}

impl RemovedReplica {
    fn serve(&mut self, now: &Now, request: Request, effects: &mut Effects) -> Option<Request> {
        let Purpose::ReadPoint { number, step, .. } = request.operation.purpose() else {
            return self.serve_backup(now, request, effects);
        };
        match step {
            ReadPointStep::Get { applied, .. } | ReadPointStep::Page { applied, .. } => {
                if let Some(pin) = self.reads.renew(now.time, (*applied, number)) {
                    pin.read(self.group, ReadRequest::of(request), effects);
                    return None;
                }
            }
            // These two may also concern a later replica of the group, and nobody awaits their replies.
            ReadPointStep::Keep(names) => {
                names.iter().for_each(|name| _ = self.reads.renew(now.time, *name));
            }
            ReadPointStep::Release { applied } => self.reads.remove(*applied, number),
            _ => {}
        }
        Some(request)
    }

    fn serve_backup(
        &mut self,
        now: &Now,
        request: Request,
        effects: &mut Effects,
    ) -> Option<Request> {
        let (Purpose::Backup { point, step, .. }, Some((points, view))) =
            (request.operation.purpose(), &mut self.backups)
        else {
            return Some(request);
        };
        let found = match (step, points.renew(now.time, point)) {
            (BackupStep::Chunk { .. }, Some(pin)) => {
                pin.read_chunk(self.group, view.clone(), ReadRequest::of(request), effects);
                return None;
            }
            (BackupStep::Record, Some(pin)) => CutAnswer::Record(pin.record.clone()),
            (BackupStep::Keep, Some(_)) => CutAnswer::Done,
            (BackupStep::Release, Some(_)) => {
                points.release(point);
                CutAnswer::Done
            }
            _ => return Some(request),
        };
        answer(request.reply, Ok(Answer::Cut(found)), effects);
        None
    }
}

impl Replica {
    /// Makes the replica leave its pins to `orphans` when it is removed.
    #[doc(hidden)]
    pub fn attach_orphan_pins(&mut self, orphans: OrphanPins) {
        self.orphan_pins = Some(orphans);
    }

    /// Passes all pins to the lane, unless the replica has stopped serving them.
    pub(super) fn leave_pins(&mut self) {
        let is_sound = !self.suspect && !self.is_replacing_rows();
        let Some(orphans) = self.orphan_pins.clone().filter(|_| is_sound) else { return };
        let backups = self.backup_points.has_pins().then(|| {
            (std::mem::take(&mut self.backup_points), self.machine.shard().view().lasting())
        });
        let reads = std::mem::take(&mut self.read_points.pins);
        orphans.0.borrow_mut().push(RemovedReplica { group: self.group, reads, backups });
    }
}
