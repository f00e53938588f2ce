//! State that the lanes of a node share with each other and with other threads: the node's
//! condition, and the total of what all groups hold.
//!
//! Each lane reports the load of its groups at every tick; the first lane evaluates the total, and
//! replicas get the result as [`Conditions`] with their next event. The path of a request takes no
//! lock here.
//!
//! What is absent: the consequences for replicas (`replica::compaction`, `replica::writes`).

use super::LaneOptions;
use super::control::Reasons;
use super::load::LaneLoad;
use super::stalls::WriteStalls;
use crate::admission::{Account, Budget, Part};
use crate::diagnosis::Diagnosis;
use crate::file_losses::FileLosses;
use crate::lanes::lane::lifecycle::LifecycleEvents;
use crate::metrics::ShardMetrics;
use crate::process::clock;
use crate::replica::effects::Conditions;
use crate::replica::{HistoryUsage, LogBudget, OverdueTransaction};
use crate::status::SharedStatus;
use crate::throttle::{MemtableFill, Throttle, WriteAccount, full_bytes};
use arc_swap::ArcSwap;
use flotilla_raft::Time;
use flotilla_storage::GroupId;
use flotilla_storage::journal::JournalHealth;
use flotilla_storage::store::CheckpointHandle;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::atomic::{
    AtomicBool, AtomicI64, AtomicU64,
    Ordering::{AcqRel, Acquire, Relaxed},
};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

/// The shares of logs are computed from at most this. Followers always keep a part of theirs, and every start reads it.
const LOG_SHARED_BYTES_MAX: u64 = 1 << 30;

/// Records that each group may have beyond the node's limit. A replica waits for as many entries before it compacts
/// them, so the logs of many slow shards would otherwise displace those of busy ones.
const RECORDS_PER_GROUP: u64 = 1_024;

/// All log caches together may hold the node's memory budget divided by this, and a quarter of that
/// when the budget is nearly used up.
const LOG_CACHES_PART: u64 = 8;

/// The limits for the cache of a single log.
const LOG_CACHE_BYTES_MIN: u64 = 16 << 10;
const LOG_CACHE_BYTES_MAX: u64 = 1 << 20;

/// The longest time for which one refill grants write allowance, however long the lane has paused.
const REFILL_MAX: Duration = Duration::from_millis(100);

/// The state from which the permitted write rate is derived.
struct WriteRate {
    throttle: Throttle,
    refilled_at: Instant,
}

impl WriteRate {
    fn new() -> WriteRate {
        let throttle = Throttle::new();
        WriteRate { throttle, refilled_at: Instant::now() }
    }
}

/// The memory accounts and metrics to which the load of all groups is reported.
struct Accounts {
    budget: Budget,
    memtables: Account,
    log_caches: Account,
    metrics: ShardMetrics,
    journal: Arc<JournalHealth>,
    checkpoints: Option<CheckpointHandle>,
    /// Bytes of merged memtables, as last counted.
    merged_bytes: AtomicU64,
}

impl Accounts {
    /// Charges merged memtables that stay readable to the memtable account. They have a limit of
    /// their own.
    fn count_merged(&self) {
        let Some(checkpoints) = &self.checkpoints else { return };
        let bytes = checkpoints.merged_bytes();
        let before = self.merged_bytes.swap(bytes, Relaxed);
        self.memtables.add(bytes);
        self.memtables.sub(before);
    }
}

