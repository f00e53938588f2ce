//! The phases of a simulated run: first faults are injected; then they stop, and everything must
//! recover; then every key is read.
//!
//! Recovery includes a checkpoint on every node, since a node that cannot write its store looks healthy until its
//! journal is full.
//!
//! What is absent: the faults (`faults`), and the rules (`judges`, [`crate::judge::linearizable`]).

use std::panic::AssertUnwindSafe;
use std::time::Duration;

use flotilla_shard::effects::Event;
use flotilla_shard::{GroupId, Role, ShardStatus};

use super::World;
use super::operator::Audit;
use super::programs::SLOTS;
use super::report::Report;
use crate::judge::ledger;
use crate::judge::linearizable::{self, Limits, diagram, reason};
use crate::sim::clients::bank::ACCOUNTS;
use crate::sim::clock::nanos;
use crate::sim::judges::{Group, Replica, Rule, Violation};
use crate::sim::node::HostedReplica;
use crate::sim::node::disk;
use crate::sim::options::Options;
use crate::sim::state::{Phase, SimEvent};
use crate::sim::trace::Trace;

/// How long clients continue after the faults.
const LOAD_AFTER_FAULTS: Duration = Duration::from_secs(3);

/// Interval of the checks for recovery.
const REVIEW_INTERVAL: Duration = Duration::from_millis(100);

/// Simulates one run with these options, and judges it.
pub fn live(options: Options, trace: Trace) -> Report {
    live_with(options, trace, |_| {})
}

/// As [`live`], in a world that `prepare` has adjusted.
pub(super) fn live_with(options: Options, trace: Trace, prepare: fn(&mut World)) -> Report {
    let runtime = tokio::runtime::Builder::new_current_thread().build();
    let handle = runtime.as_ref().expect("a runtime that runs nothing").handle().clone();
    let mut world = None;
    let lived = std::panic::catch_unwind(AssertUnwindSafe(|| {
        let world = world.insert(World::new(options.clone(), trace, handle));
        prepare(world);
        world.run().inspect_err(|_| world.describe_replicas())
    }));
    Report::of(options, world.as_ref(), finding(lived))
}

/// The violation or the panic with which a life has ended, if any.
pub(super) fn finding(lived: std::thread::Result<Result<(), Violation>>) -> Option<String> {
    match lived {
        Ok(Ok(())) => None,
        Ok(Err(violation)) => Some(violation.to_string()),
        Err(panic) => {
            let text = panic.downcast_ref::<String>().map(String::as_str);
            let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
            Some(format!("panic: {}", text.unwrap_or("no message")))
        }
    }
}

impl World {
    fn run(&mut self) -> Result<(), Violation> {
        while self.phase != Phase::Done {
            let event = self.sim.take_next().expect("nodes tick");
            self.happen_and_judge(event)?;
        }
        let has_small_disks = self.sim.options.combined.is_some_and(|it| it.ballast.is_some());
        if self.sim.options.embedding.surroundings.checks_catch_up && !has_small_disks {
            self.check_catch_up()?;
        }
        for node in &self.nodes {
            if let Some(life) = &node.life {
                self.sim.note_journal(&life.journal.stats());
            }
            if node.place.replacements() > 0 {
                self.sim.add("stores written anew", node.place.replacements());
            }
        }
        if self.nodes.iter().any(|node| disk::table_files(&node.fs).next().is_some()) {
            self.sim.count("lives with table files");
        }
        self.judge_history()
    }

    /// Handles an event, and fails if a rule is violated afterwards.
    pub(super) fn happen_and_judge(&mut self, event: SimEvent) -> Result<(), Violation> {
        self.happen(event);
        self.sim.judges.verdict()?;
        match self.broken.take() {
            Some(broken) => {
                Err(Violation::new(Rule::Liveness, format!("a thread ended: {broken}")))
            }
            None => Ok(()),
        }
    }

    /// Writes the state of all replicas into the trace.
    fn describe_replicas(&mut self) {
        for life in self.nodes.iter().filter_map(|node| node.life.as_ref()) {
            for (group, HostedReplica { replica, status, .. }) in &life.replicas {
                let (node, status) = (life.at + 1, status.snapshot(replica.descriptor()));
                let (members, role) = (replica.members(), replica.handover_role());
                let words =
                    format_args!("END node {node} {group}: {status:?} {members:?} {role:?}");
                self.sim.trace.describe(self.sim.now, words);
            }
        }
    }

