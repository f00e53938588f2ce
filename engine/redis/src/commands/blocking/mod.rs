//! Runs a blocking command on its client's node: makes an attempt, waits for a turn in the wait
//! queues, and tries again.
//!
//! | file | subject |
//! | --- | --- |
//! | `spec` | the command's keys, and the wait queue that it joins |
//! | `queues` | the client's entries in the wait queues at the leaders |
//!
//! Invariants:
//!
//! * Only an attempt takes an element. It is an ordinary write, deduplicated by its request id. No
//!   attempt starts once a client that has waited is known to have disconnected.
//! * An attempt in flight is awaited before replying to a timeout, `CLIENT UNBLOCK`, lost
//!   permissions or a shutdown.
//! * While other clients wait for one of its keys, the command takes an element only in its turn.
//! * A pop leaves a key alone while an earlier key in another shard has elements, for at most
//!   [`PREFERENCE_TIME`].
//! * The command times out only after an attempt has found nothing.
//!
//! What is absent: the commands (`collections`), and what the leader does with an attempt (`call::attempt`).

mod queues;
mod spec;

use super::answer::{CompoundAnswer, CompoundFuture};
use super::call::{CallPlan, run_call};
use super::table;
use crate::backend::Backend;
use crate::call::{Attempt, AttemptResult, CallPart};
use crate::clients::Client;
use crate::clients::blocked::Interrupt;
use crate::codec::{Arguments, Replies};
use crate::context::ServerContext;
use crate::error::{CommandError, ErrorKind};
use bytes::{Bytes, BytesMut};
use flotilla_router::RouteError;
use flotilla_shard::admission::ReplyTurn;
use flotilla_shard::collection::Kind;
use queues::WaitQueues;
use spec::{BlockingSpec, KeyLayout};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

/// An attempt's timeout as a multiple of the request timeout. It is longer because an element may
/// be lost if the outcome stays unknown.
const ATTEMPT_TIMEOUTS: u32 = 6;

/// The pause before retrying an attempt that had no effect but did not find the keys empty.
const PAUSE: Duration = Duration::from_millis(100);

/// For this long, a command that has not waited yet is executed even if its client has half-closed
/// the connection.
const FIRST_ATTEMPT_TIME: Duration = Duration::from_millis(250);

/// The longest time that a client keeps a turn unused because it prefers a key in another shard. A
/// leader waits half a second for a client to use its turn.
const PREFERENCE_TIME: Duration = Duration::from_millis(400);

/// After this time such a client gives its turn back, once. Two clients that prefer opposite keys may
/// each hold the turn that the other one waits for.
const GIVE_BACK_AFTER: Duration = Duration::from_millis(50);

/// How often such a client checks whether other clients have emptied the key that it prefers.
const PREFERENCE_INTERVAL: Duration = Duration::from_millis(10);

/// Failed attempts on single keys before a pop over several shards locks all its keys.
const SPREAD_ATTEMPTS: usize = 8;

/// The most keys for which a command waits.
const KEYS_MAX: usize = 10_000;

const TOO_MANY_KEYS: CommandError =
    CommandError::fixed("ERR a blocking command may wait for at most 10000 keys");
const UNBLOCKED: CommandError =
    CommandError::fixed("UNBLOCKED client unblocked via CLIENT UNBLOCK");

/// Why a blocking command ends without a reply from a leader.
enum WaitError {
    Failed(CommandError),
    Interrupted(Interrupt),
}

impl WaitError {
    fn of_read(error: RouteError) -> WaitError {
        WaitError::Failed(CommandError::of_route(&error, false))
    }
}

/// A blocking command in progress.
struct Waiter<B> {
    context: Arc<ServerContext<B>>,
    client: Arc<Client>,
    /// The plan of the command, from which the call of each attempt is derived.
    call: Box<CallPlan>,
    reply_turn: ReplyTurn,
    arguments: Vec<Bytes>,
    spec: BlockingSpec,
    begun: Instant,
    /// From this time on, no attempt is made if the client has disconnected. `None`: at any time.
    cancellable_from: Option<Instant>,
}

