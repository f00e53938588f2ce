//! The memory and the logs that the replicas of a lane hold.

/// The resources that one replica holds: see [`LaneLoad`].
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ReplicaLoad {
    pub(crate) pressure_bytes: u64,
    pub(crate) memtable_bytes: u64,
    pub(crate) log_bytes: u64,
    pub(crate) log_records: u64,
    pub(crate) log_cache_bytes: u64,
    pub(crate) is_stalled: bool,
}

/// The resources that all groups of a lane hold.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LaneLoad {
    /// The checkpoint pressure: see
    /// [`Replica::checkpoint_pressure_bytes`](crate::Replica::checkpoint_pressure_bytes).
    pub(crate) pressure_bytes: u64,
    /// Bytes of rows in memtables.
    pub(crate) memtable_bytes: u64,
    pub(crate) groups: u64,
    /// Size of the logs in the journal.
    pub(crate) log_bytes: u64,
    pub(crate) log_records: u64,
    /// Bytes of log entries cached in memory.
    pub(crate) log_cache_bytes: u64,
    /// Number of groups whose writes wait for the store.
    pub(crate) stalled: u64,
}

impl LaneLoad {
    /// Counts one more replica.
    pub(crate) fn include(&mut self, held: &ReplicaLoad) {
        self.pressure_bytes += held.pressure_bytes;
        self.memtable_bytes += held.memtable_bytes;
        self.groups += 1;
        self.log_bytes += held.log_bytes;
        self.log_records += held.log_records;
        self.log_cache_bytes += held.log_cache_bytes;
        self.stalled += u64::from(held.is_stalled);
    }

    /// Undoes [`LaneLoad::include`].
    pub(crate) fn exclude(&mut self, held: &ReplicaLoad) {
        self.pressure_bytes -= held.pressure_bytes;
        self.memtable_bytes -= held.memtable_bytes;
        self.groups -= 1;
        self.log_bytes -= held.log_bytes;
        self.log_records -= held.log_records;
        self.log_cache_bytes -= held.log_cache_bytes;
        self.stalled -= u64::from(held.is_stalled);
    }
}

impl std::ops::Add for LaneLoad {
    type Output = LaneLoad;

    fn add(self, other: LaneLoad) -> LaneLoad {
        LaneLoad {
            pressure_bytes: self.pressure_bytes + other.pressure_bytes,
            memtable_bytes: self.memtable_bytes + other.memtable_bytes,
            groups: self.groups + other.groups,
            log_bytes: self.log_bytes + other.log_bytes,
            log_records: self.log_records + other.log_records,
            log_cache_bytes: self.log_cache_bytes + other.log_cache_bytes,
            stalled: self.stalled + other.stalled,
        }
    }
}
