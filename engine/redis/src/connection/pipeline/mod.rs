//! The requests of one connection that are in flight, in the order of their replies.
//!
//! Requests run concurrently, but a client that pipelines two requests for the same key expects the
//! second to see the effect of the first. The shard preserves this order for first attempts, but a
//! request that is retried after a leader change would arrive late. So requests run concurrently
//! only if their order does not matter: their keys differ, or all of them only read. A read that
//! may have returned older rows than an earlier one is repeated (see [`keys`]). Other requests wait for
//! those on which they depend (see [`schedule`] and [`ranks`]), or travel behind them in a batch (see [`batches`] and
//! [`batch_result`]). A conflicting request that cannot wait here, such as a scan, waits outside the pipeline until the earlier
//! replies are complete, and holds back all that follow.
//!
//! Small gets, puts and increments join the router's parcels, with those of other connections. Small additions to collections
//! are deferred until the requests that have arrived are planned, and then form one batch for each shard.
//!
//! Keys are compared by hash; a collision only causes an unnecessary wait.
//!
//! Invariants:
//!
//! * Replies are written in the order of the requests.
//! * If two requests in flight share a key, both only read it, or they are steps of one write.
//! * For one key, no reply to a read is older than those before it.
//! * The first request never waits for memory that later ones hold (see [`postponing`] and [`ReplyOrder`]).
//!
//! What is absent: requests that wait outside the pipeline. The connection holds the next one.

mod batch_result;
mod batches;
mod departure;
pub mod keys;
pub mod member;
mod postponing;
mod ranks;
pub mod request;
mod schedule;

use super::buffers::Output;
use crate::backend::Backend;
use crate::clients::slowlog::CommandSummary;
use crate::clients::transaction::WatchedKey;
use crate::codec::Replies;
use crate::commands::answer::CompoundAnswer;
use crate::commands::blocking::may_block;
use crate::commands::command::Command;
use crate::commands::plan::{Compound, Plan};
use crate::commands::run::run_compound;
use crate::context::ServerContext;
use crate::error::CommandError;
use batch_result::CallLimit;
use bytes::Bytes;
use flotilla_router::RouteError;
use flotilla_shard::admission::{ReplyOrder, ReplyTurn};
use flotilla_shard::calls::LARGE_REPLY_BYTES;
use flotilla_shard::{Answer, Operation, is_counted};
use keys::{KeyAccess, KeyHasher, KeyUses, Keys};
use ranks::WriteCounts;
use request::{ReadKeys, ReadRetry, ReplyFormat, RequestInFlight, Work};
use std::collections::VecDeque;
use std::sync::Arc;
use std::task::Context;
use std::time::{Duration, Instant};

/// Number of requests after the first that are polled before their reply is due, since polling
/// drives their retries.
const POLLED_AHEAD: usize = 64;

/// The retry delay in the error for a read whose reply exceeds the memory budget.
const RETRY_AFTER: Duration = Duration::from_millis(50);

/// The outcome of a completed request.
#[derive(Debug, Default)]
pub struct Completion {
    /// The error, if that was the reply.
    pub error: Option<CommandError>,
    /// The keys of a successful `WATCH`; `None` for all other requests.
    pub watched: Option<Vec<WatchedKey>>,
    /// True if the request was a transaction that had no effect.
    pub is_void: bool,
    /// The numbers of keys that a read has found and has missed.
    pub looked_up: (u64, u64),
    /// The request's summary and start time, for the slow log.
    pub timed: Option<(CommandSummary, Instant)>,
}

/// Requests in flight; the next reply belongs to the first.
pub struct Pipeline<B: Backend> {
    requests: VecDeque<RequestInFlight<B::Pending>>,
    request_bytes: usize,
    reads: usize,
    hasher: KeyHasher,
    /// The keys that the requests use. Filled only while there is more than one request.
    uses: KeyUses,
    tracking: bool,
    replied: u64,
    /// Tells calls with large replies whether their turn has come.
    order: ReplyOrder,
    /// Set while requests are deferred: the position of the first request that their start depends on.
    deferred_from: Option<usize>,
    writes: WriteCounts,
    /// The number of requests that may touch any key.
    on_any_key: usize,
    /// True if a write of the pipeline may be in a parcel that has not left yet.
    has_parcels: bool,
    call_limit: CallLimit,
}

