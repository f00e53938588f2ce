//! Settings of a store.

/// Settings of a store. Sizes are in bytes.
#[derive(Clone, Copy, Debug)]
pub struct StoreOptions {
    /// Memory for redb's pages and the blocks of table files together.
    pub cache_bytes: usize,
    /// Memory for merged memtables that stay readable above redb. They hold the latest writes,
    /// which are often read next.
    pub merged_bytes_max: u64,
    /// A file that takes no more disk space than this is not compacted, however little it contains.
    pub compact_file_bytes_min: u64,
    /// Free disk space to keep in reserve. A compaction of the file leaves it free, and near this
    /// limit all levels are merged.
    pub free_bytes_min: u64,
    /// A checkpoint that writes more bytes than this may be split into several commits: during a
    /// commit the rows that it writes take their space twice.
    pub slice_bytes_min: u64,
    /// All rows of a file up to this length are verified when it is opened.
    pub scrub_file_bytes_max: u64,
    /// Target size of a table in an LSM level; only shards larger than this get levels. Keep it
    /// below half of `cache_bytes`: within a transaction, redb writes whatever exceeds that twice.
    pub piece_bytes: u64,
    /// Maximum number of levels above the base of a shard; more are merged with each other.
    pub levels_max: usize,
    /// Set if a store is known to have existed at this location: a file that is missing or seems
    /// new then counts as damaged.
    pub must_exist: bool,
}

impl Default for StoreOptions {
    fn default() -> StoreOptions {
        StoreOptions {
            cache_bytes: 128 << 20,
            merged_bytes_max: 64 << 20,
            compact_file_bytes_min: 256 << 20,
            free_bytes_min: 256 << 20,
            slice_bytes_min: 64 << 20,
            scrub_file_bytes_max: 32 << 20,
            piece_bytes: 32 << 20,
            levels_max: 6,
            must_exist: false,
        }
    }
}
