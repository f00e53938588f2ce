//! How many bytes of older rows the entries of a table hide, and where.
//!
//! A deletion has some dozen bytes, whatever the size of the row below it. So the totals of a level do not tell what merging
//! it would free. That is estimated by looking up some of its keys below, whenever the table gets its filter. Like filters,
//! estimates are in memory only; they decide when levels are merged, and nothing else.
//!
//! What is absent: rows that are replaced by others of their size. The totals show those.

use bytes::Bytes;

use crate::range::KeyRange;
use crate::store::row::Row;

/// About this many entries of a level are looked up below.
pub(crate) const SAMPLES: u64 = 200;

/// Neighbouring samples are added up while they have less than one part in this many of a table.
const JOINED_SHARE: u64 = 64;

/// The estimate for one table.
#[derive(Debug)]
pub(crate) struct HiddenBytes {
    /// Keys in order, each with the bytes that the entries near it hide.
    samples: Vec<(Bytes, u64)>,
    joined_bytes_max: u64,
}

impl HiddenBytes {
    /// Nothing is hidden so far. `piece_bytes`: the size of tables.
    pub(crate) fn new(piece_bytes: u64) -> HiddenBytes {
        HiddenBytes { samples: Vec::new(), joined_bytes_max: piece_bytes / JOINED_SHARE }
    }

    /// Adds the next sample, which stands for `weight` entries: a deletion, or a row with a value of `own_bytes`, above `below`.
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

    /// Adds bytes that are hidden at the next key.
    pub(crate) fn add(&mut self, key: &[u8], bytes: u64) {
        match self.samples.last_mut() {
            _ if bytes == 0 => {}
            Some((_, last)) if *last + bytes <= self.joined_bytes_max => *last += bytes,
            _ => self.samples.push((Bytes::copy_from_slice(key), bytes)),
        }
    }

    /// The samples in `clip`. The others were merged.
    pub(crate) fn within<'a>(
        &'a self,
        clip: &'a KeyRange,
    ) -> impl Iterator<Item = &'a (Bytes, u64)> {
        self.samples.iter().filter(|(key, _)| clip.contains(key))
    }
}
