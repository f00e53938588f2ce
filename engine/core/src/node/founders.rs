//! Startup with the same options on all nodes: each node finds out whether it founds the cluster or
//! joins it.
//!
//! | the directory | a cluster exists | the node |
//! | --- | --- | --- |
//! | belongs to a cluster | | starts as always |
//! | is empty | no | founds it with the other founders if it is one of them, and else waits to join |
//! | is empty | yes | joins it, in the place of the node that had its address, if there is one |
//!
//! Invariant: a cluster is founded only by all founders together, each with an empty directory. So
//! a founder that has lost its directory never founds a second cluster while another founder still
//! has its own, whichever nodes were unreachable at its start.
//!
//! What is absent: the [bootstrap](super::bootstrap) and [joining](super::join) themselves.

use super::bootstrap::agree;
use super::join;
use crate::background::run_on;
use crate::config::node_options::{Network, NodeOptions};
use crate::data::directory::Directory;
use crate::error::Error;
use flotilla_router::cluster::bootstrap::{BootstrapError, BootstrapRecord, BootstrapState};
use flotilla_router::transport::settings_of;
use flotilla_router::transport::tls::Tls;
use flotilla_shard::{Lanes, NodeId};
use futures_util::future::join_all;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use tokio::net::lookup_host;
use tokio::time::{sleep, timeout};

/// Timeout for resolving a host name.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);

/// How long to wait for a founder that has answered with an existing cluster's record to be
/// running. If it is not, that cluster never came up.
const MEMBER_AWAITED: Duration = Duration::from_secs(10);

const PAUSE: Duration = Duration::from_millis(200);

/// Founds or joins a cluster, unless the directory already belongs to one, and sets the node's id.
/// Returns the open directory and the bootstrap record if the node has just founded the cluster.
pub(super) async fn enter_cluster(
    options: &mut NodeOptions,
    lanes: &Lanes,
) -> Result<Option<(Directory, BootstrapRecord)>, Error> {
    let Network::Open { listener, join: seeds } = &options.network else { return Ok(None) };
    let known = Directory::identity(&options.directory)?;
    if let Some((_, BootstrapState::Committed(_))) = known {
        return Ok(None);
    }
    let own = join::own_address(options, listener)?;
    let is_own = |address: &str| address.eq_ignore_ascii_case(&own);
    let founders: BTreeMap<NodeId, String> =
        (1..).map(NodeId).zip(options.founders.iter().cloned()).collect();
    let founder = founders.iter().find(|(_, address)| is_own(address)).map(|(node, _)| *node);
    let others = options.founders.iter().chain(seeds).filter(|address| !is_own(address));
    let others: Vec<String> = others.cloned().collect();
    let mut running = run_on(lanes, running_members(&options.tls, &others)).await;
    // A founder that has prepared the bootstrap record must complete the bootstrap: other founders
    // may have committed the record.
    let has_promised = matches!(known, Some((_, BootstrapState::Prepared(_))));
    let may_found = has_promised || (running.is_empty() && !join::has_asked(&options.directory));

    if let Some(node) = founder.filter(|_| may_found) {
        options.node_id = node;
        let mut directory = Directory::open(&options.directory, node)?;
        match agree(options, &mut directory, lanes, listener, &founders).await {
            Ok(record) => return Ok(Some((directory, record))),
            // A founder that was down remembers an existing cluster, or an earlier attempt to found
            // one.
            Err(error @ BootstrapError::OtherIncarnation { .. }) if !has_promised => {
                running = run_on(lanes, await_members(&options.tls, &others)).await;
                if running.is_empty() {
                    return Err(Error::Cluster(error.to_string()));
                }
                directory.discard()?;
            }
            Err(error) => return Err(Error::Cluster(error.to_string())),
        }
    } else if let Some((node, _)) = known {
        Directory::open(&options.directory, node)?.discard()?;
    }
    match founder {
        Some(_) => tracing::warn!(
            address = own,
            "the cluster exists, and this founder has no data: it joins as a new node"
        ),
        None => tracing::info!(address = own, "this node is not a founder: it joins their cluster"),
    }
    // Try the running members first: a node that is itself joining accepts connections but does not
    // answer.
    let members = [running, others].concat();
    options.node_id = join::join_cluster(options, listener, &members, lanes).await?;
    Ok(None)
}

/// As [`running_members`], but retries for a while until at least one member is running.
async fn await_members(tls: &Tls, addresses: &[String]) -> Vec<String> {
    let until = Instant::now() + MEMBER_AWAITED;
    loop {
        let running = running_members(tls, addresses).await;
        if !running.is_empty() || Instant::now() >= until {
            return running;
        }
        sleep(PAUSE).await;
    }
}

/// The addresses at which members of a cluster answer. Every IP address of a host name is tried.
async fn running_members(tls: &Tls, addresses: &[String]) -> Vec<String> {
    let resolve = async |address: &String| -> Vec<String> {
        let found = timeout(LOOKUP_TIMEOUT, lookup_host(address.as_str())).await;
        found.into_iter().flatten().flatten().map(|target| target.to_string()).collect()
    };
    let mut targets = join_all(addresses.iter().map(resolve)).await.concat();
    targets.sort_unstable();
    targets.dedup();
    // Nodes that still wait for their bootstrap refuse this request.
    let ask = async |target: String| settings_of(tls, &target).await.map(|_| target);
    join_all(targets.into_iter().map(ask)).await.into_iter().flatten().collect()
}
