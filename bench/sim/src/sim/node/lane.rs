//! The lane of one simulated node: starts and ends replicas, delivers events to them, lets each take
//! a turn, and sends ticks.
//!
//! What is absent: threads and actors, which are all that a real lane has in addition.

use bytes::Bytes;
use flotilla_router::transport::Transport;
use flotilla_shard::command::Commands;
use flotilla_shard::effects::{self, Conditions, Effects, Event, MEDIAN_ERROR_MS, Now};
use flotilla_shard::lanes::PostponedEvents;
use flotilla_shard::raft::{self, Time};
use flotilla_shard::{
    GroupId, OutboundMessage, Outbox, Refusal, Replica, ReplicaId, ReplicaStart, SnapshotEvent,
};
use flotilla_storage::journal::{Change, Write};
use std::collections::BTreeMap;

use super::mailbox::{Broadcast, DEATH, Notice, Order};
use super::{HostedReplica, Incarnation};
use crate::sim::clock::{MILLISECOND, Nanos, NodeClock, nanos};
use crate::sim::judges;
use crate::sim::observers::replica::{self as observe, LogObserver};
use crate::sim::options::Options;
use crate::sim::state::{SimState, name};

/// For how long after a start a preferred replica campaigns without waiting for its election
/// timeout.
const EAGER: Nanos = 2_000_000_000;

/// Interval at which a preferred replica campaigns after the start.
const EAGER_INTERVAL: Nanos = 50_000_000;

/// Writes wait while memtables hold more than this many times their intended size.
const MEMTABLES_MAX: u64 = 3;

/// Number of log entries in `effects.journal` that bundle several writes.
fn bundles_in(effects: &Effects) -> u64 {
    let entries = effects.journal.iter().flat_map(|write| match &write.change {
        Change::Append { entries, .. } => &entries[..],
        _ => &[],
    });
    let is_bundle = |payload: &Bytes| {
        !payload.is_empty() && Commands::of(payload.clone()).is_ok_and(|it| it.is_bundle())
    };
    entries.filter(|entry| is_bundle(&entry.payload)).count() as u64
}

fn local_ms(local: Nanos) -> i64 {
    (local / MILLISECOND).cast_signed()
}

impl Incarnation {
    /// The current time, as the node sees it.
    pub fn now(&self, clock: &NodeClock, now: Nanos, conditions: Conditions) -> Now {
        self.reading.set(clock, now);
        let (local, wall_ms) = (self.reading.local(), self.reading.wall_ms());
        let offset_ms = local_ms(local) - wall_ms.cast_signed();
        let wall_behind_ms = self.middle_ms.map(|middle| middle.map(|ms| ms + offset_ms));
        Now {
            time: Time(local),
            instant: self.reading.instant(),
            wall_ms,
            conditions: Conditions { wall_behind_ms, ..conditions },
        }
    }

    /// Compares the wall clocks of the connected nodes, as a real node does.
    pub fn compare_clocks(&mut self, clock: &NodeClock, now: Nanos, walls_ms: &[(usize, u64)]) {
        let mut seen: Vec<u64> = walls_ms
            .iter()
            .filter(|(at, _)| *at == self.at || self.mailbox.is_connected(name(*at)))
            .map(|(_, wall_ms)| *wall_ms)
            .collect();
        if seen.len() > walls_ms.len() / 2 {
            seen.sort_unstable();
            let [earlier, later] = [(seen.len() - 1) / 2, seen.len() / 2].map(|at| seen[at]);
            let is_certain =
                |[earlier, later]: [i64; 2]| later.abs_diff(earlier) <= MEDIAN_ERROR_MS;
            let middle_ms =
                [earlier, later].map(|ms| ms.cast_signed() - local_ms(clock.local(now)));
            if is_certain(middle_ms) || !self.middle_ms.is_some_and(is_certain) {
                self.middle_ms = Some(middle_ms);
            }
        }
    }

