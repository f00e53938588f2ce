//! `flotilla demo`: a whole cluster in one process, with real sockets, under load.
//!
//! Only the keys and the small size at which shards split are special to the demo: the nodes are those of `flotilla serve`, each with its
//! own directory, journal, store, lanes and ports.

mod changes;
mod data;
mod load;

use std::io::IsTerminal;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use flotilla::server::admin::health::NodeReport;
use flotilla::server::process::{Failure, Listeners, RunningNode, Signals, bind, start_logging};
use flotilla::settings::{Peers, Settings, Size, typed};
use flotilla::splits::escape_key;
use tokio::time::Instant;

use self::changes::Changes;
use self::load::{Load, Progress};
use crate::output::tables;
use flotilla::server::admin::Verdict;

/// How long the cluster may take to be bootstrapped or to restart.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
const READY_POLL: Duration = Duration::from_millis(20);
/// Interval between load reports if standard error is not a terminal.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// The approximate number of shards that the demo's keys end up in after all splits.
const FINAL_SHARDS: u64 = 8;

/// Arguments of `flotilla demo`.
#[derive(Debug, Args)]
pub struct DemoArgs {
    /// Number of nodes.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=9))]
    nodes: u16,

    /// Number of shards to begin with, split evenly over keys that begin with two letters.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=i64::from(data::SHARDS_MAX)))]
    shards: u32,

    /// Redis port of node 1; the other nodes use the next ones. Default: free ports.
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..=65_526))]
    resp_port: Option<u16>,

    /// Admin port of node 1; the other nodes use the next ones. Default: free ports.
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..=65_526))]
    admin_port: Option<u16>,

    /// Keep the data in this directory, and reuse it next time. Default: a temporary directory.
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,

    /// Stop after this time, like 10s or 2m. Default: run until Ctrl-C.
    #[arg(long = "for", value_name = "DURATION", value_parser = typed::seconds)]
    duration: Option<Duration>,

    /// Add another node this long after the keys are loaded. Ignored with --nodes 1.
    #[arg(long, value_name = "DURATION", default_value = "20s", value_parser = typed::seconds)]
    join_after: Duration,

    /// Number of keys to load first.
    #[arg(long, value_name = "N", default_value_t = 20_000)]
    keys: u64,

    /// Log filter.
    #[arg(long, value_name = "FILTER", default_value = "error")]
    log: String,
}

/// Runs `flotilla demo`.
pub fn run(args: &DemoArgs) -> Result<(), Failure> {
    start_logging(&args.log)?;
    // A shell of macOS allows 256 files, for four nodes and their clients. The demo may fit even if this fails.
    let _ = flotilla_storage::platform::allow_many_files();
    let temporary =
        match &args.dir {
            Some(_) => None,
            None => Some(tempfile::Builder::new().prefix("flotilla-demo-").tempdir().map_err(
                |error| Failure::runtime(format!("cannot create a temporary directory: {error}")),
            )?),
        };
    let dir = match (&args.dir, &temporary) {
        (Some(dir), _) => dir.clone(),
        (None, Some(temporary)) => temporary.path().to_owned(),
        (None, None) => unreachable!("one of the two was just chosen"),
    };

    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .thread_name("flotilla-demo")
        .enable_all()
        .build()
        .map_err(|error| Failure::runtime(format!("cannot start threads: {error}")))?;
    let result = runtime.block_on(demo(args, &dir));
    runtime.shutdown_timeout(Duration::from_secs(1));

    match temporary {
        Some(temporary) => temporary
            .close()
            .map_err(|error| Failure::runtime(format!("cannot remove the data: {error}")))
            .and(result),
        None => {
            say!("The data stays in {}.", dir.display());
            result
        }
    }
}

/// Starts the nodes, runs the load and stops the nodes, also after a failure.
async fn demo(args: &DemoArgs, dir: &Path) -> Result<(), Failure> {
    let mut signals = Signals::listen_in_terminal()?;
    let began = Instant::now();
    say!(
        "Starting {} with {} ...",
        counted(u64::from(args.nodes), "node"),
        counted(u64::from(args.shards), "shard")
    );
    let started = tokio::select! {
        started = start(args, dir) => started,
        signal = signals.next() => {
            say!("{signal}: stopped.");
            return Ok(());
        }
    };
    let (mut nodes, peers) = started?;
    let mut joined = None;
    let joining = join(args, dir, &peers, nodes.len(), &mut joined);
    let shown = tokio::select! {
        shown = show(args, &nodes, began, joining) => shown,
        signal = signals.next() => {
            say!("\n{signal}: stopping.");
            Ok(())
        }
        reason = any_failed(&nodes) => {
            Err(Failure::runtime(format!("a node stopped itself: {reason}")))
        }
    };
    nodes.extend(joined);
    let stopped = tokio::select! {
        stopped = stop(nodes) => stopped,
        signal = signals.next() => {
            Err(Failure::runtime(format!("{signal} while stopping: stopped at once")))
        }
    };
    shown.and(stopped)
}

