//! Blocked Bloom filters. Table files store them, so neither the hash nor the choice of bits may ever change: a lookup
//! would miss rows.

use super::totals::mix;

/// A key sets bits in one line only, which fills a cache line.
const LINE_BYTES: usize = 64;
/// Gives about 0.4 % of false positives. A lookup asks up to seven filters.
const KEY_BITS: usize = 12;
const PROBES: u32 = 7;

/// The hash of a key, the same for all filters.
pub(crate) fn hash(key: &[u8]) -> u64 {
    let step = |hash: u64, word: &[u8; 8]| {
        let mixed = mix(hash ^ u64::from_le_bytes(*word));
        mixed ^ (mixed >> 32)
    };
    let (words, rest) = key.as_chunks();
    let mut last = [0; 8];
    last[..rest.len()].copy_from_slice(rest);
    step(words.iter().fold(mix(key.len() as u64), step), &last)
}

/// The filter of the keys with these hashes.
pub(crate) fn build(hashes: &[u64]) -> Vec<u8> {
    let lines = (hashes.len() * KEY_BITS).div_ceil(LINE_BYTES * 8).max(1);
    let mut filter = vec![0; lines * LINE_BYTES];
    for hash in hashes {
        bits(lines, *hash).for_each(|(byte, bit)| filter[byte] |= bit);
    }
    filter
}

/// False if `filter` was certainly built without this hash.
pub(crate) fn may_have(filter: &[u8], hash: u64) -> bool {
    let lines = filter.len() / LINE_BYTES;
    lines == 0 || bits(lines, hash).all(|(byte, bit)| filter[byte] & bit != 0)
}

/// The offset and mask of each bit of a key.
fn bits(lines: usize, hash: u64) -> impl Iterator<Item = (usize, u8)> {
    let (line, spread) = ((((hash >> 32) * lines as u64) >> 32) as usize, mix(hash));
    (0..PROBES).map(move |probe| {
        let bit = (spread >> (probe * 9 + 1)) as usize % (LINE_BYTES * 8);
        (line * LINE_BYTES + bit / 8, 1 << (bit % 8))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_filter_has_all_of_its_keys_and_few_others() {
        for keys in [0_u32, 1, 50, 20_000] {
            let hashes: Vec<u64> = (0..keys).map(|key| hash(&key.to_be_bytes())).collect();
            let filter = build(&hashes);
            assert!(hashes.iter().all(|hash| may_have(&filter, *hash)));
            let others = (keys..keys + 20_000).map(|key| hash(&key.to_be_bytes()));
            let wrong = others.filter(|hash| may_have(&filter, *hash)).count();
            assert!(wrong < 160, "{wrong} of 20,000 absent keys are not recognized, with {keys}");
        }
    }
}
