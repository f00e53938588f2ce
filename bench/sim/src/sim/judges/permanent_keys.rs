//! Checks permanent keys, which are written once and never deleted: each acknowledged one must
//! exist at the end of the run.
//!
//! If nodes were lost that had more than the survivors, only the keys of surviving replicas must
//! exist. For each group the replica that has applied the most counts, because a replica that lags
//! may have rows that the group has since handed over.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::{Group, Replica, Rule, Violation};

/// The observed state of the permanent keys, which no client deletes.
#[derive(Debug, Default)]
pub(super) struct PermanentKeys {
    acknowledged: BTreeSet<Bytes>,
    /// The most advanced state of each surviving replica; `None` before a loss of history.
    survivors: Option<BTreeMap<Group, BTreeMap<Replica, SurvivingCopy>>>,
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

impl SurvivingCopy {
    fn rank(&self) -> (u64, usize) {
        (self.applied, self.keys.len())
    }
}

impl PermanentKeys {
    pub(super) fn acknowledged(&mut self, key: Bytes) {
        self.acknowledged.insert(key);
    }

    pub(super) fn lose_history(&mut self) {
        self.survivors = Some(BTreeMap::new());
    }

    pub(super) fn survives(&mut self, group: Group, replica: Replica, copy: SurvivingCopy) {
        let Some(survivors) = &mut self.survivors else { return };
        let copies = survivors.entry(group).or_default();
        if copies.get(&replica).is_none_or(|known| known.rank() < copy.rank()) {
            copies.insert(replica, copy);
        }
    }

    pub(super) fn forget(&mut self, is_gone: impl Fn(Group, Replica, &SurvivingCopy) -> bool) {
        for (group, copies) in self.survivors.iter_mut().flatten() {
            copies.retain(|replica, copy| !is_gone(*group, *replica, copy));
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
        for (group, copies) in survivors {
            let best = copies.values().max_by_key(|copy| copy.rank());
            let Some(SurvivingCopy { node, applied, keys, .. }) = best else { continue };
            if let Some(key) = keys.iter().find(|key| !found.contains(*key)) {
                let copy = format!("the copy of {group} on node {node}, at entry {applied}");
                return absent(key, &format!("{copy}, had its row after the loss"));
            }
        }
        Ok(())
    }
}