    /// The node's current conditions for its replicas: disk space, memory, and limits of the log.
    pub fn conditions(&self, is_full: bool, options: &Options) -> Conditions {
        let memory: u64 = self.replicas.values().map(|hosted| hosted.status.memory_bytes()).sum();
        let stats = self.journal.stats();
        // As on a real node, the shares fit into the budget. The end of a catch-up relies on that.
        let retained = options.embedding.surroundings.log_retain_bytes.unwrap_or(u64::MAX);
        Conditions {
            is_disk_full: is_full || stats.full || self.room.is_full,
            is_disk_scarce: self.room.is_scarce,
            is_memory_full: memory > options.memtable_bytes * MEMTABLES_MAX,
            log_share_bytes: options
                .log_share_bytes
                .min(retained / self.replicas.len().max(1) as u64),
            log_keep_bytes: u64::MAX,
            log_cache_bytes_max: options.log_cache_bytes.max(1 << 10),
            // Set by the caller, which knows the time.
            wall_behind_ms: None,
        }
    }

    /// The journal's capacity limits the log: less is kept while its files are too large.
    fn review_logs(&self, options: &Options) {
        let total = self.replicas.values().map(|hosted| hosted.replica.log_bytes()).sum();
        let most =
            options.embedding.surroundings.log_retain_bytes.unwrap_or(options.segment_bytes * 6);
        let most = if self.journal.stats().oversized > 0 { most / 2 } else { most };
        self.log_budget.review([total, 0], self.replicas.len() as u64, [most, u64::MAX]);
    }

    /// Starts a replica.
    pub fn host(&mut self, sim: &mut SimState, now: &Now, start: ReplicaStart) {
        let (id, node) = (start.raft.id, name(self.at).0);
        let book =
            LogObserver::reopened(&mut sim.judges, node, &start, &self.reader, self.is_rotten);
        let mut replica = Replica::new(start, *now);
        replica.attach_liveness(self.liveness.clone());
        replica.attach_log_budget(self.log_budget.clone());
        replica.attach_orphan_pins(self.orphan_pins.clone());
        replica.attach_inspector(sim.inspections.inspector());
        let eager_at = if replica.is_preferred() { now.time.0 } else { Nanos::MAX };
        let (status, descriptor) = (replica.status(), replica.descriptor().clone());
        self.mailbox.publish(descriptor.clone(), status.clone());
        let eager_until = now.time.0 + EAGER;
        let postponed = PostponedEvents::new(descriptor.group);
        let hosted = HostedReplica {
            id,
            replica,
            status,
            book,
            eager_at,
            eager_until,
            postponed,
            installed: None,
        };
        self.replicas.insert(descriptor.group, hosted);
    }

    /// Starts or removes a replica while the node runs. Returns false if the process died.
    fn follow(&mut self, sim: &mut SimState, now: &Now, order: Order) -> bool {
        match order {
            Order::Begin(record, start) => {
                let (group, id) = (start.meta.descriptor.group, start.raft.id);
                let (judged, replica) = (judges::Group(group.0), judges::Replica(id.0));
                sim.judges.born(judged, replica, name(self.at).0);
                if start.raft.voters == [id] {
                    sim.judges.members(judged, &[replica]);
                }
                let birth = Write { group, ticket: 0, change: Change::Birth { meta: record } };
                let effects = Effects { journal: vec![birth], ..Effects::default() };
                if !self.perform(sim, id, effects) {
                    return false;
                }
                self.host(sim, now, *start);
                true
            }
            Order::End(group) => self.end(sim, group),
        }
    }

    /// Removes the replica of `group`, and deletes its data. Returns false if the process died.
    fn end(&mut self, sim: &mut SimState, group: GroupId) -> bool {
        self.mailbox.withdraw(group);
        let Some(mut hosted) = self.replicas.remove(&group) else { return true };
        self.log_budget.withdraw(group);
        let mut effects = Effects::default();
        hosted.replica.close(&mut effects);
        // All pending journal writes of the replica precede the record of its removal.
        effects.journal.push(Write { group, ticket: DEATH, change: Change::Death });
        effects.removed.push(group);
        sim.trace.describe(
            sim.now,
            format_args!("node {} group {group}: replica {} ends", name(self.at), hosted.id),
        );
        self.perform(sim, hosted.id, effects)
    }

