//! Membership changes: learners are added and removed, and voters change by joint consensus.

use flotilla_consensus::{Configuration, Event, ProposeError, ReplicaId, Role};

use super::{Faults, World};
use crate::{
    members::payload,
    simulation::machine::{Machine, configurations},
};

impl World {
    /// Proposes a random change at every replica that leads.
    pub(super) fn change_members(&mut self) {
        if self.machines.iter().any(|it| it.disk.rows_lost) {
            // The replica with lost rows might become the only voter.
            return;
        }
        for at in 0..self.machines.len() {
            let leads = |raft: &flotilla_consensus::Raft| raft.role() == Role::Leader;
            let Some(raft) = self.machines[at].raft.as_ref().filter(|raft| leads(raft)) else {
                continue;
            };
            let current = raft.configuration().clone();
            let next = self.next_configuration(&current);
            self.propose_members(at, &next);
        }
    }

    /// A configuration that may follow `current`: with other learners, or with other voters.
    fn next_configuration(&mut self, current: &Configuration) -> Configuration {
        if current.is_joint() {
            // Roll the joint configuration back. Otherwise the leader completes it by itself.
            let rest = current.learners().iter().filter(|id| !current.outgoing().contains(id));
            let (voters, learners) = (current.outgoing().to_vec(), rest.copied().collect());
            return Configuration::new(voters, Vec::new(), learners).expect("it has voters");
        }
        let voters = self.some_of(current.members());
        if voters.is_empty() || voters == current.voters() || self.below(2) == 0 {
            let all = self.machines.iter().map(|machine| machine.id);
            let others = all.filter(|id| !current.voters().contains(id)).collect();
            let learners = self.some_of(others);
            Configuration::new(current.voters().to_vec(), Vec::new(), learners)
        } else {
            let rest = current.learners().iter().filter(|id| !voters.contains(id));
            let learners = rest.copied().collect();
            Configuration::new(voters, current.voters().to_vec(), learners)
        }
        .expect("it has voters")
    }

    pub(super) fn propose_members(&mut self, at: usize, configuration: &Configuration) {
        let now = self.time_of(at);
        let Some(raft) = &mut self.machines[at].raft else { return };
        match raft.propose(now, payload(configuration).into()) {
            Ok(_) => {
                self.members_changed += 1;
                self.schedule_turn(at);
                match self.below(12) {
                    _ if !self.storm => {}
                    0 | 1 => self.crash(at),
                    2 => (0..self.machines.len()).for_each(|at| self.crash(at)),
                    3 | 4 => self.step(at, Event::Transfer { to: None }),
                    5 => self.cut_off(at),
                    6 => self.compact(at),
                    _ => {}
                }
            }
            Err(
                ProposeError::Busy
                | ProposeError::NotLeader { .. }
                | ProposeError::Configuration(_),
            ) => {}
            Err(error) => panic!("{error}"),
        }
    }

    /// Crashes a machine that the group can do without, whichever of its configurations prevails.
    pub(super) fn choose_dead(&mut self) -> Option<usize> {
        let is_large = |machine: &Machine| {
            let log = if machine.raft.is_some() { &machine.log } else { &machine.disk.entries };
            let mut all = configurations(log).into_iter().rev().take(2).map(|(_, it)| it);
            all.all(|it| it.voters().len() > 2 && (!it.is_joint() || it.outgoing().len() > 2))
                && !machine.disk.rows_lost
        };
        if self.faults != Faults::Members || self.voters < 3 || !self.machines.iter().all(is_large)
        {
            return None;
        }
        let at = self.below(self.machines.len() as u64) as usize;
        self.crash(at);
        Some(at)
    }

    /// True if the rows of a machine may be lost: they must not be those of the only voter that could
    /// lead, now or after a change in progress.
    pub(super) fn can_spare(&self, at: usize) -> bool {
        let has_others = |machine: &Machine| {
            machine.raft.as_ref().is_some_and(|raft| {
                let configuration = raft.configuration();
                let outgoing = configuration.outgoing().len();
                configuration.voters().len() > 2 && (outgoing == 0 || outgoing > 2)
            })
        };
        let is_whole = |machine: &Machine| !machine.disk.rows_lost && has_others(machine);
        self.faults != Faults::Members
            || (self.machines[at].raft.is_some() && self.machines.iter().all(is_whole))
    }

    /// True if the machine `id` must have all committed entries at the end of the run.
    pub(super) fn is_member(&self, id: ReplicaId) -> bool {
        let leads = |raft: &&flotilla_consensus::Raft| raft.role() == Role::Leader;
        let leader = self.machines.iter().filter_map(|it| it.raft.as_ref()).find(leads);
        self.faults != Faults::Members
            || leader.is_some_and(|leader| leader.configuration().is_member(id))
    }

    /// A random subset of `ids`.
    fn some_of(&mut self, ids: Vec<ReplicaId>) -> Vec<ReplicaId> {
        ids.into_iter().filter(|_| self.below(3) > 0).collect()
    }
}
