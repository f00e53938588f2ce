//! The program under test: a node with a copy of a state machine, a caller of a procedure, and a contender for a lock.
//!
//! It uses only the public API and judges nothing. It ends with its standard input, or at an error that no fault explains.

use std::io::{self, Read, Write};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant, UNIX_EPOCH};

use anyhow::{Context, anyhow};
use clap::Args;
use flotilla::server::process::{finish_logging, start_logging};
use flotilla::{
    Abort, Bytes, Engine, Error, FORMATS, Procedure, Replicated, Rows, SessionName, StateMachine,
    WriteBatch, WriteName,
};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::time::sleep;

use super::event::{Event, Order, Work};
use crate::cluster::proxy::BEHIND;
use crate::measure::sampling::process_fields;

/// The engine's memory bound.
pub const MEMORY_MEBIBYTES: u64 = 128;
const COMMAND_BYTES: usize = 512;
/// The manual promises two lengths of log between snapshots. Two more allow for appends during a trim.
pub const LOG_BYTES_MAX: usize = 4 * Chain::SNAPSHOT_AFTER_BYTES as usize;
/// From this index on, a short log proves trims, and a new copy needs a snapshot. Faults and splits begin here.
pub const WARM_INDEX: u64 = (LOG_BYTES_MAX / COMMAND_BYTES) as u64;

/// The shortest pause between two requests of a kind.
const PACE: Duration = Duration::from_millis(40);
/// The pause between two measurements, and between two splits or merges.
const PERIOD: Duration = Duration::from_millis(500);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
const LOCK_TTL: Duration = Duration::from_secs(2);
const WRITES_PER_LOCK: usize = 2;

const CALLS: &str = "calls";
const DOCUMENT: &str = "document";
const LOCK: &str = "lock";
const LOCKED_WRITES: &str = "locked-writes";
const MACHINE: &str = "machine";

/// Arguments of `machines-node`.
#[derive(Debug, Args)]
pub struct ProgramArgs {
    node: u64,
    directory: PathBuf,
    /// The ports of all nodes, in the order of their ids.
    ports: Vec<u16>,
    /// The last call of the node's previous process, to be repeated.
    #[arg(long)]
    repeat: Option<u64>,
    /// Split and merge shards, as this seed chooses.
    #[arg(long)]
    reshard: Option<u64>,
}

/// A state that depends on every command and on their order.
#[derive(Clone, Copy, Default)]
struct Chain {
    index: u64,
    digest: u64,
}

impl StateMachine for Chain {
    type Command = String;
    type Output = u64;
    const SNAPSHOT_AFTER_BYTES: u64 = 16 << 10;

    fn apply(&mut self, index: u64, command: String) -> u64 {
        let command: u64 = command.trim().parse().expect("a command is a padded number");
        let digest = (self.digest.rotate_left(5) ^ command).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        *self = Chain { index, digest };
        report(Event::Applied { command, index, digest });
        index
    }

    fn snapshot(&self, to: &mut dyn Write) -> io::Result<()> {
        write!(to, "{}", self.digest)
    }

    fn restore(&mut self, index: u64, from: &mut dyn Read) -> io::Result<()> {
        let digest = io::read_to_string(from)?.parse().map_err(io::Error::other)?;
        *self = Chain { index, digest };
        report(Event::Restored { index, digest });
        Ok(())
    }
}

/// Counts its calls. It also overwrites a document, so that log entries that are never freed show in the memory.
struct Count;

impl Procedure for Count {
    const NAME: &'static str = "count/1";
    type Input = u64;
    type Output = i64;
    type Error = ();

    fn keys(_call: &u64) -> Vec<Bytes> {
        vec![CALLS.into(), DOCUMENT.into()]
    }

    fn run(rows: &mut Rows<'_>, call: u64) -> Result<i64, Abort<()>> {
        rows.put(DOCUMENT, call.to_be_bytes().repeat(2048))?;
        Ok(rows.add(CALLS, 1)?)
    }
}

/// The orders that have arrived.
#[derive(Default)]
struct Orders {
    hold: AtomicBool,
    stop: AtomicBool,
    count: AtomicBool,
}

impl Orders {
    fn receive(&self) {
        for line in io::stdin().lines().map_while(Result::ok) {
            let flag = match serde_json::from_str(&line).expect("the harness sends orders") {
                Order::Hold => &self.hold,
                Order::Stop => &self.stop,
                Order::Count => &self.count,
            };
            flag.store(true, Relaxed);
        }
        std::process::exit(0);
    }
}

