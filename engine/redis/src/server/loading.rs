//! The server of a node that is not ready: it is opening its data, or waits for the other nodes of
//! a new cluster.
//!
//! It answers as Redis does while it loads its dataset, so that clients retry. When the node is
//! ready, [`RespServer::start_after`] takes over its listeners and connections.
//!
//! What is absent: the replies of the commands (`commands`).

use super::{Handover, RespServer, Wiring};
use crate::backend::Backend;
use crate::clients::Clients;
use crate::connection::MovedConnection;
use crate::info::{ServerFacts, ServerInfo};
use crate::metrics::RespMetrics;
use crate::options::RespOptions;
use bytes::Bytes;
use flotilla_router::cluster::users::Users;
use flotilla_router::transport::access::Protection;
use flotilla_router::transport::tls::Detached;
use flotilla_router::{Page, PageOptions, RouteError};
use flotilla_shard::{Answer, Budget, Entry, KeyRange, Operation, Origin};
use prometheus::Registry;
use std::future::{Ready, ready};
use std::io;
use std::net::TcpListener;
use std::os::unix::net::UnixListener;
use std::sync::Arc;
use std::time::Instant;
use tokio::runtime::Handle;
use tokio::sync::mpsc;

/// Memory budget for all clients while the node is not ready.
const BUDGET_BYTES: u64 = 16 << 20;

/// A server that answers commands on data with `LOADING`.
pub struct LoadingServer {
    pub(super) server: RespServer,
    pub(super) listeners: Vec<TcpListener>,
    pub(super) clients: Arc<Clients>,
    pub(super) moving: mpsc::UnboundedReceiver<MovedConnection<Detached>>,
    pub(super) protection: Protection,
    pub(super) local: Option<UnixListener>,
    pub(super) has_full_order: bool,
}

impl LoadingServer {
    /// Serves the clients of `listeners` in tasks of the current runtime; `reason` is the text
    /// after `LOADING`. `users` are those that the node knew before its start.
    pub fn start(
        listeners: Vec<TcpListener>,
        options: RespOptions,
        protection: Protection,
        (facts, users): (ServerFacts, Arc<Users>),
        reason: String,
    ) -> io::Result<LoadingServer> {
        let kept = listeners.iter().map(TcpListener::try_clone).collect::<io::Result<_>>()?;
        let clients = Arc::default();
        let (after, moving) = mpsc::unbounded_channel();
        let wiring = Wiring {
            options,
            handles: vec![Handle::current()],
            info: Arc::new(FixedFacts { facts, users }),
            metrics: RespMetrics::register(&Registry::new()).map_err(io::Error::other)?,
            budget: Budget::new(BUDGET_BYTES),
        };
        let handover = Handover {
            clients: Arc::clone(&clients),
            loading: Some(reason),
            before: None,
            after: Some(after),
            cluster_mode: None,
            has_full_order: false,
            protection: protection.clone(),
            local: None,
        };
        let server = RespServer::serve_all(listeners, NoData, wiring, handover)?;
        let local = None;
        Ok(LoadingServer {
            server,
            listeners: kept,
            clients,
            moving,
            protection,
            local,
            has_full_order: false,
        })
    }

    /// Lets the next server execute all requests of a connection in their order.
    #[doc(hidden)]
    pub fn with_full_order(self, has_full_order: bool) -> LoadingServer {
        LoadingServer { has_full_order, ..self }
    }

    /// Sets a Unix socket on which the next server accepts local operators, who need no login.
    pub fn with_local(self, local: Option<UnixListener>) -> LoadingServer {
        LoadingServer { local, ..self }
    }
}

struct FixedFacts {
    facts: ServerFacts,
    users: Arc<Users>,
}

impl ServerInfo for FixedFacts {
    fn facts(&self) -> ServerFacts {
        self.facts.clone()
    }

    fn users(&self) -> Arc<Users> {
        self.users.clone()
    }
}

/// A backend without data. Commands on data are refused before they reach it.
#[derive(Clone)]
struct NoData;

impl NoData {
    fn fail<T>(&self) -> Ready<Result<T, RouteError>> {
        ready(Err(RouteError::NoLeader { group: None }))
    }
}

impl Backend for NoData {
    type Pending = Ready<Result<Answer, RouteError>>;

    fn start(&self, _: Operation, _: Instant) -> Self::Pending {
        self.fail()
    }

    fn start_as(&self, _: Origin, _: Operation, _: Instant) -> Self::Pending {
        self.fail()
    }

    fn start_all(&self, operations: Vec<Operation>, _: Instant) -> Vec<Self::Pending> {
        operations.iter().map(|_| self.fail()).collect()
    }

    fn page(
        &self,
        _: KeyRange,
        _: PageOptions,
        _: Instant,
    ) -> impl Future<Output = Result<Page, RouteError>> + Send + 'static {
        self.fail()
    }

    fn count(
        &self,
        _: KeyRange,
        _: Instant,
    ) -> impl Future<Output = Result<u64, RouteError>> + Send + 'static {
        self.fail()
    }

    fn delete_range(
        &self,
        _: KeyRange,
        _: Instant,
    ) -> impl Future<Output = Result<(), RouteError>> + Send + 'static {
        self.fail()
    }

    fn get_many(
        &self,
        _: Vec<Bytes>,
        _: Instant,
    ) -> impl Future<Output = Result<Vec<Option<Entry>>, RouteError>> + Send + 'static {
        self.fail()
    }

    fn delete_many(
        &self,
        _: Vec<Bytes>,
        _: Instant,
    ) -> impl Future<Output = Result<u64, RouteError>> + Send + 'static {
        self.fail()
    }
}
