//! The parameters of a simulated run. All of them follow from the seed, and are printed.
//!
//! What is absent: the schedule of events (`faults`).

pub mod combined;
pub mod embedding;

use std::fmt;
use std::time::Duration;

use self::combined::CombinedOptions;
use self::embedding::Embedding;
use super::random::Random;

/// With this limit the sizes of values are spread evenly over their powers of two.
pub(crate) const MIXED_BYTES_MAX: u64 = 1 << 16;

/// The rate at which chrony corrects a clock by default (`maxslewrate`), in parts per million.
const SLEW_PPM: u32 = 83_333;

/// The probability of each kind of fault, in thousandths, each time that faults are drawn.
#[derive(Clone, Copy, Debug, Default)]
pub struct FaultRates {
    /// A node's process dies.
    pub kill: u64,
    /// A node's power fails.
    pub power_loss: u64,
    /// A node's power fails during a disk operation.
    pub power_loss_in_io: u64,
    /// A process dies between two of its effects.
    pub kill_in_effects: u64,
    /// All nodes lose power at once.
    pub power_loss_of_all: u64,
    /// A sync fails.
    pub failed_sync: u64,
    /// A disk is full for a while.
    pub full_disk: u64,
    /// A sync takes seconds.
    pub stall: u64,
    /// A bit flips on a disk that may be damaged.
    pub bit_rot: u64,
    /// A node is paused.
    pub pause: u64,
    /// A node is cut off from all others.
    pub isolation: u64,
    /// The nodes are split into two sides.
    pub partition: u64,
    /// One direction of the link between two nodes delivers no messages.
    pub one_way: u64,
    /// A link gets a long latency or a low bandwidth.
    pub slow_link: u64,
    /// A clock changes its speed.
    pub drift: u64,
    /// A wall clock is set to another time.
    pub jump: u64,
    /// A leadership is transferred.
    pub transfer: u64,
}

/// Changes of the groups' members, and of the nodes.
#[derive(Clone, Copy, Debug, Default)]
pub struct Changes {
    /// The longest time between two changes; zero: there are none.
    pub interval_max: Duration,
    /// Maximum number of nodes that join in addition to the initial nodes.
    pub joins_max: u64,
    /// Maximum number of disks that are permanently lost. Another node takes the place of each.
    pub losses_max: u64,
    /// The cluster begins with the newest format. Members cannot change in older ones.
    pub starts_newest: bool,
}

impl Changes {
    fn of(random: &mut Random) -> Changes {
        let changes = Changes {
            interval_max: Duration::from_secs(random.pick(&[1, 3, 10, 20])),
            joins_max: random.below(4),
            losses_max: random.pick(&[0, 1, 2, 4]),
            starts_newest: random.permille(600),
        };
        if random.permille(600) { changes } else { Changes::default() }
    }
}