impl<B: Backend> Pipeline<B> {
    /// An empty pipeline.
    pub fn new() -> Self {
        Pipeline {
            requests: VecDeque::new(),
            request_bytes: 0,
            reads: 0,
            hasher: KeyHasher::default(),
            uses: KeyUses::default(),
            tracking: false,
            replied: 0,
            order: ReplyOrder::default(),
            deferred_from: None,
            writes: WriteCounts::default(),
            on_any_key: 0,
            has_parcels: false,
            call_limit: CallLimit::new(),
        }
    }

    /// The number of requests in flight.
    pub fn len(&self) -> usize {
        self.requests.len()
    }

    /// The number of requests that have completed and left the pipeline.
    pub fn replied(&self) -> u64 {
        self.replied
    }

    /// The turn of the reply to the request that is appended next.
    pub fn next_turn(&self) -> ReplyTurn {
        self.turn_at(self.requests.len())
    }

    fn turn_at(&self, position: usize) -> ReplyTurn {
        self.order.turn(self.replied + position as u64)
    }

    /// True if no request is in flight.
    pub fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    /// Total size of the requests in flight.
    pub fn request_bytes(&self) -> usize {
        self.request_bytes
    }

    /// Number of reads in flight whose values may have any size.
    pub fn reads(&self) -> usize {
        self.reads
    }

    /// When the request with the next reply began, if it is a single operation in flight. Other requests, such as scripts
    /// and scans, may take any time.
    pub fn next_operation_began(&self) -> Option<Instant> {
        let next = self.requests.front().filter(|next| match &next.work {
            Work::Single(..) | Work::InParcel(..) => true,
            Work::InBatch { waiting, .. } => matches!(**waiting, Work::Waiting { .. }),
            _ => false,
        })?;
        next.timed.as_ref().map(|(_, began)| *began)
    }

    /// Releases all memory if no request is in flight.
    pub fn trim(&mut self) {
        if self.requests.is_empty() {
            self.requests = VecDeque::new();
            self.uses = KeyUses::default();
        }
    }

    /// Releases memory that is not needed while the connection handles few requests at a time.
    pub fn shrink(&mut self, requests: usize) {
        if self.requests.capacity() > 4 * requests && self.requests.len() <= requests {
            self.requests.shrink_to(2 * requests);
            self.uses.shrink_to(2 * requests);
        }
    }

    /// The keys that `plan` touches.
    pub fn access(&self, command: &Command, plan: &Plan) -> KeyAccess {
        self.hasher.access(command, plan)
    }

    /// True if a request with `access` may run concurrently with those in flight.
    pub fn admits(&mut self, access: &KeyAccess) -> bool {
        if self.requests.is_empty() || access.keys == Keys::None {
            return true;
        }
        if access.keys == Keys::All {
            return false;
        }
        if access.keys == Keys::Message {
            // If the last unanswered request is a `PUBLISH` that has started, all
            // unanswered requests are `PUBLISH` commands.
            let mut unanswered = self.requests.iter().rev().filter(|it| !it.work.is_answered());
            return unanswered
                .next()
                .is_none_or(|last| last.access.keys == Keys::Message && !last.is_waiting());
        }
        if self.on_any_key > 0 || access.write.is_some_and(|class| self.writes.has_lower(class)) {
            return false;
        }
        if !self.tracking {
            self.tracking = true;
            for request in &self.requests {
                self.uses.enter(request.access.keys.as_slice(), request.access.alone);
            }
        }
        self.uses.admit(access.keys.as_slice(), access.alone)
    }

    /// The data needed to repeat a read that [`Pipeline::admits`]; `None` for other requests.
    pub fn read_retry(&self, plan: &Plan, access: &KeyAccess) -> Option<ReadRetry> {
        let keys = ReadKeys::of(plan)?;
        let is_concurrent = self.tracking && self.uses.has_any(access.keys.as_slice());
        Some(ReadRetry { keys, is_concurrent })
    }

