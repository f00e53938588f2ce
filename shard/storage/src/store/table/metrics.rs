//! Prometheus metrics of table files.

use prometheus::core::Collector;
use prometheus::{IntCounter, IntGauge, Registry};

use crate::store::metrics::{counter, gauge};

/// The metrics of a store's table files. Clones share the same counters.
#[derive(Clone, Debug)]
pub(crate) struct FileMetrics {
    pub(crate) count: IntGauge,
    pub(crate) file_bytes: IntGauge,
    pub(crate) row_bytes: IntGauge,
    pub(crate) unconverted_bytes: IntGauge,
    pub(crate) read_bytes_total: IntCounter,
    pub(crate) written_bytes_total: IntCounter,
    pub(crate) cache_hits_total: IntCounter,
    pub(crate) cache_misses_total: IntCounter,
}

impl FileMetrics {
    pub(crate) fn new() -> FileMetrics {
        FileMetrics {
            count: gauge("flotilla_store_table_files", "Table files that shards refer to."),
            file_bytes: gauge("flotilla_store_table_file_bytes", "Length of all table files."),
            row_bytes: gauge(
                "flotilla_store_table_row_bytes",
                "Bytes of the rows in table files, before compression.",
            ),
            unconverted_bytes: gauge(
                "flotilla_store_unconverted_bytes",
                "Rows of large shards that are in the redb file instead of table files.",
            ),
            read_bytes_total: counter(
                "flotilla_store_table_read_bytes_total",
                "Bytes read from table files.",
            ),
            written_bytes_total: counter(
                "flotilla_store_table_written_bytes_total",
                "Bytes written to table files.",
            ),
            cache_hits_total: counter(
                "flotilla_store_cache_hits_total",
                "Blocks of table files that lookups and short scans found in the cache.",
            ),
            cache_misses_total: counter(
                "flotilla_store_cache_misses_total",
                "Blocks of table files that lookups and short scans had to read.",
            ),
        }
    }

    pub(crate) fn register(&self, registry: &Registry) -> prometheus::Result<()> {
        let collectors: [Box<dyn Collector>; 8] = [
            Box::new(self.count.clone()),
            Box::new(self.file_bytes.clone()),
            Box::new(self.row_bytes.clone()),
            Box::new(self.unconverted_bytes.clone()),
            Box::new(self.read_bytes_total.clone()),
            Box::new(self.written_bytes_total.clone()),
            Box::new(self.cache_hits_total.clone()),
            Box::new(self.cache_misses_total.clone()),
        ];
        collectors.into_iter().try_for_each(|collector| registry.register(collector))
    }
}
