//! What the entries of a table do to the older levels: how many bytes they hide, and how many keys they add.
//!
//! A tombstone takes a few dozen bytes, whatever the size of the row that it hides. So the totals of a level do not show
//! how much merging it would free. That is estimated by looking up a sample of a table's keys in the older levels. A sample
//! would miss rare large rows, so tombstones find those in the indexes of files. The estimates
//! decide when levels are merged and feed the estimated numbers of keys, and nothing else.
//!
//! What is absent: rows that are replaced by rows of the same size. The totals of the level account for them.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;

use super::TableId;
use super::totals::mix;
use crate::pages;
use crate::range::KeyRange;
use crate::store::row::Row;

/// The most entries of one kind that are looked up for a table.
pub(crate) const SAMPLES: u64 = 200;
/// Adjacent samples are combined as long as their sum stays within 1/`JOINED_SHARE` of a table's size.
const JOINED_SHARE: u64 = 64;
/// In a large shard one put in so many is looked up, since a put needs no old row.
const PUTS_PER_SAMPLE_MAX: u64 = 1024;
/// Above large rows, a sampled put stands for 1/`SAMPLED_SHARE` of a table's size at most.
const SAMPLED_SHARE: u64 = 32;

/// The estimates for one table; all zero for a table of the base.
#[derive(Debug, Default)]
pub(crate) struct Summary {
    pub(crate) hidden: Arc<HiddenBytes>,
    /// The number of entries that are not pages of collections.
    pub(crate) key_entries: u64,
    /// New keys minus deleted keys among these entries.
    pub(crate) added_keys: i64,
}

/// Estimate of the bytes of older rows that one table hides.
#[derive(Debug, Default)]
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

    /// Adds `bytes` that are hidden at `key`. Keys must come in ascending order.
    pub(crate) fn add(&mut self, key: &[u8], bytes: u64) {
        match self.samples.last_mut() {
            _ if bytes == 0 => {}
            Some((_, last)) if last.saturating_add(bytes) <= self.joined_bytes_max => {
                *last += bytes
            }
            _ => self.samples.push((Bytes::copy_from_slice(key), bytes)),
        }
    }

    pub(crate) fn samples(&self) -> &[(Bytes, u64)] {
        &self.samples
    }

    /// The samples in `clip`. The table's entries outside of the clip have already been merged away.
    pub(crate) fn within<'a>(
        &'a self,
        clip: &'a KeyRange,
    ) -> impl Iterator<Item = &'a (Bytes, u64)> {
        self.samples.iter().filter(|(key, _)| clip.contains(key))
    }
}

/// A row that has a block of a file to itself.
pub(crate) struct LargeRow {
    /// The file, and the offset in it.
    pub(crate) block: (TableId, u64),
    pub(crate) bytes: u64,
}

/// A random selection of entries in random order, each as its key and the length of its value.
#[derive(Default)]
struct Reservoir {
    entries: u64,
    selected: Vec<(Vec<u8>, Option<usize>)>,
}

/// The estimated numbers of puts and of tombstones that meet an older row.
#[derive(Clone, Copy, Default)]
pub(crate) struct Hits {
    pub(crate) puts: u64,
    pub(crate) deletes: u64,
}

/// Selects entries while a table is written, and looks them up at its end.
pub(crate) struct Sampler {
    /// For keys and for pages, the puts and the tombstones. Each kind that occurs gets at least one lookup.
    kinds: [[Reservoir; 2]; 2],
    pages: KeyRange,
    puts_per_sample: u64,
    seed: u64,
    /// The bytes and the keys that are known to be deleted without a sample.
    deleted: (HiddenBytes, u64),
    counted_blocks: BTreeSet<(TableId, u64)>,
}

