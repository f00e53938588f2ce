//! Finds a split key that divides a shard's load without cutting its transactions, from samples of its requests.
//!
//! A transaction across a border costs about three times as much. Those that share a key also wait for each other's locks,
//! which no further lane or leader makes up for.

use bytes::Bytes;
use flotilla_shard::status::SampledTransaction;
use flotilla_shard::{GroupId, Lanes, border};
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

/// A sample takes `ROUNDS` rounds of up to `ROUND_KEYS` keys, so that it does not come from one
/// client's pipeline. One script may name dozens of keys.
const ROUNDS: u32 = 5;
const ROUND_KEYS: u32 = 512;
const ROUND_TIME: Duration = Duration::from_millis(100);

/// A border may cut this many writes a second that share one key.
const CONTENDED_RATE_MAX: f64 = 20.0;

/// Fewer sampled writes may share a key by chance.
const SHARERS_MIN: usize = 4;

/// Why a shard does not split by load.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Objection {
    /// Every border leaves most of the load on one side, or makes transactions of most of it.
    Indivisible,
    /// The best border cuts many writes that share this key.
    Contended(Bytes),
}

/// What a shard has received during both halves of a measurement.
#[derive(Default)]
struct Sample {
    halves: [Vec<Bytes>; 2],
    keys_per_second: f64,
    transactions: Vec<SampledTransaction>,
    /// The rates of those that only read, and of those that write.
    transactions_per_second: [f64; 2],
}

/// A border that leaves at least a quarter of the requests to `group` on each side.
pub(super) async fn dividing_key(lanes: &Lanes, group: GroupId) -> Result<Bytes, Objection> {
    let (mut sample, begun, mut counts) = (Sample::default(), Instant::now(), (0, [0; 2]));
    for round in 0..2 * ROUNDS {
        lanes.sample_requests(group, ROUND_KEYS);
        tokio::time::sleep(ROUND_TIME).await;
        let taken = lanes.sample_requests(group, 0);
        sample.halves[(round / ROUNDS) as usize].extend(taken.keys);
        sample.transactions.extend(taken.transactions);
        counts = (
            counts.0 + taken.key_count,
            [0, 1].map(|at| counts.1[at] + taken.transaction_counts[at]),
        );
    }
    let rate = |count: u64| count as f64 / begun.elapsed().as_secs_f64();
    (sample.keys_per_second, sample.transactions_per_second) = (rate(counts.0), counts.1.map(rate));
    // Sorting the sample would hold up the shards of this lane.
    tokio::task::spawn_blocking(|| sample.divide()).await.unwrap_or(Err(Objection::Indivisible))
}

impl Sample {
    fn divide(mut self) -> Result<Bytes, Objection> {
        self.halves.iter_mut().for_each(|keys| keys.sort_unstable());
        let border = self.best_border().ok_or(Objection::Indivisible)?;
        let cut = || self.transactions.iter().filter(|it| is_cut(it, &border));
        let [rate_of_read, rate_of_write] =
            [false, true].map(|is_write| self.rate_of_each(is_write));
        if let Some((key, count)) = writes_by_key(cut()).into_iter().max_by_key(|(_, count)| *count)
            && count >= SHARERS_MIN
            && count as f64 * rate_of_write > CONTENDED_RATE_MAX
        {
            return Err(Objection::Contended(key.clone()));
        }
        let cut_load =
            cut().map(|it| it.load as f64 * if it.is_write { rate_of_write } else { rate_of_read });
        if cut_load.sum::<f64>() * 2.0 > self.keys_per_second {
            return Err(Objection::Indivisible);
        }
        Ok(border)
    }

    /// For how many transactions a second a sampled one of this kind stands.
    fn rate_of_each(&self, is_write: bool) -> f64 {
        let sampled = self.transactions.iter().filter(|it| it.is_write == is_write).count();
        self.transactions_per_second[usize::from(is_write)] / sampled.max(1) as f64
    }

