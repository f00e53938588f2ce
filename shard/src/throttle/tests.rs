//! Throttled writes over a simulated store.

use super::{MemtableFill, Throttle, WriteAccount, WriteShare};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

const TICK: Duration = Duration::from_millis(20);
const MIB: u64 = 1 << 20;
const LIMIT: u64 = 256 * MIB;

/// The fraction of a commit's time that merging rows takes. Its memory is freed only when it ends.
const ROWS_PART: f64 = 0.8;

/// A shard whose clients offer the same number of writes at each tick.
#[derive(Default)]
struct Shard {
    offered: usize,
    write_bytes: u64,
    /// The tick in which each waiting write has arrived.
    waiting: VecDeque<u64>,
    active_bytes: u64,
    share: WriteShare,
    written_bytes: u64,
    longest_wait: u64,
}

impl Shard {
    fn new(offered: usize, write_bytes: u64) -> Shard {
        Shard { offered, write_bytes, ..Shard::default() }
    }

    fn write(&mut self, tick: u64) {
        self.waiting.extend(std::iter::repeat_n(tick, self.offered));
        self.share.renew();
        while let Some(since) = self.waiting.front()
            && self.share.allows_writes()
        {
            self.longest_wait = self.longest_wait.max(tick - since);
            self.waiting.pop_front();
            self.share.take(1, self.write_bytes);
            self.active_bytes += self.write_bytes + 200;
            self.written_bytes += self.write_bytes + 200;
        }
    }
}

/// A node whose store writes one commit at a time.
struct Node {
    shards: Vec<Shard>,
    account: Arc<WriteAccount>,
    throttle: Throttle,
    store_rate: f64,
    frozen: VecDeque<u64>,
    commit_done: f64,
    written_total: u64,
    held_max: u64,
    tick: u64,
}

impl Node {
    fn new(mut shards: Vec<Shard>, store_rate: f64) -> Node {
        let account = Arc::<WriteAccount>::default();
        shards.iter_mut().for_each(|shard| shard.share = WriteShare::of(Arc::clone(&account)));
        Node {
            shards,
            account,
            throttle: Throttle::new(),
            store_rate,
            frozen: VecDeque::new(),
            commit_done: 0.0,
            written_total: 0,
            held_max: 0,
            tick: 0,
        }
    }

    /// Freezes the largest memtables, as lanes do.
    fn freeze(&mut self) {
        let active: u64 = self.shards.iter().map(|shard| shard.active_bytes).sum();
        if active < if self.frozen.is_empty() { LIMIT } else { 2 * LIMIT } {
            return;
        }
        self.shards.sort_by_key(|shard| std::cmp::Reverse(shard.active_bytes));
        let mut frozen = 0;
        for shard in &mut self.shards {
            if frozen < active / 8 {
                frozen += shard.active_bytes;
                self.frozen.push_back(std::mem::take(&mut shard.active_bytes));
            }
        }
    }

    /// Returns the written and the unwritten bytes of the running commit.
    fn merge(&mut self) -> (u64, u64) {
        let Some(commit) = self.frozen.front().copied() else { return (0, 0) };
        let before = self.commit_counted(commit);
        self.commit_done += self.store_rate * TICK.as_secs_f64();
        if self.commit_done >= commit as f64 {
            self.written_total += commit - before;
            self.commit_done = 0.0;
            self.frozen.pop_front();
            return (0, self.frozen.front().copied().unwrap_or(0));
        }
        let counted = self.commit_counted(commit);
        self.written_total += counted - before;
        (counted, commit - counted)
    }

    fn commit_counted(&self, commit: u64) -> u64 {
        self.commit_done.min(commit as f64 * ROWS_PART) as u64
    }

    fn step(&mut self) {
        self.tick += 1;
        for shard in &mut self.shards {
            shard.write(self.tick);
        }
        self.freeze();
        let is_busy = !self.frozen.is_empty();
        let (commit_written_bytes, commit_left_bytes) = self.merge();
        let pressure_bytes = self.shards.iter().map(|shard| shard.active_bytes).sum();
        let held_bytes = pressure_bytes + self.frozen.iter().sum::<u64>();
        self.held_max = self.held_max.max(held_bytes);
        self.throttle.measure(TICK, is_busy, self.written_total);
        let fill = MemtableFill {
            limit_bytes: LIMIT,
            held_bytes,
            pressure_bytes,
            commit_written_bytes,
            commit_left_bytes,
        };
        let rate = self.throttle.writes(&fill);
        self.account.refill(rate.map(|rate| (rate as f64 * TICK.as_secs_f64()) as u64));
    }

    /// The shards that offer few writes. Only the busy shards are expected to wait.
    fn quiet(&self) -> impl Iterator<Item = &Shard> {
        self.shards.iter().filter(|shard| shard.offered <= 2)
    }

    fn written(&self) -> u64 {
        self.shards.iter().map(|shard| shard.written_bytes).sum()
    }
}

