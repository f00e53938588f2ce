//! Crashes and restarts of nodes, and the connections between them.
//!
//! What is absent: the causes of crashes (`faults`), and the work of a start (`node`).

use std::time::Duration;

use super::{Death, SWEEP_INTERVAL, World};
use crate::sim::state::{Phase, SimEvent, name};

/// The longest time that a node stays down.
const DOWN_MAX: Duration = Duration::from_secs(8);

impl World {
    /// Ends a node's process. Returns false if the node was already down.
    pub(super) fn die(&mut self, at: usize, how: Death) -> bool {
        let node = &mut self.nodes[at];
        let Some(life) = node.life.take() else { return false };
        node.is_armed = false;
        self.sim.trace.describe(self.sim.now, format_args!("node {} dies: {how:?}", name(at)));
        // Fail the disk first, so that no further write of the process reaches the disk.
        match how {
            Death::Kill => node.fs.kill(),
            Death::PowerLoss => node.fs.crash(),
        }
        self.sim.count(match how {
            Death::Kill => "processes killed",
            Death::PowerLoss => "power losses",
        });
        self.sim.note_journal(&life.journal.stats());
        self.cut_off_clients(at);
        self.cut_off_programs(at);
        drop(life);
        for other in (0..self.nodes.len()).filter(|other| *other != at) {
            self.network.review(&mut self.sim, at, other);
        }
        let most = match self.phase {
            Phase::Faults => DOWN_MAX,
            _ => Duration::from_secs(1),
        };
        let delay = self.sim.delay(most);
        self.sim.after(delay, SimEvent::Reopen(at));
        true
    }

    /// Tries to start a node.
    pub(super) fn open(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        if node.life.is_some() || node.is_lost || node.is_away {
            return;
        }
        if self.phase == Phase::Faults
            && self.sim.random.permille(self.sim.options.faults.power_loss_in_io)
        {
            // Bootstrap and recovery may be interrupted too, repeatedly.
            node.fs.fail_after(self.sim.random.below(40));
            node.is_armed = true;
        }
        let opened = node.open(&mut self.sim, &self.descriptors, self.origin, &self.handle);
        self.sim.count("nodes started");
        if let Err(error) = opened {
            self.sim.count("starts that failed");
            self.sim.trace.describe(self.sim.now, format_args!("node {}: {error}", name(at)));
            node.is_armed = false;
            // After a failed start, either the files were closed or the power failed.
            match self.sim.random.permille(500) {
                true => node.fs.kill(),
                false => node.fs.crash(),
            }
            let delay = self.sim.delay(Duration::from_secs(1));
            self.sim.after(delay, SimEvent::Reopen(at));
            return;
        }
        let number = node.lives;
        self.sim.trace.describe(self.sim.now, format_args!("node {} is up", name(at)));
        self.sim.after(Duration::ZERO, SimEvent::Tick(at, number));
        self.sim.after(SWEEP_INTERVAL, SimEvent::Sweep(at, number));
        self.sim.after(Duration::ZERO, SimEvent::Upgrade(at, number));
        for other in (0..self.nodes.len()).filter(|other| *other != at) {
            self.network.review(&mut self.sim, at, other);
        }
        self.send_node_list_to_survivor(at);
        self.settle(at);
    }

    /// Makes nodes `a` and `b` check the state of the connection between them.
    pub(super) fn connection(&mut self, a: usize, b: usize) {
        // Refuse the connection if either node's release cannot read the other node's data format.
        let release = |at: usize| self.nodes[at].life.as_ref().map_or(0, |life| life.release);
        let fits =
            release(a) >= self.nodes[b].marks.risen && release(b) >= self.nodes[a].marks.risen;
        let releases = (release(a), release(b));
        let lives = |at: usize| self.nodes[at].life.as_ref().map(|life| life.number);
        let wanted = match (lives(a), lives(b)) {
            (Some(low), Some(high)) if fits && self.network.is_whole(a, b) => Some((low, high)),
            _ => None,
        };
        let stands = self.network.connection(a, b);
        if wanted == stands {
            return;
        }
        if let Some((low, high)) = stands {
            self.network.set_connection(a, b, None);
            for (at, life, other) in [(a, low, b), (b, high, a)] {
                self.with_incarnation(at, Some(life), |life, _, _| {
                    life.mailbox.set_connected(name(other), false);
                    life.sink.disconnected(name(other));
                    true
                });
            }
        }
        if let Some((low, high)) = wanted {
            self.sim.count("connections made");
            self.network.set_connection(a, b, wanted);
            for (at, life, other, reads) in [(a, low, b, releases.1), (b, high, a, releases.0)] {
                self.with_incarnation(at, Some(life), |life, _, _| {
                    life.mailbox.greeted(name(other), reads);
                    life.mailbox.set_connected(name(other), true);
                    life.sink.connected(name(other));
                    life.sink.bulk_connected(name(other));
                    true
                });
            }
        }
    }
}