    /// Refuses requests for groups without a replica on this node. Messages of other nodes to such
    /// groups go to the replica lifecycle.
    fn refuse(&mut self, sim: &mut SimState, now: &Now, events: Vec<Event>) -> bool {
        let mut refusals = Effects::default();
        for event in events {
            let refusal = Refusal::GroupNotFound;
            match event {
                Event::Message(from, message) => {
                    self.mailbox.notify(Notice::Addressed(from, message.group, message.to));
                }
                Event::Note(_, note) => self.mailbox.notify(Notice::Noted(note)),
                Event::Request(request) => {
                    match self.orphan_pins.serve(now, request, &mut refusals) {
                        Some(it) => effects::refuse(it.reply, it.permit, refusal, &mut refusals),
                        None => sim.count("requests for pins of removed replicas"),
                    }
                }
                Event::ReadDamaged { reply, .. } => {
                    effects::answer(reply, Err(refusal), &mut refusals);
                }
                Event::ReadUnresolved(read) => {
                    effects::refuse(read.reply, read.permit, refusal, &mut refusals);
                }
                _ => {}
            }
        }
        // The id matters only for writes to the journal.
        self.perform(sim, ReplicaId(0), refusals)
    }

    /// Delivers all events; every group with events takes one turn. False: the process died.
    pub fn take_mail(&mut self, sim: &mut SimState, now: &Now) -> bool {
        for (from, heartbeat) in self.mailbox.take_heartbeats() {
            if let Some(answer) = self.liveness.receive(now.time, from, heartbeat) {
                Outbox::send(&self.mailbox, from, vec![OutboundMessage::LaneHeartbeat(answer)]);
            }
        }
        for order in self.mailbox.take_orders() {
            if !self.follow(sim, now, order) {
                return false;
            }
        }
        let (events, for_all) = self.mailbox.take_events();
        let mut bags: BTreeMap<GroupId, Vec<Event>> = BTreeMap::new();
        for notice in for_all {
            for (group, hosted) in &self.replicas {
                let event = match notice {
                    Broadcast::Unreachable(_) if !hosted.replica.is_sending() => continue,
                    Broadcast::Unreachable(node) => Event::Unreachable(node),
                    Broadcast::MayLead(may_lead) => Event::MayLead(may_lead),
                };
                bags.entry(*group).or_default().push(event);
            }
        }
        for (group, event) in events {
            bags.entry(group).or_default().push(event);
        }
        self.turn_all(sim, now, bags)
    }

    fn turn_all(
        &mut self,
        sim: &mut SimState,
        now: &Now,
        bags: BTreeMap<GroupId, Vec<Event>>,
    ) -> bool {
        bags.into_iter().all(|(group, events)| self.turn(sim, now, group, events))
    }

    fn turn(&mut self, sim: &mut SimState, now: &Now, group: GroupId, events: Vec<Event>) -> bool {
        let Some(hosted) = self.replicas.get_mut(&group) else {
            return self.refuse(sim, now, events);
        };
        let (id, mut effects) = (hosted.id, Effects::default());
        sim.add("events", events.len() as u64);
        if hosted.postponed.postpone(now.time, &events, &mut effects) {
            sim.count("events postponed");
            sim.add("acknowledgements without a turn", effects.outbound.len() as u64);
            return self.perform(sim, id, effects);
        }
        hosted.postponed.interrupt();
        hosted.postponed.deliver(&mut hosted.replica, now, &mut effects);
        for event in events {
            if let Event::Snapshot(event) = &event
                && let SnapshotEvent::Installed { position, .. } = &**event
            {
                hosted.installed = Some(*position);
            }
            if matches!(event, Event::GroupEnded) {
                sim.judges.group_ends(judges::Group(group.0));
            }
            hosted.replica.handle(now, event, &mut effects);
        }
        if hosted.replica.needs_turn() {
            hosted.replica.turn(now, &mut effects);
            hosted.replica.release_received_entries();
        }
        hosted.postponed.note(&hosted.replica);
        sim.add("entries with several writes", bundles_in(&effects));
        self.watch(sim, group, &effects);
        self.perform(sim, id, effects)
    }

