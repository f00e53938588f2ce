//! The compared stores: requirements and start commands.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use clap::ValueEnum;

use super::daemon::{self, Daemon};
use crate::cluster::free_ports;
use crate::cluster::{Cluster, ClusterArgs, DelayedLinks, Placement};
use crate::load::target::Target;
use crate::load::target::etcd::Etcd;
use crate::load::target::fjall::Fjall;
use crate::load::target::nats::Nats;
use crate::load::target::redb::Redb;
use crate::load::target::resp::{Dialect, RespTarget};

/// A raised quota for etcd. It refuses writes when its file reaches the quota, 2 GiB by default,
/// and keeps all versions of a key until a compaction, which the benchmark never requests.
const ETCD_QUOTA_BYTES: u64 = 8 << 30;

/// A store that can be compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Kind {
    /// Flotilla: one process per node, over the Redis protocol.
    Flotilla,
    /// Flotilla with a single shard: one log for everything, as etcd and NATS have.
    #[value(name = "flotilla-1")]
    FlotillaOneShard,
    /// etcd: one process per node, over gRPC.
    Etcd,
    /// A key-value bucket of NATS JetStream: one process per node. Not synced per write.
    Nats,
    /// One Redis with `appendfsync always`: no replication.
    Redis,
    /// redb in this process: no replication.
    Redb,
    /// fjall in this process: no replication.
    Fjall,
}

impl Kind {
    /// The name in results and on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Kind::Flotilla => "flotilla",
            Kind::FlotillaOneShard => "flotilla-1",
            Kind::Etcd => "etcd",
            Kind::Nats => "nats",
            Kind::Redis => "redis",
            Kind::Redb => "redb",
            Kind::Fjall => "fjall",
        }
    }

    /// The required program and its Debian package.
    fn program(self) -> Option<(&'static str, &'static str)> {
        match self {
            Kind::Etcd => Some(("etcd", "etcd-server")),
            Kind::Nats => Some(("nats-server", "nats-server")),
            Kind::Redis => Some(("redis-server", "redis-server")),
            Kind::Flotilla | Kind::FlotillaOneShard | Kind::Redb | Kind::Fjall => None,
        }
    }

    /// Why the store cannot be started on this machine, with a remedy; `None` if it can.
    pub(crate) fn missing(self) -> Option<String> {
        let (program, package) = self.program()?;
        match daemon::find(program) {
            Some(_) => None,
            None => Some(format!("`{program}` is not installed; the Debian package is {package}")),
        }
    }
}

/// A running store with its processes.
pub(super) struct Peer {
    pub(super) kind: Kind,
    pub(super) target: Arc<dyn Target>,
    /// Dropped after the target, so that clients end before servers.
    daemons: Vec<Daemon>,
    cluster: Option<Cluster>,
    _links: Option<DelayedLinks>,
}

/// Options for starting a store.
pub(super) struct StartOptions<'a> {
    /// Options for Flotilla's cluster; the other clusters get the same number of nodes.
    pub(super) cluster: &'a ClusterArgs,
    /// An existing directory; each store creates its own below it.
    pub(super) home: &'a Path,
    /// The round-trip time between the nodes of Flotilla and of etcd.
    pub(super) round_trip: Duration,
}

impl Peer {
    /// Starts a store in a new directory and waits until it accepts requests.
    pub(super) async fn start(kind: Kind, start: &StartOptions<'_>) -> anyhow::Result<Peer> {
        let started = match kind {
            Kind::Flotilla | Kind::FlotillaOneShard => flotilla(kind, start).await,
            Kind::Etcd => etcd(start).await,
            Kind::Nats => nats(start).await,
            Kind::Redis => redis(start).await,
            Kind::Redb => in_process(kind, Arc::new(Redb::fresh(Some(start.home))?)),
            Kind::Fjall => in_process(kind, Arc::new(Fjall::fresh(Some(start.home))?)),
        };
        started.with_context(|| format!("cannot start {}", kind.name()))
    }

    /// Number of nodes over which clients are spread.
    pub(super) fn nodes(&self) -> usize {
        self.target.processes().len().max(1)
    }

    /// Number of shards, if known.
    pub(super) fn shards(&self) -> Option<u32> {
        self.cluster.as_ref().map(|cluster| cluster.layout().shards())
    }

    /// Fails with the end of the log if one of the store's servers has exited.
    pub(super) fn assert_alive(&mut self) -> anyhow::Result<()> {
        self.daemons.iter_mut().try_for_each(Daemon::assert_alive)
    }

    /// Stops the store but keeps its servers' files.
    pub(super) fn keep(self) {
        if let Some(cluster) = self.cluster {
            cluster.keep();
        }
    }
}

fn in_process(kind: Kind, target: Arc<dyn Target>) -> anyhow::Result<Peer> {
    Ok(Peer { kind, target, daemons: Vec::new(), cluster: None, _links: None })
}

fn program(kind: Kind) -> anyhow::Result<PathBuf> {
    let (program, package) = kind.program().expect("this kind of store has a program");
    daemon::find(program).with_context(|| format!("no `{program}`; install {package}"))
}

fn hosts(addresses: &[SocketAddr]) -> Vec<String> {
    addresses.iter().map(ToString::to_string).collect()
}

fn processes(daemons: &[Daemon]) -> Vec<u32> {
    daemons.iter().map(Daemon::process).collect()
}