/// True if the call is a single command outside a transaction, and may block.
pub fn may_block(call: &CallPlan) -> bool {
    call.sole_command().is_some_and(|arguments| {
        table::find(arguments.get(0)).is_some_and(|command| command.has_flag("blocking"))
            && BlockingSpec::of(&arguments.to_vec()).is_some()
    })
}

/// Copies a command that may block out of the receive buffer, which may have grown for an earlier large request.
pub fn detach_blocking(call: &mut CallPlan) {
    call.keys.iter_mut().for_each(flotilla_shard::codec::detach);
    if let [CallPart::Command { arguments, .. }] = &mut call.request.parts[..] {
        *arguments = arguments.detached(usize::MAX);
    }
}

/// Executes a command for which [`may_block`] is true.
pub fn run_blocking<B: Backend>(
    context: &Arc<ServerContext<B>>,
    client: &Arc<Client>,
    call: Box<CallPlan>,
    reply_turn: ReplyTurn,
) -> CompoundFuture {
    let arguments = call.sole_command().map(Arguments::to_vec).unwrap_or_default();
    let spec = BlockingSpec::of(&arguments).expect("only commands that may block come here");
    let (context, client, begun) = (context.clone(), client.clone(), Instant::now());
    let cancellable_from = Some(begun + FIRST_ATTEMPT_TIME);
    let mut waiter =
        Waiter { context, client, call, reply_turn, arguments, spec, begun, cancellable_from };
    Box::pin(async move {
        let mut out = BytesMut::new();
        match waiter.run().await {
            Ok(reply) => return Ok(CompoundAnswer::Encoded(reply)),
            Err(WaitError::Failed(error)) => return Err(error),
            Err(WaitError::Interrupted(Interrupt::Error)) => return Err(UNBLOCKED),
            Err(WaitError::Interrupted(Interrupt::Stopping)) => return Err(CommandError::STOPPING),
            Err(WaitError::Interrupted(Interrupt::Denied)) => {
                return Err(CommandError::RIGHTS_LOST);
            }
            Err(WaitError::Interrupted(Interrupt::Dismissed | Interrupt::Gone)) => {
                waiter.client.blocked.note_abandoned();
            }
            Err(WaitError::Interrupted(Interrupt::Timeout)) => {
                Replies::new(&mut out, waiter.call.request.protocol).null_array();
            }
        }
        Ok(CompoundAnswer::Encoded(out.freeze()))
    })
}

impl<B: Backend> Waiter<B> {
    async fn run(&mut self) -> Result<Bytes, WaitError> {
        if self.spec.keys.len() > KEYS_MAX {
            return Err(WaitError::Failed(TOO_MANY_KEYS));
        }
        let keys: Vec<_> = self.spec.keys.clone().map(|at| self.key(at)).collect();
        let BlockingSpec { queue, takes, .. } = self.spec.clone();
        let mut queues = WaitQueues::new(self.context.clone(), keys, queue, takes);
        let (timeout, arguments) = match self.begin(&mut queues).await? {
            AttemptResult::Replied(reply) => return Ok(reply),
            AttemptResult::FoundNothing { timeout, arguments } => (timeout, arguments),
            AttemptResult::LeftToOthers => {
                return Err(WaitError::Failed(CommandError::unexpected_answer()));
            }
        };
        if let Some(arguments) = arguments {
            let spec = BlockingSpec::of(&arguments).ok_or_else(CommandError::unexpected_answer);
            (self.spec, self.arguments) = (spec.map_err(WaitError::Failed)?, arguments);
        }
        self.cancellable_from = None;
        self.wait(&mut queues, timeout.and_then(|it| self.begun.checked_add(it))).await
    }

    fn key(&self, at: usize) -> Bytes {
        self.call.database.addressed(self.arguments[at].clone())
    }

