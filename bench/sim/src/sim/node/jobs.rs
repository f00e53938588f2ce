//! The background jobs of replicas: disk reads, and calls of clients. They take a while, and report
//! with an event.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use flotilla_router::{Environment, LocalShards};
use flotilla_shard::calls::{CallBatch, CallEnd, Intent, RunCalls, procedure};
use flotilla_shard::comparison::SliceScan;
use flotilla_shard::effects::{Effects, Event, ExpiredScan, LogRead, PageScan, RowRead};
use flotilla_shard::machine::{Overlay, OverlayError};
use flotilla_shard::outbox::Outbox;
use flotilla_shard::{Call, ColdRead, GroupId, Step, StepOutcome, Write, WriteOutcome};
use flotilla_storage::journal::JournalReader;

use super::mailbox::Mailbox;
use crate::sim::clients::bank::number;
use crate::sim::clients::{embedded, lists};
use crate::sim::judges::{Group, Replica};
use crate::sim::options::Options;
use crate::sim::random::Random;
use crate::sim::state::SimState;

/// The most rows that one search for expired rows reads.
const SCANNED_ROWS_MAX: usize = 64;

/// The shortest and the longest duration of a slow call. The first locks of a transaction last for
/// a second.
const SLOW: [Duration; 2] = [Duration::from_millis(500), Duration::from_millis(1200)];

/// The probability, in thousandths, that the execution after a slow execution is slow too. That
/// next execution is mostly the same call again, with further keys.
const SLOW_AGAIN: u64 = 600;

/// A long call takes up to one of these times. The last outlasts several attempts of its request.
const LONG_MAX_MS: [u64; 5] = [10, 20, 50, 200, 3000];

/// A job in progress.
pub enum Job {
    /// Reads log entries.
    Log(LogRead),
    /// Reads rows that a command needs.
    Rows(RowRead),
    /// Reads rows for a client.
    Cold(Box<ColdRead>),
    /// Searches for expired rows.
    Expired(ExpiredScan),
    /// Searches for dead pages.
    Pages(PageScan),
    /// Sums a slice of the rows.
    Slice(SliceScan),
    /// Runs calls of clients.
    Calls(Box<CallBatch>),
}

impl Job {
    /// The jobs among the effects of a replica.
    pub fn take_from(effects: &mut Effects) -> impl Iterator<Item = Job> + use<> {
        let log_reads = std::mem::take(&mut effects.log_reads).into_iter().map(Job::Log);
        let row_reads = std::mem::take(&mut effects.row_reads).into_iter().map(Job::Rows);
        let cold_reads = std::mem::take(&mut effects.cold_reads).into_iter();
        let cold_reads = cold_reads.map(|read| Job::Cold(Box::new(read)));
        let expired = std::mem::take(&mut effects.expired_scans).into_iter().map(Job::Expired);
        let pages = std::mem::take(&mut effects.page_scans).into_iter().map(Job::Pages);
        let calls = std::mem::take(&mut effects.calls).into_iter();
        let calls = calls.map(|batch| Job::Calls(Box::new(batch)));
        let slices = std::mem::take(&mut effects.slice_scans).into_iter().map(Job::Slice);
        log_reads
            .chain(row_reads)
            .chain(cold_reads)
            .chain(expired)
            .chain(pages)
            .chain(slices)
            .chain(calls)
    }

    /// Draws the time that the job takes.
    pub fn duration(&self, sim: &mut SimState) -> Duration {
        match self {
            Job::Calls(batch) if batch.is_long && has_long_calls(sim) => {
                sim.count("long calls");
                let longest = Duration::from_millis(sim.random.pick(&LONG_MAX_MS));
                sim.random.duration(Duration::ZERO, longest)
            }
            _ => sim.delay(sim.options.read_max),
        }
    }

