//! Backs up a cluster under load, and restores it into a new one of five nodes.
//!
//! Clients transfer money between the accounts of a shard, with one command per transfer, and write
//! a counter to all shards in turn. Only a point-in-time backup therefore has all the money, and no
//! counter that is ahead of a counter written before it. Other clients measure latency during the
//! backup.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Context;
use bytes::Bytes;
use clap::Args;
use flotilla::backup::{
    BackupFile, BackupOptions, RestoreOptions, create, read_keys, restore_from, restore_into,
    verify,
};
use flotilla::server::admin::backup::RemoteSource;
use flotilla::server::admin::restore::RemoteTarget;

use crate::clients::probe::{Probe, ProbeResult};
use crate::clients::rotation::{RotatingConnection, Servers};
use crate::clients::running::{RunningClients, Stop};
use crate::cluster::{Cluster, ClusterArgs, READY_TIMEOUT};
use crate::faults::runner::Runner;
use crate::load::connection::WriteResult;
use crate::load::keys::shard_prefix;
use crate::load::puts::Puts;
use crate::load::resp::Reply;

/// Maximum number of "banks": shards with accounts and a counter. More clients would only measure
/// how busy the machine is.
const BANKS_MAX: u32 = 16;

/// Number of accounts in each bank. Each starts with `MONEY`.
const ACCOUNTS: u64 = 20;
const MONEY: u64 = 1000;

const REPLY_TIMEOUT: Duration = Duration::from_secs(10);

/// Nodes of the restored cluster.
const RESTORED_NODES: u64 = 5;

/// Arguments of `backup`.
#[derive(Clone, Debug, Args)]
pub struct BackupArgs {
    /// Number of keys.
    #[arg(long, default_value_t = 1_000_000)]
    pub keys: u64,
    /// Size of the values.
    #[arg(long, default_value_t = 256)]
    pub value_size: usize,
    /// Operations per second of the clients that measure latency.
    #[arg(long, default_value_t = 1000)]
    pub rate: u32,
    /// The cluster that is backed up.
    #[command(flatten)]
    pub cluster: ClusterArgs,
}

/// Runs `backup`. Returns false if a check failed.
///
/// # Errors
///
/// If a node does not start or reply, or a backup fails.
pub async fn run(args: &BackupArgs) -> anyhow::Result<bool> {
    let mut runner = Runner::new(Cluster::start(&args.cluster).await?);
    let (cluster, shards) = (&runner.cluster, runner.shards);
    let fill = |keys| Puts::new(cluster.resp_addresses(), keys, args.value_size).fill();
    fill(args.keys).await?;
    let banks = banks(shards);
    let clients = start_clients(&runner.servers, &banks);
    let all: Vec<u32> = (0..shards).collect();
    let probe = Probe::start(&cluster.resp_addresses(), args.rate, &all, shards);
    tokio::time::sleep(Duration::from_secs(5)).await;
    println!("{}", measured("no backup", &probe.next_phase()));

    let folder = tempfile::tempdir_in(cluster.directory())?;
    let mut files = Vec::new();
    for name in ["full backup", "backup of 1 % changed keys"] {
        if !files.is_empty() {
            fill(args.keys / 100).await?;
            probe.next_phase();
        }
        let begun = Instant::now();
        let (file, held) = back_up(cluster, folder.path()).await?;
        let (took, bytes) = (begun.elapsed().as_secs_f64(), file.file_bytes as f64 / 1e6);
        println!("{}", measured(name, &probe.next_phase()));
        println!("  {took:.1} s, {bytes:.1} MB; writes waited for {} ms", held.as_millis());
        files.push(file);
    }
    clients.stop().await?;
    probe.stop().await?;

    let (content, mut violations) = judge(&files, folder.path(), &banks)?;
    runner.cluster.stop_all().await?;

    let restored = restore(args, folder.path()).await?;
    for is_running in [false, true] {
        if is_running {
            restore_running(&restored, folder.path()).await?;
        }
        let again = tempfile::tempdir_in(restored.cluster.directory())?;
        let (file, _) = back_up(&restored.cluster, again.path()).await?;
        let read = Content::read(&file.path, &banks)?;
        if read.hash != content {
            violations.push("the restored cluster has other keys, values or versions".to_owned());
        }
        println!("{} keys are the same in the restored cluster: {:016x}", read.keys, read.hash);
    }
    for violation in &violations {
        println!("FAIL: {violation}");
    }
    if violations.is_empty() {
        println!("PASS: each backup is of one moment, and the restored cluster has all of it");
    }
    Ok(violations.is_empty())
}

