//! Admin HTTP server: liveness, readiness, metrics and status of a node.
//!
//! | path | response |
//! | --- | --- |
//! | `/healthz` | 200 while the process serves; 500 once the node stopped itself |
//! | `/readyz` | 200 when clients may use the node and other nodes may be stopped; else 503 with the reasons (see [`Readiness::judge`]) |
//! | `/metrics` | Prometheus text format 0.0.4 |
//! | `/status` | replicas on the node and its health, as JSON ([`view`], [`health`]) |
//! | `/cluster/status`, `/cluster/upgrade` | `/status` or `/upgrade` of all nodes ([`cluster`]) |
//! | `/overview`, `/slow`, `/events` | what the cluster does, and why it is slow ([`diagnosis`]) |
//! | `/nodes` | the nodes of the cluster, as JSON ([`nodes`]); POST changes them |
//! | `/placement` | the planned splits, merges and moves, as JSON ([`placement`]); POST pauses and resumes them |
//! | `/placement/prefer` | POST says where shards should be led |
//! | `/restore`, `/restore/rows` | POST restores a backup into the running cluster ([`restore`]) |
//! | `/recover` | POST plans or runs a forced recovery from quorum loss ([`recover`]) |
//! | `/backup` | POST reads the rows of all shards as of one moment ([`backup`]) |
//! | `/shards` | the shards of the cluster, as JSON ([`shards`]); POST splits and merges them |
//! | `/shards/discard` | POST gives up the bad blocks of a shard |
//! | `/upgrade` | progress towards the next format, as JSON ([`upgrade`]); POST changes it |
//! | `/verify` | progress and result of a comparison of all replicas, as JSON ([`verify`]); POST starts one |
//! | `/console` | a page for browsers, to which `/` redirects ([`console`]) |
//!
//! `/backup`, `/recover`, `/restore`, `/restore/rows` and `/shards/discard` take only POST.
//! `/nodes`, `/placement`, `/shards`, `/upgrade`
//! and `/verify` take POST besides GET and HEAD, and the rest only GET and HEAD. Other methods are 405, other paths 404.
//!
//! Invariants:
//!
//! * Only `/nodes`, `/placement`, `/restore`, `/recover`, `/shards`, `/upgrade` and `/verify` change anything,
//!   and only `/shards/discard` changes keys that clients have written.
//! * Metrics are gathered on a blocking thread and never delay the lanes.
//! * The number of connections is limited, and new ones displace unauthenticated ones, so that
//!   health probes can always connect.
//!
//! Each public module is a route, or its JSON. Of the internal modules, `access` decides who may
//! use the port, `readiness` whether the node is ready, `problems` detects what is wrong with the
//! cluster, and `telemetry` has this node's measurements.

mod access;
mod admin_node;
pub mod backup;
pub(crate) mod client;
pub mod cluster;
mod console;
pub mod diagnosis;
mod digest;
mod discard;
mod file_system;
pub mod health;
pub mod nodes;
pub mod placement;
pub(crate) mod problems;
mod readiness;
pub mod recover;
pub mod restore;
pub mod shards;
mod single_flight;
pub(crate) mod telemetry;
pub mod upgrade;
pub mod verify;
pub mod view;

pub use admin_node::AdminNode;
pub use client::{Response, get, post};
pub use problems::{Verdict, ZoneVerdict};

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{RawQuery, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response as HttpResponse};
use axum::routing::{get as route_get, post as route_post};
use axum::{Extension, Json, Router};
use flotilla_engine::Engine;
use flotilla_engine::host::Host;
use prometheus::{Encoder, TextEncoder};
use serde_json::json;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use self::access::cross_site::Hosts;
use self::access::guard::SeesKeys;
use self::access::listener::LimitedListener;
use self::backup::Backups;
use self::cluster::AdminRpc;
use self::health::{Check, NodeReport};
use self::view::Readiness;
use flotilla_router::transport::access::Protection;

/// How long a stopping server waits for responses in progress.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);

/// A running admin server.
#[derive(Debug)]
pub struct AdminServer {
    address: SocketAddr,
    stop: Option<oneshot::Sender<()>>,
    task: JoinHandle<()>,
    asker: AdminRpc,
}

