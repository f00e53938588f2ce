//! Checks permanent keys, which are written once and never deleted: each acknowledged one must
//! exist at the end of the run.
//!
//! If nodes were lost that had more than the survivors, only the keys of surviving replicas must
//! exist. For each group the replica that has applied the most counts, because a replica that lags
//! may have rows that the group has since handed over.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::{Group, Rule, Violation};

/// The observed state of the permanent keys, which no client deletes.
#[derive(Debug, Default)]
pub(super) struct PermanentKeys {
    acknowledged: BTreeSet<Bytes>,
    /// The most advanced surviving replica of each group; `None` before a loss of history.
    survivors: Option<BTreeMap<Group, SurvivingCopy>>,
}

/// A replica that has survived the loss of nodes.
#[derive(Clone, Debug)]
pub struct SurvivingCopy {
    /// The replica's node.
    pub node: u64,
    /// The index of the last entry that the replica has applied.
    pub applied: u64,
    /// The permanent keys whose rows the replica has, in its range or not. Empty if the replica is
    /// unusable.
    pub keys: Vec<Bytes>,
}

impl PermanentKeys {
    pub(super) fn acknowledged(&mut self, key: Bytes) {
        self.acknowledged.insert(key);
    }

    pub(super) fn lose_history(&mut self) {
        self.survivors = Some(BTreeMap::new());
    }

    pub(super) fn survives(&mut self, group: Group, copy: SurvivingCopy) {
        let Some(survivors) = &mut self.survivors else { return };
        let rank = |copy: &SurvivingCopy| (copy.applied, copy.keys.len());
        if survivors.get(&group).is_none_or(|known| rank(known) < rank(&copy)) {
            survivors.insert(group, copy);
        }
    }

    pub(super) fn must_be_among(&self, found: &BTreeSet<Bytes>) -> Result<(), Violation> {
        let absent = |key: &Bytes, reason: &str| {
            let text = format!("key {} is absent, although {reason}", key.escape_ascii());
            Err(Violation::new(Rule::KeysLast, text))
        };
        let Some(survivors) = &self.survivors else {
            let lost = self.acknowledged.difference(found).next();
            return lost.map_or(Ok(()), |key| absent(key, "its write was acknowledged"));
        };
        for (group, SurvivingCopy { node, applied, keys }) in survivors {
            if let Some(key) = keys.iter().find(|key| !found.contains(*key)) {
                let copy = format!("the copy of {group} on node {node}, at entry {applied}");
                return absent(key, &format!("{copy}, had its row after the loss"));
            }
        }
        Ok(())
    }
}
