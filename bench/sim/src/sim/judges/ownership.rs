//! Ownership of keys: at each epoch at most one group owns a key.
//!
//! An epoch's version changes with the range. A group has one range for each version, on every
//! node, and two groups whose ranges overlap never have the same version: the group with the higher
//! version owns the keys. The latest ranges of two groups never overlap: a key leaves one group
//! before it enters the other.
//!
//! Stale replicas that continue after a forced recovery repeat versions. So nothing is judged until
//! the recovery has repaired the ranges, and then only later versions.

use std::collections::BTreeMap;
use std::fmt;

use super::{Group, Rule, Violation};

/// A range of keys from `start` up to `end`, exclusively; without `end` it is unbounded.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Keys {
    /// The first key.
    pub start: Vec<u8>,
    /// The first key after the range.
    pub end: Option<Vec<u8>>,
}

impl Keys {
    /// The range of one key.
    pub fn only(key: &[u8]) -> Keys {
        Keys { start: key.to_vec(), end: Some([key, &[0]].concat()) }
    }

    pub(super) fn is_empty(&self) -> bool {
        !self.overlaps(self)
    }

    pub(super) fn covers(&self, other: &Keys) -> bool {
        let ends_within = |end| other.end.as_ref().is_some_and(|other| other <= end);
        self.start <= other.start && self.end.as_ref().is_none_or(ends_within)
    }

    fn overlaps(&self, other: &Keys) -> bool {
        let before = |a: &Keys, b: &Keys| a.end.as_ref().is_some_and(|end| *end <= b.start);
        !before(self, other) && !before(other, self)
    }
}

impl fmt::Display for Keys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let end = self.end.as_deref().unwrap_or_default();
        write!(f, "{}..{}", self.start.escape_ascii(), end.escape_ascii())
    }
}

/// The observed claims of ownership.
#[derive(Debug, Default)]
pub(super) struct Ownership {
    /// By version and group: the group's keys, and the node that claimed them first.
    claims: BTreeMap<u64, BTreeMap<Group, (Keys, u64)>>,
    /// The highest version of each group, with its keys.
    latest: BTreeMap<Group, (u64, Keys)>,
    /// The version of each group when a forced recovery repaired the ranges; `None` if that never
    /// happened.
    mended_at: Option<BTreeMap<Group, u64>>,
}

impl Ownership {
    /// Restarts the check from the versions and ranges in `owners` after a forced recovery. Groups
    /// missing from `owners` are not judged, because they are about to end.
    pub(super) fn mended(&mut self, owners: BTreeMap<Group, (u64, Keys)>) -> Result<(), Violation> {
        let versions = owners.iter().map(|(group, (version, _))| (*group, *version));
        *self = Ownership { mended_at: Some(versions.collect()), ..Ownership::default() };
        for (group, (version, keys)) in owners {
            if let Some((other, _)) = self.latest.iter().find(|(_, (_, it))| it.overlaps(&keys)) {
                let text = format!("after the recovery {group} and {other} own the same keys");
                return Err(Violation::new(Rule::OneOwner, text));
            }
            self.latest.insert(group, (version, keys));
        }
        Ok(())
    }

    pub(super) fn owns(
        &mut self,
        node: u64,
        group: Group,
        version: u64,
        keys: &Keys,
    ) -> Result<(), Violation> {
        let is_earlier = |it: &BTreeMap<_, _>| it.get(&group).is_none_or(|at| version <= *at);
        if self.mended_at.as_ref().is_some_and(is_earlier) {
            return Ok(());
        }
        let claims = self.claims.entry(version).or_default();
        if let Some((claimed, first)) = claims.get(&group) {
            if claimed == keys {
                return Ok(());
            }
            let text = format!(
                "node {node} says that {group} at version {version} has other keys than node \
                 {first} says"
            );
            return Err(Violation::new(Rule::OneOwner, text));
        }
        let other = claims.iter().find(|(_, (claimed, _))| claimed.overlaps(keys));
        if let Some((other, (_, first))) = other {
            let text = format!(
                "node {node} says that {group} owns keys at version {version} which {other} owns \
                 according to node {first}"
            );
            return Err(Violation::new(Rule::OneOwner, text));
        }
        claims.insert(group, (keys.clone(), node));
        if self.latest.get(&group).is_some_and(|(latest, _)| *latest > version) {
            return Ok(());
        }
        self.latest.insert(group, (version, keys.clone()));
        match self
            .latest
            .iter()
            .find(|(other, (_, owned))| **other != group && owned.overlaps(keys))
        {
            Some((other, _)) => {
                let text =
                    format!("node {node} says that {group} owns keys which {other} has not given");
                Err(Violation::new(Rule::OneOwner, text))
            }
            None => Ok(()),
        }
    }

    /// Checks that `group`, whose replicas are being deleted, owns no keys.
    pub(super) fn ends(&self, group: Group) -> Result<(), Violation> {
        match self.latest.get(&group).is_some_and(|(_, keys)| keys.overlaps(keys)) {
            true => {
                Err(Violation::new(Rule::OneOwner, format!("{group} ends although it owns keys")))
            }
            false => Ok(()),
        }
    }
}
