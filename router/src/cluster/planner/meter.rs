//! Turns the counters of the shards that a node leads into load statistics.
//!
//! Invariant: a shard's statistics describe a whole period with one leader and one range. Until a
//! new leader has measured a whole period, its predecessor's statistics stay in use.
//!
//! What is absent: clocks, and sending the statistics.

use super::policy::Policy;
use crate::metadata::load_stats::{DeclinedOrders, ShardStats};
use flotilla_shard::GroupId;
use flotilla_shard::lanes::ShardCounters;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// The write rate is averaged over about this many periods. It triggers replica moves, which a
/// burst does not justify.
const WRITES_PERIODS: u64 = 16;

/// After an order has failed, the shard declines orders of that kind for this many periods.
const DECLINED_PERIODS: u32 = 6;

/// The backoff quadruples after each handover that stops halfway, at most this many times in a row.
const STOPS_MAX: u32 = 5;

/// Measures the shards that one node leads.
#[derive(Debug)]
pub struct Meter {
    policy: Policy,
    shards: BTreeMap<GroupId, ShardMeter>,
}

#[derive(Debug)]
struct ShardMeter {
    /// The start of the current period. `start` has the counters at that time.
    since: Instant,
    start: ShardCounters,
    /// `None` until the first period has ended.
    figures: Option<ShardStats>,
    small_since: Option<Instant>,
    declined: DeclinedOrders,
    declined_until: Instant,
    /// The number of handovers that stopped halfway since the last complete one, and the end of the
    /// resulting backoff.
    stops: Option<(u32, Instant)>,
    /// Set if the shard is too large but has a single key: the time at which to count its keys
    /// again.
    single_key: Option<Instant>,
}

impl Meter {
    /// A meter that has seen no shard.
    pub fn new(policy: Policy) -> Meter {
        Meter { policy, shards: BTreeMap::new() }
    }

    /// Takes the counters of all locally led shards, ordered by group, and returns the load
    /// statistics that have changed. `inherited` returns a shard's statistics from its previous
    /// leader.
    pub fn measure(
        &mut self,
        now: Instant,
        readings: &[ShardCounters],
        inherited: impl Fn(GroupId) -> Option<ShardStats>,
    ) -> Vec<ShardStats> {
        self.shards.retain(|group, _| readings.binary_search_by_key(group, |it| it.group).is_ok());
        let mut changed = Vec::new();
        for reading in readings {
            let shard = self.shards.entry(reading.group).or_insert(ShardMeter::new(now, *reading));
            if shard.start.version != reading.version || reading.is_handing_over {
                (shard.since, shard.start) = (now, *reading);
            }
            let before = shard.figures;
            if now.duration_since(shard.since) >= self.policy.period {
                let earlier = before.or_else(|| inherited(reading.group)).unwrap_or_default();
                shard.end_period(now, *reading, earlier, &self.policy);
            }
            if now >= shard.declined_until {
                shard.declined = DeclinedOrders::default();
            }
            shard.declined.handover |= shard.stops.is_some_and(|(_, until)| now < until);
            // Clear the single-key state if the key was deleted or an operator splits the shard.
            shard
                .single_key
                .take_if(|_| reading.bytes <= self.policy.split_bytes || reading.is_handing_over);
            let declined =
                if reading.is_handing_over { DeclinedOrders::ALL } else { shard.reported() };
            shard.figures.iter_mut().for_each(|figures| figures.declined = declined);
            changed.extend(shard.figures.filter(|figures| before != Some(*figures)));
        }
        changed
    }

    /// The latest load statistics of all shards that this node leads.
    pub fn all(&self) -> Vec<ShardStats> {
        self.shards.values().filter_map(|shard| shard.figures).collect()
    }

    /// The orders that `group` declines now; `None` if it is not led here.
    pub fn declined(&self, group: GroupId) -> Option<DeclinedOrders> {
        self.shards.get(&group).map(ShardMeter::reported)
    }

