//! Sends the requests of a pipeline: alone, in the router's parcels, or in batches.
//!
//! Writes that start together leave in the client's order. That is no promise, since locks and retries still reorder them.

use super::Pipeline;
use super::batch_result::BatchResult;
use super::batches::Batches;
use super::member::BatchMember;
use super::request::{ReadKeys, ReadRetry, Work};
use super::schedule::{Starting, startable};
use crate::backend::Backend;
use crate::commands::call::run_call;
use crate::commands::run::run_compound;
use crate::context::ServerContext;
use flotilla_router::Router;
use flotilla_shard::{FORMAT_22, Operation};
use std::sync::Arc;
use std::time::Instant;

impl<B: Backend> Pipeline<B> {
    /// Starts the `operations` of the queued requests, in parcels where that pays.
    pub fn start_queued(
        &mut self,
        backend: &B,
        operations: &mut Vec<Operation>,
        deadline: Instant,
    ) {
        self.start_queued_from(0, backend, operations, deadline);
    }

    /// As [`Pipeline::start_queued`], if no request before the position `from` is queued.
    fn start_queued_from(
        &mut self,
        from: usize,
        backend: &B,
        operations: &mut Vec<Operation>,
        deadline: Instant,
    ) {
        let (count, last_run) = (operations.len(), last_run(operations));
        let (mut alone, mut position) = (Vec::new(), from);
        for (at, operation) in operations.drain(..).enumerate() {
            let writer = loop {
                position += 1;
                if let Work::Queued(writer) = self.requests[position - 1].work {
                    break writer;
                }
            };
            if at == last_run {
                self.start_alone(from, backend, std::mem::take(&mut alone), deadline);
            }
            let is_write = operation.is_write();
            let joined = if is_write && at < last_run {
                Err(operation)
            } else {
                backend.join_parcel(operation, count, deadline)
            };
            match joined {
                Ok(item) => {
                    self.has_parcels |= is_write;
                    self.requests[position - 1].work = Work::InParcel(writer, item);
                }
                Err(operation) => {
                    self.send_parcels_before(backend, BatchMember::Operation(&operation));
                    if count == 1 {
                        self.requests[position - 1].work =
                            Work::Single(writer, Box::new(backend.start(operation, deadline)));
                    } else {
                        alone.push(operation);
                    }
                }
            }
        }
        self.start_alone(from, backend, alone, deadline);
    }

    /// Starts the `operations` of the first queued requests from this position on.
    fn start_alone(
        &mut self,
        from: usize,
        backend: &B,
        operations: Vec<Operation>,
        deadline: Instant,
    ) {
        if operations.is_empty() {
            return;
        }
        let queued = self.requests.range_mut(from..).filter_map(|request| match request.work {
            Work::Queued(writer) => Some((writer, request)),
            _ => None,
        });
        for (pending, (writer, request)) in
            backend.start_all(operations, deadline).into_iter().zip(queued)
        {
            request.work = Work::Single(writer, Box::new(pending));
        }
    }

    /// Sends the parcels with earlier writes that `next` would overtake.
    fn send_parcels_before(&self, backend: &B, next: BatchMember<'_>) {
        if let Some(router) = backend.router().filter(|_| self.has_parcels && next.is_write()) {
            next.for_each_key(|key| router.send_parcels(key));
        }
    }

    /// Starts the deferred requests. Call this before any request leaves the pipeline.
    pub fn start_deferred(&mut self, server: &Arc<ServerContext<B>>, deadline: Instant) {
        if let Some(from) = self.deferred_from {
            self.start_from(from, server, deadline);
        }
    }

    /// Starts all waiting requests that can start.
    pub fn start_waiting(&mut self, server: &Arc<ServerContext<B>>, deadline: Instant) {
        self.start_from(0, server, deadline);
    }

