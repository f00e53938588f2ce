//! Three nodes in one process, with real routers and a real local network. The shards are plain maps that
//! all nodes share, so that the tests cover only the router.

use bytes::Bytes;
use flotilla_router::transport::{Inbound, LocalNetwork};
use flotilla_router::{LocalShards, Router, RouterMetrics, RouterOptions, TransportSlot};
use flotilla_shard::{
    Answer, BatchChange, Budget, CommandFailure, Condition, Consistency, Descriptor, Entry, Epoch,
    FORMAT_10, GroupId, GroupMessage, KeyRange, LaneHeartbeat, NodeId, Operation, Origin,
    OutboundMessage, Outbox, Refusal, ReplicaDescriptor, ReplicaId, Reply, Request, Write,
    WriteOutcome,
};
use flotilla_testkit::DEADLINE;
use parking_lot::Mutex;
use prometheus::Registry;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

pub const BUDGET_BYTES: u64 = 1 << 20;

/// Behaviour of a node for its next request, instead of serving it.
pub enum Fault {
    Refuse(Refusal),
    /// Holds the request without a reply, in [`MockShards::held`].
    Hold,
    /// Drops the request without a reply.
    Drop,
    /// Serves the request and loses the reply.
    Lose,
    /// The state machine returns this outcome.
    Fail(CommandFailure),
}

/// Answers requests in place of the maps.
pub type Script = Box<dyn FnMut(&Request) -> Answer + Send>;

/// State and history of the shards on all nodes.
#[derive(Default)]
pub struct MockShards {
    pub descriptors: Vec<Descriptor>,
    pub leaders: BTreeMap<GroupId, NodeId>,
    pub rows: BTreeMap<Bytes, Bytes>,
    /// The faults to inject into the next requests of each node.
    pub faults: BTreeMap<NodeId, VecDeque<Fault>>,
    pub held: Vec<Request>,
    /// All requests that reached a node, in order.
    pub seen: Vec<SeenRequest>,
    /// All puts that changed rows, in order.
    pub effects: Vec<(Bytes, Bytes)>,
    /// The results of writes, by session and sequence number.
    pub answers: BTreeMap<(u64, u64), WriteOutcome>,
    /// If set, it serves all requests.
    pub script: Option<Script>,
    /// The shards whose leaders ask their routers to drive a handover.
    pub takers: Vec<Descriptor>,
}

#[derive(Clone, Debug)]
pub struct SeenRequest {
    pub node: NodeId,
    pub group: GroupId,
    pub operation: Operation,
    pub origin: Origin,
    pub consistency: Consistency,
}

pub struct World {
    pub shared: Arc<Mutex<MockShards>>,
    pub network: LocalNetwork,
    pub nodes: Vec<TestNode>,
}

pub struct TestNode {
    pub router: Router,
    pub budget: Budget,
    pub registry: Registry,
    pub sink: Arc<dyn Inbound>,
    pub outbox: Arc<dyn Outbox>,
}

impl World {
    /// Creates three nodes with shards that are split at `borders`. Group 1 is the first; nodes 1, 2, 3, 1,
    /// … lead in turn.
    pub fn new(borders: &[&str]) -> World {
        World::with_options(borders, RouterOptions::new)
    }

    /// As [`World::new`], with other router options.
    pub fn with_options(borders: &[&str], options: impl Fn(NodeId) -> RouterOptions) -> World {
        World::of_version(1, borders, options)
    }

    /// As [`World::new`], but no node has a replica that reports the shards: the routers know none until
    /// they learn of them.
    pub fn unknown(borders: &[&str]) -> World {
        World::of_version(2, borders, RouterOptions::new)
    }

    fn of_version(
        version: u64,
        borders: &[&str],
        options: impl Fn(NodeId) -> RouterOptions,
    ) -> World {
        let mut shared = MockShards::default();
        let starts = std::iter::once("").chain(borders.iter().copied());
        let ends = borders.iter().copied().map(Some).chain([None]);
        for (n, (start, end)) in starts.zip(ends).enumerate() {
            let group = GroupId(n as u64 + 1);
            shared.descriptors.push(descriptor(group, version, start, end));
            shared.leaders.insert(group, NodeId(n as u64 % 3 + 1));
        }
        let shared = Arc::new(Mutex::new(shared));
        let network = LocalNetwork::new();
        let node = |id| TestNode::new(options(NodeId(id)), &shared, &network);
        let nodes = (1..=3).map(node).collect();
        World { shared, network, nodes }
    }

