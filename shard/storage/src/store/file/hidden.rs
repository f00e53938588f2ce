//! Estimates how many bytes of older rows the entries of a table hide, and at which keys.
//!
//! A tombstone takes a few dozen bytes, whatever the size of the row that it hides. So the totals
//! of a level do not show how much merging it would free. That is estimated when the table gets its
//! Bloom filter, by looking up a sample of its keys in the older levels. Like filters, the
//! estimates are in memory only; they decide when levels are merged, and nothing else.
//!
//! What is absent: rows that are replaced by rows of the same size. The totals of the level account
//! for them.

use bytes::Bytes;

use crate::range::KeyRange;
use crate::store::row::Row;

/// Approximate number of entries per level that are sampled by a lookup in the older levels.
pub(crate) const SAMPLES: u64 = 200;

/// Adjacent samples are combined as long as their sum stays within 1/`JOINED_SHARE` of a table's
/// size.
const JOINED_SHARE: u64 = 64;

/// Estimate of the bytes of older rows that one table hides.
#[derive(Debug)]
pub(crate) struct HiddenBytes {
    /// Keys in order, each with the bytes that the entries near it hide.
    samples: Vec<(Bytes, u64)>,
    joined_bytes_max: u64,
}

impl HiddenBytes {
    /// Creates an empty estimate. `piece_bytes`: the size of tables.
    pub(crate) fn new(piece_bytes: u64) -> HiddenBytes {
        HiddenBytes { samples: Vec::new(), joined_bytes_max: piece_bytes / JOINED_SHARE }
    }

    /// Adds the next sample, which stands for `weight` entries. The sampled entry hides the older
    /// row `below`. `own_bytes` is the length of the entry's value; `None` for a tombstone.
    pub(crate) fn sample(
        &mut self,
        key: &[u8],
        own_bytes: Option<usize>,
        below: &Row,
        weight: u64,
    ) {
        let freed = match own_bytes {
            Some(own_bytes) => below.value.len().saturating_sub(own_bytes),
            None => key.len() + below.value.len(),
        };
        self.add(key, freed as u64 * weight);
    }

    /// Adds `bytes` that are hidden at `key`. Keys must come in ascending order.
    pub(crate) fn add(&mut self, key: &[u8], bytes: u64) {
        match self.samples.last_mut() {
            _ if bytes == 0 => {}
            Some((_, last)) if *last + bytes <= self.joined_bytes_max => *last += bytes,
            _ => self.samples.push((Bytes::copy_from_slice(key), bytes)),
        }
    }

    /// The samples in `clip`. The table's entries outside of the clip have already been merged
    /// away.
    pub(crate) fn within<'a>(
        &'a self,
        clip: &'a KeyRange,
    ) -> impl Iterator<Item = &'a (Bytes, u64)> {
        self.samples.iter().filter(|(key, _)| clip.contains(key))
    }
}
