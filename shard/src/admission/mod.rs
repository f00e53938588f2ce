//! Admission control: accounts for the memory that a node reserves for requests, and for the memory
//! that requests cause elsewhere.
//!
//! Mailboxes, channels and caches have no bounds of their own: everything in them was paid for at
//! admission, so they are bounded together, and no queue refuses an admitted request. Later it can
//! be refused only for other reasons: by its replica, for example while the disk is full
//! (`replica::writes`), or because its response is large (`replica::reads::responses`).
//!
//! Memory that grows elsewhere because of requests (caches of logs, outboxes, replies that a slow
//! client has not read) is counted in accounts, and stops admission when the total is too large.
//!
//! Two rules limit admission: bytes, to bound memory, and time, so that admitted requests are
//! finished soon and others may pass those that wait ([`Pace`]). A request that finds no room waits
//! for its turn ([`queue`]).
//!
//! Both rules apply on the node whose client sent the request. The node that leads the shard only
//! bounds the memory of forwarded requests: the pace at which it serves them already limits them.
//!
//! Invariants:
//!
//! * A permit is granted only while permits and accounts together stay within the maximum, except
//!   that a single request is admitted when there is no other of this node's clients (else a large one
//!   could never be served).
//! * A request is admitted only while permits hold less than the node finishes in the stated time, or
//!   than the floor. Groups that finish nothing while others do are left out: each holds little, and
//!   what they hold does not delay other groups.
//! * Permits of one group never hold more than is left free, of bytes and of time: one hot shard
//!   leaves room for others.
//! * A permit returns its bytes exactly once, when it is dropped.
//! * Memtables are counted, but have a limit of their own: their contents wait for a checkpoint,
//!   not for a reply.
//!
//! What is absent: Raft traffic (its windows are bounded in `flotilla_raft`), and clocks (a lane passes
//! the time in).

mod calls;
mod pace;
pub mod queue;
mod replies;

pub(crate) use calls::Reservation;
pub use pace::Pace;
pub(crate) use replies::LARGE_REPLY_BYTES;
pub use replies::{ExpectedReply, OutgoingReply, ReplyOrder, ReplyTurn};

#[doc(hidden)]
pub use crate::compat::in_admission::*;

use flotilla_storage::GroupId;
use pace::{STUCK_WINDOWS, Throughput, WINDOW_MIN};
use parking_lot::Mutex;
use queue::Queue;
use std::sync::Arc;
use std::sync::atomic::{
    AtomicBool, AtomicU64,
    Ordering::{AcqRel, Relaxed, SeqCst},
};
use std::time::Instant;

/// The parts of a node that hold memory on behalf of requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Part {
    /// Admitted requests without a reply.
    Admitted,
    /// Tails of logs that all replicas keep in memory.
    LogCaches,
    /// Messages that wait for their connection.
    Outboxes,
    /// Replies that clients have not read, and requests that arrived meanwhile.
    Replies,
    /// Rows that reads have collected and not yet returned.
    Reads,
    /// Sizable replies that connections have requested and will hold soon. Not part of the total.
    Expected,
    /// Rows in memory above the store. Not part of the total.
    Memtables,
}

impl Part {
    /// All parts, in a fixed order.
    pub const ALL: [Part; 7] = [
        Part::Admitted,
        Part::LogCaches,
        Part::Outboxes,
        Part::Replies,
        Part::Reads,
        Part::Expected,
        Part::Memtables,
    ];

    /// The name in metrics.
    pub fn as_str(self) -> &'static str {
        match self {
            Part::Admitted => "door",
            Part::LogCaches => "log_caches",
            Part::Outboxes => "outboxes",
            Part::Replies => "replies",
            Part::Reads => "reads",
            Part::Expected => "expected",
            Part::Memtables => "memtables",
        }
    }
}

/// Number of counters that the groups share. Groups that share one also share its allowance.
const GROUP_COUNTERS: usize = 1024;

/// The group index of a permit without a group.
const NO_GROUP: u32 = u32::MAX;

