//! State machines, procedures and locks in three programs that embed the engine, under kills, partitions and full disks.
//!
//! This file has the schedule. `program` is the process under test, `testbed` runs three of them and records each
//! `event`, and `judge` checks that history.
//!
//! Invariant: a fault lasts until the programs have reported its effect, and the next one waits until they all make
//! progress. So a slow machine makes a run longer, and a fault without effect fails it.

mod event;
mod judge;
mod program;
mod testbed;

pub use program::{ProgramArgs, run_program};

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use clap::Args;
use rand::SeedableRng;
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;

use event::{Event, Order, Work};
use program::{LOG_BYTES_MAX, WARM_INDEX};
use testbed::{NODES, SURVIVOR, Testbed};

/// Arguments of `machines`.
#[derive(Clone, Debug, Args)]
pub struct MachinesArgs {
    /// Begin no further round after this time. Each round has every kind of fault.
    #[arg(long, default_value = "5m", value_parser = humantime::parse_duration)]
    pub duration: Duration,
    /// Determines the order of the faults and their victims.
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
}

#[derive(Debug)]
enum Fault {
    /// Kills these nodes while the first one holds the lock.
    Kill(Vec<u64>),
    /// Cuts this node off while it holds the lock.
    Partition(u64),
    /// Fills the disk of this node, and then all others.
    FullDisks(u64),
}

/// Runs the command; true if all guarantees held.
///
/// # Errors
///
/// If there are no ports or directories.
pub async fn run(args: &MachinesArgs) -> Result<bool> {
    let mut bed = Testbed::new(args.seed).await?;
    let mut verdicts = vec![("schedule", run_schedule(&mut bed, args).await)];
    bed.end();
    verdicts.extend(judge::JUDGES.map(|(name, judge)| (name, judge(&bed.history))));
    for (name, verdict) in &verdicts {
        match verdict {
            Ok(summary) => println!("ok      {name}: {summary}"),
            Err(violation) => println!("FAILED  {name}: {violation:#}"),
        }
    }
    let passed = verdicts.iter().all(|(_, verdict)| verdict.is_ok());
    if !passed {
        println!("seed {}; logs and history are in {}", args.seed, bed.keep()?.display());
    }
    Ok(passed)
}

async fn run_schedule(bed: &mut Testbed, args: &MachinesArgs) -> Result<String> {
    let (mut random, begun, mut faults) = (SmallRng::seed_from_u64(args.seed), Instant::now(), 0);
    NODES.into_iter().try_for_each(|node| bed.start(node))?;
    for next in 1..=WARM_INDEX {
        let has_next = |it| matches!(it, Event::Read { index, .. } if index >= next);
        bed.wait(&NODES, 0, "progress after the start", has_next).await?;
    }
    await_short_log(bed).await?;
    while faults == 0 || begun.elapsed() < args.duration {
        let since = bed.now();
        for fault in plan_round(&mut random) {
            let at = begun.elapsed();
            let injected = match &fault {
                Fault::Kill(victims) => kill(bed, victims).await,
                Fault::Partition(victim) => partition(bed, *victim).await,
                Fault::FullDisks(_) if bed.disks.is_empty() => continue,
                Fault::FullDisks(first) => fill_disks(bed, *first).await,
            };
            injected.with_context(|| format!("during {fault:?}"))?;
            await_progress(bed, &NODES).await.with_context(|| format!("after {fault:?}"))?;
            println!("{:5} s {fault:?}, over in {:.1?}", at.as_secs(), begun.elapsed() - at);
            faults += 1;
        }
        bed.wait_for(&[SURVIVOR], since, Event::Split).await?;
        bed.wait_for(&[SURVIVOR], since, Event::Merged).await?;
        await_short_log(bed).await?;
    }
    let since = bed.now();
    bed.order(&NODES, Order::Stop)?;
    bed.wait_for(&NODES, since, Event::Stopped).await?;
    bed.order(&NODES, Order::Count)?;
    bed.wait(&NODES, since, "totals", |it| matches!(it, Event::Totals { .. })).await?;
    let [splits, merges] = [Event::Split, Event::Merged]
        .map(|wanted| bed.history.iter().filter(|(_, event)| *event == wanted).count());
    Ok(format!(
        "{faults} faults, {splits} splits and {merges} merges in {:.0?}; the log is within {} KiB after each round",
        begun.elapsed(),
        LOG_BYTES_MAX >> 10
    ))
}