/// Runs the program.
///
/// # Errors
///
/// If the engine returns an error that no fault explains.
pub fn run_program(args: &ProgramArgs) -> anyhow::Result<()> {
    start_logging("info").map_err(|failure| anyhow!("{failure}"))?;
    let orders = Arc::new(Orders::default());
    let receiver = Arc::clone(&orders);
    std::thread::spawn(move || receiver.receive());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let result = runtime.block_on(work(args, &orders));
    finish_logging();
    result
}

async fn work(args: &ProgramArgs, orders: &Orders) -> anyhow::Result<()> {
    // Small buffers are full within seconds, so that later growth is a leak.
    let db = Engine::builder(&args.directory)
        .node_id(args.node)
        .peers((1..).zip(args.ports.iter().map(|port| format!("localhost:{port}"))))
        .listen((BEHIND, args.ports[args.node as usize - 1]).into())
        .lanes(1)
        .memory_bytes(MEMORY_MEBIBYTES << 20)
        .memtable_bytes(1 << 20)
        .merged_memtable_bytes(1 << 20)
        .cache_bytes(1 << 20)
        .value_bytes_max(1 << 20)
        .segment_bytes(4 << 20)
        .log_retain_bytes(16 << 20)
        // More than the node can free by itself, so that a filled disk stays full.
        .disk_reserve_bytes(48 << 20)
        .procedure::<Count>()
        .start()
        .await?
        .with_timeout(REQUEST_TIMEOUT);
    // A new cluster refuses procedures until its nodes have agreed on the data format.
    while db.upgrade_status()[0].risen < FORMATS[1] {
        sleep(PACE).await;
    }
    let copy = retry(Work::Read, async || db.replicated(MACHINE, Chain::default()).await).await?;
    let counted = async {
        tokio::try_join!(execute(&copy, orders), call(&db, args, orders))?;
        report(Event::Stopped);
        while !orders.count.load(Relaxed) {
            sleep(PACE).await;
        }
        let index = retry(Work::Read, async || copy.read(|chain| chain.index).await).await?;
        let calls = retry(Work::Read, async || db.get(CALLS).await).await?;
        let calls = str::from_utf8(&calls.context("the calls' counter is gone")?)?.parse()?;
        report(Event::Totals { index, calls });
        Ok(())
    };
    let resharded = reshard(&db, &copy, args.reshard);
    tokio::try_join!(counted, contend(&db, orders), observe(&db, &copy), resharded).map(drop)
}

async fn execute(copy: &Replicated<Chain>, orders: &Orders) -> anyhow::Result<()> {
    while !orders.stop.load(Relaxed) {
        let (command, begun) = (rand::random::<u64>(), Instant::now());
        match copy.execute(&format!("{command:COMMAND_BYTES$}")).await {
            Ok(index) | Err(Error::Skipped { index }) => report(Event::Executed { command, index }),
            Err(error) => {
                if !error.maybe_committed() {
                    report(Event::Refused { command });
                }
                tolerate(Work::Command, error)?;
            }
        }
        rest(begun).await;
    }
    Ok(())
}

/// Each call is repeated until its result is known, also after a kill.
async fn call(db: &Engine, args: &ProgramArgs, orders: &Orders) -> anyhow::Result<()> {
    let mut repeat = args.repeat;
    while !orders.stop.load(Relaxed) {
        // An id is a time in microseconds followed by the node's digit, and so determines the call's name.
        // Each second begins a new session.
        let call = repeat.unwrap_or(UNIX_EPOCH.elapsed()?.as_micros() as u64 * 10 + args.node);
        let second = call / 10_000_000;
        let born = UNIX_EPOCH + Duration::from_secs(second);
        let session = db.session(SessionName { id: (second * 10 + args.node).try_into()?, born });
        let name = WriteName { sequence: call, lowest_unacknowledged: call };
        let begun = Instant::now();
        report(Event::Calling { call });
        let result = retry(Work::Call, async || session.call::<Count>(name, &call).await).await?;
        report(Event::Called { call, count: result.ok().context("the procedure has aborted")? });
        repeat = rand::random_ratio(1, 4).then_some(call);
        rest(begun).await;
    }
    Ok(())
}