impl AdminServer {
    /// Serves `node` on `listener` from tasks of the current tokio runtime, until
    /// [`AdminServer::shutdown`].
    ///
    /// # Errors
    ///
    /// If the socket cannot be made non-blocking or its address cannot be read.
    ///
    /// # Panics
    ///
    /// Outside a tokio runtime.
    pub fn start(
        listener: std::net::TcpListener,
        node: Arc<dyn AdminNode>,
    ) -> std::io::Result<AdminServer> {
        AdminServer::start_all(vec![listener], node)
    }

    /// As [`AdminServer::start`], on several listeners, of which the first gives the server's address.
    ///
    /// # Errors
    ///
    /// As [`AdminServer::start`].
    ///
    /// # Panics
    ///
    /// Outside a tokio runtime, or without a listener.
    pub fn start_all(
        listeners: Vec<std::net::TcpListener>,
        node: Arc<dyn AdminNode>,
    ) -> std::io::Result<AdminServer> {
        AdminServer::start_protected(listeners, node, Protection::default())
    }

    /// As [`AdminServer::start_all`], for operators who have the password of `protection`.
    ///
    /// # Errors
    ///
    /// As [`AdminServer::start`].
    ///
    /// # Panics
    ///
    /// Outside a tokio runtime, or without a listener.
    pub fn start_protected(
        listeners: Vec<std::net::TcpListener>,
        node: Arc<dyn AdminNode>,
        protection: Protection,
    ) -> std::io::Result<AdminServer> {
        AdminServer::start_named(listeners, node, protection, &[])
    }

    /// As [`AdminServer::start_protected`], for a node that is also reached under the public host names `hosts`, as in
    /// the setting `admin_hosts`.
    ///
    /// # Errors
    ///
    /// As [`AdminServer::start`].
    ///
    /// # Panics
    ///
    /// Outside a tokio runtime, or without a listener.
    pub fn start_named(
        listeners: Vec<std::net::TcpListener>,
        node: Arc<dyn AdminNode>,
        protection: Protection,
        hosts: &[String],
    ) -> std::io::Result<AdminServer> {
        let address =
            listeners.first().expect("a server has at least one listener").local_addr()?;
        let hosts = Hosts::new(hosts, !address.ip().is_loopback());
        let listener = LimitedListener::new(listeners, protection.tls.clone())?;
        let asker = AdminRpc::new(&node);
        let routes = routes(node.clone()).layer(Extension(asker.clone()));
        let routes = access::guard::protect(routes, protection, hosts, node);
        let (stop, stopped) = oneshot::channel();
        let task = tokio::spawn(async move {
            let serve = axum::serve(listener, routes).with_graceful_shutdown(async move {
                // A dropped sender stops the server too.
                let _ = stopped.await;
            });
            if let Err(error) = serve.await {
                tracing::error!(%error, "the admin server ended");
            }
        });
        Ok(AdminServer { address, stop: Some(stop), task, asker })
    }

    /// The address that the server listens on, with the chosen port if port 0 was requested.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Starts to serve RPCs from the admin servers of the other nodes of `engine`'s cluster.
    pub fn answer_peers(&self, engine: &Engine) {
        self.asker.serve(Host::router(engine));
    }

    /// Stops accepting requests, and waits up to two seconds for those in progress.
    pub async fn shutdown(mut self) {
        drop(self.stop.take());
        if tokio::time::timeout(SHUTDOWN_TIMEOUT, &mut self.task).await.is_err() {
            self.task.abort();
        }
    }
}

fn routes(node: Arc<dyn AdminNode>) -> Router {
    let backups = Arc::new(Backups::default());
    let backup =
        async move |State(node), uri, Json(order)| backup::order(backups, node, uri, order).await;
    Router::new()
        .route("/healthz", route_get(healthz))
        .route("/readyz", route_get(readyz))
        .route("/metrics", route_get(metrics))
        .route("/status", route_get(status))
        .route("/cluster/status", route_get(cluster::status))
        .route("/cluster/upgrade", route_get(cluster::upgrade))
        .merge(diagnosis::routes())
        .route("/nodes", route_get(nodes::show).post(nodes::order))
        .route("/placement", route_get(placement::show).post(placement::order))
        .route("/placement/prefer", route_post(placement::prefer))
        .route("/backup", route_post(backup))
        .route("/recover", route_post(recover::order))
        .route("/restore", route_post(restore::order))
        .route("/restore/rows", route_post(restore::rows))
        .route("/shards", route_get(shards::show).post(shards::order))
        .route(
            "/shards/discard",
            route_post(discard::discard).layer(Extension(discard::Discards::default())),
        )
        .route("/upgrade", route_get(upgrade::show).post(upgrade::order))
        .route(
            "/verify",
            route_get(verify::show)
                .post(verify::order)
                .layer(Extension(verify::LatestRun::default())),
        )
        .merge(console::routes(not_found))
        .fallback(not_found)
        .with_state(node)
}

