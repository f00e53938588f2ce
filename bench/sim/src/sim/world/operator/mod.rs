//! Long-running work beside the clients' requests, done through the product's router while faults happen.
//!
//! Each piece of work is an [`OperatorTask`]: a future that runs on one node until it completes or that node dies. This
//! file has their state, and starts and polls them. The steps are in one file each:
//!
//! * `backups`, `restores`, and `handovers` (splits and merges).
//! * `comparisons`: entries that make replicas sum their rows.
//! * `watcher`: a watch on some counters, which is resumed through other nodes.
//! * `disk_filler` and `audit`: in combined runs, fill the small disks, and check that no permanent
//!   key is lost.
//! * `quorum_loss` and `loss_during_faults`: forced recovery after most nodes are permanently lost.

mod audit;
mod backups;
mod comparisons;
mod disk_filler;
pub mod forgotten_merges;
mod handovers;
pub(super) mod loss_during_faults;
mod quorum_loss;
mod restores;
mod watcher;

use std::collections::{BTreeMap, BTreeSet};
use std::pin::Pin;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use flotilla_router::backup::point::BackupPointError;
use flotilla_router::backup::restore::RestoreError;
use flotilla_router::cluster::forced_recovery::ForcedRecoveryError;
use flotilla_router::cluster::handover::HandoverError;
use flotilla_router::{RouteError, Router};
use flotilla_shard::effects::Now;
use flotilla_shard::{GroupId, Happened, NodeId};

use super::World;
use crate::sim::clock::Nanos;
use crate::sim::judges::ShardDigest;

/// The waker id of the backup. Clients have lower ids.
pub const BACKUP: usize = usize::MAX;

/// The waker id of the reader of restored rows.
pub const LOOK: usize = usize::MAX - 1;

/// The waker ids of the restores.
pub const RESTORES: [usize; 2] = [usize::MAX - 2, usize::MAX - 3];

/// The waker ids of the operators who force a recovery after the loss of most nodes.
pub const RECOVERIES: [usize; 2] = [usize::MAX - 4, usize::MAX - 5];

/// The waker ids of the operators who split and merge shards.
pub const HANDOVERS: [usize; 2] = [usize::MAX - 6, usize::MAX - 7];

/// The waker id of the watcher.
pub const WATCHER: usize = usize::MAX - 8;

/// The waker id of the client that fills the disks.
pub const FILLER: usize = usize::MAX - 9;

/// The waker id of the client that writes permanent keys.
pub const LASTING: usize = usize::MAX - 10;

/// The waker id of the audit.
pub const AUDITOR: usize = usize::MAX - 11;

/// The client that fills the disks.
#[derive(Default)]
pub struct DiskFiller {
    /// The disk-filling client's next action.
    pub stage: FillStage,
    /// The client begins no request until this time.
    pub pause_until: Nanos,
    /// The number of writes that the client has begun since it last deleted its data.
    pub written: u64,
    /// The client's request in flight.
    pub task: Option<OperatorTask<Result<(), RouteError>>>,
}

/// The current activity of the client that fills the disks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum FillStage {
    /// The client writes until a full disk refuses a write.
    #[default]
    Fills,
    /// The client retries the deletion of its data until it is acknowledged.
    Deletes,
}

/// The client that writes permanent keys.
#[derive(Default)]
pub struct PermanentKeys {
    /// All keys that the client has tried to write.
    pub keys: Vec<Bytes>,
    /// The keys, of any client, whose rows a recovery has set aside.
    pub set_aside: Arc<Mutex<BTreeSet<Bytes>>>,
    /// The write in flight, which returns its key if it is acknowledged.
    pub task: Option<OperatorTask<Option<Bytes>>>,
}

/// The audit at the end of a combined run.
#[derive(Default)]
pub struct Audit {
    /// The attempt in progress, which returns all keys according to a scan and to a backup.
    pub task: Option<OperatorTask<Result<[BTreeSet<Bytes>; 2], String>>>,
    /// Why the last attempt has failed.
    pub failure: Option<String>,
    /// True once an attempt has succeeded.
    pub has_passed: bool,
}

/// The watcher of counters.
#[derive(Default)]
pub struct Watcher {
    /// The watch position up to which changes were reported to the judges; `None` if the watch
    /// starts anew.
    pub seen: Option<flotilla_shard::Seen>,
    /// The running watch; `None` during a pause.
    pub task: Option<OperatorTask<WatchedChanges>>,
}