    fn watch(&mut self, sim: &mut SimState, group: GroupId, effects: &Effects) {
        let HostedReplica { id, replica, status, book, installed, .. } =
            self.replicas.get_mut(&group).expect("it made a turn");
        let status = status.snapshot(replica.descriptor());
        let id = judges::Replica(id.0);
        let installed = installed.take();
        book.turned(&mut sim.judges, id, &status, &effects.journal, installed);
        if installed.is_some() {
            book.has_members_of(replica);
        }
        sim.inspections.report(&mut sim.judges, name(self.at).0);
        let group_commits = sim.inspections.take_group_commits();
        if group_commits > 0 {
            sim.add("group commits", group_commits);
        }
        if book.has_new_epoch(replica) {
            sim.trace.describe(
                sim.now,
                format_args!("node {} group {group}: {:?}", name(self.at), replica.report()),
            );
            observe::owns(&mut sim.judges, name(self.at).0, replica.descriptor());
            self.mailbox.publish(replica.descriptor().clone(), replica.status());
        }
        sim.trace.note(&[
            sim.now,
            self.at as u64,
            group.0,
            status.term,
            status.last_index,
            status.commit_index,
            status.applied_index,
            effects.journal.len() as u64,
            effects.outbound.len() as u64,
        ]);
        if sim.trace.has_text() && !effects.journal.is_empty() {
            let (at, now) = (name(self.at), sim.now);
            let writes: Vec<String> =
                effects.journal.iter().map(|write| format!("{:?}", write.change)).collect();
            let writes = writes.join(" ");
            let text: String = writes.chars().take(200).collect();
            sim.trace.describe(
                now,
                format_args!(
                    "node {at} group {group} {:?} term {} last {} commit {} applied {}: {text}",
                    status.role,
                    status.term,
                    status.last_index,
                    status.commit_index,
                    status.applied_index
                ),
            );
        }
    }

    /// Sends ticks to all groups that need one. False: the process died.
    pub fn tick(&mut self, sim: &mut SimState, now: &Now) -> bool {
        for (node, heartbeat) in self.liveness.heartbeats_due(now.time) {
            Outbox::send(&self.mailbox, node, vec![OutboundMessage::LaneHeartbeat(heartbeat)]);
        }
        self.orphan_pins.expire(now);
        let woken = self.liveness.take_woken(now.time, false);
        let freeze = self.wants_freeze(sim, now);
        let heartbeat = sim.options.heartbeat_interval;
        self.review_logs(&sim.options);
        let trim = self.log_budget.is_tight();
        let mut bags: BTreeMap<GroupId, Vec<Event>> = BTreeMap::new();
        for (group, hosted) in &mut self.replicas {
            let mut push = |wanted, event| {
                if wanted {
                    bags.entry(*group).or_default().push(event);
                }
            };
            push(hosted.is_eager(now.time.0), Event::Raft(raft::Event::Campaign));
            let due = woken.contains(group) || hosted.replica.is_due(now);
            push(due, Event::Tick);
            push(freeze, Event::Freeze);
            push(trim, Event::Trim);
            push(hosted.replica.wants_to_reap(now), Event::Reap);
            if hosted.postponed.due_at(heartbeat).is_some_and(|at| at <= now.time) {
                bags.entry(*group).or_default();
            }
        }
        self.turn_all(sim, now, bags)
    }

    fn wants_freeze(&mut self, sim: &mut SimState, now: &Now) -> bool {
        let options = &sim.options;
        let pressure: u64 =
            self.replicas.values().map(|hosted| hosted.replica.checkpoint_pressure_bytes()).sum();
        let is_old = now.time.0 - self.frozen_at >= nanos(options.checkpoint_age);
        if pressure < options.memtable_bytes && !is_old {
            return false;
        }
        self.frozen_at = now.time.0;
        true
    }

    /// Informs the replicas whether the node is reluctant to lead.
    pub fn set_reluctant(&mut self, sim: &mut SimState, now: &Now, is_reluctant: bool) -> bool {
        if std::mem::replace(&mut self.is_reluctant, is_reluctant) == is_reluctant {
            return true;
        }
        let bag = |group: &GroupId| (*group, vec![Event::Reluctant(is_reluctant)]);
        let bags = self.replicas.keys().map(bag).collect();
        self.turn_all(sim, now, bags)
    }
}

impl HostedReplica {
    fn is_eager(&mut self, now: Nanos) -> bool {
        if now < self.eager_at {
            return false;
        }
        if now > self.eager_until || self.status.leader_node().is_some() {
            self.eager_at = Nanos::MAX;
            return false;
        }
        self.eager_at = now + EAGER_INTERVAL;
        true
    }
}
