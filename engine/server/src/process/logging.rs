//! Logging of a server process.
//!
//! A separate thread writes the lines, so that a stopped terminal or a slow reader of a pipe does
//! not block the node. When the process ends, it waits for the remaining lines to be written, for a
//! limited time.
//!
//! Invariants:
//!
//! * Logging never blocks and never fails, whatever the state of standard error. Panics are logged
//!   in the same way.
//! * Control characters are written as escapes, and each event is one line, whatever it quotes.

use parking_lot::{Condvar, Mutex};
use std::backtrace::{Backtrace, BacktraceStatus};
use std::collections::VecDeque;
use std::io::{self, IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use super::audit::{self, AuditLayer};
use super::log_fields::OneLine;
use super::{Failure, log_filter};
use flotilla_router::printable;
use tracing::Level;
use tracing_subscriber::Layer as _;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;

/// Capacity of the queue of lines to be written.
const LINES_MAX: usize = 16_384;
const BYTES_MAX: usize = 16 << 20;

/// How long an exiting process waits for its last log lines to be written.
const LAST_LINES_WAIT: Duration = Duration::from_secs(3);

/// How long a panicking thread waits for its message to be written, in case the process ends next.
const PANIC_WAIT: Duration = Duration::from_millis(500);

static LOG: Log = Log { queue: Mutex::new(LogQueue::new()), changed: Condvar::new() };

/// The lines of the audit log.
static AUDIT: Log = Log { queue: Mutex::new(LogQueue::new()), changed: Condvar::new() };

struct Log {
    queue: Mutex<LogQueue>,
    changed: Condvar,
}

struct LogQueue {
    lines: VecDeque<Vec<u8>>,
    /// The total length of `lines` in bytes.
    bytes: usize,
    lost: u64,
    is_started: bool,
    /// The writer thread is writing a line.
    is_writing: bool,
}

impl LogQueue {
    const fn new() -> LogQueue {
        LogQueue { lines: VecDeque::new(), bytes: 0, lost: 0, is_started: false, is_writing: false }
    }

    fn take(&mut self) -> Option<Vec<u8>> {
        self.lines.pop_front().inspect(|line| self.bytes -= line.len())
    }
}

impl Log {
    fn put(&self, line: &[u8]) {
        let mut queue = self.queue.lock();
        // Drop the oldest: the last lines say why a process ended.
        while (queue.lines.len() == LINES_MAX || queue.bytes + line.len() > BYTES_MAX)
            && queue.take().is_some()
        {
            queue.lost += 1;
        }
        queue.bytes += line.len();
        queue.lines.push_back(line.to_vec());
        self.changed.notify_all();
    }

    /// Writes queued lines with `write`, forever. `lost_line` formats the notice for a number of
    /// dropped lines.
    fn write(&self, write: impl Fn(&[u8]) -> io::Result<()>, lost_line: impl Fn(u64) -> String) {
        let mut queue = self.queue.lock();
        loop {
            let Some(line) = queue.take() else {
                self.changed.wait(&mut queue);
                continue;
            };
            queue.is_writing = true;
            let lost = std::mem::take(&mut queue.lost);
            drop(queue);
            // The position of the missing lines is unknown; report their number.
            let reported = match lost {
                0 => Ok(()),
                _ => write(lost_line(lost).as_bytes()),
            };
            let written = write(&line);
            queue = self.queue.lock();
            if reported.is_err() {
                queue.lost += lost;
            }
            queue.lost += u64::from(written.is_err());
            queue.is_writing = false;
            self.changed.notify_all();
        }
    }

    /// Waits until all lines are written, or for `patience` at most.
    fn finish(&self, patience: Duration) {
        let until = Instant::now() + patience;
        let mut queue = self.queue.lock();
        while queue.is_writing || !queue.lines.is_empty() {
            if self.changed.wait_until(&mut queue, until).timed_out() {
                return;
            }
        }
    }
}

/// Starts logging to standard error. `filter` is the `log` setting. Call [`finish_logging`] last in
/// the process.
///
/// # Errors
///
/// If the filter is invalid, or another logger is installed.
pub fn start_logging(filter: &str) -> Result<(), Failure> {
    start_logs(filter, Path::new(""))
}

/// As [`start_logging`], with an audit log in the file `audit`; none if that is empty.
///
/// # Errors
///
/// As [`start_logging`], and if the audit log cannot be written.
pub(super) fn start_logs(filter: &str, audit: &Path) -> Result<(), Failure> {
    let failed = |error: String| Failure::runtime(format!("cannot start logging: {error}"));
    let off = format!("{}=off", audit::TARGET).parse().expect("a directive");
    let filter = log_filter(filter)?.add_directive(off);
    let is_audited = !audit.as_os_str().is_empty();
    let events = tracing_subscriber::fmt::layer()
        .fmt_fields(OneLine)
        .with_writer(|| Line)
        .with_ansi(io::stderr().is_terminal())
        .with_filter(filter);
    let audits = Targets::new().with_target(audit::TARGET, Level::INFO);
    let audits = is_audited.then(|| AuditLayer::new(|line| AUDIT.put(line)).with_filter(audits));
    let subscriber = tracing_subscriber::registry().with(events).with(audits);
    subscriber.try_init().map_err(|error| failed(error.to_string()))?;
    let start = |name: &str, write: fn(PathBuf)| {
        let file = audit.to_owned();
        let thread = std::thread::Builder::new().name(name.to_owned()).spawn(move || write(file));
        thread.map(drop).map_err(|error| failed(error.to_string()))
    };
    start("log", |_| {
        let lost =
            |lost| format!("{lost} log lines were lost: standard error was not read in time\n");
        LOG.write(|line| io::stderr().write_all(line), lost);
    })?;
    if is_audited {
        audit::append(audit, b"").map_err(|error| {
            Failure::usage(format!("cannot write audit_log {}: {error}", audit.display()))
        })?;
        start("audit", |file| {
            let lost = |lost| format!("{{\"event\":\"lines lost\",\"count\":{lost}}}\n");
            AUDIT.write(|line| audit::append(&file, line), lost);
        })?;
    }
    LOG.queue.lock().is_started = true;
    std::panic::set_hook(Box::new(|panic| {
        let thread = std::thread::current();
        complain(format_args!("thread '{}' {panic}", thread.name().unwrap_or("without a name")));
        let backtrace = Backtrace::capture();
        if backtrace.status() == BacktraceStatus::Captured {
            complain(backtrace);
        }
        LOG.finish(PANIC_WAIT);
    }));
    Ok(())
}

/// Waits until all logged lines are written, for three seconds at most.
pub fn finish_logging() {
    AUDIT.finish(LAST_LINES_WAIT);
    LOG.finish(LAST_LINES_WAIT);
}

/// Writes a message for the user to standard error, after all earlier log lines. Control characters
/// other than line ends are written as escapes. Errors are ignored.
pub fn complain(line: impl std::fmt::Display) {
    let line = printable::lines(line) + "\n";
    if LOG.queue.lock().is_started {
        LOG.put(line.as_bytes());
    } else {
        let _ = io::stderr().write_all(line.as_bytes());
    }
}

/// Writer that receives one whole log event per call.
struct Line;

impl Write for Line {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        LOG.put(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
