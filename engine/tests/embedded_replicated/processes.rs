//! A hundred state machines on three processes that are killed and frozen, while shards split.
//!
//! Each process is this test program again. It takes orders on its standard input, and reports on its output.

use super::{Trimming, connect, numbers, open};
use crate::kit::{Process, REQUEST_TIMEOUT, TestCluster, eventually_async};
use flotilla::{Engine, Error, FORMATS, Replicated};
use futures_util::{StreamExt, stream};
use rustix::process::Signal;
use std::collections::BTreeSet;
use std::io::{PipeWriter, Write};

const TEST: &str = "embedded_replicated::processes::a_hundred_machines_stay_equal_under_faults";

/// Makes the test program a node. Its lines are the node's id, its directory, and the three addresses.
const NODE: &str = "FLOTILLA_TEST_MACHINES_NODE";

const MACHINES: usize = 100;

/// The most machines that a process opens or calls at once.
const CONCURRENCY: usize = 25;

fn name(machine: usize) -> String {
    format!("m{machine:02}")
}

async fn run_node(setting: &str) {
    let begun = std::time::Instant::now();
    let lines: Vec<&str> = setting.lines().collect();
    let (id, addresses) = (lines[0].parse::<u64>().unwrap(), &lines[2..]);
    // The test shows the standard error of its processes.
    tracing_subscriber::fmt().with_writer(std::io::stderr).with_ansi(false).init();
    let builder = Engine::builder(lines[1])
        .request_timeout(REQUEST_TIMEOUT)
        .lanes(2)
        .node_id(id)
        .peers((1..).zip(addresses.iter().copied()));
    let db = builder.listen(addresses[id as usize - 1].parse().unwrap()).start().await.unwrap();
    eventually_async("the cluster is upgraded", async || {
        db.upgrade_status()[0].risen == FORMATS[1]
    })
    .await;
    let open = async |machine| db.replicated(&name(machine), Trimming::default()).await.unwrap();
    let copies: Vec<Replicated<Trimming>> =
        stream::iter(0..MACHINES).map(open).buffered(CONCURRENCY).collect().await;
    println!("\ndone");
    for order in std::io::stdin().lines().map(Result::unwrap) {
        eprintln!("{order}, {:?} after the start", begun.elapsed());
        let words: Vec<&str> = order.split(' ').collect();
        let obey = async |machine: usize| match words[..] {
            ["execute", number] => match copies[machine].execute(&number.to_owned()).await {
                Ok((index, _)) | Err(Error::Skipped { index }) => {
                    println!("committed {machine} {index} {number}")
                }
                Err(error) => assert!(error.maybe_committed() || error.is_retryable(), "{error}"),
            },
            _ => println!("state {machine} {:?}", numbers(&copies[machine]).await),
        };
        if let ["split", keys @ ..] = &words[..] {
            for key in keys {
                db.split(key).await.unwrap();
            }
        } else {
            stream::iter(0..MACHINES).for_each_concurrent(CONCURRENCY, obey).await;
        }
        if cfg!(target_os = "linux") {
            let threads = std::fs::read_dir("/proc/self/task").unwrap().count();
            assert!(threads < MACHINES * 2 / 3, "{threads} threads");
        }
        println!("done");
    }
}

struct Member {
    process: Process,
    orders: PipeWriter,
}

impl Member {
    fn start(cluster: &TestCluster, id: u64) -> Member {
        let addresses = [1, 2, 3].map(|id| cluster.address(id)).join("\n");
        let setting = format!("{id}\n{}\n{addresses}", cluster.dir(id).display());
        let (input, orders) = std::io::pipe().unwrap();
        let mut command = crate::kit::this_program();
        command
            .args(["--include-ignored", "--exact", TEST, "--nocapture"])
            .env(NODE, setting)
            .stdin(input);
        Member { process: Process::start(&mut command), orders }
    }

    fn await_line(&mut self, start: &str) {
        self.process.await_line(|line| line.starts_with(start).then_some(()));
    }

    /// Returns all that the process has reported.
    fn kill(self) -> String {
        self.process.end_by(Signal::KILL).stdout
    }
}