/// State that lanes and other threads share.
pub(crate) struct LanesShared {
    pub(crate) options: LaneOptions,
    pub(crate) diagnosis: Arc<Diagnosis>,
    pub(super) statuses: ArcSwap<BTreeMap<GroupId, SharedStatus>>,
    pub(super) changes: AtomicU64,
    /// Wakes the tasks in [`Lanes::changed`](super::Lanes::changed).
    pub(super) changed: tokio::sync::Notify,
    /// Lanes skip no ticks until this time.
    requests_until: AtomicU64,
    /// Overdue transactions that leaders have reported, until the router takes them.
    pub(crate) overdue: Mutex<Vec<OverdueTransaction>>,
    pub(crate) handovers: Mutex<Vec<crate::descriptor::Descriptor>>,
    halted: AtomicBool,
    on_halt: Mutex<OnHalt>,
    /// By lane: the checkpoint pressure, as last reported.
    pressure_bytes: Vec<AtomicU64>,
    freeze_round: AtomicU64,
    /// By lane: the load, as last reported.
    loads: Mutex<Vec<LaneLoad>>,
    accounts: OnceLock<Accounts>,
    stalls: Mutex<WriteStalls>,
    pub(super) is_disk_full: AtomicBool,
    pub(super) is_disk_shared: Arc<AtomicBool>,
    pub(super) accepts_data_loss: AtomicBool,
    pub(super) file_losses: Arc<FileLosses>,
    pub(super) is_disk_scarce: AtomicBool,
    is_memory_full: AtomicBool,
    /// The write allowance that all replicas share; `write_rate` determines its refills.
    write_account: Arc<WriteAccount>,
    write_rate: Mutex<WriteRate>,
    log_share_bytes: AtomicU64,
    pub(super) log_retain_bytes: AtomicU64,
    log_cache_bytes_max: AtomicU64,
    is_cache_over: AtomicBool,
    /// See [`Lanes::limit_watch_history`](super::Lanes::limit_watch_history).
    pub(super) history_usage: Arc<HistoryUsage>,
    /// See [`Lanes::limit_log_records`](super::Lanes::limit_log_records).
    pub(super) log_records_max: AtomicU64,
    pub(super) log_budget: Arc<LogBudget>,
    /// True if this node runs on an old copy of its data, so that its replicas must not participate
    /// in their groups.
    is_old_copy: AtomicBool,
    /// Offsets in milliseconds from this node's monotonic clock to the two median wall clocks of
    /// the nodes.
    middle_ms: [AtomicI64; 2],
    /// Reasons why this node must not lead.
    pub(super) forbidden: Reasons,
    /// Reasons to prefer other nodes as leaders.
    pub(super) reluctant: Reasons,
    /// Receives the events that create and remove replicas while the node runs.
    lifecycle_events: OnceLock<Arc<dyn LifecycleEvents>>,
}

/// The reason for a halt, and the hook to call.
#[derive(Default)]
struct OnHalt {
    reason: Option<String>,
    hook: Option<Box<dyn Fn(&str) + Send + Sync>>,
}

impl OnHalt {
    fn notify(&self) {
        if let (Some(reason), Some(hook)) = (&self.reason, &self.hook) {
            hook(reason);
        }
    }
}

impl LanesShared {
    pub(super) fn new(options: LaneOptions) -> LanesShared {
        LanesShared {
            options,
            diagnosis: Arc::default(),
            statuses: ArcSwap::default(),
            changes: AtomicU64::new(0),
            changed: tokio::sync::Notify::new(),
            requests_until: AtomicU64::new(0),
            overdue: Mutex::default(),
            handovers: Mutex::default(),
            halted: AtomicBool::new(false),
            on_halt: Mutex::default(),
            pressure_bytes: (0..options.lanes).map(|_| AtomicU64::new(0)).collect(),
            freeze_round: AtomicU64::new(0),
            loads: Mutex::new(vec![LaneLoad::default(); options.lanes]),
            accounts: OnceLock::new(),
            stalls: Mutex::default(),
            is_disk_full: AtomicBool::new(false),
            is_disk_shared: Arc::default(),
            accepts_data_loss: AtomicBool::new(false),
            file_losses: Arc::default(),
            is_disk_scarce: AtomicBool::new(false),
            is_memory_full: AtomicBool::new(false),
            write_account: Arc::default(),
            write_rate: Mutex::new(WriteRate::new()),
            log_share_bytes: AtomicU64::new(options.log_retain_bytes),
            log_retain_bytes: AtomicU64::new(options.log_retain_bytes),
            log_cache_bytes_max: AtomicU64::new(LOG_CACHE_BYTES_MAX),
            history_usage: Arc::new(HistoryUsage::new(options.lanes)),
            log_records_max: AtomicU64::new(u64::MAX),
            log_budget: Arc::default(),
            is_cache_over: AtomicBool::new(false),
            is_old_copy: AtomicBool::new(false),
            middle_ms: [const { AtomicI64::new(NOT_COMPARED) }; 2],
            forbidden: Reasons::default(),
            reluctant: Reasons::default(),
            lifecycle_events: OnceLock::new(),
        }
    }

