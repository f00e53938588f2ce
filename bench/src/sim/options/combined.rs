//! The parameters of combined lives, in which all features are in use at once.
//!
//! They have a random sequence of their own, and make meetings frequent that other lives would need thousands of seeds for.
//!
//! What is absent: what happens in them (`filling`, `lasting`, `harsh_day`, and parts of `handing` and `upgrading`).

use std::fmt;
use std::time::Duration;

use flotilla_shard::Format;

use super::random::Random;

/// The share of combined lives, in thousandths.
const SHARE: u64 = 300;

/// What a combined life has in addition to others.
#[derive(Clone, Copy, Debug)]
pub struct Combined {
    /// The format in which the cluster begins.
    pub first_format: Format,
    /// From then on an operator replaces earlier releases, one node after the other.
    pub upgrade_at: Duration,
    /// So many of a thousand programs over several shards take about as long as their locks last.
    pub slow_programs: u64,
    /// Shards merge only under transactions, so that they are idle when there is a chance of that.
    pub saves_merges: bool,
    /// The disks are small, and a client fills them.
    pub ballast: Option<Ballast>,
    /// The faults end with the loss of nodes that have more than the others.
    pub has_harsh_day: bool,
}

/// The data that fill the disks.
#[derive(Clone, Copy, Debug)]
pub struct Ballast {
    /// The room for rows on each disk.
    pub disk_bytes: u64,
    /// They are one list; else strings with a common prefix.
    pub is_list: bool,
}

impl Combined {
    /// True if the life of `seed` is a combined one.
    pub fn is_drawn(seed: u64) -> bool {
        Random::new(seed.rotate_left(40)).permille(SHARE)
    }
}

impl fmt::Display for Combined {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Combined { first_format, upgrade_at, slow_programs, .. } = self;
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