    /// Records that an order for `group` has failed. `mark` adds its kind to the orders that the
    /// shard declines for a while.
    pub fn decline(
        &mut self,
        now: Instant,
        group: GroupId,
        mark: impl FnOnce(&mut DeclinedOrders),
    ) {
        if let Some(shard) = self.shards.get_mut(&group) {
            if shard.declined == DeclinedOrders::default() || now >= shard.declined_until {
                shard.declined_until = now + self.policy.period * DECLINED_PERIODS;
            }
            mark(&mut shard.declined);
        }
    }

    /// Records whether the oversized shard `group` has a single key. While it does, it declines to
    /// split.
    pub fn note_single_key(&mut self, now: Instant, group: GroupId, has_single_key: bool) {
        if let Some(shard) = self.shards.get_mut(&group) {
            shard.single_key = has_single_key.then(|| now + self.policy.period * DECLINED_PERIODS);
        }
    }

    /// The shards that had a single key a while ago and are due to have their keys counted again.
    pub fn to_recount(&self, now: Instant) -> impl Iterator<Item = GroupId> {
        let is_due = move |shard: &ShardMeter| shard.single_key.is_some_and(|at| now >= at);
        self.shards.iter().filter(move |(_, shard)| is_due(shard)).map(|(group, _)| *group)
    }

    /// Records that a split or merge of `group` stopped halfway. A retry would probably copy the
    /// same rows and fail again, and rows are unavailable while they are copied, so the backoff
    /// grows each time.
    pub fn handover_stopped(&mut self, now: Instant, group: GroupId) {
        if let Some(shard) = self.shards.get_mut(&group) {
            let stops = shard.stops.map_or(1, |(stops, _)| STOPS_MAX.min(stops + 1));
            let pause = self.policy.period * DECLINED_PERIODS * 4_u32.pow(stops);
            (shard.stops, shard.declined.handover) = (Some((stops, now + pause)), true);
        }
    }

    /// Records that a split or merge of `group` completed, which resets the backoff.
    pub fn handover_completed(&mut self, group: GroupId) {
        if let Some(shard) = self.shards.get_mut(&group) {
            shard.stops = None;
        }
    }
}

impl ShardMeter {
    fn new(now: Instant, start: ShardCounters) -> ShardMeter {
        let declined = DeclinedOrders::default();
        ShardMeter {
            since: now,
            start,
            figures: None,
            small_since: None,
            declined,
            declined_until: now,
            stops: None,
            single_key: None,
        }
    }

    /// The orders that the shard declines, as reported to the planner.
    fn reported(&self) -> DeclinedOrders {
        let DeclinedOrders { transfer, split_by_load, handover } = self.declined;
        match self.single_key {
            Some(_) => DeclinedOrders { transfer, ..DeclinedOrders::SINGLE_KEY },
            None => {
                DeclinedOrders { transfer, split_by_load: split_by_load && !handover, handover }
            }
        }
    }

    fn end_period(
        &mut self,
        now: Instant,
        reading: ShardCounters,
        earlier: ShardStats,
        policy: &Policy,
    ) {
        let elapsed = now.duration_since(self.since);
        let writes = rate(reading.written.saturating_sub(self.start.written), elapsed);
        let load = writes + rate(reading.read.saturating_sub(self.start.read), elapsed);
        let is_small = policy.is_small(reading.bytes, load);
        self.small_since = self.small_since.or(Some(self.since)).filter(|_| is_small);
        let has_stayed = |since| earlier.is_small || now - since >= policy.merge_after;
        self.figures = Some(ShardStats {
            group: reading.group,
            version: reading.version,
            bytes: reading.bytes,
            load,
            writes: earlier.writes.saturating_mul(WRITES_PERIODS - 1).saturating_add(writes)
                / WRITES_PERIODS,
            is_busy: policy.is_busy(load, earlier.is_busy),
            is_small: self.small_since.is_some_and(has_stayed),
            declined: self.declined,
        });
        (self.since, self.start) = (now, reading);
    }
}