    /// Sets the receiver of the events that create and remove replicas. Only the first call counts.
    pub(crate) fn set_lifecycle(&self, lifecycle_events: Arc<dyn LifecycleEvents>) {
        let _ = self.lifecycle_events.set(lifecycle_events);
    }

    /// The receiver of the events that create and remove replicas; `None` if none was set.
    pub(crate) fn lifecycle_events(&self) -> Option<&Arc<dyn LifecycleEvents>> {
        self.lifecycle_events.get()
    }

    /// Sets the accounts and metrics for the load of lanes.
    pub(super) fn set_accounts(
        &self,
        budget: &Budget,
        metrics: &ShardMetrics,
        journal: Arc<JournalHealth>,
        checkpoints: Option<CheckpointHandle>,
    ) {
        let accounts = Accounts {
            budget: budget.clone(),
            memtables: budget.account(Part::Memtables),
            log_caches: budget.account(Part::LogCaches),
            metrics: metrics.clone(),
            journal,
            checkpoints,
            merged_bytes: AtomicU64::new(0),
        };
        assert!(self.accounts.set(accounts).is_ok(), "lanes are opened once");
    }

    pub(super) fn count_direct_read(&self) {
        self.accounts.get().inspect(|accounts| accounts.metrics.reads_by_lease.inc());
    }

    pub(super) fn expired_keys(&self) -> u64 {
        self.accounts.get().map_or(0, |accounts| accounts.metrics.expired_keys.get())
    }

    pub(super) fn journal(&self) -> Option<&JournalHealth> {
        self.accounts.get().map(|accounts| &*accounts.journal)
    }

    pub(crate) fn is_halted(&self) -> bool {
        self.halted.load(Acquire)
    }

    pub(crate) fn halt(&self, reason: &str) {
        if !self.halted.swap(true, AcqRel) {
            tracing::error!(reason, "the node stops itself");
            let mut on_halt = self.on_halt.lock();
            on_halt.reason = Some(reason.to_owned());
            on_halt.notify();
        }
    }

    /// Calls `hook` with the reason when the node halts, or now if it has halted. The first hook
    /// counts.
    pub(super) fn on_halt(&self, hook: impl Fn(&str) + Send + Sync + 'static) {
        let mut on_halt = self.on_halt.lock();
        if on_halt.hook.is_none() {
            on_halt.hook = Some(Box::new(hook));
            on_halt.notify();
        }
    }

    /// Makes replicas visible to other threads. Each call copies the list of all.
    pub(crate) fn publish(&self, entries: &[SharedStatus]) {
        self.statuses.rcu(|statuses| {
            let mut statuses = BTreeMap::clone(statuses);
            statuses.extend(entries.iter().map(|entry| (entry.descriptor.group, entry.clone())));
            statuses
        });
        self.note_change();
    }

    /// See [`Lanes::changes`](super::Lanes::changes). To be called after the change is visible.
    pub(crate) fn note_change(&self) {
        self.changes.fetch_add(1, AcqRel);
        self.changed.notify_waiters();
    }

    /// Removes the published status of the replica of `group`, which has stopped.
    pub(crate) fn withdraw(&self, group: GroupId) {
        self.log_budget.withdraw(group);
        self.statuses.rcu(|statuses| {
            let mut statuses = BTreeMap::clone(statuses);
            statuses.remove(&group);
            statuses
        });
        self.note_change();
    }

    /// The node's data is an old copy: lanes notify their replicas at the next tick.
    pub(crate) fn mark_old_copy(&self, reason: &str) {
        if !self.is_old_copy.swap(true, Relaxed) {
            tracing::error!("this node takes part in no group any more: {reason}");
        }
    }

