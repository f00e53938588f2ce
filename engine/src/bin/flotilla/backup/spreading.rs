//! Gives an empty cluster the shards of a backup, and lets placement spread them, before the rows arrive. No shard splits during
//! a restore, so otherwise the nodes of the first one would have to hold everything.
//!
//! Invariant: if that fails, the restore goes on with the shards that exist.

use std::collections::HashSet;
use std::time::{Duration, Instant};

use bytes::Bytes;
use flotilla::backup::{BackupError, BackupInfo, Begun, Cancelled, RestoreTarget};
use flotilla::server::admin::nodes::{ClusterNodeView, NodesView};
use flotilla::server::admin::placement::PlacementView;
use flotilla::server::admin::restore::RemoteTarget;
use flotilla::server::admin::shards::{ShardOrderResult, ShardOrderView, ShardsView};
use flotilla::server::process::complain;
use flotilla::splits::escape_key;
use flotilla_server::call_admin;
use flotilla_shard::Row;
use serde::de::DeserializeOwned;

use crate::output::backup_messages::PROGRESS_INTERVAL;

/// Waiting ends when nothing has moved for this long.
const STANDSTILL_MAX: Duration = Duration::from_secs(60);

/// How long a split is repeated. A shard refuses it while one of its replicas moves.
const REFUSALS_MAX: Duration = Duration::from_secs(20);

/// Zones may forbid an even spread. Placement is done if it has planned nothing for this long.
const SETTLED_AFTER: Duration = Duration::from_secs(15);

const POLL_INTERVAL: Duration = Duration::from_millis(200);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// A cluster that is prepared when its restore begins.
pub struct SpreadingTarget {
    cluster: RemoteTarget,
    boundaries: Vec<String>,
}

impl SpreadingTarget {
    pub fn new(cluster: RemoteTarget) -> SpreadingTarget {
        SpreadingTarget { cluster, boundaries: Vec::new() }
    }

    fn call<T: DeserializeOwned>(&self, path: &str, body: Option<&str>) -> Result<T, String> {
        let mut reason = String::new();
        for address in self.cluster.addresses() {
            match call_admin(address, path, body, REQUEST_TIMEOUT) {
                Ok(response) => return Ok(response),
                Err(error) => reason = error.to_string(),
            }
        }
        Err(reason)
    }

    /// The nodes that may get replicas.
    fn nodes(&self) -> Result<NodesView, String> {
        let mut view: NodesView = self.call("/nodes", None)?;
        view.nodes.retain(|node| matches!(&*node.state, "member" | "joining"));
        Ok(view)
    }

    /// Splits and moves shards, for which the restore `open` must end first. Leaves it open if there is nothing to do.
    fn spread(&mut self, open: &mut Option<u64>) -> Result<(), String> {
        let (view, shards) = (self.nodes()?, self.call::<ShardsView>("/shards", None)?.shards);
        let needs_splits = shards.len() <= self.boundaries.len();
        if view.nodes.len() <= view.copies || !needs_splits && is_even(&view.nodes) {
            return Ok(());
        }
        let placement: PlacementView = self.call("/placement", None)?;
        if placement.paused {
            return Err("placement is paused".to_owned());
        }
        for node in view.nodes.iter().filter(|node| !node.connected) {
            complain(format_args!(
                "warning: node {} is down, so the others may get more than their share",
                node.node_id
            ));
        }
        self.cluster.cancel(open.take()).map_err(|error| error.to_string())?;
        complain("spreading empty shards over the nodes first: no client may write meanwhile");
        // Placement merges empty shards again.
        let merge_after = placement.merge_after_seconds.filter(|it| *it > 0).unwrap_or(3600);
        let split = if needs_splits {
            self.split_all(Duration::from_secs(merge_after) / 2)
        } else {
            Ok(())
        };
        split.and(self.await_moves())
    }

