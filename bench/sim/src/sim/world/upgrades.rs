//! Rolling upgrades and downgrades between releases, and the agreement on the next format. This
//! runs the product's code, with crashes at each step and operators who contradict each other.
//!
//! A node runs either release as long as its directory is not marked with a newer format (`node`).
//! The older release takes no part in the agreement, and its replicas fail the run if they meet an
//! entry that they cannot read.
//!
//! What is absent: the file with the format marks. Here the marks are written atomically.

use std::time::Duration;

use flotilla_router::cluster::upgrade::Marks;
use flotilla_router::transport::{PeerMessage, Transport};
use flotilla_shard::effects::Event;
use flotilla_shard::{FORMAT_NEWEST, FORMAT_OLDEST};

use super::{Death, World};
use crate::sim::node::Incarnation;
use crate::sim::state::{Phase, SimEvent, name};

/// Interval of the checks for the next step.
const INTERVAL: Duration = Duration::from_secs(1);

/// Probability of an operator's order at each check, in thousandths.
const ORDERS: u64 = 30;

/// Probability of a crash at each step of the upgrade, in thousandths.
const DEATHS: u64 = 150;

impl World {
    /// Makes an operator restart the next node that runs an earlier release, and finish the upgrade
    /// after the last such node.
    pub(super) fn roll_out(&mut self) {
        if self.phase != Phase::Faults {
            return;
        }
        self.sim.after(INTERVAL, SimEvent::Rollout);
        if let Some(at) = self.earlier_release() {
            self.die(at, Death::Kill);
            return self.sim.after(Duration::ZERO, SimEvent::Reopen(at));
        }
        for node in self.nodes.iter_mut().filter(|node| node.marks.risen < FORMAT_NEWEST) {
            if let Some(life) = &mut node.life {
                node.marks = life.upgrade.finish();
            }
        }
    }

    /// Restarts all surviving nodes with the newest release, which forced recovery needs. The
    /// format stays, since the lost nodes cannot agree to a new one.
    pub(super) fn replace_earlier_releases(&mut self) {
        let Some(combined) = &mut self.sim.options.combined else { return };
        combined.upgrade_at = Duration::ZERO;
        while let Some(at) = self.earlier_release() {
            self.die(at, Death::Kill);
        }
    }

    fn earlier_release(&self) -> Option<usize> {
        let mut lives = self.nodes.iter().filter_map(|node| node.life.as_ref());
        lives.find(|life| life.release < FORMAT_NEWEST).map(|life| life.at)
    }

    /// Performs a node's next step of the upgrade, if there is one.
    pub(super) fn upgrade(&mut self, at: usize, number: u64) {
        let others: Vec<usize> = (0..self.nodes.len()).filter(|other| *other != at).collect();
        let now = Duration::from_nanos(self.sim.now);
        let is_quiet = self.phase != Phase::Faults;
        let node = &mut self.nodes[at];
        let Some(life) = node.life.as_mut().filter(|life| life.number == number) else { return };
        if life.release == FORMAT_OLDEST {
            return;
        }
        for other in others.iter().map(|other| name(*other)) {
            let (reads, stands) = (life.mailbox.reads(other), life.mailbox.is_connected(other));
            life.upgrade.observe(other, reads, stands);
        }
        for (from, report) in life.router.take_reports() {
            life.upgrade.receive(from, report);
        }
        if !is_quiet && self.sim.random.permille(ORDERS) {
            node.marks = order(life, self.sim.random.below(5));
        }
        while let Some(marks) = life.upgrade.next(now) {
            let dies = !is_quiet && self.sim.random.permille(DEATHS);
            let is_written = !dies || self.sim.random.permille(500);
            if is_written {
                self.sim
                    .counts
                    .entry(step(node.marks, marks))
                    .and_modify(|it| *it += 1)
                    .or_insert(1);
                node.marks = marks;
            }
            if dies {
                self.sim.count("deaths at a step of a rise");
                self.die(at, Death::PowerLoss);
                return;
            }
        }
        let risen = node.marks.risen;
        let is_there = self.with_incarnation(at, Some(number), |life, _, _| {
            life.router.cluster().note_risen(risen);
            for (group, hosted) in &life.replicas {
                if hosted.replica.format() < risen {
                    life.mailbox.put(*group, Event::RaiseFormat(risen));
                }
            }
            for other in others.into_iter().map(name) {
                let report = PeerMessage::Formats(life.upgrade.report_for(other));
                let _ = Transport::send(&life.mailbox, other, vec![report]);
            }
            true
        });
        if is_there {
            self.sim.after(INTERVAL, SimEvent::Upgrade(at, number));
        }
    }
}

fn order(life: &mut Incarnation, chance: u64) -> Marks {
    let marks = life.upgrade.marks();
    match chance {
        0 | 1 => life.upgrade.finish(),
        2 => life.upgrade.hold().unwrap_or(marks),
        _ => life.upgrade.back().unwrap_or(marks),
    }
}

fn step(before: Marks, after: Marks) -> &'static str {
    if after.risen > before.risen {
        "nodes that rose"
    } else if after.marked > before.marked {
        "directories marked"
    } else {
        "marks removed"
    }
}
