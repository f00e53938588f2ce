//! Starting planned requests.

use super::pipeline::member::BatchMember;
use super::pipeline::request::Work;
use super::socket::Socket;
use super::{Barrier, Connection, PlannedRequest};
use crate::backend::Backend;
use crate::codec::Arguments;
use crate::commands::blocking::{detach_blocking, may_block, run_blocking};
use crate::commands::call::run_call;
use crate::commands::plan::{Compound, Plan};
use crate::commands::run::run_compound;
use std::time::Instant;

impl<B: Backend, S: Socket> Connection<B, S> {
    /// Starts a planned request, or lets it wait for earlier ones.
    pub(super) fn start_or_wait(
        &mut self,
        request: PlannedRequest,
        deadline: &mut Option<Instant>,
    ) {
        let is_mixed = self.pipeline.is_mixed(&request.access);
        let is_admitted = self.pipeline.admits(&request.access);
        if is_admitted && !is_mixed && !self.defers(&request) {
            return self.enqueue(request, deadline);
        }
        if !self.lets_wait(&request.plan) {
            return if is_admitted {
                self.enqueue(request, deadline)
            } else {
                self.stalled = Some(request)
            };
        }
        if is_admitted && !is_mixed {
            self.pipeline.note_deferred();
        } else {
            self.has_waiting_successor |= !self.batch.is_empty();
            self.pipeline.note_conflict(is_mixed);
        }
        self.enqueue_waiting(request, deadline);
    }

    /// True if later requests may be planned while this one waits.
    pub(super) fn lets_wait(&self, plan: &Plan) -> bool {
        // The keyspace events of later requests must not overtake a message.
        let precedes_events = matches!(plan, Plan::Compound(Compound::Publish(_)))
            && self.context.server.notifications.setting.classes().is_on();
        self.pipeline.lets_wait(plan) && !self.state.is_undecided() && !precedes_events
    }

    /// True for a write that may share a batch with others that have arrived with it. Only the router knows their shards.
    fn defers(&self, request: &PlannedRequest) -> bool {
        !matches!(request.plan, Plan::Single { .. })
            && request.access.write.is_some()
            && (!self.input.is_empty() || self.pipeline.has_deferred())
            && self.context.backend.router().is_some()
    }

    /// Appends a request to the pipeline; single operations are started later, as a batch.
    pub(super) fn enqueue(&mut self, request: PlannedRequest, deadline: &mut Option<Instant>) {
        debug_assert_eq!(self.barrier, Barrier::Nothing, "no request starts behind a barrier");
        let PlannedRequest { plan, mut access, format, request_bytes, summary } = request;
        if let Plan::Subscription(change) = plan {
            // A subscription is admitted only into an empty pipeline, so all earlier replies are
            // already written.
            return self.change_subscriptions(change, format.protocol);
        }
        let timeout = self.context.server.options.request_timeout;
        let deadline = *deadline.get_or_insert_with(|| Instant::now() + timeout);
        let read_retry = self.pipeline.read_retry(&plan, &access);
        let work = match plan {
            Plan::Single { operation, reply } => {
                self.batch.push(operation);
                Work::Queued(reply)
            }
            Plan::Call(mut call) if may_block(&call) => {
                detach_blocking(&mut call);
                self.barrier = Barrier::Blocking;
                self.blocking_request =
                    call.sole_command().map(Arguments::to_vec).unwrap_or_default();
                Work::Compound(run_blocking(
                    &self.context,
                    &self.state.client,
                    call,
                    self.pipeline.next_turn(),
                ))
            }
            Plan::Call(call) => {
                if self.state.is_undecided() {
                    self.barrier = Barrier::Exec;
                }
                let router = self.context.backend.router().filter(|_| access.write.is_some());
                access.call_shard = router.and_then(|it| BatchMember::Call(&call).shard(&it.map()));
                Work::Compound(run_call(&self.context, call, self.pipeline.next_turn(), deadline))
            }
            Plan::Compound(compound) => {
                self.barrier = match compound {
                    Compound::Watch(_) => Barrier::Watch,
                    Compound::Users(_) | Compound::Notifications(_) => Barrier::Users,
                    _ if self.state.is_undecided() => Barrier::Exec,
                    _ => Barrier::Nothing,
                };
                Work::Compound(run_compound(&self.context, compound, deadline))
            }
            Plan::Once { origin, operation, reply } => {
                let pending = self.context.backend.start_as(origin, operation, deadline);
                Work::Single(reply, Box::new(pending))
            }
            Plan::Replied | Plan::Subscription(_) => {
                unreachable!("a request with a reply is not started")
            }
        };
        // Blocking commands are not timed for the slow log.
        let timed = (!self.is_blocked()).then_some((summary, deadline - timeout));
        self.pipeline.push(work, access, read_retry, format, request_bytes, timed);
        self.account_expected_replies();
    }

    /// Appends a request that is deferred, or that starts when earlier ones have ended.
    fn enqueue_waiting(&mut self, request: PlannedRequest, deadline: &mut Option<Instant>) {
        let PlannedRequest { plan, access, format, request_bytes, summary } = request;
        let work = match plan {
            Plan::Single { operation, reply } => {
                Work::Waiting { writer: reply, operation, is_alone: false }
            }
            Plan::Call(command) => Work::WaitingCommand { command, is_alone: false },
            Plan::Compound(compound) => {
                Work::WaitingCompound { compound: Box::new(compound), is_alone: false }
            }
            _ => unreachable!("the pipeline lets no other request wait"),
        };
        let timeout = self.context.server.options.request_timeout;
        let began = *deadline.get_or_insert_with(|| Instant::now() + timeout) - timeout;
        self.pipeline.push(work, access, None, format, request_bytes, Some((summary, began)));
        self.account_expected_replies();
    }

    /// Starts requests that waited for others.
    pub(super) fn start_waiting(&mut self) {
        let deadline = Instant::now() + self.context.server.options.request_timeout;
        self.pipeline.start_waiting(&self.context, deadline);
    }

    /// Starts the collected operations and the deferred requests. Without a deadline there are none.
    pub(super) fn start_planned(&mut self, deadline: Option<Instant>) {
        if let Some(deadline) = deadline {
            self.start_batch(deadline);
            self.pipeline.start_deferred(&self.context, deadline);
        }
    }

    /// Starts the collected operations as one batch.
    fn start_batch(&mut self, deadline: Instant) {
        if self.batch.is_empty() {
            return;
        }
        if std::mem::take(&mut self.has_waiting_successor) {
            self.pipeline.requeue(std::mem::take(&mut self.batch));
            return self.start_waiting();
        }
        self.pipeline.start_queued(&self.context.backend, &mut self.batch, deadline);
    }
}
