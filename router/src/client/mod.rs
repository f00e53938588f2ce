//! A client without data: a [`Router`] that has no replicas, and one connection to the peer port of each node.
//!
//! Retries, request ids, scans and transactions work as in any router. Each node reports the shards
//! that it leads, so that a request reaches its leader in one hop.
//!
//! | file | subject |
//! | --- | --- |
//! | `seeds`, `dial` | the first contact, one handshake, and why they fail |
//! | `connector` | keeps a connection to every node |
//! | `links` | the open connections, which are the router's transport and stand in for its replicas |
//!
//! What is absent: the node's side ([`ClientService`](crate::transport::ClientService)), and the thread.

mod connector;
mod dial;
mod links;
mod seeds;

pub use dial::{ConnectError, ConnectFailure};

use crate::metrics::RouterMetrics;
use crate::router::{Router, RouterOptions};
use crate::transport::tls::Tls;
use crate::transport::{SharedSettings, decode_settings};
use connector::Connector;
use flotilla_shard::{Budget, FORMAT_19, GroupId, META_GROUP, NodeId, supervise};
use links::{Links, NoShards};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::runtime::Handle;
use tokio::sync::watch;

/// The node id that a client's router uses for itself. Real node ids start at 1.
pub const CLIENT: NodeId = NodeId(0);

/// How long `connect` waits to learn the leaders of all shards. If some are still missing then, the
/// other shards are usable.
const SHARDS_AWAITED: Duration = Duration::from_secs(2);

/// Intervals for sampling the request completion rate: while requests are in flight, and while
/// idle.
const MEASURE_INTERVALS: [Duration; 2] = [Duration::from_millis(20), Duration::from_millis(250)];

/// Options of a [`Client`].
#[derive(Debug)]
pub struct ClientOptions {
    /// Peer ports of some nodes, each `host:port`.
    pub addresses: BTreeSet<String>,
    /// The name that the cluster must have; `None`: any.
    pub cluster_name: Option<String>,
    /// TLS configuration for the connections.
    pub tls: Tls,
    /// How long to keep retrying nodes that report that they are not ready.
    pub patience: Duration,
    /// Memory for requests in flight.
    pub budget: Budget,
}

/// A client that has found its cluster. Clones share all state.
#[derive(Clone, Debug)]
pub struct Client {
    /// The router that executes the client's requests.
    pub router: Router,
    /// The name of the cluster.
    pub cluster_name: String,
    /// The cluster id, which distinguishes clusters of the same name.
    pub cluster_id: u128,
    /// The cluster-wide settings, as reported by one of the nodes.
    pub settings: SharedSettings,
    /// Set to the reason when the client fails permanently because one of its tasks has panicked.
    pub failure: watch::Receiver<Option<String>>,
    links: Arc<Links>,
}

impl Client {
    /// Connects to a cluster. The client's tasks run on the current runtime, which must be
    /// single-threaded, and end with it.
    ///
    /// # Errors
    ///
    /// [`ConnectError`] if no node admits the client, or if one is of another cluster.
    pub async fn connect(
        options: ClientOptions,
        metrics: RouterMetrics,
    ) -> Result<Client, ConnectError> {
        let ClientOptions { addresses: seeds, cluster_name, tls, patience, budget } = options;
        let opened = seeds::find(&tls, &seeds, cluster_name.as_deref(), patience).await?;
        let (address, first) = opened.first_key_value().expect("a connection was found");
        let welcome = first.welcome.clone();
        let settings = decode_settings(welcome.settings).map_err(|error| ConnectError {
            cause: ConnectFailure::NotAPeerPort,
            problem: format!("{address}: its settings are malformed: {error}"),
        })?;

        tokio::spawn(measure(budget.clone()));
        let (links, (failed, failure)) = (Arc::new(Links::default()), watch::channel(None));
        let shards = NoShards { links: links.clone(), runtime: Handle::current(), failure: failed };
        let router =
            Router::new(RouterOptions::new(CLIENT), shards, links.clone(), budget, metrics);
        // Nodes admit clients only once the cluster has reached this format.
        router.cluster().note_risen(FORMAT_19);
        // The first report of a node may name a newer one.
        router.cluster().note_rising(true);
        let (news, mut reported) = watch::channel(());
        tokio::spawn(tls.clone().watch());
        let connector = Arc::new(Connector {
            router: router.clone(),
            sink: router.sink(),
            links: links.clone(),
            tls,
            cluster_id: welcome.cluster_id,
            seeds,
            addresses: Default::default(),
            news,
        });
        let sink = router.sink();
        tokio::spawn(supervise(connector.run(opened), move || sink.panicked("the client")));

        let informed = reported.wait_for(|()| router.map().covers_all_keys());
        drop(tokio::time::timeout(SHARDS_AWAITED.min(patience), informed).await);
        let (cluster_name, cluster_id) = (welcome.cluster_name, welcome.cluster_id);
        Ok(Client { router, cluster_name, cluster_id, settings, failure, links })
    }

    /// The nodes with a connection, in ascending order.
    pub fn connected(&self) -> Vec<NodeId> {
        self.links.connected()
    }

    /// The leader of each shard whose leader is connected.
    pub fn leaders(&self) -> BTreeMap<GroupId, NodeId> {
        let mut leaders = self.links.leaders();
        leaders.remove(&META_GROUP);
        leaders
    }
}

/// Samples the completion rate, so that `budget` admits only as much as the cluster completes in
/// time. On a node the lanes do this.
async fn measure(budget: Budget) {
    loop {
        tokio::time::sleep(MEASURE_INTERVALS[usize::from(budget.used_bytes() == 0)]).await;
        budget.sample(Instant::now());
    }
}
