//! The journal's thread: group commit without added delay.
//!
//! The thread takes all queued writes, writes them as one round, syncs once, and reports to each
//! lane once. While it syncs, the next round accumulates. Large writes get rounds of their own,
//! alternating with rounds of small writes. Between rounds the thread does a bounded amount of
//! maintenance. When idle it writes a marker batch, which proves to recovery that the last batch
//! was synced.
//!
//! Invariants:
//!
//! * A write is reported only after the fsync that covers it returned.
//! * Reports of one group are in the order of its submissions.
//! * After a failed write or fsync every lane gets one failure report, and no more writes are
//!   reported.
//! * A full disk is not a failure: the round waits, and so do all later writes.
//!
//! What is absent: a limit on the queue. Admission control bounds it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, TryRecvError, unbounded};

use super::queue::{ROUND_BYTES, Round, Submission, WriteQueue};
use super::segments::Pace;
use super::{
    Journal, JournalError, JournalHealth, JournalMetrics, JournalStats, RoundTimes, Write,
};
use crate::GroupId;

/// Retry interval for a round that waits for disk space.
const FULL_RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// Interval at which the thread checks whether to create or delete the reserve file.
const RESERVE_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Interval over which the write rate is measured. The journal is quiet if it writes less than
/// 1/[`QUIET_SHARE`] of a segment in this time, and idle below 1/[`IDLE_SHARE`]. A node that
/// refuses writes because its disk is full soon gets there.
const QUIET_INTERVAL: Duration = Duration::from_secs(3);
const QUIET_SHARE: u64 = 32;
const IDLE_SHARE: u64 = 1024;

/// Callbacks through which the journal reports to one lane. Called on the journal thread, so they
/// must not block.
pub trait Completion: Send + Sync {
    /// Reports writes of this lane as durable, by group and ticket; the writes of one group in the
    /// order of submission. Called at most once per sync.
    fn durable(&self, done: &[(GroupId, u64)]);

    /// Reports that the journal stopped: writes not reported so far will never be reported durable.
    /// Called once.
    fn failed(&self, error: &JournalError);

    /// Reports that records of these groups are damaged. The groups are marked suspect, durably
    /// with the next sync. Called for every lane.
    fn suspected(&self, groups: &[GroupId]) {
        let _ = groups;
    }
}

/// Submits writes to the journal thread. Cheap to clone.
#[derive(Clone)]
pub struct JournalHandle {
    thread: thread::Thread,
    sender: Sender<Message>,
    health: Arc<JournalHealth>,
}

impl JournalHandle {
    /// Queues writes of a lane and returns at once; that lane's [`Completion`] reports them when
    /// they are durable. Has no effect after the journal failed or shut down.
    pub fn submit(&self, lane: usize, writes: Vec<Write>) {
        let submitted = Instant::now();
        self.health.submitted(submitted);
        let submission = Submission { lane, writes, submitted };
        // The receiver is dropped only on shutdown, or after every lane got a failure report.
        let _ = self.sender.send(Message::Submit(submission));
        self.thread.unpark();
    }

    /// Like [`JournalHandle::health`], but borrows instead of cloning the `Arc`.
    pub fn health_ref(&self) -> &JournalHealth {
        &self.health
    }

    /// Health of the journal, readable from any thread.
    pub fn health(&self) -> Arc<JournalHealth> {
        Arc::clone(&self.health)
    }
}

/// Owns the running journal thread. Dropping it shuts the thread down.
pub struct JournalThread {
    sender: Sender<Message>,
    /// Set on shutdown: a round that waits for space is abandoned after one more attempt.
    is_stopping: Arc<AtomicBool>,
    thread: Option<thread::JoinHandle<Result<(), JournalError>>>,
}

