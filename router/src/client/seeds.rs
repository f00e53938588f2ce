//! The first contact of a client: finds the cluster at the addresses that the program has named.
//!
//! One node that answers is enough. But addresses that lead to two clusters are an error: otherwise the faster one would get
//! the data.

use super::dial::{ConnectError, ConnectFailure, Opened, dial};
use crate::transport::tls::Tls;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// How long the other addresses may take once a node has answered. Those that take longer are compared later.
const OTHERS_AWAITED: Duration = Duration::from_millis(500);

/// Connects to all `addresses` at once. Returns at least one connection, all to one cluster, which has the `name` if there
/// is one.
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

/// Refuses a connection to another cluster than the one with `name`, or than that of the `others`.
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

/// One error for all addresses. An answer says more than silence, so it comes first and decides the cause.
fn join(mut errors: Vec<ConnectError>) -> ConnectError {
    errors.sort_by_key(|error| (error.cause == ConnectFailure::Unreachable, error.problem.clone()));
    let cause = errors.first().map_or(ConnectFailure::Unreachable, |error| error.cause);
    let problems: Vec<String> = errors.into_iter().map(|error| error.problem).collect();
    ConnectError { cause, problem: problems.join("; ") }
}
