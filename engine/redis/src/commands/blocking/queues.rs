//! The entries of one blocked client in the wait queues of its keys, in whichever shards they lie.
//!
//! Each of these shards gets one long-polling request, which waits at its leader. The router repeats the request at a new
//! leader, and the ticket in it keeps the client's position in the queue.
//!
//! Invariant: when [`WaitQueues`] is dropped, the leaders are asked to pass the client's turns on.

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

/// The timeout of one long-polling request. The leader answers after three quarters of it, to show
/// that it is alive.
const REQUEST_TIME: Duration = Duration::from_secs(20);

/// The timeout of the request to leave a queue. A leader that has not received it by then has
/// skipped the client anyway.
const LEAVE_TIME: Duration = Duration::from_secs(1);

/// The pause after a request has failed.
const PAUSE: Duration = Duration::from_millis(100);

/// The entries of one blocked client in the wait queues of its keys.
pub struct WaitQueues<B: Backend> {
    server: Arc<ServerContext<B>>,
    queue: Bytes,
    takes: u32,
    /// The keys of the command, the preferred one first.
    keys: Vec<Bytes>,
    /// One entry per shard, in the order in which the command first names a key of it.
    shards: Vec<ShardWait<B::Pending>>,
    has_given_back: bool,
}

/// The client's wait for those of its keys that lie in one shard.
struct ShardWait<P> {
    waiter: u64,
    keys: Vec<Bytes>,
    ticket: u64,
    tried: u64,
    /// True once the leader has confirmed the client's queue entries, or has turned out to be
    /// unreachable.
    is_queued: bool,
    state: State<P>,
}

enum State<P> {
    /// The client is in no wait queue at this shard's leader.
    Outside,
    Due,
    Asked(P),
    Pausing(Pin<Box<Sleep>>),
    HasTurn(Turn),
}

impl<B: Backend> WaitQueues<B> {
    /// Creates the state without joining any queue yet. If `queue` is `None`, the client gets a
    /// private queue.
    pub fn new(
        server: Arc<ServerContext<B>>,
        keys: Vec<Bytes>,
        queue: Option<Bytes>,
        takes: u32,
    ) -> Self {
        let queue = queue.unwrap_or_else(|| format!("reader {:x}", rand::random::<u64>()).into());
        let shards = waits_by_shard(&server.backend, &keys, 0);
        WaitQueues { server, queue, takes, keys, shards, has_given_back: false }
    }

    /// True if the keys lie in several shards.
    pub fn are_spread(&self) -> bool {
        self.shards.len() > 1
    }

    /// Joins the queues in the shards where other clients already wait for the keys. Returns false
    /// if there is no such shard.
    ///
    /// # Errors
    ///
    /// [`RouteError`] if a shard does not answer.
    pub async fn arrive(&mut self, deadline: Instant) -> Result<bool, RouteError> {
        let mut at = 0;
        self.send_arrivals(0..self.shards.len(), deadline);
        while let Some(shard) = self.shards.get_mut(at) {
            let State::Asked(asked) = &mut shard.state else { unreachable!("all were asked") };
            match asked.await {
                Ok(Answer::Standing(standing)) => shard.note(standing),
                Err(RouteError::CrossShard) if shard.keys.len() > 1 => {
                    let count = self.divide(at);
                    self.send_arrivals(at..at + count, deadline);
                    continue;
                }
                Ok(_) => return Err(RouteError::Timeout { maybe_committed: false }),
                Err(error) => return Err(error),
            }
            at += 1;
        }
        Ok(self.shards.iter().any(|shard| shard.ticket != 0))
    }

    fn send_arrivals(&mut self, shards: std::ops::Range<usize>, deadline: Instant) {
        for at in shards {
            self.shards[at].state = State::Asked(self.ask(at, WaitStep::Arrive, deadline));
        }
    }

    fn ask(&self, at: usize, step: WaitStep, deadline: Instant) -> B::Pending {
        let ShardWait { waiter, keys, .. } = &self.shards[at];
        // One key is enough to route the request, even if the other keys have moved to another
        // shard.
        let keys = if step == WaitStep::Leave { keys[..1].to_vec() } else { keys.clone() };
        let wait =
            Wait { waiter: *waiter, keys, queue: self.queue.clone(), takes: self.takes, step };
        self.server.backend.start_wait(Operation::Wait(Box::new(wait)), deadline)
    }

    /// Regroups the keys of the entry at `at` after its shard was split. Returns the number of
    /// entries that replace it.
    fn divide(&mut self, at: usize) -> usize {
        self.leave(at);
        let ShardWait { keys, ticket, .. } = &self.shards[at];
        let mut shards = waits_by_shard(&self.server.backend, keys, *ticket);
        if shards.len() == 1 {
            // The shard map has changed again, so split the keys in half.
            shards = keys
                .chunks(keys.len().div_ceil(2))
                .map(|it| ShardWait::new(it.to_vec(), *ticket))
                .collect();
        }
        let count = shards.len();
        self.shards.splice(at..=at, shards);
        count
    }

    fn leave(&self, at: usize) {
        if !matches!(self.shards[at].state, State::Outside) {
            let asked = self.ask(at, WaitStep::Leave, Instant::now() + LEAVE_TIME);
            // The request is already sent once; the task retries it.
            if let Ok(runtime) = tokio::runtime::Handle::try_current() {
                runtime.spawn(asked);
            }
        }
    }

    /// The first key of the command on which the client has a turn.
    pub fn turn(&self) -> Option<Bytes> {
        let turns: BTreeSet<&Bytes> = self.shards.iter().filter_map(ShardWait::turn).collect();
        match turns.len() {
            0 | 1 => turns.first().map(|key| (*key).clone()),
            _ => self.keys.iter().find(|key| turns.contains(key)).cloned(),
        }
    }