async fn healthz(State(node): State<Arc<dyn AdminNode>>) -> HttpResponse {
    match node.failure() {
        None => (StatusCode::OK, Json(json!({ "healthy": true }))).into_response(),
        Some(reason) => {
            let body = json!({ "healthy": false, "reason": reason });
            (StatusCode::INTERNAL_SERVER_ERROR, Json(body)).into_response()
        }
    }
}

async fn readyz(State(node): State<Arc<dyn AdminNode>>, RawQuery(query): RawQuery) -> HttpResponse {
    let excluded = match excluded(query.as_deref().unwrap_or_default()) {
        Ok(excluded) => excluded,
        Err(error) => {
            return (StatusCode::BAD_REQUEST, Json(json!({ "error": error }))).into_response();
        }
    };
    let readiness = Readiness::judge(&report(&*node), node.failure(), &excluded);
    let code = if readiness.ready { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    (code, Json(readiness)).into_response()
}

/// Parses `exclude=lag,disk`; other parameters are ignored.
fn excluded(query: &str) -> Result<Vec<Check>, String> {
    let values = query.split('&').filter_map(|pair| pair.strip_prefix("exclude="));
    let names =
        values.flat_map(|value| value.split([',', '+'])).flat_map(|value| value.split("%2C"));
    let check = |name: &str| {
        let found = Check::ALL.iter().find(|(known, _)| known.eq_ignore_ascii_case(name));
        found.map(|(_, check)| *check).ok_or_else(|| {
            let known = Check::ALL.map(|(known, _)| known).join(", ");
            format!(
                "no check is called {name:?}: exclude one or more of {known}, as in ?exclude=disk"
            )
        })
    };
    names.filter(|name| !name.is_empty()).map(check).collect()
}

fn report(node: &dyn AdminNode) -> NodeReport {
    NodeReport::new(node.view(), node.health())
}

async fn status(
    State(node): State<Arc<dyn AdminNode>>,
    Extension(sees): Extension<SeesKeys>,
) -> Json<NodeReport> {
    let mut report = report(&*node);
    report.health.iter_mut().for_each(|health| verify::redact(&mut health.differences, sees));
    Json(report)
}

async fn metrics(State(node): State<Arc<dyn AdminNode>>) -> HttpResponse {
    let registry = node.registry();
    let gathered = tokio::task::spawn_blocking(move || {
        let mut text = Vec::with_capacity(64 << 10);
        TextEncoder::new().encode(&registry.gather(), &mut text).map(|()| text)
    });
    match gathered.await {
        Ok(Ok(text)) => ([(header::CONTENT_TYPE, prometheus::TEXT_FORMAT)], text).into_response(),
        Ok(Err(error)) => failed(&error.to_string()),
        Err(error) => failed(&error.to_string()),
    }
}

fn failed(reason: &str) -> HttpResponse {
    tracing::error!(reason, "cannot gather metrics");
    (StatusCode::INTERNAL_SERVER_ERROR, format!("cannot gather metrics: {reason}\n"))
        .into_response()
}

async fn not_found() -> HttpResponse {
    let body = json!({
        "error": "not found",
        "paths": [
            "/healthz", "/readyz", "/metrics", "/status", "/nodes", "/placement", "/backup", "/recover",
            "/restore", "/shards", "/upgrade", "/cluster/status", "/cluster/upgrade", "/overview", "/slow", "/events",
            "/verify", "/console"
        ],
    });
    (StatusCode::NOT_FOUND, Json(body)).into_response()
}

/// The response to a refused request: a status code, and the reason as JSON.
fn refuse(code: StatusCode, reason: &str) -> HttpResponse {
    (code, Json(json!({ "error": reason }))).into_response()
}
