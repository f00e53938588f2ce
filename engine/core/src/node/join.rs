//! A new node joins an existing cluster.
//!
//! The identity of the directory is stored before the first request, so that a node which was interrupted
//! gets the same id again. Once the file `node` exists, the directory belongs to the cluster, and starts
//! like any other.
//!
//! What is absent: the request itself ([`flotilla_router::transport::join`]).

use crate::checksummed_file;
use crate::config::node_options::NodeOptions;
use crate::data::directory::Directory;
use crate::data::lists;
use crate::error::Error;
use flotilla_router::transport::{JoinError, JoinRequest, join, join_in_place, removal_notice};
use flotilla_shard::{FRAMES_NEWEST, Lanes, NodeId, Reader};
use flotilla_storage::fs::{FileSystem, RealFs};
use std::net::{TcpListener, UdpSocket};
use std::path::Path;
use std::time::{Duration, Instant};
use tokio::net::lookup_host;

use super::shared_settings;
use crate::background::run_on;

/// The file with the identity of a directory that is joining.
const JOINING: &str = "joining";

/// The node gives up when no member has answered for this long: the addresses may be wrong. It
/// keeps trying without a limit while members tell it to retry later.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The initial pause between two attempts; it doubles with each retry.
const PAUSE_MIN: Duration = Duration::from_millis(250);
const PAUSE_MAX: Duration = Duration::from_secs(4);

/// Files that may lie in an empty directory: what file systems put there, and those of an earlier attempt
/// to join that was interrupted before the file `node` existed.
const HARMLESS: [&str; 9] = [
    "lost+found",
    "LOCK",
    JOINING,
    "joining.new",
    "nodes",
    "nodes.new",
    "node.new",
    "lineage",
    "lineage.new",
];

/// Joins the cluster of `members` with an empty directory, and returns the id of the new node. With
/// [founders](super::founders) it takes the place of a lost node that had its address.
pub(super) async fn join_cluster(
    options: &NodeOptions,
    listener: &TcpListener,
    members: &[String],
    lanes: &Lanes,
) -> Result<NodeId, Error> {
    let directory = &options.directory;
    check_empty(directory)?;
    let incarnation = identity(directory)?;
    let request = JoinRequest {
        cluster_name: options.cluster_name.clone(),
        incarnation,
        address: own_address(options, listener)?,
        reads: FRAMES_NEWEST,
    };
    let mut answered_at = Instant::now();
    let (mut pause, mut said) = (PAUSE_MIN, String::new());
    let answer = loop {
        run_on(lanes, shared_settings::check_joining(options, members)).await?;
        // Replace a node only if the announced address reaches this process. Otherwise a node with
        // copied settings could get the original node given up while the original restarts.
        let has_founders = !options.founders.is_empty();
        let takes_place = has_founders && run_on(lanes, leads_to(&request.address, listener)).await;
        let answer = match takes_place {
            true => run_on(lanes, join_in_place(&options.tls, members, request.clone())).await,
            false => run_on(lanes, join(&options.tls, members, request.clone())).await,
        };
        // The host name of a machine that was just replaced may still resolve to the old machine.
        let may_pass = |error: &JoinError| {
            error.is_retryable()
                || (has_founders && !takes_place && matches!(error, JoinError::Refused { .. }))
        };
        if let Err(JoinError::NotReady { .. }) = answer {
            answered_at = Instant::now();
        }
        match answer {
            Ok(answer) => break answer,
            Err(error) if may_pass(&error) && answered_at.elapsed() < TIMEOUT => {
                // Log each cause only once.
                if said != error.to_string() {
                    said = error.to_string();
                    tracing::warn!(%error, "cannot join yet; trying again");
                }
                run_on(lanes, tokio::time::sleep(pause)).await;
                pause = (pause * 2).min(PAUSE_MAX);
            }
            Err(error) => return Err(refused(&error)),
        }
    };
    let failed =
        |error: std::io::Error| Error::Storage(format!("{}: {error}", directory.display()));
    lists::save_nodes(directory, &answer.list).map_err(failed)?;
    Directory::join(directory, answer.node, incarnation, answer.record)?;
    tracing::info!(node = answer.node.0, "this node has joined the cluster");
    Ok(answer.node)
}

/// The address under which other nodes reach this one.
pub(super) fn own_address(options: &NodeOptions, listener: &TcpListener) -> Result<String, Error> {
    let listening = || listener.local_addr().map(|address| address.to_string());
    let address = options.announced.clone().map_or_else(listening, Ok);
    address.map_err(|error| Error::Cluster(error.to_string()))
}

