//! [`Builder::memory_bytes`]: one bound for the memory of an engine, and how it is divided.
//!
//! The parts get about half of a node's share even when all are full. The rest is for fixed
//! buffers, and for freed memory that the allocator keeps: glibc has an arena for each thread, and
//! each stays near its own peak.
//!
//! What is absent: counting allocations. Each part enforces its own size.

use super::bounds::budget_bytes_min;
use super::builder::Builder;
use super::check::refuse;
use super::memory_sizes::{available_bytes, read_threads_within};
use super::node_options::NodeOptions;
use crate::error::Error;
use crate::options::Limits;

/// Below this share, fixed buffers leave a node too little.
const NODE_BYTES_MIN: u64 = 96 << 20;

/// A node's share must hold this many of the largest values, so that the budget for requests, which
/// holds two of them, stays a small part of it.
const VALUES_MIN: u64 = 12;

/// The bound holds for values up to a node's share divided by this.
const VALUE_PART: u64 = 96;

/// Each size is at most a node's share divided by its part. Memtables grow to three times their
/// size during a checkpoint, and the store buffers as many written bytes as it caches.
const MEMTABLES_PART: u64 = 16;
const MERGED_PART: u64 = 32;
const CACHE_PART: u64 = 16;
const BUDGET_PART: u64 = 16;
const WATCHES_PART: u64 = 16;

/// A record takes up to 128 bytes in the journal's index. This keeps the index within half the size of the cache, which
/// follows the machine's memory.
const CACHE_BYTES_PER_LOG_RECORD: u64 = 256;

/// With fewer records, a follower's short pause would cost a snapshot.
const LOG_RECORDS_MIN: u64 = 16_384;

impl Builder {
    /// Keeps the engine's resident memory within about this many bytes, for all its
    /// [`replicas`](Builder::replicas) together. Each needs at least 96 MiB, and twelve times
    /// [`value_bytes_max`](Builder::value_bytes_max). Default: sizes follow the machine's memory,
    /// and each replica may take more than 1 GiB.
    ///
    /// It lowers the sizes of memtables, caches and requests in flight, also those that were set.
    /// Writes then wait for more frequent checkpoints, more reads go to the disk and fewer at once,
    /// and a burst of large requests gets [`Error::Busy`] sooner. The histories of watches get a sixteenth of the bound, so
    /// slow watchers [fall behind](Error::FellBehind) sooner.
    ///
    /// Checkpoints and scans handle several whole values at once. So the bound also lowers the
    /// [largest value](crate::Engine::limits) to 1 MiB for each 96 MiB of a replica's share, and longer ones get
    /// [`Error::TooLarge`]. Reads, conditions, restores, procedures and scripts keep the cluster's limit. An explicit
    /// [`value_bytes_max`](Builder::value_bytes_max) takes precedence, with a warning if it is larger: a load of
    /// such values can take about sixty times their size.
    ///
    /// It does not cover what the program holds, such as results, open transactions and state
    /// machines, nor running scripts and backups, nor the state of thousands of shards. A single request for many
    /// long values, such as a batch, takes about ten times their size.
    ///
    /// # Examples
    ///
    /// ```
    /// # use flotilla_engine as flotilla;
    /// # let directory = tempfile::tempdir().unwrap();
    /// let db = flotilla::Engine::builder(directory.path()).memory_bytes(128 << 20).start_blocking()?;
    /// db.put("key", "value")?;
    /// # db.shutdown()?;
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    pub fn memory_bytes(mut self, bytes: u64) -> Builder {
        self.options.memory_bytes = Some(bytes);
        self
    }

    /// The limits for the engine's own clients. The bound does not lower the option `value_bytes_max`, on which all
    /// nodes of a cluster agree whatever their memory.
    pub(crate) fn limits(&self, nodes: usize) -> Limits {
        let NodeOptions { memory_bytes, key_bytes_max, value_bytes_max, .. } = self.options;
        let bound = memory_bytes.filter(|_| !self.is_value_bytes_max_set);
        let fitting = bound.map_or(u64::MAX, |bytes| bytes / (nodes as u64).max(1) / VALUE_PART);
        Limits { key_bytes_max, value_bytes_max: value_bytes_max.min(fitting) }
    }
}

impl NodeOptions {
    /// Divides the bound, if there is one, among `nodes` nodes, and lowers the sizes to fit.
    pub(crate) fn bound_memory(&mut self, nodes: usize, limits: Limits) -> Result<(), Error> {
        let Some(bytes) = self.memory_bytes else { return Ok(()) };
        let nodes = (nodes as u64).max(1);
        let share = bytes / nodes;
        let share_min = NODE_BYTES_MIN.max(self.value_bytes_max.saturating_mul(VALUES_MIN));
        if share < share_min {
            return refuse(format!(
                "memory_bytes {bytes} is too small: give at least {} MiB, since each replica needs {} MiB, \
                 or {VALUES_MIN} times value_bytes_max if that is more",
                share_min.saturating_mul(nodes).div_ceil(1 << 20),
                NODE_BYTES_MIN >> 20
            ));
        }
        self.memory_bytes = Some(share);
        let value_bytes_max = limits.value_bytes_max;
        if value_bytes_max > share / VALUE_PART {
            tracing::warn!(
                "values of value_bytes_max {value_bytes_max} can exceed memory_bytes {bytes}: leave \
                 value_bytes_max out, or give memory_bytes {} MiB",
                value_bytes_max.saturating_mul(VALUE_PART * nodes).div_ceil(1 << 20)
            );
        }
        self.memtable_bytes = self.memtable_bytes.min(share / MEMTABLES_PART);
        self.merged_memtable_bytes = self.merged_memtable_bytes.min(share / MERGED_PART);
        self.cache_bytes = (self.cache_bytes as u64).min(share / CACHE_PART) as usize;
        // One large value must not block all other requests.
        let budget_bytes = (share / BUDGET_PART).max(budget_bytes_min(value_bytes_max));
        self.budget_bytes = self.budget_bytes.min(budget_bytes);
        Ok(())
    }

    /// The memory of one of `nodes` nodes in this process: its share of the bound, or else of the machine.
    fn usable_bytes(&self, nodes: usize) -> u64 {
        self.memory_bytes.or_else(|| available_bytes(nodes)).unwrap_or(u64::MAX)
    }

    /// The most threads of the read pool, for one of `nodes` nodes in this process.
    pub(crate) fn read_threads_max(&self, nodes: usize, limits: Limits) -> usize {
        read_threads_within(self.usable_bytes(nodes), limits.value_bytes_max)
    }

    /// The most records of the journal that the node retains for followers.
    pub(crate) fn log_records_max(&self) -> u64 {
        (self.cache_bytes as u64 / CACHE_BYTES_PER_LOG_RECORD).max(LOG_RECORDS_MIN)
    }

    /// The most bytes of changes that one of `nodes` nodes in this process keeps for watches.
    pub(crate) fn watch_history_bytes(&self, nodes: usize) -> u64 {
        self.usable_bytes(nodes) / WATCHES_PART
    }
}
