//! Stops a node, beginning with its servers.
//!
//! A clean stop refuses new requests, and transfers leaderships while requests in flight complete.
//! That wait is limited; the outcome of the remaining requests is unknown to their callers.
//!
//! **How much of the memtables a stop flushes to the store.** Nothing has to be flushed: the
//! journal has every row that the store lacks, and the next start replays it. Replay takes about
//! two microseconds per row, no more than writing the row to the store: a second for half a million
//! rows of 256 bytes, which take 150 MB of memory. So a last checkpoint pays only if it is short,
//! and the replay without it is bounded by the limit of the memtables:
//!
//! * With little in memory, a stop makes a last checkpoint. That avoids replaying a log of
//!   repeatedly overwritten keys, which may be much longer than their rows.
//! * With more in memory, it starts no checkpoint, and only finishes one that is running.
//! * A process that is exiting starts a checkpoint before its clients disconnect, and does not wait
//!   for it to finish: to the store this is the same as a kill.
//!
//! Invariants:
//!
//! * Threads stop in this order: those that send requests, those that execute them, those that write to
//!   disk, and of these the journal first.
//! * The directory is released last, after the store's last write.

use super::Node;
use super::clock_skew::ClockWatch;
use super::control_plane::{ControlPlane, PeerPort};
use super::leader_balance::LeaderBalance;
use super::upgrade::UpgradeThread;
use crate::config::temporary::TemporaryDirectory;
use crate::data::directory::Directory;
use crate::data::disk_monitor::DiskMonitor;
use crate::error::Error;
use crate::identity::takeover::ShutdownNotice;
use crate::poller::Poller;
use flotilla_router::transport::LocalNetwork;
use flotilla_router::{Router, TransportSlot};
use flotilla_shard::{Lanes, LifecycleService, NodeId, Snapshots};
use flotilla_storage::journal::JournalThread;
use flotilla_storage::store::{Checkpointer, ReadPool};
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout, timeout_at};

/// Longest time for the transfer of leaderships and for requests in flight.
const HANDOVER_MAX: Duration = Duration::from_secs(3);

/// A stop begins no checkpoint while memtables hold more than this.
const LAST_CHECKPOINT_BYTES_MAX: u64 = 64 << 20;

/// How long an exiting process waits for the store, once everything else has stopped.
const STORE_AWAITED_MAX: Duration = Duration::from_millis(500);

/// The parts to stop, in the order of the fields.
pub(super) struct NodeServices {
    pub(super) router: Router,
    pub(super) lanes: Lanes,
    pub(super) clock: ClockWatch,
    pub(super) balance: LeaderBalance,
    pub(super) disk: DiskMonitor,
    pub(super) files: [Poller; 2],
    pub(super) port: PeerPort,
    pub(super) local: Option<(LocalNetwork, NodeId)>,
    pub(super) slot: TransportSlot,
    pub(super) snapshots: Snapshots,
    pub(super) checkpointer: Checkpointer,
    pub(super) journal: JournalThread,
    pub(super) pool: Arc<ReadPool>,
    pub(super) lifecycle: LifecycleService,
    pub(super) nodes: ControlPlane,
    pub(super) upgrades: UpgradeThread,
    pub(super) temporary: Option<Arc<TemporaryDirectory>>,
}

impl Node {
    /// Announces that the node's directory and port will be free soon. Hold the notice until they
    /// are.
    pub(crate) fn announce_end(&self) -> ShutdownNotice {
        let port = self.port.get().map(|transport| transport.local_address().port());
        ShutdownNotice::announce(&self.directory, port)
    }

    /// Declares that the process exits after this node's shutdown, which then need not wait for the
    /// store. Starts the last checkpoint, which can run while the clients disconnect.
    pub(crate) fn ends_with_process(&self) {
        self.ends_with_process.store(true, Relaxed);
        self.lanes.freeze_all();
    }

    /// Refuses new requests, transfers leaderships to other nodes, and waits until the requests of this
    /// node have completed, for at most [`HANDOVER_MAX`]. Needs a tokio runtime with time. To be called on
    /// all nodes of a process before the first of them stops.
    pub(crate) async fn hand_over(&self) {
        self.router.refuse_new();
        if self.lanes.is_halted() {
            return;
        }
        let until = Instant::now() + HANDOVER_MAX;
        // Without a peer port, all nodes are in this process and stop together, so none could take
        // over.
        if self.port.get().is_some() {
            let led = self.lanes.hand_over_all(HANDOVER_MAX).await;
            if led > 0 {
                tracing::warn!(
                    led,
                    "no node took over these leaderships; their shards will elect new leaders"
                );
            }
        }
        if timeout_at(until, self.router.drained()).await.is_err() {
            tracing::warn!("requests are still in flight: their callers get no result");
        }
    }