/// The parameters of a simulated run.
#[derive(Clone, Debug)]
pub struct Options {
    /// The seed from which all other options follow.
    pub seed: u64,
    /// Number of nodes.
    pub nodes: u64,
    /// Number of groups.
    pub groups: u64,
    /// Replicas of each group.
    pub replicas: u64,
    /// Number of concurrent clients.
    pub clients: u64,
    /// Number of keys with values, and of counters.
    pub keys: u64,
    /// The longest value, in bytes.
    pub value_bytes_max: u64,
    /// For how long faults are injected.
    pub life: Duration,
    /// The longest pause of a client between two operations.
    pub think_max: Duration,
    /// The share of operations on bank accounts, in thousandths, once all shards are upgraded.
    pub transactions: u64,
    /// A client's timeout.
    pub patience: Duration,
    /// The longest time between two draws of faults.
    pub fault_interval_max: Duration,
    /// Probabilities of the faults.
    pub faults: FaultRates,
    /// See `flotilla_shard::raft::Options`.
    pub election_timeout: Duration,
    /// See `flotilla_shard::raft::Options`.
    pub heartbeat_interval: Duration,
    /// See `flotilla_shard::raft::Options`.
    pub disk_stall_max: Duration,
    /// Leaders serve reads by leases.
    pub lease_reads: bool,
    /// The largest difference between clock speeds, in parts per million.
    pub drift_max_ppm: u32,
    /// The longest delay before a lane handles an event.
    pub lane_delay_max: Duration,
    /// The longest sync.
    pub sync_max: Duration,
    /// The longest disk read.
    pub read_max: Duration,
    /// Latency of messages.
    pub latency: (Duration, Duration),
    /// Raft messages that are lost, in thousandths.
    pub lost: u64,
    /// Raft messages that are duplicated, in thousandths.
    pub doubled: u64,
    /// Raft messages that are reordered, in thousandths.
    pub reordered: u64,
    /// The longest time until a broken connection is noticed.
    pub notice_max: Duration,
    /// Size of a journal segment.
    pub segment_bytes: u64,
    /// Size of memtables that triggers a checkpoint.
    pub memtable_bytes: u64,
    /// The longest time between two checkpoints.
    pub checkpoint_age: Duration,
    /// Bytes of log that each replica keeps for others.
    pub log_share_bytes: u64,
    /// Bytes of log that each replica keeps in memory.
    pub log_cache_bytes: u64,
    /// Size of merged memtables that stay readable.
    pub merged_bytes: u64,
    /// Number of unneeded entries that triggers a compaction.
    pub compact_entries_min: u64,
    /// Size of a snapshot chunk.
    pub chunk_bytes: usize,
    /// The longest time to live; half of the new values get one. `None`: values do not expire.
    pub ttl_max: Option<Duration>,
    /// Changes of members and nodes.
    pub changes: Changes,
    /// The longest time between two backups.
    pub backup_interval_max: Duration,
    /// The longest time between two splits or merges; zero: there are none.
    pub handover_interval_max: Duration,
    /// Bytes of rows that a split or merge moves at a time.
    pub piece_bytes: u32,
    /// Shards of at least this size split by adopting tables.
    pub adopt_bytes_min: u64,
    /// If true, most nodes are permanently lost at the end of the run.
    pub has_worst_day: bool,
    /// If true, counters are sorted sets instead of lists, and the run ends only when no garbage is left.
    pub has_sorted_sets: bool,
    /// The share of calls that are too long for a batch while the faults last, in thousandths.
    pub long_calls: u64,
    /// The programs that embed a node, and its other surroundings.
    pub embedding: Embedding,
    /// The options of a combined run, in which all features are in use at once; `None` for other
    /// runs.
    pub combined: Option<CombinedOptions>,
}

impl Options {
    /// The options of `seed`, with `life` as the duration of the faults if given.
    pub fn of(seed: u64, life: Option<Duration>) -> Options {
        let options = Options::plain(seed, life).draw_calls().draw_surroundings();
        if seed % 7 == 3 {
            return options.heat_key(life);
        }
        if CombinedOptions::is_drawn(seed) { options.combine(life) } else { options }
    }

    /// Gives every third seed sorted sets, and two of five long calls.
    pub(crate) fn draw_calls(mut self) -> Options {
        let long_calls = [0, 0, 0, 50, 500][(self.seed % 5) as usize];
        // Clients make calls only once all shards can log them.
        self.changes.starts_newest |= long_calls == 500;
        Options { has_sorted_sets: self.seed.is_multiple_of(3), long_calls, ..self }
    }

    /// Gives a quarter of the seeds slewed clocks, a quarter parcels, and half of them the check of progress.
    pub(crate) fn draw_surroundings(mut self) -> Options {
        let mut random = Random::new(self.seed.rotate_left(40));
        if random.permille(250) {
            self.slew_clocks();
        }
        self.embedding.surroundings.checks_catch_up = random.permille(500);
        self.embedding.surroundings.has_parcels = random.permille(250);
        self
    }

