//! A key-value bucket of NATS JetStream, over the text protocol.
//!
//! A bucket is a stream that keeps the last message of each subject. A put publishes to the key's
//! subject and waits for the stream's acknowledgement; a get requests the last message of the
//! subject from the stream's leader. (The default of NATS's own clients is a get from any replica,
//! which can return stale values; it is not used here.) Keys become subjects in URL-safe base64,
//! because a subject cannot contain arbitrary bytes.
//!
//! What is absent: scans and batches, which buckets do not have; compare-and-swap, which they have
//! by revisions and not by values.

mod connection;
mod reply;
mod session;
#[cfg(test)]
mod tests;
mod wire;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use serde::Deserialize;

use connection::NatsConnection;
use reply::ApiError;
use session::{NatsSession, Subjects};

use super::hosts::resolve;
use super::{BoxFuture, Description, OperationKind, Session, Target};

/// The name of the bucket.
const BUCKET: &str = "bench";

/// Timeout until the stream has a leader and current replicas.
const READY_TIMEOUT: Duration = Duration::from_secs(60);

/// Pause between two status requests.
const PAUSE: Duration = Duration::from_millis(50);

/// Servers of one NATS cluster, with a bucket.
#[derive(Clone, Debug)]
pub struct Nats {
    addresses: Vec<SocketAddr>,
    processes: Vec<u32>,
    subjects: Arc<Subjects>,
    version: String,
    replicas: usize,
}

/// The used fields of a stream's description.
#[derive(Deserialize)]
struct StreamInfo {
    error: Option<ApiError>,
    config: Option<StreamConfig>,
    cluster: Option<StreamCluster>,
}

#[derive(Deserialize)]
struct StreamConfig {
    num_replicas: usize,
}

#[derive(Deserialize)]
struct StreamCluster {
    leader: Option<String>,
    #[serde(default)]
    replicas: Vec<StreamReplica>,
}

#[derive(Deserialize)]
struct StreamReplica {
    current: bool,
}

impl StreamInfo {
    /// True if the stream has a leader, and all other replicas are current.
    fn is_ready(&self) -> bool {
        match (&self.config, &self.cluster) {
            (Some(config), _) if config.num_replicas == 1 => true,
            (Some(_), Some(cluster)) => {
                cluster.leader.as_ref().is_some_and(|leader| !leader.is_empty())
                    && cluster.replicas.iter().all(|replica| replica.current)
            }
            _ => false,
        }
    }
}

impl Nats {
    /// Opens or creates the bucket on the servers at `hosts` (`HOST:PORT`), with one replica per
    /// server and at most three. `processes` are measured for their costs.
    ///
    /// # Errors
    ///
    /// If no server replies, JetStream is disabled, or the bucket is not ready in time.
    pub async fn open(hosts: &[String], processes: Vec<u32>) -> anyhow::Result<Nats> {
        let addresses = resolve(hosts).await?;
        let mut connection = NatsConnection::open(addresses[0]).await?;
        if !connection.info.jetstream {
            bail!("NATS at {} has no JetStream: start it with -js", addresses[0]);
        }
        let replicas = make_bucket(&mut connection, addresses.len().min(3)).await?;
        let version = connection.info.version.clone();
        let subjects = Arc::new(Subjects::of(BUCKET));
        Ok(Nats { addresses, processes, subjects, version, replicas })
    }
}

/// Creates the bucket if it does not exist; returns its number of replicas.
async fn make_bucket(connection: &mut NatsConnection, replicas: usize) -> anyhow::Result<usize> {
    let prefix = Subjects::of(BUCKET).prefix;
    // The configuration that `nats kv add bench --replicas 3` requests.
    let config = serde_json::json!({
        "name": format!("KV_{BUCKET}"), "subjects": [format!("{prefix}>")],
        "retention": "limits", "discard": "new", "storage": "file", "num_replicas": replicas,
        "max_msgs_per_subject": 1, "max_consumers": -1, "max_msgs": -1, "max_bytes": -1,
        "max_age": 0, "max_msg_size": -1, "duplicate_window": 120_000_000_000_u64,
        "allow_rollup_hdrs": true, "deny_delete": true, "allow_direct": true,
    });
    let config = serde_json::to_vec(&config)?;
    let deadline = Instant::now() + READY_TIMEOUT;
    loop {
        let problem = match query(connection, "INFO", b"").await {
            Ok(info) if info.is_ready() => {
                return Ok(info
                    .config
                    .context("a stream that is ready has a config")?
                    .num_replicas);
            }
            Ok(StreamInfo { error: Some(error), .. }) if error.code == 404 => {
                match query(connection, "CREATE", &config).await {
                    Ok(StreamInfo { error: Some(error), .. }) => error.description,
                    Ok(_) => "it has just been created".to_owned(),
                    Err(error) => format!("{error:#}"),
                }
            }
            Ok(StreamInfo { error: Some(error), .. }) => error.description,
            Ok(_) => "no leader yet, or a replica lags".to_owned(),
            Err(error) => format!("{error:#}"),
        };
        if Instant::now() >= deadline {
            bail!("the bucket is not ready in {READY_TIMEOUT:?}: {problem}");
        }
        tokio::time::sleep(PAUSE).await;
    }
}

async fn query(
    connection: &mut NatsConnection,
    verb: &str,
    payload: &[u8],
) -> anyhow::Result<StreamInfo> {
    let subject = format!("$JS.API.STREAM.{verb}.KV_{BUCKET}");
    let (_, reply) = connection.request(&subject, payload).await?;
    if reply.is_empty() {
        bail!("no reply to {subject}");
    }
    serde_json::from_slice(&reply)
        .with_context(|| format!("{subject} returned an unexpected reply"))
}

impl Target for Nats {
    fn describe(&self) -> Description {
        let replication = match self.replicas {
            1 => "1 replica".to_owned(),
            replicas => format!("{replicas} processes, majority"),
        };
        Description {
            name: "nats".to_owned(),
            version: self.version.clone(),
            replication,
            durability: "not synced; its default syncs every 2 minutes".to_owned(),
            reads: "from the leader, unconfirmed; direct gets of any replica would be quicker, and may be stale"
                .to_owned(),
        }
    }

    fn processes(&self) -> Vec<u32> {
        self.processes.clone()
    }

    fn refuses(&self, kind: OperationKind) -> Option<String> {
        match kind {
            OperationKind::Scan => Some("a bucket has no scans".to_owned()),
            OperationKind::CompareAndSwap => {
                Some("a bucket compares revisions, not values".to_owned())
            }
            _ => None,
        }
    }

    fn connect<'a>(&'a self, client: usize) -> BoxFuture<'a, anyhow::Result<Box<dyn Session>>> {
        Box::pin(async move {
            let subjects = Arc::clone(&self.subjects);
            let session = NatsSession::open(self.addresses.clone(), subjects, client).await?;
            Ok(Box::new(session) as Box<dyn Session>)
        })
    }
}
