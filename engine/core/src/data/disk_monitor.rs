//! Monitors free space and write latency of a node's disk.
//!
//! Monitoring has its own thread, because a slow disk may block it. The thread takes a
//! [`DiskReading`] at an interval, has [`DiskJudge`] evaluate it, and notifies the node of changes.
//!
//! Invariants:
//!
//! * The disk counts as full before its last byte is used. The reserve remains for operations that
//!   free space or need little: deletions, votes and checkpoints.
//! * A full disk counts as free only with clearly more free space than when it became full, so that
//!   the state does not flap.
//! * Space that deletions have freed inside the store's file counts as free, since new rows can use
//!   it. It does not replace the last quarter of the reserve, which the journal and checkpoints may
//!   need, and does not count while a snapshot of the file system holds it.
//! * The rows in memtables must fit on the disk, even if they exceed the reserve. Deletions reach
//!   the file only after these rows, so deleting could not help a checkpoint that has no space. The
//!   memtables are flushed as soon as the disk counts as full: their rows may take much less space
//!   on disk, and their deletions free some.
//! * While a checkpoint finds no space, the journal gives up its reserve.
//!
//! What is absent: the requests that a node with a full or slow disk refuses (see the lanes), and how
//! journal and store handle it.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use super::directory::{JOURNAL, STORE};
use super::disk_speed::{DiskSpeed, SpeedJudge, SyncTotals};
use super::shared_blocks::SharedBlocks;
use crate::poller::Poller;
use flotilla_shard::Lanes;
use flotilla_storage::journal::{JournalHealth, JournalMetrics};
use flotilla_storage::platform::{Volume, volume};
use flotilla_storage::store::{CheckpointCompletion, Checkpointed, Store, StoreError};
use prometheus::{IntGauge, IntGaugeVec, Opts, Registry};

/// Number of consecutive good readings after which a slow disk counts as fast.
const FAST_READINGS: u32 = 10;

/// A disk is also reported as slow if its mean fsync time reaches `slow_after` divided by this,
/// even if no single write has stalled.
const STALL_SYNCS: u32 = 4;

/// Thresholds for a full or slow disk.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DiskOptions {
    /// The disk is full if less than this is free, in bytes. It counts as free again at 1.5 times
    /// this.
    pub(crate) reserve_bytes: u64,
    /// The disk is slow if a journal write is not durable after this time.
    pub(crate) slow_after: Duration,
    /// Interval between two readings.
    pub(crate) interval: Duration,
}

impl Default for DiskOptions {
    fn default() -> DiskOptions {
        DiskOptions {
            reserve_bytes: 256 << 20,
            slow_after: Duration::from_secs(1),
            interval: Duration::from_millis(500),
        }
    }
}

/// State of the disk at one time.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct DiskReading {
    /// Free space in bytes; `None`: the operating system did not report it.
    pub(crate) free_bytes: Option<u64>,
    /// Used and free space in bytes; `None`: the operating system did not report it.
    pub(crate) size_bytes: Option<u64>,
    /// Bytes of new rows for which the store's file need not grow.
    pub(crate) reusable_bytes: u64,
    /// Space is scarce, and a snapshot of the file system holds blocks of the store's file.
    pub(crate) is_shared: bool,
    /// Memory of the rows that no checkpoint has written yet.
    pub(crate) unwritten_bytes: u64,
    /// What merges of table files need once the memtables are written.
    pub(crate) merge_bytes: u64,
    /// The journal has no space, or uses its reserve.
    pub(crate) journal_is_full: bool,
    /// The last checkpoint found no space.
    pub(crate) store_is_full: bool,
    /// Age of the oldest write that is not durable.
    pub(crate) oldest_wait_ms: u64,
    /// Count and total duration of the journal's fsyncs so far.
    pub(crate) syncs: SyncTotals,
}

/// A change of the disk's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DiskEvent {
    /// There is no space for new data.
    Full,
    /// The disk has space for new data again.
    Free,
    /// Free space has fallen below twice the reserve (true), or is above that again (false).
    Scarce(bool),
    /// [`DiskReading::is_shared`] has changed to this value.
    Shared(bool),
    /// Writes take too long: another node with a faster disk should lead.
    Slow,
    /// Writes are fast again.
    Fast,
    /// The store needs the space that the journal reserves.
    GiveUpReserve,
    /// The journal may reserve space again.
    KeepReserve,
}