    /// Appends a request that [`Pipeline::admits`], or that waits.
    pub fn push(
        &mut self,
        work: Work<B::Pending>,
        access: KeyAccess,
        read_retry: Option<ReadRetry>,
        format: ReplyFormat,
        request_bytes: usize,
        timed: Option<(CommandSummary, Instant)>,
    ) {
        if self.tracking {
            self.uses.enter(access.keys.as_slice(), access.alone);
        }
        self.on_any_key += usize::from(access.keys == Keys::All);
        if let Some(class) = access.write {
            *self.writes.of(class) += 1;
        }
        self.request_bytes += request_bytes;
        let is_read = work.is_read();
        self.reads += usize::from(is_read);
        let request =
            RequestInFlight { work, access, read_retry, format, request_bytes, is_read, timed };
        self.requests.push_back(request);
    }

    /// Appends a complete reply, which waits only for the earlier ones.
    pub fn push_reply(&mut self, reply: Bytes, format: ReplyFormat) {
        self.push(Work::Replied(reply), KeyAccess::NONE, None, format, 0, None);
    }

    /// Ends the newest request without a reply.
    pub fn cancel_last(&mut self) {
        if let Some(last) = self.requests.back_mut() {
            last.work = Work::Replied(Bytes::new());
        }
    }

    /// True if the first request has its result. A read is repeated if it was postponed, or if its rows may be
    /// older than earlier replies.
    fn poll_first(&mut self, context: &mut Context<'_>, server: &Arc<ServerContext<B>>) -> bool {
        self.order.advance_to(self.replied);
        let Some(first) = self.requests.front_mut() else { return false };
        let is_postponed = matches!(first.work, Work::Postponed);
        if !is_postponed && !first.poll(context) {
            return false;
        }
        let Some(read_retry) = first.read_retry.take() else { return true };
        let is_stale = read_retry.is_concurrent
            && self.uses.may_be_older(first.access.keys.as_slice(), first.work.rows());
        if !is_postponed && !is_stale {
            return true;
        }
        // All earlier requests have finished, so the repeated read cannot be older than their
        // replies.
        let deadline = Instant::now() + server.server.options.request_timeout;
        first.work = match read_retry.keys {
            ReadKeys::One(key, writer) => Work::Single(
                writer,
                Box::new(server.backend.start(Operation::Get { key }, deadline)),
            ),
            ReadKeys::Many(keys) => {
                Work::Compound(run_compound(server, Compound::GetMany(keys), deadline))
            }
        };
        first.poll(context)
    }

    /// Writes the reply of the first request if it is ready, and returns its outcome. While
    /// `is_full`, a read with a large value gets a `BUSY` error instead.
    pub(super) fn poll_front(
        &mut self,
        context: &mut Context<'_>,
        server: &Arc<ServerContext<B>>,
        output: &mut Output,
        is_full: impl Fn() -> bool,
    ) -> Option<Completion> {
        if !self.poll_first(context, server) {
            return None;
        }
        let request = self.requests.pop_front().inspect(|_| self.replied += 1)?;
        self.on_any_key -= usize::from(request.access.keys == Keys::All);
        if let Some(class) = request.access.write {
            *self.writes.of(class) -= 1;
        }
        self.has_parcels &= !self.requests.is_empty();
        self.request_bytes -= request.request_bytes;
        self.reads -= usize::from(request.is_read);
        debug_assert!(!self.requests.is_empty() || (self.request_bytes, self.reads) == (0, 0));
        if self.tracking {
            let KeyAccess { keys, alone, .. } = &request.access;
            self.uses.leave(keys.as_slice(), *alone, request.work.rows());
            if self.requests.is_empty() {
                assert!(self.uses.is_empty(), "a key is in use although no request is in flight");
                self.tracking = false;
            }
        }
        let looked_up = request.work.looked_up();
        let mut finished = Completion { looked_up, timed: request.timed, ..Completion::default() };
        if let Work::CompoundAnswered(Ok(answer @ CompoundAnswer::Encoded(reply))) = &request.work
            && reply.len() > LARGE_REPLY_BYTES
            && !request.format.muted
        {
            output.push_large(reply.clone(), &server.server.budget);
            return Some(Completion { is_void: answer.is_void(), ..finished });
        }
        let out = output.buffer();
        let start = out.len();
        let mut replies = Replies::new(out, request.format.protocol);
        let written = match request.work {
            Work::Replied(reply) => {
                replies.encoded(&reply);
                Ok(())
            }
            Work::Answered(_, Ok(Answer::Value(Some(entry))))
                if is_counted(&entry.value) && is_full() =>
            {
                Err(CommandError::of_route(&RouteError::Busy { retry_after: RETRY_AFTER }, false))
            }
            Work::Answered(writer, result) => writer.write(result, &mut replies),
            Work::CompoundAnswered(Ok(CompoundAnswer::Watched(keys))) => {
                finished.watched = Some(keys);
                replies.ok();
                Ok(())
            }
            Work::CompoundAnswered(result) => result.map(|answer| {
                finished.is_void = answer.is_void();
                answer.write(&mut replies);
            }),
            _ => unreachable!("a request that is ready has its result"),
        };
        if let Err(error) = written {
            let error = error.with_disk_reserve(|| server.server.info.disk_reserve_bytes());
            replies.error(&error.text);
            finished.error = Some(error);
        }
        if request.format.muted {
            out.truncate(start);
        }
        Some(finished)
    }