impl JournalThread {
    /// Starts the thread. `completions[i]` receives the reports for lane `i`.
    ///
    /// # Panics
    ///
    /// If the operating system cannot start a thread. The thread panics, and reports a failure to
    /// every lane, if a lane that does not exist submits or a write breaks the rules of
    /// [`Journal::write`].
    pub fn start(
        journal: Journal,
        completions: Vec<Arc<dyn Completion>>,
        metrics: JournalMetrics,
    ) -> (JournalHandle, JournalThread) {
        let (sender, receiver) = unbounded();
        let stats = JournalStats::default();
        let health = Arc::new(JournalHealth::new());
        let is_stopping = Arc::new(AtomicBool::new(false));
        let mut worker = Worker {
            journal,
            receiver,
            lanes: completions
                .into_iter()
                .map(|completion| Lane { completion, done: Vec::new() })
                .collect(),
            metrics,
            health: Arc::clone(&health),
            is_stopping: Arc::clone(&is_stopping),
            reserve_tended: None,
            reread: None,
            measured: (Instant::now(), 0),
            stats,
            queue: WriteQueue::default(),
            round: Round::default(),
            has_ended: false,
        };
        let thread = thread::Builder::new()
            .name("journal".to_string())
            .spawn(move || worker.run())
            .expect("a thread can be started");
        let handle =
            JournalHandle { thread: thread.thread().clone(), sender: sender.clone(), health };
        (handle, JournalThread { sender, is_stopping, thread: Some(thread) })
    }

    /// Makes all submitted writes durable, reports them, writes a final marker batch and ends the
    /// thread. On a full disk, a round without space is abandoned: it is not reported, and may or
    /// may not survive the restart.
    ///
    /// # Errors
    ///
    /// The error that stopped the journal, now or earlier.
    pub fn shutdown(mut self) -> Result<(), JournalError> {
        self.stop()
    }

    fn stop(&mut self) -> Result<(), JournalError> {
        self.is_stopping.store(true, Ordering::Relaxed);
        let _ = self.sender.send(Message::Shutdown);
        self.thread.iter().for_each(|it| it.thread().unpark());
        match self.thread.take().map(thread::JoinHandle::join) {
            None => Ok(()),
            Some(Ok(result)) => result,
            Some(Err(_)) => Err(JournalError::Stopped { cause: PANICKED.to_string() }),
        }
    }
}

impl Drop for JournalThread {
    /// Like [`JournalThread::shutdown`]; lanes have already received any error.
    fn drop(&mut self) {
        let _ = self.stop();
    }
}

/// Reported cause after a panic of the thread.
const PANICKED: &str = "the journal thread panicked";

enum Message {
    Submit(Submission),
    Shutdown,
}

struct Lane {
    completion: Arc<dyn Completion>,
    done: Vec<(GroupId, u64)>,
}

struct Worker {
    journal: Journal,
    receiver: Receiver<Message>,
    lanes: Vec<Lane>,
    metrics: JournalMetrics,
    health: Arc<JournalHealth>,
    is_stopping: Arc<AtomicBool>,
    reserve_tended: Option<Instant>,
    reread: Option<Instant>,
    /// Start of the current [`QUIET_INTERVAL`], and the bytes written before it.
    measured: (Instant, u64),
    /// The journal's statistics at the last update of the metrics.
    stats: JournalStats,
    queue: WriteQueue,
    round: Round,
    has_ended: bool,
}

/// The next step of the thread.
enum NextStep {
    Round(Submission),
    /// No small writes are queued, but large ones are.
    Large,
    Shutdown,
    /// Nothing is queued. The thread may do maintenance, or write a marker batch.
    Idle,
}

impl Worker {
    fn run(&mut self) -> Result<(), JournalError> {
        raise_priority();
        self.update_metrics();
        let result = self.serve();
        if let Err(error) = &result {
            tracing::error!(%error, "the journal stopped");
            for lane in &self.lanes {
                lane.completion.failed(error);
            }
        }
        self.has_ended = true;
        result
    }

    fn serve(&mut self) -> Result<(), JournalError> {
        let mut has_more_to_maintain = true;
        loop {
            self.tend_reserve()?;
            has_more_to_maintain |= self.measure_pace()?;
            match self.next(has_more_to_maintain) {
                NextStep::Round(first) => {
                    let is_last = self.gather(first);
                    if !self.round.writes.is_empty() {
                        self.commit()?;
                    }
                    if is_last {
                        return self.finish();
                    }
                    self.commit_large()?;
                    has_more_to_maintain = self.maintain()?;
                }
                NextStep::Large => {
                    self.commit_large()?;
                    has_more_to_maintain = self.maintain()?;
                }
                NextStep::Idle => {
                    if has_more_to_maintain {
                        has_more_to_maintain = self.maintain()?;
                        // If the disk is full, the copied records stay queued like any other round.
                        match self.journal.sync() {
                            Err(JournalError::Full { .. }) => self.journal.yield_reserve()?,
                            result => result?,
                        }
                    } else {
                        self.journal.prove()?;
                        has_more_to_maintain = self.stats.full && self.maintain()?;
                    }
                    self.update_metrics();
                }
                NextStep::Shutdown => return self.finish(),
            }
        }
    }