/// Derives `DiskEvent`s from readings. Uses no clock and no thread.
#[derive(Debug)]
pub(crate) struct DiskJudge {
    options: DiskOptions,
    is_full: bool,
    is_scarce: bool,
    is_shared: bool,
    is_slow: bool,
    is_reserve_given_up: bool,
    fast_readings: u32,
}

impl DiskJudge {
    /// Starts with a disk that counts as free and fast.
    pub(crate) fn new(options: DiskOptions) -> DiskJudge {
        DiskJudge {
            options,
            is_full: false,
            is_scarce: false,
            is_shared: false,
            is_slow: false,
            is_reserve_given_up: false,
            fast_readings: 0,
        }
    }

    /// True if a journal write recently took longer than `slow_after`.
    fn is_stalled(&self) -> bool {
        self.is_slow
    }

    /// True if the disk was full at the last reading.
    pub(crate) fn is_full(&self) -> bool {
        self.is_full
    }

    /// Processes a reading and returns the changes.
    pub(crate) fn observe(&mut self, reading: &DiskReading) -> Vec<DiskEvent> {
        let mut events = Vec::new();
        if std::mem::replace(&mut self.is_shared, reading.is_shared) != reading.is_shared {
            events.push(DiskEvent::Shared(reading.is_shared));
        }
        self.judge_room(reading, &mut events);
        self.judge_speed(reading, &mut events);
        events
    }

    /// Returns a change between scarce and plentiful space.
    pub(crate) fn observe_scarcity(&mut self, reading: &DiskReading) -> Option<DiskEvent> {
        let enough = self.options.reserve_bytes.saturating_mul(2);
        let is_scarce = self.is_full
            || reading
                .free_bytes
                .is_some_and(|free| free.saturating_add(reading.reusable_bytes) < enough);
        let was_scarce = std::mem::replace(&mut self.is_scarce, is_scarce);
        (is_scarce != was_scarce).then_some(DiskEvent::Scarce(is_scarce))
    }

    fn judge_room(&mut self, reading: &DiskReading, events: &mut Vec<DiskEvent>) {
        let reserve = self.options.reserve_bytes;
        // Add a quarter, because the store's pages are not completely filled.
        let needed = reserve
            .max(reading.unwritten_bytes + reading.unwritten_bytes / 4 + reading.merge_bytes);
        let enough = if self.is_full { needed.saturating_add(reserve / 2) } else { needed };
        // Unknown free space counts as enough while nothing fails. The journal takes its reserve out of the
        // free space as soon as it may.
        let least = if self.is_reserve_given_up { reserve / 2 } else { reserve / 4 };
        let has_room = reading.free_bytes.is_none_or(|free| {
            free >= least && free.saturating_add(reading.reusable_bytes) >= enough
        });
        let is_full = !has_room || reading.journal_is_full || reading.store_is_full;
        if is_full != self.is_full {
            self.is_full = is_full;
            events.push(if is_full { DiskEvent::Full } else { DiskEvent::Free });
        }
        // The journal releases its reserved disk space only if the store is full, and until the
        // disk has space for both journal and store.
        let give_up = reading.store_is_full || (self.is_reserve_given_up && is_full);
        if give_up != self.is_reserve_given_up {
            self.is_reserve_given_up = give_up;
            events.push(if give_up { DiskEvent::GiveUpReserve } else { DiskEvent::KeepReserve });
        }
    }

    fn judge_speed(&mut self, reading: &DiskReading, events: &mut Vec<DiskEvent>) {
        let waited = Duration::from_millis(reading.oldest_wait_ms);
        // A write that waits for space is late too: this node should not lead.
        if waited >= self.options.slow_after {
            self.fast_readings = 0;
            if !self.is_slow {
                self.is_slow = true;
                events.push(DiskEvent::Slow);
            }
        } else if self.is_slow {
            self.fast_readings += 1;
            if self.fast_readings >= FAST_READINGS {
                self.is_slow = false;
                events.push(DiskEvent::Fast);
            }
        }
    }
}

/// Records whether the store's last checkpoint found space. Passed to the checkpointer in addition to the
/// lanes.
#[derive(Debug, Default)]
pub(crate) struct StoreRoom {
    is_full: AtomicBool,
}

