//! Bounds the connections of a port that have not shown yet who they are, without letting them keep others out.
//!
//! A plain limit would let a few idle connections block health probes, operators and other nodes. So a newcomer to a
//! full lobby displaces an earlier connection, which is closed. Connections are grouped by their address, and by whether
//! they have sent anything. The oldest of the largest group goes first: a host that floods the port displaces itself.
//!
//! Invariants:
//!
//! * Every connection gets some time before it can be displaced, so that a burst of honest clients waits in the kernel's
//!   queue and its members do not displace each other. That time also limits the rate at which strangers cause work.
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

/// The least part of its time that a connection gets. With less, honest clients would displace each other at a full port.
const GRACE_PART_MIN: f64 = 0.25;

/// A node opens so many connections at once. Many groups of this size are no flood.
const HONEST_MAX: usize = 3;

/// Connections outside the largest group get this many times as long.
const MINORITY_FACTOR: u32 = 10;

/// The connections of one port that are not known yet. Clones share them.
#[derive(Clone)]
pub struct Lobby(Arc<LobbyState>);

struct LobbyState {
    capacity: usize,
    grace: Duration,
    seats: Mutex<Seats>,
    /// Notified when a seat is given up.
    vacated: Notify,
}

/// The address of connections, and whether they have sent anything.
type Group = (IpAddr, bool);

#[derive(Default)]
struct Seats {
    /// No group is empty. Ids rise with time.
    groups: BTreeMap<Group, BTreeMap<u64, Occupant>>,
    count: usize,
    last_id: u64,
}

struct Occupant {
    entered: Instant,
    close: Box<dyn FnOnce() + Send>,
}

/// A connection's place in a lobby. Drop it when the connection ends, or has shown who it is.
pub struct Seat {
    lobby: Lobby,
    group: Group,
    id: u64,
}

/// Completes when the connection is displaced and must be closed.
pub type Displaced = Abortable<Pending<()>>;

impl Lobby {
    /// A lobby for `capacity` connections, each of which gets at least `grace` while it is full. So it passes at least
    /// `capacity / grace` connections from the kernel's queue.
    pub fn new(capacity: usize, grace: Duration) -> Lobby {
        Lobby(Arc::new(LobbyState {
            capacity,
            grace,
            seats: Mutex::default(),
            vacated: Notify::new(),
        }))
    }

    /// Seats a connection that was just accepted, as soon as there is room.
    pub async fn admit(&self, from: SocketAddr) -> (Seat, Displaced) {
        self.make_room(|| false).await;
        let (handle, registration) = AbortHandle::new_pair();
        (self.enter(from, move || handle.abort()), Abortable::new(pending(), registration))
    }

    /// Waits until there is room for one more connection, and displaces one if need be. `is_port_full` tells whether
    /// another limit is reached, towards which the connections here count. Returns false if it is, and none is left
    /// to displace.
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
                // With fewer seats in use, the queue must move as fast.
                let filled = seats.count as f64 / self.0.capacity as f64;
                let grace = self.0.grace.mul_f64(filled.max(GRACE_PART_MIN));
                let Some((due, group, id)) = seats.next_to_go(grace) else { return false };
                if due <= Instant::now()
                    && let Some(occupant) = seats.remove(group, id)
                {
                    drop(seats);
                    (occupant.close)();
                    return true;
                }
                due
            };
            // Either way it is time to look again.
            let _ = timeout_at(due, vacated).await;
        }
    }

    /// Seats a connection after [`Lobby::make_room`]. `close` is called if it is displaced.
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

    /// The connection whose time is over first, and when that is.
    fn next_to_go(&self, grace: Duration) -> Option<(Instant, Group, u64)> {
        let largest = self.groups.values().map(BTreeMap::len).max()?;
        let is_flood = largest > HONEST_MAX || largest * 4 > self.count;
        let oldest = self.groups.iter().filter_map(|(group, members)| {
            let (id, occupant) = members.first_key_value()?;
            let factor = if is_flood && members.len() == largest { 1 } else { MINORITY_FACTOR };
            Some((occupant.entered + grace * factor, *group, *id))
        });
        oldest.min()
    }
}

impl Seat {
    /// Records that the connection has sent something, which sets it apart from idle ones.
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
