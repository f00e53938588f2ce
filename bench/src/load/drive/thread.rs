//! One thread of clients with its own runtime.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::rc::Rc;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Context;
use tokio::sync::oneshot;
use tokio::task::{JoinSet, LocalSet, spawn_local};
use tokio::time::{sleep_until, timeout};

use super::DriveResult;
use super::arrivals::DueQueue;
use super::client::{BACKLOG_TIMEOUT, Backlog, Client, DriveState, ThreadState};
use super::tally::{Seconds, Tally};
use super::timeline::Steps;
use crate::load::latency::Latencies;
use crate::load::target::{Session, Target};
use crate::load::workload::Generator;

/// The clients of a thread and their settings.
pub(super) struct ThreadPlan {
    pub(super) target: Arc<dyn Target>,
    /// The thread's clients, with their numbers.
    pub(super) clients: Vec<(usize, Generator)>,
    pub(super) pipeline: usize,
    pub(super) reply_timeout: Duration,
    pub(super) seconds: Arc<Seconds>,
    pub(super) steps: Option<Arc<Steps>>,
    /// Operations due on this thread, in an open loop.
    pub(super) due: Option<Arc<DueQueue>>,
    /// The share of each second for which the thread is blocked.
    pub(super) slowdown: f64,
}

/// The counts of a thread and the time of its latest reply.
pub(super) struct ThreadResult {
    pub(super) result: DriveResult,
    pub(super) last_reply: Option<Instant>,
}

/// A thread that has been started.
pub(super) struct ThreadHandle {
    /// Completes when all clients of the thread are connected.
    pub(super) connected: oneshot::Receiver<anyhow::Result<()>>,
    /// Starts the clients.
    pub(super) begin: oneshot::Sender<Arc<DriveState>>,
    pub(super) ended: oneshot::Receiver<ThreadResult>,
}

/// Starts thread number `number`.
///
/// # Errors
///
/// If the thread cannot be started.
pub(super) fn start(number: usize, work: ThreadPlan) -> anyhow::Result<ThreadHandle> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        // Many replies arrive at once, so polling for IO after every 61 tasks (tokio's default)
        // would cost more.
        .event_interval(127)
        .build()?;
    let (connected_sender, connected) = oneshot::channel();
    let (begin, begun) = oneshot::channel();
    let (result_sender, ended) = oneshot::channel();
    thread::Builder::new()
        .name(format!("clients-{number}"))
        .spawn(move || {
            let run = async {
                let sessions = connect(&work).await;
                let sessions = match sessions {
                    Ok(sessions) => {
                        // The receiver is gone only if the run was abandoned; then `begun` fails
                        // too.
                        let _ = connected_sender.send(Ok(()));
                        sessions
                    }
                    Err(error) => {
                        let _ = connected_sender.send(Err(error));
                        return;
                    }
                };
                if let Ok(shared) = begun.await {
                    let _ = result_sender.send(drive(work, sessions, shared).await);
                }
            };
            LocalSet::new().block_on(&runtime, run);
        })
        .context("no thread for clients")?;
    Ok(ThreadHandle { connected, begin, ended })
}

async fn connect(work: &ThreadPlan) -> anyhow::Result<Vec<Box<dyn Session>>> {
    let mut sessions = Vec::with_capacity(work.clients.len());
    for (number, _) in &work.clients {
        let session = work.target.connect(*number).await;
        sessions.push(session.with_context(|| format!("client {number} cannot connect"))?);
    }
    Ok(sessions)
}

