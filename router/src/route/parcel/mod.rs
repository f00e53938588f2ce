//! Parcels: small gets, puts or increments of many callers that travel to their shard as one operation.
//!
//! Routing, admitting, forwarding and deduplicating such a request costs more than executing it. The first request of its kind
//! for a shard *opens* a parcel, and spawns a task on a lane. Others join until that task runs, which is after the tasks that
//! were ready before it. So nothing waits for a parcel to fill.
//!
//! A parcel is a first attempt. If it would have to wait for admission or for a retry, or is refused for a reason that may
//! concern only some of its keys, it is *dissolved*: each request is sent alone, and gets its own result. Only a parcel in
//! doubt is retried as a whole, under its request id.
//!
//! * `contents`: which requests may join, the operation that carries them, and each one's share of the answer.
//! * `delivery`: a parcel in flight, and the futures of its requests.
//! * `gate`: no parcels where they do not pay.
//!
//! Invariants:
//!
//! * A parcel that may have taken effect is never dissolved. If it ends in doubt, so do all its requests.
//! * No key is written twice in a parcel, so each value of a key has its own version.
//! * No request waits for the lock on the key of another, unless their parcel is in doubt.
//!
//! Concurrent requests have no order. Still, a program's writes of one key leave for their shard in the order of their start.

mod contents;
mod delivery;
mod gate;

pub use delivery::ParcelItem;

use std::hash::BuildHasher;
use std::sync::Arc;
use std::time::{Duration, Instant};

use flotilla_shard::request::{OperationKind, Target};
use flotilla_shard::{FORMAT_21, GroupId, Operation};
use foldhash::fast::FixedState;
use futures_util::future::Either;
use parking_lot::{Mutex, MutexGuard};

use self::contents::Contents;
use self::delivery::{Callers, Delivery};
use self::gate::Gate;
use crate::client::CLIENT;
use crate::core::RouterCore;
use crate::route::pending::Pending;
use crate::router::Router;

/// With fewer requests in flight on the node, each travels alone, and no task stands between it and its shard.
const IN_FLIGHT_MIN: u64 = 4;

/// A parcel with so many requests leaves at once. The cost of a larger one lies in its rows.
const ITEMS_MAX: usize = 64;

/// The deadlines in a parcel differ from the first by this much at most. The latest one holds for all.
const DEADLINE_SPREAD_MAX: Duration = Duration::from_millis(10);

/// A request with less time travels alone, so that its own deadline holds.
const TIMEOUT_MIN: Duration = Duration::from_millis(100);

/// The size at which a parcel saves as much as it costs. A program on a node pays for a further hop between threads.
const BREAK_EVEN: f32 = 1.5;
const BREAK_EVEN_EMBEDDED: f32 = 8.0;

/// The number of locks among which the shards are divided.
const STRIPES: usize = 32;

/// Where a request comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Caller {
    /// A Rust program, which may start several writes of one key at once.
    Program,
    /// A Redis connection. It orders its own requests, and these are [patient](Pending::patient).
    Connection,
}

/// What the requests of a parcel have in common.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Address {
    group: GroupId,
    kind: OperationKind,
    caller: Caller,
}

/// A parcel that requests may still join.
struct OpenParcel {
    address: Address,
    contents: Contents,
    /// The hashes of the keys that are written.
    written: Vec<u64>,
    callers: Callers,
    opened: Instant,
    first_deadline: Instant,
    deadline: Instant,
}

/// The open parcels of a router.
#[derive(Default)]
pub(crate) struct Parcels([Mutex<Stripe>; STRIPES]);

#[derive(Default)]
struct Stripe {
    open: Vec<OpenParcel>,
    /// By caller, for gets, puts and increments.
    gates: [[Gate; 3]; 2],
}

impl Parcels {
    fn stripe(&self, group: GroupId) -> &Mutex<Stripe> {
        &self.0[group.0 as usize % STRIPES]
    }
}

impl Stripe {
    fn position(&self, address: Address) -> Option<usize> {
        self.open.iter().position(|parcel| parcel.address == address)
    }

    fn gate(&mut self, address: Address) -> &mut Gate {
        let kind = match address.kind {
            OperationKind::Get => 0,
            OperationKind::Put => 1,
            _ => 2,
        };
        &mut self.gates[address.caller as usize][kind]
    }

    /// Sends the parcel at this position. That happens under the lock, so that no later write of its keys overtakes it.
    fn send(&mut self, core: &RouterCore, at: usize) -> Delivery {
        let parcel = self.open.swap_remove(at);
        let is_embedded = parcel.address.caller == Caller::Program && core.options.node != CLIENT;
        let break_even = if is_embedded { BREAK_EVEN_EMBEDDED } else { BREAK_EVEN };
        self.gate(parcel.address).note_sent(parcel.opened, parcel.callers.len(), break_even);
        Delivery::start(parcel)
    }

    fn take(&mut self, address: Address) -> Option<OpenParcel> {
        Some(self.open.swap_remove(self.position(address)?))
    }

    /// Opens a parcel and returns its position, unless the request should travel alone.
    fn open(
        &mut self,
        core: &Arc<RouterCore>,
        address: Address,
        deadline: Instant,
    ) -> Option<usize> {
        let opened = core.environment.now();
        if deadline < opened + TIMEOUT_MIN || !self.gate(address).is_open(opened) {
            return None;
        }
        self.open.push(OpenParcel {
            address,
            contents: Contents::new(address.kind),
            written: Vec::new(),
            callers: Callers::new(core.clone()),
            opened,
            first_deadline: deadline,
            deadline,
        });
        Some(self.open.len() - 1)
    }
}