    /// Ends the faults, or checks for recovery.
    pub(super) fn review(&mut self) {
        let phase = self.phase;
        let is_audited = phase == Phase::Reading && self.is_audited();
        if phase == Phase::Quiet {
            self.lend_space();
        }
        match phase {
            Phase::Faults if self.begin_loss_during_faults() => {}
            Phase::Faults => {
                self.sim.trace.describe(self.sim.now, format_args!("HEALED"));
                self.phase = Phase::Healed;
                self.healed_at = self.sim.now;
                self.heal_all();
                self.sim.after(LOAD_AFTER_FAULTS, SimEvent::Review);
                return;
            }
            Phase::Healed => {
                self.phase = Phase::Quiet;
                self.freeze_all();
            }
            Phase::Quiet => match self.unrecovered() {
                None => {
                    self.well_after = Duration::from_nanos(self.sim.now - self.healed_at);
                    self.end_quiet();
                }
                Some(what) => self.await_recovery(&what),
            },
            Phase::Reading if self.eve.is_some() => {
                if !self.begin_quorum_loss() {
                    self.phase = Phase::Done;
                }
            }
            Phase::Reading
                if self.is_all_read()
                    && is_audited
                    && !self.has_operator_tasks()
                    && self.garbage().is_none() =>
            {
                self.sim.judges.must_have_ended();
                if !self.prepare_quorum_loss() {
                    self.phase = Phase::Done;
                }
            }
            Phase::QuorumLoss => {
                self.drive_forced_recovery();
                if self.phase == Phase::Healed {
                    self.sim.after(LOAD_AFTER_FAULTS, SimEvent::Review);
                    return;
                }
            }
            Phase::Reading | Phase::Done => {
                let most = nanos(self.sim.options.liveness_max()) * 2;
                if self.sim.now - self.healed_at > most {
                    self.sim.judges.must_have_ended();
                    let unread = "the keys could not be read at the end".to_owned();
                    let text =
                        self.audit.failure.take().or_else(|| self.garbage()).unwrap_or(unread);
                    self.sim.judges.found(Violation::new(Rule::Liveness, text));
                }
            }
        }
        self.sim.after(REVIEW_INTERVAL, SimEvent::Review);
    }

    /// Handles a check that found the cluster not yet recovered, as `what` describes. That is a
    /// violation once the time limit for recovery has passed.
    fn await_recovery(&mut self, what: &str) {
        self.sim.trace.describe(self.sim.now, format_args!("not well: {what}"));
        self.end_interrupted_restore();
        let most = nanos(self.sim.options.liveness_max());
        if self.sim.now - self.healed_at > most {
            // If a disk is full, report that instead: requests that never end are only its
            // consequence.
            if self.lack_of_room().is_none() {
                self.sim.judges.must_have_ended();
            }
            let text = format!("{most} ns after the faults had healed, {what}");
            self.sim.judges.found(Violation::new(Rule::Liveness, text));
        }
    }

    /// Describes a part of the cluster that has not recovered yet; `None` if the recovery is
    /// complete.
    pub(super) fn unrecovered(&self) -> Option<String> {
        if let Some(lack) = self.lack_of_room() {
            return Some(lack);
        }
        if let Some(client) = self.clients.iter().find(|client| client.call.is_some()) {
            return Some(format!("client {} has no answer", client.number));
        }
        if let Some(slot) = (0..SLOTS).find(|slot| self.runs_program(*slot)) {
            return Some(format!("program {slot} has not ended"));
        }
        if let Some(unwritten) = self.unwritten() {
            return Some(unwritten);
        }
        if let Some(life) = self.nodes.iter().filter_map(|node| node.life.as_ref()).find(|life| {
            let is_ending = life.mailbox.has_notices() || !life.lifecycle.is_idle();
            self.may_reconfigure() && is_ending
        }) {
            return Some(format!("node {} has replicas to start or to end", life.at + 1));
        }
        if let Some(node) = self.nodes.iter().find(|node| node.life.is_none() && !node.is_lost) {
            return Some(format!("node {} is not up", node.at + 1));
        }
        let unrecovered = self.groups().into_iter().find_map(|group| self.group_unrecovered(group));
        let is_restoring = self.sim.options.combined.is_some()
            && (self.has_closed_range() || self.restores.restores.iter().any(Option::is_some));
        let restoring = is_restoring.then(|| "a restore has not ended".to_owned());
        unrecovered.or_else(|| self.unfinished_handover()).or(restoring)
    }

