//! Requests to the admin port of whichever of the named nodes responds first.

use crate::context::destination::AdminAddr;
use clap::Args;
use flotilla::server::admin::{Response, get, post};
use flotilla::server::process::Failure;
use flotilla::settings::typed;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::io::ErrorKind;
use std::time::Duration;

/// The flags that choose the admin ports to query. The first node that responds is used.
#[derive(Debug, Args)]
pub struct AdminTarget {
    #[command(flatten)]
    admin: AdminAddr,

    /// How long to wait for each node.
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = typed::seconds)]
    timeout: Duration,
}

impl AdminTarget {
    /// Reads `path`, as [`AdminTarget::call`] does.
    pub fn get<T: DeserializeOwned>(&self, path: &str, lack: &str) -> Result<T, Failure> {
        self.call(path, None::<()>, lack)
    }

    /// POSTs `order` to `path`, or sends a GET if `order` is `None`. Returns the first response of
    /// any node. `lack` completes the error message for a release without that path: what it cannot
    /// do.
    pub fn call<T: DeserializeOwned>(
        &self,
        path: &str,
        order: Option<impl Serialize>,
        lack: &str,
    ) -> Result<T, Failure> {
        let body = order.map(|order| serde_json::to_string(&order));
        let body = body.transpose().map_err(Failure::runtime)?;
        let destination = self.admin.find()?;
        if body.is_some() {
            destination.announce();
        }
        let mut silent = Vec::new();
        for address in &destination.addresses {
            let response = match &body {
                Some(body) => post(address, path, body, self.timeout),
                None => get(address, path, self.timeout),
            };
            match response {
                Ok(response) if response.code != 503 => return read(address, &response, lack),
                Ok(_) => silent.push(format!("{address} has not opened its data, or is stopping")),
                Err(error)
                    if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) =>
                {
                    let timeout = humantime::format_duration(self.timeout);
                    silent.push(format!("no answer from {address} within {timeout} (--timeout)"));
                }
                Err(error) => silent.push(format!("no answer from {address}: {error}")),
            }
        }
        Err(Failure::runtime(silent.join("; ")))
    }
}

fn read<T: DeserializeOwned>(address: &str, response: &Response, lack: &str) -> Result<T, Failure> {
    let invalid =
        |error| Failure::runtime(format!("the response of {address} is invalid: {error}"));
    match response.code {
        200 => serde_json::from_slice(&response.body).map_err(invalid),
        404 => Err(Failure::runtime(format!(
            "the release of the node at {address} {lack}: install the newer one"
        ))),
        _ => Err(Failure::runtime(response.refusal())),
    }
}