/// The group index of a permit for a request that another node has admitted.
const FORWARDED: u32 = u32::MAX - 1;

/// A stuck group may hold `Pace::bytes_min` divided by this.
const STUCK_PART: u64 = 8;

/// The rule by which a request was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    /// Memory is used up.
    Bytes,
    /// The requests admitted before take too long to finish.
    Time,
    /// The request's group has used its share of the budget.
    Group,
}

impl Rule {
    /// All rules, in a fixed order.
    pub const ALL: [Rule; 3] = [Rule::Bytes, Rule::Time, Rule::Group];

    /// The name in metrics.
    pub fn as_str(self) -> &'static str {
        match self {
            Rule::Bytes => "bytes",
            Rule::Time => "time",
            Rule::Group => "group",
        }
    }
}

/// A node's memory budget. Clones share it.
#[derive(Clone, Debug)]
pub struct Budget {
    shared: Arc<BudgetShared>,
}

#[derive(Debug)]
struct BudgetShared {
    parts: [AtomicU64; Part::ALL.len()],
    groups: Vec<GroupUsage>,
    bytes_max: u64,
    /// The time limit for work in flight. `None`: only the byte limit applies.
    pace: Option<Pace>,
    /// Number of outstanding permits.
    requests: AtomicU64,
    /// Bytes of permits whose requests were served, since the start.
    finished_bytes: AtomicU64,
    /// Bytes that may be in flight, as last measured.
    limit_bytes: AtomicU64,
    /// Bytes held by stuck groups, as last measured.
    stuck_bytes: AtomicU64,
    /// Bytes of requests that other nodes have admitted.
    forwarded_bytes: AtomicU64,
    refusals: [AtomicU64; Rule::ALL.len()],
    sampler: Mutex<Sampler>,
    /// Number of requests in `queue`, readable without locking the queue.
    waiting: AtomicU64,
    /// Bytes of the requests in `queue`.
    waiting_bytes: AtomicU64,
    queue: Mutex<Queue>,
    calls: Mutex<calls::CallMemory>,
    replies: replies::ReplyMemory,
}

/// The admission counters of one group, or of several groups that share the counters.
#[derive(Debug, Default)]
struct GroupUsage {
    held_bytes: AtomicU64,
    /// The group has finished a request since the last sample.
    moved: AtomicBool,
    is_stuck: AtomicBool,
}

/// State between samples.
#[derive(Debug, Default)]
struct Sampler {
    at: Option<Instant>,
    finished_bytes: u64,
    throughput: Throughput,
    /// For each group: consecutive windows without anything finished although there was work.
    still: Vec<u8>,
}

impl BudgetShared {
    fn part(&self, part: Part) -> &AtomicU64 {
        &self.parts[part as usize]
    }

    /// Bytes of all accounts that count towards the total.
    fn accounts_bytes(&self) -> u64 {
        [Part::LogCaches, Part::Outboxes, Part::Replies, Part::Reads]
            .into_iter()
            .map(|part| self.part(part).load(Relaxed))
            .sum()
    }

    fn count_refusals(&self, rule: Rule, count: u64) {
        self.refusals[rule as usize].fetch_add(count, Relaxed);
    }

    /// The part of `admitted_bytes` that counts against the time limit. Excludes forwarded
    /// requests, and those of stuck groups, which may wait for a quorum that never comes.
    fn moving_bytes(&self, admitted_bytes: u64) -> u64 {
        let others = self.stuck_bytes.load(Relaxed) + self.forwarded_bytes.load(Relaxed);
        admitted_bytes.saturating_sub(others)
    }

