//! Requests to the admin port of whichever of the named nodes responds first.

use crate::context::destination::AdminAddr;
use clap::Args;
use flotilla::server::process::Failure;
use flotilla::settings::typed;
use flotilla_server::{AdminError, call_admin};
use serde::Serialize;
use serde::de::DeserializeOwned;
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
            silent.push(match call_admin(address, path, body.as_deref(), self.timeout) {
                Ok(response) => return Ok(response),
                Err(AdminError::Unavailable(_)) => {
                    format!("{address} has not opened its data, or is stopping")
                }
                Err(AdminError::Timeout(timeout)) => {
                    let timeout = humantime::format_duration(timeout);
                    format!("no answer from {address} within {timeout} (--timeout)")
                }
                Err(error) if error.is_unanswered() => format!("no answer from {address}: {error}"),
                Err(error) => return Err(Failure::runtime(explain(&error, address, lack))),
            });
        }
        Err(Failure::runtime(silent.join("; ")))
    }
}

/// The message for an error that ends a command. `lack` is as in [`AdminTarget::call`].
pub fn explain(error: &AdminError, address: &str, lack: &str) -> String {
    match error {
        AdminError::Invalid(error) => format!("the response of {address} is invalid: {error}"),
        AdminError::UnknownPath(_) => {
            format!("the release of the node at {address} {lack}: install the newer one")
        }
        error => error.to_string(),
    }
}
