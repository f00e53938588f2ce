//! The cluster's bootstrap record: agreed with the other nodes, or read from the directory.
//!
//! Invariant: no node starts with a record that contradicts its directory or its settings.
//!
//! What is absent: the protocol of the agreement (see [`flotilla_router::cluster::bootstrap`]).

use crate::background::run_on;
use crate::config::node_options::NodeOptions;
use crate::data::directory::Directory;
use crate::error::Error;
use flotilla_router::cluster::bootstrap::{
    self, BootstrapError, BootstrapNode, BootstrapOptions, BootstrapRecord, BootstrapState,
    BootstrapStore, FORMAT_VERSION, FounderTraits,
};
use flotilla_router::cluster::membership::NodeList;
use flotilla_shard::{Lanes, NodeId};
use std::collections::BTreeMap;
use std::net::TcpListener;

/// With more founders than this, a copy on each of them is rarely what the operator wants.
const FOUNDERS_WITHOUT_COPIES_MAX: usize = 5;

/// Agrees on the record with all listed nodes. Runs on a lane, since the caller's executor may not support
/// sockets.
pub(super) async fn agree(
    options: &NodeOptions,
    directory: &mut Directory,
    lanes: &Lanes,
    listener: &TcpListener,
    peers: &BTreeMap<NodeId, String>,
) -> Result<BootstrapRecord, BootstrapError> {
    let bootstrap_options = BootstrapOptions {
        me: options.node_id,
        incarnation: directory.incarnation(),
        cluster_name: options.cluster_name.clone(),
        peers: peers.clone(),
        split_keys: options.split_keys.clone(),
        tls: options.tls.clone(),
    };
    let traits = Some(traits(options));
    run_on(lanes, bootstrap::agree_on_cells(listener, bootstrap_options, traits, directory)).await
}

fn traits(options: &NodeOptions) -> FounderTraits {
    FounderTraits { copies: options.copies, zone: options.zone.clone() }
}

/// Tells the operator of many founders what the default number of copies costs, until one is chosen.
pub(super) fn warn_of_many_copies(list: &NodeList) {
    let copies = list.copies_wanted();
    if list.copies.is_none() && copies > FOUNDERS_WITHOUT_COPIES_MAX {
        tracing::warn!(
            "`copies` is not set, so each shard has {copies} copies, one for each founder: every write is stored \
             {copies} times, and these nodes hold and write no more than three would. Found clusters with \
             `copies` 3 or 5, or run `flotilla node copies 3`"
        );
    }
}

/// Bootstraps a cluster whose directories are all in this process: a single node, or all nodes.
pub(crate) fn bootstrap_together(
    options: &[&NodeOptions],
    directories: &mut [&mut Directory],
) -> Result<BootstrapRecord, Error> {
    let wanted = options[0];
    let together: Vec<NodeId> = options.iter().map(|options| options.node_id).collect();
    directories.iter().try_for_each(|directory| check_prepared(directory, &together))?;
    let held = directories.iter().find_map(|directory| match directory.bootstrap() {
        BootstrapState::Committed(record) => Some(record.clone()),
        BootstrapState::Blank | BootstrapState::Prepared(_) => None,
    });
    let record = match held {
        Some(record) => record,
        None => BootstrapRecord {
            format_version: FORMAT_VERSION,
            cluster_name: wanted.cluster_name.clone(),
            cluster_id: BootstrapRecord::new_cluster_id(),
            nodes: directories
                .iter()
                .zip(options)
                .map(|(directory, options)| {
                    let incarnation = directory.incarnation();
                    (options.node_id, BootstrapNode { incarnation, address: String::new() })
                })
                .collect(),
            split_keys: wanted.split_keys.clone().unwrap_or_default(),
        }
        .with_cells(FounderTraits::cells(
            &options.iter().map(|it| (it.node_id, traits(it))).collect(),
            wanted.split_keys.as_ref().map_or(0, Vec::len) + 1,
        )),
    };
    for (directory, options) in directories.iter().zip(options) {
        check_record(&record, directory, options, None)?;
    }
    let failed = |error: bootstrap::StoreError| Error::Storage(error.to_string());
    for directory in directories.iter_mut() {
        if matches!(directory.bootstrap(), BootstrapState::Blank) {
            directory.save_prepared(&record).map_err(failed)?;
        }
    }
    for directory in directories.iter_mut() {
        if !matches!(directory.bootstrap(), BootstrapState::Committed(_)) {
            directory.save_committed(&record).map_err(failed)?;
        }
    }
    Ok(record)
}