    pub fn router(&self, node: usize) -> &Router {
        &self.nodes[node - 1].router
    }

    pub fn fault(&self, node: u64, fault: Fault) {
        self.shared.lock().faults.entry(NodeId(node)).or_default().push_back(fault);
    }

    /// The nodes that received requests, in order.
    pub fn targets(&self) -> Vec<u64> {
        self.shared.lock().seen.iter().map(|seen| seen.node.0).collect()
    }

    /// Applies the held requests now, like entries that were in the log all the time. Their replies are
    /// lost.
    pub fn commit_held(&self) {
        let mut shared = self.shared.lock();
        for request in std::mem::take(&mut shared.held) {
            if let Operation::Write(write) = &request.operation {
                shared.apply(&request.origin, &KeyRange::whole(), write);
            }
        }
    }

    /// Number of times that a put of `value` took effect.
    pub fn effects_of(&self, value: &str) -> usize {
        let shared = self.shared.lock();
        shared.effects.iter().filter(|(_, written)| written == value.as_bytes()).count()
    }

    /// Splits the shard that contains `border`. The new half gets `group` and the same leader.
    pub fn split(&self, border: &'static str, group: u64) {
        let mut shared = self.shared.lock();
        let border = Bytes::from(border);
        let at = shared.descriptors.iter().position(|shard| shard.range.contains(&border)).unwrap();
        let mut child = shared.descriptors[at].clone();
        child.group = GroupId(group);
        child.epoch.version += 1;
        child.range.start = border.clone();
        let parent = &mut shared.descriptors[at];
        parent.epoch.version += 1;
        parent.range.end = Some(border);
        let leader = shared.leaders[&shared.descriptors[at].group];
        shared.leaders.insert(child.group, leader);
        shared.descriptors.push(child);
    }
}

impl TestNode {
    fn new(
        options: RouterOptions,
        shared: &Arc<Mutex<MockShards>>,
        network: &LocalNetwork,
    ) -> TestNode {
        let id = options.node;
        let slot = TransportSlot::new();
        let shards = FakeShards {
            node: id,
            shared: shared.clone(),
            outbox: Arc::new(slot.clone()),
            handle: tokio::runtime::Handle::current(),
        };
        let budget = Budget::new(BUDGET_BYTES);
        let registry = Registry::new();
        let router = Router::new(
            options,
            shards,
            Arc::new(slot.clone()),
            budget.clone(),
            RouterMetrics::register(&registry).unwrap(),
        );
        let sink = router.sink();
        slot.fill(network.join(id, sink.clone()));
        TestNode { router, budget, registry, sink, outbox: Arc::new(slot) }
    }

    /// The value of a metric, summed over its labels.
    pub fn metric(&self, name: &str) -> f64 {
        let families = self.registry.gather();
        let family = families.iter().find(|family| family.name() == name).unwrap();
        let metrics = family.get_metric().iter();
        metrics
            .map(|metric| metric.get_counter().get_value() + metric.get_gauge().get_value())
            .sum()
    }
}

struct FakeShards {
    node: NodeId,
    shared: Arc<Mutex<MockShards>>,
    outbox: Arc<dyn Outbox>,
    handle: tokio::runtime::Handle,
}

impl LocalShards for FakeShards {
    fn mark_old_copy(&self, _reason: &str) {}

    fn halt(&self, reason: &str) {
        panic!("the router halts its node: {reason}");
    }

    fn receive_heartbeats(&self, _: NodeId, _: Vec<LaneHeartbeat>) {}

    fn submit(&self, request: Request) {
        let result = {
            let mut shared = self.shared.lock();
            shared.seen.push(SeenRequest {
                node: self.node,
                group: request.group,
                operation: request.operation.clone(),
                origin: request.origin,
                consistency: request.consistency,
            });
            let fault = shared.faults.get_mut(&self.node).and_then(VecDeque::pop_front);
            match fault {
                Some(Fault::Hold) => {
                    shared.held.push(request);
                    return;
                }
                Some(Fault::Drop) => return,
                Some(Fault::Refuse(refusal)) => Err(refusal),
                Some(Fault::Lose) => {
                    let served = shared.serve(self.node, &request);
                    served.and(Err(Refusal::Timeout { maybe_committed: true }))
                }
                Some(Fault::Fail(failure)) => Ok(Answer::Written(WriteOutcome::Failed(failure))),
                None => shared.serve(self.node, &request),
            }
        };
        match request.reply {
            Reply::Oneshot(reply) => drop(reply.send(result)),
            Reply::Peer { node, id } => {
                self.outbox.send(node, vec![OutboundMessage::Reply { id, result }])
            }
            Reply::Shared(_) => unreachable!("only lanes share replies"),
        }
    }