fn rate(count: u64, elapsed: Duration) -> u64 {
    (count as f64 / elapsed.as_secs_f64()) as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One shard, and a meter that samples it every ten seconds.
    struct Watched {
        meter: Meter,
        now: Instant,
        reading: ShardCounters,
    }

    impl Watched {
        fn new() -> Watched {
            let reading = ShardCounters {
                group: GroupId(1),
                version: 1,
                bytes: 10 << 20,
                read: 0,
                written: 0,
                is_handing_over: false,
            };
            let meter = Meter::new(Policy::default());
            let mut watched = Watched { meter, now: Instant::now(), reading };
            assert_eq!(watched.run(1, 0), [], "its first period has just begun");
            watched
        }

        /// Runs `periods` periods with this `load`, and returns the statistics that were sent.
        fn run(&mut self, periods: u32, load: u64) -> Vec<ShardStats> {
            let mut sent = Vec::new();
            for _ in 0..periods {
                self.now += Duration::from_secs(10);
                self.reading.read += 10 * load;
                sent.extend(self.meter.measure(self.now, &[self.reading], |_| None));
            }
            sent
        }
    }

    #[test]
    fn an_idle_shard_is_reported_once_and_again_when_it_may_be_merged() {
        let mut watched = Watched::new();
        assert!(matches!(watched.run(359, 0)[..], [ShardStats { is_small: false, .. }]));
        assert!(matches!(watched.run(1000, 0)[..], [ShardStats { is_small: true, .. }]));
    }

    #[test]
    fn a_small_shard_with_load_is_never_reported_for_a_merge() {
        let sent = Watched::new().run(1000, 10_000);
        let [figures] = sent[..] else { panic!("{sent:?}") };
        assert_eq!((figures.load, figures.is_busy, figures.is_small), (10_000, true, false));
    }

    #[test]
    fn a_new_range_is_measured_for_a_whole_period() {
        let mut watched = Watched::new();
        watched.run(1, 30_000);
        watched.reading.version = 2;
        assert_eq!(watched.run(1, 30_000), []);
        let sent = watched.run(1, 15_000);
        assert!(matches!(sent[..], [ShardStats { version: 2, load: 15_000, .. }]), "{sent:?}");
    }

    #[test]
    fn a_shard_declines_all_orders_during_a_handover() {
        let mut watched = Watched::new();
        watched.run(1, 30_000);
        watched.reading.is_handing_over = true;
        let sent = watched.run(5, 100);
        let [figures] = sent[..] else { panic!("{sent:?}") };
        assert!(figures.load == 30_000 && figures.declined.handover && figures.declined.transfer);
    }

    #[test]
    fn the_pause_grows_with_each_handover_that_stops_until_one_is_complete() {
        let mut watched = Watched::new();
        let pause = |watched: &mut Watched| {
            watched.meter.handover_stopped(watched.now, GroupId(1));
            let has_ended = |_: &u32| {
                watched.run(1, 0);
                watched.meter.declined(GroupId(1)) == Some(DeclinedOrders::default())
            };
            (1..10_000).find(has_ended).expect("it ends")
        };
        assert_eq!([(); 6].map(|()| pause(&mut watched)), [24, 96, 384, 1536, 6144, 6144]);
        watched.meter.handover_completed(GroupId(1));
        assert_eq!(pause(&mut watched), 24);
    }

    #[test]
    fn a_large_shard_with_a_single_key_declines_splits_until_that_changes() {
        let mut watched = Watched::new();
        watched.reading.bytes = 1 << 30;
        watched.run(1, 0);
        watched.meter.note_single_key(watched.now, GroupId(1), true);
        assert_eq!(watched.meter.to_recount(watched.now).count(), 0);
        assert!(watched.run(100, 0).iter().map(|sent| sent.declined.has_single_key()).eq([true]));
        assert!(watched.meter.to_recount(watched.now).eq([GroupId(1)]));
        watched.reading.bytes = 1 << 20;
        assert!(watched.run(1, 0).iter().map(|sent| sent.declined).eq([DeclinedOrders::default()]));
    }

    #[test]
    fn a_failed_order_is_declined_for_a_minute() {
        let mut watched = Watched::new();
        watched.run(1, 0);
        watched.meter.decline(watched.now, GroupId(1), |declined| declined.handover = true);
        assert!(watched.run(5, 0).iter().map(|sent| sent.declined.handover).eq([true]));
        assert!(watched.run(1, 0).iter().map(|sent| sent.declined.handover).eq([false]));
    }
}
