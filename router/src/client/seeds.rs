//! A client's first contact: finds the cluster at the seed addresses that the application gave.
//!
//! One responding node is enough. Addresses that lead to two different clusters are an error,
//! because otherwise the cluster that responds faster would get the data.

use super::dial::{ConnectError, ConnectFailure, Opened, dial};
use crate::transport::tls::Tls;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// How long to wait for the other seed addresses once one node has responded. Slower nodes have
/// their cluster id checked later.
const OTHERS_AWAITED: Duration = Duration::from_millis(500);

/// Connects to all `addresses` concurrently. Returns at least one connection. All lead to the same
/// cluster, which is called `name` if that is given.
pub(super) async fn find(
    tls: &Tls,
    addresses: &BTreeSet<String>,
    name: Option<&str>,
    patience: Duration,
) -> Result<BTreeMap<String, Opened>, ConnectError> {
    let attempts = addresses.iter().map(|it| async move { (it, dial(tls, it, patience).await) });
    let mut attempts: FuturesUnordered<_> = attempts.collect();
    let (mut opened, mut errors, mut until) = (BTreeMap::new(), Vec::new(), None);
    loop {
        let next = match until {
            Some(until) => timeout_at(until, attempts.next()).await.unwrap_or(None),
            None => attempts.next().await,
        };
        match next {
            Some((address, Ok(connection))) => {
                compare(address, &connection, name, &opened)?;
                opened.insert(address.clone(), connection);
                until.get_or_insert_with(|| Instant::now() + OTHERS_AWAITED);
            }
            Some((_, Err(error))) => errors.push(error),
            None if opened.is_empty() => return Err(join(errors)),
            None => return Ok(opened),
        }
    }
}

/// Refuses a connection whose cluster is not called `name`, or differs from the cluster of the
/// `others`.
fn compare(
    address: &str,
    opened: &Opened,
    name: Option<&str>,
    others: &BTreeMap<String, Opened>,
) -> Result<(), ConnectError> {
    let (found, id) = (&opened.welcome.cluster_name, opened.welcome.cluster_id);
    let problem = if let Some(name) = name.filter(|name| name != found) {
        format!(
            "{address}: the node belongs to the cluster {found:?}, not to {name:?}: correct the address or the name"
        )
    } else if let Some((other, _)) = others.iter().find(|(_, it)| it.welcome.cluster_id != id) {
        format!("{address} and {other} belong to different clusters: correct the addresses")
    } else {
        return Ok(());
    };
    Err(ConnectError { cause: ConnectFailure::OtherCluster, problem })
}

/// Combines the errors of all addresses. An error from a node that responded is more informative
/// than an unreachable address, so it comes first and determines the cause.
fn join(mut errors: Vec<ConnectError>) -> ConnectError {
    errors.sort_by_key(|error| (error.cause == ConnectFailure::Unreachable, error.problem.clone()));
    let cause = errors.first().map_or(ConnectFailure::Unreachable, |error| error.cause);
    let problems: Vec<String> = errors.into_iter().map(|error| error.problem).collect();
    ConnectError { cause, problem: problems.join("; ") }
}
