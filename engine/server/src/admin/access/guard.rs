//! Authenticates and authorizes requests to the admin server, and requires TLS if the node has
//! certificates.
//!
//! Operators log in as users of the cluster, with HTTP Basic. `/healthz` and `/readyz` always
//! answer, also in plain text: load balancers and container platforms have neither passwords nor CA
//! certificates, and would otherwise kill healthy nodes.
//!
//! Every request passes through the guard, even for unknown paths, so a new route is protected by
//! default.

use std::sync::Arc;

use axum::Json;
use axum::body::{Body, to_bytes};
use axum::extract::{ConnectInfo, Request, State};
use axum::http::{HeaderMap, Method, StatusCode, header};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use flotilla_redis::{Login, User};
use flotilla_router::transport::access::Protection;
use serde_json::{Value, json};

use super::cross_site::{Hosts, may_be_form};
use super::listener::Caller;
use crate::admin::AdminNode;

/// Paths that need no authentication.
const OPEN: [&str; 2] = ["/healthz", "/readyz"];

/// Paths whose POST bodies are short text, which is recorded in the audit log.
const DESCRIBED: [&str; 6] = ["/nodes", "/placement", "/shards", "/upgrade", "/verify", "/backup"];

/// Maximum body size for the `DESCRIBED` paths. The audit log records at most `RECORDED_BYTES` of
/// it.
const ORDER_BYTES_MAX: usize = 256 << 10;
const RECORDED_BYTES: usize = 300;

/// The right needed to read. `ORDERS` has the rights needed to change something.
const READ: &str = "flotilla.metrics";
const ORDERS: [&str; 3] = ["flotilla.operate", "flotilla.backup", "flotilla.admin"];

type Service = axum::extract::connect_info::IntoMakeServiceWithConnectInfo<axum::Router, Caller>;

/// Whether the caller may see user keys in responses. A user with only the right to read may not.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SeesKeys(pub(crate) bool);

/// The state of the guard middleware.
#[derive(Clone)]
struct Guard {
    protection: Protection,
    hosts: Arc<Hosts>,
    node: Arc<dyn AdminNode>,
}

/// Guards `routes`.
pub(crate) fn protect(
    routes: axum::Router,
    protection: Protection,
    hosts: Hosts,
    node: Arc<dyn AdminNode>,
) -> Service {
    routes
        .layer(from_fn_with_state(Guard { protection, hosts: Arc::new(hosts), node }, guard))
        .into_make_service_with_connect_info::<Caller>()
}

async fn guard(
    State(guard): State<Guard>,
    ConnectInfo(caller): ConnectInfo<Caller>,
    mut request: Request,
    next: Next,
) -> Response {
    let path = request.uri().path().to_owned();
    if OPEN.contains(&&*path) {
        return next.run(request).await;
    }
    if guard.protection.tls.is_required() && !caller.is_encrypted() {
        let error = "this port takes only TLS: begin the address with https://, or give commands of flotilla --certs";
        return refuse(StatusCode::FORBIDDEN, error);
    }
    let address = caller.address;
    let login = login(request.headers());
    let user = match guard.user(login.as_ref(), caller.user()) {
        Login::As(user) => user,
        Login::TooEarly => {
            let error = "the node does not know the cluster's users yet, which may take 10 seconds after its start: try again";
            return refuse(StatusCode::SERVICE_UNAVAILABLE, error);
        }
        Login::Refused => {
            return refuse_login(login, &caller);
        }
    };
    if let Some(refusal) = guard.refuse_web_page(&request, &caller, &user) {
        return refusal;
    }
    let (method, right) = (request.method().clone(), right(request.method(), &path));
    let name = String::from_utf8_lossy(&user.name).into_owned();
    if !has_right(&user, right) {
        tracing::info!(target: "audit", user = name, %address, right, path, "request refused");
        let error = format!("the user {name} lacks a right: flotilla acl setuser {name} +{right}");
        return refuse(StatusCode::FORBIDDEN, &error);
    }
    caller.admit();
    if method != Method::POST {
        let sees_keys = ORDERS.iter().any(|right| user.may_use(right));
        request.extensions_mut().insert(SeesKeys(sees_keys));
        return next.run(request).await;
    }
    let (request, order) = match DESCRIBED.contains(&&*path) {
        true => match describe(request).await {
            Ok(described) => described,
            Err(error) => return refuse(StatusCode::PAYLOAD_TOO_LARGE, &error.to_string()),
        },
        false => (request, Some(String::new())),
    };
    let response = next.run(request).await;
    if let Some(order) = order {
        let status = u64::from(response.status().as_u16());
        tracing::info!(target: "audit", user = name, %address, path, order, status, "order");
    }
    response
}