/// Lets each of `members` execute a new number on every machine, and returns in the middle of that.
fn begin_round(members: &mut [Member], last_number: &mut u64) {
    for member in members.iter_mut() {
        *last_number += 1;
        writeln!(member.orders, "execute {last_number}").unwrap();
    }
    members.iter_mut().for_each(|member| member.await_line("committed"));
}

fn await_done(members: &mut [Member]) {
    members.iter_mut().for_each(|member| member.await_line("done"));
}

/// The number of machines whose log has lost the command `index`. Here every record has one command.
async fn trimmed(db: &Engine, index: u64) -> usize {
    let keys = (0..MACHINES).map(|machine| format!("{}/log/{:016x}", name(machine), !index));
    db.get_many(keys).await.unwrap().iter().filter(|record| record.is_none()).count()
}

#[tokio::test]
#[ignore = "slow"]
async fn a_hundred_machines_stay_equal_under_faults() {
    if let Ok(setting) = std::env::var(NODE) {
        return run_node(&setting).await;
    }
    let cluster = TestCluster::new(3);
    let mut members = Vec::from([1, 2, 3].map(|id| Member::start(&cluster, id)));
    await_done(&mut members);
    let db = connect(&cluster).await;
    let (mut number, mut reports) = (0, String::new());

    // Shards split under load: between machines, within a log, and between a snapshot and its lock.
    begin_round(&mut members, &mut number);
    writeln!(members[0].orders, "split m33/ m50/log/fffffffffffffffd m66/t").unwrap();
    await_done(&mut members);
    begin_round(&mut members[1..], &mut number);
    await_done(&mut members);

    // The leader of a shard is killed under load.
    let leader =
        eventually_async("there is a leader", async || db.shards().await.unwrap()[0].leader)
            .await
            .0;
    begin_round(&mut members, &mut number);
    reports += &members.remove(leader as usize - 1).kill();
    members.push(Member::start(&cluster, leader));
    await_done(&mut members);

    // A node sleeps until the others have trimmed what it needs next. It may hold the locks of some trimmers.
    members[0].process.signal(Signal::STOP);
    let missed = number + 1;
    while number < missed + 4 || trimmed(&db, missed).await < MACHINES / 2 {
        assert!(number < 200, "the logs are not trimmed");
        begin_round(&mut members[1..], &mut number);
        await_done(&mut members[1..]);
    }
    members[0].process.signal(Signal::CONT);
    assert_equal_copies(&db, &mut members).await;

    // All nodes are killed under load.
    begin_round(&mut members, &mut number);
    reports.extend(members.drain(..).map(Member::kill));
    members.extend([1, 2, 3].map(|id| Member::start(&cluster, id)));
    await_done(&mut members);
    begin_round(&mut members, &mut number);
    await_done(&mut members);
    let states = assert_equal_copies(&db, &mut members).await;
    db.shutdown().await.unwrap();
    reports.extend(members.into_iter().map(Member::kill));

    let committed: Vec<&str> =
        reports.lines().filter_map(|line| line.strip_prefix("committed ")).collect();
    assert!(committed.len() > 10 * MACHINES);
    for report in &committed {
        let parts: Vec<usize> = report.split(' ').map(|part| part.parse().unwrap()).collect();
        assert_eq!(
            states[parts[0]].get(parts[1] - 1),
            Some(&(parts[2] as u64)),
            "{report} is lost"
        );
    }
    println!("{} commands were acknowledged", committed.len());
}

/// Compares the copies of all members with new ones on `db`, and returns their states.
async fn assert_equal_copies(db: &Engine, members: &mut [Member]) -> Vec<Vec<u64>> {
    let state = async |machine| numbers(&open(db, &name(machine)).await).await;
    let states: Vec<Vec<u64>> =
        stream::iter(0..MACHINES).map(state).buffered(CONCURRENCY).collect().await;
    for state in &states {
        assert_eq!(BTreeSet::from_iter(state).len(), state.len(), "{state:?} has a command twice");
    }
    for member in members {
        writeln!(member.orders, "report").unwrap();
        for _ in 0..MACHINES {
            let report =
                member.process.await_line(|line| line.strip_prefix("state ").map(str::to_owned));
            let (machine, state) = report.split_once(' ').unwrap();
            assert_eq!(
                state,
                format!("{:?}", states[machine.parse::<usize>().unwrap()]),
                "{machine}"
            );
        }
        member.await_line("done");
    }
    states
}