    fn group_unrecovered(&self, group: GroupId) -> Option<String> {
        if let Some(misplaced) = self.misplaced(group) {
            return Some(misplaced);
        }
        let hosted = self.hosted(group);
        if hosted
            .iter()
            .any(|(_, it)| it.status.role() == Role::Leader && it.replica.has_transactions())
        {
            return Some(format!("group {group} has unfinished transactions"));
        }
        if hosted.iter().any(|(_, it)| it.replica.has_held_keys()) {
            return Some(format!("group {group} holds keys for a long call"));
        }
        let statuses: Vec<_> = hosted
            .iter()
            .map(|(_, hosted)| hosted.status.snapshot(hosted.replica.descriptor()))
            .collect();
        let leaders = statuses.iter().filter(|status| status.role == Role::Leader);
        let leader = leaders.max_by_key(|status| status.term)?;
        let is_behind = |status: &&ShardStatus| match status.suspect {
            // A suspect replica must be replaced, if members can change.
            true => self.may_reconfigure(),
            false => status.applied_index < leader.last_index || status.needs_snapshot,
        };
        let behind = statuses.iter().find(is_behind)?;
        Some(format!("a replica of group {group} is behind: {behind:?}, its leader: {leader:?}"))
    }

    fn end_quiet(&mut self) {
        for group in self.groups() {
            let hosted = self.hosted(group);
            let is_sound = |hosted: &HostedReplica| {
                !hosted.status.snapshot(hosted.replica.descriptor()).suspect
            };
            let sound = hosted.into_iter().filter(|(_, hosted)| is_sound(hosted));
            let present: Vec<Replica> = sound.map(|(_, hosted)| Replica(hosted.id.0)).collect();
            self.sim.judges.must_be_caught_up(Group(group.0), &present);
        }
        self.compare();
        self.compare_versions();
        self.phase = Phase::Reading;
        self.audit = Audit::default();
        let (counters, values) = self.keys.all();
        self.unread =
            counters.into_iter().chain(values).chain([self.keys.bank.keys()[0].clone()]).collect();
    }

    /// Lets idle clients read the remaining keys. Returns true once all keys are read.
    fn is_all_read(&mut self) -> bool {
        for number in 0..self.clients.len() {
            if self.clients[number].call.is_none()
                && let Some(key) = self.unread.pop()
            {
                self.read_last(number, key);
            }
        }
        self.unread.is_empty() && self.clients.iter().all(|client| client.call.is_none())
    }

    fn judge_history(&mut self) -> Result<(), Violation> {
        if let Some(harsh) = self.quorum_loss.as_ref().and_then(|day| day.harsh) {
            self.history.truncate(harsh.judged.0);
            self.ledger.truncate(harsh.judged.1);
        }
        let judged = ledger::judge(&self.ledger, ACCOUNTS);
        judged.map_err(|text| Violation::new(Rule::Serializability, text))?;
        self.judge_programs()?;
        let limits = Limits { memory_bytes: 256 << 20, ..Limits::default() };
        let options = linearizable::Options { limits, ..linearizable::Options::default() };
        let broken = |text: String| Violation::new(Rule::Linearizability, text);
        let judgement = linearizable::judge(&self.history, options)
            .map_err(|error| broken(error.to_string()))?;
        self.sim.add("operations in histories judged", judgement.operations as u64);
        self.sim.add("keys too concurrent to be judged", judgement.gave_up.len() as u64);
        let Some(violation) = judgement.violations.first() else { return Ok(()) };
        let drawn = violation.contradiction.as_ref().map_or_else(String::new, |found| {
            format!("{}\n{}", diagram::draw(found), reason::reason(found))
        });
        Err(broken(format!("key {} cannot be explained:\n{drawn}", violation.key)))
    }
}

impl World {
    /// Every node freezes its memtables for a checkpoint.
    pub(super) fn freeze_all(&mut self) {
        for at in 0..self.nodes.len() {
            self.with_incarnation(at, None, |life, _, _| {
                let groups: Vec<GroupId> = life.replicas.keys().copied().collect();
                groups.into_iter().for_each(|group| life.mailbox.put(group, Event::Freeze));
                true
            });
        }
    }

    /// Describes a node whose checkpoints have not finished; `None` if there is none.
    pub(super) fn unwritten(&self) -> Option<String> {
        let lives = self.nodes.iter().filter_map(|node| node.life.as_ref());
        for life in lives {
            let node = life.at + 1;
            if life.due.store_retry {
                return Some(format!("the store of node {node} cannot be written"));
            }
            if life.due.checkpoint || life.checkpoints.is_asked() {
                return Some(format!("the checkpoints of node {node} have not ended"));
            }
        }
        None
    }
}