/// True if `address` resolves to an address of this machine, and to the port of `listener`.
async fn leads_to(address: &str, listener: &TcpListener) -> bool {
    let (Ok(own), Ok(mut targets)) = (listener.local_addr(), lookup_host(address).await) else {
        return false;
    };
    let is_here =
        |ip| ip == own.ip() || (own.ip().is_unspecified() && UdpSocket::bind((ip, 0)).is_ok());
    targets.any(|target| target.port() == own.port() && is_here(target.ip()))
}

/// True if an earlier start has asked to join with this directory.
pub fn has_asked(directory: &Path) -> bool {
    directory.join(JOINING).exists()
}

/// Refuses to found a cluster in a directory that was to join one.
pub(super) fn check_not_joining(directory: &Path) -> Result<(), Error> {
    if !has_asked(directory) || Directory::identity(directory)?.is_some() {
        return Ok(());
    }
    Err(Error::Directory {
        directory: directory.to_owned(),
        problem:
            "it was to join a cluster, and has not: start it with --join again, or use an empty \
                  directory to found a new cluster"
                .to_owned(),
    })
}

fn refused(error: &JoinError) -> Error {
    Error::Cluster(format!("this node cannot join: {error}"))
}

/// Refuses a directory whose node was removed from its cluster, or given up: others would refuse it.
pub fn check_not_removed(directory: &Path) -> Result<(), Error> {
    let Some((node, _)) = Directory::identity(directory)? else { return Ok(()) };
    let Some(list) = lists::nodes(directory)? else { return Ok(()) };
    match list.nodes.get(&node) {
        Some(listed) if listed.state.has_left() => Err(Error::Cluster(removal_notice(node))),
        _ => Ok(()),
    }
}

/// Refuses a directory that contains unrelated files.
fn check_empty(directory: &Path) -> Result<(), Error> {
    let failed =
        |error: std::io::Error| Error::Storage(format!("{}: {error}", directory.display()));
    RealFs.create_dir_all(directory).map_err(failed)?;
    for entry in std::fs::read_dir(directory).map_err(failed)? {
        let name = entry.map_err(failed)?.file_name();
        let is_harmless = HARMLESS.iter().any(|harmless| name == *harmless)
            || name.to_string_lossy().starts_with('.');
        if !is_harmless {
            return Err(Error::Directory {
                directory: directory.to_owned(),
                problem: format!(
                    "it holds `{}`, but no node: a node that joins a cluster needs an empty directory",
                    name.display()
                ),
            });
        }
    }
    Ok(())
}

/// The directory's incarnation: the one stored by an earlier attempt to join, or a new one.
fn identity(directory: &Path) -> Result<u64, Error> {
    let failed = |error: std::io::Error| {
        Error::Storage(format!("{}: {error}", directory.join(JOINING).display()))
    };
    if let Some(known) = checksummed_file::read(directory, JOINING, Reader::u64).map_err(failed)? {
        return Ok(known);
    }
    let incarnation = rand::random::<u64>().max(1);
    checksummed_file::replace(directory, JOINING, |out| out.u64(incarnation)).map_err(failed)?;
    Ok(incarnation)
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_router::cluster::bootstrap::{BootstrapNode, BootstrapRecord};
    use flotilla_router::cluster::membership::NodeList;
    use std::collections::BTreeMap;

    /// The process may end at any moment: the next start asks again, under the same identity.
    #[test]
    fn an_interrupted_join_can_be_repeated() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        check_empty(dir.path()).expect("it is empty");
        let incarnation = identity(dir.path()).expect("a healthy disk");
        let list = NodeList { version: 2, nodes: BTreeMap::new(), copies: None };
        lists::save_nodes(dir.path(), &list).expect("a healthy disk");
        std::fs::write(dir.path().join("node.new"), b"half").expect("a healthy disk");
        check_empty(dir.path()).expect("only an attempt to join");
        assert!(check_not_joining(dir.path()).is_err(), "a cluster of its own");
        assert_eq!(identity(dir.path()).expect("a healthy disk"), incarnation);
        let founder = BootstrapNode { incarnation: 1, address: "10.0.0.1:7100".to_owned() };
        let record = BootstrapRecord {
            format_version: flotilla_router::cluster::bootstrap::FORMAT_VERSION,
            cluster_name: "c".to_owned(),
            cluster_id: 1,
            nodes: [(NodeId(1), founder)].into(),
            split_keys: Vec::new(),
        };
        Directory::join(dir.path(), NodeId(4), incarnation, record).expect("a healthy disk");
        let owner = Directory::identity(dir.path()).expect("it can be read");
        assert!(owner.is_some_and(|(node, _)| node == NodeId(4)));
        assert!(check_empty(dir.path()).is_err(), "it holds a node now");
        check_not_joining(dir.path()).expect("it has joined");
    }
}
