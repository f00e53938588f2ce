//! Requests of simulated clients to the nodes, and their outcomes.
//!
//! What is absent: the choice of operations (`clients`).

use std::time::Duration;

use bytes::Bytes;
use flotilla_shard::{Answer, Consistency, Operation, WriteOutcome};

use flotilla_router::{Caller, LocalShards};
use futures_util::{FutureExt, TryFutureExt};

use super::World;
use crate::judge::ledger::{self, Kind};
use crate::sim::clients::{Call, Outcome, ResponseFuture};
use crate::sim::clock::{MILLISECOND, nanos};
use crate::sim::state::{Phase, SimEvent};

/// The longest pause before a client retries a write with the same request id.
const RETRY_PAUSE_MAX: Duration = Duration::from_millis(500);

/// The least timeout of a retry after the load has ended. A write in doubt is repeated until it succeeds, and a call over
/// several shards may need more round trips for its pages than fit into a short timeout.
const LAST_RETRY_PATIENCE: Duration = Duration::from_secs(5);

/// The longest time for which a parcel stays open.
const PARCEL_WAIT_MAX: Duration = Duration::from_millis(100);

impl World {
    /// Lets a client start its next operation, or retry the current one.
    pub(super) fn go_on(&mut self, number: usize) {
        if self.clients[number].asked.is_some() {
            return;
        }
        if self.clients[number].call.is_some() {
            return self.ask(number);
        }
        if !matches!(self.phase, Phase::Faults | Phase::Healed | Phase::QuorumLoss) {
            return;
        }
        let at = self.clients[number].at;
        let wall_ms = self.nodes[at].clock.wall_ms(self.sim.now);
        let request = self.number_request();
        let (keys, options) = (&self.keys, &self.sim.options);
        let call = self.clients[number].choose(keys, options, request, wall_ms);
        self.call(number, call);
    }

    /// A client reads a key after the load has ended.
    pub(super) fn read_last(&mut self, number: usize, key: Bytes) {
        let request = self.number_request();
        let call = self.clients[number].last_read(key, &self.keys, request);
        self.call(number, call);
    }

    fn number_request(&mut self) -> u64 {
        self.requests += 1;
        self.requests
    }

    fn call(&mut self, number: usize, mut call: Call) {
        call.called = self.history_clock.stamp(self.sim.now);
        self.sim.judges.request_began(call.request, self.sim.now / MILLISECOND);
        for counter in call.counted(&self.keys) {
            self.sim.judges.increment_asked(&counter);
        }
        self.sim.count("operations");
        self.clients[number].call = Some(call);
        self.ask(number);
    }

    /// Sends the request through the client's node, or through another node if the client's node is
    /// down.
    fn ask(&mut self, number: usize) {
        let nodes = self.nodes.len();
        let is_up = |at: &usize| {
            let node = &self.nodes[*at];
            node.life.is_some() && node.paused_until <= self.sim.now
        };
        let first = self.clients[number].at;
        let Some(at) = (0..nodes).map(|more| (first + more) % nodes).find(is_up) else {
            let delay = self.sim.delay(RETRY_PAUSE_MAX);
            self.sim.after(delay, SimEvent::Client(number));
            return;
        };
        self.clients[number].at = at;
        let patience = match self.phase {
            Phase::Quiet => self.sim.options.patience.max(LAST_RETRY_PATIENCE),
            _ => self.sim.options.patience,
        };
        let client = &mut self.clients[number];
        let call = client.call.as_ref().expect("it is about to be asked");
        let (operation, origin): (Operation, _) = (call.operation.clone(), call.origin);
        let mut asked = None;
        if self.parcels_leave <= self.sim.now {
            self.parcels_leave =
                self.sim.now + nanos(self.sim.options.think_max.min(PARCEL_WAIT_MAX));
        }
        let wait = Duration::from_nanos(self.parcels_leave - self.sim.now);
        self.with_incarnation(at, None, |life, sim, now| {
            let deadline = now.instant + patience;
            asked = Some::<ResponseFuture>(match (origin, operation) {
                (Some(origin), operation) => {
                    Box::pin(life.router.start_as(origin, operation, deadline))
                }
                (None, Operation::GetMany { keys }) => {
                    Box::pin(life.router.get_many(keys, deadline).map_ok(Answer::Values))
                }
                (None, operation) if sim.options.embedding.surroundings.has_parcels => {
                    match life.router.join_parcel(operation, Caller::Program, 64, deadline + wait) {
                        Ok(item) => {
                            // The lane is slow to send a new parcel, so that others join it.
                            let tasks = life.mailbox.take_tasks();
                            if tasks.is_empty() {
                                sim.count("requests that joined another in a parcel");
                            }
                            for task in tasks {
                                life.mailbox.spawn(
                                    life.router.environment().after(wait).then(|_| task).boxed(),
                                );
                            }
                            Box::pin(item)
                        }
                        Err(operation) => Box::pin(life.router.start(operation, deadline)),
                    }
                }
                // Half of the clients first try a direct read, as a program that embeds the node
                // does.
                (None, operation) => match number
                    .is_multiple_of(2)
                    .then(|| life.router.read_directly(&operation, Consistency::Linearizable, true))
                    .flatten()
                {
                    Some(answer) => {
                        sim.count("direct reads");
                        Box::pin(std::future::ready(Ok(answer)))
                    }
                    None => Box::pin(life.router.start(operation, deadline)),
                },
            });
            true
        });
        // The node may crash in this step; then the request was not sent.
        match asked {
            Some(asked) if self.nodes[at].life.is_some() => {
                self.clients[number].asked = Some(asked);
                self.wake(number);
            }
            _ => self.sim.after(RETRY_PAUSE_MAX, SimEvent::Client(number)),
        }
    }