    /// The border that cuts the fewest contended writes, then the fewest transactions, then no hash tag, and then is the most even.
    fn best_border(&self) -> Option<Bytes> {
        let writes = writes_by_key(self.transactions.iter());
        let is_contended =
            |it: &&SampledTransaction| it.is_write && it.keys.iter().any(|key| writes[key] > 1);
        let contended = Vec::from_iter(self.transactions.iter().filter(is_contended));
        let of_transactions =
            self.transactions.iter().flat_map(|it| [&it.keys[0], &it.keys[it.keys.len() - 1]]);
        let keys =
            Vec::from_iter(BTreeSet::from_iter(self.halves[0].iter().chain(of_transactions)));
        let borders = keys.windows(2).filter_map(|pair| border::between(pair[0], pair[1]));
        let rated = borders.filter_map(|border| {
            let imbalance = self.imbalance(&border)?;
            let contended = contended.iter().filter(|it| is_cut(it, &border)).count();
            let all = self.transactions.iter().filter(|it| is_cut(it, &border)).count();
            Some((contended, all, border::parts_hash_tag(&border), imbalance, border))
        });
        rated.min().map(|(.., border)| border)
    }

    /// The difference between the sides of `border`; `None` unless each has a quarter of the keys, in both halves of the
    /// sample. This rejects ascending keys: each half has a median, but after a split all requests would go to one side.
    fn imbalance(&self, border: &Bytes) -> Option<usize> {
        let of_half = |keys: &Vec<Bytes>| {
            let below = keys.partition_point(|key| key < border);
            let above = keys.len() - below;
            (below.min(above) * 4 >= keys.len().max(1)).then_some(below.abs_diff(above))
        };
        self.halves.iter().map(of_half).sum()
    }
}

fn is_cut(transaction: &SampledTransaction, border: &Bytes) -> bool {
    transaction.keys.first() < Some(border) && Some(border) <= transaction.keys.last()
}

fn writes_by_key<'a>(
    transactions: impl Iterator<Item = &'a SampledTransaction>,
) -> BTreeMap<&'a Bytes, usize> {
    let mut counts = BTreeMap::new();
    transactions
        .filter(|it| it.is_write)
        .flat_map(|it| &it.keys)
        .for_each(|key| *counts.entry(key).or_default() += 1);
    counts
}

#[cfg(test)]
mod tests {
    use super::*;

    fn divided(earlier: &str, later: &str) -> Option<char> {
        let keys = |text: &str| text.bytes().map(|key| Bytes::from(vec![key])).collect();
        let sample = Sample { halves: [keys(earlier), keys(later)], ..Sample::default() };
        sample.divide().ok().map(|key| char::from(key[0]))
    }

    /// Divides 100,000 keys a second like `named`, among which are `rate` transactions like `used`.
    fn beside(
        named: impl Fn(u32) -> String,
        rate: f64,
        used: impl Fn(u32) -> [String; 2],
    ) -> Result<Bytes, Objection> {
        let keys = Vec::from_iter((100..200).map(|number| Bytes::from(named(number))));
        let transaction = |number| SampledTransaction {
            keys: used(number).map(Bytes::from).into(),
            load: 2,
            is_write: true,
        };
        let transactions = (100..200).map(transaction).collect();
        Sample {
            halves: [keys.clone(), keys],
            keys_per_second: 1e5,
            transactions,
            transactions_per_second: [0.0, rate],
        }
        .divide()
    }

    #[test]
    fn contention_is_judged_by_its_rate_however_many_reads_there_are() {
        let (read, order) =
            (|it| format!("row{it}"), |it| [format!("order{it}"), "total".to_owned()]);
        assert_eq!(beside(read, 30.0, order), Err(Objection::Contended("total".into())));
        assert_eq!(beside(read, 10.0, order), Ok("row15".into()));
    }

    #[test]
    fn transactions_without_a_common_key_are_cut_unless_they_are_most_of_the_load() {
        let (read, pair) = (|it| format!("row{it}"), |it| [format!("a{it}"), format!("z{it}")]);
        assert_eq!(beside(read, 10_000.0, pair), Ok("row15".into()));
        assert_eq!(beside(read, 30_000.0, pair), Err(Objection::Indivisible));
    }

    #[test]
    fn two_queues_are_parted_with_their_undeclared_keys() {
        let queue = |it| if it < 130 { "q:mail" } else { "q:push" };
        let named = |it| format!("{}:{}", queue(it), ["id", "wait"][it as usize % 2]);
        assert_eq!(
            beside(named, 50_000.0, |it| [
                format!("{}:{it}", queue(it)),
                format!("{}:wait", queue(it))
            ]),
            Ok("q:p".into())
        );
    }

    #[test]
    fn a_hash_tag_is_kept_whole() {
        let named = |it| format!("{{{}}}{it}", if it < 130 { "a" } else { "b" });
        assert_eq!(beside(named, 0.0, |_| ["x".into(), "y".into()]), Ok("{b".into()));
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
