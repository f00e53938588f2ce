//! A learner is added after an adoption, and its next leader has not applied `Adopt` yet.

use std::time::Instant;

use bytes::Bytes;
use flotilla_shard::effects::{Conditions, Effects, Event, Now};
use flotilla_shard::machine::ShardMeta;
use flotilla_shard::raft::{Entry, Index, Message, Position, Recovered, Term, Time};
use flotilla_shard::{
    Descriptor, Epoch, FORMAT_20, GiftState, GroupId, GroupMessage, KeyRange, LaneGenerations,
    NodeId, Replica, ReplicaDescriptor, ReplicaId, ReplicaOptions, ReplicaStart,
};
use flotilla_storage::sim::SimFs;
use flotilla_storage::store::{Store, StoreMetrics, StoreOptions};

use super::trio;
use crate::sim::judges::{Rule, Violation};
use crate::sim::node::disk;

const GROUP: GroupId = GroupId(2);

const ADOPTED_AT: Index = Index(5);

/// The learner, with the record that its first leader has sent.
fn learner(store: &Store, now: Now) -> Replica {
    let voter = |id| ReplicaDescriptor { node: NodeId(id), replica: ReplicaId(id) };
    let (range, replicas) = (KeyRange::empty(), [1, 2, 3].map(voter).to_vec());
    let mut meta =
        ShardMeta::new(Descriptor { group: GROUP, range, epoch: Epoch::FIRST, replicas });
    (meta.format, meta.handovers.gift) = (FORMAT_20, GiftState::Adopted(ADOPTED_AT));
    let start = ReplicaStart {
        shard: store.create_shard(GROUP, KeyRange::whole(), meta.encode()),
        meta,
        applied: Position::default(),
        raft: trio::options(4, None),
        restored: Recovered::default(),
        later_members: Vec::new(),
        log_bytes: 0,
        options: ReplicaOptions::default(),
    };
    Replica::new(start, now)
}

/// The learner has no gift, so it must not acknowledge the log that leads to `Adopt`: it would be
/// promoted without rows, and the replicas that have them would be removed.
///
/// # Errors
///
/// If the learner appends the first entry.
pub fn gets_the_log_before_an_adoption() -> Result<(), Violation> {
    let file = Box::new(disk::SimStoreFile::new(&SimFs::new(1)));
    let opened = Store::open_file(file, StoreOptions::default(), StoreMetrics::new());
    let (store, _) = opened.expect("the simulated disk takes it");
    let conditions = Conditions::default();
    let now = Now { time: Time(1), instant: Instant::now(), wall_ms: 1, conditions };
    let mut replica = learner(&store, now);

    let entries = vec![Entry { index: Index(1), term: Term(1), payload: Bytes::new() }];
    let (term, prev, commit) = (Term(2), Position::default(), Index(0));
    let message = GroupMessage {
        group: GROUP,
        from: ReplicaId(2),
        to: ReplicaId(4),
        generations: LaneGenerations::default(),
        piggyback: None,
        message: Message::Append { term, prev, commit, entries },
    };
    let mut effects = Effects::default();
    replica.handle(&now, Event::Message(NodeId(2), message), &mut effects);
    replica.turn(&now, &mut effects);
    match replica.status().snapshot(replica.descriptor()).last_index {
        0 => Ok(()),
        _ => Err(Violation::new(
            Rule::Promises,
            "a learner without a gift takes the log before its shard's adoption",
        )),
    }
}
