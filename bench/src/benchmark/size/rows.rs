//! The rows, as functions of their *rank* in key order. Every reply can thus be checked, and a scan
//! for gaps too, without remembering anything.

use anyhow::ensure;
use serde::{Deserialize, Serialize};

/// The length of a key: `user/` and 16 hex digits.
const KEY_BYTES: usize = 21;

/// Mixed values have 32 bytes times a power of four, up to 8 MiB. Each size is a quarter as frequent as the one before, so all
/// have about the same share of the bytes.
const MIXED_POWER_MAX: u32 = 9;
pub(super) const MIXED_MEAN_BYTES: usize = 248;

/// A set of rows with random keys, and values that compress to half.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Rows {
    pub(super) count: u64,
    pub(super) value_bytes: usize,
    /// The sizes vary, and `value_bytes` is their mean.
    pub(super) is_mixed: bool,
}

impl Rows {
    /// The bytes of a key and its value.
    pub(super) fn row_bytes(self) -> u64 {
        (KEY_BYTES + self.value_bytes) as u64
    }

    pub(super) fn key(self, rank: u64) -> [u8; KEY_BYTES] {
        key_of(self.point(rank))
    }

    /// A key between the row of `rank` and the next one.
    pub(super) fn absent_key(self, rank: u64) -> [u8; KEY_BYTES] {
        key_of(self.point(rank) + 1)
    }

    /// Each rank has an equal interval of numbers, and its key is any but the last of them.
    fn point(self, rank: u64) -> u64 {
        let interval = u64::MAX / self.count;
        rank * interval + mix(!rank) % (interval - 1)
    }

    pub(super) fn value_bytes(self, rank: u64) -> usize {
        if self.is_mixed {
            32 << (2 * (mix(rank).trailing_zeros() / 2).min(MIXED_POWER_MAX))
        } else {
            self.value_bytes
        }
    }

    /// Random bytes, followed by a copy of them. Above 128 KiB the copy is too far away to be compressed.
    pub(super) fn value(self, rank: u64) -> Vec<u8> {
        let bytes = self.value_bytes(rank);
        let half = bytes.div_ceil(2);
        let mut value = Vec::with_capacity(bytes);
        for word in 0..half.div_ceil(8) as u64 {
            value.extend_from_slice(&mix((rank << 16) + word).to_le_bytes());
        }
        value.truncate(half);
        value.extend_from_within(..bytes - half);
        value
    }

    /// The rank at `position` of a random order of all rows.
    pub(super) fn shuffled(self, position: u64) -> u64 {
        let bits = self.count.next_power_of_two().ilog2();
        let mut rank = position;
        // Cycle walking: a permutation of all numbers of so many bits is repeated until it gives a rank.
        loop {
            for round in 0..4 {
                rank = (rank + 1).wrapping_mul(mix(round) | 1) & ((1 << bits) - 1);
                rank ^= rank >> bits.div_ceil(2);
            }
            if rank < self.count {
                return rank;
            }
        }
    }

    /// Checks that the key and value in `found` are the row of `rank`. Beyond the last rank there must be none.
    pub(super) fn check(self, rank: u64, found: Option<(&[u8], &[u8])>) -> anyhow::Result<()> {
        let Some((key, value)) = found else {
            ensure!(rank >= self.count, "{} is missing", self.key(rank).escape_ascii());
            return Ok(());
        };
        ensure!(rank < self.count, "{} follows the last row", key.escape_ascii());
        let due = self.key(rank);
        ensure!(key == due, "{} came instead of {}", key.escape_ascii(), due.escape_ascii());
        ensure!(value == self.value(rank), "{} has a wrong value", key.escape_ascii());
        Ok(())
    }
}

fn key_of(point: u64) -> [u8; KEY_BYTES] {
    let mut key = *b"user/0000000000000000";
    for (place, digit) in key.iter_mut().rev().take(16).enumerate() {
        *digit = b"0123456789abcdef"[((point >> (4 * place)) & 15) as usize];
    }
    key
}

/// The output function of SplitMix64.
fn mix(number: u64) -> u64 {
    let number = number.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let number = (number ^ (number >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let number = (number ^ (number >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    number ^ (number >> 31)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::io::Write;

    use super::*;

    const LARGE: Rows = Rows { count: 100_000_000, value_bytes: 256, is_mixed: false };

    #[test]
    fn the_load_has_every_row_once_and_each_batch_covers_the_key_space() {
        for count in [1000, 1024, 1025] {
            let rows = Rows { count, ..LARGE };
            let ranks: BTreeSet<u64> = (0..count).map(|at| rows.shuffled(at)).collect();
            assert!(ranks.into_iter().eq(0..count));
        }
        let parts: BTreeSet<u64> = (0..1000).map(|at| LARGE.shuffled(at) / 2_000_000).collect();
        assert_eq!(parts.len(), 50);
    }

    #[test]
    fn absent_keys_lie_between_neighbouring_rows() {
        for rank in (1..100).chain(LARGE.count - 100..LARGE.count) {
            let absent = LARGE.absent_key(rank - 1);
            assert!(LARGE.key(rank - 1) < absent && absent < LARGE.key(rank));
        }
    }

    #[test]
    fn mixed_values_have_all_sizes_and_their_stated_mean() {
        let sizes =
            || (0..4_000_000).map(|rank| Rows { is_mixed: true, ..LARGE }.value_bytes(rank));
        assert_eq!((sizes().min(), sizes().max()), (Some(32), Some(8 << 20)));
        assert!((sizes().sum::<usize>() / 4_000_000).abs_diff(MIXED_MEAN_BYTES) < 25);
    }

    #[test]
    fn values_compress_to_half() {
        let mut encoder = flate2::write::DeflateEncoder::new(Vec::new(), Default::default());
        for rank in 0..100 {
            encoder.write_all(&LARGE.value(rank)).unwrap();
        }
        assert!((12_800..14_000).contains(&encoder.finish().unwrap().len()));
    }

    #[test]
    fn missing_skipped_wrong_and_surplus_rows_are_errors() {
        let passes = |rank, key, value| {
            LARGE.check(rank, Some((&LARGE.key(key)[..], &LARGE.value(value)[..]))).is_ok()
        };
        assert!(passes(7, 7, 7) && LARGE.check(LARGE.count, None).is_ok());
        assert!(!passes(7, 8, 7) && !passes(7, 7, 8) && !passes(LARGE.count, 7, 7));
        assert!(LARGE.check(7, None).is_err());
    }
}
