//! Records a history while clients run.
//!
//! Invariants:
//!
//! * Every operation on a sampled key that may have had an effect is in the file, or
//!   [`Recorder::finish`] fails. Operations that started and never ended are recorded as unknown.
//! * Recording never waits for the disk: completed lines go through a bounded queue to a writer
//!   thread. When the queue is full, the recorder stops for good and `finish` reports it, because
//!   waiting would slow the clients and an incomplete history proves nothing.
//! * All times are from one monotonic clock.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::JoinHandle;
use std::time::Instant;

use serde_json::Value;

use super::line::Line;
use super::sample::Sample;
use super::text;

/// Maximum number of completed operations in the queue: at about 300 bytes each, 40 MB.
const QUEUE_LINES_MAX: usize = 128 << 10;

/// Number of maps over which operations in flight are distributed, to reduce contention.
const IN_FLIGHT_MAPS: usize = 64;

/// The invocation of an operation on one key.
#[derive(Clone, Copy, Debug)]
pub enum Invocation<'a> {
    /// Reads the key.
    Get,
    /// Writes this value.
    Put(&'a [u8]),
    /// Removes the key.
    Delete,
    /// Replaces `old` by `new`.
    CompareAndSwap {
        /// `None`: the key must be absent.
        old: Option<&'a [u8]>,
        /// The new value.
        new: &'a [u8],
    },
    /// Atomically reads the old value and writes the given value.
    ReadModifyWrite(&'a [u8]),
    /// Adds this number.
    Add(i64),
    /// Reads a range; the key is its start.
    Scan,
    /// Writes several keys; the key is the first of them.
    Batch,
}

/// The response to a client.
#[derive(Clone, Copy, Debug)]
pub enum Response<'a> {
    /// Success. The value read by a get or a read-modify-write; for a compare-and-swap `Some` if it
    /// swapped; else `None`.
    Done(Option<&'a [u8]>),
    /// The sum after an addition.
    Sum(i64),
    /// The operation certainly had no effect and is not recorded.
    NoEffect,
    /// Outcome unknown.
    Unknown,
}

/// Identifies an operation in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Token(u64);

impl Token {
    #[doc(hidden)]
    pub fn number(self) -> u64 {
        self.0
    }

    #[doc(hidden)]
    pub fn from_number(number: u64) -> Token {
        Token(number)
    }
}

/// Counts of a finished history.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HistorySummary {
    /// Number of lines in the file.
    pub lines: u64,
    /// Lines of unknown outcome.
    pub unknown: u64,
    /// Operations that certainly had no effect and are not in the file.
    pub without_effect: u64,
}

/// Why the history is not complete.
#[derive(Debug, thiserror::Error)]
pub enum RecordError {
    /// The file cannot be created or written.
    #[error("cannot write the history {}: {error}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// The system's error.
        error: io::Error,
    },
    /// Operations completed faster than they could be written.
    #[error(
        "the history {} is incomplete: its disk could not keep up; sample fewer keys, or write it \
         elsewhere", path.display()
    )]
    Overrun {
        /// The file.
        path: PathBuf,
    },
}

/// Records operations on the sampled keys. All clones write to the same file.
#[derive(Clone)]
pub struct Recorder {
    state: Arc<RecorderState>,
}

struct RecorderState {
    sample: Sample,
    origin: Instant,
    path: PathBuf,
    next_token: AtomicU64,
    in_flight: Vec<Mutex<HashMap<u64, Line>>>,
    without_effect: AtomicU64,
    overrun: AtomicBool,
    /// The writer thread; `None` after [`Recorder::finish`].
    writer: Mutex<Option<JoinHandle<io::Result<HistorySummary>>>>,
    /// The queue to the writer thread. Sending `None` ends the history.
    queue: SyncSender<Option<Line>>,
}

impl Recorder {
    /// Starts a history of the keys in `sample` in a new file at `path`; an existing file is
    /// replaced.
    ///
    /// # Errors
    ///
    /// [`RecordError::File`] if the file or the thread cannot be created.
    pub fn start(path: &Path, sample: Sample) -> Result<Recorder, RecordError> {
        let failed = |error| RecordError::File { path: path.to_owned(), error };
        let file = File::create(path).map_err(failed)?;
        Recorder::start_into(Box::new(file), path, sample, QUEUE_LINES_MAX)
    }

    fn start_into(
        file: Box<dyn Write + Send>,
        path: &Path,
        sample: Sample,
        queue_lines_max: usize,
    ) -> Result<Recorder, RecordError> {
        let failed = |error| RecordError::File { path: path.to_owned(), error };
        let (queue, lines) = sync_channel(queue_lines_max);
        let writer = std::thread::Builder::new()
            .name("history".to_owned())
            .spawn(move || write(file, &lines))
            .map_err(failed)?;
        let state = RecorderState {
            sample,
            origin: Instant::now(),
            path: path.to_owned(),
            next_token: AtomicU64::new(0),
            in_flight: (0..IN_FLIGHT_MAPS).map(|_| Mutex::default()).collect(),
            without_effect: AtomicU64::new(0),
            overrun: AtomicBool::new(false),
            writer: Mutex::new(Some(writer)),
            queue,
        };
        Ok(Recorder { state: Arc::new(state) })
    }