impl StoreRoom {
    /// Starts with a store that has space.
    pub(crate) fn new() -> Arc<StoreRoom> {
        Arc::default()
    }

    /// True if the last checkpoint failed for lack of space.
    pub(crate) fn is_full(&self) -> bool {
        self.is_full.load(Ordering::Relaxed)
    }
}

impl CheckpointCompletion for StoreRoom {
    fn checkpointed(&self, _done: &[Checkpointed]) {
        self.is_full.store(false, Ordering::Relaxed);
    }

    fn failed(&self, _error: &StoreError) {}

    fn unavailable(&self, error: &StoreError) {
        if error.is_disk_full() {
            self.is_full.store(true, Ordering::Relaxed);
        }
    }

    fn available(&self) {
        self.is_full.store(false, Ordering::Relaxed);
    }
}

const NO_LABELS: &[&str] = &[];

/// Metrics of the disk.
#[derive(Clone, Debug)]
pub(crate) struct DiskMetrics {
    /// This and `size_bytes` have no sample until the file system reports one: 0 would look like a full disk.
    free_bytes: IntGaugeVec,
    size_bytes: IntGaugeVec,
    full: IntGauge,
    slow: IntGauge,
}

impl DiskMetrics {
    /// Creates and registers the metrics.
    ///
    /// # Errors
    ///
    /// If `registry` already has metrics of these names.
    pub(crate) fn register(registry: &Registry) -> Result<DiskMetrics, prometheus::Error> {
        let optional = |name: &str, help: &str| IntGaugeVec::new(Opts::new(name, help), NO_LABELS);
        let metrics = DiskMetrics {
            free_bytes: optional(
                "flotilla_disk_free_bytes",
                "Free space for this process in the file system of the data directory.",
            )?,
            size_bytes: optional(
                "flotilla_disk_size_bytes",
                "Used and free space of the file system of the data directory.",
            )?,
            full: IntGauge::new(
                "flotilla_disk_full",
                "1 while the node refuses new data because its disk is full.",
            )?,
            slow: IntGauge::new(
                "flotilla_disk_slow",
                "1 while the node transfers its leaderships because its disk is slow.",
            )?,
        };
        let DiskMetrics { free_bytes, size_bytes, full, slow } = &metrics;
        for gauge in [free_bytes, size_bytes] {
            registry.register(Box::new(gauge.clone()))?;
        }
        for gauge in [full, slow] {
            registry.register(Box::new(gauge.clone()))?;
        }
        Ok(metrics)
    }
}

/// Reads the state of the disk.
pub(crate) type DiskProbe = Box<dyn FnMut() -> DiskReading + Send>;

/// Receives changes. Must not block on the disk.
pub(crate) type EventSink = Box<dyn FnMut(DiskEvent) + Send>;

/// The monitoring thread. Stops when dropped.
pub(crate) struct DiskMonitor {
    speed: DiskSpeed,
    _poller: Poller,
}

impl DiskMonitor {
    /// Starts to monitor. The first reading is processed before this returns, so that a node which starts
    /// on a full disk accepts no data.
    ///
    /// # Errors
    ///
    /// If the operating system cannot start a thread.
    pub(crate) fn start(
        options: DiskOptions,
        mut probe: DiskProbe,
        mut notify: EventSink,
        metrics: DiskMetrics,
        panicked: impl FnOnce() + Send + 'static,
    ) -> io::Result<DiskMonitor> {
        let mut judge = DiskJudge::new(options);
        let mut speed_judge = SpeedJudge::new(options.slow_after / STALL_SYNCS);
        let speed = DiskSpeed::default();
        let shown = speed.clone();
        let mut watch = move || {
            let reading = probe();
            let events = judge.observe(&reading);
            for event in events.into_iter().chain(judge.observe_scarcity(&reading)) {
                match event {
                    DiskEvent::Full => log_shortage(&reading, options.reserve_bytes),
                    DiskEvent::Slow => metrics.slow.set(1),
                    DiskEvent::Fast => metrics.slow.set(0),
                    _ => {}
                }
                notify(event);
            }
            metrics.full.set(i64::from(judge.is_full()));
            // Call `observe` outside of the short-circuiting `||`: `SpeedJudge` must see every
            // reading.
            let is_slow = speed_judge.observe(reading.syncs);
            shown.set_slow(is_slow || judge.is_stalled());
            for (gauge, bytes) in [
                (&metrics.free_bytes, reading.free_bytes),
                (&metrics.size_bytes, reading.size_bytes),
            ] {
                if let Some(bytes) = bytes {
                    gauge
                        .with_label_values(NO_LABELS)
                        .set(i64::try_from(bytes).unwrap_or(i64::MAX));
                }
            }
        };
        watch();
        let poller = Poller::start("disk-monitor", options.interval, watch, panicked)?;
        Ok(DiskMonitor { speed, _poller: poller })
    }

