//! Finds a split key that divides a shard's load, from a sample of its requests.

use bytes::Bytes;
use flotilla_shard::status::SampledKey;
use flotilla_shard::{GroupId, Lanes};
use std::time::Duration;

/// A sample takes `ROUNDS` rounds of up to `ROUND_KEYS` keys, so that it does not come from one
/// client's pipeline.
const ROUNDS: u32 = 5;
const ROUND_KEYS: u32 = 64;
const ROUND_TIME: Duration = Duration::from_millis(100);

/// A key that leaves at least a quarter of the requests to `group` on each side; `None` if there is
/// none. If the node `is_alone`, the key must also leave most writes whole: as transactions over two
/// shards they would cost more than a second lane gains.
pub(super) async fn dividing_key(lanes: &Lanes, group: GroupId, is_alone: bool) -> Option<Bytes> {
    let earlier = sample(lanes, group).await;
    let later = sample(lanes, group).await;
    let keys = |sample: &[SampledKey]| sample.iter().map(|it| it.key.clone()).collect::<Vec<_>>();
    let key = divide(keys(&earlier), &keys(&later))?;
    let writes: Vec<_> = later.into_iter().map(|it| it.write).collect();
    (!is_alone || !cuts_most(&writes, &key)).then_some(key)
}

/// True if most sampled keys belong to writes with keys on both sides of `border`. `None` is a read.
fn cuts_most(writes: &[Option<(Bytes, Bytes)>], border: &Bytes) -> bool {
    let cut = writes.iter().flatten().filter(|(first, last)| first < border && border <= last);
    cut.count() * 2 > writes.len()
}

async fn sample(lanes: &Lanes, group: GroupId) -> Vec<SampledKey> {
    let mut keys = Vec::new();
    for _ in 0..ROUNDS {
        lanes.sample_requests(group, ROUND_KEYS);
        tokio::time::sleep(ROUND_TIME).await;
        keys.extend(lanes.sample_requests(group, 0));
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
    fn a_lone_node_keeps_most_writes_whole() {
        let write = |first: &'static str, last: &'static str| Some((first.into(), last.into()));
        let border = Bytes::from("m");
        assert!(cuts_most(&[write("a", "z"), write("a", "m"), None], &border));
        assert!(!cuts_most(&[write("a", "z"), write("m", "z"), write("a", "a")], &border));
        assert!(!cuts_most(&[write("a", "z"), None, None], &border), "most of the load is reads");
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
