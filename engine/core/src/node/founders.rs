//! Starts in which all nodes have the same options, and each finds out whether it founds the cluster or joins it.
//!
//! | the directory | a cluster exists | the node |
//! | --- | --- | --- |
//! | belongs to a cluster | | starts as always |
//! | is empty | no | founds it with the other founders if it is one of them, and else waits to join |
//! | is empty | yes | joins it, in the place of the node that had its address, if there is one |
//!
//! Invariant: a cluster is founded only by all founders together, each with an empty directory. So a founder that has lost
//! its directory never founds a second one while another founder has its own, whatever it could not reach at its start.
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

/// Longest time for resolving a name.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);

/// A founder that has answered with the record of a cluster runs by then, unless that cluster never came up.
const MEMBER_AWAITED: Duration = Duration::from_secs(10);

const PAUSE: Duration = Duration::from_millis(200);

/// Makes the directory part of a cluster unless it is one, and sets the node's id. Returns the open directory with the
/// record if the node has founded the cluster now.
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
    // The founders that have committed count on one that has promised to take part.
    let has_promised = matches!(known, Some((_, BootstrapState::Prepared(_))));
    let may_found = has_promised || (running.is_empty() && !join::has_asked(&options.directory));

    if let Some(node) = founder.filter(|_| may_found) {
        options.node_id = node;
        let mut directory = Directory::open(&options.directory, node)?;
        match agree(options, &mut directory, lanes, listener, &founders).await {
            Ok(record) => return Ok(Some((directory, record))),
            // A founder that was down knows the cluster, or an earlier attempt to found it.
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
        None => tracing::info!(
            address = own,
            "this node is none of the founders: it joins their cluster"
        ),
    }
    // A node that is joining itself accepts connections and does not answer, so those that run are asked first.
    let members = [running, others].concat();
    options.node_id = join::join_cluster(options, listener, &members, lanes).await?;
    Ok(None)
}

/// As [`running_members`], but waits a while for the first one.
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

/// The addresses at which members of a cluster answer. A name stands for all its addresses.
async fn running_members(tls: &Tls, addresses: &[String]) -> Vec<String> {
    let resolve = async |address: &String| -> Vec<String> {
        let found = timeout(LOOKUP_TIMEOUT, lookup_host(address.as_str())).await;
        found.into_iter().flatten().flatten().map(|target| target.to_string()).collect()
    };
    let mut targets = join_all(addresses.iter().map(resolve)).await.concat();
    targets.sort_unstable();
    targets.dedup();
    // Nodes that still wait for their bootstrap refuse this question.
    let ask = async |target: String| settings_of(tls, &target).await.map(|_| target);
    join_all(targets.into_iter().map(ask)).await.into_iter().flatten().collect()
}
