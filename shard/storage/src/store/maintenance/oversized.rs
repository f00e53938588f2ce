//! When a file is much larger than its content.

/// A file is compacted if it is larger than its live bytes by this factor.
const FILE_SHARE: u64 = 3;

/// A file with more live bytes is not compacted: the copy would rarely end between two checkpoints.
const LIVE_BYTES_MAX: u64 = 1 << 30;

/// What a file takes of its disk, and what it holds.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FileSize {
    pub(crate) taken_bytes: u64,
    pub(crate) live_bytes: u64,
}

impl FileSize {
    /// True if it takes half as much more for each live byte than `other`.
    pub(crate) fn wastes_more_than(self, other: FileSize) -> bool {
        let product = |one: u64, other: u64| u128::from(one) * u128::from(other);
        2 * product(self.taken_bytes, other.live_bytes)
            > 3 * product(other.taken_bytes, self.live_bytes)
    }
}

/// True if the file is so much larger than its content that a copy pays. Records of an
/// earlier layout have no number of bytes and count as 0: a file
/// without live bytes may not be empty and is not compacted.
pub(crate) fn is_oversized(file_bytes: u64, live_bytes: u64, file_bytes_min: u64) -> bool {
    (1..=LIVE_BYTES_MAX).contains(&live_bytes)
        && file_bytes > file_bytes_min.max(live_bytes * FILE_SHARE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_files_that_are_copied_within_seconds_are_compacted() {
        let min = 256 << 20;
        assert!(is_oversized(min + 1, 1 << 20, min));
        assert!(!is_oversized(min, 1 << 20, min));
        assert!(!is_oversized(300 << 20, 100 << 20, min));
        assert!(is_oversized(LIVE_BYTES_MAX * 3 + 1, LIVE_BYTES_MAX, min));
        assert!(!is_oversized(u64::MAX, LIVE_BYTES_MAX + 1, min));
        assert!(!is_oversized(u64::MAX, 0, min), "its content is unknown");
    }

    #[test]
    fn a_file_wastes_more_after_it_has_grown_or_lost_rows() {
        let size = |taken_bytes, live_bytes| FileSize { taken_bytes, live_bytes };
        let wastes_more = |later: FileSize| later.wastes_more_than(size(400, 100));
        assert!(!wastes_more(size(600, 100)) && !wastes_more(size(800, 200)));
        assert!(wastes_more(size(601, 100)) && wastes_more(size(400, 66)));
    }
}
