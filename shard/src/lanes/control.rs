//! Control of all replicas of a node: whether they lead, transferring leaderships, and a full disk.

use super::Lanes;
use crate::descriptor::{META_GROUP, NodeId};
use crate::diagnosis::EventKind;
use crate::file_losses::FileLosses;
use crate::format::Format;
use crate::lanes::lane::{Inbox, LaneEvent};
use crate::lanes::shared::LanesShared;
use crate::replica::effects::Event;
use crate::status::{Role, SharedStatus};
use flotilla_storage::GroupId;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::{AcqRel, Acquire, Relaxed};
use std::time::{Duration, Instant};

/// How often a node that transfers its leaderships checks whether it is done.
const HAND_OVER_INTERVAL: Duration = Duration::from_millis(5);

/// The reason given for preferring other nodes as leaders while the disk is full.
const DISK_FULL: &str = "its disk is full";

/// The reason given for not leading while the node stops.
const STOPPING: &str = "it is stopping";

/// The leader of a shard, as known by its replica on this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Leadership {
    /// The shard.
    pub group: GroupId,
    /// The node that should lead the shard if it can; every node computes the same preferred node.
    pub preferred: NodeId,
    /// The node that leads the shard, if known.
    pub leader: Option<NodeId>,
}

pub(super) fn set_may_lead(
    shared: &LanesShared,
    inboxes: &[Arc<Inbox>],
    may_lead: bool,
    reason: &str,
) {
    shared.forbidden.set(reason, !may_lead, |is_forbidden| {
        if is_forbidden && reason == STOPPING {
            tracing::info!(reason, "this node transfers its leaderships");
        } else if is_forbidden {
            tracing::warn!(reason, "this node transfers its leaderships");
        } else {
            tracing::info!("this node is eligible for leadership again");
        }
        let text = match is_forbidden {
            true => format!("hands its leaderships over: {reason}"),
            false => "may lead again".to_owned(),
        };
        shared.diagnosis.events.record(EventKind::Leader, None, text);
        inboxes.iter().for_each(|inbox| inbox.put(LaneEvent::Eligibility));
    });
}

/// The set of reasons for a state of the node, such as being ineligible to lead. The state holds
/// while there is any reason. Its changes are reported in the order in which they happened,
/// whichever threads caused them.
#[derive(Default)]
pub(crate) struct Reasons {
    reasons: Mutex<BTreeSet<String>>,
    is_any: AtomicBool,
}

impl Reasons {
    /// True if the set contains at least one reason.
    pub(crate) fn is_any(&self) -> bool {
        self.is_any.load(Acquire)
    }

    /// All reasons.
    pub(super) fn list(&self) -> Vec<String> {
        self.reasons.lock().iter().cloned().collect()
    }

    /// Adds or removes a reason. If that changes whether there is any, `report` is called with the
    /// new state before another thread can change it again.
    pub(super) fn set(&self, reason: &str, holds: bool, report: impl FnOnce(bool)) {
        let mut reasons = self.reasons.lock();
        if holds {
            reasons.insert(reason.to_owned());
        } else {
            reasons.remove(reason);
        }
        let is_any = !reasons.is_empty();
        if self.is_any.swap(is_any, AcqRel) != is_any {
            report(is_any);
        }
    }
}

impl Lanes {
    /// Sets whether the disk is full. While it is, nodes with free space lead instead of this one
    /// where they can. Leaders that remain here refuse writes that need space with
    /// [`Refusal::DiskFull`](crate::Refusal::DiskFull); reads, deletes and all of Raft continue.
    pub fn set_disk_full(&self, is_full: bool) {
        let was_full = self.inner.shared.is_disk_full.swap(is_full, Relaxed);
        if was_full != is_full {
            let text = match is_full {
                true => "takes no new data: its disk is full",
                false => "takes new data again: its disk has room",
            };
            self.diagnosis().events.record(EventKind::Writes, None, text);
        }
        match (was_full, is_full) {
            (false, true) => {
                tracing::error!(
                    "the disk is full: shards that are led here serve only reads and deletes"
                )
            }
            (true, false) => tracing::info!("the disk has free space again: all writes are served"),
            _ => {}
        }
        self.set_reluctant(is_full, DISK_FULL);
    }

    /// Lowers the memory that all replicas together use for the histories of watches. To be called
    /// before [`Lanes::open`].
    pub fn limit_watch_history(&self, bytes: u64) {
        self.inner.shared.history_usage.lower_limit(usize::try_from(bytes).unwrap_or(usize::MAX));
    }

