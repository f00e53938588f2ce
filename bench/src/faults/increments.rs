//! Checks that every increment counts exactly once under faults.
//!
//! Clients increment counters through all nodes while leaders are killed and proxies between the
//! nodes cut connections and drop frames. A server that retries a write after losing the reply must
//! not count it twice, and one that does not retry must not acknowledge it.
//!
//! For each counter: it includes all acknowledged increments and at most those of unknown outcome
//! in addition, and no two acknowledgements returned the same number.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use clap::Args;
use rand::RngExt;
use rand::rngs::SmallRng;
use rand::{SeedableRng, seq::IndexedRandom};

use crate::clients::replies::sum_problems;
use crate::clients::rotation::{RotatingConnection, Servers};
use crate::clients::running::{RunningClients, Stop};
use crate::cluster::{Cluster, ClusterArgs, READY_TIMEOUT};
use crate::faults::runner::{Failure, Runner, poll};
use crate::load::connection::{Connection, ReadResult, WriteResult};
use crate::load::keys::shard_prefix;

const REPLY_TIMEOUT: Duration = Duration::from_secs(15);
const REFUSAL_PAUSE: Duration = Duration::from_millis(5);
/// Timeout of reading a counter at the end.
const READ_TIMEOUT: Duration = Duration::from_secs(60);
/// Downtime of a killed node before it is restarted.
const DOWNTIME: Duration = Duration::from_millis(1500);

/// Arguments of `increments`.
#[derive(Clone, Debug, Args)]
pub struct IncrementsArgs {
    /// Number of clients, each with one request in flight.
    #[arg(long, default_value_t = 64)]
    pub clients: u32,
    /// Number of counters, spread over the shards.
    #[arg(long, default_value_t = 8)]
    pub counters: u32,
    /// Duration in seconds.
    #[arg(long, default_value_t = 60)]
    pub seconds: u64,
    /// Number of kills of the node that leads the most shards.
    #[arg(long, default_value_t = 10)]
    pub kills: u32,
    /// Interval at which a connection between two nodes is cut or frames on it are dropped.
    #[arg(long, default_value_t = 150, value_name = "MILLISECONDS")]
    pub harm_every_ms: u64,
    /// Seed of the faults.
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Succeed only if there are violations: for servers with deduplication disabled.
    #[arg(long)]
    pub expect_violations: bool,
    /// The cluster.
    #[command(flatten)]
    pub cluster: ClusterArgs,
}

/// The replies that one client received for its counter.
#[derive(Default)]
struct CounterReplies {
    counter: u32,
    /// The counter values that acknowledged increments returned.
    numbers: Vec<i64>,
    unknown: u64,
    refused: u64,
    problems: BTreeMap<String, u64>,
}

/// Runs `increments`. Returns false if a check failed (or, if violations are expected, none did).
///
/// # Errors
///
/// If a node does not start or reply, or the arguments are invalid.
pub async fn run(args: &IncrementsArgs) -> anyhow::Result<bool> {
    let shards = args.cluster.even_shards()?;
    if args.clients == 0 || args.counters == 0 || args.seconds == 0 {
        bail!("--clients, --counters and --seconds must be 1 or more");
    }
    println!("{}", args.cluster.binary_note()?);
    let mut runner = Runner::new(Cluster::start_through_proxies(&args.cluster).await?);
    let key = |counter: u32| {
        let mut key = shard_prefix(counter % shards, shards).to_vec();
        key.extend_from_slice(format!("counter{counter}").as_bytes());
        key
    };
    let mut clients = RunningClients::default();
    for id in 0..args.clients {
        let counter = id % args.counters;
        clients.spawn(|stop| count(id, counter, key(counter), runner.servers.clone(), stop));
    }
    let kills = inject_faults(args, &mut runner.cluster).await?;
    let replies = clients.stop().await?;
    let proxies = runner.cluster.proxies().expect("the cluster was started through proxies");
    proxies.heal();
    let faults = proxies.counts();
    runner.cluster.wait_ready(READY_TIMEOUT).await?;
    println!(
        "{kills} leaders killed, {} connections cut, {} frames dropped",
        faults.cut, faults.dropped
    );
    if replies.iter().all(|replies| replies.numbers.is_empty()) {
        bail!("no increment was acknowledged, so nothing is proven");
    }
    println!(
        "{:>8}{:>14}{:>10}{:>10}{:>12}{:>9}",
        "counter", "acknowledged", "unknown", "refused", "found", "excess"
    );
    for counter in 0..args.counters {
        let mine: Vec<&CounterReplies> =
            replies.iter().filter(|replies| replies.counter == counter).collect();
        let found = read_everywhere(&runner.cluster, &key(counter)).await?;
        judge(counter, &mine, &found, &mut runner.violations);
    }
    for (problem, count) in sum_problems(replies.iter().map(|replies| &replies.problems)) {
        println!("  {problem}: {count}");
    }
    runner.violations.iter().for_each(|violation| println!("  VIOLATION: {violation}"));
    if args.expect_violations {
        match runner.violations.len() {
            0 => println!("FAIL: no violation, although some were expected"),
            count => println!("PASS: {count} violations, as expected"),
        }
        return Ok(!runner.violations.is_empty());
    }
    let Some(Failure { violations, kept }) = runner.finish().await? else {
        println!("PASS: every increment counts once");
        return Ok(true);
    };
    let count = violations.len();
    println!("FAIL: {count} violations; the nodes' directories are kept in {}", kept.display());
    Ok(false)
}

