//! Runs a cluster for hours, and fails on a lost write or on a trend in its use of resources.
//!
//! Five servers in three zones each store at least three times their memory limit, and one is behind a slow link. The
//! cluster is filled, upgraded under load, and then goes through four equal rounds of faults and maintenance. The first
//! round warms up, and the last is compared with the second.
//!
//! * `testbed`: the servers, their limits and their network.
//! * `clients`: the steady load, which checks every reply.
//! * `operator`: the upgrade, and the events of a round; `backup` is one of them.
//! * `record`: what is observed over time; `monitor` samples it.
//! * `trends` judges the record, and `report` prints and draws it.
//!
//! What is absent: overlapping faults and a history of all requests. [`chaos`](super::chaos) has both, for minutes.

mod args;
mod backup;
mod clients;
mod monitor;
mod operator;
mod record;
mod report;
mod testbed;
mod trends;

pub use args::SoakArgs;

use anyhow::Context;

use crate::clients::running::RunningClients;
use crate::report::{bytes, count};
use args::ROUNDS;
use clients::Load;
use clients::rows::Rows;
use operator::Operator;
use record::SharedRecord;
use testbed::Testbed;

/// Runs `soak`. Returns false if a check failed.
///
/// # Errors
///
/// If the arguments are invalid, the cluster cannot be started and filled, or the report cannot be written.
pub async fn run(args: &SoakArgs) -> anyhow::Result<bool> {
    args.check()?;
    flotilla_shard::platform::allow_many_files().context("cannot raise the limit of open files")?;
    std::fs::create_dir_all(&args.out)
        .with_context(|| format!("cannot create {}", args.out.display()))?;
    let mut testbed = Testbed::start(args).await?;
    let rows = Rows::new(args.data_bytes());
    println!(
        "filling {} rows, {}, into servers with {} each in {}",
        count(rows.count().into()),
        bytes(args.data_bytes()),
        bytes(args.memory.get()),
        testbed.cluster.directory().display()
    );
    let filled = rows.fill(testbed.servers(0)).await;
    testbed.check_alive().and(filled)?;
    testbed.wait_idle().await?;
    testbed.set_links(None)?;

    let record = SharedRecord::default();
    if let Err(error) = exercise(args, &mut testbed, &rows, &record).await {
        record.lock().violations.push(format!("{error:#}"));
    }
    record.lock().violations.extend(super::chaos::panics(&testbed.cluster)?);
    testbed.copy_logs(&args.out)?;
    let has_passed = report::conclude(&record.lock(), &args.out)?;
    if !has_passed {
        println!("the nodes' directories are kept in {}", testbed.cluster.keep().display());
    }
    Ok(has_passed)
}

/// Runs the upgrade and all rounds under load, and then reads everything back.
async fn exercise(
    args: &SoakArgs,
    testbed: &mut Testbed,
    rows: &Rows,
    record: &SharedRecord,
) -> anyhow::Result<()> {
    let load = Load::start(args, testbed, rows, record).await?;
    let mut monitor = RunningClients::default();
    monitor.spawn(|stop| {
        monitor::run(testbed.processes(), record.clone(), args.sample_interval(), stop)
    });
    let mut operator = Operator { args, testbed, rows, record };
    let played = async {
        operator.upgrade().await?;
        for round in 0..ROUNDS {
            operator.play_round(round).await?;
        }
        anyhow::Ok(())
    }
    .await;
    monitor.stop().await?;
    load.request_stop();
    played?;
    load.finish(testbed).await?;
    rows.check_all(testbed.servers(0)).await?;
    testbed.cluster.stop_all().await
}
