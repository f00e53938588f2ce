//! Engines without data: clients of a cluster that runs elsewhere. `docs/rust/client.md` is their manual.

use crate::background::wait;
use crate::blocking::BlockingEngine;
use crate::config::credentials;
use crate::config::memory_sizes::Sizes;
use crate::engine::Engine;
use crate::engine::client_thread::RunningClient;
use crate::error::Error;
use crate::open_files;
use crate::options::REQUEST_TIMEOUT;
use flotilla_router::client::ClientOptions;
use flotilla_router::transport::tls::Tls;
use flotilla_shard::{Budget, Pace};
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

/// The default cluster name.
const CLUSTER_NAME: &str = "flotilla";

/// Configures a client without data, and connects it. See [`Engine::connect`].
///
/// # Examples
///
/// ```no_run
/// # use flotilla_engine as flotilla;
/// # async fn connect() -> Result<(), flotilla::Error> {
/// let db = flotilla::Engine::client(["db-1.example.com:7101", "db-2.example.com:7101"])
///     .cluster_name("shop")
///     .certs("/etc/shop/flotilla")
///     .request_timeout(std::time::Duration::from_secs(2))
///     .connect()
///     .await?;
/// # db.shutdown().await
/// # }
/// ```
#[derive(Clone, Debug)]
#[must_use = "nothing happens before connect()"]
pub struct ClientBuilder {
    addresses: BTreeSet<String>,
    cluster_name: Option<String>,
    certs: Option<PathBuf>,
    request_timeout: Duration,
}

impl ClientBuilder {
    pub(crate) fn new(addresses: BTreeSet<String>) -> ClientBuilder {
        ClientBuilder {
            addresses,
            cluster_name: None,
            certs: None,
            request_timeout: REQUEST_TIMEOUT,
        }
    }

    /// Refuses a cluster with another name. Default: any name; with [`ClientBuilder::certs`], `flotilla`.
    pub fn cluster_name(mut self, name: impl Into<String>) -> ClientBuilder {
        self.cluster_name = Some(name.into());
        self
    }

    /// Encrypts the connections with TLS. `folder` has the same files as for
    /// [`Builder::certs`](crate::Builder::certs): a certificate for any node of the cluster, as
    /// `flotilla cert node` creates it. Its holder is trusted like a node. Renewed files are
    /// reloaded while the client runs. Default: plain text.
    pub fn certs(mut self, folder: impl Into<PathBuf>) -> ClientBuilder {
        self.certs = Some(folder.into());
        self
    }

    /// Sets the timeout of calls that do not set their own timeout. This also limits how long
    /// connecting waits for nodes that are still starting. Default: 5 seconds.
    pub fn request_timeout(mut self, timeout: Duration) -> ClientBuilder {
        self.request_timeout = timeout;
        self
    }

    /// Connects to the cluster.
    ///
    /// # Errors
    ///
    /// As [`Engine::connect`]; [`Error::Options`] also if the certificates cannot be used.
    /// [`Error::TooManyOpenFiles`] if the process has too few file descriptors left.
    pub async fn connect(self) -> Result<Engine, Error> {
        open_files::check_spare_files()?;
        self.start_client().await.map_err(open_files::classify)
    }

    async fn start_client(self) -> Result<Engine, Error> {
        self.check().map_err(Error::Options)?;
        let name = self.cluster_name.as_deref().unwrap_or(CLUSTER_NAME);
        let tls = match &self.certs {
            Some(folder) => {
                credentials::certificates(folder, name, false).map_err(Error::Options)?
            }
            None => Tls::default(),
        };
        let budget_bytes = Sizes::here(1).budget_bytes;
        let options = ClientOptions {
            addresses: self.addresses,
            cluster_name: self.cluster_name,
            tls,
            patience: self.request_timeout,
            budget: Budget::paced(budget_bytes, Pace::of_budget(budget_bytes)),
        };
        Ok(Engine::of_client(RunningClient::start(options).await?, self.request_timeout))
    }

    /// As [`ClientBuilder::connect`], for programs without async.
    pub fn connect_blocking(self) -> Result<BlockingEngine, Error> {
        wait(self.connect()).map(BlockingEngine::new)
    }

    fn check(&self) -> Result<(), String> {
        let is_valid = |address: &&String| {
            address.rsplit_once(':').is_some_and(|(host, port)| {
                !host.is_empty() && !host.contains('/') && port.parse::<u16>().is_ok()
            })
        };
        if let Some(address) = self.addresses.iter().find(|address| !is_valid(address)) {
            return Err(format!("{address:?} is not the address of a peer port: write HOST:PORT"));
        }
        if self.addresses.is_empty() {
            return Err("a client needs the address of at least one node".to_owned());
        }
        if self.request_timeout.is_zero() {
            return Err("request_timeout must not be zero".to_owned());
        }
        Ok(())
    }
}