/// Injects faults until the time is over. All nodes run at the end.
async fn inject_faults(args: &IncrementsArgs, cluster: &mut Cluster) -> anyhow::Result<u32> {
    let mut random = SmallRng::seed_from_u64(args.seed);
    let (begin, length) = (Instant::now(), Duration::from_secs(args.seconds));
    let mut kills = 0;
    let mut away: Option<(u64, Instant)> = None;
    while begin.elapsed() < length {
        tokio::time::sleep(Duration::from_millis(args.harm_every_ms)).await;
        let proxies = cluster.proxies().expect("the cluster was started through proxies");
        let links = proxies.links();
        let link = *links.choose(&mut random).context("one node has no links")?;
        match random.random_range(0..4) {
            0 => proxies.cut(link),
            _ => proxies.drop_frames(link, random.random_range(1..=3)),
        }
        if let Some((node, back_at)) = away {
            if Instant::now() >= back_at {
                cluster.restart(node)?;
                away = None;
            }
            continue;
        }
        let due = length.mul_f64((f64::from(kills) + 0.5) / f64::from(args.kills.max(1)));
        if kills < args.kills && begin.elapsed() >= due {
            // Before the kill, wait until all nodes are up, so that a majority remains.
            cluster.wait_ready(READY_TIMEOUT).await?;
            if let Some(node) = cluster.leader_of_most().await? {
                cluster.kill(node);
                kills += 1;
                away = Some((node, Instant::now() + DOWNTIME));
            }
        }
    }
    if let Some((node, _)) = away {
        cluster.restart(node)?;
    }
    Ok(kills)
}

async fn count(
    id: u32,
    counter: u32,
    key: Vec<u8>,
    servers: Servers,
    stop: Stop,
) -> CounterReplies {
    let mut replies = CounterReplies { counter, ..CounterReplies::default() };
    let mut connection = RotatingConnection::new(servers, id as usize, REPLY_TIMEOUT);
    while !stop.is_requested() {
        let Ok(open) = connection.get().await else {
            tokio::time::sleep(REFUSAL_PAUSE).await;
            continue;
        };
        let (result, number) = open.increment(&key).await;
        match result {
            WriteResult::Acknowledged => replies.numbers.extend(number),
            WriteResult::Refused(kind) => {
                replies.refused += 1;
                *replies.problems.entry(format!("refused: {kind}")).or_default() += 1;
                tokio::time::sleep(REFUSAL_PAUSE).await;
            }
            WriteResult::InDoubt(kind) => {
                replies.unknown += 1;
                *replies.problems.entry(format!("unknown: {kind}")).or_default() += 1;
            }
        }
    }
    replies
}

/// The value of the counter, read through each node.
async fn read_everywhere(cluster: &Cluster, key: &[u8]) -> anyhow::Result<Vec<i64>> {
    let mut found = Vec::new();
    for address in cluster.resp_addresses() {
        let read = async || {
            let problem = match Connection::open(address, REPLY_TIMEOUT).await {
                Ok(mut connection) => match connection.get(key).await {
                    ReadResult::Value(value) => return Ok(Ok(value)),
                    ReadResult::Refused(problem) | ReadResult::Lost(problem) => problem,
                },
                Err(error) => error.to_string(),
            };
            Ok(Err(format!("a counter cannot be read through {address}: {problem}")))
        };
        let value = poll(READ_TIMEOUT, REFUSAL_PAUSE, read).await?;
        let text = String::from_utf8(value.unwrap_or_else(|| b"0".to_vec()))?;
        found.push(text.parse().with_context(|| format!("`{text}` is not a counter"))?);
    }
    Ok(found)
}

fn judge(counter: u32, replies: &[&CounterReplies], found: &[i64], violations: &mut Vec<String>) {
    let acknowledged: usize = replies.iter().map(|replies| replies.numbers.len()).sum();
    let unknown: u64 = replies.iter().map(|replies| replies.unknown).sum();
    let refused: u64 = replies.iter().map(|replies| replies.refused).sum();
    let value = found[0];
    let excess = value - acknowledged as i64;
    println!("{counter:>8}{acknowledged:>14}{unknown:>10}{refused:>10}{value:>12}{excess:>9}");
    if found.iter().any(|other| *other != value) {
        violations.push(format!("counter {counter}: the nodes return {found:?}"));
    }
    if excess < 0 {
        violations.push(format!("counter {counter}: {} acknowledged increments are lost", -excess));
    }
    if excess > unknown as i64 {
        let doubled = excess - unknown as i64;
        violations.push(format!("counter {counter}: at least {doubled} increments counted twice"));
    }
    let mut seen = BTreeSet::new();
    let numbers = replies.iter().flat_map(|replies| &replies.numbers);
    let repeated = numbers.filter(|number| !seen.insert(**number)).count();
    if repeated > 0 {
        violations.push(format!(
            "counter {counter}: {repeated} acknowledgements returned the number of another one"
        ));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn verdict(numbers: &[i64], unknown: u64, found: &[i64]) -> Vec<String> {
        let replies =
            CounterReplies { numbers: numbers.to_vec(), unknown, ..CounterReplies::default() };
        let mut violations = Vec::new();
        judge(0, &[&replies], found, &mut violations);
        violations
    }

    #[test]
    fn each_increment_counts_once() {
        assert!(verdict(&[1, 2, 3], 0, &[3, 3, 3]).is_empty());
        assert!(verdict(&[1, 3], 1, &[3, 3, 3]).is_empty(), "an unknown one took effect");
        assert!(verdict(&[1, 2], 1, &[2, 2, 2]).is_empty(), "an unknown one did not");
        assert!(verdict(&[1, 2], 0, &[3, 3, 3])[0].contains("twice"));
        assert!(verdict(&[1, 2], 0, &[1, 1, 1])[0].contains("lost"));
        assert!(verdict(&[1, 1], 0, &[2, 2, 2])[0].contains("the number of another one"));
        assert!(verdict(&[1, 2], 0, &[2, 1, 2])[0].contains("return"));
    }
}