    pub(crate) fn is_old_copy(&self) -> bool {
        self.is_old_copy.load(Relaxed)
    }

    pub(crate) fn may_lead(&self) -> bool {
        !self.forbidden.is_any()
    }

    pub(crate) fn is_reluctant(&self) -> bool {
        self.reluctant.is_any()
    }

    /// Sets the offset of this node's wall clock: it is `behind_ms` behind the two median wall
    /// clocks of the nodes. The medians are extrapolated with the monotonic clock until the next
    /// call, so that jumps of this node's wall clock do not matter.
    pub(super) fn set_wall_clocks(&self, behind_ms: [i64; 2]) {
        let offset_ms = clock::wall_ms().cast_signed() - steady_ms(clock::now());
        for (cell, behind_ms) in self.middle_ms.iter().zip(behind_ms) {
            cell.store(offset_ms.saturating_add(behind_ms), Relaxed);
        }
    }

    /// The current conditions of the node.
    pub(crate) fn conditions(&self, time: Time, wall_ms: u64) -> Conditions {
        let middle_ms = self.middle_ms.each_ref().map(|cell| cell.load(Relaxed));
        let now_ms = steady_ms(time) - wall_ms.cast_signed();
        // The two cells are read separately: they may belong to different comparisons.
        let earlier_first = |[one, other]: [i64; 2]| [one.min(other), one.max(other)];
        let behind_ms =
            || earlier_first(middle_ms.map(|middle_ms| middle_ms.saturating_add(now_ms)));
        Conditions {
            wall_behind_ms: (!middle_ms.contains(&NOT_COMPARED)).then(behind_ms),
            is_disk_full: self.is_disk_full.load(Relaxed),
            is_disk_scarce: self.is_disk_scarce.load(Relaxed),
            is_memory_full: self.is_memory_full.load(Relaxed),
            log_share_bytes: self.log_share_bytes.load(Relaxed),
            log_keep_bytes: u64::MAX,
            log_cache_bytes_max: self.log_cache_bytes_max.load(Relaxed),
        }
    }

    /// True while all replicas together keep more log for followers than they should.
    pub(crate) fn must_trim(&self) -> bool {
        self.log_budget.is_tight() || self.is_cache_over.load(Relaxed)
    }

    /// Records that a lane has had requests, so that no lane skips ticks before `until`.
    pub(crate) fn expect_requests(&self, until: Time) {
        self.requests_until.fetch_max(until.0, Relaxed);
    }

    pub(crate) fn expects_requests(&self, now: Time) -> bool {
        now.0 < self.requests_until.load(Relaxed)
    }

    pub(crate) fn freeze_round(&self) -> u64 {
        self.freeze_round.load(Acquire)
    }

    /// The write allowance that all replicas of the node share.
    pub(crate) fn write_account(&self) -> Arc<WriteAccount> {
        self.write_account.clone()
    }

    /// Refills the node's write allowance for the time until the next tick.
    fn refill_account(&self, sum: &LaneLoad) {
        let checkpoints = self.accounts.get().and_then(|accounts| accounts.checkpoints.as_ref());
        let Some(checkpoints) = checkpoints else { return };
        let progress = checkpoints.progress();
        let mut rate = self.write_rate.lock();
        let now = Instant::now();
        let elapsed = now.saturating_duration_since(rate.refilled_at);
        rate.refilled_at = now;
        rate.throttle.measure(elapsed, checkpoints.is_merging(), progress.written_bytes());
        let (commit_written_bytes, commit_left_bytes) = progress.commit_bytes();
        let bytes_per_second = rate.throttle.writes(&MemtableFill {
            limit_bytes: self.options.memtable_bytes_max,
            held_bytes: sum.memtable_bytes,
            pressure_bytes: sum.pressure_bytes,
            commit_written_bytes,
            commit_left_bytes,
        });
        let elapsed = elapsed.min(REFILL_MAX).as_secs_f64();
        self.write_account.refill(bytes_per_second.map(|bytes| (bytes as f64 * elapsed) as u64));
    }