    /// Replaces [`LaneOptions::log_retain_bytes`](super::LaneOptions::log_retain_bytes).
    #[doc(hidden)]
    pub fn limit_log_bytes(&self, bytes: u64) {
        self.inner.shared.log_retain_bytes.store(bytes, Relaxed);
    }

    /// Limits the retained log to about this many records of the journal, whose index is in memory.
    #[doc(hidden)]
    pub fn limit_log_records(&self, records: u64) {
        self.inner.shared.log_records_max.store(records, Relaxed);
    }

    /// Sets whether the disk will soon be full. While it is, no rows are kept for backups, because
    /// these delay the reuse of space.
    pub fn set_disk_scarce(&self, is_scarce: bool) {
        self.inner.shared.is_disk_scarce.store(is_scarce, Relaxed);
    }

    /// Sets the result of comparing the nodes' wall clocks: this node's is `behind_ms` behind the
    /// two median clocks, the earlier first. After all replicas were restarted, a new leader waits
    /// for this result, for a limited time, before it accepts writes.
    pub fn set_wall_clocks(&self, behind_ms: [i64; 2]) {
        self.inner.shared.set_wall_clocks(behind_ms);
    }

    /// Adds `reason` to the reasons not to lead (`may_lead` false), or removes it. A node may lead
    /// while there are none; otherwise it transfers its leaderships, and goes on voting and
    /// acknowledging. Groups without other replicas are led in any case.
    pub fn set_may_lead(&self, may_lead: bool, reason: &str) {
        set_may_lead(&self.inner.shared, &self.inner.inboxes, may_lead, reason);
    }

    /// Adds or removes `reason` as a reason to prefer other nodes as leaders. While there is any,
    /// the node transfers its leaderships to nodes that are not reluctant. It keeps the leaderships
    /// that no such node can take, so that no group stops if all nodes are reluctant.
    pub fn set_reluctant(&self, reluctant: bool, reason: &str) {
        let inner = &self.inner;
        inner.shared.reluctant.set(reason, reluctant, |is_reluctant| {
            if is_reluctant {
                tracing::warn!(reason, "this node prefers other nodes as leaders");
            } else {
                tracing::info!(reason, "this node no longer prefers other nodes as leaders");
            }
            let text = match is_reluctant {
                true => format!("leaves leading to other nodes where they can: {reason}"),
                false => "takes leaderships again".to_owned(),
            };
            self.diagnosis().events.record(EventKind::Leader, None, text);
            inner.inboxes.iter().for_each(|inbox| inbox.put(LaneEvent::Eligibility));
        });
    }

    /// The reasons why this node must not lead; empty if it may.
    pub fn forbidden(&self) -> Vec<String> {
        self.inner.shared.forbidden.list()
    }

    /// The reasons to prefer other nodes as leaders; empty if there are none.
    pub fn reluctant(&self) -> Vec<String> {
        self.inner.shared.reluctant.list()
    }

    /// True while this node refuses new data because its disk is full.
    pub fn is_disk_full(&self) -> bool {
        self.inner.shared.is_disk_full.load(Relaxed)
    }

    /// Sets whether a snapshot of the file system holds blocks of the store. Deletes then take space
    /// and free none, so a full disk refuses them too.
    #[doc(hidden)]
    pub fn set_disk_shared(&self, is_shared: bool) {
        if !self.inner.shared.is_disk_shared.swap(is_shared, Relaxed) && is_shared {
            tracing::warn!(
                "the disk is nearly full, and a snapshot of the file system holds the store's space: remove the \
                 snapshot. Deletes free nothing, and are refused too while the disk is full"
            );
        }
    }

    /// The last value of [`Lanes::set_disk_shared`].
    #[doc(hidden)]
    pub fn is_disk_shared(&self) -> bool {
        self.inner.shared.is_disk_shared.load(Relaxed)
    }

    /// The reports of lost files, by which the replicas of this node refuse writes.
    #[doc(hidden)]
    pub fn file_losses(&self) -> &Arc<FileLosses> {
        &self.inner.shared.file_losses
    }

    /// Declares that this node runs on an old copy of its data directory, so its replicas have lost
    /// votes and acknowledged entries. They are durably marked as suspect.
    pub fn mark_old_copy(&self, reason: &str) {
        self.inner.shared.mark_old_copy(reason);
    }

