//! The start history of data directories, by which stale copies of a directory are detected.
//!
//! A node that runs on a stale copy of its directory has lost votes and log entries that others
//! rely on. Each start of a node has a number, counted in its directory, and a random nonce. Every
//! node stores the last start in which it saw each peer ([`Starts`]). A directory that lacks that
//! start in its own history ([`OwnStartHistory`]) was copied before that start, and has lost what
//! its node did since.
//!
//! Releases that do not read format 11 cannot be asked about their history, so their start numbers
//! are compared instead. A copy continues from the number at which it was taken, so its next number
//! was already used with another nonce, or is even lower.
//!
//! Invariant: a peer's start is stored durably before any of its messages is accepted. If storing
//! fails, the peer is accepted anyway, and its start is remembered only until this process ends.
//!
//! What is absent: deciding which of two live processes is the real node (`tcp/duplicate_node.rs`);
//! the files (see the engine); and copies that were taken while the directory was in use. Replicas
//! on such a copy detect it by the messages of their leaders: see `replica/consensus.rs` in the
//! shard crate.

use super::wire::message::node_name;
use flotilla_shard::NodeId;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::{fmt, io};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Identifies one start of a node, that is, one run of its process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Start {
    /// The start's number, counted in the data directory from 1.
    pub number: u32,
    /// Random; 0 from releases before 0.2.
    pub nonce: u32,
}

impl Start {
    /// Creates start `number` of this process, with a random nonce.
    pub fn draw(number: u64) -> Start {
        let number = u32::try_from(number).unwrap_or(u32::MAX);
        Start { number, nonce: rand::random_range(1..=u32::MAX) }
    }

    /// Encodes the start for the handshake. Older releases send the number alone, and compare nothing.
    pub(crate) fn to_wire(self) -> u64 {
        u64::from(self.number) << 32 | u64::from(self.nonce)
    }

    pub(crate) fn from_wire(wire: u64) -> Start {
        match (wire >> 32) as u32 {
            0 => Start { number: wire as u32, nonce: 0 },
            number => Start { number, nonce: wire as u32 },
        }
    }
}

/// The history of its own node's starts, as stored in a data directory.
pub trait OwnStartHistory: Send + Sync {
    /// Checks the starts of this node that other nodes have seen (`met`). True if the directory
    /// remembers all of them, or if nothing depends any longer on what it has lost. False while
    /// that repair is still in progress. May block.
    fn continues(&self, met: &[Start]) -> bool;
}

impl fmt::Debug for dyn OwnStartHistory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("OwnStartHistory")
    }
}

/// Stores the starts durably. May block.
pub type SaveStarts = Box<dyn Fn(&BTreeMap<NodeId, Start>) -> io::Result<()> + Send + Sync>;

/// The last known start of each peer.
pub struct Starts {
    /// The last known start of each peer. Never locked during disk writes, since transport threads
    /// read the map.
    known: Mutex<BTreeMap<NodeId, Start>>,
    /// Held while a new start is written.
    save: Mutex<SaveStarts>,
    /// Permit for the one thread that may block on the disk.
    turn: Arc<Semaphore>,
}

impl fmt::Debug for Starts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Starts").field(&*self.known.lock()).finish()
    }
}

/// The error for a node of which a later start is known, so that its directory is a stale copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the data directory of {name} is an old copy: it has been started {number} times, and {name} was met in start \
     {known} before, so it has forgotten what it acknowledged since. Leave it out: the other nodes have its data",
    name = node_name(*node), number = start.number, known = known.number
)]
pub struct OldCopy {
    /// The node.
    pub node: NodeId,
    /// The node's current start.
    pub start: Start,
    /// The node's last known start.
    pub known: Start,
}

impl Starts {
    /// Continues with the `known` starts, and stores new ones by `save`.
    pub fn new(known: BTreeMap<NodeId, Start>, save: SaveStarts) -> Starts {
        let turn = Arc::new(Semaphore::new(1));
        Starts { known: Mutex::new(known), save: Mutex::new(save), turn }
    }

    /// Keeps starts in memory only.
    pub fn volatile() -> Starts {
        Starts::new(BTreeMap::new(), Box::new(|_| Ok(())))
    }

    /// Waits until no other thread is in [`Starts::record`]. Hold the permit until that call has returned.
    pub(crate) async fn turn(&self) -> OwnedSemaphorePermit {
        self.turn.clone().acquire_owned().await.expect("the semaphore is never closed")
    }

