//! The parameters of combined runs, in which all features are in use at once.
//!
//! They come from a random sequence of their own, and make interactions frequent that other runs
//! would need thousands of seeds for.
//!
//! What is absent: what happens in combined runs (`disk_filler`, `audit`, `loss_during_faults`, and
//! parts of `handovers` and `upgrades`).

use std::fmt;
use std::time::Duration;

use flotilla_shard::{FORMAT_19, FORMAT_20, FORMAT_21, FORMAT_NEWEST, FORMAT_OLDEST, Format};

use super::Options;
use crate::sim::random::Random;

/// The share of combined runs, in thousandths.
const SHARE: u64 = 300;

/// The additional options of a combined run.
#[derive(Clone, Copy, Debug)]
pub struct CombinedOptions {
    /// The format in which the cluster begins.
    pub first_format: Format,
    /// The time from which an operator upgrades the nodes that run earlier releases, one after
    /// another.
    pub upgrade_at: Duration,
    /// The share of calls over several shards, in thousandths, that take about as long as their
    /// locks last.
    pub slow_programs: u64,
    /// If true, shards merge only while a transaction is in progress, so that no earlier handover
    /// keeps the shards busy when a transaction begins.
    pub saves_merges: bool,
    /// If set, the disks are small, and a client fills them.
    pub ballast: Option<Ballast>,
    /// If true, the faults end with the loss of nodes that have entries which the survivors lack.
    pub has_harsh_day: bool,
}

/// The data that fill the disks.
#[derive(Clone, Copy, Debug)]
pub struct Ballast {
    /// The capacity for rows on each disk.
    pub disk_bytes: u64,
    /// True if the data is one list; false for strings with a common prefix.
    pub is_list: bool,
}

impl CombinedOptions {
    /// True if `seed` gives a combined run.
    pub fn is_drawn(seed: u64) -> bool {
        Random::new(seed.rotate_left(40)).permille(SHARE)
    }
}

impl fmt::Display for CombinedOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let CombinedOptions { first_format, upgrade_at, slow_programs, .. } = self;
        write!(
            f,
            "combined: format {first_format} at first, earlier releases for {upgrade_at:.1?}; of 1000 programs \
             {slow_programs} slow"
        )?;
        if let Some(Ballast { disk_bytes, is_list }) = self.ballast {
            let what = if is_list { "a list fills" } else { "strings fill" };
            write!(f, "; {what} disks of {disk_bytes} B")?;
        }
        if self.saves_merges {
            write!(f, "; shards merge only under transactions")?;
        }
        if self.has_harsh_day {
            write!(f, "; the faults end with the loss of nodes that have more than the others")?;
        }
        Ok(())
    }
}

impl Options {
    /// Turns these options into those of a combined run, with `life` as the duration of the faults
    /// if given.
    pub fn combine(mut self, life: Option<Duration>) -> Options {
        let (mut random, ms) = (Random::new(self.seed.rotate_left(48)), Duration::from_millis);
        let chosen = Duration::from_secs(random.between(20, 50));
        self.life = life.unwrap_or(chosen);
        // With more nodes than replicas per shard, a shard can split while a node is down, and
        // outlive its neighbour.
        (self.nodes, self.replicas) = (random.pick(&[3, 4, 4, 4, 5, 5]), 3);
        self.groups = random.between(3, 5);
        self.keys = self.keys.min(24);
        self.transactions = random.pick(&[300, 600]);
        self.patience = ms(random.pick(&[2000, 5000, 5000]));
        self.handover_interval_max = ms(random.pick(&[100, 300, 1000]));
        self.piece_bytes = random.pick(&[200, 5000, 100_000]);
        self.backup_interval_max = ms(random.pick(&[5000, 20_000]));
        // Shards must have leaders for most of the time, or no handover would get far.
        self.fault_interval_max = ms(random.pick(&[2000, 4000, 8000]));
        self.faults.pause = random.between(50, 300);
        self.faults.bit_rot = 0;
        // Calls that routers run are slow here, so those that fill the disks must stay at the leaders.
        self.embedding.without_server = 0;
        self.checkpoint_age = self.checkpoint_age.min(ms(3000));
        // The data of the regular clients must fit on the small disks.
        self.value_bytes_max = self.value_bytes_max.min(400);
        self.chunk_bytes = 16 << 10;
        let before = random.pick(&[FORMAT_19, FORMAT_20, FORMAT_21]);
        let first_format =
            random.pick(&[FORMAT_OLDEST, before, before, before, FORMAT_NEWEST, FORMAT_NEWEST]);
        self.changes.starts_newest = first_format == FORMAT_NEWEST;
        let upgrade_by = if first_format == before { self.life * 3 / 2 } else { self.life / 4 };
        let disk_bytes = random.pick(&[1500 << 10, 2500 << 10]);
        let ballast = Ballast { disk_bytes, is_list: random.permille(750) };
        self.combined = Some(CombinedOptions {
            first_format,
            upgrade_at: random.duration(Duration::ZERO, upgrade_by),
            slow_programs: random.pick(&[10, 100, 300]),
            ballast: random.permille(400).then_some(ballast),
            has_harsh_day: random.permille(600),
            saves_merges: false,
        });
        if random.permille(250) {
            self.save_merges();
        }
        self
    }

    /// Sets `CombinedOptions::saves_merges` in a combined run, and adjusts the other options to it.
    pub(crate) fn save_merges(&mut self) {
        let (Some(combined), ms) = (&mut self.combined, Duration::from_millis) else { return };
        (combined.saves_merges, combined.slow_programs) = (true, 500);
        // Use one client, because the locks of other clients would hold up the merge. A call needs
        // time to run twice.
        (self.clients, self.transactions, self.groups) = (1, 800, 5);
        self.embedding.remove_programs();
        (self.patience, self.think_max) = (ms(5000), ms(20));
        (self.fault_interval_max, self.lost) = (ms(8000), self.lost.min(5));
        self.latency.1 = self.latency.1.min(ms(10));
        self.sync_max = self.sync_max.min(ms(20));
        (self.handover_interval_max, self.piece_bytes) = (ms(100), 100_000);
    }
}
