//! The places of one blocked client in the queues of its keys, in whichever shards they lie.
//!
//! Each shard has one request of it, which waits at the leader. The router repeats that at a new leader, and the ticket
//! in it keeps the client's place in the order.
//!
//! Invariant: when this is dropped, the leaders get a request to pass its turns on.

use crate::backend::Backend;
use crate::context::ServerContext;
use bytes::Bytes;
use flotilla_router::RouteError;
use flotilla_shard::{Answer, Operation, Standing, Turn, Wait, WaitStep};
use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};
use tokio::time::{Sleep, sleep};

/// The time of a request that waits. The leader answers after three quarters, which shows that it lives.
const REQUEST_TIME: Duration = Duration::from_secs(20);

/// A leader that has not got the last request by then has passed the client over anyway.
const LEAVE_TIME: Duration = Duration::from_secs(1);

/// The pause after a request has failed.
const PAUSE: Duration = Duration::from_millis(100);

/// See the module's documentation.
pub struct Places<B: Backend> {
    server: Arc<ServerContext<B>>,
    queue: Bytes,
    takes: u32,
    /// In the order of their first keys in the command.
    parts: Vec<Part<B::Pending>>,
}

/// The keys in one shard.
struct Part<P> {
    waiter: u64,
    keys: Vec<Bytes>,
    ticket: u64,
    tried: u64,
    /// The leader has confirmed its places, or cannot be reached.
    is_placed: bool,
    state: State<P>,
}

enum State<P> {
    /// The leader knows nothing of it.
    Outside,
    Due,
    Asked(P),
    Pausing(Pin<Box<Sleep>>),
    HasTurn(Turn),
}

impl<B: Backend> Places<B> {
    /// Takes no place yet. Without a `queue` the client has one of its own.
    pub fn new(
        server: Arc<ServerContext<B>>,
        keys: &[Bytes],
        queue: Option<Bytes>,
        takes: u32,
    ) -> Self {
        let queue = queue.unwrap_or_else(|| format!("reader {:x}", rand::random::<u64>()).into());
        let parts = parts_of(&server.backend, keys, 0);
        Places { server, queue, takes, parts }
    }

    /// True if the keys lie in several shards.
    pub fn are_spread(&self) -> bool {
        self.parts.len() > 1
    }

    /// Takes places in the shards where others wait for the keys already. False: there is none.
    ///
    /// # Errors
    ///
    /// [`RouteError`] if a shard does not answer.
    pub async fn arrive(&mut self, deadline: Instant) -> Result<bool, RouteError> {
        let mut at = 0;
        self.ask_arriving(0..self.parts.len(), deadline);
        while let Some(part) = self.parts.get_mut(at) {
            let State::Asked(asked) = &mut part.state else { unreachable!("all were asked") };
            match asked.await {
                Ok(Answer::Standing(standing)) => part.note(standing),
                Err(RouteError::CrossShard) if part.keys.len() > 1 => {
                    let count = self.divide(at);
                    self.ask_arriving(at..at + count, deadline);
                    continue;
                }
                Ok(_) => return Err(RouteError::Timeout { maybe_committed: false }),
                Err(error) => return Err(error),
            }
            at += 1;
        }
        Ok(self.parts.iter().any(|part| part.ticket != 0))
    }

    fn ask_arriving(&mut self, parts: std::ops::Range<usize>, deadline: Instant) {
        for at in parts {
            self.parts[at].state = State::Asked(self.ask(at, WaitStep::Arrive, deadline));
        }
    }

    fn ask(&self, at: usize, step: WaitStep, deadline: Instant) -> B::Pending {
        let Part { waiter, keys, .. } = &self.parts[at];
        // One key finds the shard, also if the others have left it.
        let keys = if step == WaitStep::Leave { keys[..1].to_vec() } else { keys.clone() };
        let wait =
            Wait { waiter: *waiter, keys, queue: self.queue.clone(), takes: self.takes, step };
        self.server.backend.start_wait(Operation::Wait(Box::new(wait)), deadline)
    }

    /// Divides a part whose shard was split, and returns the number of its successors.
    fn divide(&mut self, at: usize) -> usize {
        self.leave(at);
        let Part { keys, ticket, .. } = &self.parts[at];
        let mut parts = parts_of(&self.server.backend, keys, *ticket);
        if parts.len() == 1 {
            // The map has changed again.
            parts = keys
                .chunks(keys.len().div_ceil(2))
                .map(|it| Part::new(it.to_vec(), *ticket))
                .collect();
        }
        let count = parts.len();
        self.parts.splice(at..=at, parts);
        count
    }