    /// Adds `bytes` to the node's admitted bytes and to those of group `number`, or changes nothing
    /// and returns the rule that forbids it.
    fn reserve(&self, number: u32, bytes: u64) -> Result<(), Rule> {
        let group = self.groups.get(number as usize);
        if let Some(group) = group.filter(|group| group.is_stuck.load(Relaxed)) {
            let held = group.held_bytes.load(Relaxed);
            let held_max = self.pace.map_or(0, |pace| pace.bytes_min / STUCK_PART);
            if held != 0 && held.saturating_add(bytes) > held_max {
                return Err(Rule::Group);
            }
        }
        let admitted = self.part(Part::Admitted);
        let before = admitted.fetch_add(bytes, SeqCst);
        let result = self.check(group, before, bytes);
        if result.is_err() {
            admitted.fetch_sub(bytes, SeqCst);
        }
        result
    }

    /// Checks whether a request of `bytes` fits on top of `before` admitted bytes, and if so
    /// charges it to its group.
    fn check(&self, group: Option<&GroupUsage>, before: u64, bytes: u64) -> Result<(), Rule> {
        let sum_bytes = before.saturating_add(self.accounts_bytes());
        // Ignore forwarded requests here: they never stop coming and have their own limit. A large
        // request that waited for a moment without any would starve, and so would all requests
        // behind it.
        let own = before.saturating_sub(self.forwarded_bytes.load(Relaxed));
        if own != 0 && sum_bytes.saturating_add(bytes) > self.bytes_max {
            return Err(Rule::Bytes);
        }
        // While few requests are in flight, the throughput-based limit does not apply.
        let requests_min = self.pace.map_or(u64::MAX, |pace| pace.requests_min);
        let free_in_time = match self.requests.load(Relaxed) < requests_min {
            true => u64::MAX,
            false => self.limit_bytes.load(Relaxed).saturating_sub(self.moving_bytes(before)),
        };
        if free_in_time == 0 {
            return Err(Rule::Time);
        }
        let Some(group) = group else { return Ok(()) };
        let held = group.held_bytes.fetch_add(bytes, Relaxed);
        // The bound applies only if the group already holds bytes, so its first request always
        // passes.
        let free = self.bytes_max.saturating_sub(sum_bytes);
        if held == 0 || held.saturating_add(bytes) <= free && held < free_in_time {
            return Ok(());
        }
        group.held_bytes.fetch_sub(bytes, Relaxed);
        Err(Rule::Group)
    }
}

fn number_of(group: GroupId) -> u32 {
    (group.0 % GROUP_COUNTERS as u64) as u32
}

impl Budget {
    /// A budget of at most `bytes_max` bytes at a time, however long requests take.
    pub fn new(bytes_max: u64) -> Budget {
        Budget::make(bytes_max, None)
    }

    /// A budget of at most `bytes_max` bytes at a time, and no more than can be finished in time.
    /// The measured limit needs regular calls of [`Budget::sample`]; without them it stays that of
    /// a cold node.
    pub fn paced(bytes_max: u64, pace: Pace) -> Budget {
        Budget::make(bytes_max, Some(pace))
    }

    fn make(bytes_max: u64, pace: Option<Pace>) -> Budget {
        let groups = (0..GROUP_COUNTERS).map(|_| GroupUsage::default()).collect();
        let limit_bytes = pace.map_or(u64::MAX, |pace| Throughput::default().limit_bytes(&pace));
        Budget {
            shared: Arc::new(BudgetShared {
                parts: Default::default(),
                groups,
                bytes_max,
                pace,
                requests: AtomicU64::new(0),
                finished_bytes: AtomicU64::new(0),
                limit_bytes: AtomicU64::new(limit_bytes),
                stuck_bytes: AtomicU64::new(0),
                forwarded_bytes: AtomicU64::new(0),
                refusals: Default::default(),
                sampler: Mutex::default(),
                waiting: AtomicU64::new(0),
                waiting_bytes: AtomicU64::new(0),
                queue: Mutex::default(),
                calls: Mutex::default(),
                replies: Default::default(),
            }),
        }
    }

    /// Takes `bytes` for a request whose group is not known; `None` if they are not available now.
    pub fn acquire(&self, bytes: u64) -> Option<Permit> {
        self.acquire_as(NO_GROUP, bytes)
    }