    /// True if operations on `key` are recorded.
    pub fn wants(&self, key: &[u8]) -> bool {
        self.state.sample.holds(key)
    }

    /// True if the recorder has stopped: the history is incomplete, and [`Recorder::finish`] will
    /// fail.
    pub fn has_failed(&self) -> bool {
        self.state.overrun.load(Ordering::Relaxed)
    }

    /// Records the start of an operation of `client`; `None` if the key is not sampled. Call it
    /// before the request is sent.
    pub fn begin(&self, client: u64, key: &[u8], called: Invocation<'_>) -> Option<Token> {
        if !self.wants(key) || self.has_failed() {
            return None;
        }
        let mut line = line_of(client, key, called);
        let token = self.state.next_token.fetch_add(1, Ordering::Relaxed);
        line.call = self.now();
        self.in_flight(token).insert(token, line);
        Some(Token(token))
    }

    /// Records the end of the operation `token`. Call it after the reply arrived.
    ///
    /// # Panics
    ///
    /// If the operation has already ended.
    pub fn end(&self, token: Token, returned: Response<'_>) {
        let ended = self.now();
        let line = self.in_flight(token.0).remove(&token.0);
        let mut line = line.expect("an operation ends once, before the history is finished");
        line.ret = ended;
        match returned {
            Response::Done(value) => match line.f.as_str() {
                "get" | "rmw" => line.r = Some(text_of(value)),
                "cas" => line.r = Some(Value::Bool(value.is_some())),
                _ => {}
            },
            Response::Sum(sum) => line.r = Some(Value::from(sum)),
            Response::Unknown => line.unk = 1,
            Response::NoEffect => {
                self.state.without_effect.fetch_add(1, Ordering::Relaxed);
                return;
            }
        }
        // A read without a reply has no result and no effect.
        if line.unk == 1 && line.f == "get" {
            self.state.without_effect.fetch_add(1, Ordering::Relaxed);
            return;
        }
        self.push(line);
    }

    /// Records operations in flight as unknown, and waits until the file is complete.
    ///
    /// Operations that end afterwards panic: stop the clients first.
    ///
    /// # Errors
    ///
    /// [`RecordError`] if the history is not complete.
    pub fn finish(&self) -> Result<HistorySummary, RecordError> {
        let now = self.now();
        for slot in &self.state.in_flight {
            let left = std::mem::take(&mut *slot.lock().expect("no holder panics"));
            for mut line in left.into_values().filter(|line| line.f != "get") {
                (line.ret, line.unk) = (now, 1);
                // The clients have stopped, so waiting for the queue is fine. A failure of the
                // writer is reported below.
                let _ = self.state.queue.send(Some(line));
            }
        }
        let _ = self.state.queue.send(None);
        let writer = self.state.writer.lock().expect("no holder panics").take();
        let writer = writer.expect("a history is finished once");
        let failed = |error| RecordError::File { path: self.state.path.clone(), error };
        let written = writer.join().map_err(|_| failed(io::Error::other("the writer panicked")))?;
        let written = written.map_err(failed)?;
        if self.has_failed() {
            return Err(RecordError::Overrun { path: self.state.path.clone() });
        }
        Ok(HistorySummary {
            without_effect: self.state.without_effect.load(Ordering::Relaxed),
            ..written
        })
    }

    fn push(&self, line: Line) {
        match self.state.queue.try_send(Some(line)) {
            // `finish` reports the failure of the writer thread.
            Ok(()) | Err(TrySendError::Disconnected(_)) => {}
            Err(TrySendError::Full(_)) => self.state.overrun.store(true, Ordering::Relaxed),
        }
    }

    fn in_flight(&self, token: u64) -> MutexGuard<'_, HashMap<u64, Line>> {
        let slot = &self.state.in_flight[token as usize % IN_FLIGHT_MAPS];
        slot.lock().expect("no holder panics")
    }

    fn now(&self) -> u64 {
        u64::try_from(self.state.origin.elapsed().as_nanos()).expect("no run lasts 500 years")
    }
}

fn line_of(client: u64, key: &[u8], called: Invocation<'_>) -> Line {
    let value = |value: &[u8]| Some(Value::String(text::of_value(value)));
    let (f, v, old) = match called {
        Invocation::Get => ("get", None, None),
        Invocation::Put(new) => ("put", value(new), None),
        Invocation::Delete => ("del", None, None),
        Invocation::CompareAndSwap { old, new } => ("cas", value(new), Some(text_of(old))),
        Invocation::ReadModifyWrite(new) => ("rmw", value(new), None),
        Invocation::Add(by) => ("incr", Some(Value::from(by)), None),
        Invocation::Scan => ("scan", None, None),
        Invocation::Batch => ("batch", None, None),
    };
    let (f, k) = (f.to_owned(), text::of_key(key));
    Line { f, k, v, old, r: None, c: client, call: 0, ret: 0, unk: 0, ttl: None }
}

