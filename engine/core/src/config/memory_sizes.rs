//! Default sizes of a node's memtables, cache and request budget, derived from the available
//! memory.
//!
//! Larger memtables mean fewer checkpoints and less write amplification: four times the size needs
//! a quarter of the merges. So a machine with much memory uses some of it. With little memory all
//! parts shrink, so that together they stay well below what the process may use.
//!
//! What is absent: all other sizes, which are fixed.

use super::memory_limit::memory_bytes;
use std::path::Path;

/// Memtables get the memory divided by this, and up to three times as much while a merge runs.
const MEMTABLES_PART: u64 = 32;
const MEMTABLE_BYTES_MIN: u64 = 64 << 20;
const MEMTABLE_BYTES_MAX: u64 = 256 << 20;

/// Each size is capped at the memory divided by its `SMALL_*_PART`, which matters below 1 GiB.
const SMALL_MEMTABLES_PART: u64 = 8;
const SMALL_MERGED_PART: u64 = 16;
const SMALL_CACHE_PART: u64 = 8;
const SMALL_BUDGET_PART: u64 = 8;

/// The cache of a server is the memory divided by this.
const SERVER_CACHE_PART: u64 = 8;

/// Rows that are being read get the memory divided by this. Their size is not known before, so
/// only the number of threads bounds them.
const READING_PART: u64 = 4;
/// A thread holds a value and its page, which may be twice as large.
const COPIES_PER_READ: u64 = 3;
/// However small the values are, a thread may hold a page of a scan.
const READ_BYTES_MIN: u64 = 1 << 20;
/// One thread each for sweeps, multi-key reads and all other reads.
const READ_THREADS_MIN: u64 = 3;
const READ_THREADS_MAX: u64 = 64;

/// A restart replays at most this much log, or the size of the memtables if that is larger.
const REPLAYED_BYTES: u64 = 256 << 20;
/// The log may grow to this many times the size of the memtables before they are merged.
const REPLAYED_PER_MERGED_MAX: u64 = 4;

/// The memory sizes that a node chooses by default, in bytes. The settings have the same names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sizes {
    /// Size of the memtables that starts a checkpoint.
    pub memtable_bytes: u64,
    /// Maximum size of merged memtables that stay in memory for reads.
    pub merged_memtable_bytes: u64,
    /// The store's page cache.
    pub cache_bytes: u64,
    /// Memory for requests and responses in flight.
    pub budget_bytes: u64,
}

impl Sizes {
    /// The default sizes if memory is not scarce, or its amount is unknown.
    pub const USUAL: Sizes = Sizes {
        memtable_bytes: MEMTABLE_BYTES_MIN,
        merged_memtable_bytes: 64 << 20,
        cache_bytes: 128 << 20,
        // Enough for many thousands of small requests, or a few of the largest.
        budget_bytes: 128 << 20,
    };

    /// The sizes for each of `nodes` nodes that share this process.
    pub fn here(nodes: usize) -> Sizes {
        memory_bytes(Path::new("/")).map_or(Sizes::USUAL, |bytes| Sizes::within(bytes, nodes))
    }

    /// The default cache of a server, which shares its memory with no program.
    #[doc(hidden)]
    pub fn server_cache_bytes() -> u64 {
        available_bytes(1).map_or(Sizes::USUAL.cache_bytes, |bytes| bytes / SERVER_CACHE_PART)
    }

    fn within(memory_bytes: u64, nodes: usize) -> Sizes {
        let memory_bytes = memory_bytes / (nodes as u64).max(1);
        let usual = Sizes::USUAL;
        Sizes {
            memtable_bytes: (memory_bytes / MEMTABLES_PART)
                .clamp(MEMTABLE_BYTES_MIN, MEMTABLE_BYTES_MAX)
                .min(memory_bytes / SMALL_MEMTABLES_PART),
            merged_memtable_bytes: usual
                .merged_memtable_bytes
                .min(memory_bytes / SMALL_MERGED_PART),
            cache_bytes: usual.cache_bytes.min(memory_bytes / SMALL_CACHE_PART),
            budget_bytes: usual.budget_bytes.min(memory_bytes / SMALL_BUDGET_PART),
        }
    }
}

/// The memory for each of `nodes` nodes that share this process, if it is known.
pub(super) fn available_bytes(nodes: usize) -> Option<u64> {
    memory_bytes(Path::new("/")).map(|bytes| bytes / (nodes as u64).max(1))
}

/// How many threads of a node with `memory_bytes` may read values of `value_bytes` at once.
pub(super) fn read_threads_within(memory_bytes: u64, value_bytes: u64) -> usize {
    let thread_bytes = value_bytes.saturating_mul(COPIES_PER_READ).max(READ_BYTES_MIN);
    (memory_bytes / READING_PART / thread_bytes).clamp(READ_THREADS_MIN, READ_THREADS_MAX) as usize
}

/// The weight of one byte of log relative to one byte of memtables, chosen so that the memtables
/// count as full when the log reaches its replay limit.
pub(crate) fn replay_weight(memtable_bytes: u64) -> f64 {
    let most = memtable_bytes.saturating_mul(REPLAYED_PER_MERGED_MAX);
    memtable_bytes as f64 / REPLAYED_BYTES.clamp(memtable_bytes, most) as f64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_follow_the_memory_within_bounds() {
        let mib = |sizes: Sizes| {
            let Sizes { memtable_bytes, merged_memtable_bytes, cache_bytes, budget_bytes } = sizes;
            [memtable_bytes, merged_memtable_bytes, cache_bytes, budget_bytes].map(|it| it >> 20)
        };
        for (memory_gib, nodes, expected) in [
            (1024, 1, [256, 64, 128, 128]),
            (4, 1, [128, 64, 128, 128]),
            (4, 4, [64, 64, 128, 128]),
            (1, 1, [64, 64, 128, 128]),
            (1, 2, [64, 32, 64, 64]),
            (1, 4, [32, 16, 32, 32]),
        ] {
            let sizes = Sizes::within(memory_gib << 30, nodes);
            assert_eq!(mib(sizes), expected, "{memory_gib} GiB for {nodes} nodes");
        }
    }

    /// Headroom is needed for the buffers of journal, store and connections, and for memory that
    /// the allocator retains.
    #[test]
    fn all_parts_together_leave_room_in_a_small_container() {
        for memory_mib in [128, 256, 512, 1024, 4096] {
            let sizes = Sizes::within(memory_mib << 20, 1);
            let most = 3 * sizes.memtable_bytes
                + sizes.merged_memtable_bytes
                + sizes.cache_bytes
                + sizes.budget_bytes;
            assert!(most <= (memory_mib << 20) / 10 * 7, "{} of {memory_mib} MiB", most >> 20);
        }
    }

    #[test]
    fn read_threads_follow_the_memory_and_the_largest_value() {
        for (memory_mib, value_kib, threads) in
            [(128, 8192, 3), (1024, 8192, 10), (6144, 8192, 64), (1024, 1024, 64), (96, 1, 24)]
        {
            assert_eq!(read_threads_within(memory_mib << 20, value_kib << 10), threads);
        }
    }

    #[test]
    fn a_restart_replays_no_more_than_with_small_memtables() {
        let replayed_mib = |mib: u64| (mib as f64 / replay_weight(mib << 20)).round();
        for (memtables, log) in [(1, 4.0), (64, 256.0), (100, 256.0), (256, 256.0), (1024, 1024.0)]
        {
            assert_eq!(replayed_mib(memtables), log);
        }
    }
}