/// Checks the backups. Returns the content hash of the last backup, and the violations.
fn judge(
    files: &[BackupFile],
    folder: &Path,
    banks: &[[u8; 2]],
) -> anyhow::Result<(u64, Vec<String>)> {
    let (mut violations, mut content) = (Vec::new(), 0);
    for file in files {
        let read = Content::read(&file.path, banks)?;
        violations.extend(read.violations());
        content = read.hash;
    }
    let begun = Instant::now();
    let verified = verify(folder)?;
    if let Some(error) = verified.iter().find_map(|file| file.info.as_ref().err()) {
        violations.push(format!("a backup cannot be verified: {error}"));
    }
    println!("both verified in {:.1} s", begun.elapsed().as_secs_f64());
    Ok((content, violations))
}

/// The key prefixes of the banks: the shards with accounts and a counter.
fn banks(shards: u32) -> Vec<[u8; 2]> {
    let count = shards.min(BANKS_MAX);
    (0..count).map(|bank| shard_prefix(bank * (shards / count), shards)).collect()
}

fn measured(name: &str, result: &ProbeResult) -> String {
    let summary = &result.summary;
    format!(
        "{name}: clients p50 {:.1} ms, p99 {:.1} ms, longest {:.0} ms, {} of {} failed",
        summary.p50_ms,
        summary.p99_ms,
        summary.max_ms,
        result.failed,
        summary.operations + result.failed
    )
}

/// Takes a backup through the last node. Also returns how long writes were blocked.
pub(super) async fn back_up(
    cluster: &Cluster,
    folder: &Path,
) -> anyhow::Result<(BackupFile, Duration)> {
    let last = cluster.nodes().into_iter().max().context("it has nodes")?;
    let (admin, folder) = (cluster.admin_address(last).to_string(), folder.to_owned());
    let created = tokio::task::spawn_blocking(move || {
        let mut source = RemoteSource::begin(&admin, Duration::from_secs(60))?;
        let held = source.held();
        Ok((create(&mut source, &folder, BackupOptions::default(), &mut |_| {})?, held))
    });
    created.await?
}

/// Restores the newest backup into the directory of a new node, and starts it.
pub(super) async fn restore_node(args: &ClusterArgs, folder: &Path) -> anyhow::Result<Runner> {
    let one = ClusterArgs { nodes: 1, ..args.clone() };
    let mut runner = Runner::new(Cluster::start(&one).await?);
    runner.cluster.stop(1).await?;
    let directory = runner.cluster.data_directory(1).to_owned();
    std::fs::remove_dir_all(&directory)?;
    let (begun, from) = (Instant::now(), folder.to_owned());
    let options = RestoreOptions::default();
    let restored =
        tokio::task::spawn_blocking(move || restore_from(&from, &directory, &options, &mut |_| {}));
    let info = restored.await??;
    println!("{} keys restored in {:.1} s", info.keys, begun.elapsed().as_secs_f64());
    // Shards may have split before the backup.
    runner.cluster.forget_layout(1);
    runner.revive(&[1]).await?;
    println!("served after {:.1} s", begun.elapsed().as_secs_f64());
    Ok(runner)
}

/// Restores the newest backup into a new node, then lets other nodes join it.
async fn restore(args: &BackupArgs, folder: &Path) -> anyhow::Result<Runner> {
    let begun = Instant::now();
    let mut runner = restore_node(&args.cluster, folder).await?;
    while (runner.cluster.nodes().len() as u64) < RESTORED_NODES {
        runner.cluster.join(&args.cluster, READY_TIMEOUT).await?;
    }
    runner.settle().await.context("the restored cluster does not settle")?;
    println!("on {RESTORED_NODES} nodes after {:.1} s", begun.elapsed().as_secs_f64());
    Ok(runner)
}

/// Deletes all keys of the cluster, and restores the newest backup while it runs.
async fn restore_running(runner: &Runner, folder: &Path) -> anyhow::Result<()> {
    let (cluster, servers) = (&runner.cluster, Servers::new(&runner.cluster.resp_addresses()));
    write(&mut RotatingConnection::new(servers, 0, REPLY_TIMEOUT), &[b"FLUSHALL"]).await;
    let (begun, from) = (Instant::now(), folder.to_owned());
    let admin = cluster.nodes().into_iter().map(|node| cluster.admin_address(node).to_string());
    let mut target = RemoteTarget::new(admin.collect(), Duration::from_secs(60));
    let restored = tokio::task::spawn_blocking(move || {
        restore_into(&mut target, &from, &Bytes::new(), &mut |_| {})
    });
    let (info, took) = (restored.await??, begun.elapsed().as_secs_f64());
    println!("{} keys restored into the running cluster in {took:.1} s", info.keys);
    Ok(())
}

