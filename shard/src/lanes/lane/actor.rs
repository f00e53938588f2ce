//! The actix actor of one group: a thin shell around [`Replica`].
//!
//! The mailbox delivers batches of events. When it is drained, actix polls a future that never
//! completes, which runs one turn for all these events. The effects go into the lane's buffers,
//! which are flushed once for all groups.
//!
//! Invariants:
//!
//! * A panic here stops the node: actix would merely drop the actor, and its group would stop
//!   without an error.
//!
//! What is absent: the group's logic (`replica`), and performing effects (`perform`).

use crate::lanes::lane::{GroupSlot, Lane};
use crate::replica::Replica;
use crate::replica::effects::{Event, Now};
use actix::{Actor, ActorContext, ActorFuture, AsyncContext, Context, Handler, Message};
use std::pin::Pin;
use std::rc::Rc;
use std::task::Poll;

/// Events for one group, in order.
pub(crate) struct EventBatch {
    pub(crate) events: Vec<Event>,
    /// The current time, read after the events arrived and before any of their effects is
    /// performed.
    pub(crate) now: Now,
}

impl Message for EventBatch {
    type Result = ();
}

/// Stops the replica and completes all its waiting requests.
pub(crate) struct Close;

impl Message for Close {
    type Result = ();
}

/// One group on its lane.
pub(crate) struct ReplicaActor {
    replica: Replica,
    lane: Rc<Lane>,
    slot: Rc<GroupSlot>,
    /// The time at which the last events were handled, kept for the turn that follows at once.
    handled_at: Option<Now>,
}

impl ReplicaActor {
    pub(crate) fn new(replica: Replica, lane: Rc<Lane>, slot: Rc<GroupSlot>) -> ReplicaActor {
        ReplicaActor { replica, lane, slot, handled_at: None }
    }

    fn turn(&mut self) {
        let handled_at = self.handled_at.take();
        if self.lane.is_halted() {
            return;
        }
        if !self.replica.needs_turn() {
            if let Some(now) = handled_at {
                self.slot.note_timers(&self.replica, now.time);
                self.slot.postponed.borrow_mut().note(&self.replica);
                self.lane.schedule(&self.slot, &now);
            }
            return;
        }
        let now = handled_at.unwrap_or_else(|| self.lane.now());
        self.lane.with_effects(|effects| self.replica.turn(&now, effects));
        self.replica.release_received_entries();
        self.lane.note_turn(&self.slot, &self.replica, &now);
        self.slot.postponed.borrow_mut().note(&self.replica);
        self.lane.schedule(&self.slot, &now);
        self.lane.note_reaping(self.replica.group(), self.replica.wants_to_reap(&now));
        let epoch = self.replica.descriptor().epoch;
        if self.slot.epoch.replace(epoch) != epoch {
            self.lane.publish(&self.replica);
        }
    }
}

impl Actor for ReplicaActor {
    type Context = Context<Self>;

    fn started(&mut self, context: &mut Self::Context) {
        context.spawn(TurnDriver);
    }
}

impl Handler<EventBatch> for ReplicaActor {
    type Result = ();

    fn handle(&mut self, EventBatch { events, now }: EventBatch, _: &mut Self::Context) {
        self.lane.with_effects(|effects| {
            effects.wakeups += 1;
            self.slot.postponed.borrow_mut().deliver(&mut self.replica, &now, effects);
            for event in events {
                self.replica.handle(&now, event, effects);
            }
        });
        self.handled_at = Some(now);
    }
}

/// A call of the replica's methods.
pub(crate) struct Visit(pub(crate) Box<dyn FnOnce(&mut Replica) + Send>);

impl Message for Visit {
    type Result = ();
}

impl Handler<Visit> for ReplicaActor {
    type Result = ();

    fn handle(&mut self, Visit(visit): Visit, context: &mut Self::Context) {
        // Postponed events come before the turn that may follow.
        self.handle(EventBatch { events: Vec::new(), now: self.lane.now() }, context);
        visit(&mut self.replica);
    }
}

impl Handler<Close> for ReplicaActor {
    type Result = ();

    fn handle(&mut self, Close: Close, context: &mut Self::Context) {
        self.turn();
        self.lane.with_effects(|effects| self.replica.close(effects));
        context.stop();
    }
}

impl Drop for ReplicaActor {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let group = self.replica.group().0;
            self.lane.halt(&format!("the replica of group {group} panicked"));
        }
    }
}

/// Polled by actix whenever the mailbox has been drained; never completes.
struct TurnDriver;

impl ActorFuture<ReplicaActor> for TurnDriver {
    type Output = ();

    fn poll(
        self: Pin<&mut Self>,
        actor: &mut ReplicaActor,
        _: &mut Context<ReplicaActor>,
        _: &mut std::task::Context<'_>,
    ) -> Poll<()> {
        actor.turn();
        Poll::Pending
    }
}