    /// Takes `bytes` for a request to `group`; `None` if they are not available now, or the group
    /// would hold more than is left for all others.
    pub fn acquire_for(&self, group: GroupId, bytes: u64) -> Option<Permit> {
        self.acquire_as(number_of(group), bytes)
    }

    fn acquire_as(&self, number: u32, bytes: u64) -> Option<Permit> {
        match self.shared.reserve(number, bytes) {
            Ok(()) => Some(self.permit(bytes, number)),
            Err(rule) => {
                self.shared.count_refusals(rule, 1);
                None
            }
        }
    }

    /// Takes `bytes` for a request that another node has admitted; `None` if there is no memory. A
    /// quarter of the budget is reserved for this node's clients.
    pub fn acquire_forwarded(&self, bytes: u64) -> Option<Permit> {
        let shared = &self.shared;
        let before = shared.forwarded_bytes.fetch_add(bytes, Relaxed);
        let total_bytes = self.total_bytes().saturating_add(bytes);
        if before != 0 && total_bytes > shared.bytes_max / 4 * 3 {
            shared.forwarded_bytes.fetch_sub(bytes, Relaxed);
            shared.count_refusals(Rule::Bytes, 1);
            return None;
        }
        shared.part(Part::Admitted).fetch_add(bytes, Relaxed);
        Some(Permit { shared: shared.clone(), bytes, group: FORWARDED, served: true })
    }

    /// Takes `bytes` for a retry of an admitted request whose permit was returned with the lost
    /// attempt. Never refused, because an admitted request is carried through; the bytes still
    /// count against other requests.
    pub fn carry_on(&self, group: Option<GroupId>, bytes: u64) -> Permit {
        self.shared.part(Part::Admitted).fetch_add(bytes, Relaxed);
        let number = group.map_or(NO_GROUP, number_of);
        if let Some(group) = self.shared.groups.get(number as usize) {
            group.held_bytes.fetch_add(bytes, Relaxed);
        }
        self.permit(bytes, number)
    }

    /// A permit for `bytes` that were already taken.
    fn permit(&self, bytes: u64, group: u32) -> Permit {
        self.shared.requests.fetch_add(1, Relaxed);
        Permit { shared: self.shared.clone(), bytes, group, served: true }
    }

    /// Measures the work finished since the last sample, if that sample is old enough. To be called
    /// many times a second, from any thread.
    pub fn sample(&self, now: Instant) {
        let shared = &self.shared;
        let Some(pace) = &shared.pace else { return };
        let Some(mut sampler) = shared.sampler.try_lock() else { return };
        let sampler = &mut *sampler;
        let finished_bytes = shared.finished_bytes.load(Relaxed);
        let Some(at) = sampler.at else {
            sampler.at = Some(now);
            sampler.finished_bytes = finished_bytes;
            return;
        };
        let elapsed = now.saturating_duration_since(at);
        if elapsed < WINDOW_MIN {
            return;
        }
        let finished_now = finished_bytes - sampler.finished_bytes;
        sampler.at = Some(now);
        sampler.finished_bytes = finished_bytes;
        sampler.throughput.note(elapsed, finished_now);
        shared.limit_bytes.store(sampler.throughput.limit_bytes(pace), Relaxed);
        sampler.still.resize(shared.groups.len(), 0);
        let mut stuck_bytes = 0;
        for (group, still) in shared.groups.iter().zip(&mut sampler.still) {
            let held = group.held_bytes.load(Relaxed);
            let moved = group.moved.swap(false, AcqRel);
            *still = if held == 0 || moved { 0 } else { still.saturating_add(1) };
            let is_stuck = *still >= STUCK_WINDOWS;
            if is_stuck != group.is_stuck.load(Relaxed) {
                group.is_stuck.store(is_stuck, Relaxed);
            }
            stuck_bytes += if is_stuck { held } else { 0 };
        }
        // When no group finishes anything, the node is slow, not a group.
        let stuck_bytes = if finished_now == 0 { 0 } else { stuck_bytes };
        shared.stuck_bytes.store(stuck_bytes, Relaxed);
    }