impl Sampler {
    /// A sampler for a new table of a shard that has so many `rows` and `bytes`.
    pub(crate) fn new((rows, bytes): (u64, u64), piece_bytes: u64) -> Sampler {
        let rare = piece_bytes / SAMPLED_SHARE / (bytes / rows.max(1)).max(1);
        Sampler {
            kinds: Default::default(),
            pages: pages::range(),
            puts_per_sample: if bytes > piece_bytes {
                rare.clamp(1, PUTS_PER_SAMPLE_MAX)
            } else {
                1
            },
            seed: mix(bytes),
            counted_blocks: BTreeSet::new(),
            deleted: (HiddenBytes::new(piece_bytes), 0),
        }
    }

    /// Notes an entry. `value_bytes` is `None` for a tombstone.
    pub(crate) fn note(&mut self, key: &[u8], value_bytes: Option<usize>) {
        let kinds = &mut self.kinds[usize::from(self.pages.encloses(key))];
        let Reservoir { entries, selected } = &mut kinds[usize::from(value_bytes.is_none())];
        *entries += 1;
        let place = ((u128::from(mix(self.seed ^ *entries)) * u128::from(*entries)) >> 64) as usize;
        if place < SAMPLES as usize {
            let last = selected.len();
            selected.push((key.to_vec(), value_bytes));
            selected.swap(place, last);
            selected.truncate(SAMPLES as usize);
        }
    }

    /// Notes a tombstone for a row that is known to have `bytes`.
    pub(crate) fn note_deleted(&mut self, key: &[u8], bytes: u64) {
        self.deleted.0.add(key, bytes);
        self.deleted.1 += u64::from(!self.pages.encloses(key));
    }

    /// Notes a tombstone, with the `large` row that it seems to hide. Returns true if that is counted without a sample.
    pub(crate) fn note_tombstone(&mut self, key: &[u8], large: Option<LargeRow>) -> bool {
        // Filters err, so several keys may lead to one block.
        let large = large.filter(|row| self.counted_blocks.insert(row.block));
        match &large {
            Some(row) => self.note_deleted(key, row.bytes),
            None => self.note(key, None),
        }
        large.is_some()
    }

    /// Looks up the samples. `below` returns the row of a key in the older levels.
    pub(crate) fn finish(self, below: impl Fn(&[u8]) -> Option<Row>) -> (Summary, Hits) {
        let (mut hidden, deleted_keys) = self.deleted;
        let mut found = std::mem::take(&mut hidden.samples);
        let mut hits_of = |kind: &Reservoir, entries_per_sample: u64| {
            let samples = kind.entries.div_ceil(entries_per_sample).min(SAMPLES);
            let mut hits = 0;
            for (key, value_bytes) in &kind.selected[..samples as usize] {
                let Some(row) = below(key) else { continue };
                hits += 1;
                let freed = freed_bytes(key, *value_bytes, &row) * kind.entries / samples;
                found.push((Bytes::copy_from_slice(key), freed));
            }
            (kind.entries * hits).checked_div(samples).unwrap_or(0)
        };
        let [keys, pages] = self.kinds.each_ref().map(|[puts, deletes]| Hits {
            puts: hits_of(puts, self.puts_per_sample),
            deletes: hits_of(deletes, 1),
        });
        found.sort();
        found.iter().for_each(|(key, bytes)| hidden.add(key, *bytes));
        let [puts, deletes] = &self.kinds[0];
        let summary = Summary {
            hidden: Arc::new(hidden),
            key_entries: puts.entries + deletes.entries + deleted_keys,
            added_keys: (puts.entries - keys.puts) as i64 - (keys.deletes + deleted_keys) as i64,
        };
        (summary, Hits { puts: keys.puts + pages.puts, deletes: keys.deletes + pages.deletes })
    }
}

/// What merging an entry with the older row `below` frees. `value_bytes` is `None` for a tombstone.
fn freed_bytes(key: &[u8], value_bytes: Option<usize>, below: &Row) -> u64 {
    let old = below.value.len();
    value_bytes.map_or(key.len() + old, |new| old.saturating_sub(new)) as u64
}
