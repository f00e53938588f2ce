//! Creation and removal of replicas on a simulated node: the work of the product's thread for that,
//! without the thread.
//!
//! The product decides (`flotilla_shard::Lifecycle`). Here the list of replicas is saved on the
//! simulated disk, and the lane gets its orders. The process may die after each of these steps.
//!
//! What is absent: why replicas are created and removed (`planner`), and running them (`lane`).

use std::collections::BTreeMap;
use std::time::Duration;

use flotilla_shard::CreationRecord;
use flotilla_shard::lifecycle::recovery::{StartOptions, new_learner};
use flotilla_shard::machine::ShardMeta;
use flotilla_shard::{
    GroupId, Lifecycle, LifecycleStep, OutboundMessage, Outbox, ReplicaNews, ReplicaNote,
    ShardReport,
};
use flotilla_storage::sim::SimFs;
use flotilla_storage::store::Store;

use super::disk;
use super::mailbox::{Mailbox, Notice, Order};
use crate::sim::judges::{Group, Replica};
use crate::sim::state::{SimState, name};

/// Pause after a failed write of the list of replicas.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The longest time until a notice is handled: the real thread may be syncing the list of replicas.
pub const STEP_MAX: Duration = Duration::from_millis(10);

/// The state of the simulated thread that creates and removes replicas.
pub struct ReplicaLifecycle {
    at: usize,
    lifecycle: Lifecycle,
    fs: SimFs,
    /// The node's store.
    pub store: Store,
    start: StartOptions,
    /// A step that waits until the list of replicas is saved.
    waiting: Option<LifecycleStep>,
    /// A step is scheduled.
    pub is_due: bool,
}

impl ReplicaLifecycle {
    /// The state at the start of the node `at`.
    pub fn new(
        at: usize,
        lifecycle: Lifecycle,
        fs: SimFs,
        store: Store,
        start: StartOptions,
    ) -> ReplicaLifecycle {
        ReplicaLifecycle { at, lifecycle, fs, store, start, waiting: None, is_due: false }
    }

    /// The groups for which the node's store keeps gifts.
    pub fn gifts(&self) -> Vec<GroupId> {
        self.store.gifts()
    }

    /// The size of the group's record in the last checkpoint, which a snapshot carries in one message.
    pub fn record_bytes(&self, group: GroupId) -> u64 {
        self.store.export(group).ok().flatten().map_or(0, |export| export.meta().len() as u64)
    }

    /// True if nothing is left to do.
    pub fn is_idle(&self) -> bool {
        self.waiting.is_none() && !self.is_due
    }

    /// Handles a notice. Returns the pause until the next step, if there is one.
    pub fn step(&mut self, sim: &mut SimState, mailbox: &Mailbox) -> Option<Duration> {
        if self.waiting.is_none() {
            self.waiting = self.decide(sim, mailbox.take_notice()?);
        }
        let Some(step) = self.waiting.take() else { return Some(Duration::ZERO) };
        if step.needs_inventory() {
            if disk::save_inventory(&self.fs, self.lifecycle.inventory()).is_err() {
                sim.count("lists of replicas that could not be written");
                self.waiting = Some(step);
                return Some(RETRY_INTERVAL);
            }
            self.report_saved(sim);
        }
        self.carry_out(sim, mailbox, step);
        Some(Duration::ZERO)
    }

    fn decide(&mut self, sim: &mut SimState, notice: Notice) -> Option<LifecycleStep> {
        let node = name(self.at).0;
        match notice {
            Notice::Addressed(from, group, replica) => {
                self.lifecycle.addressed(from, group, replica)
            }
            Notice::Noted(note) => self.lifecycle.noted(note),
            Notice::Founded(descriptor) => {
                let replica = descriptor.replicas[0].replica;
                self.lifecycle.founded(replica, ShardMeta::new(descriptor))
            }
            Notice::Removed(group, replica) => {
                sim.judges.dies(Group(group.0), Replica(replica.0), node);
                self.lifecycle.removed(group, replica)
            }
            Notice::JournalDone(group) => {
                sim.judges.journal_is_free(Group(group.0), node);
                self.lifecycle.journal_done(group);
                None
            }
            Notice::StoreDone(group) => {
                sim.judges.store_is_free(Group(group.0), node);
                self.lifecycle.store_done(group);
                None
            }
        }
    }

    fn report_saved(&self, sim: &mut SimState) {
        for (group, latest) in self.lifecycle.inventory().iter() {
            let replica = Replica(latest.replica.0);
            sim.judges.listed(Group(group.0), replica, latest.is_dead);
        }
    }

    fn carry_out(&self, sim: &mut SimState, mailbox: &Mailbox, step: LifecycleStep) {
        match step {
            LifecycleStep::Send(node, note) => {
                Outbox::send(mailbox, node, vec![OutboundMessage::Note(note)]);
            }
            LifecycleStep::Begin { replica, meta } => {
                sim.count("replicas born");
                let birth = CreationRecord { replica: Some(replica), meta: *meta };
                let record = birth.encode();
                let start = new_learner(birth, &self.start, sim.random.number(), &self.store);
                mailbox.order(Order::Begin(record, Box::new(start)));
            }
            LifecycleStep::End(group) => {
                sim.count("replicas buried");
                mailbox.order(Order::End(group));
            }
        }
    }

    /// Makes each replica that a newer configuration of its group omits ask the voters whether it
    /// was removed. Such a replica may have missed its removal.
    pub fn ask_about_removals(&self, mailbox: &Mailbox, shards: &BTreeMap<GroupId, ShardReport>) {
        for (group, latest) in self.lifecycle.inventory().iter() {
            let Some(report) = shards.get(&group) else { continue };
            let replica = latest.replica;
            if latest.is_dead || !report.members.has_removed(replica) {
                continue;
            }
            for voter in &report.members.voters {
                let note = ReplicaNote { group, replica, news: ReplicaNews::Question };
                Outbox::send(mailbox, voter.node, vec![OutboundMessage::Note(note)]);
            }
        }
    }
}
