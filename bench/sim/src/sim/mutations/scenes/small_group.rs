//! The replicas of one shard, whose journals sync at once. The scene makes the checkpoints, and carries out no snapshot.
//! The first replica leads, and searches one row for expired ones in each tick.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use bytes::Bytes;
use flotilla_shard::effects::{Conditions, Effects, Event, ExpiredScan, Now, SnapshotOrder};
use flotilla_shard::machine::ShardMeta;
use flotilla_shard::raft::{self, Index, Position, Recovered, Term, Ticket, Time};
use flotilla_shard::{
    Budget, Condition, Consistency, Descriptor, Epoch, Expiry, FORMAT_NEWEST, GroupId, KeyRange,
    NodeId, Operation, Origin, OutboundMessage, Replica, ReplicaDescriptor, ReplicaId,
    ReplicaOptions, ReplicaStart, Reply, Request, Write,
};
use flotilla_storage::sim::SimFs;
use flotilla_storage::store::{Frozen, Store, StoreMetrics, StoreOptions};

use super::trio;
use crate::sim::judges::{Rule, Violation};
use crate::sim::node::disk;

const TICK: Duration = Duration::from_millis(100);

pub(super) struct SmallGroup {
    pub(super) replicas: Vec<Replica>,
    /// That of the leader.
    pub(super) store: Store,
    pub(super) now: Now,
    /// The indexes of the replicas that get no messages.
    pub(super) absent: Vec<usize>,
    pub(super) scans: Vec<ExpiredScan>,
    pub(super) page_scans: usize,
    /// The replicas for which snapshots were ordered.
    pub(super) snapshots: Vec<ReplicaId>,
    frozen: Vec<Frozen>,
}

/// Fails with `fault` unless the condition `holds`.
pub(super) fn require(holds: bool, fault: &str) -> Result<(), Violation> {
    if holds { Ok(()) } else { Err(Violation::new(Rule::Liveness, fault.to_owned())) }
}

impl SmallGroup {
    pub(super) fn start(group: u64, size: u64) -> SmallGroup {
        let (group, conditions) = (GroupId(group), Conditions::default());
        let now = Now { time: Time(1), instant: Instant::now(), wall_ms: 1_000_000, conditions };
        let replicas = (1..=size)
            .map(|id| ReplicaDescriptor { node: NodeId(id), replica: ReplicaId(id) })
            .collect();
        let mut meta = ShardMeta::new(Descriptor {
            group,
            range: KeyRange::whole(),
            epoch: Epoch::FIRST,
            replicas,
        });
        meta.format = FORMAT_NEWEST;
        let replica = |id| {
            let file = Box::new(disk::SimStoreFile::new(&SimFs::new(1)));
            let options = StoreOptions { piece_bytes: 16 << 10, ..StoreOptions::default() };
            let (store, _) = Store::open_file(file, options, StoreMetrics::new())
                .expect("the simulated disk takes it");
            let start = ReplicaStart {
                shard: store.create_shard(group, KeyRange::whole(), meta.encode()),
                meta: meta.clone(),
                applied: Position::default(),
                raft: raft::Options {
                    voters: (1..=size).map(ReplicaId).collect(),
                    ..trio::options(id, None)
                },
                restored: Recovered::default(),
                later_members: Vec::new(),
                log_bytes: 0,
                options: ReplicaOptions { compact_entries_min: 10, ..ReplicaOptions::default() },
            };
            (Replica::new(start, now), store)
        };
        let (replicas, mut stores): (_, Vec<Store>) = (1..=size as usize).map(replica).unzip();
        let (absent, scans, page_scans, snapshots, frozen) = Default::default();
        let mut group = SmallGroup {
            replicas,
            store: stores.remove(0),
            now,
            absent,
            scans,
            page_scans,
            snapshots,
            frozen,
        };
        group.pass(5);
        group
    }