    fn submit_all(&self, requests: Vec<Request>) {
        requests.into_iter().for_each(|request| self.submit(request));
    }

    fn deliver(&self, _from: NodeId, _messages: Vec<GroupMessage>) {}

    fn unreachable(&self, _node: NodeId) {}

    fn receive_snapshots(&self, _from: NodeId, _messages: Vec<flotilla_shard::SnapshotMessage>) {}

    fn snapshots_connected(&self, _node: NodeId) {}

    fn leader(&self, group: GroupId) -> Option<NodeId> {
        let shared = self.shared.lock();
        let shard = shared.descriptors.iter().find(|shard| shard.group == group);
        let is_elsewhere = shard.is_some_and(|shard| shard.replica_on(self.node).is_none());
        shared.leaders.get(&group).copied().filter(|_| !is_elsewhere)
    }

    /// Replicas report their initial descriptors; the router must learn later ones from replies.
    fn descriptors(&self) -> Vec<Descriptor> {
        let shared = self.shared.lock();
        shared.descriptors.iter().filter(|shard| shard.epoch.version == 1).cloned().collect()
    }

    fn take_handovers(&self) -> Vec<Descriptor> {
        let shared = self.shared.lock();
        let is_led = |shard: &&Descriptor| shared.leaders.get(&shard.group) == Some(&self.node);
        shared.takers.iter().filter(is_led).cloned().collect()
    }

    fn handle(&self) -> tokio::runtime::Handle {
        self.handle.clone()
    }
}

impl MockShards {
    fn serve(&mut self, node: NodeId, request: &Request) -> Result<Answer, Refusal> {
        if let Some(script) = &mut self.script {
            return Ok(script(request));
        }
        let Some(shard) = self.descriptors.iter().find(|shard| shard.group == request.group) else {
            return Err(Refusal::GroupNotFound);
        };
        let leader = self.leaders.get(&request.group).copied();
        let anybody = !request.operation.is_write()
            && !matches!(request.consistency, Consistency::Linearizable);
        if leader != Some(node) && !anybody {
            return Err(Refusal::NotLeader { leader });
        }
        if shard.epoch != request.epoch {
            return Err(Refusal::EpochMismatch { descriptors: self.descriptors.clone() });
        }
        let range = shard.range.clone();
        Ok(match &request.operation {
            Operation::Handover(_) => unreachable!("these shards keep their ranges"),
            Operation::Changes { .. } | Operation::Wait(_) => {
                unreachable!("these shards keep no changes")
            }
            slice @ Operation::Page { range: asked, .. } if slice.is_count_slice() => {
                let rows = self.rows_of(&range, asked);
                let rest =
                    rows.get(3).map(|(key, _)| KeyRange::new(key.clone(), asked.end.clone()));
                Answer::counted(rows.len().min(3) as u64, rest)
            }
            Operation::Cut { .. } | Operation::LockedPage { .. } => {
                unreachable!("the simulation has backups and transactions")
            }
            Operation::HasKeys { range: asked } => {
                Answer::HasKeys(!self.rows_of(&range, asked).is_empty())
            }
            Operation::Restoring { .. } => {
                Answer::Restoring { format: FORMAT_10, restores: Box::default() }
            }
            Operation::Get { key } => Answer::Value(self.get(key)),
            Operation::GetMany { keys }
            | Operation::GetWithin { keys, .. }
            | Operation::GetMarked { keys, .. }
            | Operation::Watch { keys } => {
                Answer::Values(keys.iter().map(|key| self.get(key)).collect())
            }
            Operation::Page { range: asked, rows_max, reverse, .. } => {
                let mut rows = self.rows_of(&range, asked);
                if *reverse {
                    rows.reverse();
                }
                let cut = rows.split_off(rows.len().min(*rows_max as usize));
                let rest = cut.first().map(|(key, _)| match reverse {
                    false => KeyRange { start: key.clone(), end: asked.end.clone() },
                    true => {
                        KeyRange { start: asked.start.clone(), end: Some(KeyRange::successor(key)) }
                    }
                });
                Answer::Page { rows, rest }
            }
            Operation::Count { range: asked } => {
                Answer::Count(self.rows_of(&range, asked).len() as u64)
            }
            Operation::Write(write) => Answer::Written(self.apply(&request.origin, &range, write)),
        })
    }

