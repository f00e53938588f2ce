//! Options of the journal, with their limits and reasons.

use std::time::Duration;

use super::JournalError;

/// Batches begin and end on multiples of this: the unit in which disks lose and tear writes.
pub const BLOCK_BYTES: usize = 4096;

/// Minimum segment size: enough for a few batches.
pub const SEGMENT_BYTES_MIN: u64 = 16 * BLOCK_BYTES as u64;

/// Maximum segment size: recovery reads a whole segment into memory, and offsets have 32 bits.
pub const SEGMENT_BYTES_MAX: u64 = 1 << 30;

/// Options of the journal: its use of the disk, and what recovery may accept.
#[derive(Clone, Debug)]
pub struct JournalOptions {
    /// Size of a segment file; a multiple of [`BLOCK_BYTES`]. Bounds what recovery holds in memory
    /// at a time. An entry that does not fit raises the segment size, also across restarts as long
    /// as the entry is live.
    pub segment_bytes: u64,
    /// Maximum size of a batch; limits the encoding buffer. A larger round is split into several
    /// batches under the same fsync.
    pub batch_bytes_max: u64,
    /// Maximum number of freed segments kept for reuse: an fsync of a previously written file is
    /// twice as fast as that of a growing file. Further freed segments are deleted, as are spares
    /// that would exceed `total_bytes_target`.
    pub spare_segments_max: usize,
    /// Size of the file `reserve`, in segments; 0 = no reserve. The file becomes the next segment
    /// when the disk is full, so that hard states, deletes and log compactions can still be
    /// written.
    pub reserve_segments: u32,
    /// With more segments than this, the oldest segment is rewritten and freed if at most a quarter
    /// of it is live.
    pub rewrite_segments_min: usize,
    /// Target size of all files together: segments in use, spares, the next segment and the
    /// reserve. When the files approach it, the oldest segment is rewritten, as long as less than
    /// two thirds of all bytes are live. A good value is a quarter more than the total log size
    /// that groups may retain. Not a hard limit, because only log compaction frees live bytes:
    /// while there are too many, [`JournalHealth::oversized`](super::JournalHealth::oversized)
    /// requests compaction.
    pub total_bytes_target: u64,
    /// Maximum live bytes rewritten per batch (a single larger record is still rewritten), so that
    /// rewriting does not delay other writes.
    pub rewrite_bytes_max: u64,
    /// Idle time after which the journal thread writes a marker, an empty batch that proves to
    /// recovery that the last batch was synced.
    pub idle_marker_after: Duration,
    /// Nonce that distinguishes this opening of the journal from every other one; `None` = random.
    /// Simulations set it to be deterministic.
    pub boot_nonce: Option<u64>,
    /// Opens the journal even if the end of its log is unreadable. All groups are then suspect.
    pub accept_lost_end: bool,
    /// Clears the suspect marks of groups, except of groups that have certainly lost data. With
    /// this option an operator accepts any data loss that the groups may have had.
    pub lift_marks: bool,
}

impl Default for JournalOptions {
    fn default() -> JournalOptions {
        JournalOptions {
            segment_bytes: 64 << 20,
            batch_bytes_max: 16 << 20,
            spare_segments_max: 4,
            reserve_segments: 1,
            rewrite_segments_min: 4,
            // The groups of a node keep at most 1 GiB of their logs for absent followers.
            total_bytes_target: 5 << 28,
            rewrite_bytes_max: 256 << 10,
            idle_marker_after: Duration::from_millis(50),
            boot_nonce: None,
            accept_lost_end: false,
            lift_marks: false,
        }
    }
}

impl JournalOptions {
    /// Rejects options that the format does not support.
    pub(super) fn validate(&self) -> Result<(), JournalError> {
        let bad = |option, reason: String| Err(JournalError::BadOption { option, reason });
        let block = BLOCK_BYTES as u64;
        if !self.segment_bytes.is_multiple_of(block)
            || !(SEGMENT_BYTES_MIN..=SEGMENT_BYTES_MAX).contains(&self.segment_bytes)
        {
            return bad(
                "segment_bytes",
                format!(
                    "{} is not a multiple of {block} from {SEGMENT_BYTES_MIN} to \
                     {SEGMENT_BYTES_MAX}",
                    self.segment_bytes
                ),
            );
        }
        if self.batch_bytes_max < block {
            return bad("batch_bytes_max", format!("{} is below {block}", self.batch_bytes_max));
        }
        Ok(())
    }
}