async fn flotilla(kind: Kind, start: &StartOptions<'_>) -> anyhow::Result<Peer> {
    let mut args = ClusterArgs { dir: Some(start.home.to_owned()), ..start.cluster.clone() };
    if kind == Kind::FlotillaOneShard {
        (args.shards, args.split_at) = (1, None);
    }
    let cluster =
        Cluster::start_delayed(&args, Placement::loopback(args.nodes)?, start.round_trip).await?;
    let hosts = hosts(&cluster.resp_addresses());
    let target = RespTarget::open(Dialect::Flotilla, &hosts, cluster.processes()).await;
    let target: Arc<dyn Target> = match target {
        Ok(target) => Arc::new(target),
        Err(error) => {
            cluster.keep();
            return Err(error);
        }
    };
    Ok(Peer { kind, target, daemons: Vec::new(), cluster: Some(cluster), _links: None })
}

async fn etcd(start: &StartOptions<'_>) -> anyhow::Result<Peer> {
    let nodes = start.cluster.nodes as usize;
    let program = program(Kind::Etcd)?;
    let ports = free_ports(nodes * 2)?;
    let (clients, members) = ports.split_at(nodes);
    let url = |address: &SocketAddr| format!("http://{address}");
    let cluster: Vec<String> =
        (1..=nodes).zip(members).map(|(node, member)| format!("n{node}={}", url(member))).collect();
    let mut links = DelayedLinks::default();
    let mut daemons = Vec::with_capacity(nodes);
    for (at, (client, member)) in clients.iter().zip(members).enumerate() {
        let name = format!("etcd-{}", at + 1);
        let directory = start.home.join(&name);
        let flags = [
            ("--name", format!("n{}", at + 1)),
            ("--data-dir", directory.join("data").display().to_string()),
            ("--listen-client-urls", url(client)),
            ("--advertise-client-urls", url(client)),
            ("--listen-peer-urls", url(&links.add(*member, start.round_trip).await?)),
            ("--initial-advertise-peer-urls", url(member)),
            ("--initial-cluster", cluster.join(",")),
            ("--initial-cluster-token", "flotilla-bench".to_owned()),
            ("--initial-cluster-state", "new".to_owned()),
            ("--quota-backend-bytes", ETCD_QUOTA_BYTES.to_string()),
        ];
        let arguments: Vec<String> =
            flags.into_iter().flat_map(|(flag, value)| [flag.to_owned(), value]).collect();
        daemons.push(Daemon::spawn(&program, &arguments, &directory, &name)?);
    }
    let (hosts, processes) = (hosts(clients), processes(&daemons));
    let opened = daemon::wait_open(&mut daemons, || Etcd::open(&hosts, processes.clone())).await?;
    Ok(Peer {
        kind: Kind::Etcd,
        target: Arc::new(opened),
        daemons,
        cluster: None,
        _links: Some(links),
    })
}

async fn nats(start: &StartOptions<'_>) -> anyhow::Result<Peer> {
    let nodes = start.cluster.nodes as usize;
    let program = program(Kind::Nats)?;
    let ports = free_ports(nodes * 2)?;
    let (clients, members) = ports.split_at(nodes);
    let routes: Vec<String> = members.iter().map(|member| format!("\"nats://{member}\"")).collect();
    let mut daemons = Vec::with_capacity(nodes);
    for (at, (client, member)) in clients.iter().zip(members).enumerate() {
        let name = format!("nats-{}", at + 1);
        let directory = start.home.join(&name);
        fs::create_dir_all(&directory)?;
        let store = directory.join("data");
        let mut config = format!(
            "server_name: \"n{}\"\nlisten: \"{client}\"\njetstream {{ store_dir: {store:?} }}\n",
            at + 1,
        );
        if nodes > 1 {
            config += &format!(
                "cluster {{ name: \"bench\", listen: \"{member}\", routes: [{}] }}\n",
                routes.join(", ")
            );
        }
        let file = directory.join("nats.conf");
        fs::write(&file, config)?;
        let arguments = ["-c".to_owned(), file.display().to_string()];
        daemons.push(Daemon::spawn(&program, &arguments, &directory, &name)?);
    }
    let (hosts, processes) = (hosts(clients), processes(&daemons));
    let opened = daemon::wait_open(&mut daemons, || Nats::open(&hosts, processes.clone())).await?;
    Ok(Peer { kind: Kind::Nats, target: Arc::new(opened), daemons, cluster: None, _links: None })
}

/// Starts a Redis that syncs each write, with its data below `home`.
pub(crate) fn spawn_redis(home: &Path) -> anyhow::Result<(Daemon, SocketAddr)> {
    let program = program(Kind::Redis)?;
    let ports = free_ports(1)?;
    let directory = home.join("redis");
    let flags = [
        ("--bind", ports[0].ip().to_string()),
        ("--port", ports[0].port().to_string()),
        ("--dir", directory.display().to_string()),
        ("--daemonize", "no".to_owned()),
        ("--appendonly", "yes".to_owned()),
        ("--appendfsync", "always".to_owned()),
        // The append-only file suffices; snapshots and rewrites would only add costs.
        ("--save", String::new()),
        ("--auto-aof-rewrite-percentage", "0".to_owned()),
    ];
    let arguments: Vec<String> =
        flags.into_iter().flat_map(|(flag, value)| [flag.to_owned(), value]).collect();
    Ok((Daemon::spawn(&program, &arguments, &directory, "redis")?, ports[0]))
}

async fn redis(start: &StartOptions<'_>) -> anyhow::Result<Peer> {
    let (daemon, address) = spawn_redis(start.home)?;
    let mut daemons = vec![daemon];
    let (hosts, processes) = (hosts(&[address]), processes(&daemons));
    let open = || RespTarget::open(Dialect::Redis, &hosts, processes.clone());
    let opened = daemon::wait_open(&mut daemons, open).await?;
    Ok(Peer { kind: Kind::Redis, target: Arc::new(opened), daemons, cluster: None, _links: None })
}
