//! Reads which node a data directory belongs to, for decisions that are made before the node
//! starts.

use crate::data::directory::Directory;
use crate::data::lists;
use crate::error::Error;
use flotilla_router::cluster::bootstrap::BootstrapState;
use flotilla_router::transport::tls::Holder;
use flotilla_shard::NodeId;
use std::path::Path;

/// The owner of a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Owner {
    /// The node's id.
    pub node: NodeId,
    /// True if the node's cluster has never had another node, or does not exist yet.
    pub was_always_alone: bool,
    /// True if the node's cluster has other nodes now, according to the directory.
    pub has_others: bool,
}

/// True if `directory` belongs to a cluster that exists, so that the id of its node is final.
pub fn has_cluster(directory: &Path) -> Result<bool, Error> {
    Ok(Directory::membership(directory)?.is_some())
}

impl Owner {
    /// Reads the owner of `directory`; `None` if it has none yet.
    pub fn of(directory: &Path) -> Result<Option<Owner>, Error> {
        let Some((node, bootstrap)) = Directory::identity(directory)? else { return Ok(None) };
        let (all, present) = match (lists::nodes(directory)?, bootstrap) {
            (Some(list), _) => {
                let present = list.nodes.values().filter(|node| !node.state.has_left());
                (list.nodes.len(), present.count())
            }
            (None, BootstrapState::Blank) => (0, 0),
            (None, BootstrapState::Prepared(record) | BootstrapState::Committed(record)) => {
                (record.nodes.len(), record.nodes.len())
            }
        };
        Ok(Some(Owner { node, was_always_alone: all <= 1, has_others: present > 1 }))
    }

    /// The owner of `directory` as the holder of a certificate.
    pub(crate) fn holder(directory: &Path) -> Holder {
        match Owner::of(directory) {
            Ok(Some(owner)) => Holder { node: Some(owner.node), has_peers: owner.has_others },
            Ok(None) | Err(_) => Holder::ANY,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_router::cluster::bootstrap::{BootstrapNode, BootstrapRecord, BootstrapStore};
    use flotilla_router::cluster::membership::{ChangeContext, NodeList};

    #[test]
    fn a_directory_tells_whether_its_cluster_has_ever_had_other_nodes() {
        let dir = tempfile::tempdir().unwrap();
        let owner = || Owner::of(dir.path()).unwrap();
        assert_eq!(owner(), None);
        let mut directory = Directory::open(dir.path(), NodeId(2)).unwrap();
        let known = |was_always_alone, has_others| {
            Some(Owner { node: NodeId(2), was_always_alone, has_others })
        };
        assert_eq!(owner(), known(true, false), "it has no cluster yet");
        let node = BootstrapNode { incarnation: 7, address: String::new() };
        let mut record = BootstrapRecord {
            format_version: flotilla_router::cluster::bootstrap::FORMAT_VERSION,
            cluster_name: "c".to_owned(),
            cluster_id: 1,
            nodes: [(NodeId(2), node.clone())].into(),
            split_keys: Vec::new(),
        };
        directory.save_committed(&record).unwrap();
        assert_eq!(owner(), known(true, false));
        record.nodes.insert(NodeId(3), node);
        directory.save_committed(&record).unwrap();
        assert_eq!(owner(), known(false, true));
        let list = NodeList::of_bootstrap(&record);
        let facts = ChangeContext { is_complete: true, ..ChangeContext::default() };
        let lost = list.replace(NodeId(3), &facts).unwrap().unwrap();
        lists::save_nodes(dir.path(), &lost).unwrap();
        assert_eq!(owner(), known(false, false));
    }
}
