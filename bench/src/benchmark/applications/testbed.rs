//! The servers of one measurement.

use std::net::SocketAddr;

use clap::ValueEnum;
use tempfile::TempDir;

use super::{ApplicationsArgs, REPLY_TIMEOUT, Workload};
use crate::benchmark::peers::daemon::{Daemon, wait_open};
use crate::benchmark::peers::spawn_redis;
use crate::cluster::{Cluster, ClusterArgs, Placement, READY_TIMEOUT};
use crate::load::connection::Connection;
use crate::load::scratch::scratch_directory;

/// Where the keys of an application lie.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Setup {
    /// In one shard, which never splits by load.
    OneShard,
    /// In two shards, whose border cuts the application's requests.
    Border,
    /// Wherever the planner puts them, under a load above its threshold.
    Automatic,
    /// In one Redis with `appendfsync always`.
    Redis,
}

/// Running servers.
pub(super) enum Testbed {
    Flotilla(Cluster),
    Redis { daemon: Daemon, address: SocketAddr, _home: TempDir },
}

impl Testbed {
    pub(super) async fn start(
        args: &ApplicationsArgs,
        workload: Workload,
        setup: Setup,
    ) -> anyhow::Result<Testbed> {
        if setup == Setup::Redis {
            let home = scratch_directory("flotilla-bench-", args.dir.as_deref())?;
            let (mut daemon, address) = spawn_redis(home.path())?;
            let open = || async move { Ok(Connection::open(address, REPLY_TIMEOUT).await?) };
            wait_open(std::slice::from_mut(&mut daemon), open).await?;
            return Ok(Testbed::Redis { daemon, address, _home: home });
        }
        let split_load = if setup == Setup::Automatic { args.split_load } else { 0 };
        // The planner would not split at all while the nodes saturate the machine that they share.
        let settings =
            [&format!("SPLIT_LOAD={split_load}"), "LOAD_PERIOD=1s", "SPLIT_IDLE_PERCENT=0"];
        let wrapper =
            [&["env".to_owned()][..], &settings.map(|it| format!("FLOTILLA_PLACEMENT__{it}"))]
                .concat();
        let mut placement = Placement::loopback(args.nodes)?;
        placement
            .wrappers
            .extend((1..=args.nodes).map(|node| (node, wrapper.iter().map(Into::into).collect())));
        let own = ClusterArgs {
            binary: args.binary.clone(),
            nodes: args.nodes,
            shards: 1,
            split_at: (setup == Setup::Border).then(|| workload.border().to_owned()),
            dir: args.dir.clone(),
            server_args: Vec::new(),
        };
        let first =
            ClusterArgs { binary: args.earlier.clone().or(own.binary.clone()), ..own.clone() };
        let mut cluster = Cluster::start_delayed(&first, placement, args.round_trip).await?;
        for node in (2..=args.nodes).filter(|_| args.earlier.is_some()) {
            cluster.stop(node).await?;
            cluster.set_release(node, &own)?;
            cluster.restart(node)?;
            cluster.wait_ready(READY_TIMEOUT).await?;
        }
        Ok(Testbed::Flotilla(cluster))
    }

    pub(super) fn addresses(&self) -> Vec<SocketAddr> {
        match self {
            Testbed::Flotilla(cluster) => cluster.resp_addresses(),
            Testbed::Redis { address, .. } => vec![*address],
        }
    }

    pub(super) fn processes(&self) -> Vec<u32> {
        match self {
            Testbed::Flotilla(cluster) => cluster.processes(),
            Testbed::Redis { daemon, .. } => vec![daemon.process()],
        }
    }

    /// The fsyncs of an average node so far, and the number of shards. Redis does not count its fsyncs.
    pub(super) async fn counts(&self) -> anyhow::Result<Option<(f64, usize)>> {
        let Testbed::Flotilla(cluster) = self else { return Ok(None) };
        let syncs = cluster.metric_sum("flotilla_journal_sync_duration_seconds_count").await?;
        Ok(Some((syncs / cluster.nodes().len() as f64, cluster.status(1).await?.placement.len())))
    }
}