    /// Bytes that may be in flight under the time limit; `None` if the budget has no time limit.
    pub fn paced_bytes_max(&self) -> Option<u64> {
        self.shared.pace.map(|_| self.shared.limit_bytes.load(Relaxed))
    }

    /// Number of requests that `rule` has refused.
    pub fn refusals(&self, rule: Rule) -> u64 {
        self.shared.refusals[rule as usize].load(Relaxed)
    }

    /// The account in which `part` counts the bytes that it holds.
    ///
    /// # Panics
    ///
    /// For [`Part::Admitted`]: its bytes are counted by permits.
    pub fn account(&self, part: Part) -> Account {
        assert!(part != Part::Admitted, "admitted requests are counted by permits");
        Account { shared: self.shared.clone(), part }
    }

    /// Bytes held by outstanding permits.
    pub fn used_bytes(&self) -> u64 {
        self.part_bytes(Part::Admitted)
    }

    /// Bytes held by one part.
    pub fn part_bytes(&self, part: Part) -> u64 {
        self.shared.part(part).load(Relaxed)
    }

    /// Bytes of all permits and accounts that count against the maximum.
    pub fn total_bytes(&self) -> u64 {
        self.used_bytes().saturating_add(self.shared.accounts_bytes())
    }

    /// The most bytes that may be held at a time.
    pub fn bytes_max(&self) -> u64 {
        self.shared.bytes_max
    }
}

/// Counts the bytes that one part of the node holds. Clones share the count.
#[derive(Clone, Debug)]
pub struct Account {
    shared: Arc<BudgetShared>,
    part: Part,
}

impl Account {
    /// Adds `bytes` to the account.
    pub fn add(&self, bytes: u64) {
        self.shared.part(self.part).fetch_add(bytes, Relaxed);
    }

    /// Removes `bytes` from the account.
    ///
    /// # Panics
    ///
    /// If more is removed than was added.
    pub fn sub(&self, bytes: u64) {
        let before = self.shared.part(self.part).fetch_sub(bytes, Relaxed);
        assert!(before >= bytes, "{} removed more bytes than it had added", self.part.as_str());
    }

    /// Bytes held now.
    pub fn used_bytes(&self) -> u64 {
        self.shared.part(self.part).load(Relaxed)
    }
}

/// Bytes taken from a [`Budget`]. Dropping it returns them and counts them as finished work.
#[derive(Debug)]
pub struct Permit {
    shared: Arc<BudgetShared>,
    bytes: u64,
    group: u32,
    served: bool,
}

impl Permit {
    /// The budget that the permit was taken from.
    pub fn budget(&self) -> Budget {
        Budget { shared: self.shared.clone() }
    }

    /// Number of bytes taken.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Marks the request as not served (refused, lost or late), so that it does not count towards
    /// the measured throughput.
    pub fn note_unserved(&mut self) {
        self.served = false;
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let shared = &self.shared;
        if self.group == FORWARDED {
            shared.forwarded_bytes.fetch_sub(self.bytes, Relaxed);
        } else {
            shared.requests.fetch_sub(1, Relaxed);
            if self.served {
                shared.finished_bytes.fetch_add(self.bytes, Relaxed);
            }
        }
        if let Some(group) = shared.groups.get(self.group as usize) {
            group.held_bytes.fetch_sub(self.bytes, Relaxed);
            // Read before writing: the cache line then stays shared.
            if self.served && !group.moved.load(Relaxed) {
                group.moved.store(true, Relaxed);
            }
        }
        let before = shared.part(Part::Admitted).fetch_sub(self.bytes, SeqCst);
        assert!(before >= self.bytes, "more bytes were returned to a budget than were taken");
        if shared.waiting.load(SeqCst) != 0 {
            self.budget().grant_returned_bytes(self.group);
        }
    }
}

#[cfg(test)]
mod tests;