    /// Polls a client's request for its response.
    pub(super) fn wake(&mut self, number: usize) {
        let at = self.clients[number].at;
        if self.clients[number].asked.is_none() {
            return;
        }
        // The router retries while its future is polled, and reads its node's clock, so update that
        // clock first.
        let mut result = None;
        let client = &mut self.clients[number];
        let node = &mut self.nodes[at];
        if let Some(life) = &mut node.life {
            life.reading.set(&node.clock, self.sim.now);
            result = client.poll();
        }
        self.settle(at);
        if let Some(result) = result {
            let outcome = self.clients[number].judge(result);
            self.end(number, &outcome);
        }
    }

    /// Ends the requests in flight through the node `at`, which went down, and moves its clients to
    /// the next node.
    pub(super) fn cut_off_clients(&mut self, at: usize) {
        for number in 0..self.clients.len() {
            if self.clients[number].at != at {
                continue;
            }
            if let Some(outcome) = self.clients[number].cut_off() {
                self.sim.count("operations whose node died");
                self.end(number, &outcome);
            }
            self.clients[number].at = (at + 1) % self.nodes.len();
        }
    }

    fn end(&mut self, number: usize, outcome: &Outcome) {
        if matches!(outcome, Outcome::Again) {
            self.sim.count("writes repeated under their name");
            // Retry through a random node.
            let nodes = self.nodes.len() as u64;
            self.clients[number].at = self.sim.random.below(nodes) as usize;
            let delay = self.sim.delay(RETRY_PAUSE_MAX);
            self.sim.after(delay, SimEvent::Client(number));
            return;
        }
        let call = self.clients[number].call.take().expect("it was asked");
        self.report_counter(&call, outcome);
        // The trace gets a fixed number for each kind, so that rewording the report leaves hashes alone.
        let (kind, number_of_kind) = match outcome {
            Outcome::Done(_) => ("operations done", 15),
            Outcome::NoEffect => ("operations certainly without effect", 35),
            Outcome::Unknown => ("operations of unknown outcome", 29),
            Outcome::Again => unreachable!("it goes on"),
        };
        self.sim.count(kind);
        self.sim.judges.request_ended(call.request);
        let now = self.sim.now;
        self.sim.trace.note(&[now, number as u64, call.request, number_of_kind]);
        let operation = call.operation.clone();
        self.sim.trace.describe(now, format_args!("client {number} {operation:?}: {outcome:?}"));
        let returned = self.history_clock.stamp(now);
        if let (Some(counter), Outcome::Done(Answer::Written(WriteOutcome::Number(sum)))) =
            (&call.counter, outcome)
            // Counters that are lists are not checked in backups.
            && self.keys.all().0.contains(counter)
        {
            let sum = u64::try_from(*sum).unwrap_or(u64::MAX);
            self.sim.judges.increment_lasted(counter, sum, call.called, returned);
        }
        self.report_business(&call, outcome, returned);
        for line in call.history_lines(outcome, &mut self.keys, returned) {
            self.history.push((self.history.len() + 1, line));
        }
        if self.phase == Phase::Reading {
            return;
        }
        let think = self.sim.delay(self.sim.options.think_max);
        self.sim.after(think, SimEvent::Client(number));
    }

    fn report_business(&mut self, call: &Call, outcome: &Outcome, returned: u64) {
        let Some(business) = &call.business else { return };
        let (judges, bank) = (&mut self.sim.judges, &self.keys.bank);
        let answer = match outcome {
            Outcome::Done(answer) => answer,
            Outcome::NoEffect => {
                return call
                    .counted(&self.keys)
                    .iter()
                    .for_each(|key| judges.increment_refused(key));
            }
            _ => return,
        };
        let (seen, is_transfer) = (bank.seen(business, answer), business.is_transfer);
        for (account, value) in &seen {
            let (key, count) = (&bank.keys()[*account], ledger::count(*value));
            if is_transfer {
                judges.increment_answered(key, count);
            } else if self.phase == Phase::Reading {
                judges.counter_ended_at(key, count);
            }
        }
        self.sim.count(if is_transfer { "transfers" } else { "reads of accounts" });
        let kind = match call.operation {
            _ if is_transfer => Kind::Transfer,
            Operation::GetMany { .. } => Kind::Looks,
            _ => Kind::Read,
        };
        self.ledger.push(ledger::Transaction { called: call.called, returned, kind, seen });
    }

    fn report_counter(&mut self, call: &Call, outcome: &Outcome) {
        let Some(counter) = &call.counter else {
            if let (Phase::Reading, Outcome::Done(Answer::Value(entry)), Operation::Get { key }) =
                (self.phase, outcome, &call.operation)
                && self.keys.all().0.contains(key)
            {
                let value = entry.as_ref().map_or(Some(0), |entry| {
                    std::str::from_utf8(&entry.value).ok().and_then(|text| text.parse().ok())
                });
                // A value that is not a number is found by the linearizability checker.
                if let Some(value) = value {
                    self.sim.judges.counter_ended_at(key, value);
                }
            }
            return;
        };
        match outcome {
            Outcome::Done(Answer::Written(WriteOutcome::Number(sum))) => {
                let sum = u64::try_from(*sum).unwrap_or(u64::MAX);
                self.sim.judges.increment_answered(counter, sum);
            }
            Outcome::NoEffect => self.sim.judges.increment_refused(counter),
            _ => {}
        }
    }
}