    /// Records the load of a lane's groups. It excludes the checkpoint pressure of memtables that
    /// are being frozen now.
    pub(crate) fn report(&self, lane: usize, load: LaneLoad) {
        self.report_pressure(lane, load.pressure_bytes);
        let mut loads = self.loads.lock();
        let before = std::mem::replace(&mut loads[lane], load);
        if let Some(accounts) = self.accounts.get() {
            accounts.memtables.add(load.memtable_bytes);
            accounts.memtables.sub(before.memtable_bytes);
            accounts.log_caches.add(load.log_cache_bytes);
            accounts.log_caches.sub(before.log_cache_bytes);
        }
        if lane == 0 {
            let sum = loads.iter().fold(LaneLoad::default(), |sum, load| sum + *load);
            drop(loads);
            self.update_conditions(sum);
        }
    }

    fn review_logs(&self, sum: &LaneLoad) {
        let records =
            self.log_records_max.load(Relaxed).saturating_add(sum.groups * RECORDS_PER_GROUP);
        // While the journal's files are too large and too dense, logs get little more than half of them. A third is then dead,
        // and can be freed.
        let of_files = self
            .journal()
            .and_then(JournalHealth::oversized)
            .map_or(u64::MAX, |bytes| bytes / 9 * 5);
        let bytes = self.log_retain_bytes.load(Relaxed).min(of_files);
        self.log_share_bytes.store(bytes.min(LOG_SHARED_BYTES_MAX) / sum.groups.max(1), Relaxed);
        self.log_budget.review([sum.log_bytes, sum.log_records], sum.groups, [bytes, records]);
    }

    /// Derives the conditions of the node from the load of all lanes.
    fn update_conditions(&self, sum: LaneLoad) {
        // Repeatedly overwritten rows take no more memory, but their log grows.
        let waiting_bytes = sum.memtable_bytes.max(sum.pressure_bytes);
        self.is_memory_full
            .store(waiting_bytes > full_bytes(self.options.memtable_bytes_max), Relaxed);
        self.refill_account(&sum);
        self.review_logs(&sum);
        let Some(accounts) = self.accounts.get() else { return };
        accounts.metrics.log_bytes.set(i64::try_from(sum.log_bytes).unwrap_or(i64::MAX));
        let history_bytes = i64::try_from(self.history_usage.bytes()).unwrap_or(i64::MAX);
        accounts.metrics.watch_history_bytes.set(history_bytes);
        let stalled =
            self.stalls.lock().observe(Instant::now(), sum.stalled, &self.diagnosis.events);
        accounts.metrics.writes_stalled.set(i64::try_from(sum.stalled).unwrap_or(i64::MAX));
        accounts.metrics.writes_stalled_seconds.inc_by(stalled.as_secs_f64());
        accounts.count_merged();
        let budget = &accounts.budget;
        budget.sample(Instant::now());
        accounts.metrics.show(budget);
        let pressed = budget.total_bytes() > budget.bytes_max() / 4 * 3;
        let part = if pressed { LOG_CACHES_PART * 4 } else { LOG_CACHES_PART };
        let is_over = sum.log_cache_bytes > budget.bytes_max() / part;
        self.is_cache_over.store(is_over, Relaxed);
        let bytes_max = self.log_cache_bytes_max.load(Relaxed);
        let bytes_max = if is_over { bytes_max / 2 } else { bytes_max * 2 };
        let bytes_max = bytes_max.clamp(LOG_CACHE_BYTES_MIN, LOG_CACHE_BYTES_MAX);
        self.log_cache_bytes_max.store(bytes_max, Relaxed);
    }