    /// Applies a write with the state machine's guarantee: each request id has one effect and one
    /// result.
    fn apply(&mut self, origin: &Origin, shard: &KeyRange, write: &Write) -> WriteOutcome {
        let name = (origin.session, origin.sequence);
        if origin.session != 0
            && let Some(answered) = self.answers.get(&name)
        {
            return answered.clone();
        }
        let outcome = self.write(shard, write);
        if origin.session != 0 {
            self.answers.insert(name, outcome.clone());
        }
        outcome
    }

    fn write(&mut self, shard: &KeyRange, write: &Write) -> WriteOutcome {
        match write {
            Write::Put { key, value, .. } => {
                self.effects.push((key.clone(), value.clone()));
                self.rows.insert(key.clone(), value.clone());
                WriteOutcome::Put { version: 1, written: true, previous: None }
            }
            Write::Delete { keys } => {
                let removed = keys.iter().filter(|key| self.rows.remove(*key).is_some());
                let count = removed.count() as u64;
                WriteOutcome::Deleted { version: 1, count }
            }
            Write::DeleteRange { range } => {
                self.rows.retain(|key, _| !(range.contains(key) && shard.contains(key)));
                WriteOutcome::RangeDeleted { version: 1 }
            }
            Write::Batch { changes, .. } => {
                for change in changes {
                    if let BatchChange::Put { key, value } = change {
                        self.effects.push((key.clone(), value.clone()));
                        self.rows.insert(key.clone(), value.clone());
                    }
                }
                WriteOutcome::Batch { version: 1, written: true }
            }
            other => panic!("the mock shard does not support {other:?}"),
        }
    }

    fn get(&self, key: &Bytes) -> Option<Entry> {
        self.rows.get(key).map(|value| Entry {
            value: value.clone(),
            version: 1,
            expires_at_ms: None,
            left_ms: None,
            kind: flotilla_shard::Kind::String,
        })
    }

    fn rows_of(&self, shard: &KeyRange, asked: &KeyRange) -> Vec<(Bytes, Entry)> {
        let inside = self.rows.iter().filter(|(key, _)| shard.contains(key) && asked.contains(key));
        inside
            .map(|(key, value)| {
                (
                    key.clone(),
                    Entry {
                        value: value.clone(),
                        version: 1,
                        expires_at_ms: None,
                        left_ms: None,
                        kind: flotilla_shard::Kind::String,
                    },
                )
            })
            .collect()
    }
}

pub fn descriptor(group: GroupId, version: u64, start: &str, end: Option<&str>) -> Descriptor {
    let replica = |id| ReplicaDescriptor { node: NodeId(id), replica: ReplicaId(id) };
    Descriptor {
        group,
        range: KeyRange {
            start: Bytes::copy_from_slice(start.as_bytes()),
            end: end.map(|end| Bytes::copy_from_slice(end.as_bytes())),
        },
        epoch: Epoch { version, conf_version: 1 },
        replicas: (1..=3).map(replica).collect(),
    }
}

pub fn put(key: &'static str, value: &'static str) -> Operation {
    Operation::Write(Write::Put {
        key: Bytes::from(key),
        value: Bytes::from(value),
        condition: Condition::Always,
        return_previous: false,
        expiry: flotilla_shard::Expiry::Never,
    })
}

pub fn get(key: &'static str) -> Operation {
    Operation::Get { key: Bytes::from(key) }
}

pub fn value(value: &'static str) -> Answer {
    Answer::Value(Some(Entry {
        value: Bytes::from(value),
        version: 1,
        expires_at_ms: None,
        left_ms: None,
        kind: flotilla_shard::Kind::String,
    }))
}

/// A deadline that the test waits for. It leaves time for the first attempt on a busy machine.
pub fn soon() -> Instant {
    Instant::now() + Duration::from_secs(1)
}

/// A deadline that only a failing test reaches.
pub fn late() -> Instant {
    Instant::now() + DEADLINE
}