    /// A shared flag that shows whether the disk is currently slow.
    pub(crate) fn speed(&self) -> DiskSpeed {
        self.speed.clone()
    }
}

/// Logs the free space and the reserve. A disk that counts as full usually has space left, which
/// would otherwise puzzle the operator.
fn log_shortage(reading: &DiskReading, reserve_bytes: u64) {
    let mib = |bytes: u64| format!("{} MiB", bytes >> 20);
    let free = reading.free_bytes.map_or_else(|| "an unknown amount".to_owned(), mib);
    tracing::error!(
        "the disk has {free} free, and the node keeps a reserve of {} (storage.disk_reserve), or room for its {} of \
         rows in memory if that is more: free some space, or use the settings for small volumes in \
         docs/operate/run.md#small-volumes",
        mib(reserve_bytes),
        mib(reading.unwritten_bytes)
    );
}

/// The probe of a running node.
pub(crate) fn probe(
    directory: &Path,
    journal: Arc<JournalHealth>,
    metrics: JournalMetrics,
    store: Store,
    room: Arc<StoreRoom>,
    reserve_bytes: u64,
) -> DiskProbe {
    let directory = directory.to_owned();
    let mut has_warned = false;
    let mut blocks = SharedBlocks::of(directory.join(STORE), reserve_bytes / 4);
    Box::new(move || {
        let volume = scarcest_volume(&directory);
        let free = volume.as_ref().map(|it| it.free_bytes);
        if let Err(error) = &free
            && !std::mem::replace(&mut has_warned, true)
        {
            tracing::warn!(
                directory = %directory.display(), %error,
                "the file system does not report its free space, so the node notices a full disk only when a write fails"
            );
        }
        let unwritten_bytes = store.unwritten_bytes();
        let plenty = reserve_bytes.max(unwritten_bytes).saturating_mul(2);
        let is_shared = blocks.observe(free.as_ref().is_ok_and(|free| *free < plenty));
        // The store must know this before it is asked for its reusable bytes.
        store.set_file_shared(is_shared);
        DiskReading {
            free_bytes: free.ok(),
            size_bytes: volume.ok().map(|it| it.size_bytes),
            reusable_bytes: store.reusable_bytes(),
            is_shared,
            unwritten_bytes,
            journal_is_full: journal.is_full(),
            store_is_full: room.is_full() || store.lacks_merge_space(),
            merge_bytes: store.merge_space_bytes(),
            oldest_wait_ms: journal.oldest_wait_ms(),
            syncs: {
                let (count, seconds) = metrics.syncs();
                SyncTotals { count, seconds }
            },
        }
    })
}

/// The volume with the least free space among those of store and journal, which may be links or mounts.
fn scarcest_volume(directory: &Path) -> io::Result<Volume> {
    let volumes = [STORE, JOURNAL].into_iter().filter_map(|it| volume(&directory.join(it)).ok());
    volumes.min_by_key(|it| it.free_bytes).map_or_else(|| volume(directory), Ok)
}

