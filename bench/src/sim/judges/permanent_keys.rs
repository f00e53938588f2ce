//! Lasting keys are written once and never deleted. Each that was acknowledged is there in the end.
//!
//! After the loss of nodes that had more than the others, only the keys of surviving copies are owed. Of each group the copy
//! counts that has applied the most: one that is behind it may have rows that the group has rightly given away since.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::{Group, Rule, Violation};

/// What is known about the lasting keys.
#[derive(Debug, Default)]
pub(super) struct PermanentKeys {
    acknowledged: BTreeSet<Bytes>,
    /// By group; `None` before the loss.
    survivors: Option<BTreeMap<Group, SurvivingCopy>>,
}

/// A copy that is left after the loss.
#[derive(Clone, Debug)]
pub struct SurvivingCopy {
    /// Its node.
    pub node: u64,
    /// The last entry that it has applied.
    pub applied: u64,
    /// The lasting keys whose rows it has, in its range or not. None if it is unusable.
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
