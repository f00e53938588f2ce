//! The schedule of faults.
//!
//! At each draw every kind of fault may occur, with the probability that the seed's options give;
//! faults overlap. Only permanent damage is limited: bits flip on one node's disk only, so that a
//! majority of every group keeps what it acknowledged.
//!
//! What is absent: the reactions of the nodes.

use std::time::Duration;

use super::{Death, World};
use crate::sim::node::disk::{JOURNAL, STORE, fail_table_reads, is_table_file};
use crate::sim::state::{FaultEnd, SimEvent, name};

/// The longest duration of a fault.
const FAULT_MAX: Duration = Duration::from_secs(15);

/// The probability of read errors at each draw, in permille, in lives that have them.
const READ_ERRORS: u64 = 150;

impl World {
    /// Draws every kind of fault with its probability, and schedules the next draw.
    pub(super) fn chance(&mut self) {
        for (kind, rate) in self.sim.options.faults.named() {
            if self.sim.random.permille(rate) {
                self.strike(kind);
            }
        }
        if self.has_read_errors && self.sim.random.permille(READ_ERRORS) {
            self.strike("read_errors");
        }
        let low = Duration::from_millis(10);
        let next = self.sim.random.duration(low, self.sim.options.fault_interval_max);
        self.sim.after(next, SimEvent::Chance);
    }

    fn strike(&mut self, kind: &'static str) {
        let nodes = self.nodes.len();
        let at = self.sim.random.below(nodes as u64) as usize;
        let random = self.sim.random.number();
        let lasts = self.sim.random.delay(Duration::from_millis(50), FAULT_MAX);
        let now = self.sim.now;
        self.sim.trace.note(&[now, at as u64, random]);
        let (name_of_node, node) = (name(at), &mut self.nodes[at]);
        self.sim
            .trace
            .describe(now, format_args!("FAULT {kind} at node {name_of_node} for {lasts:?}"));
        let is_up = node.life.is_some();
        let happened = match kind {
            "kill" if is_up => self.die(at, Death::Kill),
            "power_loss" if is_up && random.is_multiple_of(2) => self.die(at, Death::PowerLoss),
            // Defer the power loss until the node has unsynced data to lose.
            "power_loss" => match &mut node.life {
                Some(life) => {
                    life.dies_unsynced = true;
                    true
                }
                None => false,
            },
            "power_loss_of_all" => {
                (0..nodes).filter(|at| self.die(*at, Death::PowerLoss)).count() > 0
            }
            "power_loss_in_io" if is_up => {
                node.fs.fail_after(random % 60);
                node.is_armed = true;
                true
            }
            "kill_in_effects" => match &mut node.life {
                Some(life) => {
                    life.effects_left = Some(random % 40);
                    true
                }
                None => false,
            },
            "failed_sync" if is_up => {
                node.fs.fail_sync_after(random % 8);
                node.is_armed = true;
                true
            }
            "full_disk" if is_up && !node.is_full => {
                node.is_full = true;
                node.fs.set_capacity_bytes(Some(node.fs.used_bytes() + random % (256 << 10)));
                self.sim.after(lasts, SimEvent::FaultEnd(FaultEnd::Space(at)));
                true
            }
            "stall" => {
                node.stalled_until = node.stalled_until.max(now + lasts.as_nanos() as u64 / 2);
                true
            }
            "pause" => {
                // A few pauses last for minutes.
                let factor = if random.is_multiple_of(10) { 10 } else { 1 };
                let until = now + lasts.as_nanos() as u64 / 4 * factor;
                // A new pause must not shorten a longer pause that is in progress.
                node.paused_until = node.paused_until.max(until);
                true
            }
            "bit_rot" => self.rot(random),
            "read_errors" => self.fail_reads(random, lasts / 3),
            "drift" => {
                node.clock.set_drift(now, self.sim.options.drift_ppm(random));
                true
            }
            "jump" => {
                // Only one wall clock is wrong at a time: if most clocks were wrong, no node could
                // know the time.
                self.nodes.iter_mut().for_each(|node| node.clock.set_wall(0));
                let offset_ms = (random % 7_200_000) as i64 - 3_600_000;
                self.nodes[at].clock.set_wall(offset_ms);
                true
            }
            "transfer" => self.transfer(at, random),
            "isolation" | "partition" | "one_way" => self.cut(kind, at, random, lasts),
            "slow_link" => {
                let to = (at + 1 + random as usize % (nodes - 1)) % nodes;
                match random >> 16 & 1 {
                    0 => self.network.slow(at, to, Duration::from_millis(random % 500)),
                    _ => self.network.narrow(at, to, Some(20_000 + random % 100_000)),
                }
                self.sim.after(lasts, SimEvent::FaultEnd(FaultEnd::Speed(at, to)));
                true
            }
            _ => false,
        };
        if happened {
            *self.faults.entry(kind).or_default() += 1;
        }
        self.settle(at);
    }