    /// Gives the leader an event, and waits for its consequences.
    pub(super) fn handle(&mut self, event: Event) {
        let mut events = VecDeque::from([(0, event)]);
        while let Some((at, event)) = events.pop_front() {
            let mut effects = Effects::default();
            self.replicas[at].handle(&self.now, event, &mut effects);
            self.replicas[at].turn(&self.now, &mut effects);
            let ticket = effects.journal.iter().map(|write| write.ticket).rfind(|it| *it != 0);
            events.extend(ticket.map(|it| (at, Event::Raft(raft::Event::Persisted(Ticket(it))))));
            events.extend(effects.row_reads.into_iter().map(|read| (at, read.perform())));
            self.page_scans += effects.page_scans.len();
            events.extend(effects.page_scans.into_iter().map(|scan| (at, scan.perform())));
            self.scans.extend(effects.expired_scans);
            self.frozen.extend(effects.frozen);
            for (node, message) in effects.outbound {
                let to = node.0 as usize - 1;
                if let OutboundMessage::Raft(message) = message
                    && !self.absent.contains(&to)
                {
                    events.push_back((to, Event::Message(NodeId(at as u64 + 1), message)));
                }
            }
            for order in effects.snapshots {
                if let SnapshotOrder::Send { to: (_, replica), .. } = order {
                    self.snapshots.push(replica);
                }
            }
        }
    }

    fn tick(&mut self) {
        let Now { time, instant, wall_ms, conditions } = self.now;
        let wall_ms = wall_ms + TICK.as_millis() as u64;
        self.now = Now { time: time + TICK, instant: instant + TICK, wall_ms, conditions };
        if let Some(scan) = self.scans.pop() {
            self.handle(scan.perform(1));
        }
        self.handle(Event::Tick);
        self.handle(Event::Reap);
    }

    pub(super) fn pass(&mut self, seconds: u128) {
        (0..seconds * 1000 / TICK.as_millis()).for_each(|_| self.tick());
    }

    /// Lets a minute pass, which is longer than the pause between two searches. True if `is_done` ends it early.
    pub(super) fn tick_until(&mut self, is_done: impl Fn(&SmallGroup) -> bool) -> bool {
        (0..600).any(|_| {
            self.tick();
            is_done(self)
        })
    }

    pub(super) fn checkpoint(&mut self) -> Position {
        self.handle(Event::Freeze);
        let frozen = self.frozen.pop().expect("something was written");
        let (index, term) = frozen.applied();
        self.store.checkpoint(&[frozen]).expect("the disk is sound");
        let position = Position { index: Index(index), term: Term(term) };
        self.handle(Event::Checkpointed(position));
        position
    }

    /// True if the leader has a row under `key`, even an expired one.
    pub(super) fn stores(&self, key: &[u8]) -> bool {
        self.replicas[0].view().at(0).get(key).expect("the disk is sound").is_some()
    }

    /// Writes 1,000 bytes.
    pub(super) fn put(&mut self, key: impl Into<Bytes>, expiry: Expiry) {
        let (key, value, condition) = (key.into(), vec![0; 1000].into(), Condition::Always);
        self.write(Write::Put { key, value, condition, return_previous: false, expiry });
    }

    pub(super) fn write(&mut self, write: Write) {
        let (sender, mut reply) = tokio::sync::oneshot::channel();
        self.handle(Event::Request(Request {
            group: self.replicas[0].group(),
            epoch: Epoch::FIRST,
            operation: Operation::Write(write),
            consistency: Consistency::Linearizable,
            origin: Origin::default(),
            deadline: self.now.instant + Duration::from_secs(5),
            entered: self.now.instant,
            sent: self.now.instant,
            permit: Budget::new(64 << 20).acquire(100).expect("the budget is unused"),
            reply: Reply::Oneshot(sender),
        }));
        reply.try_recv().expect("the leader answers at once").expect("the leader takes the write");
    }
}
