//! Finds a split key that divides a shard's load, from a sample of its requests.

use bytes::Bytes;
use flotilla_shard::{GroupId, Lanes};
use std::time::Duration;

/// A sample takes `ROUNDS` rounds of up to `ROUND_KEYS` keys, so that it does not come from one
/// client's pipeline.
const ROUNDS: u32 = 5;
const ROUND_KEYS: u32 = 64;
const ROUND_TIME: Duration = Duration::from_millis(100);

/// A key that leaves at least a quarter of the requests to `group` on each side; `None` if there is
/// none.
pub(super) async fn dividing_key(lanes: &Lanes, group: GroupId) -> Option<Bytes> {
    let earlier = sample(lanes, group).await;
    divide(earlier, &sample(lanes, group).await)
}

async fn sample(lanes: &Lanes, group: GroupId) -> Vec<Bytes> {
    let mut keys = Vec::new();
    for _ in 0..ROUNDS {
        lanes.sample_keys(group, ROUND_KEYS);
        tokio::time::sleep(ROUND_TIME).await;
        keys.extend(lanes.sample_keys(group, 0));
    }
    keys
}

/// The key that best halves the `earlier` sample, provided that it also divides the `later` one.
/// This rejects ascending keys: each sample has a median, but after a split all requests would go
/// to one half.
fn divide(mut earlier: Vec<Bytes>, later: &[Bytes]) -> Option<Bytes> {
    earlier.sort_unstable();
    let borders = (1..earlier.len()).filter(|at| earlier[at - 1] != earlier[*at]);
    let key = earlier.swap_remove(borders.min_by_key(|at| at.abs_diff(earlier.len() / 2))?);
    let below = later.iter().filter(|other| **other < key).count();
    (below.min(later.len() - below) * 4 >= later.len().max(1)).then_some(key)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn divided(earlier: &str, later: &str) -> Option<char> {
        let keys = |text: &str| text.bytes().map(|key| Bytes::from(vec![key])).collect::<Vec<_>>();
        divide(keys(earlier), &keys(later)).map(|key| char::from(key[0]))
    }

    #[test]
    fn a_key_is_chosen_only_if_both_halves_will_have_load() {
        assert_eq!(divided("hadbgcfe", "cfgaehbd"), Some('e'));
        assert_eq!(divided("aaaaaxyz", "zaayaaxa"), Some('x'), "a hot key is parted from the rest");
        assert_eq!(divided("mmmmmmmm", "mmmmmmmm"), None);
        assert_eq!(divided("ammmmmmz", "ammmmmmz"), None, "one key has most of the load");
        assert_eq!(divided("abcdefgh", "ijklmnop"), None, "the keys ascend");
        assert_eq!(divided("abcdefgh", ""), None);
    }
}