fn plan_round(random: &mut SmallRng) -> [Fault; 4] {
    let (mut nodes, mut mortal) = (NODES, all_but(SURVIVOR));
    nodes.shuffle(random);
    mortal.shuffle(random);
    let mut faults = [
        Fault::Kill(vec![mortal[1]]),
        Fault::Kill(mortal),
        Fault::Partition(nodes[0]),
        Fault::FullDisks(nodes[1]),
    ];
    faults.shuffle(random);
    faults
}

async fn kill(bed: &mut Testbed, victims: &[u64]) -> Result<()> {
    hold_lock(bed, victims[0]).await?;
    victims.iter().try_for_each(|victim| bed.kill(*victim))?;
    let since = bed.now();
    match victims {
        [victim] => await_progress(bed, &all_but(*victim)).await?,
        _ => bed.wait_for(&[SURVIVOR], since, Event::Unavailable(Work::Command)).await?,
    }
    victims.iter().try_for_each(|victim| bed.start(*victim))?;
    bed.wait(victims, since, "restored snapshot", |it| matches!(it, Event::Restored { .. })).await
}

async fn partition(bed: &mut Testbed, victim: u64) -> Result<()> {
    let before = bed.now();
    hold_lock(bed, victim).await?;
    bed.isolate(victim);
    let since = bed.now();
    bed.wait_for(&[victim], since, Event::Unavailable(Work::Command)).await?;
    await_progress(bed, &all_but(victim)).await?;
    bed.proxies.heal();
    bed.wait_for(&[victim], before, Event::FencedOff).await
}

async fn fill_disks(bed: &mut Testbed, first: u64) -> Result<()> {
    let since = bed.now();
    bed.disks[&first].fill()?;
    bed.wait_for(&[first], since, Event::DiskFull).await?;
    await_progress(bed, &all_but(first)).await?;
    all_but(first).iter().try_for_each(|node| bed.disks[node].fill())?;
    let since = bed.now();
    for work in [Work::Command, Work::Call, Work::Lock] {
        bed.wait_for(&NODES, since, Event::NoSpace(work)).await?;
    }
    bed.disks.values().try_for_each(|disk| disk.free())
}

async fn hold_lock(bed: &mut Testbed, node: u64) -> Result<()> {
    let since = bed.now();
    bed.order(&[node], Order::Hold)?;
    bed.wait_for(&[node], since, Event::Holding).await
}

/// Waits until each of `nodes` has completed every kind of request.
async fn await_progress(bed: &mut Testbed, nodes: &[u64]) -> Result<()> {
    let since = bed.now();
    bed.wait(nodes, since, "command", |it| matches!(it, Event::Executed { .. })).await?;
    bed.wait(nodes, since, "call", |it| matches!(it, Event::Called { .. })).await?;
    bed.wait(nodes, since, "fenced write", |it| matches!(it, Event::Wrote { .. })).await?;
    bed.wait(nodes, since, "read", |it| matches!(it, Event::Read { .. })).await
}

async fn await_short_log(bed: &mut Testbed) -> Result<()> {
    let since = bed.now();
    let is_short = |it| matches!(it, Event::Log { bytes } if bytes <= LOG_BYTES_MAX);
    bed.wait(&NODES, since, "trimmed log", is_short).await
}

fn all_but(node: u64) -> Vec<u64> {
    NODES.into_iter().filter(|it| *it != node).collect()
}
