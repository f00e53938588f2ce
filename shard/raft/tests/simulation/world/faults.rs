//! Faults, their repair, and the checks afterwards.

use flotilla_consensus::{Event, ReplicaId, Role};

use super::{CLOCK_DRIFT_MAX_PPM, Clocks, ELECTION_TIMEOUT_MS, Faults, MS, ScheduledEvent, World};

impl World {
    pub(super) fn fault(&mut self) {
        if !self.storm {
            return;
        }
        let count = self.machines.len() as u64;
        let at = self.below(count) as usize;
        if self.faults == Faults::IsolatedLeaders {
            if !std::mem::take(&mut self.cut).is_empty() || !self.isolate_leader() {
                self.later(3 * ELECTION_TIMEOUT_MS * MS, ScheduledEvent::Fault);
            }
            return;
        }
        if self.below(2) == 0 {
            let (at, delay) = (self.below(count) as usize, self.below(150 * MS));
            self.counts.campaigns_ordered += 1;
            self.later(delay, ScheduledEvent::Campaign { at });
        }
        if self.faults == Faults::Members {
            if self.below(2) == 0 {
                self.change_members();
            }
            if self.below(3) == 0 {
                // Compact the log, so that new members need snapshots.
                let at = self.below(count) as usize;
                self.compact(at);
            }
        }
        match self.below(18) {
            0 | 1 => self.crash(at),
            2 => {
                // Power loss: all machines crash together.
                if self.below(4) == 0 {
                    (0..count as usize).for_each(|at| self.crash(at));
                }
            }
            3 | 4 => {
                self.counts.partitions += 1;
                self.cut.clear();
                let split: Vec<bool> = (0..count).map(|_| self.below(2) == 0).collect();
                let one_way = self.below(3) == 0;
                for from in 0..count as usize {
                    for to in 0..count as usize {
                        if split[from] != split[to] && !(one_way && split[from]) {
                            self.cut.push((from, to));
                        }
                    }
                }
            }
            5 | 6 => self.cut.clear(),
            7 => {
                self.counts.pauses += 1;
                self.machines[at].paused_until = self.now + self.below(400 * MS);
            }
            8 => {
                self.counts.slow_disks += 1;
                let slowest = [3, 30, 500][self.below(3) as usize] * MS;
                self.machines[at].disk_delay_max = slowest;
            }
            9 | 10 => self.compact(at),
            11 => {
                let to = match self.below(count + 1) {
                    0 => None,
                    id => Some(ReplicaId(id)),
                };
                self.counts.transfers += 1;
                let event = match to {
                    Some(to) if self.counts.transfers.is_multiple_of(2) => {
                        Event::TransferIfReady { to }
                    }
                    to => Event::Transfer { to },
                };
                (0..count as usize).for_each(|at| self.step(at, event.clone()));
            }
            12 => {
                let may_lead = self.below(2) == 0;
                self.counts.leading_forbidden += u64::from(!may_lead);
                if self.machines[at].raft.is_some() {
                    self.machines[at].may_lead = may_lead;
                    self.step(at, Event::MayLead(may_lead));
                    // Reluctance outlasts the fault phase: reluctant replicas must not leave the
                    // group without a leader.
                    let reluctant = self.below(2) == 0;
                    self.step(at, Event::Reluctant(reluctant));
                }
            }
            13 => self.change_clock(at),
            14..=16 => {
                if self.isolate_leader() {
                    // `isolate_leader` has already scheduled the next fault.
                    return;
                }
            }
            // Do not lose rows that the group may be unable to replace.
            _ if !self.can_spare(at) => {}
            _ => self.lose_rows(at),
        }
        let delay = self.below(150 * MS);
        self.later(delay, ScheduledEvent::Fault);
    }

    /// Injects the worst case for leases: the leader is isolated, perhaps during a transfer, with
    /// the slowest permitted clock, while the others forget their promises and campaign at once.
    /// False if there is no leader.
    fn isolate_leader(&mut self) -> bool {
        let leads = |at: &usize| {
            self.machines[*at].raft.as_ref().is_some_and(|raft| raft.role() == Role::Leader)
        };
        let Some(leader) = (0..self.machines.len()).find(leads) else { return false };
        self.counts.leaders_cut_off += 1;
        if self.below(2) == 0 {
            for at in 0..self.machines.len() {
                let most = self.drift_max_ppm() as i64;
                let now = self.now;
                let drift_ppm = if at == leader { -most } else { most };
                self.machines[at].clock.set_drift(now, drift_ppm);
            }
        }
        let others: Vec<usize> = (0..self.machines.len()).filter(|at| *at != leader).collect();
        let mut start = 0;
        match self.below(3) {
            0 => {
                self.step(leader, Event::Transfer { to: None });
                start = self.below(2 * self.delay_max);
            }
            1 => {
                // Cut one follower off from the leader first, so that its lease promise has
                // expired.
                let deaf = others[self.below(others.len() as u64) as usize];
                self.cut = vec![(leader, deaf), (deaf, leader)];
                start = ELECTION_TIMEOUT_MS * MS * 9 / 8;
            }
            _ => {}
        }
        self.later(start, ScheduledEvent::CutOff { at: leader });
        for at in others {
            if self.below(4) == 0 {
                self.crash(at);
            }
            for _ in 0..8 {
                let delay = start + self.below(2 * ELECTION_TIMEOUT_MS * MS);
                self.later(delay, ScheduledEvent::Campaign { at });
            }
        }
        self.later(start + 4 * ELECTION_TIMEOUT_MS * MS, ScheduledEvent::Fault);
        true
    }

