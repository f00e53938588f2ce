//! Draws the options of a [combined life](super::combined).

use std::time::Duration;

use flotilla_shard::{FORMAT_NEWEST, FORMAT_OLDEST, FORMAT_WITH_COLLECTIONS};

use super::combined::{Ballast, Combined};
use super::options::Options;
use super::random::Random;

impl Options {
    /// These options for a combined life, with `life` as the duration of the faults if given.
    pub fn combine(mut self, life: Option<Duration>) -> Options {
        let (mut random, ms) = (Random::new(self.seed.rotate_left(48)), Duration::from_millis);
        let chosen = Duration::from_secs(random.between(20, 50));
        self.life = life.unwrap_or(chosen);
        // With more nodes than copies a shard can split while a node is away, and outlive its neighbour.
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
        self.checkpoint_age = self.checkpoint_age.min(ms(3000));
        // The data of the other clients must fit on the small disks.
        self.value_bytes_max = self.value_bytes_max.min(400);
        self.chunk_bytes = 16 << 10;
        let before = FORMAT_WITH_COLLECTIONS;
        let first_format =
            random.pick(&[FORMAT_OLDEST, before, before, before, FORMAT_NEWEST, FORMAT_NEWEST]);
        self.changes.starts_newest = first_format == FORMAT_NEWEST;
        let upgrade_by = if first_format == before { self.life * 3 / 2 } else { self.life / 4 };
        let disk_bytes = random.pick(&[1500 << 10, 2500 << 10]);
        let ballast = Ballast { disk_bytes, is_list: random.permille(750) };
        self.combined = Some(Combined {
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

    /// Has a combined life [save its merges](Combined::saves_merges).
    pub(super) fn save_merges(&mut self) {
        let (Some(combined), ms) = (&mut self.combined, Duration::from_millis) else { return };
        (combined.saves_merges, combined.slow_programs) = (true, 500);
        // The locks of other clients would hold up the merge. A program needs time to run twice.
        (self.clients, self.transactions, self.groups) = (1, 800, 5);
        (self.patience, self.think_max) = (ms(5000), ms(20));
        (self.fault_interval_max, self.lost) = (ms(8000), self.lost.min(5));
        self.latency.1 = self.latency.1.min(ms(10));
        self.sync_max = self.sync_max.min(ms(20));
        (self.handover_interval_max, self.piece_bytes) = (ms(100), 100_000);
    }
}
