//! `run --workload transfer`: clients move money between accounts in different shards while others read the sum.
//!
//! * `clients`: transfers, sums, and the probes that show how long accounts cannot be read.
//! * `nemesis`: kills, stops and partitions in a fixed order.
//! * `report`: the statistics, and the check that each transfer counts once.
//!
//! Every answered transfer and sum, including those of the warm-up, is checked by [`ledger`].
//! Failed requests are counted but are not violations.
//!
//! What is absent: the driver of the other workloads, whose operations have no results to judge.

pub(super) mod clients;
mod nemesis;
mod report;

use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use clap::Args;

use crate::clients::rotation::Servers;
use crate::clients::running::RunningClients;
use crate::cluster::handovers::RandomHandovers;
use crate::cluster::{Cluster, ClusterArgs, READY_TIMEOUT};
use crate::faults::runner::Runner;
use crate::judge::ledger::{self, Transaction};
use crate::load::keys::shard_prefix;
use clients::{Bank, Client, Record};
use nemesis::Nemesis;

/// The name of the workload.
pub const WORKLOAD: &str = "transfer";

const ACCOUNTS: u64 = 100;
/// Maximum number of accounts. The limit exists because a sum is one request, sent completely
/// before its replies are read.
const ACCOUNTS_MAX: u64 = 20_000;
const READERS: u16 = 3;

/// The arguments of `run` that only this workload has.
#[derive(Clone, Debug, Default, PartialEq, Eq, Args)]
#[command(next_help_heading = "With --workload transfer")]
pub struct TransferArgs {
    /// Inject faults. Every ten seconds, kill the node that leads the most shards. In between,
    /// alternately pause a node (SIGSTOP) or partition one. Each fault lasts three seconds.
    #[arg(long)]
    pub faults: bool,
    /// Also split and merge shards at random.
    #[arg(long)]
    pub handovers: bool,
    /// Make every transfer between the client's own account and one account shared by all.
    #[arg(long, conflicts_with = "keys")]
    pub common_account: bool,
    /// Number of additional clients that read the sum, alternating between MGET and MULTI.
    /// [default: 3]
    #[arg(long)]
    pub readers: Option<u16>,
}

/// The parameters of one run of the transfer workload.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The cluster, with even shards.
    pub cluster: ClusterArgs,
    /// Number of clients that transfer.
    pub clients: usize,
    /// Number of accounts, if not the default.
    pub accounts: Option<u64>,
    /// Duration of the warm-up, before measurement and faults begin.
    pub warmup: Duration,
    /// Duration of the measurement. A fault that has begun is completed.
    pub duration: Duration,
    /// Seed of accounts and amounts.
    pub seed: u64,
    /// The remaining command-line arguments of the transfer workload.
    pub args: TransferArgs,
}

impl Plan {
    /// Validates the parameters.
    ///
    /// # Errors
    ///
    /// If the command line is invalid; the error says why.
    pub fn check(&self) -> anyhow::Result<()> {
        self.cluster.layout()?;
        if !(2..=ACCOUNTS_MAX).contains(&self.accounts()) {
            bail!(
                "transfers need 2 to {ACCOUNTS_MAX} accounts: --keys, or with --common-account one more than --clients"
            );
        }
        if self.args.faults && self.cluster.nodes < 3 {
            bail!("--faults needs --cluster 3 or more, so that a majority remains");
        }
        if self.duration.is_zero() {
            bail!("--duration must be more than 0");
        }
        Ok(())
    }

    fn accounts(&self) -> u64 {
        match self.args.common_account {
            true => self.clients as u64 + 1,
            false => self.accounts.unwrap_or(ACCOUNTS),
        }
    }

    /// The named ranges of accounts that are probed separately, so that a wait for one range does
    /// not count for another.
    fn probed(&self) -> Vec<(&'static str, Range<usize>)> {
        let all = self.accounts() as usize;
        match (self.args.common_account, self.args.faults) {
            (true, _) => vec![("the common account", 0..1), ("a client's own account", 1..all)],
            (false, true) => vec![("an account", 0..all)],
            (false, false) => Vec::new(),
        }
    }

    /// The accounts' keys, distributed round-robin over the shards. The common account is alone in
    /// its shard, so that every transfer spans two shards. That shard is the middle one, because
    /// keys are locked in key order.
    fn keys(&self) -> Vec<Vec<u8>> {
        let shards = self.cluster.shards;
        let key = |account: u32| {
            let step = match self.args.common_account && account > 0 && shards > 1 {
                true => 1 + (account - 1) % (shards - 1),
                false => account,
            };
            let shard = (shards / 2 + step) % shards;
            [&shard_prefix(shard, shards)[..], format!("account{account}").as_bytes()].concat()
        };
        (0..self.accounts() as u32).map(key).collect()
    }
}

