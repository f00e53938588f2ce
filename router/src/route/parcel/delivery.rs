//! A parcel in flight, and the futures of its requests.
//!
//! A task drives the parcel, so that its retries depend on none of its callers.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Instant;

use flotilla_shard::Answer;
use tokio::sync::oneshot;

use super::contents::{self, CAPACITY, Contents};
use super::{Address, Caller, OpenParcel};
use crate::core::RouterCore;
use crate::error::RouteError;
use crate::route::pending::Pending;

/// What a request gets from its parcel.
enum Share {
    Result(Result<Answer, RouteError>),
    /// The request is in flight again, alone.
    Alone(Box<Pending>),
}

/// The future of a request in a parcel. Dropping it does not take the request out.
pub struct ParcelItem {
    share: oneshot::Receiver<Share>,
    alone: Option<Box<Pending>>,
    is_write: bool,
}

impl Future for ParcelItem {
    type Output = Result<Answer, RouteError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        if let Some(pending) = &mut self.alone {
            return Pin::new(pending).poll(context);
        }
        match ready!(Pin::new(&mut self.share).poll(context)) {
            Ok(Share::Result(result)) => Poll::Ready(result),
            Ok(Share::Alone(pending)) => Pin::new(self.alone.insert(pending)).poll(context),
            Err(_) if self.is_write => {
                Poll::Ready(Err(RouteError::Timeout { maybe_committed: true }))
            }
            Err(_) => Poll::Ready(Err(RouteError::Shutdown)),
        }
    }
}

/// The callers of a parcel, in the order of its requests. Each counts as a request in flight until this is dropped.
pub(super) struct Callers {
    core: Arc<RouterCore>,
    senders: Vec<oneshot::Sender<Share>>,
    count: usize,
}

impl Callers {
    pub(super) fn new(core: Arc<RouterCore>) -> Callers {
        Callers { core, senders: Vec::with_capacity(CAPACITY), count: 0 }
    }

    pub(super) fn len(&self) -> usize {
        self.count
    }

    pub(super) fn add(&mut self, is_write: bool) -> ParcelItem {
        let (sender, share) = oneshot::channel();
        self.core.in_flight.enter();
        self.count += 1;
        self.senders.push(sender);
        ParcelItem { share, alone: None, is_write }
    }

    pub(super) fn fail(mut self, error: &RouteError) {
        for sender in self.senders.drain(..) {
            let _ = sender.send(Share::Result(Err(error.clone())));
        }
    }

    fn answer(mut self, answer: Answer) {
        let mut senders = self.senders.drain(..);
        let mut share = |answer| drop(senders.next().map(|it| it.send(Share::Result(Ok(answer)))));
        if self.count == 1 { share(answer) } else { contents::divide(answer, self.count, share) }
    }
}

impl Drop for Callers {
    fn drop(&mut self) {
        self.core.in_flight.leave_all(self.count as u64);
    }
}

/// A parcel that has left.
pub(super) struct Delivery {
    pending: Box<Pending>,
    callers: Callers,
    address: Address,
    deadline: Instant,
}

impl Delivery {
    /// Makes the first attempt. A request that nobody has joined travels as itself.
    pub(super) fn start(parcel: OpenParcel) -> Delivery {
        let OpenParcel { address, mut contents, callers, opened, deadline, .. } = parcel;
        let (core, items) = (&callers.core, callers.count);
        let operation = if items == 1 { contents.pop().expect("it has one") } else { contents.0 };
        if items > 1 {
            core.metrics.parcel_requests.observe(items as f64);
        }
        let pending =
            Pending::of_parcel(core.clone(), operation, address.kind, items, deadline, opened);
        Delivery { pending: advanced(pending, address), callers, address, deadline }
    }

    /// Gives each caller its share. Nothing is retried for the sake of callers that have dropped their futures.
    pub(super) async fn finish(mut self) {
        let result = poll_fn(|context| {
            match self.callers.senders.iter_mut().all(|it| it.poll_closed(context).is_ready()) {
                true => Poll::Ready(None),
                false => Pin::new(&mut self.pending).poll(context).map(Some),
            }
        });
        let Some(result) = result.await else { return };
        match result {
            Ok(answer) => self.callers.answer(answer),
            Err(RouteError::Dissolved) => self.dissolve(),
            Err(error) => self.callers.fail(&error),
        }
    }

    fn dissolve(self) {
        let Delivery { mut pending, mut callers, address, deadline } = self;
        let (core, mut contents) = (&callers.core, Contents(pending.take_operation()));
        let now = core.environment.now();
        core.metrics.parcels_dissolved.inc();
        core.parcels.stripe(address.group).lock().gate(address).note_dissolved(now);
        let operations: Vec<_> = std::iter::from_fn(|| contents.pop()).collect();
        let items = operations.into_iter().rev().zip(callers.senders.drain(..));
        for (operation, sender) in items.filter(|(_, sender)| !sender.is_closed()) {
            let alone = Pending::of_parcel(core.clone(), operation, address.kind, 1, deadline, now);
            let _ = sender.send(Share::Alone(advanced(alone, address)));
        }
    }
}

fn advanced(pending: Pending, address: Address) -> Box<Pending> {
    let is_patient = address.caller == Caller::Connection;
    let mut pending = Box::new(if is_patient { pending.patient() } else { pending });
    pending.advance();
    pending
}