async fn drive(
    work: ThreadPlan,
    sessions: Vec<Box<dyn Session>>,
    shared: Arc<DriveState>,
) -> ThreadResult {
    let local = Rc::new(ThreadState {
        shared: Arc::clone(&shared),
        tally: RefCell::new(Tally::new(work.steps.is_some())),
        last_reply: Cell::new(None),
        backlog: work.due.as_ref().map(|_| Backlog::default()),
    });
    sleep_until(shared.begin.into()).await;
    let seconds = roll_seconds(Rc::clone(&local), Arc::clone(&work.seconds));
    let seconds = spawn_local(seconds);
    let follow = |steps: &Arc<Steps>| spawn_local(Arc::clone(steps).follow(Rc::clone(&local)));
    let following = work.steps.as_ref().map(follow);
    let mut background = JoinSet::new();
    if work.slowdown > 0.0 {
        background.spawn_local(inject_slowdown(shared.begin, work.slowdown));
    }
    if let Some(due) = &work.due {
        background.spawn_local(collect_due(Rc::clone(&local), Arc::clone(due)));
    }
    let mut running = JoinSet::new();
    for ((number, generator), session) in work.clients.into_iter().zip(sessions) {
        let client = Client::new(number, session, generator, work.pipeline, Rc::clone(&local));
        running.spawn_local(run_client(client, work.reply_timeout));
    }
    while let Some(ended) = running.join_next().await {
        ended.expect("a client does not panic");
    }
    drop(background);
    if shared.until.is_some() {
        // The last second may end slightly after the last reply.
        seconds.await.expect("counting does not panic");
    } else {
        seconds.abort();
    }
    if let (Some(steps), Some(following)) = (&work.steps, following) {
        steps.end(following.await.expect("counting does not panic"), &local);
    }
    let tally = local.tally.take();
    ThreadResult { result: tally.finish(), last_reply: local.last_reply.get() }
}

async fn run_client(mut client: Client, reply_timeout: Duration) {
    let until = client.until();
    let remaining = match until {
        Some(until) => until.saturating_duration_since(Instant::now()) + reply_timeout,
        // No overall timeout: sessions time out by themselves, and the run ends after the last
        // operation.
        None => Duration::from_secs(u64::from(u32::MAX)),
    };
    if timeout(remaining, poll_fn(|context| client.poll(context))).await.is_err() {
        client.abandon();
    }
}

/// Moves operations that are due to the backlog and wakes clients for them.
async fn collect_due(local: Rc<ThreadState>, due: Arc<DueQueue>) {
    let backlog = local.backlog.as_ref().expect("an open loop has a backlog");
    loop {
        due.changed.notified().await;
        let more = due.take(&mut backlog.moments.borrow_mut());
        backlog.wake();
        if !more {
            break;
        }
    }
    let deadline = local.shared.until.expect("an open loop ends by time") + BACKLOG_TIMEOUT;
    let is_empty = || backlog.moments.borrow().is_empty();
    while !is_empty() && Instant::now() < deadline {
        tokio::time::sleep(Duration::from_millis(1)).await;
        backlog.wake();
    }
    let left = std::mem::take(&mut *backlog.moments.borrow_mut());
    let counted = left.iter().filter(|moment| **moment >= local.shared.measure_from).count();
    if counted > 0 {
        local.tally.borrow_mut().error("not started in time".into(), counted as u64);
    }
    backlog.is_complete.set(true);
    backlog.wake();
}

/// Ends each second of the measurement on time.
async fn roll_seconds(local: Rc<ThreadState>, seconds: Arc<Seconds>) {
    let mut all = Latencies::new();
    let (from, until) = (local.shared.measure_from, local.shared.until);
    for number in 0.. {
        let end = from + Duration::from_secs(number + 1);
        if until.is_some_and(|until| end > until) {
            return;
        }
        sleep_until(end.into()).await;
        let second = local.tally.borrow_mut().roll(&mut all);
        seconds.ended(number, second, &all);
        all.clear();
    }
}

/// Blocks the thread for a share of each second, simultaneously with all other threads of clients.
async fn inject_slowdown(begin: Instant, share: f64) {
    for number in 0.. {
        sleep_until((begin + Duration::from_secs(number)).into()).await;
        thread::sleep(Duration::from_secs_f64(share));
    }
}