    /// Performs the job on the node `at`, and delivers its result.
    pub fn end(self, at: usize, reader: &JournalReader, mailbox: &Mailbox, sim: &mut SimState) {
        let (group, event) = match self {
            Job::Log(read) => (read.group, read.perform(reader)),
            Job::Rows(read) => (read.group, read.perform()),
            Job::Expired(scan) => (scan.group, scan.perform(SCANNED_ROWS_MAX)),
            Job::Pages(scan) => (scan.group, scan.perform()),
            Job::Slice(scan) => (scan.group, sum_slice(scan, sim)),
            Job::Calls(batch) => {
                let mut runner = CallRunner::of_leader(at, &sim.options);
                if !batch.is_long && has_long_calls(sim) {
                    let is_long = |_: &&Call| sim.random.permille(sim.options.long_calls);
                    runner.too_long = batch.calls.iter().filter(is_long).cloned().collect();
                    runner.knows_writes = sim.random.permille(500);
                }
                let passed = batch.calls.iter().filter(|call| !runner.can_run(batch.group, call));
                sim.add("calls passed back", passed.count() as u64);
                (batch.group, batch.perform(&runner))
            }
            Job::Cold(read) => {
                let (group, outcome, mut replies) = (read.group, read.run(), Effects::default());
                let event = read.end(outcome, &mut replies);
                for (node, reply) in replies.outbound {
                    Outbox::send(mailbox, node, vec![reply]);
                }
                let Some(event) = event else { return };
                (group, event)
            }
        };
        mailbox.put(group, event);
    }
}

fn has_long_calls(sim: &SimState) -> bool {
    sim.options.long_calls > 0 && Duration::from_nanos(sim.now) < sim.options.life
}

/// Performs `scan`, and shows its sum to the judges.
fn sum_slice(scan: SliceScan, sim: &mut SimState) -> Event {
    let (group, replica) = (scan.group, Replica(scan.replica.0));
    let event = scan.perform();
    if let Event::Summed { id, sum: Ok(sum), .. } = &event {
        sim.count("slices summed");
        sim.judges.slice_summed(Group(group.0), replica, *id, sum.digest as u64);
        sim.slice_ends.extend(sum.last.clone().filter(|_| !sum.is_end).map(|last| (group, last)));
    }
    event
}

/// Runs the calls of the simulated clients. A call's body is a list of `key=summand`, and its reply
/// is the list of sums; a summand of 0 only reads. Other calls are those of [`lists`] and [`embedded`].
#[derive(Default)]
struct CallRunner {
    lacks_procedure: bool,
    lacks_server: bool,
    /// The calls that exceed the time limit of their batch.
    too_long: Vec<Call>,
    /// True if these hold their keys at once, like commands. Scripts wait for a conflict.
    knows_writes: bool,
}

impl CallRunner {
    fn of_leader(at: usize, options: &Options) -> CallRunner {
        let is_among = |nodes: u16| u64::from(nodes) >> at & 1 == 1;
        CallRunner {
            lacks_procedure: is_among(options.embedding.without_procedure),
            lacks_server: is_among(options.embedding.without_server),
            ..CallRunner::default()
        }
    }
}

impl RunCalls for CallRunner {
    fn can_run(&self, _: GroupId, call: &Call) -> bool {
        !(self.lacks_server || self.lacks_procedure && procedure::parse(call).is_some())
    }

    fn spawn(&self, work: Box<dyn FnOnce() + Send>) {
        work();
    }

    fn now(&self) -> Instant {
        *BEGIN
    }

    fn is_write(&self, _: &Call) -> bool {
        self.knows_writes
    }