    /// Lets many transactions across shards wait for one key.
    fn heat_key(mut self, life: Option<Duration>) -> Options {
        let ms = Duration::from_millis;
        (self.embedding.surroundings.has_hot_key, self.changes.starts_newest) = (true, true);
        (self.groups, self.clients, self.transactions) = (self.groups.max(2), 16, 900);
        (self.life, self.keys) = (life.unwrap_or(ms(20_000)), self.keys.max(16));
        // Groups dissolve if they time out, so the cluster is fast between its faults.
        (self.latency.1, self.sync_max, self.lost) =
            (self.latency.1.min(ms(2)), self.sync_max.min(ms(5)), self.lost.min(5));
        self.fault_interval_max = self.fault_interval_max.max(ms(2000));
        Options { think_max: ms(20), ..self }
    }

    /// Lets NTP slew the clocks of nodes that have default settings.
    pub(crate) fn slew_clocks(&mut self) {
        (self.embedding.surroundings.has_slews, self.lease_reads, self.drift_max_ppm) =
            (true, true, SLEW_PPM);
    }

    /// A clock's deviation from true speed, drawn by `random`. NTP slews at its full rate or not at all.
    pub(crate) fn drift_ppm(&self, random: u64) -> i64 {
        let most = i64::from(self.drift_max_ppm);
        match self.embedding.surroundings.has_slews {
            true => ((random % 3) as i64 - 1) * most,
            false => (random % (2 * most as u64 + 1)) as i64 - most,
        }
    }

    /// As [`Options::of`], but never a combined run, or one with sorted sets, long calls, slews or the check of progress.
    pub fn plain(seed: u64, life: Option<Duration>) -> Options {
        let mut random = Random::new(seed);
        let ms = Duration::from_millis;
        let nodes = random.pick(&[3, 3, 3, 4, 5, 5, 6, 7]);
        let replicas = if nodes >= 5 { random.pick(&[3, 5]) } else { 3 };
        let heartbeat_interval = ms(random.pick(&[40, 50, 80, 100]));
        let chosen = Duration::from_secs(random.between(60, 180));
        let clients = random.between(3, 12);
        let mut handing = Random::new(seed.rotate_left(8));
        Options {
            seed,
            nodes,
            groups: random.between(1, 8),
            replicas,
            clients,
            keys: clients * random.between(1, 8),
            value_bytes_max: random.pick(&[
                40,
                if seed.is_multiple_of(3) { 40 } else { MIXED_BYTES_MAX },
                400,
                4000,
            ]),
            life: life.unwrap_or(chosen),
            think_max: ms(random.pick(&[20, 50, 100, 200, 400])),
            patience: ms(random.pick(&[500, 1000, 2000, 5000])),
            fault_interval_max: ms(random.pick(&[400, 1000, 2000, 4000, 8000])),
            faults: FaultRates::of(&mut random),
            election_timeout: heartbeat_interval * random.between(4, 10) as u32,
            heartbeat_interval,
            disk_stall_max: ms(random.pick(&[200, 500, 1000])),
            lease_reads: random.permille(700),
            drift_max_ppm: random.pick(&[500, 10_000, 10_000, 100_000]),
            lane_delay_max: Duration::from_micros(random.pick(&[1, 100, 1000, 5000])),
            sync_max: ms(random.pick(&[1, 5, 20, 50])),
            read_max: ms(random.pick(&[1, 2, 10])),
            latency: (Duration::from_micros(50), ms(random.pick(&[1, 2, 10, 40]))),
            lost: random.pick(&[0, 0, 5, 20, 100]),
            doubled: random.pick(&[0, 0, 5, 50]),
            reordered: random.pick(&[0, 0, 10, 100]),
            notice_max: ms(random.pick(&[10, 500, 2000])),
            segment_bytes: random.pick(&[64 << 10, 64 << 10, 128 << 10, 256 << 10]),
            memtable_bytes: random.pick(&[4 << 10, 16 << 10, 64 << 10, 256 << 10]),
            checkpoint_age: ms(random.pick(&[1000, 3000, 10_000, 60_000])),
            log_share_bytes: random.pick(&[0, 2 << 10, 16 << 10, 256 << 10]),
            log_cache_bytes: random.pick(&[0, 1 << 10, 16 << 10, 1 << 20]),
            merged_bytes: random.pick(&[0, 0, 8 << 10, 1 << 20]),
            compact_entries_min: random.pick(&[1, 1, 10, 100]),
            chunk_bytes: random.pick(&[200, 1000, 16 << 10]),
            ttl_max: [None, Some(ms(500)), Some(ms(3000)), Some(ms(10_000))]
                [random.below(4) as usize],
            changes: Changes::of(&mut random),
            transactions: random.pick(&[0, 200, 400, 700]),
            backup_interval_max: ms(random.pick(&[1000, 10_000, 30_000])),
            // Use separate random sequences for the handover and quorum loss options, so that they
            // do not change the other options of a seed.
            handover_interval_max: ms(handing.pick(&[0, 0, 0, 500, 3000, 10_000])),
            piece_bytes: handing.pick(&[1, 200, 100_000]),
            adopt_bytes_min: if seed.is_multiple_of(2) { 0 } else { u64::MAX },
            has_worst_day: Random::new(seed.rotate_left(16)).permille(500),
            has_sorted_sets: false,
            long_calls: 0,
            embedding: Embedding::of(seed),
            combined: None,
        }
        .limit_permanent_damage(&mut random)
    }

