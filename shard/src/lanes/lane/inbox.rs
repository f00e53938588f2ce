//! The queue through which other threads send work to a lane.

use crate::descriptor::NodeId;
use crate::heartbeats::LaneHeartbeat;
use crate::lanes::lane::Wiring;
use crate::outbox::GroupMessage;
use crate::replica::ReplicaStart;
use crate::replica::effects::Event;
use crate::replica::reads::ColdRead;
use crate::request::Request;
use bytes::Bytes;
use flotilla_storage::GroupId;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

/// A message for a lane: events for its replicas, or a matter of the lane itself.
#[allow(
    clippy::large_enum_variant,
    reason = "most are events, and a box for each would cost an allocation"
)]
pub(crate) enum LaneEvent {
    /// For the replica of a group.
    Replica(GroupId, Event),
    /// For the replicas of several groups.
    Replicas(Vec<(GroupId, Event)>),
    /// For every replica on the lane.
    AllReplicas(Box<dyn Fn() -> Event + Send>),
    /// The node's reasons not to lead have changed.
    Eligibility,
    /// Sends [`Event::Unreachable`] to the replicas that are affected by a broken connection to
    /// this node.
    Unreachable(NodeId),
    /// Each request becomes an [`Event::Request`] for its group. Like `Messages` and `Durable`,
    /// this variant exists because its items are numerous and smaller than events.
    Requests(Vec<Request>),
    /// Raft messages from the given node. Each becomes an [`Event::Message`] for its group.
    Messages(NodeId, Vec<GroupMessage>),
    /// The journal has completed these tickets.
    Durable(Vec<(GroupId, u64)>),

    Open(Box<Wiring>, Vec<ReplicaStart>, oneshot::Sender<()>),
    /// Starts a new replica: its creation record, and its start state.
    StartReplica(Bytes, Box<ReplicaStart>),
    /// Stops the replica of this group and deletes its data.
    RemoveReplica(GroupId),
    /// The store has deleted the rows of this group.
    RowsRemoved(GroupId),
    /// An order for which the released [`Event`] has no variant.
    Visit(GroupId, Box<dyn FnOnce(&mut crate::Replica) + Send>),
    /// Heartbeats and replies of a node's lanes.
    LaneHeartbeats(NodeId, Vec<LaneHeartbeat>),
    /// A read that was deferred because its reply is large and too many large replies are in
    /// flight.
    ReadDeferred(Box<ColdRead>),
    /// All deferred reads have been tried again.
    DeferredReadsTried,
    Close(oneshot::Sender<()>),
}

impl LaneEvent {
    /// The number of requests in this message.
    pub(super) fn requests(&self) -> usize {
        match self {
            LaneEvent::Requests(requests) => requests.iter().map(Request::items).sum(),
            LaneEvent::Replica(_, Event::Request(request)) => request.items(),
            _ => 0,
        }
    }
}

/// The journal ticket of a replica's removal record. Replicas never reach it: they count from 1.
pub(super) const REMOVAL_TICKET: u64 = u64::MAX;

/// A message buffer with more capacity than this is freed instead of reused.
const SPARE_EVENTS_MAX: usize = 1024;

/// The queue of messages for a lane.
#[derive(Default)]
pub(crate) struct Inbox {
    events: Mutex<Queue>,
    pub(super) arrived: Notify,
}

#[derive(Default)]
struct Queue {
    events: Vec<LaneEvent>,
    /// The lane's thread has ended: later messages are dropped.
    closed: bool,
}

impl Inbox {
    /// Adds a message. Holds the lock only while the message is moved. Once the inbox is closed,
    /// messages are dropped, which notifies callers that wait for a reply.
    pub(crate) fn put(&self, event: LaneEvent) {
        let mut queue = self.events.lock();
        if queue.closed {
            drop(queue);
            return;
        }
        let sleeping = queue.events.is_empty();
        queue.events.push(event);
        drop(queue);
        if sleeping {
            self.arrived.notify_one();
        }
    }

    /// Takes all messages. `into` is empty; its memory serves the next ones.
    pub(super) fn take(&self, into: &mut Vec<LaneEvent>) {
        debug_assert!(into.is_empty(), "messages are handled before the next are taken");
        if into.capacity() > SPARE_EVENTS_MAX {
            *into = Vec::new();
        }
        std::mem::swap(into, &mut self.events.lock().events);
    }

    /// Drops all messages in the queue and all later ones.
    pub(crate) fn close(&self) {
        let left = {
            let mut queue = self.events.lock();
            queue.closed = true;
            std::mem::take(&mut queue.events)
        };
        drop(left);
    }
}