    /// Ends the remaining requests, makes a last checkpoint if that is short, and ends all threads. Later calls do
    /// nothing.
    pub(crate) async fn shutdown(&self) -> Result<(), Error> {
        let Some(running) = self.running.lock().take() else { return Ok(()) };
        self.parts.lock().take();
        running.checkpointer.begin_shutdown();
        running.router.shutdown();
        if running.lanes.memory_bytes() <= LAST_CHECKPOINT_BYTES_MAX {
            running.lanes.freeze_all();
        }
        running.lanes.close().await;
        if let Some(transport) = running.port.get() {
            transport.shutdown().await;
        }
        let ending = self.announce_end();
        let (rest, journaled) = on_thread(move || running.stop(ending))?.await?;
        let stored = on_thread(move || rest.stop())?;
        let stored = if self.ends_with_process.load(Relaxed) {
            timeout(STORE_AWAITED_MAX, stored).await.unwrap_or_else(|_| {
                tracing::info!(
                    "the next start takes rows from the journal that are not in the store yet"
                );
                Ok(Ok(()))
            })
        } else {
            stored.await
        };
        journaled.and(stored?)
    }
}

/// Calls `stop` on a thread of its own: joining threads blocks, and the caller's runtime may have only one.
fn on_thread<T: Send + 'static>(
    stop: impl FnOnce() -> T + Send + 'static,
) -> Result<impl Future<Output = Result<T, Error>>, Error> {
    let (sender, receiver) = oneshot::channel();
    std::thread::Builder::new()
        .name("flotilla-stop".into())
        .spawn(move || drop(sender.send(stop())))
        .map_err(|error| {
            Error::Storage(format!("cannot start the thread that stops the node: {error}"))
        })?;
    Ok(async move { receiver.await.map_err(|_| Error::Shutdown) })
}

impl Drop for Node {
    fn drop(&mut self) {
        if let Some(running) = self.running.lock().take() {
            self.parts.lock().take();
            let ending = self.announce_end();
            tracing::warn!(
                node = self.id.0,
                "a node was dropped without shutdown: the outcome of writes in flight is unknown"
            );
            running.router.shutdown();
            running.lanes.halt("the node was dropped");
            let (rest, journaled) = running.stop(ending);
            if let Err(error) = journaled.and(rest.stop()) {
                tracing::error!(%error, "the node did not stop cleanly");
            }
        }
    }
}

impl NodeServices {
    /// Stops the services up to and including the journal, and blocks until they have ended.
    /// Returns the threads that still use the store, and the result of the journal's last fsync.
    fn stop(self, ending: ShutdownNotice) -> (StoreThreads, Result<(), Error>) {
        self.nodes.stop();
        let directory = self.upgrades.stop();
        drop(self.clock);
        drop(self.balance);
        drop(self.disk);
        drop(self.files);
        if let Some((network, node)) = &self.local {
            network.leave(*node);
        }
        self.slot.empty();
        self.lifecycle.stop();
        self.snapshots.shutdown();
        let journaled = self.journal.shutdown();
        let NodeServices { checkpointer, lanes, pool, temporary, .. } = self;
        let rest = StoreThreads {
            checkpointer,
            lanes,
            pool,
            _directory: directory,
            _ending: ending,
            _temporary: temporary,
        };
        (rest, journaled.map_err(|error| Error::Storage(error.to_string())))
    }
}

/// The threads that use the store, and the resources that are released after them.
struct StoreThreads {
    checkpointer: Checkpointer,
    lanes: Lanes,
    pool: Arc<ReadPool>,
    /// Held to the end, so that no other engine can use the directory before.
    _directory: Option<Directory>,
    /// A successor waits for the directory and port as long as this notice exists.
    _ending: ShutdownNotice,
    /// Dropped last: the temporary directory is removed when nothing writes to it any more.
    _temporary: Option<Arc<TemporaryDirectory>>,
}

impl StoreThreads {
    /// Blocks until all threads have ended.
    fn stop(self) -> Result<(), Error> {
        let store = self.checkpointer.store().clone();
        let checkpointed = self.checkpointer.shutdown();
        self.lanes.stop();
        if let Some(pool) = Arc::into_inner(self.pool) {
            pool.shutdown();
        }
        // Close explicitly: threads of the embedding program may still hold readers.
        store.close();
        checkpointed.map_err(|error| Error::Storage(error.to_string()))
    }
}

/// A part of a node that is still starting. Dropping it stops the part, so that a failed start leaves nothing running.
pub(super) struct Provisional<T> {
    part: Option<T>,
    stop: fn(T),
}

impl<T> Provisional<T> {
    pub(super) fn new(part: T, stop: fn(T)) -> Provisional<T> {
        Provisional { part: Some(part), stop }
    }

    /// Returns the part, which goes on running.
    pub(super) fn keep(mut self) -> T {
        self.part.take().expect("a part is taken only at its end")
    }
}

impl<T> Deref for Provisional<T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.part.as_ref().expect("a part is taken only at its end")
    }
}

impl<T> Drop for Provisional<T> {
    fn drop(&mut self) {
        if let Some(part) = self.part.take() {
            (self.stop)(part);
        }
    }
}