    /// Tries until the command has its reply, or has found all keys empty.
    async fn begin(&self, queues: &mut WaitQueues<B>) -> Result<AttemptResult, WaitError> {
        let is_spread = queues.are_spread() && self.spec.layout != KeyLayout::Streams;
        if self.spec.queue.is_none() {
            return self.attempt_all(is_spread, true).await;
        }
        let deadline = self.begun + self.context.server.options.request_timeout;
        let is_behind = queues.arrive(deadline.into_std()).await;
        if !is_behind.map_err(WaitError::of_read)? {
            return self.attempt_all(is_spread, true).await;
        }
        loop {
            let may_wait = queues.turn().is_some_and(|key| !queues.preferred_to(&key).is_empty());
            let turn = tokio::select! {
                biased;
                interrupt = self.client.blocked.interrupted(Interrupt::Timeout), if may_wait => {
                    return Err(WaitError::Interrupted(interrupt));
                }
                turn = self.preferred_turn(queues) => turn,
            };
            if let Some(key) = turn {
                match self.attempt(Some(&key), true).await? {
                    replied @ AttemptResult::Replied(_) => return Ok(replied),
                    _ => queues.found_nothing(),
                }
            }
            match self.attempt_all(is_spread, false).await? {
                AttemptResult::LeftToOthers => {}
                attempted => return Ok(attempted),
            }
            // The client's turn comes soon, unless earlier waiters take all elements.
            tokio::select! {
                biased;
                interrupt = self.client.blocked.interrupted(Interrupt::Timeout) => {
                    return Err(WaitError::Interrupted(interrupt));
                }
                _ = timeout(PAUSE, queues.next_turn(|| ())) => {}
            }
        }
    }

    /// Makes an attempt in each of the client's turns, until there is a reply or the wait ends.
    async fn wait(
        &self,
        queues: &mut WaitQueues<B>,
        until: Option<Instant>,
    ) -> Result<Bytes, WaitError> {
        let (blocked, mut pause) = (&self.client.blocked, None);
        loop {
            let turn = async {
                if let Some(pause) = pause {
                    sleep_until(pause).await;
                }
                loop {
                    queues.next_turn(|| blocked.note_waiting()).await;
                    if let Some(key) = self.preferred_turn(queues).await {
                        return key;
                    }
                }
            };
            let key = tokio::select! {
                biased;
                interrupt = blocked.interrupted(Interrupt::Timeout) => {
                    return Err(WaitError::Interrupted(interrupt));
                }
                () = reached(until) => return Err(WaitError::Interrupted(Interrupt::Timeout)),
                key = turn => key,
            };
            match self.attempt(Some(&key), true).await {
                Ok(AttemptResult::Replied(reply)) if self.ends_wait(&reply, &key).await => {
                    return Ok(reply);
                }
                Ok(_) => queues.found_nothing(),
                Err(WaitError::Failed(error))
                    if matches!(error.kind, ErrorKind::TryAgain | ErrorKind::Busy) =>
                {
                    pause = Some(Instant::now() + PAUSE);
                }
                Err(end) => return Err(end),
            }
        }
    }

    /// The key on which to use a turn; `None` if the client has no turn, or has given it back.
    /// Cancel-safe.
    ///
    /// Shards give their turns independently, so the turn on a later key may come first although one
    /// write has filled an earlier key too. A read of both keys sees all of such a write.
    async fn preferred_turn(&self, queues: &mut WaitQueues<B>) -> Option<Bytes> {
        let (mut key, begun) = (queues.turn()?, Instant::now());
        let until = begun + PREFERENCE_TIME;
        while self.spec.pops.is_some() && Instant::now() < until {
            let mut keys = queues.preferred_to(&key);
            let earlier = keys.len();
            if earlier == 0 {
                break;
            }
            keys.push(key.clone());
            // An unavailable shard does not keep the client from the elements of others.
            let Ok(Ok(kinds)) = timeout_at(until, self.kinds(keys)).await else { break };
            match kinds.iter().position(|kind| *kind == self.spec.pops) {
                Some(first) if first == earlier => break,
                Some(_) if begun.elapsed() >= GIVE_BACK_AFTER && queues.give_back(&key) => {
                    return None;
                }
                Some(_) => {
                    let turn = timeout(PREFERENCE_INTERVAL, queues.earlier_turn(&key)).await;
                    key = turn.unwrap_or(key);
                }
                None => {
                    queues.found_nothing();
                    return None;
                }
            }
        }
        Some(key)
    }