    /// The keys that the command prefers to `key`, in shards that have given the client no turn. A
    /// shard that has given one has chosen among its own keys.
    pub fn preferred_to(&self, key: &Bytes) -> Vec<Bytes> {
        let without_turn = self.shards.iter().filter(|shard| shard.turn().is_none());
        let open: BTreeSet<&Bytes> = without_turn.flat_map(|shard| &shard.keys).collect();
        let earlier = self.keys.iter().take_while(|it| *it != key);
        earlier.filter(|it| open.contains(it)).cloned().collect()
    }

    /// Lets other clients have the turn on `key`, and rejoins that queue at the same position after a
    /// pause. False, without effect, if the command has done so before.
    pub fn give_back(&mut self, key: &Bytes) -> bool {
        let at = self.shards.iter().position(|shard| shard.turn() == Some(key));
        let Some(at) = at.filter(|_| !self.has_given_back) else { return false };
        self.leave(at);
        self.has_given_back = true;
        // A new id, so that a late `Leave` cannot remove the new entry.
        let shard = &mut self.shards[at];
        (shard.waiter, shard.state) = (rand::random(), State::Pausing(Box::pin(sleep(PAUSE))));
        true
    }

    /// The client has found nothing at the key that [`WaitQueues::turn`] returns.
    pub fn found_nothing(&mut self) {
        let key = self.turn();
        for shard in &mut self.shards {
            if let State::HasTurn(turn) = shard.state
                && shard.turn() == key.as_ref()
            {
                (shard.tried, shard.state) = (turn.number, State::Due);
            }
        }
    }

    /// Joins the queues of all keys and waits for a turn; returns its key. Calls `on_queued` once
    /// the client is in all queues. Cancel-safe.
    pub async fn next_turn(&mut self, on_queued: impl Fn()) -> Bytes {
        poll_fn(|context| {
            self.poll_shards(context);
            if self.shards.iter().all(|shard| shard.is_queued) {
                on_queued();
            }
            self.turn().map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }

    /// Keeps the turn on `key`, and waits for a turn on an earlier key; returns that. Cancel-safe.
    pub async fn earlier_turn(&mut self, key: &Bytes) -> Bytes {
        poll_fn(|context| {
            self.poll_shards(context);
            self.turn().filter(|first| first != key).map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }

    fn poll_shards(&mut self, context: &mut Context<'_>) {
        let mut at = 0;
        while at < self.shards.len() {
            at += usize::from(self.poll_shard(at, context).is_pending());
        }
    }

    /// Polls the wait in one shard. Ready if its state has changed.
    fn poll_shard(&mut self, at: usize, context: &mut Context<'_>) -> Poll<()> {
        let shard = &mut self.shards[at];
        match &mut shard.state {
            State::HasTurn(_) => return Poll::Pending,
            State::Outside | State::Due => {
                let ShardWait { ticket, tried, .. } = *shard;
                // Get a ticket before long-polling, so that the client keeps its position at a new
                // leader.
                let step = WaitStep::Stay { ticket, tried, waits: ticket != 0 };
                let asked = self.ask(at, step, Instant::now() + REQUEST_TIME);
                self.shards[at].state = State::Asked(asked);
            }
            State::Pausing(pause) => {
                ready!(pause.as_mut().poll(context));
                shard.state = State::Due;
            }
            State::Asked(asked) => match ready!(Pin::new(asked).poll(context)) {
                Ok(Answer::Standing(standing)) => shard.note(standing),
                Err(RouteError::CrossShard) if shard.keys.len() > 1 => _ = self.divide(at),
                // Retry after a pause: the client keeps waiting, as it would for an element.
                Ok(_) | Err(_) => {
                    (shard.is_queued, shard.state) = (true, State::Pausing(Box::pin(sleep(PAUSE))));
                }
            },
        }
        Poll::Ready(())
    }
}

impl<B: Backend> Drop for WaitQueues<B> {
    fn drop(&mut self) {
        (0..self.shards.len()).for_each(|at| self.leave(at));
    }
}

impl<P> ShardWait<P> {
    fn new(keys: Vec<Bytes>, ticket: u64) -> ShardWait<P> {
        ShardWait {
            waiter: rand::random(),
            keys,
            ticket,
            tried: 0,
            is_queued: false,
            state: State::Outside,
        }
    }

    /// The key on which the client has a turn in this shard.
    fn turn(&self) -> Option<&Bytes> {
        match self.state {
            State::HasTurn(turn) => Some(&self.keys[turn.key as usize]),
            _ => None,
        }
    }

    fn note(&mut self, Standing { ticket, turn }: Standing) {
        (self.ticket, self.is_queued) = (ticket, ticket != 0);
        self.state = match turn {
            Some(turn) => State::HasTurn(turn),
            None if ticket == 0 => State::Outside,
            None => State::Due,
        };
    }
}

/// Groups the keys by shard, without duplicates.
fn waits_by_shard<B: Backend>(
    backend: &B,
    keys: &[Bytes],
    ticket: u64,
) -> Vec<ShardWait<B::Pending>> {
    if let [key] = keys {
        return vec![ShardWait::new(vec![key.clone()], ticket)];
    }
    let (mut shards, mut by_start, mut seen) = (Vec::new(), BTreeMap::new(), BTreeSet::new());
    for key in keys.iter().filter(|key| seen.insert(*key)) {
        let start = backend.shard_range(key).map(|range| range.start);
        let at = *by_start.entry(start).or_insert_with(|| {
            shards.push(ShardWait::new(Vec::new(), ticket));
            shards.len() - 1
        });
        shards[at].keys.push(key.clone());
    }
    shards
}