    fn next(&self, has_more_to_maintain: bool) -> NextStep {
        let received = if has_more_to_maintain || !self.queue.is_empty() {
            self.receive(Duration::ZERO)
        } else if self.journal.is_unproven() {
            self.receive(self.journal.options.idle_marker_after)
        } else {
            // Poll: there is no notification of free space, or of a change to the reserve setting.
            self.receive(RESERVE_RETRY_INTERVAL)
        };
        match received {
            Ok(Message::Submit(submission)) => NextStep::Round(submission),
            Err(RecvTimeoutError::Timeout) if !self.queue.is_empty() => NextStep::Large,
            Err(RecvTimeoutError::Timeout) => NextStep::Idle,
            Ok(Message::Shutdown) | Err(RecvTimeoutError::Disconnected) => NextStep::Shutdown,
        }
    }

    /// Unlike the channel's own wait, this does not spin first: the next write of a lone client is never that near.
    fn receive(&self, timeout: Duration) -> Result<Message, RecvTimeoutError> {
        let mut deadline = None;
        loop {
            match self.receiver.try_recv() {
                Err(TryRecvError::Empty) => {}
                received => return received.map_err(|_| RecvTimeoutError::Disconnected),
            }
            let now = Instant::now();
            match deadline.get_or_insert(now + timeout).saturating_duration_since(now) {
                Duration::ZERO => return Err(RecvTimeoutError::Timeout),
                left => thread::park_timeout(left),
            }
        }
    }

    /// Adds queued submissions to the round, up to a size limit: a larger round would only delay
    /// the reports. Returns true if a shutdown request was received.
    fn gather(&mut self, first: Submission) -> bool {
        self.queue.take(first, &mut self.round);
        while self.round.bytes < ROUND_BYTES.min(self.journal.options.batch_bytes_max) {
            match self.receiver.try_recv() {
                Ok(Message::Submit(submission)) => self.queue.take(submission, &mut self.round),
                Ok(Message::Shutdown) => return true,
                Err(_) => return false,
            }
        }
        false
    }

    /// Commits the next large write, if any is queued.
    fn commit_large(&mut self) -> Result<(), JournalError> {
        self.queue.next(&mut self.round);
        if self.round.writes.is_empty() { Ok(()) } else { self.commit() }
    }

    fn commit(&mut self) -> Result<(), JournalError> {
        let before = self.journal.stats;
        let start = Instant::now();
        let oldest = self.round.submitted.first().copied().into_iter().chain(self.queue.oldest());
        self.health.begins(oldest.min().unwrap_or(start));
        let result = self.journal.write(&self.round.writes);
        let written = Instant::now();
        match result {
            Ok(()) => self.journal.sync()?,
            Err(JournalError::Full { .. }) => self.wait_for_space()?,
            Err(error) => return Err(error),
        }
        let synced = Instant::now();
        let submitted = self.round.submitted.iter().copied().max().unwrap_or(start);
        self.health.timed(RoundTimes { submitted, written, synced });
        self.health.completed(!self.receiver.is_empty() || !self.queue.is_empty());
        for (lane, group, ticket) in &self.round.tickets {
            self.lanes[*lane].done.push((*group, *ticket));
        }
        // Report before freeing the memory of the round, which takes time.
        for lane in &mut self.lanes {
            if !lane.done.is_empty() {
                lane.completion.durable(&lane.done);
                lane.done.clear();
            }
        }
        let now = self.journal.stats;
        let metrics = &self.metrics;
        metrics.write_duration_seconds.observe((written - start).as_secs_f64());
        metrics.sync_duration_seconds.observe((synced - written).as_secs_f64());
        metrics.batch_bytes.observe((now.bytes_written - before.bytes_written) as f64);
        metrics.batch_records.observe((now.records_written - before.records_written) as f64);
        for submitted in &self.round.submitted {
            let waited = synced.saturating_duration_since(*submitted);
            metrics.wait_duration_seconds.observe(waited.as_secs_f64());
        }
        self.round.clear();
        Ok(())
    }