    fn run(&self, call: &Call, overlay: &mut Overlay, _: Option<Instant>) -> CallEnd {
        if self.too_long.contains(call) {
            return CallEnd::TooLong;
        }
        match procedure::parse(call) {
            Some((embedded::cart::PROCEDURE, cart)) => return embedded::cart::run(cart, overlay),
            Some((_, input)) => return embedded::procedure::run(input, overlay),
            None => {}
        }
        let reply = match lists::is_call(call) {
            true => lists::run(call, overlay).map(|count| count.to_string()),
            false => add(call, overlay),
        };
        match reply {
            Ok(reply) if only_reads(call) => CallEnd::Read(reply.into()),
            Ok(reply) => CallEnd::Done(reply.into()),
            Err(OverlayError::Unread(error)) => CallEnd::Unread(error),
            Err(OverlayError::Elsewhere(key)) => CallEnd::Elsewhere(key),
            Err(OverlayError::Locked(holder)) => CallEnd::Locked(holder),
            Err(OverlayError::Restoring) => CallEnd::Restoring,
            Err(OverlayError::TooLarge | OverlayError::TooLong) => {
                unreachable!("a counter is short")
            }
        }
    }
}

/// Runs the calls of a router, some of them so slowly that their transactions outlast their locks.
pub struct Interpreter {
    mailbox: Mailbox,
    /// The share of calls that are slow, in thousandths.
    slow_programs: u64,
    /// True if the last call to end was slow. Each slow call holds a clone of the `Arc` while it
    /// runs.
    was_slow: Arc<AtomicBool>,
}

impl Interpreter {
    /// The interpreter of the node with this mailbox.
    pub fn new(mailbox: Mailbox, options: &Options) -> Interpreter {
        let slow_programs = options.combined.map_or(0, |combined| combined.slow_programs);
        Interpreter { mailbox, slow_programs, was_slow: Arc::default() }
    }

    /// True while a slow call runs.
    pub fn is_busy(&self) -> bool {
        Arc::strong_count(&self.was_slow) > 1
    }
}

impl RunCalls for Interpreter {
    /// All programs of the bank count as one script, so that some which write are tried without locks too.
    fn intent(&self, call: &Call) -> Intent {
        match procedure::parse(call) {
            Some(_) => Intent::Writes,
            None if only_reads(call) => Intent::Reads,
            None => Intent::Script(lists::is_call(call).into()),
        }
    }

    fn spawn(&self, work: Box<dyn FnOnce() + Send>) {
        if self.slow_programs == 0 {
            return work();
        }
        let mut random = Random::new(self.mailbox.random());
        let is_repeated = self.was_slow.swap(false, Relaxed);
        if !random.permille(if is_repeated { SLOW_AGAIN } else { self.slow_programs }) {
            return work();
        }
        let (ran, was_slow) =
            (self.mailbox.after(random.duration(SLOW[0], SLOW[1])), self.was_slow.clone());
        self.mailbox.spawn(Box::pin(async move {
            if ran.await.is_ok() {
                was_slow.store(true, Relaxed);
                work();
            }
        }));
    }

    fn now(&self) -> Instant {
        *BEGIN
    }

    fn run(&self, call: &Call, overlay: &mut Overlay, until: Option<Instant>) -> CallEnd {
        CallRunner::default().run(call, overlay, until)
    }
}

fn only_reads(call: &Call) -> bool {
    !lists::is_call(call) && call.body.split(|byte| *byte == b' ').all(|it| it.ends_with(b"=0"))
}

fn add(call: &Call, overlay: &mut Overlay) -> Result<String, OverlayError> {
    let mut sums = Vec::new();
    for addition in String::from_utf8_lossy(&call.body).split(' ') {
        let (key, delta) = addition.split_once('=').expect("clients write it so");
        let (key, delta) = (key.to_owned().into(), number(delta.as_bytes()));
        let step =
            if delta == 0 { Step::Get { key } } else { Step::Write(Write::Add { key, delta }) };
        let sum = match overlay.execute(step)? {
            StepOutcome::Written(WriteOutcome::Number(sum)) => sum,
            StepOutcome::Value(entry) => entry.map_or(0, |entry| number(&entry.value)),
            other => unreachable!("{other:?} is no sum"),
        };
        sums.push(sum.to_string());
    }
    Ok(sums.join(" "))
}

/// The constant time that calls see. They take no time here, because time limits would depend on
/// the machine.
static BEGIN: LazyLock<Instant> = LazyLock::new(Instant::now);