    /// Starts a new round of freezes when memtables are full. While a checkpoint runs, they may grow to
    /// twice their limit first: a store that cannot keep up gets fewer and larger checkpoints.
    fn report_pressure(&self, lane: usize, pressure_bytes: u64) {
        self.pressure_bytes[lane].store(pressure_bytes, Relaxed);
        let total: u64 = self.pressure_bytes.iter().map(|bytes| bytes.load(Relaxed)).sum();
        let checkpoints = self.accounts.get().and_then(|accounts| accounts.checkpoints.as_ref());
        let is_merging = checkpoints.is_some_and(|checkpoints| checkpoints.is_merging());
        let bytes_max = self.options.memtable_bytes_max;
        if total >= if is_merging { bytes_max.saturating_mul(2) } else { bytes_max } {
            // Reset the pressure: lanes report theirs again once they have frozen their largest
            // memtables.
            self.pressure_bytes.iter().for_each(|bytes| bytes.store(0, Relaxed));
            self.freeze_round.fetch_add(1, AcqRel);
        }
    }
}

/// Wall clocks have not been compared yet.
const NOT_COMPARED: i64 = i64::MIN;

fn steady_ms(time: Time) -> i64 {
    (time.0 / 1_000_000).cast_signed()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shared(lanes: usize) -> LanesShared {
        LanesShared::new(LaneOptions {
            lanes,
            tick_interval: Duration::from_millis(20),
            heartbeat_interval: Duration::from_millis(60),
            election_timeout: Duration::from_millis(300),
            memtable_bytes_max: 100,
            checkpoint_age_max: Duration::from_secs(3600),
            log_retain_bytes: 1000,
        })
    }

    fn pressure(pressure_bytes: u64) -> LaneLoad {
        LaneLoad { pressure_bytes, ..LaneLoad::default() }
    }

    #[test]
    fn a_round_begins_when_memtables_are_full_and_lanes_count_again_after_it() {
        let shared = shared(2);
        shared.report(0, pressure(60));
        assert_eq!(shared.freeze_round(), 0);
        shared.report(1, pressure(60));
        assert_eq!(shared.freeze_round(), 1);
        shared.report(0, pressure(50));
        assert_eq!(shared.freeze_round(), 1, "the other lane has not frozen anything yet");
        shared.report(1, pressure(40));
        assert_eq!(shared.freeze_round(), 1);
        shared.report(1, pressure(50));
        assert_eq!(shared.freeze_round(), 2);
    }

    #[test]
    fn logs_over_the_budget_are_compacted_and_full_memtables_refuse_writes() {
        let shared = shared(2);
        let load =
            LaneLoad { groups: 2, log_bytes: 400, memtable_bytes: 150, ..LaneLoad::default() };
        shared.report(1, load);
        shared.report(0, load);
        let conditions = shared.conditions(Time(0), 0);
        assert_eq!((conditions.log_keep_bytes, conditions.log_share_bytes), (u64::MAX, 250));
        assert!(!conditions.is_memory_full && !shared.must_trim());

        shared.report(1, LaneLoad { log_bytes: 501, memtable_bytes: 151, ..load });
        shared.report(0, load);
        let conditions = shared.conditions(Time(0), 0);
        assert!(conditions.is_memory_full && shared.must_trim());
        shared.log_retain_bytes.store(32 << 30, Relaxed);
        shared.report(0, load);
        assert_eq!(
            (shared.conditions(Time(0), 0).log_share_bytes, shared.must_trim()),
            (1 << 28, false)
        );
    }

    #[test]
    fn caches_of_logs_shrink_and_grow_with_the_budget() {
        let shared = shared(1);
        let budget = Budget::new(8 << 20);
        shared.set_accounts(&budget, &ShardMetrics::new(), Arc::default(), None);
        shared.report(0, LaneLoad { log_cache_bytes: 2 << 20, ..LaneLoad::default() });
        assert_eq!(budget.part_bytes(Part::LogCaches), 2 << 20);
        assert_eq!(shared.conditions(Time(0), 0).log_cache_bytes_max, LOG_CACHE_BYTES_MAX / 2);
        assert!(shared.must_trim());
        shared.report(0, LaneLoad::default());
        assert_eq!(budget.total_bytes(), 0);
        assert_eq!(shared.conditions(Time(0), 0).log_cache_bytes_max, LOG_CACHE_BYTES_MAX);
        assert!(!shared.must_trim());
    }
}