    /// Turns bit rot off in most runs that lose disks, because a group tolerates either damaged or
    /// lost disks, not both.
    fn limit_permanent_damage(mut self, random: &mut Random) -> Options {
        if self.changes.losses_max > 0 && random.permille(700) {
            self.faults.bit_rot = 0;
        }
        self
    }

    /// True if shards split and merge.
    pub fn has_handovers(&self) -> bool {
        self.handover_interval_max > Duration::ZERO
    }

    /// How much too early a key with this `ttl` may expire: clock speeds differ, and replicas that
    /// were all restarted take the time from wall clocks.
    pub fn ttl_error(&self, ttl: Duration) -> Duration {
        let drift = f64::from(self.drift_max_ppm) / 1e6;
        let since_start = self.life + self.liveness_max() * 2;
        Duration::from_millis(250) + since_start.mul_f64(drift) + ttl.mul_f64(2.0 * drift + 0.01)
    }

    /// The longest time after the faults until everything must have recovered: elections,
    /// snapshots, and requests that wait for their deadlines. A merge also waits for the rows of a
    /// backup whose release was lost, which stay pinned for a minute and a check of the slowest clock.
    pub fn liveness_max(&self) -> Duration {
        let pinned = Duration::from_secs(61).div_f64(1.0 - f64::from(self.drift_max_ppm) / 1e6);
        self.patience + self.election_timeout * 20 + pinned
    }

    /// How long the sender of a snapshot waits for a response.
    #[doc(hidden)]
    pub fn snapshot_timeout(&self) -> Duration {
        self.election_timeout * 10
    }

    /// Interval of a simulated node's ticks, the same as in a real node.
    pub fn tick_interval(&self) -> Duration {
        let range = (Duration::from_millis(2), Duration::from_millis(20));
        (self.heartbeat_interval / 5).clamp(range.0, range.1)
    }
}

impl FaultRates {
    /// Draws the rates. Some kinds of faults are left out, so that others show their effects alone.
    fn of(random: &mut Random) -> FaultRates {
        let everything = random.permille(300);
        let mut rate = |high| match everything || random.permille(600) {
            true => random.between(1, high),
            false => 0,
        };
        FaultRates {
            kill: rate(100),
            power_loss: rate(100),
            power_loss_in_io: rate(200),
            kill_in_effects: rate(200),
            power_loss_of_all: rate(20),
            failed_sync: rate(60),
            full_disk: rate(40),
            stall: rate(60),
            bit_rot: rate(30),
            pause: rate(80),
            isolation: rate(100),
            partition: rate(100),
            one_way: rate(100),
            slow_link: rate(60),
            drift: rate(60),
            jump: rate(40),
            transfer: rate(80),
        }
    }

