//! The sizes of the shards that are led here, and the requests to them.

use super::Lanes;
use crate::diagnosis::Diagnosis;
use crate::status::{Role, SharedStatus};
use bytes::Bytes;
use flotilla_storage::GroupId;
use flotilla_storage::journal::JournalHealth;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

/// The counters of a shard at its leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShardReading {
    /// The shard.
    pub group: GroupId,
    /// The version of its range.
    pub version: u64,
    /// About how many bytes its keys and values have.
    pub bytes: u64,
    /// Keys that were read since the replica was opened.
    pub read: u64,
    /// Keys that were written since then.
    pub written: u64,
    /// It gives or takes keys, or its new size is not known yet.
    pub is_handing_over: bool,
}

impl Lanes {
    /// What the node remembers for its operators.
    pub fn diagnosis(&self) -> &Arc<Diagnosis> {
        &self.inner.shared.diagnosis
    }

    /// The state of the journal; `None` before [`Lanes::open`].
    pub fn journal(&self) -> Option<&JournalHealth> {
        self.inner.shared.journal()
    }

    /// The counters of the shards that are led here, ordered by group.
    pub fn readings(&self) -> Vec<ShardReading> {
        let reading = |entry: &SharedStatus| {
            let (read, written) = entry.status.demand.counts();
            let (group, version) = (entry.descriptor.group, entry.descriptor.epoch.version);
            let (bytes, is_handing_over) =
                (entry.status.bytes_estimate(), entry.status.is_handing_over());
            ShardReading { group, version, bytes, read, written, is_handing_over }
        };
        let statuses = self.inner.shared.statuses.load();
        let led = statuses.values().filter(|entry| entry.status.role() == Role::Leader);
        led.filter(|entry| entry.is_shard()).map(reading).collect()
    }

    /// Returns the keys of requests to `group` that were sampled since the last call, and samples the `next` ones.
    pub fn sample_keys(&self, group: GroupId, next: u32) -> Vec<Bytes> {
        let statuses = self.inner.shared.statuses.load();
        statuses.get(&group).map_or_else(Vec::new, |entry| entry.status.demand.sample(next))
    }

    /// True while the disk is full, or will soon be.
    pub fn lacks_space(&self) -> bool {
        self.is_disk_full() || self.inner.shared.is_disk_scarce.load(Relaxed)
    }

    /// The number of lanes.
    pub fn count(&self) -> usize {
        self.inner.inboxes.len()
    }
}