impl Router {
    /// As [`Router::start`], but a small get, put or increment may share a parcel with those of other callers.
    #[doc(hidden)]
    pub fn start_shared(
        &self,
        operation: Operation,
        deadline: Instant,
    ) -> Either<ParcelItem, Pending> {
        match self.join_parcel(operation, Caller::Program, 1, deadline) {
            Ok(item) => Either::Left(item),
            Err(operation) => Either::Right(self.start(operation, deadline)),
        }
    }

    /// The kind of parcel that `operation` could join.
    #[doc(hidden)]
    pub fn parcel_kind(operation: &Operation) -> Option<OperationKind> {
        contents::key_of(operation).map(|_| operation.kind())
    }

    /// Sends the open parcels with writes of Redis connections for the shard of `key`, so that the next write leaves after them.
    #[doc(hidden)]
    pub fn send_parcels(&self, key: &[u8]) {
        let Some(group) = self.core.map.load().lookup(key).map(|piece| piece.descriptor.group)
        else {
            return;
        };
        send_all(&self.core, group, |it| {
            (it.address.group, it.address.caller) == (group, Caller::Connection)
                && !it.written.is_empty()
        });
    }

    /// Starts `operation`, one of `count` that the caller starts now, in a parcel.
    ///
    /// # Errors
    ///
    /// Returns the operation if it has to be started alone.
    #[doc(hidden)]
    #[expect(clippy::result_large_err, reason = "a box would cost each lone request an allocation")]
    pub fn join_parcel(
        &self,
        operation: Operation,
        caller: Caller,
        count: usize,
        deadline: Instant,
    ) -> Result<ParcelItem, Operation> {
        let core = &self.core;
        let is_open = core.in_flight.count() + count as u64 >= IN_FLIGHT_MIN
            && core.cluster.has_format(FORMAT_21)
            && !core.budget.is_crowded()
            && !core.refuses_new();
        let Some(key) = contents::key_of(&operation).filter(|_| is_open) else {
            return Err(operation);
        };
        let Some(group) = core.map.load().lookup(key).map(|piece| piece.descriptor.group) else {
            return Err(operation);
        };
        let address = Address { group, kind: operation.kind(), caller };
        let written = operation.is_write().then(|| hash(key));

        let mut stripe = core.parcels.stripe(group).lock();
        if written.is_some_and(|hash| stripe.open.iter().any(|it| it.written.contains(&hash))) {
            return Err(operation);
        }
        let Some(at) = stripe.position(address).or_else(|| stripe.open(core, address, deadline))
        else {
            return Err(operation);
        };
        let parcel = &mut stripe.open[at];
        if deadline.max(parcel.first_deadline) - deadline.min(parcel.first_deadline)
            > DEADLINE_SPREAD_MAX
        {
            send_early(core, stripe, at);
            return Err(operation);
        }
        parcel.deadline = parcel.deadline.max(deadline);
        parcel.written.extend(written);
        parcel.contents.push(operation);
        let item = parcel.callers.add(written.is_some());

        // A runtime that has stopped drops a task at once, so none is spawned under the lock.
        match parcel.callers.len() {
            1 => {
                drop(stripe);
                core.spawn(Dispatch { core: core.clone(), address: Some(address) }.run());
            }
            ITEMS_MAX => send_early(core, stripe, at),
            _ => {}
        }
        Ok(item)
    }
}

/// Sends the parcel at this position before its task has run, so that later requests can open another.
fn send_early(core: &RouterCore, mut stripe: MutexGuard<'_, Stripe>, at: usize) {
    let delivery = stripe.send(core, at);
    drop(stripe);
    core.spawn(delivery.finish());
}

/// Sends the open parcels of programs that `write`, which is about to leave for `group`, must not overtake.
pub(crate) fn send_before(core: &RouterCore, group: GroupId, write: &Operation) {
    let is_earlier = |parcel: &OpenParcel| {
        if (parcel.address.group, parcel.address.caller) != (group, Caller::Program) {
            return false;
        }
        let Target::Write(write) = write.target() else { return !parcel.written.is_empty() };
        let mut shares_key = false;
        write.for_each_key(|key| shares_key |= parcel.written.contains(&hash(key)));
        shares_key
    };
    send_all(core, group, is_earlier);
}

fn send_all(core: &RouterCore, group: GroupId, is_earlier: impl Fn(&OpenParcel) -> bool + Copy) {
    let mut stripe = core.parcels.stripe(group).lock();
    let mut deliveries = Vec::new();
    while let Some(at) = stripe.open.iter().position(is_earlier) {
        deliveries.push(stripe.send(core, at));
    }
    drop(stripe);
    deliveries.into_iter().for_each(|delivery| core.spawn(delivery.finish()));
}

/// A collision only makes a request travel alone. The seed is fixed, so that a simulation repeats exactly.
fn hash(key: &[u8]) -> u64 {
    FixedState::default().hash_one(key)
}

/// The task that sends whichever parcel is open for an address.
struct Dispatch {
    core: Arc<RouterCore>,
    /// `None` once the task has run.
    address: Option<Address>,
}

impl Dispatch {
    async fn run(mut self) {
        let start = |address: Address| {
            let mut stripe = self.core.parcels.stripe(address.group).lock();
            stripe.position(address).map(|at| stripe.send(&self.core, at))
        };
        if let Some(delivery) = self.address.take().and_then(start) {
            delivery.finish().await;
        }
    }
}

impl Drop for Dispatch {
    /// Ends the requests of a parcel whose lane has stopped.
    fn drop(&mut self) {
        let unsent = self.address.and_then(|it| self.core.parcels.stripe(it.group).lock().take(it));
        unsent.into_iter().for_each(|parcel| parcel.callers.fail(&crate::RouteError::Shutdown));
    }
}
