//! A key with a time to live is written behind a running pass over a shard's rows.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use flotilla_shard::effects::{Conditions, Effects, Event, ExpiredScan, Now};
use flotilla_shard::machine::ShardMeta;
use flotilla_shard::raft::{self, Position, Recovered, Ticket, Time};
use flotilla_shard::{
    Budget, Condition, Consistency, Descriptor, Epoch, Expiry, FORMAT_NEWEST, GroupId, KeyRange,
    NodeId, Operation, Origin, Replica, ReplicaDescriptor, ReplicaId, ReplicaOptions, ReplicaStart,
    Reply, Request, Write,
};
use flotilla_storage::sim::SimFs;
use flotilla_storage::store::{Store, StoreMetrics, StoreOptions};

use super::trio;
use crate::sim::judges::{Rule, Violation};
use crate::sim::node::disk;

const GROUP: GroupId = GroupId(1);

const TICK: Duration = Duration::from_millis(100);

/// The only replica of a shard. Its journal syncs at once, and it searches one row in each tick.
struct Leader {
    replica: Replica,
    now: Now,
    scans: Vec<ExpiredScan>,
}

impl Leader {
    fn start(store: &Store) -> Leader {
        let replicas = vec![ReplicaDescriptor { node: NodeId(1), replica: ReplicaId(1) }];
        let mut meta = ShardMeta::new(Descriptor {
            group: GROUP,
            range: KeyRange::whole(),
            epoch: Epoch::FIRST,
            replicas,
        });
        meta.format = FORMAT_NEWEST;
        let start = ReplicaStart {
            shard: store.create_shard(GROUP, KeyRange::whole(), meta.encode()),
            meta,
            applied: Position::default(),
            raft: raft::Options { voters: vec![ReplicaId(1)], ..trio::options(1, None) },
            restored: Recovered::default(),
            later_members: Vec::new(),
            log_bytes: 0,
            options: ReplicaOptions::default(),
        };
        let conditions = Conditions::default();
        let now = Now { time: Time(1), instant: Instant::now(), wall_ms: 1_000_000, conditions };
        Leader { replica: Replica::new(start, now), now, scans: Vec::new() }
    }

    fn handle(&mut self, event: Event) {
        let mut events = VecDeque::from([event]);
        while let Some(event) = events.pop_front() {
            let mut effects = Effects::default();
            self.replica.handle(&self.now, event, &mut effects);
            self.replica.turn(&self.now, &mut effects);
            let ticket = effects.journal.iter().map(|write| write.ticket).rfind(|it| *it != 0);
            events.extend(ticket.map(|it| Event::Raft(raft::Event::Persisted(Ticket(it)))));
            events.extend(effects.row_reads.into_iter().map(|read| read.perform()));
            self.scans.extend(effects.expired_scans);
        }
    }

    /// Lets a minute pass, which is longer than the pause between two passes. True if `is_done` ends it early.
    fn tick_until(&mut self, is_done: impl Fn(&Leader) -> bool) -> bool {
        (0..600).any(|_| {
            let Now { time, instant, wall_ms, conditions } = self.now;
            let wall_ms = wall_ms + TICK.as_millis() as u64;
            self.now = Now { time: time + TICK, instant: instant + TICK, wall_ms, conditions };
            if let Some(scan) = self.scans.pop() {
                self.handle(scan.perform(1));
            }
            self.handle(Event::Tick);
            self.handle(Event::Reap);
            is_done(self)
        })
    }

    fn put(&mut self, key: &'static str, expiry: Expiry) {
        let (sender, mut reply) = tokio::sync::oneshot::channel();
        let (key, value, condition) = (key.into(), "v".into(), Condition::Always);
        self.handle(Event::Request(Request {
            group: GROUP,
            epoch: Epoch::FIRST,
            operation: Operation::Write(Write::Put {
                key,
                value,
                condition,
                return_previous: false,
                expiry,
            }),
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

/// The pass meets no row that expires, but must not conclude that there is none.
///
/// # Errors
///
/// If the expired row stays.
pub fn an_expiry_is_written_behind_it() -> Result<(), Violation> {
    let file = Box::new(disk::SimStoreFile::new(&SimFs::new(1)));
    let opened = Store::open_file(file, StoreOptions::default(), StoreMetrics::new());
    let (store, _) = opened.expect("the simulated disk takes it");
    let mut leader = Leader::start(&store);
    leader.tick_until(|_| false);
    // This expiry causes the pass, although it is overwritten.
    leader.put("b", Expiry::After(10));
    for key in ["b", "c", "d", "e"] {
        leader.put(key, Expiry::Never);
    }
    assert!(leader.tick_until(|it| !it.scans.is_empty()), "a pass begins");
    assert!(
        leader.tick_until(|it| it.scans.iter().any(|scan| scan.range.start == "c")),
        "the pass goes on"
    );
    leader.put("a", Expiry::After(1000));
    match leader.tick_until(|it| matches!(it.replica.view().at(0).get(b"a"), Ok(None))) {
        true => Ok(()),
        false => Err(Violation::new(Rule::Liveness, "an expired row is never removed")),
    }
}