    /// True if this start of `node` is already known.
    pub(crate) fn has_met(&self, node: NodeId, start: Start) -> bool {
        self.known.lock().get(&node) == Some(&start)
    }

    /// The last known start of `node`.
    pub fn known(&self, node: NodeId) -> Option<Start> {
        self.known.lock().get(&node).copied()
    }

    /// Durably records `start` as the last known start of `node`. May block.
    pub fn record(&self, node: NodeId, start: Start) {
        let save = self.save.lock();
        let mut known = self.known.lock().clone();
        if known.insert(node, start) == Some(start) {
            return;
        }
        if let Err(error) = save(&known) {
            // The start is still remembered while this process runs. Refusing the peer would do
            // more harm, for example on a full disk.
            tracing::warn!(%node, %error, "cannot store the last start of a peer");
        }
        *self.known.lock() = known;
    }
}

/// Detects a stale directory by start numbers alone, for a node whose release cannot be asked about
/// its history.
pub(crate) fn compare(node: NodeId, start: Start, known: Start) -> Result<(), OldCopy> {
    if known != start && known.number >= start.number {
        return Err(OldCopy { node, start, known });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn start(number: u32, nonce: u32) -> Start {
        Start { number, nonce }
    }

    #[test]
    fn numbers_tell_old_copies_of_releases_that_cannot_be_asked() {
        let known = start(6, 7);
        for (met, is_admitted) in [
            (start(6, 7), true),
            (start(6, 8), false),
            (start(5, 1), false),
            (start(7, 1), true),
            // A node that was rolled back to a release without nonces.
            (start(7, 0), true),
        ] {
            assert_eq!(compare(NodeId(2), met, known).is_ok(), is_admitted, "{met:?}");
        }
    }

    #[test]
    fn the_last_start_of_each_node_is_stored_before_it_counts() {
        let saved = Arc::new(Mutex::new(BTreeMap::new()));
        let saving = saved.clone();
        let save: SaveStarts = Box::new(move |known| {
            saving.lock().clone_from(known);
            Ok(())
        });
        let starts = Starts::new(BTreeMap::new(), save);
        for met in [start(5, 1), start(3, 9)] {
            starts.record(NodeId(2), met);
            assert!(starts.has_met(NodeId(2), met));
        }
        assert_eq!(*saved.lock(), BTreeMap::from([(NodeId(2), start(3, 9))]));
        assert_eq!(starts.known(NodeId(3)), None);
    }

    #[test]
    fn a_failed_disk_write_forgets_no_node() {
        let full: SaveStarts = Box::new(|_| Err(io::ErrorKind::StorageFull.into()));
        let starts = Starts::new(BTreeMap::new(), full);
        starts.record(NodeId(1), start(3, 3));
        assert_eq!(starts.known(NodeId(1)), Some(start(3, 3)));
    }

    /// A restarted peer opens several connections, which are handled on threads that have other
    /// work and must not block.
    #[test]
    fn readers_do_not_wait_for_the_disk() {
        let (saving, is_saving) = std::sync::mpsc::channel();
        let (go_on, may_go_on) = std::sync::mpsc::channel();
        let (saving, may_go_on) = (Mutex::new(saving), Mutex::new(may_go_on));
        let slow: SaveStarts = Box::new(move |_| {
            saving.lock().send(()).expect("the test listens");
            // Bounded, so that a failure ends the test.
            let _ = may_go_on.lock().recv_timeout(flotilla_testkit::DEADLINE);
            Ok(())
        });
        let starts = Starts::new(BTreeMap::new(), slow);
        std::thread::scope(|scope| {
            let recorded = scope.spawn(|| starts.record(NodeId(2), start(1, 1)));
            is_saving.recv().expect("it is recorded");
            assert!(!starts.has_met(NodeId(2), start(1, 1)), "it is not durable yet");
            assert!(!recorded.is_finished(), "a reader waited for the disk");
            go_on.send(()).expect("the disk waits");
            recorded.join().expect("no panic");
        });
        assert!(starts.has_met(NodeId(2), start(1, 1)));
    }

    #[test]
    fn older_releases_say_the_number_alone() {
        for start in [start(1, 1), start(9, u32::MAX), start(u32::MAX, 5)] {
            assert_eq!(Start::from_wire(start.to_wire()), start);
        }
        assert_eq!(Start::from_wire(17), start(17, 0));
        assert_eq!(Start::draw(u64::MAX).number, u32::MAX);
    }
}
