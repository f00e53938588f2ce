//! What nodes of the simulated cluster do for an operator, by the product's router: backups, and restoring
//! them. An errand goes on until it is done or its node dies.
//!
//! What is absent: the steps of each errand (`backing_up`, `restoring`).

use std::collections::{BTreeMap, BTreeSet};
use std::pin::Pin;

use bytes::Bytes;
use flotilla_router::cut::CutError;
use flotilla_router::handover::HandoverError;
use flotilla_router::recovering::RecoveringError;
use flotilla_router::restore::RestoreError;
use flotilla_shard::{GroupId, Happened, NodeId};

use super::clock::Nanos;
use super::judges::Seen;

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

/// The watcher of counters.
#[derive(Default)]
pub struct Watching {
    /// What the judges know of; `None`: it begins anew.
    pub seen: Option<flotilla_shard::Seen>,
    /// `None` during a pause.
    pub errand: Option<Errand<Watched>>,
}

/// What the watcher has got between two pauses.
pub struct Watched {
    /// In their order.
    pub changes: Vec<Happened>,
    /// As [`Watching::seen`].
    pub seen: Option<flotilla_shard::Seen>,
}

/// An errand under way.
pub struct Errand<T> {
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
    Waits(Errand<T>),
    /// Its node died.
    Lost,
}

/// An operator who waits for a split or a merge, and then knows how it is counted.
pub type HandingOver = Errand<Result<&'static str, HandoverError>>;

/// The rows of a backup: keys and stored forms.
pub type Rows = Vec<(Bytes, Bytes)>;

/// A backup that is being read.
pub struct BackingUp {
    /// By the history's clock.
    pub began: u64,
    /// The reading.
    pub rows: Errand<Result<Rows, CutError>>,
}

/// The restores that are under way, and their reader.
#[derive(Default)]
pub struct Restores {
    /// What a restore has shown when it was complete.
    pub restores: [Option<Errand<Result<Vec<Seen>, RestoreError>>>; 2],
    /// No other one was under way at the same time.
    pub alone: [bool; 2],
    /// What readers see meanwhile.
    pub look: Option<Errand<Vec<Seen>>>,
}

/// The day on which most nodes are lost.
pub struct WorstDay {
    /// The nodes that are lost.
    pub lost: BTreeSet<NodeId>,
    /// When it began.
    pub began: Nanos,
    /// How often others still die.
    pub crashes_left: u64,
    /// What each of two operators does.
    pub operators: [Option<Errand<Result<(), RecoveringError>>>; 2],
    /// Groups that have lost their majority, with the versions of their rows.
    pub versions: BTreeMap<GroupId, u64>,
}