/// Starts the nodes. Returns them, and the peer addresses of those that founded the cluster.
async fn start(args: &DemoArgs, dir: &Path) -> Result<(Vec<RunningNode>, Vec<String>), Failure> {
    // Bind all sockets first: the nodes need each other's ports.
    let mut sockets: Vec<(Settings, Listeners)> =
        (1..=args.nodes).map(|id| prepare(args, dir, id)).collect::<Result<_, _>>()?;
    let addresses: Vec<String> = sockets.iter().map(|(it, _)| it.peer_addr.clone()).collect();
    let mut peers = Peers::default();
    for (id, address) in (1..).zip(&addresses) {
        peers.insert(id, address).map_err(Failure::runtime)?;
    }
    for (settings, _) in &mut sockets {
        settings.peers = peers.clone();
        settings.split_at = data::splits(args.shards).iter().map(|key| escape_key(key)).collect();
        settings.check().map_err(Failure::usage)?;
    }
    // The extra node joined in an earlier run, so start it too.
    if directory(dir, args.nodes + 1).exists() {
        sockets.push(prepare_joining(args, dir, &addresses)?);
    }
    let starting = sockets
        .into_iter()
        .map(|(settings, listeners)| async move { RunningNode::start(&settings, listeners).await });
    let nodes: Vec<RunningNode> =
        futures_util::future::join_all(starting).await.into_iter().collect::<Result<_, _>>()?;
    ready(&nodes).await?;
    Ok((nodes, addresses))
}

fn directory(dir: &Path, node: u16) -> PathBuf {
    dir.join(format!("node{node}"))
}

/// The settings and sockets of node `id`, without its peers or the nodes to join.
fn prepare(args: &DemoArgs, dir: &Path, id: u16) -> Result<(Settings, Listeners), Failure> {
    let listen = |key, base: Option<u16>| {
        bind(key, &format!("127.0.0.1:{}", base.map_or(0, |port| port + (id - 1))))
    };
    let peer = listen("peer_addr", None)?;
    let resp = listen("--resp-port", args.resp_port)?;
    let admin = listen("--admin-port", args.admin_port)?;

    let mut settings = Settings::default();
    settings.cluster_name = "demo".to_owned();
    settings.node_id = u64::from(id);
    settings.data_dir = directory(dir, id);
    settings.peer_addr = address_of(&peer)?;
    settings.resp_addr = address_of(&resp)?;
    settings.admin_addr = address_of(&admin)?;
    // All nodes share this machine, so each gets less memory than a server.
    settings.storage.memtable_bytes = Size::mib(32);
    settings.storage.cache_bytes = Size::mib(32);
    settings.storage.segment_bytes = Size::mib(16);
    settings.placement.split_bytes = split_bytes(args);
    settings.placement.load_period = Duration::from_secs(1);
    let peer = (args.nodes > 1).then_some(peer);
    Ok((settings, Listeners::bound(peer, resp, admin)))
}

fn prepare_joining(
    args: &DemoArgs,
    dir: &Path,
    members: &[String],
) -> Result<(Settings, Listeners), Failure> {
    let (mut settings, listeners) = prepare(args, dir, args.nodes + 1)?;
    settings.join = members.to_vec();
    Ok((settings, listeners))
}

/// The size at which the demo's shards split: 1.5 times the expected final size of a shard, rounded
/// up to whole MiB.
fn split_bytes(args: &DemoArgs) -> Size {
    let row_bytes = (data::key(0).len() + data::value(0).len()) as u64;
    let bytes = args.keys.saturating_mul(row_bytes) / FINAL_SHARDS * 3 / 2;
    Size::mib(bytes.div_ceil(1 << 20).max(1))
}

/// Adds one more node after `--join-after`, and returns the line to print. Never completes if that
/// node is already among the `running` ones, or if the demo has a single node.
async fn join(
    args: &DemoArgs,
    dir: &Path,
    members: &[String],
    running: usize,
    joined: &mut Option<RunningNode>,
) -> Result<String, Failure> {
    if args.nodes == 1 || running > members.len() {
        return std::future::pending().await;
    }
    tokio::time::sleep(args.join_after).await;
    let (settings, listeners) = prepare_joining(args, dir, members)?;
    let node = joined.insert(RunningNode::start(&settings, listeners).await?);
    let (id, redis, admin) = (settings.node_id, node.resp_address(), node.admin_address());
    Ok(format!("node {id} has joined, and gets its share: redis {redis}, admin http://{admin}"))
}

fn address_of(listener: &TcpListener) -> Result<String, Failure> {
    listener.local_addr().map(|address| address.to_string()).map_err(Failure::runtime)
}

/// Waits until the cluster is healthy.
async fn ready(nodes: &[RunningNode]) -> Result<(), Failure> {
    let deadline = Instant::now() + READY_TIMEOUT;
    loop {
        let verdict = Verdict::of(&reports(nodes));
        if verdict.is_healthy() {
            return Ok(());
        }
        if Instant::now() >= deadline {
            return Err(Failure::runtime(format!(
                "the cluster is not ready after {}: {}",
                humantime::format_duration(READY_TIMEOUT),
                verdict
            )));
        }
        tokio::time::sleep(READY_POLL).await;
    }
}

