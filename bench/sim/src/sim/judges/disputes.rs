//! A wrong value does not spread once a comparison has found it.

use std::collections::BTreeSet;

use super::{Group, Judges, Rule, Violation};

/// A wrong value that a scene has put into one replica's log.
#[derive(Debug)]
pub(super) struct Forgery {
    group: Group,
    /// The replicas that had the value at the last observation, by group and node; `None` before the first.
    holders: Option<BTreeSet<(Group, u64)>>,
}

impl Judges {
    /// A replica of `group` gets a wrong entry, so the group's logs and rows need not be equal any more.
    #[doc(hidden)]
    pub fn forged(&mut self, group: Group) {
        self.forgery = Some(Forgery { group, holders: None });
    }

    pub(super) fn is_forged(&self, group: Group) -> bool {
        self.forgery.as_ref().is_some_and(|it| it.group == group)
    }

    /// These replicas have the wrong value now, by group and node.
    #[doc(hidden)]
    pub fn wrong_copies(&mut self, holders: &BTreeSet<(Group, u64)>) {
        let before = self.forgery.as_mut().and_then(|it| it.holders.replace(holders.clone()));
        if let Some((group, node)) = before.and_then(|it| holders.difference(&it).next().copied()) {
            let text = format!("{group}: the replica on node {node} has got the disputed value");
            self.keep(Err(Violation::new(Rule::SameContents, text)));
        }
    }
}