    fn split_all(&self, time_max: Duration) -> Result<(), String> {
        let count = self.boundaries.len();
        let (begun, mut said_at) = (Instant::now(), Instant::now());
        // Halves come before quarters, so that the shards are even whenever this ends.
        let mut order = Vec::from_iter(1..=count);
        order.sort_by_key(|number| std::cmp::Reverse(number.trailing_zeros()));
        for (done, number) in order.into_iter().enumerate() {
            if begun.elapsed() > time_max {
                return Err(format!(
                    "placement.merge_after leaves time for only {done} of {count} splits"
                ));
            }
            if said_at.elapsed() >= PROGRESS_INTERVAL {
                said_at = Instant::now();
                complain(format_args!("{done} of {count} splits so far"));
            }
            self.split(&self.boundaries[number - 1])?;
        }
        Ok(())
    }

    /// An order for a boundary that exists succeeds at once, so it can be repeated.
    fn split(&self, at: &str) -> Result<(), String> {
        let order = serde_json::to_string(&ShardOrderView::Split { at: at.to_owned() })
            .map_err(|it| it.to_string())?;
        let begun = Instant::now();
        loop {
            let result = self.call::<ShardOrderResult>("/shards", Some(&order));
            match result.and_then(|it| it.shard.ok_or_else(|| "a split does not end".to_owned())) {
                Err(_) if begun.elapsed() < REFUSALS_MAX => std::thread::sleep(POLL_INTERVAL),
                result => return result.map(drop),
            }
        }
    }

    fn await_moves(&self) -> Result<(), String> {
        let (mut seen, mut moved_at, mut planned_at) =
            (HashSet::new(), Instant::now(), Instant::now());
        loop {
            let (nodes, plan) =
                (self.nodes()?.nodes, self.call::<PlacementView>("/placement", None)?);
            let counts = Vec::from_iter(nodes.iter().map(|node| node.replicas));
            let is_idle = plan.steps.is_empty() && nodes.iter().all(|node| node.learners == 0);
            if !is_idle || plan.waits_for.is_some() {
                planned_at = Instant::now();
            }
            if is_idle && is_even(&nodes) || planned_at.elapsed() > SETTLED_AFTER {
                return Ok(());
            }
            // A move that fails and begins again is no progress.
            if seen.insert(counts) {
                moved_at = Instant::now();
            }
            if plan.paused || moved_at.elapsed() > STANDSTILL_MAX {
                return Err(plan.waits_for.unwrap_or_else(|| {
                    "no replica moves, and `flotilla placement` says why".to_owned()
                }));
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}

fn is_even(nodes: &[ClusterNodeView]) -> bool {
    nodes.iter().all(|one| nodes.iter().all(|other| one.replicas <= other.replicas + 1))
}

impl RestoreTarget for SpreadingTarget {
    fn announce(&mut self, backup: &BackupInfo) {
        self.boundaries = backup.boundaries.iter().map(|key| escape_key(key)).collect();
    }

    fn begin(&mut self, backup: u64, prefix: &Bytes) -> Result<Begun, BackupError> {
        // Only this proves that the cluster is empty, and takes over from a restore that was killed.
        let begun = self.cluster.begin(backup, prefix)?;
        let Begun::Closed(trial) = begun else { return Ok(begun) };
        let mut open = Some(trial);
        if !self.boundaries.is_empty()
            && let Err(reason) = self.spread(&mut open)
        {
            complain(format_args!("warning: some nodes may get more than their share: {reason}"));
        }
        if open.is_some() { Ok(begun) } else { self.cluster.begin(backup, prefix) }
    }

    fn add(&mut self, restore: u64, rows: Vec<(Bytes, Row)>) -> Result<(), BackupError> {
        self.cluster.add(restore, rows)
    }

    fn finish(
        &mut self,
        restore: u64,
        prefix: &Bytes,
        keys: u64,
        sessions_ms: u64,
    ) -> Result<(), BackupError> {
        self.cluster.finish(restore, prefix, keys, sessions_ms)
    }

    fn cancel(&mut self, only: Option<u64>) -> Result<Cancelled, BackupError> {
        self.cluster.cancel(only)
    }
}