    /// Retries the round that found the disk full until it is written and synced. Nothing else is
    /// written or reported meanwhile.
    fn wait_for_space(&mut self) -> Result<(), JournalError> {
        tracing::error!("the disk is full: the journal holds new writes until there is space");
        loop {
            self.update_metrics();
            let is_stopping = self.is_stopping.load(Ordering::Relaxed);
            thread::sleep(FULL_RETRY_INTERVAL);
            self.journal.want_reserve(self.health.is_reserve_wanted());
            self.journal.yield_reserve()?;
            match self.journal.sync() {
                Err(JournalError::Full { .. }) if !is_stopping => {}
                result => {
                    if result.is_ok() {
                        tracing::info!("the journal has space again and resumes writing");
                    }
                    return result;
                }
            }
        }
    }

    /// Periodically creates or deletes the reserve file as configured, and allows a retry of
    /// unreadable records.
    fn tend_reserve(&mut self) -> Result<(), JournalError> {
        let now = Instant::now();
        if self.reread.is_none_or(|last| now - last >= RESERVE_RETRY_INTERVAL) {
            self.reread = Some(now);
            self.journal.retry_unread();
        }
        self.journal.want_reserve(self.health.is_reserve_wanted());
        if let bytes @ 1.. = self.health.wanted_bytes.load(Ordering::Relaxed) {
            self.journal.allow_bytes(bytes);
        }
        if self.journal.is_reserve_amiss()
            && self.reserve_tended.is_none_or(|last| now - last >= RESERVE_RETRY_INTERVAL)
        {
            self.reserve_tended = Some(now);
            self.journal.tend_reserve()?;
            self.update_metrics();
        }
        Ok(())
    }

    /// Measures the write rate once per `QUIET_INTERVAL` and passes it to the journal. Returns true
    /// if this call has found the journal quiet or idle.
    fn measure_pace(&mut self) -> Result<bool, JournalError> {
        let (since, before) = self.measured;
        if since.elapsed() < QUIET_INTERVAL {
            return Ok(false);
        }
        let JournalStats { bytes_written, rewritten_bytes, .. } = self.journal.stats;
        let written = bytes_written.saturating_sub(rewritten_bytes);
        self.measured = (Instant::now(), written);
        let segment_bytes = self.journal.options.segment_bytes;
        let pace = match written.saturating_sub(before) {
            bytes if bytes < segment_bytes / IDLE_SHARE => Pace::Idle,
            bytes if bytes < segment_bytes / QUIET_SHARE => Pace::Quiet,
            _ => Pace::Busy,
        };
        self.journal.set_pace(pace).map(|()| pace != Pace::Busy)
    }

    fn maintain(&mut self) -> Result<bool, JournalError> {
        let has_more = self.journal.maintain()?;
        let suspected = self.journal.take_suspected();
        if !suspected.is_empty() {
            for lane in &self.lanes {
                lane.completion.suspected(&suspected);
            }
        }
        self.update_metrics();
        Ok(has_more)
    }

    fn finish(&mut self) -> Result<(), JournalError> {
        while !self.queue.is_empty() {
            self.commit_large()?;
        }
        // A full disk is no error at shutdown: only copies of records that are already durable can
        // still be queued.
        match self.journal.sync() {
            Err(JournalError::Full { .. }) => return Ok(()),
            result => result?,
        }
        self.journal.prove()
    }

    fn update_metrics(&mut self) {
        let now = self.journal.stats();
        self.metrics.update(&self.stats, &now);
        self.health.update(&now);
        self.stats = now;
    }
}

impl Drop for Worker {
    /// Reports a panic of the journal thread to all lanes, which would otherwise wait forever.
    fn drop(&mut self) {
        if !self.has_ended && thread::panicking() {
            let error = JournalError::Stopped { cause: PANICKED.to_string() };
            for lane in &self.lanes {
                lane.completion.failed(&error);
            }
        }
    }
}

/// Raises the thread's priority. On a saturated machine the thread would otherwise wait for a time
/// slice after each disk write, which takes forty times longer. Needs a privilege; failure is
/// ignored.
fn raise_priority() {
    // Only Linux has priorities per thread; elsewhere this would affect the whole process.
    #[cfg(target_os = "linux")]
    if let Err(error) = rustix::process::setpriority_process(None, -15) {
        tracing::debug!(%error, "the journal thread keeps its normal priority");
    }
}