    /// Polls all requests.
    pub fn poll_all(&mut self, context: &mut Context<'_>) {
        for request in &mut self.requests {
            request.poll(context);
        }
    }

    /// Polls requests whose replies cannot be written yet, so that they make progress. If
    /// `has_unread`, this includes the first request, because unread replies keep
    /// [`Pipeline::poll_front`] from being called.
    pub fn poll_ahead(&mut self, context: &mut Context<'_>, has_unread: bool) {
        let polled = usize::from(!has_unread);
        for request in self.requests.iter_mut().skip(polled).take(POLLED_AHEAD) {
            request.poll(context);
        }
    }
}

/// Requests that wait inside the pipeline for earlier ones.
impl<B: Backend> Pipeline<B> {
    /// True if a request that [`Pipeline::admits`] refuses may wait inside the pipeline, without
    /// delaying later requests.
    pub fn lets_wait(&self, plan: &Plan) -> bool {
        match plan {
            Plan::Single { .. }
            | Plan::Compound(
                Compound::Delete(_) | Compound::Transaction(_) | Compound::Publish(_),
            ) => true,
            // Each call with an unknown script would fetch it, and lose its place in a batch.
            Plan::Call(call) => call.missing_sources.is_empty() && !may_block(call),
            _ => false,
        }
    }

    /// True for a write among writes of other classes. Only the whole [`schedule`] tells whether it can start.
    pub fn is_mixed(&self, access: &KeyAccess) -> bool {
        access.write.is_some_and(|class| self.writes.has_other(class))
    }

    /// True if the first request is waiting. The earlier requests have then just
    /// finished, so it can start.
    pub fn is_waiting(&self) -> bool {
        matches!(self.requests.front(), Some(first) if first.is_waiting())
    }

    /// Turns queued requests into waiting ones, with their `operations`, so that they are batched
    /// with later requests on their keys.
    ///
    /// # Panics
    ///
    /// If there are more queued requests than operations.
    pub fn requeue(&mut self, operations: Vec<Operation>) {
        let mut operations = operations.into_iter();
        for request in self.requests.iter_mut() {
            if let Work::Queued(writer) = request.work {
                let operation = operations.next().expect("every queued request has an operation");
                request.work = Work::Waiting { writer, operation, is_alone: false };
            }
        }
    }

    /// True if [`Pipeline::start_deferred`] has requests to start.
    pub fn has_deferred(&self) -> bool {
        self.deferred_from.is_some()
    }

    /// Notes that the next request could start, but waits for [`Pipeline::start_deferred`].
    pub fn note_deferred(&mut self) {
        self.deferred_from.get_or_insert(self.requests.len());
    }

    /// Notes that the next request depends on earlier ones, which may be anywhere in the pipeline. If it `may_start` all the
    /// same, it is deferred too.
    pub fn note_conflict(&mut self, may_start: bool) {
        if may_start || self.has_deferred() {
            self.deferred_from = Some(0);
        }
    }
}