fn text_of(value: Option<&[u8]>) -> Value {
    value.map_or(Value::Null, |value| Value::String(text::of_value(value)))
}

/// Writes lines until the end of the history.
fn write(
    file: Box<dyn Write + Send>,
    lines: &Receiver<Option<Line>>,
) -> io::Result<HistorySummary> {
    let mut file = BufWriter::with_capacity(1 << 20, file);
    let mut recorded = HistorySummary::default();
    while let Ok(Some(line)) = lines.recv() {
        serde_json::to_writer(&mut file, &line)?;
        file.write_all(b"\n")?;
        recorded.lines += 1;
        recorded.unknown += u64::from(line.unk);
    }
    file.flush()?;
    Ok(recorded)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::judge::history::{Action, read};
    use std::sync::mpsc;

    /// A disk that blocks until the test releases it.
    struct BlockedDisk(mpsc::Receiver<()>);

    impl Write for BlockedDisk {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            // After the release every write succeeds.
            let _ = self.0.recv();
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    struct FailingDisk;

    impl Write for FailingDisk {
        fn write(&mut self, _: &[u8]) -> io::Result<usize> {
            Err(io::ErrorKind::StorageFull.into())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    fn put(recorder: &Recorder, key: &[u8], value: &[u8], returned: Response<'_>) {
        if let Some(token) = recorder.begin(1, key, Invocation::Put(value)) {
            recorder.end(token, returned);
        }
    }

    #[test]
    fn the_file_has_exactly_the_operations_that_may_have_had_an_effect() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("history");
        let recorder = Recorder::start(&path, Sample::ALL).unwrap();
        put(&recorder, b"a", b"done", Response::Done(None));
        put(&recorder, b"a", b"refused", Response::NoEffect);
        put(&recorder, b"a", b"in doubt", Response::Unknown);
        let read_of = |returned| {
            let token = recorder.begin(2, b"a", Invocation::Get).unwrap();
            recorder.end(token, returned);
        };
        read_of(Response::Done(Some(b"done")));
        read_of(Response::Done(None));
        read_of(Response::Unknown);
        recorder.begin(3, b"b", Invocation::Delete).unwrap();
        recorder.begin(3, b"b", Invocation::Get).unwrap();
        let old = Invocation::CompareAndSwap { old: None, new: b"n" };
        recorder.end(recorder.begin(3, b"b", old).unwrap(), Response::Done(None));
        recorder.end(recorder.begin(3, b"n", Invocation::Add(2)).unwrap(), Response::Sum(7));
        let recorded = recorder.finish().unwrap();
        assert_eq!(recorded, HistorySummary { lines: 7, unknown: 2, without_effect: 2 });

        let lines = read(io::BufReader::new(File::open(path).unwrap())).unwrap();
        let lines: Vec<Line> = lines.into_iter().map(|(_, line)| line).collect();
        assert!(lines.iter().all(|line| line.call <= line.ret));
        let actions: Vec<(u8, Action)> =
            lines.iter().map(|line| (line.unk, line.action().unwrap())).collect();
        let text = |text: &str| text.to_owned();
        let want = [
            (0, Action::Put(text("done"))),
            (1, Action::Put(text("in doubt"))),
            (0, Action::Get(Some(text("done")))),
            (0, Action::Get(None)),
            (0, Action::CompareAndSwap { old: None, new: text("n"), swapped: Some(false) }),
            (0, Action::Add { by: 2, sum: Some(7) }),
            (1, Action::Delete(None)),
        ];
        assert_eq!(actions, want);
        assert_eq!(lines[6].c, 3);
    }

    #[test]
    fn keys_outside_the_sample_cost_nothing() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("history");
        let recorder = Recorder::start(&path, Sample::share(0.0)).unwrap();
        assert_eq!(recorder.begin(1, b"a", Invocation::Get), None);
        assert_eq!(recorder.finish().unwrap(), HistorySummary::default());
    }

    #[test]
    fn a_slow_disk_fails_the_history_and_does_not_block_clients() {
        let (release, stuck) = mpsc::channel();
        let path = Path::new("history");
        let recorder =
            Recorder::start_into(Box::new(BlockedDisk(stuck)), path, Sample::ALL, 4).unwrap();
        let big = vec![b'v'; 40];
        while !recorder.has_failed() {
            put(&recorder, b"a", &big, Response::Done(None));
        }
        assert_eq!(recorder.begin(1, b"a", Invocation::Get), None, "recording has stopped");
        drop(release);
        assert!(matches!(recorder.finish(), Err(RecordError::Overrun { .. })));
    }

    #[test]
    fn a_write_error_fails_the_history() {
        let path = Path::new("history");
        let recorder = Recorder::start_into(Box::new(FailingDisk), path, Sample::ALL, 4).unwrap();
        put(&recorder, b"a", b"v", Response::Done(None));
        let error = recorder.finish().unwrap_err();
        assert!(error.to_string().contains("cannot write the history history"), "{error}");
    }
}
