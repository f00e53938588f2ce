//! Limits the unauthenticated connections of a port, without letting them lock other clients out.
//!
//! A plain limit would let a few idle connections block health probes, operators and other nodes.
//! So a new connection to a full lobby displaces an earlier one, which is closed. Connections are
//! grouped by source address, and by whether they have sent anything. The oldest connection of the
//! largest group goes first, so a host that floods the port displaces its own connections.
//!
//! Invariants:
//!
//! * Every connection gets a grace period before it can be displaced, so that a burst of legitimate
//!   clients waits in the kernel's queue instead of displacing each other. The grace period also
//!   limits the rate at which unauthenticated connections cause work.
//! * A connection that has given up its [`Seat`] is not displaced.

use futures_util::future::{AbortHandle, Abortable, Pending, pending};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

/// The minimum fraction of the grace period that a connection gets. With less, legitimate clients
/// would displace each other at a full port.
const GRACE_PART_MIN: f64 = 0.25;

/// The number of connections that a node opens at once. Many groups of this size do not count as a
/// flood.
const CONNECTIONS_PER_NODE: usize = 3;

/// Connections outside the largest group get this multiple of the grace period.
const MINORITY_FACTOR: u32 = 10;

/// The unauthenticated connections of one port. Clones share the same state.
#[derive(Clone)]
pub struct Lobby(Arc<LobbyState>);

struct LobbyState {
    capacity: usize,
    grace: Duration,
    seats: Mutex<Seats>,
    /// Notified when a seat is given up.
    vacated: Notify,
}

/// The key by which connections are grouped: their source address, and whether they have sent
/// anything.
type Group = (IpAddr, bool);

#[derive(Default)]
struct Seats {
    /// The connections by group and id. No group is empty, and newer connections have higher ids.
    groups: BTreeMap<Group, BTreeMap<u64, Occupant>>,
    count: usize,
    last_id: u64,
}

struct Occupant {
    entered: Instant,
    close: Box<dyn FnOnce() + Send>,
}

/// A connection's slot in a lobby. Drop it when the connection closes or has authenticated.
pub struct Seat {
    lobby: Lobby,
    group: Group,
    id: u64,
}

/// Completes when the connection is displaced and must be closed.
pub type Displaced = Abortable<Pending<()>>;

impl Lobby {
    /// Creates a lobby for `capacity` connections. While it is full, each gets at least `grace`
    /// before it is displaced, so it accepts connections at a rate of at least `capacity / grace`.
    pub fn new(capacity: usize, grace: Duration) -> Lobby {
        Lobby(Arc::new(LobbyState {
            capacity,
            grace,
            seats: Mutex::default(),
            vacated: Notify::new(),
        }))
    }

    /// Gives a newly accepted connection a slot, as soon as one is free.
    pub async fn admit(&self, from: SocketAddr) -> (Seat, Displaced) {
        self.make_room(|| false).await;
        let (handle, registration) = AbortHandle::new_pair();
        (self.enter(from, move || handle.abort()), Abortable::new(pending(), registration))
    }

    /// Waits until a slot is free, and displaces a connection if necessary. `is_port_full` reports
    /// whether another limit is reached that includes the lobby's connections. Returns false if
    /// that limit is reached and no connection is left to displace.
    pub async fn make_room(&self, is_port_full: impl Fn() -> bool) -> bool {
        loop {
            let mut vacated = pin!(self.0.vacated.notified());
            vacated.as_mut().enable();
            let is_port_full = is_port_full();
            let due = {
                let mut seats = self.0.seats.lock();
                if !is_port_full && seats.count < self.0.capacity {
                    return true;
                }
                // Shorten the grace period if fewer slots are in use, so that the accept queue
                // moves at the same rate.
                let filled = seats.count as f64 / self.0.capacity as f64;
                let grace = self.0.grace.mul_f64(filled.max(GRACE_PART_MIN));
                let Some((due, group, id)) = seats.next_to_displace(grace) else { return false };
                if due <= Instant::now()
                    && let Some(occupant) = seats.remove(group, id)
                {
                    drop(seats);
                    (occupant.close)();
                    return true;
                }
                due
            };
            // Check again when a slot is freed or the grace period ends.
            let _ = timeout_at(due, vacated).await;
        }
    }

    /// Gives a connection a slot after [`Lobby::make_room`]. `close` is called if it is displaced.
    pub fn enter(&self, from: SocketAddr, close: impl FnOnce() + Send + 'static) -> Seat {
        let mut seats = self.0.seats.lock();
        seats.last_id += 1;
        let (group, id) = ((from.ip(), false), seats.last_id);
        seats.insert(group, id, Occupant { entered: Instant::now(), close: Box::new(close) });
        Seat { lobby: self.clone(), group, id }
    }
}

impl Seats {
    fn insert(&mut self, group: Group, id: u64, occupant: Occupant) {
        self.groups.entry(group).or_default().insert(id, occupant);
        self.count += 1;
    }

    fn remove(&mut self, group: Group, id: u64) -> Option<Occupant> {
        let members = self.groups.get_mut(&group)?;
        let occupant = members.remove(&id)?;
        if members.is_empty() {
            self.groups.remove(&group);
        }
        self.count -= 1;
        Some(occupant)
    }

    /// The connection whose grace period ends first, and when it ends.
    fn next_to_displace(&self, grace: Duration) -> Option<(Instant, Group, u64)> {
        let largest = self.groups.values().map(BTreeMap::len).max()?;
        let is_flood = largest > CONNECTIONS_PER_NODE || largest * 4 > self.count;
        let oldest = self.groups.iter().filter_map(|(group, members)| {
            let (id, occupant) = members.first_key_value()?;
            let factor = if is_flood && members.len() == largest { 1 } else { MINORITY_FACTOR };
            Some((occupant.entered + grace * factor, *group, *id))
        });
        oldest.min()
    }
}

impl Seat {
    /// Records that the connection has sent data, which sets it apart from idle connections.
    pub fn note_spoken(&mut self) {
        let mut seats = self.lobby.0.seats.lock();
        if let Some(occupant) = seats.remove(self.group, self.id) {
            self.group.1 = true;
            seats.insert(self.group, self.id, occupant);
        }
    }

    /// Waits until `stream` has a byte or has ended, and records that.
    pub async fn await_first_byte(&mut self, stream: &TcpStream) {
        // After an error the next read fails too.
        let _ = stream.peek(&mut [0]).await;
        self.note_spoken();
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        let occupant = self.lobby.0.seats.lock().remove(self.group, self.id);
        if occupant.is_some() {
            self.lobby.0.vacated.notify_waiters();
        }
    }
}

impl std::fmt::Debug for Seat {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "seat {}", self.id)
    }
}