    /// The probabilities with their names, in a fixed order.
    pub fn named(&self) -> [(&'static str, u64); 17] {
        [
            ("kill", self.kill),
            ("power_loss", self.power_loss),
            ("power_loss_in_io", self.power_loss_in_io),
            ("kill_in_effects", self.kill_in_effects),
            ("power_loss_of_all", self.power_loss_of_all),
            ("failed_sync", self.failed_sync),
            ("full_disk", self.full_disk),
            ("stall", self.stall),
            ("bit_rot", self.bit_rot),
            ("pause", self.pause),
            ("isolation", self.isolation),
            ("partition", self.partition),
            ("one_way", self.one_way),
            ("slow_link", self.slow_link),
            ("drift", self.drift),
            ("jump", self.jump),
            ("transfer", self.transfer),
        ]
    }
}

impl fmt::Display for Options {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Options { nodes, groups, replicas, clients, keys, .. } = self;
        writeln!(
            f,
            "nodes {nodes}, groups {groups}, replicas {replicas}, clients {clients}, keys {keys}, \
             values up to {} bytes",
            self.value_bytes_max
        )?;
        writeln!(
            f,
            "faults for {:?}, up to {:?} apart; clients pause up to {:?}, wait {:?}; of 1000 operations {} on accounts",
            self.life, self.fault_interval_max, self.think_max, self.patience, self.transactions
        )?;
        writeln!(
            f,
            "election timeout {:?}, heartbeats {:?}, reads by {}, clocks within {} ppm, lanes {:?}",
            self.election_timeout,
            self.heartbeat_interval,
            if self.lease_reads { "lease" } else { "round" },
            self.drift_max_ppm,
            self.lane_delay_max
        )?;
        writeln!(
            f,
            "latency {:?} to {:?}; of 1000 messages {} lost, {} doubled, {} reordered; breaks noticed \
             within {:?}",
            self.latency.0,
            self.latency.1,
            self.lost,
            self.doubled,
            self.reordered,
            self.notice_max
        )?;
        writeln!(
            f,
            "sync up to {:?}, read up to {:?}, stalled after {:?}; segments {} B, memtables {} B, \
             checkpoints every {:?}",
            self.sync_max,
            self.read_max,
            self.disk_stall_max,
            self.segment_bytes,
            self.memtable_bytes,
            self.checkpoint_age
        )?;
        writeln!(
            f,
            "log kept {} B, cached {} B, cut by {} entries; merged rows kept {} B; chunks {} B",
            self.log_share_bytes,
            self.log_cache_bytes,
            self.compact_entries_min,
            self.merged_bytes,
            self.chunk_bytes
        )?;
        let Changes { interval_max, joins_max, losses_max, starts_newest } = self.changes;
        if interval_max > Duration::ZERO {
            let format = if starts_newest { "newest" } else { "any" };
            writeln!(
                f,
                "members change up to {interval_max:?} apart, up to {joins_max} nodes join and \
                 {losses_max} disks are lost; {format} format at first"
            )?;
        }
        if self.has_handovers() {
            let Options { handover_interval_max: interval, piece_bytes, .. } = self;
            writeln!(
                f,
                "shards split or merge up to {interval:?} apart, in pieces of {piece_bytes} B"
            )?;
        }
        if self.embedding.has_programs() {
            writeln!(f, "{}", self.embedding)?;
        }
        if self.embedding.surroundings.has_slews {
            writeln!(f, "NTP slews the clocks, and leases have their default bound")?;
        }
        if self.embedding.surroundings.has_hot_key {
            writeln!(f, "most transfers share a hot account")?;
        }
        if self.has_sorted_sets {
            writeln!(f, "sorted sets instead of lists")?;
        }
        if self.long_calls > 0 {
            writeln!(f, "of 1000 calls {} long", self.long_calls)?;
        }
        if self.has_worst_day {
            writeln!(f, "at the end most nodes are lost for good, if their formats allow it")?;
        }
        if let Some(combined) = &self.combined {
            writeln!(f, "{combined}")?;
        }
        write!(f, "fault rates:")?;
        for (name, rate) in self.faults.named().into_iter().filter(|(_, rate)| *rate > 0) {
            write!(f, " {name} {rate}")?;
        }
        Ok(())
    }
}
