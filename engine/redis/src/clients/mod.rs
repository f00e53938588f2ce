//! The state of clients, which commands read and change and `connection` acts on.
//!
//! This file has the list of connections, as `CLIENT LIST` shows it. A connection updates its own entry, and commands read all
//! entries. Fields that change with each batch of requests are atomics, so that updates are cheap.
//!
//! | file | subject |
//! | --- | --- |
//! | `state` | what only the connection itself uses: user, database, protocol, subscriptions |
//! | `transaction` | its commands since `MULTI`, and its keys of `WATCH` |
//! | `blocked` | whether it waits in a blocking command, and interrupting that |
//! | `slowlog` | the latest slow commands of all clients |

pub mod blocked;
pub mod slowlog;
pub mod state;
pub mod transaction;

use crate::codec::Protocol;
use crate::database::Database;
use crate::metrics::CommandId;
use crate::tracking::inbox::Inbox;
use crate::tracking::tracker::Mode;
use blocked::{BlockState, Interrupt};
use bytes::Bytes;
use flotilla_shard::NodeId;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{
    AtomicBool, AtomicI8, AtomicI64, AtomicU8, AtomicU16, AtomicU32, AtomicU64, Ordering,
};
use std::time::Instant;
use tokio::sync::Notify;

/// Each node issues client ids from its own range of this size. With `NODES_APART` ranges, all ids
/// stay small enough for any client to hold them as numbers.
const IDS_OF_NODE: u64 = 1_000_000_000;
const NODES_APART: u64 = 1_000_000;

/// All connections of a server, by id.
#[derive(Debug, Default)]
pub struct Clients {
    by_id: Mutex<BTreeMap<u64, Arc<Client>>>,
    last_id: AtomicU64,
}

/// A connection's entry in the client list, shared with other connections.
#[derive(Debug)]
pub struct Client {
    /// The client id, unique within this run of the server. On node 1 ids start at 1; see
    /// [`Clients::count_for`].
    pub id: u64,
    /// The address of the client.
    pub address: SocketAddr,
    /// The address of the server.
    pub local_address: SocketAddr,
    /// Whether the client waits in a blocking command.
    pub blocked: BlockState,
    connected: Instant,
    /// Time of the last activity, in milliseconds after `connected`.
    active_ms: AtomicU64,
    /// The [`CommandId`] of the last command; out of range before the first one.
    last_command: AtomicU16,
    /// The number of commands that the client has sent.
    commands: AtomicU64,
    protocol: AtomicU8,
    /// The number of the database; -1 after a refused `SELECT`.
    database: AtomicI8,
    /// The numbers of channels and of patterns that the client subscribes to.
    interests: [AtomicU32; 2],
    /// Number of commands in an open transaction; -1 without one.
    queued: AtomicI64,
    /// Wakes the connection's task to recheck its state, for example after a kill or a change of
    /// users.
    called: Notify,
    /// The connection is to be closed.
    is_killed: AtomicBool,
    labels: Mutex<Labels>,
    /// Client tracking invalidations that other connections have redirected to this one.
    pub redirected: Inbox,
}

/// A client's names and tracking mode, as `CLIENT LIST` shows them.
#[derive(Clone, Debug, Default)]
pub struct Labels {
    /// The name of the client's ACL user.
    pub user: Bytes,
    /// Set by `CLIENT SETNAME`.
    pub name: Bytes,
    /// Set by `CLIENT SETINFO`.
    pub library_name: Bytes,
    /// Set by `CLIENT SETINFO`.
    pub library_version: Bytes,
    /// Set by `CLIENT TRACKING`: the mode, and where invalidations go.
    pub tracking: Option<(Mode, Option<u64>)>,
}

/// A connection and the number of commands that it has sent.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ClientCount {
    /// The client id, as in `CLIENT LIST`.
    pub id: u64,
    /// The address of the client.
    pub address: SocketAddr,
    /// The name set by `CLIENT SETNAME`; may be empty.
    pub name: String,
    /// The name of the client's ACL user.
    pub user: String,
    /// The number of commands that the client has sent so far.
    pub commands: u64,
}

impl Clients {
    /// All connections that have sent a command.
    pub fn counts(&self) -> Vec<ClientCount> {
        let clients: Vec<Arc<Client>> = self.by_id.lock().values().cloned().collect();
        let count = |client: &Arc<Client>| {
            let labels = client.labels();
            // Truncate and escape for terminals: a client name may have any length, and a user name
            // any bytes.
            let text = |it: &Bytes| it[..it.len().min(64)].escape_ascii().to_string();
            let (name, user) = (text(&labels.name), text(&labels.user));
            let commands = client.commands.load(Ordering::Relaxed);
            ClientCount { id: client.id, address: client.address, name, user, commands }
        };
        clients.iter().map(count).filter(|client| client.commands > 0).collect()
    }