    /// Cuts the links of one node, between two sides, or in one direction.
    fn cut(&mut self, kind: &str, at: usize, random: u64, lasts: Duration) -> bool {
        let nodes = self.nodes.len();
        let is_inside = |node: usize| match kind {
            "isolation" => node == at,
            _ => random >> node & 1 == 1,
        };
        let mut cut = Vec::new();
        for from in 0..nodes {
            for to in (0..nodes).filter(|to| *to != from) {
                let hit = match kind {
                    "one_way" => {
                        from == at && to == (at + 1 + random as usize % (nodes - 1)) % nodes
                    }
                    _ => is_inside(from) != is_inside(to),
                };
                if hit {
                    cut.push((from, to));
                }
            }
        }
        for (from, to) in &cut {
            self.network.cut(*from, *to);
            self.network.review(&mut self.sim, *from, *to);
        }
        let happened = !cut.is_empty();
        self.sim.after(lasts, SimEvent::FaultEnd(FaultEnd::Directions(cut)));
        happened
    }

    /// Makes the table files of some nodes unreadable for a while, and half of the time those of all.
    fn fail_reads(&mut self, random: u64, lasts: Duration) -> bool {
        for at in (0..self.nodes.len()).filter(|at| random & (1 | 2 << at) != 0) {
            fail_table_reads(&self.nodes[at].fs);
            self.sim.after(lasts, SimEvent::FaultEnd(FaultEnd::Reads(at)));
        }
        true
    }

    /// Flips a bit on the disk of the one node that may be damaged.
    fn rot(&mut self, random: u64) -> bool {
        let node = &mut self.nodes[self.rotten];
        let folder = if random.is_multiple_of(2) { JOURNAL } else { STORE };
        let mut files = node.files(folder);
        let is_proven = node.life.as_ref().is_some_and(|life| life.journal.is_proven());
        if folder == JOURNAL && !is_proven {
            // A damaged last batch is indistinguishable from a torn one and is truncated, which
            // would lose what it acknowledged. That batch is in the last segment, or in the one
            // before if the last has just begun.
            files.retain(|(path, _)| path.extension().is_some_and(|suffix| suffix == "segment"));
            files.sort();
            files.truncate(files.len().saturating_sub(2));
        }
        // However many table files there are, the redb file gets half of the store's damage.
        let hits_table = random & 16 == 0 && files.iter().any(|(path, _)| is_table_file(path));
        files.retain(|(path, _)| is_table_file(path) == hits_table);
        if files.is_empty() {
            return false;
        }
        let (path, len) = &files[(random >> 8) as usize % files.len()];
        let offset = (random >> 16) % len;
        if node.fs.flip(path, offset, 1 << ((random >> 1) % 8)).is_err() {
            return false;
        }
        node.is_rotten = true;
        if hits_table {
            self.sim.count("bits flipped in table files");
        }
        true
    }

    /// Ends a fault.
    pub(super) fn cure(&mut self, cure: FaultEnd) {
        match cure {
            FaultEnd::Directions(directions) => {
                for (from, to) in directions {
                    self.network.heal(from, to);
                    self.network.review(&mut self.sim, from, to);
                }
            }
            FaultEnd::Speed(from, to) => {
                self.network.slow(from, to, Duration::ZERO);
                self.network.narrow(from, to, None);
            }
            FaultEnd::Reads(at) => self.nodes[at].fs.end_read_errors(),
            FaultEnd::Space(at) => {
                self.nodes[at].fs.set_capacity_bytes(None);
                self.nodes[at].is_full = false;
            }
        }
    }

    /// Ends all faults, and starts the nodes that are down.
    pub(super) fn heal_all(&mut self) {
        self.network.heal_all();
        self.sim.bring_forward();
        self.end_absences();
        for at in 0..self.nodes.len() {
            let node = &mut self.nodes[at];
            node.fs.set_capacity_bytes(None);
            node.fs.end_read_errors();
            node.is_full = false;
            node.paused_until = self.sim.now;
            node.stalled_until = self.sim.now;
            match &mut node.life {
                None => node.fs.kill(),
                Some(life) => (life.effects_left, life.dies_unsynced) = (None, false),
            }
            if node.is_armed {
                // Cancels a fault that is still armed.
                self.die(at, Death::Kill);
            }
        }
        for a in 0..self.nodes.len() {
            for b in a + 1..self.nodes.len() {
                self.network.review(&mut self.sim, a, b);
            }
        }
    }
}
