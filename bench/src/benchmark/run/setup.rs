//! Opens the target of a measurement: connects to a running store, or starts one.

use std::path::PathBuf;
use std::sync::Arc;

use super::RunArgs;
use crate::cluster::{Cluster, ClusterArgs};
use crate::load::target::resp::{Dialect, RespTarget};
use crate::load::target::{OpenOptions, Target, TargetSpec};

/// Default number of shards of a cluster.
pub const SHARDS: u32 = 8;

/// A target, and its cluster if the benchmark started one.
pub struct TargetSetup {
    /// The target.
    pub target: Arc<dyn Target>,
    /// Number of shards, if known.
    pub shards: Option<u32>,
    cluster: Option<Cluster>,
    /// The data directory of an embedded store, or the parent of new ones.
    parent: Option<PathBuf>,
    is_local: bool,
}

impl TargetSetup {
    /// Opens the target in `args`, or starts the cluster.
    pub(super) async fn open(args: &RunArgs) -> anyhow::Result<TargetSetup> {
        match (&args.target, args.cluster) {
            (Some(spec), _) => TargetSetup::open_target(spec, args).await,
            (None, nodes) => {
                let shards = args.shards.unwrap_or(SHARDS);
                let nodes = nodes.expect("clap requires one of them");
                let cluster = args.servers.cluster(nodes, shards, args.split_at.clone());
                TargetSetup::start(&cluster).await
            }
        }
    }

    async fn open_target(spec: &TargetSpec, args: &RunArgs) -> anyhow::Result<TargetSetup> {
        let options = OpenOptions {
            directory: args.servers.dir.clone(),
            shards: args.shards,
            processes: args.server_pid.clone(),
        };
        let target = spec.open(&options).await?;
        let (shards, is_local) = match spec {
            TargetSpec::Embedded { .. } => (Some(args.shards.unwrap_or(1)), true),
            TargetSpec::Redb(_) | TargetSpec::Fjall(_) => (None, true),
            _ => (args.shards, false),
        };
        let parent = match spec {
            TargetSpec::Redb(Some(directory))
            | TargetSpec::Fjall(Some(directory))
            | TargetSpec::Embedded { directory: Some(directory), .. } => Some(directory.clone()),
            _ => args.servers.dir.clone(),
        };
        Ok(TargetSetup { target, shards, cluster: None, parent, is_local })
    }

    /// Opens an embedded engine with `shards` shards and new directories in `parent`.
    ///
    /// # Errors
    ///
    /// If the engine does not open.
    pub async fn embedded(
        spec: &TargetSpec,
        shards: u32,
        parent: Option<PathBuf>,
    ) -> anyhow::Result<TargetSetup> {
        let (directory, processes) = (parent.clone(), Vec::new());
        let options = OpenOptions { directory, shards: Some(shards), processes };
        let target = spec.open(&options).await?;
        Ok(TargetSetup { target, shards: Some(shards), cluster: None, parent, is_local: true })
    }

    /// Starts a cluster and waits until it is ready.
    ///
    /// # Errors
    ///
    /// If a server does not start.
    pub async fn start(args: &ClusterArgs) -> anyhow::Result<TargetSetup> {
        let cluster = Cluster::start(args).await?;
        let shards = cluster.layout().shards();
        let hosts: Vec<String> = cluster.resp_addresses().iter().map(ToString::to_string).collect();
        let processes = cluster.processes();
        let target = RespTarget::open(Dialect::Flotilla, &hosts, processes).await?;
        let parent = args.dir.clone();
        let (target, cluster) = (Arc::new(target) as Arc<dyn Target>, Some(cluster));
        Ok(TargetSetup { target, shards: Some(shards), cluster, parent, is_local: true })
    }

    /// The directory of the data if it is on this machine, to measure its disk.
    pub fn data_directory(&self) -> Option<PathBuf> {
        if !self.is_local {
            return None;
        }
        match &self.cluster {
            Some(cluster) => Some(cluster.directory().to_owned()),
            None => Some(self.parent.clone().unwrap_or_else(std::env::temp_dir)),
        }
    }

    /// Shuts down the target, and stops the cluster if the benchmark started one.
    ///
    /// # Errors
    ///
    /// If a server does not stop cleanly.
    pub async fn stop(self) -> anyhow::Result<()> {
        self.target.shutdown().await?;
        match self.cluster {
            Some(mut cluster) => cluster.stop_all().await,
            None => Ok(()),
        }
    }
}