/// Loads the keys, prints the status, and runs a light load until the end. Meanwhile `joining` adds a node.
async fn show(
    args: &DemoArgs,
    nodes: &[RunningNode],
    began: Instant,
    joining: impl Future<Output = Result<String, Failure>>,
) -> Result<(), Failure> {
    say!("Ready after {:.1} s. Loading {} keys ...", began.elapsed().as_secs_f64(), args.keys);
    let load = Load::new(nodes.iter().map(|node| node.engine().clone()).collect(), args.keys);
    let progress = Progress::loading(args.keys);
    let loading = Instant::now();
    load.fill(&progress).await.map_err(Failure::runtime)?;
    progress.finish();
    let seconds = loading.elapsed().as_secs_f64().max(0.001);
    // Followers may still have to apply the load.
    ready(nodes).await?;
    say!(
        "Loaded in {seconds:.1} s: {:.0} acknowledged writes/s, each on the disks of a majority.\n",
        args.keys as f64 / seconds
    );
    if cfg!(debug_assertions) {
        say!("This build is not optimized. Serve and measure with `--release`.\n");
    }
    print_status(nodes);
    print_next_steps(args, nodes);

    say!(
        "Shards split at {} here; a server waits for {}.",
        split_bytes(args),
        Settings::default().placement.split_bytes
    );
    let until = args.duration.map(|duration| began + duration);
    match until {
        Some(_) => say!("Keeping a light load until the time is over; Ctrl-C ends it earlier."),
        None => say!("Keeping a light load; Ctrl-C ends it."),
    }
    let progress = Progress::running();
    let report = |line: &str| progress.suspend(|| say!("{line}"));
    let interval = if std::io::stderr().is_terminal() { None } else { Some(REPORT_INTERVAL) };
    let mut changes = Changes::new(nodes[0].engine().clone(), began);
    let growing = async {
        let joined = joining.await?;
        report(&format!("{:>5} s  {joined}", began.elapsed().as_secs()));
        std::future::pending().await
    };
    let totals = tokio::select! {
        totals = load.keep(began, until, interval, &progress) => totals.map_err(Failure::runtime),
        failed = growing => failed,
        () = changes.follow(&report) => unreachable!("it follows for ever"),
    };
    progress.finish();
    let totals = totals?;
    say!("Done: {totals}.");
    Ok(())
}

fn counted(count: u64, thing: &str) -> String {
    if count == 1 { format!("1 {thing}") } else { format!("{count} {thing}s") }
}

fn reports(nodes: &[RunningNode]) -> Vec<NodeReport> {
    nodes.iter().map(RunningNode::report).collect()
}

fn print_status(nodes: &[RunningNode]) {
    let reports = reports(nodes);
    say!("{}", Verdict::of(&reports));
    say!("{}", tables::shards(&reports));
    let mut table = tables::table(&["node", "redis", "admin", "#leads"]);
    for (node, NodeReport { view, .. }) in nodes.iter().zip(&reports) {
        let leads = view.shards.iter().filter(|shard| shard.role == "leader").count();
        table.add_row([
            format!("node {}", view.node_id),
            node.resp_address().to_string(),
            format!("http://{}", node.admin_address()),
            leads.to_string(),
        ]);
    }
    say!("{table}\n");
}

fn print_next_steps(args: &DemoArgs, nodes: &[RunningNode]) {
    let (Some(first), Some(last)) = (nodes.first(), nodes.last()) else { return };
    let program = std::env::current_exe()
        .map_or_else(|_| "flotilla".to_owned(), |path| path.display().to_string());
    say!("Next, in another terminal (any node takes any key):");
    say!("  redis-cli -p {} set greeting hello", first.resp_address().port());
    say!("  redis-cli -p {} get greeting", last.resp_address().port());
    say!("  redis-cli -p {} get {}", last.resp_address().port(), data::key_text(0));
    say!("  http://{}/console in a browser", first.admin_address());
    say!("  curl -s http://{}/status", first.admin_address());
    say!("  curl -s http://{}/metrics | grep ^flotilla_shards", first.admin_address());
    say!("  {program} status --admin-addr {}", first.admin_address());
    say!("  {program} top --admin-addr {}", first.admin_address());
    say!("  {program} shard list --admin-addr {}", first.admin_address());
    say!("  {program} placement plan --admin-addr {}", first.admin_address());
    say!("  redis-benchmark -p {} -t set,get -c 64 -n 100000", first.resp_address().port());
    if args.dir.is_none() {
        say!("The data is deleted at the end: use --dir DIR to keep it.");
    }
    say!();
}

/// Waits until any node stops itself, if ever; returns the reason.
async fn any_failed(nodes: &[RunningNode]) -> String {
    let failing = nodes.iter().map(|node| Box::pin(node.failed()));
    futures_util::future::select_all(failing).await.0
}

/// Stops all nodes concurrently; returns the first failure.
async fn stop(nodes: Vec<RunningNode>) -> Result<(), Failure> {
    let stopping = nodes.into_iter().map(RunningNode::stop);
    futures_util::future::join_all(stopping).await.into_iter().collect()
}
