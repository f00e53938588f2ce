//! Parcels: plain `SET`s of one shard that start together, sent as one operation.
//!
//! Routing, admitting, forwarding and answering a small request costs more than executing it. So the puts of a shard
//! travel like an `MSET`, which the router retries like any other write. A parcel never waits to fill, so a connection's
//! turn bounds its size.
//!
//! Invariants:
//!
//! * Only requests that may run concurrently share a parcel, so no key is written twice in it.
//! * If a parcel is refused for a reason that may not hold for all its requests, each is sent alone, with the same deadline.
//! * A write that may have taken effect is never sent again from here. If a parcel is in doubt, so are all its requests.
//!
//! What is absent: isolation from locks. A parcel waits as a whole while a transaction holds one of its keys.

use super::write_batch::may_succeed_alone;
use crate::backend::Backend;
use bytes::Bytes;
use flotilla_router::RouteError;
use flotilla_shard::{
    Answer, BatchChange, Condition, Expiry, GroupId, Operation, Write, WriteOutcome,
};
use parking_lot::Mutex;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Instant;

/// The fewest requests in a parcel. Smaller parcels cost as much as they save.
pub const REQUESTS_MIN: usize = 8;

/// The most bytes of a request in a parcel. The cost of larger ones lies in their bytes.
const REQUEST_BYTES_MAX: usize = 2 << 10;

/// The key of a request that may join a parcel.
pub fn key_of(operation: &Operation) -> Option<&Bytes> {
    match operation {
        Operation::Write(Write::Put {
            key,
            value,
            condition: Condition::Always,
            return_previous: false,
            expiry: Expiry::Never,
        }) => (key.len() + value.len() <= REQUEST_BYTES_MAX).then_some(key),
        _ => None,
    }
}

/// The requests for one shard.
struct Contents {
    shard: GroupId,
    count: usize,
    /// The position of their parcel, once they have one.
    parcel: Option<usize>,
}

/// The position of a parcel, and that of a request in it.
type Place = (usize, usize);

/// Operations in flight.
pub struct Started<P> {
    /// The place of each operation; `None` if it travels alone.
    pub places: Vec<Option<Place>>,
    pub parcels: Vec<Parcel<P>>,
    /// The futures of the operations that travel alone, in their order.
    pub alone: std::vec::IntoIter<P>,
}

/// Starts `operations`. `shards` has the shard of each one for which [`key_of`] has a key.
pub fn start<B: Backend>(
    backend: &B,
    mut operations: Vec<Operation>,
    shards: &[Option<GroupId>],
    deadline: Instant,
) -> Started<B::Pending> {
    let (packed, places) = pack(&operations, shards);
    if !packed.is_empty() {
        let mut places = places.iter();
        operations.retain(|_| places.next().is_some_and(Option::is_none));
        let batches =
            packed.iter().cloned().map(|changes| Write::Batch { changes, if_all_absent: false });
        operations.splice(0..0, batches.map(Operation::Write));
    }
    let mut alone = backend.start_all(operations, deadline).into_iter();
    let parcel = |(puts, pending)| Parcel::new(backend.clone(), puts, pending, deadline);
    let parcels = packed.into_iter().zip(&mut alone).map(parcel).collect();
    Started { places, parcels, alone }
}

/// The puts of each parcel, and [`Started::places`].
fn pack(
    operations: &[Operation],
    shards: &[Option<GroupId>],
) -> (Vec<Vec<BatchChange>>, Vec<Option<Place>>) {
    let mut all: Vec<Contents> = Vec::with_capacity(operations.len());
    let count = |shard: &Option<GroupId>| {
        let shard = (*shard)?;
        let known = all.iter().position(|it| it.shard == shard);
        let index = known.unwrap_or_else(|| {
            all.push(Contents { shard, count: 0, parcel: None });
            all.len() - 1
        });
        all[index].count += 1;
        Some((index, all[index].count - 1))
    };
    let mut places: Vec<_> = shards.iter().map(count).collect();
    let mut packed: Vec<Vec<BatchChange>> = Vec::new();
    for contents in all.iter_mut().filter(|it| it.count >= REQUESTS_MIN) {
        contents.parcel = Some(packed.len());
        packed.push(Vec::with_capacity(contents.count));
    }
    for (operation, place) in operations.iter().zip(&mut places) {
        *place = place.and_then(|(index, at)| Some((all[index].parcel?, at)));
        let Some((parcel, _)) = *place else { continue };
        let Operation::Write(Write::Put { key, value, .. }) = operation else {
            unreachable!("only puts have a shard")
        };
        packed[parcel].push(BatchChange::Put { key: key.clone(), value: value.clone() });
    }
    (packed, places)
}

/// The operation that was packed as `change`.
fn unpack(change: BatchChange) -> Operation {
    let BatchChange::Put { key, value } = change else { unreachable!("only puts are packed") };
    let (condition, expiry) = (Condition::Always, Expiry::Never);
    Operation::Write(Write::Put { key, value, condition, return_previous: false, expiry })
}

/// A parcel in flight; its requests hold clones.
pub struct Parcel<P>(Arc<Mutex<State<P>>>);

enum State<P> {
    Pending(Pin<Box<dyn Future<Output = State<P>> + Send>>),
    /// All requests have this result.
    Same(Result<Answer, RouteError>),
    /// The requests were sent again. Each takes its future once.
    Alone(Vec<Option<Box<P>>>),
}

/// What a request gets from its parcel.
pub enum Share<P> {
    Result(Result<Answer, RouteError>),
    /// The request is in flight again, alone.
    Alone(Box<P>),
}

impl<P> Clone for Parcel<P> {
    fn clone(&self) -> Self {
        Parcel(self.0.clone())
    }
}

impl<P> Parcel<P> {
    fn new<B>(backend: B, puts: Vec<BatchChange>, pending: P, deadline: Instant) -> Parcel<P>
    where
        B: Backend<Pending = P>,
        P: Future<Output = Result<Answer, RouteError>> + Send + Unpin + 'static,
    {
        let ended = async move {
            match pending.await {
                Ok(Answer::Written(WriteOutcome::Batch { version, written })) => {
                    let outcome = WriteOutcome::Put { version, written, previous: None };
                    State::Same(Ok(Answer::Written(outcome)))
                }
                result if may_succeed_alone(&result) => {
                    let alone = backend.start_all(puts.into_iter().map(unpack).collect(), deadline);
                    State::Alone(alone.into_iter().map(|it| Some(Box::new(it))).collect())
                }
                result => State::Same(result),
            }
        };
        Parcel(Arc::new(Mutex::new(State::Pending(Box::pin(ended)))))
    }

    /// Takes the share of the request at this position.
    pub fn poll(&self, at: usize, context: &mut Context<'_>) -> Poll<Share<P>> {
        let mut state = self.0.lock();
        if let State::Pending(ended) = &mut *state {
            *state = ready!(ended.as_mut().poll(context));
        }
        Poll::Ready(match &mut *state {
            State::Pending(_) => unreachable!("it has just been replaced"),
            State::Same(result) => Share::Result(result.clone()),
            State::Alone(all) => Share::Alone(all[at].take().expect("a share is taken once")),
        })
    }
}