    /// Makes client ids start in the range of `node`, so that they differ from those of other
    /// nodes. Behind a load balancer a client may pass the id of its connection to another node,
    /// which must not match an unrelated connection here.
    pub fn count_for(&self, node: NodeId) {
        let first = node.0.saturating_sub(1) % NODES_APART * IDS_OF_NODE;
        self.last_id.fetch_max(first, Ordering::Relaxed);
    }

    /// The connection with this id.
    pub fn get(&self, id: u64) -> Option<Arc<Client>> {
        self.by_id.lock().get(&id).cloned()
    }

    /// Adds a new connection.
    pub fn enter(&self, address: SocketAddr, local_address: SocketAddr) -> Arc<Client> {
        let id = self.last_id.fetch_add(1, Ordering::Relaxed) + 1;
        let client = Arc::new(Client {
            id,
            address,
            local_address,
            blocked: BlockState::default(),
            connected: Instant::now(),
            active_ms: AtomicU64::new(0),
            last_command: AtomicU16::new(u16::MAX),
            commands: AtomicU64::new(0),
            protocol: AtomicU8::new(2),
            database: AtomicI8::new(0),
            interests: Default::default(),
            queued: AtomicI64::new(-1),
            called: Notify::new(),
            is_killed: AtomicBool::new(false),
            labels: Mutex::default(),
            redirected: Inbox::default(),
        });
        self.enter_again(client.clone());
        client
    }

    /// Adds a connection that another server has handed over.
    pub fn enter_again(&self, client: Arc<Client>) {
        self.by_id.lock().insert(client.id, client);
    }

    /// Removes a connection.
    pub fn leave(&self, id: u64) {
        self.by_id.lock().remove(&id);
    }

    /// The number of connections.
    pub fn len(&self) -> usize {
        self.by_id.lock().len()
    }

    /// The number of clients that wait in a blocking command.
    pub fn blocked(&self) -> usize {
        self.by_id.lock().values().filter(|client| client.blocked.is_waiting()).count()
    }

    /// Unblocks the client with this id. Returns false if there is no such client, or it is not
    /// blocked.
    pub fn unblock(&self, id: u64, interrupt: Interrupt) -> bool {
        self.by_id.lock().get(&id).is_some_and(|client| client.blocked.unblock(interrupt))
    }

    /// Closes the connections for which `is_selected` is true, and returns their number.
    pub fn kill(&self, is_selected: impl Fn(&Client) -> bool) -> usize {
        let clients = self.by_id.lock();
        let is_selected = clients.values().filter(|client| is_selected(client));
        is_selected.inspect(|client| client.kill()).count()
    }

    /// Wakes all connections to recheck their ACL user, which may have changed.
    pub fn call_all(&self) {
        self.by_id.lock().values().for_each(|client| client.called.notify_one());
    }

    /// The `CLIENT LIST` lines of the connections for which `wanted` is true, in the order they
    /// were accepted. `name_of` maps a command id to its name.
    pub fn describe(
        &self,
        name_of: impl Fn(CommandId) -> Option<&'static str>,
        wanted: impl Fn(&Client) -> bool,
    ) -> String {
        let clients: Vec<Arc<Client>> = self.by_id.lock().values().cloned().collect();
        let mut out = String::new();
        for client in clients.iter().filter(|client| wanted(client)) {
            client.describe(&name_of, usize::MAX, &mut out);
            out.push('\n');
        }
        out
    }
}

impl Client {
    /// Records `command` as the last one.
    pub fn note_command(&self, command: CommandId) {
        self.last_command.store(command.0, Ordering::Relaxed);
        // No atomic increment is needed: only the client's own connection writes the counter.
        self.commands.store(self.commands.load(Ordering::Relaxed) + 1, Ordering::Relaxed);
    }

    /// Records activity of the client at `now`.
    pub fn note_active(&self, now: Instant) {
        let after_ms = now.saturating_duration_since(self.connected).as_millis() as u64;
        self.active_ms.store(after_ms, Ordering::Relaxed);
    }

    /// Records the negotiated protocol version.
    pub fn note_protocol(&self, protocol: Protocol) {
        let version = match protocol {
            Protocol::Resp2 => 2,
            Protocol::Resp3 => 3,
        };
        self.protocol.store(version, Ordering::Relaxed);
    }

