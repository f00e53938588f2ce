//! A load of writes only, for commands that fill a cluster or observe it under load.

use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::ensure;

use crate::load::drive::{DriveOptions, DriveResult, End, Recorder, drive};
use crate::load::keys::KeyFormat;
use crate::load::target::Target;
use crate::load::target::resp::{Dialect, RespTarget};
use crate::load::workload::{Distribution, Workload};

/// Puts in a closed loop.
pub struct Puts {
    /// Flotilla's nodes.
    pub servers: Vec<SocketAddr>,
    /// Number of connections.
    pub clients: usize,
    /// Puts in flight on each connection.
    pub pipeline: usize,
    /// Number of keys.
    pub keys: u64,
    /// Format of the keys.
    pub key_format: KeyFormat,
    /// How the next key is chosen.
    pub distribution: Distribution,
    /// Bytes of a value.
    pub value_bytes: usize,
    /// Receives every operation.
    pub recorder: Option<Arc<dyn Recorder>>,
}

impl Puts {
    /// Puts of uniformly distributed keys that are spread over all shards, 1,024 in flight.
    pub fn new(servers: Vec<SocketAddr>, keys: u64, value_bytes: usize) -> Puts {
        let (key_format, distribution) = (KeyFormat::Spread, Distribution::Uniform);
        Puts {
            servers,
            clients: 64,
            pipeline: 16,
            keys,
            key_format,
            distribution,
            value_bytes,
            recorder: None,
        }
    }

    /// Runs the load until `end`.
    ///
    /// # Errors
    ///
    /// If no node replies, or a client cannot connect.
    pub async fn run(self, end: End) -> anyhow::Result<DriveResult> {
        let Puts {
            servers,
            clients,
            pipeline,
            keys,
            key_format,
            distribution,
            value_bytes,
            recorder,
        } = self;
        let hosts: Vec<String> = servers.iter().map(ToString::to_string).collect();
        let target = RespTarget::open(Dialect::Flotilla, &hosts, Vec::new()).await?;
        let workload =
            Workload { keys, key_format, distribution, value_bytes, ..Workload::named("put")? };
        let options = DriveOptions { clients, pipeline, end, recorder, ..DriveOptions::default() };
        drive(&(Arc::new(target) as Arc<dyn Target>), &workload, &options).await
    }

    /// Writes each key once.
    ///
    /// # Errors
    ///
    /// As [`Puts::run`], and if a write is not acknowledged.
    pub async fn fill(self) -> anyhow::Result<DriveResult> {
        let filled = self.run(End::EachKeyOnce).await?;
        ensure!(
            filled.is_clean(),
            "writing the keys failed: {:?}, {:?}",
            filled.errors,
            filled.unknown
        );
        Ok(filled)
    }
}
