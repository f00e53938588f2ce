//! The latest slow requests.
//!
//! The node that received a request knows its key and its total latency; the shard's leader knows
//! the steps in between. Each records its part, and the admin server joins the parts by request id.
//! So replies carry nothing extra.

use super::RingBuffer;
use super::steps::{Step, Steps, WriteName};
use bytes::Bytes;
use flotilla_storage::GroupId;
use parking_lot::Mutex;
use prometheus::{IntCounter, Registry};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant, SystemTime};

/// A request that takes this long is slow, by default.
pub const SLOW_AFTER: Duration = Duration::from_millis(100);

/// Longer keys are truncated to this many bytes.
pub const KEY_BYTES_MAX: usize = 128;

/// At most one slow request is logged per this interval.
const LOGGED_EVERY: Duration = Duration::from_secs(10);

/// A slow request, as recorded by the node that received it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlowRequest {
    /// When the request ended.
    pub at: SystemTime,
    /// The kind of operation, as labelled in metrics.
    pub operation: &'static str,
    /// A prefix of the request's first key.
    pub key: Bytes,
    /// The shard of the request's last attempt.
    pub group: Option<GroupId>,
    /// The request id, if the request is a write.
    pub name: Option<WriteName>,
    /// The request's outcome, as labelled in metrics.
    pub outcome: &'static str,
    /// The reason for the last retry, as labelled in metrics; `None` if the request was not
    /// retried.
    pub retried: Option<&'static str>,
    /// The time spent in each step.
    pub steps: Steps,
}

/// A write that has taken long at its leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SlowWrite {
    /// The write's request id.
    pub name: WriteName,
    /// The time spent in each step at the leader.
    pub steps: Steps,
}

/// The slow requests of a node.
#[derive(Debug)]
pub struct SlowLog {
    /// The threshold for slow requests in microseconds; `u64::MAX` turns the slow log off.
    after_us: AtomicU64,
    logs_keys: AtomicBool,
    requests: RingBuffer<SlowRequest, 128>,
    /// Slow writes at this node's leaders. Larger than `requests`, since these writes come from the
    /// clients of all nodes.
    writes: RingBuffer<SlowWrite, 2048>,
    count: IntCounter,
    logged_at: Mutex<Option<Instant>>,
}

impl Default for SlowLog {
    fn default() -> SlowLog {
        let help =
            "Requests that this node has received, and that took longer than diagnosis.slow_after.";
        SlowLog {
            after_us: AtomicU64::new(SLOW_AFTER.as_micros() as u64),
            logs_keys: AtomicBool::new(false),
            requests: RingBuffer::default(),
            writes: RingBuffer::default(),
            count: IntCounter::new("flotilla_slow_requests_total", help)
                .expect("name and help are valid"),
            logged_at: Mutex::default(),
        }
    }
}

impl SlowLog {
    pub(super) fn register(&self, registry: &Registry) -> prometheus::Result<()> {
        registry.register(Box::new(self.count.clone()))
    }

    /// The latency from which a request counts as slow; `None` if the slow log is off.
    pub fn after(&self) -> Option<Duration> {
        Some(self.after_us.load(Relaxed)).filter(|us| *us < u64::MAX).map(Duration::from_micros)
    }

    /// Changes [`SlowLog::after`].
    pub fn set_after(&self, after: Option<Duration>) {
        let after_us = after.and_then(|after| u64::try_from(after.as_micros()).ok());
        self.after_us.store(after_us.unwrap_or(u64::MAX), Relaxed);
    }

    /// Sets whether log lines include keys.
    pub fn set_logs_keys(&self, logs_keys: bool) {
        self.logs_keys.store(logs_keys, Relaxed);
    }

    /// True if a request with the latency `took` counts as slow.
    pub fn is_slow(&self, took: Duration) -> bool {
        took.as_micros() >= u128::from(self.after_us.load(Relaxed))
    }

    /// Records a slow request that this node has received.
    pub fn record(&self, request: SlowRequest) {
        self.count.inc();
        if self.is_line_due() {
            self.log(&request);
        }
        self.requests.push(request);
    }

    pub(super) fn record_write(&self, write: SlowWrite) {
        self.writes.push(write);
    }

    /// The latest slow requests that this node has received, the oldest first.
    pub fn requests(&self) -> Vec<SlowRequest> {
        self.requests.all()
    }

    /// The latest writes that have taken long at leaders on this node, the oldest first.
    pub fn writes(&self) -> Vec<SlowWrite> {
        self.writes.all()
    }

    fn is_line_due(&self) -> bool {
        let mut logged_at = self.logged_at.lock();
        let is_due = logged_at.is_none_or(|at| at.elapsed() >= LOGGED_EVERY);
        if is_due {
            *logged_at = Some(Instant::now());
        }
        is_due
    }

    fn log(&self, request: &SlowRequest) {
        let ms = |step| request.steps[step].as_millis() as u64;
        let key = self.logs_keys.load(Relaxed).then(|| request.key.escape_ascii().to_string());
        tracing::info!(
            operation = request.operation,
            key,
            group = request.group.map(|group| group.0),
            outcome = request.outcome,
            admission_ms = ms(Step::Admission),
            retry_ms = ms(Step::Retry),
            leader_ms = ms(Step::Leader),
            "a request was slow: `flotilla slow` has the latest ones with their steps"
        );
    }
}
