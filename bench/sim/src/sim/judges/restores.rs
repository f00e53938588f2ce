//! Checks that restores are atomic: the keys of a restored backup are seen all at once, or not at
//! all.

use std::collections::{BTreeMap, BTreeSet};

use super::{Rule, Violation};

/// A digest of the rows that a reader found in one shard: the first key of the part read, the
/// number of rows, and a hash of the rows.
pub type ShardDigest = (Vec<u8>, usize, u64);

/// For each part of the range, by its first key: the rows of each restore, as their number and hash.
#[derive(Debug, Default)]
pub(super) struct Restores {
    begun: BTreeMap<Vec<u8>, BTreeSet<(usize, u64)>>,
    last: BTreeMap<Vec<u8>, (usize, u64)>,
}

impl Restores {
    /// Records the start of a restore of the rows that `parts` summarize.
    pub(super) fn begins(&mut self, parts: impl Iterator<Item = ShardDigest>) {
        for (start, count, hash) in parts {
            self.begun.entry(start.clone()).or_default().insert((count, hash));
            self.last.insert(start, (count, hash));
        }
    }

    /// Checks rows that a reader saw at any time: each part is empty, or has exactly the rows of
    /// some restore.
    pub(super) fn looked(&self, seen: &[ShardDigest]) -> Result<(), Violation> {
        for (start, count, hash) in seen {
            let is_whole = self.begun.get(start).is_some_and(|all| all.contains(&(*count, *hash)));
            if *count > 0 && !is_whole {
                let at = String::from_utf8_lossy(start);
                let text = format!("{count} rows behind {at} are not all of any restore");
                return Err(Violation::new(Rule::WholeRestores, text));
            }
        }
        Ok(())
    }

    /// Checks that the rows seen after the last restore has ended are those of that restore.
    pub(super) fn ended(&self, seen: &[ShardDigest]) -> Result<(), Violation> {
        for (start, count, hash) in seen {
            let expected = self.last.get(start);
            if expected != Some(&(*count, *hash)) {
                let at = String::from_utf8_lossy(start);
                let expected = expected.map_or(0, |(count, _)| *count);
                let text = format!("of {expected} rows behind {at} there are {count}, or others");
                return Err(Violation::new(Rule::WholeRestores, text));
            }
        }
        Ok(())
    }
}