    fn start_from(&mut self, from: usize, server: &Arc<ServerContext<B>>, deadline: Instant) {
        self.deferred_from = None;
        let map = server.backend.router().map(Router::map);
        let batches = Batches::new(has_format_22(&server.backend), self.call_limit.get());
        let (starting, mut single) =
            (startable(&self.requests, from, map.as_deref(), batches), Vec::new());
        for batch in starting.chunk_by(|one, other| one.batch == other.batch) {
            let writes = batch.iter().any(|it| self.requests[it.position].access.write.is_some());
            let is_plain = !batch[0].is_call
                && matches!(self.requests[batch[0].position].work, Work::Waiting { .. });
            if is_plain && (batch.len() == 1 || !writes) {
                // Reads run concurrently. The first is checked for staleness too, which is harmless.
                single.extend(batch.iter().map(|it| (it.position, batch.len() > 1)));
            } else {
                self.start_single(&server.backend, std::mem::take(&mut single), deadline);
                self.start_batch(server, batch, deadline);
            }
        }
        self.start_single(&server.backend, single, deadline);
    }

    /// Starts the waiting operations at these positions, each with whether other reads of its key start too.
    fn start_single(&mut self, backend: &B, mut single: Vec<(usize, bool)>, deadline: Instant) {
        single.sort_unstable();
        let Some(&(from, _)) = single.first() else { return };
        let mut operations = Vec::with_capacity(single.len());
        for (at, is_concurrent) in single {
            let request = &mut self.requests[at];
            let Work::Waiting { operation, writer, .. } = request.work.take() else {
                unreachable!("it waits")
            };
            let keys = ReadKeys::of_operation(&operation, writer);
            request.read_retry = keys.map(|keys| ReadRetry { keys, is_concurrent });
            request.work = Work::Queued(writer);
            operations.push(operation);
        }
        self.start_queued_from(from, backend, &mut operations, deadline);
    }

    /// Starts a batch of several requests, or one that is more than a single operation.
    fn start_batch(
        &mut self,
        server: &Arc<ServerContext<B>>,
        batch: &[Starting],
        deadline: Instant,
    ) {
        let (Starting { position, is_call, shard, .. }, backend) = (batch[0], &server.backend);
        let turn = self.turn_at(position);
        batch.iter().for_each(|it| {
            self.requests[it.position].access.call_shard = shard.filter(|_| is_call)
        });
        let members = Vec::from_iter(batch.iter().map(|it| self.requests[it.position].member()));
        if let Some(write) = members.iter().find(|it| it.is_write()) {
            self.send_parcels_before(backend, *write);
        }
        if batch.len() == 1 {
            let work = &mut self.requests[position].work;
            *work = Work::Compound(match work.take() {
                Work::WaitingCommand { command, .. } => run_call(server, command, turn, deadline),
                Work::WaitingCompound { compound, .. } => run_compound(server, *compound, deadline),
                _ => unreachable!("it waits"),
            });
            return;
        }
        let result = match is_call {
            true => {
                BatchResult::start_call(server, &members, self.call_limit.clone(), turn, deadline)
            }
            false => BatchResult::start_write(backend, &members, has_format_22(backend), deadline),
        };
        for (at, member) in batch.iter().enumerate() {
            let request = &mut self.requests[member.position];
            // Never repeat a read of a batch: it would see the later writes.
            request.read_retry = None;
            let waiting = Box::new(request.work.take());
            request.work = Work::InBatch { waiting, result: result.clone(), at };
        }
    }
}

fn has_format_22(backend: &impl Backend) -> bool {
    backend.router().is_some_and(|router| router.cluster().has_format(FORMAT_22))
}

/// The index from which all writes among `operations` fit one kind of parcel. Only those may join, because a parcel
/// leaves after the writes that start alone.
fn last_run(operations: &[Operation]) -> usize {
    let mut kind = None;
    let ends_run = |operation: &Operation| {
        operation.is_write()
            && Router::parcel_kind(operation).is_none_or(|own| *kind.get_or_insert(own) != own)
    };
    operations.iter().rposition(ends_run).map_or(0, |at| at + 1)
}
