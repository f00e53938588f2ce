//! Decides whether the store's file is so much larger than its content that it should be compacted.

/// A file is compacted if it is larger than its live bytes by this factor.
const FILE_SHARE: u64 = 3;

/// The disk space that a file occupies, and the bytes of its live rows.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FileSize {
    pub(crate) taken_bytes: u64,
    pub(crate) live_bytes: u64,
}

impl FileSize {
    /// True if new rows have filled so much of the file that a copy would free little. The
    /// threshold is lower than the one at which a copy begins, so that a file near that threshold
    /// does not start and abort copies repeatedly.
    pub(crate) fn is_refilled(self) -> bool {
        self.taken_bytes < self.live_bytes.saturating_mul(FILE_SHARE - 1)
    }

    /// True if the ratio of disk space to live bytes is more than 1.5 times that of `other`.
    pub(crate) fn wastes_more_than(self, other: FileSize) -> bool {
        let product = |taken: u64, live: u64| u128::from(taken) * u128::from(live.max(1));
        2 * product(self.taken_bytes, other.live_bytes)
            > 3 * product(other.taken_bytes, self.live_bytes)
    }
}

/// True if the file is so much larger than its content that compacting it is worthwhile.
pub(crate) fn is_oversized(file_bytes: u64, live_bytes: u64, file_bytes_min: u64) -> bool {
    file_bytes > file_bytes_min.max(live_bytes.saturating_mul(FILE_SHARE))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_of_any_size_are_compacted_if_most_of_them_is_unused() {
        let min = 256 << 20;
        assert!(is_oversized(min + 1, 1 << 20, min));
        assert!(!is_oversized(min, 1 << 20, min));
        assert!(!is_oversized(300 << 20, 100 << 20, min));
        assert!(is_oversized((3 << 40) + 1, 1 << 40, min));
        assert!(is_oversized(min + 1, 0, min), "everything was deleted");
    }

    #[test]
    fn a_file_wastes_more_after_it_has_grown_or_lost_rows() {
        let size = |taken_bytes, live_bytes| FileSize { taken_bytes, live_bytes };
        let wastes_more = |later: FileSize| later.wastes_more_than(size(400, 100));
        assert!(!wastes_more(size(600, 100)) && !wastes_more(size(800, 200)));
        assert!(wastes_more(size(601, 100)) && wastes_more(size(400, 66)));
        assert!(size(601, 0).wastes_more_than(size(400, 0)));
    }
}
