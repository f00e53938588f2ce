//! Permanent data losses: reported before they are accepted, and recorded afterwards.
//!
//! If the only replica of a shard has lost rows or log entries, they are gone. The node then refuses to
//! start and reports them. With `accept_data_loss` it first writes the numbers of these shards to the file
//! `losses`, and then starts without the lost data. Later starts need no such option, but later losses must
//! be accepted again.

use crate::data::lists;
use crate::error::Error;
use crate::splits::escape_range;
use flotilla_shard::{Descriptor, GroupId, META_GROUP};
use flotilla_storage::fs::{RealFs, replace_file};
use flotilla_storage::journal::RecoveredGroup;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

/// The file in the data directory: one shard number per line.
pub(crate) const FILE: &str = "losses";

/// Losses of shards that have no other replica.
pub(crate) struct LossReport {
    path: PathBuf,
    is_accepting: bool,
    /// True if the node list has several nodes, so that even a shard created with a single replica
    /// may have replicas on other nodes.
    has_grown: bool,
    accepted: BTreeSet<GroupId>,
    /// Losses that are not accepted, with a description.
    new: BTreeMap<GroupId, String>,
}

impl LossReport {
    /// Reads the accepted losses. With `is_accepting`, new losses are accepted too. `copies`: the replicas of each shard
    /// when the cluster was founded.
    pub(crate) fn load(
        directory: &Path,
        is_accepting: bool,
        copies: usize,
    ) -> Result<LossReport, Error> {
        let path = directory.join(FILE);
        let mut accepted = BTreeSet::new();
        match fs::read_to_string(&path) {
            Ok(text) => {
                for line in text.lines() {
                    let group = line.parse().map_err(|_| Error::Directory {
                        directory: directory.to_owned(),
                        problem: format!(
                            "its file `{FILE}` holds the line `{line}`, which names no shard; \
                             delete the file, and accept what is lost once more"
                        ),
                    })?;
                    accepted.insert(GroupId(group));
                }
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(failed(&path, &error)),
        }
        // The list is stored only once it differs from that of the founders.
        let has_grown = lists::nodes(directory)?.map_or(copies, |list| list.nodes.len()) > 1;
        Ok(LossReport { path, is_accepting, has_grown, accepted, new: BTreeMap::new() })
    }

    /// Records a loss in `shard`, given by its descriptor at creation. Ignored if the shard has
    /// other replicas. `has_others` is what the stored data says about that; `None` if unknown.
    pub(crate) fn add(
        &mut self,
        shard: &Descriptor,
        has_others: Option<bool>,
        problem: &str,
        group: Option<&RecoveredGroup>,
    ) {
        let has_others = has_others.unwrap_or(shard.replicas.len() > 1 || self.has_grown);
        if !has_others && !self.accepted.contains(&shard.group) {
            self.new.insert(shard.group, words(shard, problem, group));
        }
    }

    /// Descriptions of the losses that are not yet accepted.
    pub(crate) fn describe(&self) -> Vec<String> {
        self.new.values().cloned().collect()
    }

    /// Returns an error for new losses, or records them as accepted.
    pub(crate) fn settle(&mut self) -> Result<(), Error> {
        if self.new.is_empty() {
            return Ok(());
        }
        if !self.is_accepting {
            return Err(Error::DataLost { losses: self.new.values().cloned().collect() });
        }
        for (group, loss) in std::mem::take(&mut self.new) {
            tracing::error!(group = group.0, loss, "the loss is accepted");
            self.accepted.insert(group);
        }
        self.save().map_err(|error| failed(&self.path, &error))
    }

    /// True if the data loss of shard `group` was accepted, so that the shard may be opened without
    /// the lost data.
    pub(crate) fn is_accepted(&self, group: GroupId) -> bool {
        self.accepted.contains(&group)
    }

    fn save(&self) -> io::Result<()> {
        let lines: Vec<String> =
            self.accepted.iter().map(|group| format!("{}\n", group.0)).collect();
        replace_file(&RealFs, &self.path, lines.concat().as_bytes())
    }
}

fn failed(path: &Path, error: &io::Error) -> Error {
    Error::Storage(format!("{}: {error}", path.display()))
}

/// Describes a loss: the shard, its keys, the problem, and the rest of its log.
fn words(shard: &Descriptor, problem: &str, group: Option<&RecoveredGroup>) -> String {
    let log = match group {
        Some(group) if group.last_index > group.base.0 => {
            let suspect = if group.suspect { ", and may have gone on" } else { "" };
            format!(
                "; of its log, entries {} to {} are left{suspect}",
                group.base.0 + 1,
                group.last_index
            )
        }
        Some(group) if group.base.0 > 0 => {
            format!("; its log is empty above entry {}", group.base.0)
        }
        _ => "; of its log nothing is left".to_owned(),
    };
    let keys = match shard.range.is_empty() {
        // The meta group's range is the whole key space, which would read as a loss of all data.
        _ if shard.group == META_GROUP => "the meta group, which has no keys".to_owned(),
        true => "keys from a split".to_owned(),
        false => format!("keys from {}", escape_range(&shard.range)),
    };
    format!("shard {} ({keys}): {problem}{log}", shard.group)
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_shard::{Epoch, KeyRange, NodeId, ReplicaDescriptor, ReplicaId};

    fn shard(group: u64, replicas: u64) -> Descriptor {
        let replicas = (1..=replicas)
            .map(|n| ReplicaDescriptor { node: NodeId(n), replica: ReplicaId(n) })
            .collect();
        Descriptor {
            group: GroupId(group),
            range: KeyRange::whole(),
            epoch: Epoch::FIRST,
            replicas,
        }
    }

    /// Such a shard is born with one replica, and gets the others later.
    #[test]
    fn a_shard_from_a_split_has_as_many_copies_as_the_first_ones() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        for copies in [1, 3] {
            let mut losses = LossReport::load(dir.path(), false, copies).expect("no file");
            losses.add(&shard(9, 1), None, "gone", None);
            assert_eq!(losses.settle().is_ok(), copies == 3);
        }
    }

    #[test]
    fn a_loss_is_named_then_accepted_and_only_that_one() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let load = |accept| LossReport::load(dir.path(), accept, 1).expect("a readable file");
        let log = RecoveredGroup { base: (7, 1), last_index: 9, ..RecoveredGroup::default() };
        let mut losses = load(false);
        losses.add(&shard(3, 1), None, "gone", Some(&log));
        losses.add(&shard(4, 3), None, "gone", None);
        let Err(Error::DataLost { losses: named }) = losses.settle() else {
            panic!("a loss was not reported");
        };
        assert_eq!(
            named,
            [
                "shard g3 (keys from the lowest key to the highest): gone; of its log, entries 8 to 9 \
              are left"
            ]
        );
        let mut losses = load(true);
        losses.add(&shard(3, 1), None, "gone", Some(&log));
        losses.settle().expect("accepted");

        let mut losses = load(false);
        assert!(losses.is_accepted(GroupId(3)) && !losses.is_accepted(GroupId(4)));
        losses.add(&shard(3, 1), None, "gone", Some(&log));
        losses.add(&shard(6, 1), Some(true), "gone", None);
        losses.settle().expect("accepted before, or on other nodes");
        losses.add(&shard(5, 1), Some(false), "gone too", None);
        assert!(losses.settle().is_err(), "another shard's loss is another loss");
    }
}
