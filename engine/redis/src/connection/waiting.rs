//! Requests that wait inside the pipeline for earlier ones on their keys.

use super::access::{Access, Keys};
use super::pipeline::Pipeline;
use super::pipeline::call_batch::GatheredResult;
use super::pipeline::keys::ByHash;
use super::pipeline::request::{Repeatable, Work};
use super::pipeline::write_batch::{MergedResult, MergedWrite};
use crate::backend::Backend;
use crate::commands::blocking::may_block;
use crate::commands::call::run_call;
use crate::commands::plan::Plan;
use crate::context::Context;
use flotilla_shard::Operation;
use std::sync::Arc;
use std::time::Instant;

impl<B: Backend> Pipeline<B> {
    /// True if a request that [`Pipeline::admits`] refuses may wait inside, without delaying those that follow.
    pub fn lets_wait(&self, plan: &Plan, access: &Access) -> bool {
        let is_after_all =
            self.requests.front().is_some_and(|request| request.access.keys == Keys::All);
        let may_wait = match plan {
            Plan::Single { .. } => true,
            Plan::Call(it) => it.sole_command().is_some() && !may_block(it),
            _ => false,
        };
        may_wait && access.keys.as_slice().len() == 1 && !is_after_all
    }

    /// True if the first request waits: then others on its key have just ended.
    pub fn is_waiting(&self) -> bool {
        matches!(self.requests.front(), Some(first) if first.is_waiting())
    }

    /// Lets queued requests wait as well, with their operations, so that they leave together with later ones on
    /// their keys.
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

    /// Starts all requests that wait and whose keys have no other requests in flight.
    pub fn start_waiting(&mut self, server: &Arc<Context<B>>, deadline: Instant) {
        let (mut together, mut alone) = (Vec::new(), Vec::new());
        let mut operations = Vec::new();
        for (merged, positions) in self.merge() {
            if merged.has_commands() {
                self.start_commands(server, &positions, deadline);
            } else if merged.is_worth_it() {
                operations.push(merged.into_operation());
                together.push(positions);
            } else {
                // The first one is compared as well, which does no harm.
                let are_concurrent = positions.len() > 1;
                alone.extend(positions.into_iter().map(|at| (at, are_concurrent)));
            }
        }
        operations.extend(alone.iter().map(|(at, _)| self.requests[*at].operation()));
        if operations.is_empty() {
            return;
        }
        let mut pendings = server.backend.start_all(operations, deadline).into_iter();
        let mut next = || pendings.next().expect("every started operation has a future");
        for positions in together {
            let result = MergedResult::new(next());
            for (at, request) in positions.into_iter().enumerate() {
                let result = result.clone();
                // Repeated, a read would see the writes behind it.
                self.requests[request].repeatable = None;
                self.requests[request].begin(|writer, operation| Work::Merged {
                    writer,
                    operation,
                    result,
                    at,
                });
            }
        }
        for (at, is_concurrent) in alone {
            let (pending, request) = (next(), &mut self.requests[at]);
            let operation = is_concurrent.then(|| request.operation());
            request.repeatable = operation.as_ref().and_then(Repeatable::of_operation);
            request.begin(|writer, _| Work::Single(writer, pending));
        }
    }

    /// Starts the requests at these positions, of which at least one is a command on a collection.
    fn start_commands(&mut self, server: &Arc<Context<B>>, positions: &[usize], deadline: Instant) {
        if let [at] = positions {
            let work = &mut self.requests[*at].work;
            let Work::WaitingCommand { command, .. } = work.take() else {
                unreachable!("it waits")
            };
            *work = Work::Compound(run_call(server, command, deadline));
            return;
        }
        let members = positions.iter().filter_map(|at| Some(self.requests[*at].work.waiting()?.0));
        let result = GatheredResult::start(server, members, deadline);
        for (at, position) in positions.iter().enumerate() {
            let request = &mut self.requests[*position];
            // Repeated, a read would see the writes behind it.
            request.repeatable = None;
            let waiting = Box::new(request.work.take());
            request.work = Work::Gathered { waiting, result: result.clone(), at };
        }
    }

    /// The operations that can start now: those on each key, with the positions of their requests.
    fn merge(&mut self) -> Vec<(MergedWrite, Vec<usize>)> {
        let mut found: Vec<(MergedWrite, Vec<usize>)> = Vec::new();
        // By key the place in `found`; `None` if the key is busy.
        let mut places: ByHash<Option<usize>> = ByHash::default();
        for (at, request) in self.requests.iter().enumerate() {
            let Some((member, is_alone)) = request.work.waiting() else {
                if !request.work.is_answered() || request.repeatable.is_some() {
                    places.extend(request.access.keys.as_slice().iter().map(|key| (*key, None)));
                }
                continue;
            };
            let keys = request.access.keys.as_slice();
            let [key] = keys else {
                // On several keys: by itself, once all of them are free.
                let is_free = keys.iter().all(|key| !places.contains_key(key));
                places.extend(keys.iter().map(|key| (*key, None)));
                if is_free {
                    found.push((MergedWrite::of(member), vec![at]));
                }
                continue;
            };
            let place = places.entry(*key).or_insert_with(|| {
                found.push((MergedWrite::default(), Vec::new()));
                Some(found.len() - 1)
            });
            let Some(index) = *place else { continue };
            let (merged, positions) = &mut found[index];
            if !merged.admits(member) || (is_alone && merged.len() > 0) {
                *place = None;
                continue;
            }
            merged.push(member);
            positions.push(at);
            if is_alone {
                *place = None;
            }
        }
        found
    }
}
