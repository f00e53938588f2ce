//! Background work for open findings: a distrusted replica gives up its leadership, and the node that leads the meta group
//! compares disputed shards again.

use super::dispute::Dispute;
use super::{Difference, Run, record};
use crate::cluster::handover::requests::known_descriptor;
use crate::cluster::meta_row::MetaRowError;
use crate::core::RouterCore;
use crate::router::Router;
use flotilla_shard::effects::Event;
use flotilla_shard::{GroupId, META_GROUP, NodeId};
use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

/// How often a node looks at its cached findings.
pub(super) const INTERVAL: Duration = Duration::from_secs(1);

/// The first and the longest pause between two comparisons of a disputed shard, unless a voter returns.
const PAUSES: [Duration; 2] = [Duration::from_secs(20), Duration::from_secs(600)];

/// Brings the cached findings up to date if that is needed, and hands on the shards that a distrusted replica leads here.
pub(super) async fn yield_distrusted(router: &Router) {
    let (core, status) = (&router.core, &router.core.verify_status);
    let is_due = !status.is_current.swap(true, Relaxed) || !status.copied.lock().is_empty();
    if is_due && record::update(router, |_| {}).await.is_err() {
        status.is_current.store(false, Relaxed);
    }
    let me = core.options.node;
    for (group, dispute) in status.disputes() {
        if dispute.distrusts(me) && core.lanes.leader(group) == Some(me) {
            let heirs =
                present_voters(core, group).into_iter().filter(|it| !dispute.distrusts(*it));
            core.lanes.tell(heirs.map(|heir| (group, Event::TransferIfReady(heir))).collect());
        }
    }
}

fn present_voters(core: &RouterCore, group: GroupId) -> Vec<NodeId> {
    let voters = known_descriptor(core, group).into_iter().flat_map(|it| it.replicas);
    voters.map(|it| it.node).filter(|node| core.reaches(*node)).collect()
}

/// When the disputed shards are compared next.
#[derive(Default)]
pub(super) struct Rechecks(BTreeMap<GroupId, Recheck>);

struct Recheck {
    /// The voters that responded at the last look.
    present: Vec<NodeId>,
    due: Instant,
    pause: Duration,
}

impl Rechecks {
    /// Compares the disputed shards that are due, if this node leads the meta group.
    pub(super) async fn run(&mut self, router: &Router, rate: u64) -> Result<(), MetaRowError> {
        let (core, mut disputes) = (&router.core, router.core.verify_status.disputes());
        disputes.retain(|_, _| core.lanes.leader(META_GROUP) == Some(core.options.node));
        self.0.retain(|group, _| disputes.contains_key(group));
        for (group, dispute) in disputes {
            let (present, now) = (present_voters(core, group), core.environment.now());
            let recheck = self.0.entry(group).or_insert_with(|| {
                // The first pause leaves a new finding to the node that is repairing it.
                let is_rebuilt = has_relapsed(&core.verify_status.findings(), group);
                Recheck::new(&dispute, &present, now, if is_rebuilt { INTERVAL } else { PAUSES[0] })
            });
            if !recheck.is_due(present, now) {
                continue;
            }
            let mut findings = record::update(router, |_| {}).await?.findings;
            // A replica that differs again after each rebuild would fill its disk with rows that are set aside.
            let only_clears = has_relapsed(&findings, group);
            findings.retain(|it| it.shard == group && !it.is_repaired());
            if !findings.is_empty() {
                let mut ignore = |_| {};
                let mut run = Run { only_clears, ..Run::new(router, rate, findings, &mut ignore) };
                run.verify_shard(group).await?;
            }
            recheck.due = core.environment.now() + recheck.pause;
            recheck.pause = PAUSES[1].min(recheck.pause * 2);
        }
        Ok(())
    }
}

/// True if a replica of `group` was rebuilt, and has an open finding too. Either it differs again, or two comparisons have
/// overlapped, and the slower one could not rebuild it.
fn has_relapsed(findings: &[Difference], group: GroupId) -> bool {
    let (rebuilt, open): (Vec<&Difference>, Vec<_>) =
        findings.iter().filter(|it| it.shard == group).partition(|it| it.is_repaired());
    open.iter().any(|it| rebuilt.iter().any(|old| old.nodes == it.nodes))
}

impl Recheck {
    /// A voter that a finding without a majority does not name counts as absent until now.
    fn new(dispute: &Dispute, present: &[NodeId], now: Instant, pause: Duration) -> Recheck {
        let mut present = present.to_vec();
        present.retain(|node| !dispute.lacks_majority || dispute.named.contains(node));
        Recheck { present, due: now + pause, pause }
    }

    fn is_due(&mut self, present: Vec<NodeId>, now: Instant) -> bool {
        if present.iter().any(|node| !self.present.contains(node)) {
            // The voter may need some time to catch up, so the next attempts follow soon.
            (self.due, self.pause) = (now, INTERVAL);
        }
        self.present = present;
        self.present.len() > 1 && now >= self.due
    }
}
