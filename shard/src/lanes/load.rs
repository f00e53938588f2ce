//! What the replicas of a lane hold.

use super::log_sizes::LogSizes;

/// The resources that one replica holds: see [`Load`].
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Held {
    pub(crate) pressure_bytes: u64,
    pub(crate) memtable_bytes: u64,
    pub(crate) log_bytes: u64,
    pub(crate) log_cache_bytes: u64,
    pub(crate) is_stalled: bool,
}

/// The resources that all groups of a lane hold.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Load {
    /// The need for a checkpoint: see [`Replica::checkpoint_pressure_bytes`](crate::Replica::checkpoint_pressure_bytes).
    pub(crate) pressure_bytes: u64,
    /// Rows in memtables.
    pub(crate) memtable_bytes: u64,
    /// Logs in the journal.
    pub(crate) logs: LogSizes,
    /// Log in memory.
    pub(crate) log_cache_bytes: u64,
    /// Number of groups whose writes wait for the store.
    pub(crate) stalled: u64,
}

impl Load {
    /// Counts one more replica.
    pub(crate) fn include(&mut self, held: &Held) {
        self.pressure_bytes += held.pressure_bytes;
        self.memtable_bytes += held.memtable_bytes;
        self.logs.count(held.log_bytes);
        self.log_cache_bytes += held.log_cache_bytes;
        self.stalled += u64::from(held.is_stalled);
    }

    /// Takes back [`Load::include`].
    pub(crate) fn exclude(&mut self, held: &Held) {
        self.pressure_bytes -= held.pressure_bytes;
        self.memtable_bytes -= held.memtable_bytes;
        self.logs.discount(held.log_bytes);
        self.log_cache_bytes -= held.log_cache_bytes;
        self.stalled -= u64::from(held.is_stalled);
    }
}

impl std::ops::Add for Load {
    type Output = Load;

    fn add(self, other: Load) -> Load {
        Load {
            pressure_bytes: self.pressure_bytes + other.pressure_bytes,
            memtable_bytes: self.memtable_bytes + other.memtable_bytes,
            logs: self.logs + other.logs,
            log_cache_bytes: self.log_cache_bytes + other.log_cache_bytes,
            stalled: self.stalled + other.stalled,
        }
    }
}
