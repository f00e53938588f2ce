//! A client for etcd's v3 API, with hand-written gRPC over HTTP/2.
//!
//! Invariants:
//!
//! * Reads are linearizable ranges, the default of etcd's own clients.
//! * A client has one connection, which carries all its calls concurrently.
//! * A write is certainly without effect only if etcd refused it before proposing it.
//!
//! What is absent: leases, watches, authentication, balancing of one client over several members.

mod call;
mod grpc;
mod messages;
mod session;
#[cfg(test)]
mod tests;

use std::net::SocketAddr;

use anyhow::{Context, bail};
use prost::Message;

use messages::{StatusRequest, StatusResponse};
use session::EtcdSession;

use super::hosts::resolve;
use super::{BoxFuture, Description, Session, Target};

/// Members of one etcd cluster.
#[derive(Clone, Debug)]
pub struct Etcd {
    addresses: Vec<SocketAddr>,
    processes: Vec<u32>,
    version: String,
}

impl Etcd {
    /// Connects to the members at `hosts` (`HOST:PORT`). `processes` are measured for their costs.
    ///
    /// # Errors
    ///
    /// If a member does not reply, or there is no leader.
    pub async fn open(hosts: &[String], processes: Vec<u32>) -> anyhow::Result<Etcd> {
        let addresses = resolve(hosts).await?;
        let mut version = String::new();
        for address in &addresses {
            let status = status(*address).await.with_context(|| format!("etcd at {address}"))?;
            if status.leader == 0 {
                bail!("etcd at {address} reports no leader");
            }
            version = status.version;
        }
        Ok(Etcd { addresses, processes, version })
    }
}

/// The status of a member.
async fn status(address: SocketAddr) -> anyhow::Result<StatusResponse> {
    let (mut sender, connection) = session::connect(address).await?;
    let request = async {
        std::future::poll_fn(|context| sender.poll_ready(context)).await?;
        let uri = session::method(address, "/etcdserverpb.Maintenance/Status");
        let reply = call::send(&mut sender, &uri, grpc::frame(&StatusRequest {}))?;
        let message = reply.await.map_err(|failure| anyhow::anyhow!("{}", failure.reason))?;
        StatusResponse::decode(message).context("unexpected reply")
    };
    tokio::select! {
        reply = request => reply,
        ended = connection => {
            ended?;
            bail!("the connection ended without a reply")
        }
        () = tokio::time::sleep(session::CONNECT_TIMEOUT) => bail!("no reply in time"),
    }
}

impl Target for Etcd {
    fn describe(&self) -> Description {
        let replication = match self.addresses.len() {
            1 => "1 address".to_owned(),
            members => format!("{members} processes, majority"),
        };
        Description {
            name: "etcd".to_owned(),
            version: self.version.clone(),
            replication,
            durability: "fdatasync before each acknowledgement".to_owned(),
            reads: "linearizable, by a round to a majority".to_owned(),
        }
    }

    fn processes(&self) -> Vec<u32> {
        self.processes.clone()
    }

    fn takes_batches(&self) -> bool {
        true
    }

    fn connect<'a>(&'a self, client: usize) -> BoxFuture<'a, anyhow::Result<Box<dyn Session>>> {
        Box::pin(async move {
            let session = EtcdSession::open(self.addresses.clone(), client).await?;
            Ok(Box::new(session) as Box<dyn Session>)
        })
    }
}