    /// Upgrades to `format` every shard that this node leads and that has a lower format. Repeat
    /// the call until [`Lanes::formats`] shows that all shards are upgraded.
    pub fn raise_format(&self, format: Format) {
        let statuses = self.inner.shared.statuses.load();
        let lower = statuses.iter().filter(|(_, entry)| entry.status.format() < format);
        self.tell_many(lower.map(|(group, _)| (*group, Event::RaiseFormat(format))).collect());
    }

    /// The lowest and the highest format of the shards on this node; `None` until all replicas are
    /// running.
    pub fn formats(&self) -> Option<(Format, Format)> {
        let statuses = self.inner.shared.statuses.load();
        let formats = || statuses.values().map(|entry| entry.status.format());
        let lowest = formats().min().filter(|lowest| *lowest > 0)?;
        Some((lowest, formats().max()?))
    }

    /// If the leader of `group` is on this node, transfers the leadership to the replica on `to`,
    /// or to the most up-to-date one. The leader continues if no replica takes over within an
    /// election timeout.
    pub fn transfer(&self, group: GroupId, to: Option<NodeId>) {
        self.tell(group, Event::Transfer(to));
    }

    /// If the leader of `group` is on this node, transfers the leadership to the replica on `to`,
    /// provided that it can take over at once: it has the whole log, its rows are intact, its node
    /// may lead, and its disk is not slow.
    pub fn transfer_if_ready(&self, group: GroupId, to: NodeId) {
        self.tell(group, Event::TransferIfReady(to));
    }

    /// For each shard with a replica on this node: its leader and its preferred leader.
    pub fn leaderships(&self) -> Vec<Leadership> {
        let statuses = self.inner.shared.statuses.load();
        let leadership = |(group, entry): (&GroupId, &SharedStatus)| Leadership {
            group: *group,
            preferred: entry.preferred,
            leader: entry.status.leader_node(),
        };
        statuses.iter().filter(|(group, _)| **group != META_GROUP).map(leadership).collect()
    }

    /// Transfers all leaderships for good, before the node stops, and waits until every proposal
    /// made here has an outcome, or `timeout` has passed. Groups without other replicas are still
    /// led. Returns the number of other groups that are still led here.
    pub async fn hand_over_all(&self, timeout: Duration) -> usize {
        let until = Instant::now() + timeout;
        self.set_may_lead(false, STOPPING);
        loop {
            let (led, has_pending) = self.unfinished();
            if (led == 0 && !has_pending) || Instant::now() >= until {
                return led;
            }
            tokio::time::sleep(HAND_OVER_INTERVAL).await;
        }
    }

    /// The number of groups with several replicas that this node leads, and whether any proposal
    /// has no outcome yet.
    fn unfinished(&self) -> (usize, bool) {
        let statuses = self.inner.shared.statuses.load();
        let leads = |entry: &&SharedStatus| {
            entry.descriptor.replicas.len() > 1 && entry.status.role() == Role::Leader
        };
        let led = statuses.values().filter(leads).count();
        (led, statuses.values().any(|entry| entry.status.has_pending()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_reason_is_enough() {
        let reasons = Reasons::default();
        let set = |reason, holds| {
            let mut reported = None;
            reasons.set(reason, holds, |is_any| reported = Some(is_any));
            reported
        };
        assert!(!reasons.is_any());
        assert_eq!(set("clock", true), Some(true));
        assert_eq!(set("store", true), None);
        assert_eq!(set("store", true), None);
        assert_eq!(set("clock", false), None);
        assert!(reasons.is_any());
        assert_eq!(set("store", false), Some(false));
        assert_eq!(set("store", false), None);
        assert!(!reasons.is_any());
    }

    /// The last reported state is the current one, whatever thread reported it.
    #[test]
    fn changes_are_reported_in_the_order_in_which_they_were_made() {
        let reasons = Reasons::default();
        let reported = Mutex::new(Vec::new());
        std::thread::scope(|scope| {
            for reason in ["clock", "store", "disk"] {
                let (reasons, reported) = (&reasons, &reported);
                scope.spawn(move || {
                    for _ in 0..1000 {
                        for holds in [true, false] {
                            reasons.set(reason, holds, |is_any| {
                                // Give another thread the chance to interleave.
                                std::thread::yield_now();
                                reported.lock().push(is_any);
                            });
                        }
                    }
                });
            }
        });
        let reported = reported.into_inner();
        assert!(reported.len() >= 2 && reported.last() == Some(&false) && reported[0]);
        assert!(reported.windows(2).all(|pair| pair[0] != pair[1]), "reported in another order");
    }
}
