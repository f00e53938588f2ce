//! The runtime of a client without data: one thread that holds the connections to a cluster, in
//! place of a node.
//!
//! What is absent: the connections themselves ([`flotilla_router::client`]), and the options (`connect`).

use crate::background::{Drivers, on_own_thread};
use crate::error::Error;
use crate::health::Health;
use crate::node::calls::Interpreter;
use crate::node::shared_settings::CLIENT_VALUE_BYTES_MAX;
use crate::options::{KEY_BYTES_MAX, Limits, VALUE_BYTES_MAX};
use crate::status::{NodeState, Status};
use flotilla_router::RouterMetrics;
use flotilla_router::client::{CLIENT, Client, ClientOptions, ConnectError};
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use prometheus::Registry;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::oneshot;

/// How long a shutdown waits for calls in flight; the same as for a node.
const DRAIN_MAX: Duration = Duration::from_secs(3);

/// A connected client. Dropping it ends its thread.
pub(crate) struct RunningClient {
    pub(crate) client: Client,
    pub(crate) registry: Registry,
    pub(crate) runtime: Handle,
    /// Runs the calls that leaders pass back.
    pub(crate) interpreter: Arc<Interpreter>,
    /// `None` once shutdown has begun.
    thread: Mutex<Option<ClientThread>>,
}

struct ClientThread {
    /// Dropping this sender stops the client's thread.
    stop: oneshot::Sender<()>,
    ended: BoxFuture<'static, Result<(), Error>>,
}

type ConnectResult = Result<(Client, Handle), ConnectError>;

impl RunningClient {
    /// Starts the client's thread, and waits until the client has connected to the cluster.
    pub(crate) async fn start(options: ClientOptions) -> Result<RunningClient, Error> {
        let registry = Registry::new();
        let metrics = RouterMetrics::register(&registry).expect("the registry is new");
        let ((stop, stopped), (found, connected)) = (oneshot::channel(), oneshot::channel());
        let ended = on_own_thread("flotilla-client", Drivers::TimersAndSockets, || {
            run(options, metrics, found, stopped)
        });
        let Ok(connected) = connected.await else {
            // The thread did not start, or has panicked.
            return Err(ended.await.err().unwrap_or(Error::Shutdown));
        };
        let (client, runtime) = connected
            .map_err(|ConnectError { cause, problem }| Error::Connect { cause, problem })?;
        let thread = Mutex::new(Some(ClientThread { stop, ended: Box::pin(ended) }));
        let interpreter = Interpreter::of_client(&client.router, cluster_limits(&client));
        Ok(RunningClient { client, registry, runtime, interpreter, thread })
    }

    /// The limits of the cluster, or the lower ones of the node that has admitted this client.
    pub(crate) fn limits(&self) -> Limits {
        let limits = cluster_limits(&self.client);
        let lowered = self.client.settings.get(CLIENT_VALUE_BYTES_MAX).copied();
        Limits { value_bytes_max: lowered.unwrap_or(limits.value_bytes_max), ..limits }
    }

    /// The status of a node with the id 0 and without replicas.
    pub(crate) fn status(&self, state: NodeState) -> Status {
        let (name, list) = (&self.client.cluster_name, self.client.router.cluster().nodes());
        let nodes = list.iter().flat_map(|list| &list.nodes);
        let nodes = nodes.map(|(node, listed)| (*node, listed.state)).collect();
        let connected = if state.is_over() { Vec::new() } else { self.client.connected() };
        let status = Status::new(CLIENT, name, state, vec![], connected, nodes, Health::default());
        Status { copies: list.map_or(0, |list| list.copies_wanted()), ..status }
    }

    /// The reason why the client has stopped itself, if it has.
    pub(crate) fn failure(&self) -> Option<String> {
        self.client.failure.borrow().clone()
    }

    /// Waits until the client stops itself, and returns the reason. Never returns otherwise.
    pub(crate) async fn failed(&self) -> String {
        // `wait_for` cannot fail: the router keeps the channel open.
        drop(self.client.failure.clone().wait_for(Option::is_some).await);
        self.failure().unwrap_or_default()
    }

    /// Completes the calls in flight, closes the connections, and ends the thread.
    pub(crate) async fn shutdown(&self) -> Result<(), Error> {
        let Some(ClientThread { stop, ended }) = self.thread.lock().take() else { return Ok(()) };
        drop(stop);
        ended.await
    }
}

pub(super) fn cluster_limits(client: &Client) -> Limits {
    let setting = |name, usual| client.settings.get(name).copied().unwrap_or(usual);
    Limits {
        key_bytes_max: setting("limits.key_bytes_max", KEY_BYTES_MAX),
        value_bytes_max: setting("limits.value_bytes_max", VALUE_BYTES_MAX),
    }
}

async fn run(
    options: ClientOptions,
    metrics: RouterMetrics,
    found: oneshot::Sender<ConnectResult>,
    stopped: oneshot::Receiver<()>,
) {
    let connected = Client::connect(options, metrics).await;
    // If the caller has dropped its future, `stopped` resolves at once.
    let _ = found.send(connected.clone().map(|client| (client, Handle::current())));
    let Ok(Client { router, mut failure, .. }) = connected else { return };
    tokio::select! {
        _ = stopped => {
            router.refuse_new();
            let _ = tokio::time::timeout(DRAIN_MAX, router.drained()).await;
        }
        _ = failure.wait_for(Option::is_some) => {}
    }
    router.set_unfit(None);
    router.shutdown();
}