/// A holder never asks whether it has lost the lock, so only the fence can stop it.
async fn contend(db: &Engine, orders: &Orders) -> anyhow::Result<()> {
    loop {
        let lock = retry(Work::Lock, async || db.lock(LOCK, LOCK_TTL).await).await?;
        let (holder, token) = (rand::random(), lock.token().into());
        let mut writes = WRITES_PER_LOCK;
        if orders.hold.swap(false, Relaxed) {
            report(Event::Holding);
            writes = usize::MAX;
        }
        for _ in 0..writes {
            sleep(PACE).await;
            let mut batch = WriteBatch::new();
            batch.fence(&lock).add(LOCKED_WRITES, 1);
            match db.apply(batch).await {
                Ok(applied) => {
                    let count = applied.steps[0].sum().context("an addition has no sum")?;
                    report(Event::Wrote { holder, token, count });
                }
                Err(Error::Unmet { .. }) => {
                    report(Event::FencedOff);
                    break;
                }
                Err(error) => tolerate(Work::Lock, error)?,
            }
        }
        if let Err(error) = lock.release().await {
            tolerate(Work::Lock, error)?;
        }
        // Locks are not fair. Random pauses keep two programs from passing the lock only to each other.
        sleep(PACE * rand::random_range(1..8)).await;
    }
}

async fn observe(db: &Engine, copy: &Replicated<Chain>) -> anyhow::Result<()> {
    loop {
        let [kibibytes] = process_fields(std::process::id(), "status", ["RssAnon"])?;
        let descriptors = std::fs::read_dir("/proc/self/fd")?.count() as u64;
        report(Event::Usage { mebibytes: kibibytes >> 10, descriptors });
        if db.status().health.is_disk_full {
            report(Event::DiskFull);
        }
        match tokio::try_join!(copy.read(|chain| *chain), db.scan_prefix(MACHINE).into_vec()) {
            Ok((Chain { index, digest }, rows)) => {
                report(Event::Read { index, digest });
                let bytes = rows.iter().map(|row| row.key.len() + row.value.len()).sum();
                report(Event::Log { bytes });
            }
            Err(error) => tolerate(Work::Read, error)?,
        }
        sleep(PERIOD).await;
    }
}

/// Moves borders between the procedure's keys, between the lock and what it protects, and among the machine's rows.
async fn reshard(db: &Engine, copy: &Replicated<Chain>, seed: Option<u64>) -> anyhow::Result<()> {
    const BORDERS: [&str; 7] =
        [DOCUMENT, LOCK, LOCKED_WRITES, MACHINE, "machine/log", "machine/state", "machine/t"];
    let Some(mut random) = seed.map(SmallRng::seed_from_u64) else { return Ok(()) };
    while copy.applied() < WARM_INDEX {
        sleep(PACE).await;
    }
    loop {
        let shards = db.shards().await?;
        let result = if shards.len() > random.random_range(1..5) {
            let upper = random.random_range(1..shards.len());
            db.merge(shards[upper - 1].id, shards[upper].id).await.map(|_| Event::Merged)
        } else {
            db.split(BORDERS[random.random_range(0..BORDERS.len())]).await.map(|_| Event::Split)
        };
        match result {
            Ok(event) => report(event),
            Err(error) => eprintln!("no split or merge: {error}"),
        }
        sleep(PERIOD).await;
    }
}

/// Pauses for twice as long as a request took. Otherwise the three programs would saturate their keys on a slow machine.
async fn rest(begun: Instant) {
    sleep((begun.elapsed() * 2).clamp(PACE, REQUEST_TIMEOUT)).await;
}

/// Repeats `request` while it fails because of a fault. The harness bounds the time.
async fn retry<T>(work: Work, request: impl AsyncFn() -> Result<T, Error>) -> anyhow::Result<T> {
    loop {
        match request().await {
            Ok(result) => return Ok(result),
            Err(error) => tolerate(work, error)?,
        }
        sleep(PACE).await;
    }
}

/// Reports an error that a fault explains, and returns any other.
fn tolerate(work: Work, error: Error) -> anyhow::Result<()> {
    match error {
        Error::DiskFull => report(Event::NoSpace(work)),
        // A store is unreadable while it reopens after a checkpoint that found no space.
        Error::Timeout { .. } | Error::Storage(_) => report(Event::Unavailable(work)),
        _ if error.is_retryable() => report(Event::Unavailable(work)),
        _ => return Err(error).context(format!("{work:?} failed")),
    }
    Ok(())
}

/// The event is in the pipe when this returns, so that a kill cannot lose it.
fn report(event: Event) {
    println!("{}", serde_json::to_string(&event).expect("an event consists of numbers"));
}