/// Returns the callback that passes disk events to a node's lanes, journal and store. `slow` is
/// called with `true` when the disk becomes slow and `false` when it is fast again, and decides
/// about leadership transfers.
pub(crate) fn event_sink(
    lanes: Lanes,
    journal: Arc<JournalHealth>,
    store: Store,
    mut slow: impl FnMut(bool) + Send + 'static,
) -> EventSink {
    Box::new(move |event| match event {
        DiskEvent::Full => {
            lanes.set_disk_full(true);
            store.set_disk_full(true);
            lanes.freeze_all();
        }
        DiskEvent::Free => {
            lanes.set_disk_full(false);
            store.set_disk_full(false);
        }
        DiskEvent::Scarce(is_scarce) => lanes.set_disk_scarce(is_scarce),
        DiskEvent::Shared(is_shared) => lanes.set_disk_shared(is_shared),
        DiskEvent::Slow => slow(true),
        DiskEvent::Fast => slow(false),
        DiskEvent::GiveUpReserve => journal.want_reserve(false),
        DiskEvent::KeepReserve => journal.want_reserve(true),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_testkit::eventually;
    use std::sync::mpsc::{channel, sync_channel};

    fn free(bytes: u64) -> DiskReading {
        DiskReading { free_bytes: Some(bytes), ..DiskReading::default() }
    }

    fn judge() -> DiskJudge {
        DiskJudge::new(DiskOptions { reserve_bytes: 100, ..DiskOptions::default() })
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn linked_folders_are_measured_on_their_own_volumes() {
        let places = [tempfile::tempdir().unwrap(), flotilla_testkit::directory_in_memory()];
        let mut volumes = places.each_ref().map(|it| (volume(it.path()).unwrap(), it.path()));
        volumes.sort_by_key(|(volume, _)| volume.free_bytes);
        let [(scarce, elsewhere), (_, home)] = volumes;
        for (linked, other) in [(STORE, JOURNAL), (JOURNAL, STORE)] {
            let directory = home.join(linked);
            std::fs::create_dir_all(directory.join(other)).unwrap();
            std::os::unix::fs::symlink(elsewhere, directory.join(linked)).unwrap();
            assert_eq!(scarcest_volume(&directory).unwrap().size_bytes, scarce.size_bytes);
        }
    }

    #[test]
    fn full_begins_at_the_reserve_and_ends_above_it() {
        let mut judge = judge();
        assert_eq!(judge.observe(&free(100)), []);
        assert_eq!(judge.observe(&free(99)), [DiskEvent::Full]);
        for bytes in [0, 99, 101, 149] {
            assert_eq!(judge.observe(&free(bytes)), [], "{bytes} free bytes are not enough");
        }
        assert_eq!(judge.observe(&free(150)), [DiskEvent::Free]);
        assert_eq!(judge.observe(&free(101)), []);
        assert_eq!(judge.observe(&DiskReading::default()), [], "an unknown state is not an alarm");
    }

    #[test]
    fn rows_in_memory_must_fit_although_they_are_more_than_the_reserve() {
        let mut judge = judge();
        let with = |unwritten_bytes| DiskReading { unwritten_bytes, ..free(300) };
        assert_eq!(judge.observe(&with(240)), []);
        assert_eq!(judge.observe(&with(250)), [DiskEvent::Full]);
        assert_eq!(judge.observe(&with(210)), [], "the next writes would fill it again");
        assert_eq!(judge.observe(&with(200)), [DiskEvent::Free]);
    }

    #[test]
    fn a_flush_must_leave_space_for_merges() {
        let with = |merge_bytes| DiskReading { unwritten_bytes: 200, merge_bytes, ..free(300) };
        assert_eq!(judge().observe(&with(50)), []);
        assert_eq!(judge().observe(&with(51)), [DiskEvent::Full]);
    }

    #[test]
    fn space_is_scarce_before_the_reserve_is_touched() {
        let mut judge = judge();
        assert_eq!(judge.observe_scarcity(&free(200)), None);
        assert_eq!(judge.observe_scarcity(&free(199)), Some(DiskEvent::Scarce(true)));
        assert_eq!(judge.observe(&free(199)), [], "not full yet");
        assert_eq!(judge.observe_scarcity(&free(200)), Some(DiskEvent::Scarce(false)));
    }

    #[test]
    fn free_space_in_the_store_counts_unless_almost_no_other_is_left() {
        let mut judge = judge();
        let with = |free_bytes, reusable_bytes| DiskReading { reusable_bytes, ..free(free_bytes) };
        assert_eq!(judge.observe(&with(60, 39)), [DiskEvent::Full]);
        assert_eq!(judge.observe(&with(60, 89)), []);
        assert_eq!(judge.observe(&with(24, 1000)), [], "the journal has no room");
        assert_eq!(judge.observe(&with(60, 90)), [DiskEvent::Free]);
        assert_eq!(judge.observe(&with(60, 40)), []);
        assert_eq!(judge.observe(&with(60, 39)), [DiskEvent::Full]);
        let store = DiskReading { store_is_full: true, ..with(60, 1000) };
        assert_eq!(judge.observe(&store), [DiskEvent::GiveUpReserve]);
        assert_eq!(judge.observe(&with(49, 1000)), [], "the journal will take its reserve back");
        assert_eq!(judge.observe(&with(50, 1000)), [DiskEvent::Free, DiskEvent::KeepReserve]);
    }

    #[test]
    fn a_failed_write_counts_whatever_the_file_system_reports() {
        let mut judge = judge();
        let journal = DiskReading { journal_is_full: true, ..free(1000) };
        assert_eq!(judge.observe(&journal), [DiskEvent::Full]);
        assert_eq!(judge.observe(&free(1000)), [DiskEvent::Free]);
        let store = DiskReading { store_is_full: true, ..free(1000) };
        assert_eq!(judge.observe(&store), [DiskEvent::Full, DiskEvent::GiveUpReserve]);
        // Enough for the store only: the journal does not reserve space yet.
        assert_eq!(judge.observe(&free(120)), []);
        assert_eq!(judge.observe(&free(200)), [DiskEvent::Free, DiskEvent::KeepReserve]);
    }

    #[test]
    fn a_slow_disk_must_be_fast_for_a_while() {
        let mut judge = judge();
        let slow = DiskReading { oldest_wait_ms: 1000, ..free(1000) };
        assert_eq!(judge.observe(&DiskReading { oldest_wait_ms: 999, ..free(1000) }), []);
        assert_eq!(judge.observe(&slow), [DiskEvent::Slow]);
        for _ in 0..FAST_READINGS - 1 {
            assert_eq!(judge.observe(&free(1000)), []);
        }
        assert_eq!(judge.observe(&slow), [], "slow again: the count restarts");
        for _ in 0..FAST_READINGS - 1 {
            assert_eq!(judge.observe(&free(1000)), []);
        }
        assert_eq!(judge.observe(&free(1000)), [DiskEvent::Fast]);
    }

    #[test]
    fn the_first_reading_is_reported_at_once_and_later_ones_as_they_come() {
        let (readings, next) = sync_channel(0);
        let (sender, told) = channel();
        let mut first = Some(free(0));
        let probe: DiskProbe = Box::new(move || {
            // At the end of the test there are no new readings.
            first.take().unwrap_or_else(|| next.recv().unwrap_or(free(1000)))
        });
        let registry = Registry::new();
        let metrics = DiskMetrics::register(&registry).expect("an empty registry");
        let options = DiskOptions {
            reserve_bytes: 100,
            interval: Duration::from_millis(1),
            ..DiskOptions::default()
        };
        let telling = Box::new(move |event| {
            if !matches!(event, DiskEvent::Scarce(_)) {
                let _ = sender.send(event);
            }
        });
        let monitor =
            DiskMonitor::start(options, probe, telling, metrics.clone(), || panic!("it ends well"))
                .expect("a thread");
        assert_eq!(told.try_recv(), Ok(DiskEvent::Full), "reported before the start returns");
        assert_eq!(
            (metrics.full.get(), metrics.free_bytes.with_label_values(NO_LABELS).get()),
            (1, 0)
        );
        readings.send(free(1000)).expect("the monitor reads again");
        assert_eq!(told.recv(), Ok(DiskEvent::Free));
        drop(readings);
        drop(monitor);
        assert_eq!(
            (metrics.full.get(), metrics.free_bytes.with_label_values(NO_LABELS).get()),
            (0, 1000)
        );
        assert!(told.recv().is_err(), "the thread has ended");
    }

    /// The node keeps its leaderships, but operators see the disk as slow.
    #[test]
    fn slow_syncs_are_known_before_any_write_takes_too_long() {
        let mut syncs = SyncTotals::default();
        let probe: DiskProbe = Box::new(move || {
            syncs = SyncTotals { count: syncs.count + 2, seconds: syncs.seconds + 0.7 };
            DiskReading { syncs, ..free(1000) }
        });
        let metrics = DiskMetrics::register(&Registry::new()).expect("an empty registry");
        let options = DiskOptions {
            reserve_bytes: 100,
            interval: Duration::from_millis(1),
            ..DiskOptions::default()
        };
        let no_event = Box::new(|event| panic!("{event:?}"));
        let monitor =
            DiskMonitor::start(options, probe, no_event, metrics.clone(), || {}).expect("a thread");
        eventually("the disk counts as slow", || monitor.speed().is_slow());
        assert_eq!(metrics.slow.get(), 0, "its leaderships stay");
    }
}