/// A summary of a backup's content.
struct Content {
    keys: u64,
    /// Hash of all keys with their values and versions.
    hash: u64,
    /// The sum of all accounts, for each bank.
    money: Vec<u64>,
    counters: Vec<u64>,
}

impl Content {
    fn read(file: &Path, banks: &[[u8; 2]]) -> anyhow::Result<Content> {
        let (mut hasher, mut keys) = (DefaultHasher::new(), 0);
        let [mut money, mut counters] = [(); 2].map(|()| vec![0; banks.len()]);
        read_keys(file, &mut |key, entry| {
            (&key, &entry.value, entry.version).hash(&mut hasher);
            keys += 1;
            let number = || std::str::from_utf8(&entry.value).ok().and_then(|it| it.parse().ok());
            let bank = banks.iter().position(|bank| key.starts_with(bank));
            match (bank, key.get(2..)) {
                (Some(bank), Some(b"counter")) => counters[bank] = number().unwrap_or(0),
                (Some(bank), Some(rest)) if rest.starts_with(b"account") => {
                    money[bank] += number().unwrap_or(0);
                }
                _ => {}
            }
            Ok(())
        })?;
        Ok(Content { keys, hash: hasher.finish(), money, counters })
    }

    fn violations(&self) -> Vec<String> {
        let mut violations = Vec::new();
        if self.money.iter().any(|sum| *sum != ACCOUNTS * MONEY) {
            violations.push(format!("money was lost or made: {:?}", self.money));
        }
        let counters = &self.counters;
        let (first, last) = (counters[0], counters[counters.len() - 1]);
        if !counters.is_sorted_by(|one, next| one >= next) || first > last + 1 || last == 0 {
            violations.push(format!("the counters are not of one moment: {counters:?}"));
        }
        println!("money {:?}, counters {counters:?}", self.money);
        violations
    }
}

/// Starts a client for each bank that moves its money, and one that writes all counters.
fn start_clients(servers: &Servers, banks: &[[u8; 2]]) -> RunningClients<()> {
    let connection = |first| RotatingConnection::new(servers.clone(), first, REPLY_TIMEOUT);
    let mut clients = RunningClients::default();
    for (at, bank) in banks.iter().enumerate() {
        clients.spawn(|stop| move_money(connection(at), *bank, stop));
    }
    clients.spawn(|stop| count(connection(0), banks.to_vec(), stop));
    clients
}

/// Retries `command` until it is acknowledged. The command must be idempotent.
async fn write(connection: &mut RotatingConnection, command: &[&[u8]]) {
    loop {
        if let Ok(open) = connection.get().await {
            let is_ok = |reply: Reply<'_>| matches!(reply, Reply::Simple(_)).then_some(());
            if open.write(command, is_ok).await.0 == WriteResult::Acknowledged {
                return;
            }
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// Transfers money between the accounts of one shard. This client is the accounts' only writer, so
/// it knows the balances without reading them.
async fn move_money(mut connection: RotatingConnection, prefix: [u8; 2], stop: Stop) {
    let key = |account: u64| [&prefix[..], format!("account{account:02}").as_bytes()].concat();
    let mut money = vec![MONEY; ACCOUNTS as usize];
    let all: Vec<Vec<u8>> =
        (0..ACCOUNTS).flat_map(|it| [key(it), MONEY.to_string().into()]).collect();
    let first: Vec<&[u8]> =
        std::iter::once(&b"MSET"[..]).chain(all.iter().map(Vec::as_slice)).collect();
    write(&mut connection, &first).await;
    let mut step = 0;
    while !stop.is_requested() {
        step += 1;
        let (from, to) = (step % ACCOUNTS, (step * 7 + 3) % ACCOUNTS);
        if from == to || money[from as usize] == 0 {
            continue;
        }
        let amount = 1 + step % money[from as usize];
        money[from as usize] -= amount;
        money[to as usize] += amount;
        let [one, other] = [from, to].map(|account| money[account as usize].to_string());
        let command = [b"MSET", &key(from)[..], one.as_bytes(), &key(to), other.as_bytes()];
        write(&mut connection, &command).await;
    }
}

async fn count(mut connection: RotatingConnection, banks: Vec<[u8; 2]>, stop: Stop) {
    let mut number = 0_u64;
    while !stop.is_requested() {
        number += 1;
        for bank in &banks {
            let key = [&bank[..], b"counter"].concat();
            write(&mut connection, &[b"SET", &key, number.to_string().as_bytes()]).await;
        }
    }
}