    /// Records which database is selected.
    pub fn note_database(&self, database: Option<Database>) {
        let number = database.map_or(-1, |database| database.number() as i8);
        self.database.store(number, Ordering::Relaxed);
    }

    /// Records the numbers of channels and of patterns that the client subscribes to.
    pub fn note_interests(&self, counts: [usize; 2]) {
        for (known, count) in self.interests.iter().zip(counts) {
            known.store(count as u32, Ordering::Relaxed);
        }
    }

    /// True if the client subscribes to any channel or pattern.
    pub fn is_subscriber(&self) -> bool {
        self.interests.iter().any(|count| count.load(Ordering::Relaxed) > 0)
    }

    /// Records the number of commands in an open transaction; `None`: there is none.
    pub fn note_queued(&self, commands: Option<usize>) {
        self.queued.store(commands.map_or(-1, |count| count as i64), Ordering::Relaxed);
    }

    /// Wakes the connection's task to recheck its state.
    pub fn call(&self) {
        self.called.notify_one();
    }

    /// Tells the connection's task to close the connection.
    pub fn kill(&self) {
        self.is_killed.store(true, Ordering::Release);
        self.called.notify_one();
    }

    /// Waits until the connection is woken to recheck its state. Returns true if another client or
    /// the server has asked to close it.
    pub async fn called(&self) -> bool {
        self.called.notified().await;
        self.is_killed()
    }

    /// True if the connection is to be closed.
    pub fn is_killed(&self) -> bool {
        self.is_killed.load(Ordering::Acquire)
    }

    /// Waits until the connection is to be closed.
    pub async fn killed(&self) {
        while !self.called().await {}
    }

    /// A copy of the client's names and tracking mode.
    pub fn labels(&self) -> Labels {
        self.labels.lock().clone()
    }

    /// Changes the client's names or tracking mode.
    pub fn change_labels(&self, change: impl FnOnce(&mut Labels)) {
        change(&mut self.labels.lock());
    }

    /// Writes the client's line of `CLIENT LIST`, without a line end. Each name is truncated to
    /// `label_bytes_max` bytes. Fields that have no meaning here are left out or constant.
    pub fn describe(
        &self,
        name_of: impl Fn(CommandId) -> Option<&'static str>,
        label_bytes_max: usize,
        out: &mut String,
    ) {
        let text = |label: &Bytes| {
            String::from_utf8_lossy(&label[..label.len().min(label_bytes_max)]).into_owned()
        };
        let age_ms = self.connected.elapsed().as_millis() as u64;
        let idle_ms = age_ms.saturating_sub(self.active_ms.load(Ordering::Relaxed));
        let last_command = CommandId(self.last_command.load(Ordering::Relaxed));
        let command = name_of(last_command).unwrap_or("NULL");
        let labels = self.labels();
        let queued = self.queued.load(Ordering::Relaxed);
        let [channels, patterns] = [0, 1].map(|at| self.interests[at].load(Ordering::Relaxed));
        let flags = match (queued < 0, self.is_subscriber()) {
            (true, false) if self.blocked.is_waiting() => "b",
            (true, true) if self.blocked.is_waiting() => "Pb",
            (true, false) => "N",
            (true, true) => "P",
            (false, false) => "x",
            (false, true) => "xP",
        };
        let (flags, redirect) = match labels.tracking {
            None => (flags.to_owned(), -1),
            Some((mode, redirect)) => {
                let own = if mode == Mode::Broadcast { "tB" } else { "t" };
                (flags.replace('N', "") + own, redirect.unwrap_or(0) as i64)
            }
        };
        let database = self.database.load(Ordering::Relaxed);
        // Clients expect the sizes of buffers, which are not recorded for each connection.
        write!(
            out,
            "id={} addr={} laddr={} fd=-1 name={} age={} idle={} flags={flags} db={database} sub={channels} \
             psub={patterns} ssub=0 multi={queued} qbuf=0 qbuf-free=0 argv-mem=0 multi-mem=0 rbs=0 rbp=0 obl=0 oll=0 \
             omem=0 tot-mem=0 events=r cmd={command} user={} redir={redirect} resp={} lib-name={} lib-ver={}",
            self.id,
            self.address,
            self.local_address,
            text(&labels.name),
            age_ms / 1000,
            idle_ms / 1000,
            text(&labels.user),
            self.protocol.load(Ordering::Relaxed),
            text(&labels.library_name),
            text(&labels.library_version),
        )
        .expect("writing to a String cannot fail");
    }
}

/// True if `text` may name a client: printable ASCII without spaces, or nothing.
pub fn is_label(text: &[u8]) -> bool {
    text.iter().all(u8::is_ascii_graphic)
}