/// Refuses a record that was prepared with nodes outside this process, which may have committed it.
fn check_prepared(directory: &Directory, together: &[NodeId]) -> Result<(), Error> {
    let BootstrapState::Prepared(promised) = directory.bootstrap() else { return Ok(()) };
    if promised.nodes.keys().all(|node| together.contains(node)) {
        return Ok(());
    }
    let nodes: Vec<u64> = promised.nodes.keys().map(|node| node.0).collect();
    let problem = format!(
        "it agreed to belong to a cluster of the nodes {nodes:?}, which may exist by now: start it with \
         their addresses, or use an empty directory"
    );
    Err(Error::Directory { directory: directory.path().to_owned(), problem })
}

/// Reads and checks the bootstrap record of a node whose cluster's membership has changed since the
/// bootstrap; `list` is the current node list. Needs no agreement with the other nodes.
pub(super) fn record_of_member(
    options: &NodeOptions,
    directory: &Directory,
    list: &NodeList,
) -> Result<BootstrapRecord, Error> {
    let BootstrapState::Committed(record) = directory.bootstrap() else {
        let problem = "it has a list of nodes, but belongs to no cluster: use an empty directory";
        return Err(Error::Directory {
            directory: directory.path().to_owned(),
            problem: problem.to_owned(),
        });
    };
    check_record(record, directory, options, Some(list))?;
    Ok(record.clone())
}

/// True if the node of the directory has joined its cluster after the bootstrap.
fn has_joined(directory: &Directory, node: NodeId, list: Option<&NodeList>) -> bool {
    let listed = list.and_then(|list| list.nodes.get(&node));
    let is_listed = listed.is_some_and(|listed| listed.incarnation == directory.incarnation());
    // The stored node list may be damaged, so also check the bootstrap record: only a node that
    // joined later is missing from it.
    is_listed
        || matches!(directory.bootstrap(), BootstrapState::Committed(own) if !own.nodes.contains_key(&node))
}

fn check_record(
    record: &BootstrapRecord,
    directory: &Directory,
    options: &NodeOptions,
    list: Option<&NodeList>,
) -> Result<(), Error> {
    let problem =
        |problem: String| Err(Error::Directory { directory: directory.path().to_owned(), problem });
    if record.format_version != FORMAT_VERSION {
        return problem(format!(
            "it was created with format version {}, this release writes {FORMAT_VERSION}; use the \
             release that it belongs to",
            record.format_version
        ));
    }
    if record.cluster_name != options.cluster_name {
        return problem(format!(
            "it belongs to cluster `{}`, not to `{}`: correct cluster_name, or use another directory",
            record.cluster_name, options.cluster_name
        ));
    }
    if let Some(split_keys) = &options.split_keys
        && *split_keys != record.borders()
    {
        return problem(format!(
            "its cluster was created with {} shards at other keys, which cannot be changed: \
             leave the setting out, or use an empty directory",
            record.borders().len() + 1
        ));
    }
    if let BootstrapState::Committed(own) | BootstrapState::Prepared(own) = directory.bootstrap()
        && own.cluster_id != record.cluster_id
        && matches!(directory.bootstrap(), BootstrapState::Committed(_))
    {
        return problem("it belongs to another cluster than the other directories".into());
    }
    if has_joined(directory, options.node_id, list) {
        return Ok(());
    }
    match record.nodes.get(&options.node_id) {
        None => problem(format!(
            "its cluster was created with nodes {:?}, without node {}; to add this machine, use an empty \
             directory and join a member",
            record.nodes.keys().map(|node| node.0).collect::<Vec<_>>(),
            options.node_id
        )),
        Some(listed) if listed.incarnation != directory.incarnation() => problem(format!(
            "it is new, but the cluster was created with another one of node {}: it could vote twice; \
             restore the old directory",
            options.node_id
        )),
        Some(_) => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The other nodes may have committed the bootstrap record that this node has only prepared.
    #[test]
    fn an_agreement_with_others_is_not_replaced_by_a_cluster_of_one() {
        let dir = tempfile::tempdir().unwrap();
        let options = NodeOptions::new(NodeId(1), dir.path().to_owned());
        let mut directory = Directory::open(dir.path(), NodeId(1)).unwrap();
        let mut record = bootstrap_together(&[&options], &mut [&mut directory]).unwrap();
        directory.save_prepared(&record).unwrap();
        assert!(
            bootstrap_together(&[&options], &mut [&mut directory]).is_ok(),
            "no other node is involved"
        );
        let other = BootstrapNode { incarnation: 7, address: String::new() };
        record.nodes.insert(NodeId(2), other);
        directory.save_prepared(&record).unwrap();
        let refused = bootstrap_together(&[&options], &mut [&mut directory]).unwrap_err();
        assert!(refused.to_string().contains("[1, 2]"), "{refused}");
    }
}
