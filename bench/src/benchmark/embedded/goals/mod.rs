//! Measures transactions, snapshots, procedures and state machines, each relative to a baseline.
//!
//! The cases of a group take turns in each round, so that a change of the machine's speed affects them alike.
//! Each measurement gets a new store, and fails unless the store's final state matches its count.
//!
//! | file | subject |
//! | --- | --- |
//! | `drive` | the closed loop, and the engine of a measurement |
//! | `snapshots` | short scans, and writers beside snapshots |
//! | `counter`, `machines` | one counter that all tasks share; replicated state machines |
//! | `durable`, `ledger` | transactions beside redb and fjall; the expected balances |

mod counter;
mod drive;
mod durable;
mod ledger;
mod machines;
mod snapshots;

use std::time::Duration;

use anyhow::Context;
use clap::ValueEnum;

use self::counter::Method;
use self::drive::Trial;
use self::durable::Database;
use self::machines::Load;
use self::snapshots::Source;
use super::EmbeddedArgs;
use crate::load::scratch::scratch_directory;
use crate::report::result::median;

const DURATION: Duration = Duration::from_millis(1500);

/// Cases that are compared with the first of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Group {
    Scans,
    Transfers,
    Puts,
    Counter,
    Machines,
    Durable1,
    Durable16,
}

#[derive(Clone, Copy)]
enum Work {
    Scan(Source),
    Transfer { snapshots_per_second: u32 },
    Put { snapshots: u64 },
    Count(Method),
    Command(Load),
    Durable(Database, u64),
}

/// A row of the report: its name, its work, and the share of the baseline that it should reach.
type Case = (&'static str, Work, Option<f64>);

impl Group {
    fn title(self) -> &'static str {
        match self {
            Group::Scans => "scans of ten rows, one task",
            Group::Transfers => "transfers on 8 shards, 16 tasks",
            Group::Puts => "puts, 64 tasks",
            Group::Counter => "one shared counter, 64 tasks",
            Group::Machines => "commands of 256 bytes, 3 replicas, 256 tasks",
            Group::Durable1 => "durable transfers, one thread",
            Group::Durable16 => "durable transfers, 16 threads",
        }
    }

    fn cases(self) -> Vec<Case> {
        let small = |executes| {
            Work::Command(Load { executes, machines: 1, replicas: 1, tasks: 64, bytes: 8 })
        };
        let large = |executes, machines| {
            Work::Command(Load { executes, machines, replicas: 3, tasks: 256, bytes: 256 })
        };
        let durable = |threads| -> Vec<Case> {
            vec![
                ("Flotilla", Work::Durable(Database::Flotilla, threads), None),
                ("redb", Work::Durable(Database::Redb, threads), None),
                ("fjall", Work::Durable(Database::Fjall, threads), None),
            ]
        };
        match self {
            Group::Scans => vec![
                ("plain", Work::Scan(Source::Engine), None),
                ("in a read-only transaction", Work::Scan(Source::Transaction), Some(0.8)),
                ("in a new snapshot", Work::Scan(Source::Snapshot), Some(0.25)),
            ],
            Group::Transfers => vec![
                ("alone", Work::Transfer { snapshots_per_second: 0 }, None),
                (
                    "beside 50 snapshots a second",
                    Work::Transfer { snapshots_per_second: 50 },
                    Some(0.9),
                ),
            ],
            Group::Puts => vec![
                ("alone", Work::Put { snapshots: 0 }, None),
                ("beside 1,000 open snapshots", Work::Put { snapshots: 1000 }, Some(0.8)),
            ],
            Group::Counter => vec![
                ("Lua", Work::Count(Method::Lua), None),
                ("procedure", Work::Count(Method::Procedure), Some(1.0)),
                ("closure", Work::Count(Method::Closure), None),
                ("Replicated::start", small(false), Some(0.8)),
                ("Replicated::execute", small(true), None),
            ],
            Group::Machines => vec![
                ("start, one machine", large(false, 1), None),
                ("execute, one machine", large(true, 1), None),
                ("start, 8 machines", large(false, 8), None),
                ("execute, 8 machines", large(true, 8), None),
            ],
            Group::Durable1 => durable(1),
            Group::Durable16 => durable(16),
        }
    }
}

pub(super) async fn run(args: &EmbeddedArgs) -> anyhow::Result<()> {
    let groups = if args.only.is_empty() { Group::value_variants() } else { &args.only[..] };
    println!("Medians of {} rounds. A wrong sum or counter ends the run.", args.rounds);
    println!("{:<32}{:>11}{:>10}{:>8}{:>7}", "", "per second", "spread %", "ratio", "goal");
    for group in groups {
        let (title, cases) = (group.title(), group.cases());
        let mut rates = vec![Vec::new(); cases.len()];
        for _ in 0..args.rounds {
            for ((name, work, _), rates) in cases.iter().zip(&mut rates) {
                rates.push(measure(args, *work).await.with_context(|| format!("{title}: {name}"))?);
            }
        }
        println!("{title}");
        for (case, own) in cases.iter().zip(&rates) {
            println!("{}", row(case, own, &rates[0]));
        }
    }
    Ok(())
}

/// The operations per second of `work` on a new store.
async fn measure(args: &EmbeddedArgs, work: Work) -> anyhow::Result<f64> {
    let directory = scratch_directory("flotilla-embedded-", args.dir.as_deref())?;
    let trial = Trial { directory, duration: args.seconds.unwrap_or(DURATION) };
    match work {
        Work::Scan(source) => snapshots::scans(&trial, source).await,
        Work::Transfer { snapshots_per_second } => {
            snapshots::transfers(&trial, snapshots_per_second).await
        }
        Work::Put { snapshots } => snapshots::puts(&trial, snapshots).await,
        Work::Count(method) => counter::measure(&trial, method).await,
        Work::Command(load) => machines::measure(&trial, load).await,
        Work::Durable(database, threads) => {
            tokio::task::block_in_place(|| durable::measure(&trial, database, threads))
        }
    }
}

/// Formats a case. Its ratio compares neighbouring measurements, round by round.
fn row((name, _, goal): &Case, rates: &[f64], baseline: &[f64]) -> String {
    let ratios: Vec<f64> = rates.iter().zip(baseline).map(|(own, base)| own / base).collect();
    let (rate, ratio) = (median(rates).unwrap_or(0.0), median(&ratios).unwrap_or(0.0));
    let range =
        rates.iter().copied().fold(rate, f64::max) - rates.iter().copied().fold(rate, f64::min);
    let goal = goal.map_or(String::new(), |goal| {
        format!("{goal:>7.2}{}", if ratio < goal { " missed" } else { "" })
    });
    format!("  {name:<30}{rate:>11.0}{:>10.0}{ratio:>8.3}{goal}", 100.0 * range / rate)
}