/// Runs a plan that passed [`Plan::check`]. Returns false after a violation.
///
/// # Errors
///
/// If a node does not start or ends by itself, or no transfer is acknowledged.
pub async fn run(plan: &Plan) -> anyhow::Result<bool> {
    // Shells allow 1,024 files by default, and each client needs one.
    flotilla_shard::platform::allow_many_files().context("cannot raise the limit of open files")?;
    let ClusterArgs { nodes, shards, .. } = plan.cluster;
    let (note, clients, accounts) = (plan.cluster.binary_note()?, plan.clients, plan.accounts());
    println!("{note}; {nodes} nodes, {shards} shards, {clients} clients, {accounts} accounts");
    let mut runner = Runner::new(match plan.args.faults {
        true => Cluster::start_through_proxies(&plan.cluster).await?,
        false => Cluster::start(&plan.cluster).await?,
    });
    runner.violations = exercise(plan, &mut runner.cluster).await?;
    runner.violations.iter().for_each(|violation| println!("  VIOLATION: {violation}"));
    let failure = runner.finish().await?;
    match &failure {
        None => println!("PASS: every sum is right, and every transfer counts once"),
        Some(it) => println!("FAIL: the nodes' directories are kept in {}", it.kept.display()),
    }
    Ok(failure.is_none())
}

/// Runs load and faults, prints the statistics, and returns the violations.
async fn exercise(plan: &Plan, cluster: &mut Cluster) -> anyhow::Result<Vec<String>> {
    let bank = Arc::new(Bank::new(plan.keys(), plan.warmup));
    let addresses = cluster.resp_addresses();
    let client = |id: usize| {
        Client::new(Arc::clone(&bank), Servers::new(&[addresses[id % addresses.len()]]))
    };
    let (mut load, mut probes) = (RunningClients::default(), RunningClients::default());
    for id in 0..plan.clients {
        let own = plan.args.common_account.then_some(id + 1);
        load.spawn(|stop| client(id).transfer(own, plan.seed.rotate_left(32) ^ id as u64, stop));
    }
    for id in 0..plan.args.readers.unwrap_or(READERS) {
        load.spawn(|stop| client(id.into()).sum(id.into(), stop));
    }
    for (_, accounts) in plan.probed() {
        for id in 0..addresses.len() {
            probes.spawn(|stop| client(id).probe(accounts.clone(), id, addresses.len(), stop));
        }
    }
    let mut nemesis = Nemesis::default();
    tokio::time::sleep_until(bank.measured_from.into()).await;
    let handovers =
        plan.args.handovers.then(|| RandomHandovers::start(cluster, plan.keys(), plan.seed));
    nemesis.run(cluster, plan.duration, plan.args.faults).await?;
    let measured = bank.measured_from..Instant::now();
    let mut record = Record::default();
    record.extend(load.stop().await?);
    cluster.wait_ready(READY_TIMEOUT).await?;
    let (mut last, mut violations) = (Vec::new(), Vec::new());
    if let Some(handovers) = handovers {
        handovers.stop(&mut violations).await;
    }
    for id in 0..addresses.len() {
        match client(id).read_at_the_end().await {
            Ok(read) => last.push(read),
            Err(problem) => violations.push(problem),
        }
    }
    let end = Instant::now();
    record.extend(probes.stop().await?);
    report::print_load(&bank, &record, &measured);
    nemesis.print_ends();
    for (title, accounts) in plan.probed() {
        report::print_gaps(&bank, &record, title, &accounts, &nemesis.faults, end);
    }
    violations.extend(judge(record, last, bank.keys.len())?);
    Ok(violations)
}

/// Checks the recorded transfers and returns the violations. `last` has the final reads of all
/// accounts, one through each node.
pub(super) fn judge(
    record: Record,
    last: Vec<Transaction>,
    accounts: usize,
) -> anyhow::Result<Vec<String>> {
    let mut violations = report::check_counts(&record, &last, accounts);
    let mut history = record.history;
    history.extend(last);
    match tokio::task::block_in_place(|| ledger::judge(&history, accounts)) {
        Ok(()) => println!("ledger: {} transfers and sums are in order", history.len()),
        Err(violation) => violations.push(violation),
    }
    if violations.is_empty() && record.acknowledged.is_empty() {
        bail!("no transfer was acknowledged, so nothing is proven");
    }
    Ok(violations)
}