fn fill(held_mib: u64, commit_written_mib: u64, commit_left_mib: u64) -> MemtableFill {
    MemtableFill {
        limit_bytes: 100 * MIB,
        held_bytes: held_mib * MIB,
        pressure_bytes: 0,
        commit_written_bytes: commit_written_mib * MIB,
        commit_left_bytes: commit_left_mib * MIB,
    }
}

#[test]
fn writes_slow_down_as_memtables_fill() {
    let mut throttle = Throttle::new();
    (1..=1000).for_each(|tick| throttle.measure(TICK, true, tick * MIB));
    let rate_mib = |fill| throttle.writes(&fill).map(|rate| (rate as f64 / MIB as f64).round());
    assert!((throttle.store_rate() / MIB as f64 - 50.0).abs() < 3.0);
    assert_eq!(rate_mib(fill(100, 0, 0)), None);
    assert!(rate_mib(fill(110, 0, 10)) > Some(500.0));
    let balanced = rate_mib(fill(187, 0, 10)).expect("paced");
    assert!((balanced - 50.0).abs() < 5.0, "as much as the store writes: {balanced}");
    assert!(rate_mib(fill(275, 0, 10)) <= Some(3.0), "the reserve");
    // Bytes that the running commit has written raise the write rate as if freed, but their memory
    // is still held, so the rate stays low near the maximum.
    assert!(rate_mib(fill(230, 60, 20)) > Some(50.0));
    assert!(rate_mib(fill(275, 200, 20)) <= Some(3.0));
    assert_eq!(rate_mib(fill(300, 0, 0)), Some(0.0));
}

#[test]
fn rows_that_are_overwritten_again_and_again_are_paced_by_their_log() {
    let fill = MemtableFill { pressure_bytes: 270 * MIB, ..fill(10, 0, 0) };
    assert!(Throttle::new().writes(&fill) < Some(4 * MIB));
}

#[test]
fn the_largest_value_passes_and_is_paid_for_afterwards() {
    let account = Arc::<WriteAccount>::default();
    let [mut share, mut other] = [(); 2].map(|()| WriteShare::of(Arc::clone(&account)));
    account.refill(Some(100_000));
    share.renew();
    assert!(share.allows_writes());
    share.take(1, 8 * MIB);
    assert!(!share.allows_writes() && share.allows_releases(), "a lock can be released");
    other.renew();
    assert!(other.allows_writes(), "other shards have their own parts");
    let ticks = (1..).find(|_| {
        account.refill(Some(100_000));
        share.renew();
        share.allows_writes()
    });
    assert!(ticks <= Some(84), "{ticks:?}");
}

/// Writes of a hundred quiet shards do not wait for a busy one.
#[test]
fn a_busy_shard_slows_only_itself() {
    let mut shards: Vec<Shard> = (0..100).map(|_| Shard::new(1, 200)).collect();
    shards.push(Shard::new(500, 10_000));
    let mut node = Node::new(shards, 50.0 * MIB as f64);
    for _ in 0..3_000 {
        node.step();
        node.shards.iter_mut().for_each(|shard| shard.waiting.truncate(1000));
    }
    assert!(node.quiet().all(|shard| shard.longest_wait <= 1));
    assert!(node.held_max <= 3 * LIMIT, "{} MiB", node.held_max / MIB);
    let used = node.written() as f64 / (node.store_rate * 60.0);
    assert!(used > 0.9, "the store was busy for {used} of the time");
}

/// Any load on any store: memory stays below its bound, writes never stop, and no shard starves.
#[test]
fn memory_is_bounded_and_no_shard_starves() {
    for seed in 0..40 {
        let mut random = SmallRng::seed_from_u64(seed);
        let (quiet, busy) = (random.random_range(1..100), random.random_range(1..20));
        let mut shards: Vec<Shard> = (0..quiet).map(|_| Shard::new(1, 100)).collect();
        shards.extend((0..busy).map(|_| {
            let bytes = [10_000, 100_000, MIB, 8 * MIB][random.random_range(0..4)];
            let offered = random.random_range(1..8 * MIB / busy) / bytes;
            Shard::new(3 + offered as usize, bytes)
        }));
        let mut node = Node::new(shards, 0.0);
        for tick in 0..1_500 {
            if tick % 300 == 0 {
                node.store_rate = f64::from(random.random_range(5..100)) * MIB as f64;
            }
            node.step();
            // Clients give up: the queues stay short.
            node.shards.iter_mut().for_each(|shard| shard.waiting.truncate(1000));
        }
        // Each busy shard may exceed its share of the write allowance by one value.
        let held = node.held_max / MIB;
        assert!(held <= 768 + 8 * busy, "seed {seed}: {held} MiB");
        let longest = node.quiet().map(|shard| shard.longest_wait).max();
        assert!(longest <= Some(5), "seed {seed}: {longest:?} ticks");
    }
}