fn refuse_login(login: Option<(Vec<u8>, Vec<u8>)>, caller: &Caller) -> Response {
    let error = match &login {
        Some(_) => "the name or the password is wrong, or the user is off",
        None => {
            "log in with the name and the password of a user (--user, --password-file), by HTTP Basic"
        }
    };
    let name = login.map(|(name, _)| String::from_utf8_lossy(&name).into_owned());
    let user = name.or(caller.user().map(str::to_owned)).unwrap_or_default();
    tracing::info!(target: "audit", user, address = %caller.address, port = "admin", "login refused");
    let challenge = [(header::WWW_AUTHENTICATE, "Basic realm=\"flotilla\"")];
    (StatusCode::UNAUTHORIZED, challenge, refuse(StatusCode::UNAUTHORIZED, error)).into_response()
}

/// Buffers a short order, and returns its description for the audit log; `None` for a request that
/// only continues an earlier order.
async fn describe(request: Request) -> Result<(Request, Option<String>), axum::Error> {
    let (parts, body) = request.into_parts();
    let body = to_bytes(body, ORDER_BYTES_MAX).await?;
    let order = match parts.uri.path() {
        // Record only the begin of a backup: the chunk requests that follow belong to it, and
        // contain keys.
        "/backup" => {
            let order: Option<Value> = serde_json::from_slice(&body).ok();
            let step = order.as_ref().and_then(|order| order["step"].as_str());
            step.filter(|step| step.starts_with("begin")).map(str::to_owned)
        }
        "/shards" => {
            let mut order: Value = serde_json::from_slice(&body).unwrap_or_default();
            // The key of a split is not recorded.
            order.as_object_mut().into_iter().for_each(|it| {
                it.retain(|name, _| ["order", "shard", "shards"].contains(&&**name))
            });
            Some(order.to_string().chars().take(RECORDED_BYTES).collect())
        }
        _ => Some(String::from_utf8_lossy(&body[..body.len().min(RECORDED_BYTES)]).into_owned()),
    };
    Ok((Request::from_parts(parts, Body::from(body)), order))
}

fn refuse(code: StatusCode, error: &str) -> Response {
    (code, Json(json!({ "error": error }))).into_response()
}

/// The right that a request needs.
fn right(method: &Method, path: &str) -> &'static str {
    match path {
        _ if method != Method::POST => READ,
        "/backup" => "flotilla.backup",
        "/nodes" | "/placement" | "/placement/prefer" | "/recover" | "/shards" | "/upgrade"
        | "/verify" => "flotilla.operate",
        _ => "flotilla.admin",
    }
}

fn has_right(user: &User, right: &str) -> bool {
    match right {
        // A right to change something includes the right to read.
        READ => ORDERS.iter().chain([&READ]).any(|right| user.may_use(right)),
        order => user.may_use(order),
    }
}

impl Guard {
    /// The refusal of a request that a page of another site may have sent.
    fn refuse_web_page(&self, request: &Request, caller: &Caller, user: &User) -> Option<Response> {
        let (address, path) = (caller.address, request.uri().path());
        // Until the node has opened its data, the node's configured password is checked in place of
        // the user's.
        let has_password = !user.needs_no_password
            || self.protection.password.is_some() && self.node.access().is_none();
        if !has_password
            && !caller.is_encrypted()
            && let Some(host) = self.hosts.foreign_name(request)
        {
            tracing::info!(target: "audit", %address, path, host, "request refused");
            let error = format!(
                "{host} is not known as a name of this node, so the request may come from a web page: use the node's \
                 IP address, or start it with --admin-hosts {host}, or with a password"
            );
            return Some(refuse(StatusCode::FORBIDDEN, &error));
        }
        may_be_form(request).then(|| {
            tracing::info!(target: "audit", %address, path, "request refused");
            let error = "forms are refused, since any web page can send them: use Content-Type: application/json";
            refuse(StatusCode::UNSUPPORTED_MEDIA_TYPE, error)
        })
    }

    /// Authenticates a request. Until the node has opened its data, only the node's own password is
    /// accepted.
    fn user(&self, login: Option<&(Vec<u8>, Vec<u8>)>, certified: Option<&str>) -> Login {
        if let Some(access) = self.node.access() {
            return match login {
                Some((name, password)) => access.log_in(name, password),
                None => access.without_login(certified),
            };
        }
        let is_right = match (&self.protection.password, login) {
            (None, _) => true,
            (Some(password), Some((name, given))) => name == b"default" && password.is(given),
            (Some(_), None) => false,
        };
        if is_right { Login::As(Arc::new(User::first())) } else { Login::Refused }
    }
}

/// User name and password from a request's HTTP Basic `Authorization` header.
fn login(headers: &HeaderMap) -> Option<(Vec<u8>, Vec<u8>)> {
    let (scheme, login) = headers.get(header::AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    let login =
        scheme.eq_ignore_ascii_case("basic").then(|| STANDARD.decode(login.trim()))?.ok()?;
    let end = login.iter().position(|byte| *byte == b':')?;
    Some((login[..end].to_vec(), login[end + 1..].to_vec()))
}