    /// True if `reply` ends the wait. An error that only says that `key` now has another type does
    /// not: as in Redis, the client keeps waiting.
    async fn ends_wait(&self, reply: &Bytes, key: &Bytes) -> bool {
        let is_wrong_type = reply.starts_with(b"-WRONGTYPE");
        if !is_wrong_type || self.spec.layout != KeyLayout::Moved {
            return !is_wrong_type;
        }
        // If the source is a list, the error is about the destination.
        self.kinds(vec![key.clone()]).await.ok().is_none_or(|kinds| kinds == [Some(Kind::List)])
    }

    /// Makes an attempt on all keys of the command. A pop with keys in several shards first reads
    /// which key is the first that exists, and runs on that key alone: a transaction would lock all
    /// keys, blocking pushes and every other worker.
    async fn attempt_all(
        &self,
        is_spread: bool,
        may_take: bool,
    ) -> Result<AttemptResult, WaitError> {
        for _ in 0..if is_spread { SPREAD_ATTEMPTS } else { 0 } {
            let kinds = self.kinds(self.call.keys.clone()).await.map_err(WaitError::of_read)?;
            let first = kinds.iter().position(Option::is_some);
            match self.attempt(self.call.keys.get(first.unwrap_or(0)), may_take).await? {
                // Another client has emptied the key first.
                AttemptResult::FoundNothing { .. } if first.is_some() => {}
                attempted => return Ok(attempted),
            }
        }
        self.attempt(None, may_take).await
    }

    /// The types of `keys` at one moment.
    async fn kinds(&self, keys: Vec<Bytes>) -> Result<Vec<Option<Kind>>, RouteError> {
        let deadline = std::time::Instant::now() + self.context.server.options.request_timeout;
        let found = self.context.backend.get_within(keys, u64::MAX, true, deadline).await?;
        Ok(found.into_iter().map(|entry| Some(entry?.kind)).collect())
    }

    /// Runs the command once, for all its keys or for `only` one.
    async fn attempt(
        &self,
        only: Option<&Bytes>,
        may_take: bool,
    ) -> Result<AttemptResult, WaitError> {
        let at = only.and_then(|key| self.spec.keys.clone().find(|at| self.key(*at) == key));
        let (arguments, keys) = match at.filter(|_| self.spec.layout != KeyLayout::Moved) {
            Some(at) => (self.spec.narrowed(&self.arguments, at), vec![self.key(at)]),
            None => (self.arguments.clone(), self.call.keys.clone()),
        };
        let attempt = Attempt { database: self.call.database, arguments, may_take };
        let call = Box::new(self.call.with_part(CallPart::Attempt(attempt), keys));
        let time = self.context.server.options.request_timeout * ATTEMPT_TIMEOUTS;
        let gone = async {
            self.client.blocked.interrupted(Interrupt::Gone).await;
            if self.cancellable_from.is_some() {
                reached(self.cancellable_from).await;
            }
        };
        // The call starts only if the client is still connected. Dropping the future stops its
        // retries.
        let done = async {
            let deadline = (Instant::now() + time).into_std();
            run_call(&self.context, call, self.reply_turn.clone(), deadline).await
        };
        let answer = tokio::select! {
            biased;
            () = gone => return Err(WaitError::Interrupted(Interrupt::Gone)),
            answer = done => answer.map_err(WaitError::Failed)?,
        };
        let attempted = match answer {
            CompoundAnswer::Encoded(bytes) => AttemptResult::decode(bytes).ok(),
            _ => None,
        };
        attempted.ok_or_else(|| WaitError::Failed(CommandError::unexpected_answer()))
    }
}

/// Waits until `time`, or forever if it is `None`. Unlike a new timer, returns at once if `time`
/// has passed.
async fn reached(time: Option<Instant>) {
    match time {
        Some(time) if time <= Instant::now() => {}
        Some(time) => sleep_until(time).await,
        None => std::future::pending().await,
    }
}
