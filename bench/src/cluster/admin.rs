//! HTTP requests to the admin ports of nodes.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, bail};
use flotilla::server::admin::{self, Response};
use serde::de::DeserializeOwned;

/// Timeout of a query.
const REPLY_TIMEOUT: Duration = Duration::from_secs(5);

/// Timeout of an operator command, for which the node may need RPCs to other nodes.
const ORDER_TIMEOUT: Duration = Duration::from_secs(15);

/// Pause between two requests.
const PAUSE: Duration = Duration::from_millis(10);

/// Waits before the next request.
pub(super) async fn pause() {
    tokio::time::sleep(PAUSE).await;
}

/// Sends a GET request to an admin port; returns the status code and the body.
pub(super) async fn get(address: SocketAddr, path: &'static str) -> anyhow::Result<(u16, Vec<u8>)> {
    request(address, path, move |address| admin::get(address, path, REPLY_TIMEOUT)).await
}

/// Sends a POST request with `json`.
pub(super) async fn post(
    address: SocketAddr,
    path: &'static str,
    json: String,
) -> anyhow::Result<(u16, Vec<u8>)> {
    request(address, path, move |address| admin::post(address, path, &json, ORDER_TIMEOUT)).await
}

async fn request(
    address: SocketAddr,
    path: &'static str,
    send: impl FnOnce(&str) -> std::io::Result<Response> + Send + 'static,
) -> anyhow::Result<(u16, Vec<u8>)> {
    let sent = tokio::task::spawn_blocking(move || send(&address.to_string()));
    let response = sent.await.context("the request was dropped")?;
    let response = response.with_context(|| format!("http://{address}{path}"))?;
    Ok((response.code, response.body))
}

/// Decodes the JSON in node `id`'s reply for `path`. Any status code but 200 is an error.
pub(super) fn decode<T: DeserializeOwned>(
    id: u64,
    path: &str,
    code: u16,
    body: &[u8],
) -> anyhow::Result<T> {
    if code != 200 {
        bail!("node {id} returned {code} for {path}: {}", String::from_utf8_lossy(body));
    }
    serde_json::from_slice(body)
        .with_context(|| format!("node {id}: {path} is not in the expected format"))
}
