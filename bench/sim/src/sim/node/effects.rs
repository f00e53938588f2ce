//! Performs the effects of replicas, as a lane does: journal writes, messages, disk reads.
//!
//! The process may die between any two effects: earlier ones have happened, later ones never will.
//!
//! What is absent: the behaviour of disks and networks.

use std::time::Duration;

use flotilla_shard::effects::{Effects, Event, SnapshotOrder};
use flotilla_shard::outbox::Outbox;
use flotilla_shard::raft::{AppendOutcome, Message};
use flotilla_shard::{GroupMessage, OutboundMessage, ReplicaId};

use super::Incarnation;
use super::jobs::Job;
use super::mailbox::Notice;
use crate::sim::judges::{Group, Judges, Replica};
use crate::sim::state::{SimEvent, SimState};

impl Incarnation {
    /// Counts down to a requested crash between two effects. False: the process dies now.
    fn survives(&mut self) -> bool {
        match &mut self.effects_left {
            Some(0) => false,
            Some(left) => {
                *left -= 1;
                true
            }
            None => true,
        }
    }

    /// Performs the effects of one turn of the replica `id`. False: the process died.
    pub fn perform(&mut self, sim: &mut SimState, id: ReplicaId, mut effects: Effects) -> bool {
        let (at, number) = (self.at, self.number);
        let jobs = Job::take_from(&mut effects);
        sim.add("overdue transactions reported", effects.overdue.len() as u64);
        self.mailbox.report_overdue(effects.overdue);
        self.mailbox.report_handovers(effects.handovers);
        for (group, replica) in effects.died {
            self.mailbox.notify(Notice::Removed(group, replica));
        }
        if !effects.journal.is_empty() {
            if !self.survives() {
                return false;
            }
            self.journal.submit(id, effects.journal);
        }
        for (node, message) in effects.outbound {
            if !self.survives() {
                return false;
            }
            if let OutboundMessage::Raft(message) = &message {
                report_promise(&mut sim.judges, message);
            }
            Outbox::send(&self.mailbox, node, vec![message]);
        }
        for job in jobs {
            let delay = job.duration(sim);
            sim.count("disk reads");
            sim.after(delay, SimEvent::Job(at, number, Box::new(job)));
        }
        for taker in effects.unneeded_gifts {
            if !self.survives() {
                return false;
            }
            self.checkpoint_handle.release_gift(0, taker);
        }
        if !effects.frozen.is_empty() {
            if !self.survives() {
                return false;
            }
            sim.add("memtables frozen", effects.frozen.len() as u64);
            self.checkpoint_handle.submit(0, effects.frozen);
        }
        for (group, adoption) in effects.adoptions {
            if !self.survives() {
                return false;
            }
            sim.count("gifts adopted");
            let mailbox = self.mailbox.clone();
            let done = move |result| mailbox.put(group, Event::Adopted(Box::new(result)));
            self.checkpoint_handle.adopt(group, adoption, Box::new(done));
        }
        for group in effects.removed {
            if !self.survives() {
                return false;
            }
            self.checkpoint_handle.remove(0, group);
            self.checkpoint_handle.remove_gift(0, group);
        }
        for order in effects.snapshots {
            if !self.survives() {
                return false;
            }
            self.order(sim, order);
        }
        for observed in effects.observed {
            if let Some(event) = observed.event() {
                sim.count(event);
            }
        }
        sim.add("reads by lease", effects.reads_by_lease);
        sim.add("reads by round", effects.reads_by_round);
        true
    }

    fn order(&mut self, sim: &mut SimState, order: SnapshotOrder) {
        let service = &self.snapshot_handle;
        match order {
            SnapshotOrder::Send { group, to, term } => {
                sim.count("snapshots asked for");
                service.send(group, to, term);
            }
            SnapshotOrder::Cancel { group } => service.cancel(group),
            SnapshotOrder::Answer { from, transfer, wanted } => {
                service.offer_answer(from, transfer, wanted);
            }
            SnapshotOrder::Install { group, from, transfer } => {
                service.install(group, from, transfer);
            }
            SnapshotOrder::Discard { from, transfer } => service.discard(from, transfer),
        }
    }
}

/// Votes and acknowledgements are promises: the judges compare them with the disk.
fn report_promise(judges: &mut Judges, message: &GroupMessage) {
    let (group, from) = (Group(message.group.0), Replica(message.from.0));
    match &message.message {
        Message::Vote { term, pre: false, granted: true } => {
            judges.voted(group, from, term.0, Replica(message.to.0));
        }
        Message::AppendReply { term, outcome: AppendOutcome::Accepted { matched } }
        | Message::HeartbeatReply { term, matched, .. } => {
            judges.acknowledged(group, from, term.0, matched.0);
        }
        _ => {}
    }
}

/// The longest checkpoint, or step of an import.
pub const CHECKPOINT_MAX: Duration = Duration::from_millis(60);