    fn leave(&self, at: usize) {
        if !matches!(self.parts[at].state, State::Outside) {
            let asked = self.ask(at, WaitStep::Leave, Instant::now() + LEAVE_TIME);
            // The first attempt is sent already; the task makes further ones.
            if let Ok(runtime) = tokio::runtime::Handle::try_current() {
                runtime.spawn(asked);
            }
        }
    }

    /// The first key on which the client has a turn.
    pub fn turn(&self) -> Option<Bytes> {
        self.parts.iter().find_map(|part| match part.state {
            State::HasTurn(turn) => Some(part.keys[turn.key as usize].clone()),
            _ => None,
        })
    }

    /// The client has found nothing at the key that [`Places::turn`] returns.
    pub fn found_nothing(&mut self) {
        for part in &mut self.parts {
            if let State::HasTurn(turn) = part.state {
                (part.tried, part.state) = (turn.number, State::Due);
                return;
            }
        }
    }

    /// Takes all places, and waits for a turn. Calls `placed` once the client has them. May be dropped at any time.
    pub async fn next_turn(&mut self, placed: impl Fn()) -> Bytes {
        poll_fn(|context| {
            let mut at = 0;
            while at < self.parts.len() {
                at += usize::from(self.poll_part(at, context).is_pending());
            }
            if self.parts.iter().all(|part| part.is_placed) {
                placed();
            }
            self.turn().map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }

    /// Ready if the part has got into another state.
    fn poll_part(&mut self, at: usize, context: &mut Context<'_>) -> Poll<()> {
        let part = &mut self.parts[at];
        match &mut part.state {
            State::HasTurn(_) => return Poll::Pending,
            State::Outside | State::Due => {
                let Part { ticket, tried, .. } = *part;
                // A ticket is needed before the wait, for the next leader.
                let step = WaitStep::Stay { ticket, tried, waits: ticket != 0 };
                let asked = self.ask(at, step, Instant::now() + REQUEST_TIME);
                self.parts[at].state = State::Asked(asked);
            }
            State::Pausing(pause) => {
                ready!(pause.as_mut().poll(context));
                part.state = State::Due;
            }
            State::Asked(asked) => match ready!(Pin::new(asked).poll(context)) {
                Ok(Answer::Standing(standing)) => part.note(standing),
                Err(RouteError::CrossShard) if part.keys.len() > 1 => _ = self.divide(at),
                // The client waits on, as it would for an element.
                Ok(_) | Err(_) => {
                    (part.is_placed, part.state) = (true, State::Pausing(Box::pin(sleep(PAUSE))));
                }
            },
        }
        Poll::Ready(())
    }
}

impl<B: Backend> Drop for Places<B> {
    fn drop(&mut self) {
        (0..self.parts.len()).for_each(|at| self.leave(at));
    }
}

impl<P> Part<P> {
    fn new(keys: Vec<Bytes>, ticket: u64) -> Part<P> {
        Part {
            waiter: rand::random(),
            keys,
            ticket,
            tried: 0,
            is_placed: false,
            state: State::Outside,
        }
    }

    fn note(&mut self, Standing { ticket, turn }: Standing) {
        (self.ticket, self.is_placed) = (ticket, ticket != 0);
        self.state = match turn {
            Some(turn) => State::HasTurn(turn),
            None if ticket == 0 => State::Outside,
            None => State::Due,
        };
    }
}

/// The keys by shard, each once.
fn parts_of<B: Backend>(backend: &B, keys: &[Bytes], ticket: u64) -> Vec<Part<B::Pending>> {
    if let [key] = keys {
        return vec![Part::new(vec![key.clone()], ticket)];
    }
    let (mut parts, mut by_start, mut seen) = (Vec::new(), BTreeMap::new(), BTreeSet::new());
    for key in keys.iter().filter(|key| seen.insert(*key)) {
        let start = backend.shard_range(key).map(|range| range.start);
        let at = *by_start.entry(start).or_insert_with(|| {
            parts.push(Part::new(Vec::new(), ticket));
            parts.len() - 1
        });
        parts[at].keys.push(key.clone());
    }
    parts
}