    /// Breaks all links from and to this machine.
    pub(super) fn cut_off(&mut self, at: usize) {
        if self.storm {
            let others = (0..self.machines.len()).filter(|other| *other != at);
            self.cut = others.flat_map(|other| [(at, other), (other, at)]).collect();
        }
    }

    fn drift_max_ppm(&self) -> u64 {
        match self.clocks {
            Clocks::WithinBound => u64::from(CLOCK_DRIFT_MAX_PPM),
            Clocks::BeyondBound => 600_000,
        }
    }

    /// Changes the speed of a clock, often to the fastest or slowest one permitted.
    pub(super) fn change_clock(&mut self, at: usize) {
        self.counts.clocks_changed += 1;
        let most = self.drift_max_ppm();
        let drift_ppm = match self.below(4) {
            0 => most,
            1 | 2 => 0,
            _ => self.below(2 * most + 1),
        };
        let drift_ppm = if self.below(2) == 0 { drift_ppm } else { 2 * most - drift_ppm };
        let now = self.now;
        self.machines[at].clock.set_drift(now, drift_ppm as i64 - most as i64);
    }

    /// Crashes a machine. It loses everything that is not durable, except for a random number of
    /// writes that had reached the disk without being reported.
    pub(super) fn crash(&mut self, at: usize) {
        if self.machines[at].raft.take().is_none() {
            return;
        }
        self.counts.crashes += 1;
        let pending = self.machines[at].writes.len() as u64;
        let reached = self.below(pending + 1);
        let machine = &mut self.machines[at];
        for write in machine.writes.drain(..).take(reached as usize) {
            machine.disk.write(&write, &self.observer.committed);
        }
        self.counts.writes_lost += pending - reached;
        machine.life += 1;
        machine.disk_free_at = 0;
        machine.turn_due = false;
        machine.fetching = false;
        machine.reads.clear();
        machine.proposals.clear();
        machine.installing = None;
        machine.orders.clear();
        self.report(at, None);
        let longest = [20, 300][self.below(2) as usize] * MS;
        let delay = self.below(longest);
        self.later(delay, ScheduledEvent::Restart { at });
    }

    pub(super) fn heal(&mut self) {
        self.storm = false;
        self.cut.clear();
        self.loss_percent = 0;
        self.delay_max = 2 * MS;
        for at in 0..self.machines.len() {
            self.machines[at].paused_until = 0;
            self.machines[at].disk_delay_max = 2 * MS;
            self.machines[at].disk_free_at = self.now;
            if let Some(write) = self.machines[at].writes.back() {
                let (life, ticket) = (self.machines[at].life, write.ticket);
                self.later(MS, ScheduledEvent::Durable { at, life, ticket });
            }
            if self.dead == Some(at) {
                continue;
            }
            if self.machines[at].raft.is_none() {
                self.start(at);
            }
            self.machines[at].may_lead = true;
            self.step(at, Event::MayLead(true));
        }
    }

    /// Checks that with one voter down, the remaining voters elect a leader and commit.
    pub(super) fn check_progress(&mut self) {
        assert!(self.leader().is_some(), "no leader without one voter: {}", self.describe());
        let before = self.counts.proposals_applied;
        let end = self.now + 500 * MS;
        while self.now < end {
            self.advance();
        }
        let progress = self.counts.proposals_applied - before;
        assert!(progress > 0, "no progress without one voter: {}", self.describe());
    }

    /// Checks that after the faults there is one leader, new proposals succeed, and all replicas
    /// have all entries.
    pub(super) fn check_rest(&mut self) {
        let Some(leader) = self.leader() else {
            panic!("no leader after the faults healed: {}", self.describe());
        };
        let before = self.counts.proposals_applied;
        let end = self.now + 500 * MS;
        while self.now < end {
            self.advance();
        }
        let progress = self.counts.proposals_applied - before;
        assert!(progress > 0, "no progress after the faults healed: {}", self.describe());
        // A reluctant leader may hand over at any time.
        let former = self.machines[leader.0 as usize - 1].raft.as_ref().expect("all run");
        let stays = self.leader() == Some(leader) || former.status().reluctant;
        assert!(stays, "the leader of a healthy group changed");
        // Deliver everything in flight, without new client requests.
        self.agenda.retain(|_, happening| !matches!(happening, ScheduledEvent::Client));
        let end = self.now + 500 * MS;
        self.later(500 * MS, ScheduledEvent::Fault);
        while self.now < end {
            self.advance();
        }
        let commit = self.observer.commit();
        let statuses: Vec<_> = self
            .machines
            .iter()
            .filter_map(|machine| Some(machine.raft.as_ref()?.status()))
            .collect();
        for machine in self.machines.iter().filter(|machine| self.is_member(machine.id)) {
            assert_eq!(machine.applied, commit, "{} is behind: {statuses:#?}", machine.id);
            assert_eq!(machine.log, self.observer.committed, "replica {} differs", machine.id);
            assert!(machine.reads.is_empty(), "a read was neither confirmed nor refused");
            assert!(machine.writes.is_empty());
        }
    }

    /// The state of all replicas, for failed checks.
    fn describe(&self) -> String {
        let running = self.machines.iter().filter_map(|machine| machine.raft.as_ref());
        running.map(|raft| format!("\n{:?}\n  {:?}", raft.configuration(), raft.status())).collect()
    }

    fn leader(&self) -> Option<ReplicaId> {
        let mut leading = self.machines.iter().filter(|machine| {
            machine.raft.as_ref().is_some_and(|raft| raft.role() == Role::Leader)
        });
        let leader = leading.next().map(|machine| machine.id);
        assert!(leading.next().is_none(), "two leaders in an idle group");
        leader
    }
}
