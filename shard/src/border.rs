//! Where a border between two keys lies best.
//!
//! Keys that are used together tend to share a prefix. So a short border parts few of them, including those that do
//! not exist yet.

use bytes::Bytes;
use flotilla_storage::pages;

/// The shortest key above `lower` that is not above `upper`. `None` unless `lower` is below `upper`, or if the border would
/// look like the key of a page.
pub fn between(lower: &[u8], upper: &[u8]) -> Option<Bytes> {
    let common = lower.iter().zip(upper).take_while(|(one, other)| one == other).count();
    let border = upper.get(..=common).filter(|it| lower < *it && !pages::has_marker(it));
    border.map(Bytes::copy_from_slice)
}

/// True if `border` may part keys that agree up to the end of a hash tag, such as `bull:{mail}`.
pub fn parts_hash_tag(border: &[u8]) -> bool {
    let from_tag = border.iter().skip_while(|byte| **byte != b'{');
    from_tag.skip_while(|byte| **byte != b'}').count() > 1
}

/// The shortest border that leaves a quarter of `total` on each side, and of those the most even. `positions` has keys in
/// order, each with the bytes before it.
pub(crate) fn shortest(positions: &[(u64, Bytes)], total: u64) -> Option<Bytes> {
    let is_central = |(before, _): &(u64, Bytes)| before.abs_diff(total / 2) <= total / 4;
    let pairs = positions.windows(2).filter(|pair| pair.iter().all(is_central));
    let borders = pairs.filter_map(|pair| Some((between(&pair[0].1, &pair[1].1)?, pair[1].0)));
    borders
        .min_by_key(|(border, before)| (border.len(), before.abs_diff(total / 2)))
        .map(|(border, _)| border)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn border(families: &[(&str, u32)]) -> Option<Bytes> {
        let keys = families.iter().flat_map(|&(prefix, count)| {
            (0..count).map(move |it| format!("{prefix}{it:03}").into())
        });
        let positions = Vec::from_iter((0..).zip(keys));
        shortest(&positions, positions.len() as u64)
    }

    #[test]
    fn a_family_of_keys_stays_whole_unless_it_fills_the_middle_half() {
        assert_eq!(
            border(&[("account:", 300), ("jobs:{mail}:", 300), ("session:", 350)]).unwrap(),
            "s"
        );
        assert_eq!(border(&[("jobs:{mail}:", 300), ("jobs:{push}:", 700)]).unwrap(), "jobs:{p");
        assert_eq!(
            border(&[("a", 100), ("jobs:{mail}:", 800), ("z", 100)]).unwrap(),
            "jobs:{mail}:4"
        );
        assert_eq!(border(&[("a", 2)]), None);
    }

    #[test]
    fn a_border_lies_above_the_lower_key() {
        assert_eq!(between(b"job", b"jobs:1").unwrap(), "jobs");
        assert_eq!(
            [between(b"a", b"a"), between(b"b", b"a"), between(b"ab", b"a")],
            [None, None, None]
        );
        assert_eq!(
            [&b"q:{a"[..], b"q:{a}", b"q}:1", b"q:{a}:"].map(parts_hash_tag),
            [false, false, false, true]
        );
    }
}
