//! Random faults of a group: crashes, partitions, slow and full disks, damage, leadership
//! transfers, held snapshots, and membership changes.

use flotilla_shard::effects::Event;
use flotilla_shard::*;

use super::life::leader_of;
use super::scripts::Scripts;
use crate::common::{GROUP, Group, Installs, Random};

/// The most nodes that ever have replicas.
const NODES: usize = 5;

#[derive(Default)]
pub struct Faults {
    /// The node whose replica may not lead.
    forbidden: Option<u64>,
}

impl Faults {
    /// Starts or ends one random fault. `moves` allows membership changes.
    pub fn disturb(
        &mut self,
        group: &mut Group,
        random: &mut Random,
        scripts: &mut Scripts,
        moves: bool,
    ) {
        let hosts = group.hosts();
        let n = hosts[random.below(hosts.len())];
        match random.below(22) {
            0..=1 => {
                scripts.forget(n);
                group.restart(n);
                if self.forbidden == Some(n) {
                    group.event(n, Event::MayLead(false));
                }
            }
            2 => group.cut = vec![NodeId(n)],
            3..=5 => group.cut.clear(),
            6..=7 => self.forbid(group, n),
            8 => group.event(n, Event::Raft(raft::Event::Campaign)),
            9 => {
                if let Some(leader) = leader_of(group) {
                    group.event(leader, Event::Transfer(Some(NodeId(n))));
                }
            }
            10 => {
                let journal = &mut group.member(n).journal;
                journal.stalled = !journal.stalled;
            }
            11 => group.members.iter_mut().for_each(|member| member.journal.stalled = false),
            12 => group.conditions.is_disk_full = random.below(3) == 0,
            13 => group.conditions.is_memory_full = random.below(3) == 0,
            14 => group.installs = Installs::Done,
            15 => {
                let other = [Installs::Held, Installs::CrashAfterSwap];
                group.installs = other[random.below(2)];
            }
            16 => lose(group, n, random.below(2) == 0),
            17 => group.release_installs(),
            18..=19 => damage(group, n),
            _ if moves => place(group, random),
            _ => {}
        }
    }

    /// Forbids the replica on node `n` to lead. If a replica is already forbidden, lifts that ban
    /// instead.
    fn forbid(&mut self, group: &mut Group, n: u64) {
        match self.forbidden.take() {
            Some(n) if group.hosts().contains(&n) => group.event(n, Event::MayLead(true)),
            Some(_) => {}
            None => {
                self.forbidden = Some(n);
                group.event(n, Event::MayLead(false));
            }
        }
    }
}

/// Ends all faults.
pub fn calm(group: &mut Group) {
    group.cut.clear();
    group.members.iter_mut().for_each(|member| member.journal.stalled = false);
    group.conditions.is_disk_full = false;
    group.conditions.is_memory_full = false;
    group.release_installs();
    for n in group.hosts() {
        group.event(n, Event::MayLead(true));
    }
}

fn is_whole(group: &Group, n: u64) -> bool {
    let replica = &group.members[n as usize - 1].replica;
    let status = replica.status().snapshot(replica.descriptor());
    !status.needs_snapshot && !status.suspect
}

/// Reports the rows on node `n` as damaged, if it does not lead and all replicas are healthy.
fn damage(group: &mut Group, n: u64) {
    let hosts = group.hosts();
    let are_whole = hosts.iter().all(|host| is_whole(group, *host));
    if are_whole && hosts.len() > 1 && leader_of(group).is_some_and(|leader| leader != n) {
        group.event(n, Event::RowsLost { generation: u64::MAX });
    }
}

/// Loses the journal or the rows on node `n`, but only if the group survives that: it has three
/// voters, and all replicas are healthy and up to date.
fn lose(group: &mut Group, n: u64, loses_journal: bool) {
    let members = group.member(n).replica.members();
    let is_calm = group.hosts().iter().all(|host| {
        let replica = &group.members[*host as usize - 1].replica;
        let status = replica.status().snapshot(replica.descriptor());
        let is_current = status.last_index == status.applied_index;
        is_whole(group, *host) && is_current && replica.members() == members
    });
    if !is_calm || members.voters.len() != 3 || members.is_joint() || !group.cut.is_empty() {
        return;
    }
    match loses_journal {
        true => group.lose_journal(n),
        false => group.event(n, Event::RowsLost { generation: u64::MAX }),
    }
}

/// The shard gets three or five voters, and perhaps a learner, on random nodes.
fn place(group: &mut Group, random: &mut Random) {
    let Some(leader) = leader_of(group) else { return };
    let mut all: Vec<u64> = (1..=(group.members.len() + 1).min(NODES) as u64).collect();
    for at in (1..all.len()).rev() {
        all.swap(at, random.below(at + 1));
    }
    if all.len() < 3 {
        return;
    }
    let voters = if all.len() == 5 && random.below(4) == 0 { 5 } else { 3 };
    let learners = random.below(2).min(all.len() - voters);
    let epoch = group.member(leader).replica.descriptor().epoch;
    let list = |nodes: &[u64]| nodes.iter().copied().map(NodeId).collect();
    let (voters, learners) = (list(&all[..voters]), list(&all[voters..voters + learners]));
    group.event(leader, Event::Place(Placement { group: GROUP, epoch, voters, learners }));
}
