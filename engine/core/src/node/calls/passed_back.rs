//! Counts the calls that this node passes back because it lacks their code, and tells the operator.

use super::REDIS;
use flotilla_shard::GroupId;
use flotilla_shard::diagnosis::{Diagnosis, EventKind};
use parking_lot::Mutex;
use prometheus::{IntCounter, Registry};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// This many calls of one name in one shard are worth a change of leader.
const FREQUENT: u64 = 100;

/// A name is forgotten this long after its last call in a shard. The node may then get the shard again.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(3600);

/// The most pairs of shard and name that are remembered. Callers choose the names.
const PAIRS_MAX: usize = 4096;

/// The calls that a node has passed back.
pub(in crate::node) struct PassedBack {
    total: IntCounter,
    diagnosis: Arc<Diagnosis>,
    recent: Mutex<BTreeMap<(GroupId, String), Tally>>,
}

struct Tally {
    calls: u64,
    last: Instant,
}

impl PassedBack {
    /// Fails if `registry` already has the metric.
    pub(in crate::node) fn new(
        diagnosis: Arc<Diagnosis>,
        registry: &Registry,
    ) -> Result<PassedBack, prometheus::Error> {
        let total = IntCounter::new(
            "flotilla_calls_passed_back_total",
            "Calls that this node left to their callers, because it lacks their code.",
        )?;
        registry.register(Box::new(total.clone()))?;
        Ok(PassedBack { total, diagnosis, recent: Mutex::default() })
    }

    pub(super) fn note(&self, now: Instant, group: GroupId, name: &str) {
        self.total.inc();
        let (mut recent, pair) = (self.recent.lock(), (group, name.to_owned()));
        if let Some(tally) = recent.get_mut(&pair) {
            *tally = Tally { calls: tally.calls + 1, last: now };
        } else if recent.len() < PAIRS_MAX {
            recent.insert(pair, Tally { calls: 1, last: now });
            drop(recent);
            let lacking = match name {
                REDIS => "the feature `server`, which collections and scripts need".to_owned(),
                name => format!("the procedure `{}`", name.escape_debug()),
            };
            let text = format!(
                "passes calls for shard {} back to their callers, which is slow: it lacks {lacking}",
                group.0
            );
            self.diagnosis.events.announce(EventKind::Node, Some(group), text);
        }
    }

    /// The shards and names with many recent calls.
    pub(super) fn frequent(&self, now: Instant) -> Vec<(GroupId, String)> {
        let mut recent = self.recent.lock();
        recent.retain(|_, tally| now < tally.last + FORGOTTEN_AFTER);
        let frequent = recent.iter().filter(|(_, tally)| tally.calls >= FREQUENT);
        frequent.map(|(pair, _)| pair.clone()).collect()
    }
}