/// The changes that the watcher has received between two pauses.
pub struct WatchedChanges {
    /// The changes, in the order of their arrival.
    pub changes: Vec<Happened>,
    /// A key with one of these changes that the watch of keys lacks.
    pub omitted: Option<bytes::Bytes>,
    /// As [`Watcher::seen`].
    pub seen: Option<flotilla_shard::Seen>,
}

/// An operator's work in progress: a future that runs on one node until it completes or that node
/// dies.
pub struct OperatorTask<T> {
    /// The index of the node that runs the task.
    pub at: usize,
    /// The node's incarnation.
    pub life: u64,
    /// The task's future.
    pub steps: Pin<Box<dyn Future<Output = T>>>,
}

/// The result of polling an operator's task.
pub enum Progress<T> {
    /// The task has completed with this result.
    Done(T),
    /// The task is still pending.
    Waits(OperatorTask<T>),
    /// The task's node died.
    Lost,
}

/// An operator's split or merge. It returns the name under which the report counts it.
pub type HandoverTask = OperatorTask<Result<&'static str, HandoverError>>;

/// The rows of a backup: keys and stored forms.
pub type Rows = Vec<(Bytes, Bytes)>;

/// A backup that is being read.
pub struct BackupTask {
    /// When the backup began, by the history's clock.
    pub began: u64,
    /// The task that reads the backup's rows.
    pub rows: OperatorTask<Result<Rows, BackupPointError>>,
}

/// The restores in progress, and their concurrent reader.
#[derive(Default)]
pub struct Restores {
    /// The tasks of the restores. Each returns the rows that it read once it was complete.
    pub restores: [Option<OperatorTask<Result<Vec<ShardDigest>, RestoreError>>>; 2],
    /// For each restore, true if no other restore was in progress at the same time.
    pub alone: [bool; 2],
    /// The task that reads the restored key range during the restores, and returns digests of the
    /// rows that it saw.
    pub look: Option<OperatorTask<Vec<ShardDigest>>>,
}

/// The state of a quorum loss, in which most nodes are permanently lost.
pub struct QuorumLoss {
    /// The nodes that are lost.
    pub lost: BTreeSet<NodeId>,
    /// When the nodes were lost.
    pub began: Nanos,
    /// How many more crashes of surviving nodes are injected.
    pub crashes_left: u64,
    /// The recovery attempts of two operators. Each returns false if keys without a replica are
    /// left.
    pub operators: [Option<OperatorTask<Result<bool, ForcedRecoveryError>>>; 2],
    /// Groups that have lost their majority, with the versions of their rows.
    pub versions: BTreeMap<GroupId, u64>,
    /// Set if the loss happened in the middle of the faults, so that the lost nodes may have had
    /// entries that the survivors lack.
    pub harsh: Option<LossDuringFaults>,
}

/// The additional state of a quorum loss in the middle of the faults.
#[derive(Clone, Copy)]
pub struct LossDuringFaults {
    /// The lengths of the history and of the ledger at the loss. Later operations are not judged.
    pub judged: (usize, usize),
    /// True if the operators restart shards without a replica as empty shards.
    pub begins_empty: bool,
}

impl World {
    /// Starts an operator's task on a random node. `None` if that node is down.
    pub(super) fn send<T, F: Future<Output = T> + 'static>(
        &mut self,
        steps: impl FnOnce(Router, &Now) -> F,
    ) -> Option<OperatorTask<T>> {
        let at = self.sim.random.below(self.nodes.len() as u64) as usize;
        let mut begun = None;
        self.with_incarnation(at, None, |life, _, now| {
            let steps = Box::pin(steps(life.router.clone(), now));
            begun = Some(OperatorTask { at, life: life.number, steps });
            true
        });
        begun
    }

    /// Polls an operator's task, with the waker id `number`.
    pub(super) fn poll_task<T>(&mut self, number: usize, mut task: OperatorTask<T>) -> Progress<T> {
        let node = &mut self.nodes[task.at];
        let Some(life) = node.life.as_mut().filter(|life| life.number == task.life) else {
            return Progress::Lost;
        };
        life.reading.set(&node.clock, self.sim.now);
        let result = self.woken.poll(number, task.steps.as_mut());
        self.settle(task.at);
        match result {
            Some(result) => Progress::Done(result),
            None => Progress::Waits(task),
        }
    }
}
