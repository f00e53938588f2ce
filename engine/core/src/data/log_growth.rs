//! Lets the retained log grow with the data: the larger the shards, the more their snapshots cost.

use std::sync::Arc;

use super::disk_monitor::DiskProbe;
use crate::config::node_options::{LOG_RETAIN_BYTES_GROWING, NodeOptions};
use flotilla_shard::Lanes;
use flotilla_storage::journal::{Journal, JournalHealth};
use flotilla_storage::store::Store;

/// The log may take these parts of the live bytes, and of the space that the disk has for it.
const LIVE_SHARE: u64 = 128;
const FREE_SHARE: u64 = 4;

/// A start reads the whole journal, at about a second for each GiB.
const BYTES_MAX: u64 = 8 << 30;

fn grown_bytes(live_bytes: u64, free_bytes: u64) -> u64 {
    (live_bytes / LIVE_SHARE)
        .min(free_bytes / FREE_SHARE)
        .clamp(LOG_RETAIN_BYTES_GROWING, BYTES_MAX)
}

/// Keeps a recovered journal from counting as too large before the first reading of the disk.
pub(crate) fn prepare(mut journal: Journal, options: &NodeOptions) -> Journal {
    if options.log_retain_bytes == LOG_RETAIN_BYTES_GROWING {
        journal.allow_bytes(u64::MAX);
    }
    journal
}

/// Makes each reading of `probe` adjust the limits of the logs and the journal.
pub(crate) fn watch(
    mut probe: DiskProbe,
    options: &NodeOptions,
    lanes: Lanes,
    journal: Arc<JournalHealth>,
    store: Store,
) -> DiskProbe {
    let (mut bytes, reserve) = (options.log_retain_bytes, options.disk_reserve_bytes);
    if bytes != LOG_RETAIN_BYTES_GROWING {
        return probe;
    }
    Box::new(move || {
        let reading = probe();
        if let Some(free) = reading.free_bytes {
            // The log's own space counts, or its growth would lower its limit.
            bytes = grown_bytes(
                store.live_bytes(),
                free.saturating_add(journal.live_bytes()).saturating_sub(reserve),
            );
        }
        journal.allow_bytes(bytes + bytes / 4);
        lanes.limit_log_bytes(bytes);
        reading
    })
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_log_grows_from_128_gib_on_while_the_disk_has_space() {
        for (live, free, log) in
            [(0, 900, 1), (128, 900, 1), (512, 900, 4), (4096, 900, 8), (4096, 8, 2), (4096, 0, 1)]
        {
            assert_eq!(super::grown_bytes(live << 30, free << 30), log << 30);
        }
    }
}
