//! Long-running work beside the clients' requests, done through the product's router while faults happen.
//!
//! Each piece of work is an [`OperatorTask`]: a future that runs on one node until it completes or that node dies. This
//! file has their state, and starts and polls them. The steps are in one file each:
//!
//! * `backups`, `restores`, and `handovers` (splits and merges).
//! * `watcher`: a watch on some counters, which is resumed through other nodes.
//! * `disk_filler` and `audit`: in combined lives, fills the small disks, and checks that no permanent key is lost.
//! * `quorum_loss` and `loss_during_faults`: forced recovery after most nodes are lost for good.

mod audit;
mod backups;
mod disk_filler;
mod handovers;
mod loss_during_faults;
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

/// The number of the backup among the futures that are woken; clients have lower ones.
pub const BACKUP: usize = usize::MAX;

/// The number of the reader of restored rows.
pub const LOOK: usize = usize::MAX - 1;

/// The numbers of the restores.
pub const RESTORES: [usize; 2] = [usize::MAX - 2, usize::MAX - 3];

/// The numbers of the operators after the loss of most nodes.
pub const RECOVERIES: [usize; 2] = [usize::MAX - 4, usize::MAX - 5];

/// The numbers of the operators who split and merge shards.
pub const HANDOVERS: [usize; 2] = [usize::MAX - 6, usize::MAX - 7];

/// The number of the watcher.
pub const WATCHER: usize = usize::MAX - 8;

/// The number of the client that fills the disks.
pub const FILLER: usize = usize::MAX - 9;

/// The number of the client that writes lasting keys.
pub const LASTING: usize = usize::MAX - 10;

/// The number of the audit.
pub const AUDITOR: usize = usize::MAX - 11;

/// The client that fills the disks.
#[derive(Default)]
pub struct DiskFiller {
    /// What it does next.
    pub stage: FillStage,
    /// It begins nothing until then.
    pub pause_until: Nanos,
    /// The writes that it has begun since it last deleted.
    pub written: u64,
    /// Its request.
    pub task: Option<OperatorTask<Result<(), RouteError>>>,
}

/// What that client does.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum FillStage {
    /// It writes until a full disk refuses that.
    #[default]
    Fills,
    /// It deletes until that is acknowledged.
    Deletes,
}

/// The client that writes lasting keys.
#[derive(Default)]
pub struct PermanentKeys {
    /// All that it has tried to write.
    pub keys: Vec<Bytes>,
    /// The keys, of any client, whose rows a recovery has set aside.
    pub set_aside: Arc<Mutex<BTreeSet<Bytes>>>,
    /// Its request, which returns the key if it is acknowledged.
    pub task: Option<OperatorTask<Option<Bytes>>>,
}

/// The audit at the end of a combined life.
#[derive(Default)]
pub struct Audit {
    /// An attempt, which returns all keys by a scan and by a backup.
    pub task: Option<OperatorTask<Result<[BTreeSet<Bytes>; 2], String>>>,
    /// Why the last attempt has failed.
    pub failure: Option<String>,
    /// An attempt has succeeded.
    pub has_passed: bool,
}

/// The watcher of counters.
#[derive(Default)]
pub struct Watcher {
    /// What the judges know of; `None`: it begins anew.
    pub seen: Option<flotilla_shard::Seen>,
    /// `None` during a pause.
    pub task: Option<OperatorTask<WatchedChanges>>,
}

/// What the watcher has got between two pauses.
pub struct WatchedChanges {
    /// In their order.
    pub changes: Vec<Happened>,
    /// As [`Watcher::seen`].
    pub seen: Option<flotilla_shard::Seen>,
}

/// An errand under way.
pub struct OperatorTask<T> {
    /// The node.
    pub at: usize,
    /// Its incarnation.
    pub life: u64,
    /// What it does.
    pub steps: Pin<Box<dyn Future<Output = T>>>,
}

/// What became of it.
pub enum Progress<T> {
    /// It has this result.
    Done(T),
    /// It waits.
    Waits(OperatorTask<T>),
    /// Its node died.
    Lost,
}

/// An operator who waits for a split or a merge, and then knows how it is counted.
pub type HandoverTask = OperatorTask<Result<&'static str, HandoverError>>;

/// The rows of a backup: keys and stored forms.
pub type Rows = Vec<(Bytes, Bytes)>;

/// A backup that is being read.
pub struct BackupTask {
    /// By the history's clock.
    pub began: u64,
    /// The reading.
    pub rows: OperatorTask<Result<Rows, BackupPointError>>,
}

/// The restores that are under way, and their reader.
#[derive(Default)]
pub struct Restores {
    /// What a restore has shown when it was complete.
    pub restores: [Option<OperatorTask<Result<Vec<ShardDigest>, RestoreError>>>; 2],
    /// No other one was under way at the same time.
    pub alone: [bool; 2],
    /// What readers see meanwhile.
    pub look: Option<OperatorTask<Vec<ShardDigest>>>,
}

/// The day on which most nodes are lost.
pub struct QuorumLoss {
    /// The nodes that are lost.
    pub lost: BTreeSet<NodeId>,
    /// When it began.
    pub began: Nanos,
    /// How often others still die.
    pub crashes_left: u64,
    /// What each of two operators does; false if keys without a copy are left.
    pub operators: [Option<OperatorTask<Result<bool, ForcedRecoveryError>>>; 2],
    /// Groups that have lost their majority, with the versions of their rows.
    pub versions: BTreeMap<GroupId, u64>,
    /// The lost nodes had more than the others.
    pub harsh: Option<LossDuringFaults>,
}

/// What the harsh form of that day has in addition.
#[derive(Clone, Copy)]
pub struct LossDuringFaults {
    /// The lengths of the history and of the ledger at the loss. Later operations are not judged.
    pub judged: (usize, usize),
    /// The operators have shards without a copy begin empty.
    pub begins_empty: bool,
}

impl World {
    /// Begins an errand on some node. `None` if that is down.
    pub(super) fn send<T, F: Future<Output = T> + 'static>(
        &mut self,
        steps: impl FnOnce(Router, &Now) -> F,
    ) -> Option<OperatorTask<T>> {
        let at = self.sim.random.below(self.nodes.len() as u64) as usize;
        let mut begun = None;
        self.with_life(at, None, |life, _, now| {
            let steps = Box::pin(steps(life.router.clone(), now));
            begun = Some(OperatorTask { at, life: life.number, steps });
            true
        });
        begun
    }

    /// Polls an errand that is woken as `number`.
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
