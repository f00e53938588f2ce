//! The difference between two sets of rounds, with a confidence interval.
//!
//! Rounds on a shared machine have outliers in one direction, when other load takes the processors.
//! Therefore neither means nor normal distributions are used: the difference is the median of all
//! differences between a round of one side and a round of the other (Hodges-Lehmann), with the
//! interval of the rank sum test, exact for few rounds.
//!
//! Alternating rounds are compared in pairs, because adjacent rounds ran under the same conditions.
//! The estimate is the median of the pairwise averages of the paired differences (one-sample
//! Hodges-Lehmann), with the interval of the signed rank test.
//!
//! All values are logarithms, so that doubling and halving are symmetric.

/// Maximum probability, for each end of the interval, that the true value is beyond it.
const MISS: f64 = 0.025;

/// The normal approximation of the rank sum is used for more pairs than this.
const EXACT_PAIRS_MAX: usize = 400;

/// The normal approximation of the signed rank sum is used for more paired rounds than this.
const EXACT_TURNS_MAX: usize = 30;

/// A difference of logarithms with its confidence interval.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Difference {
    /// The estimate.
    pub estimate: f64,
    /// The lower end of the interval.
    pub low: f64,
    /// The upper end of the interval.
    pub high: f64,
}

impl Difference {
    /// Estimates the difference of the logarithms of `after` and `before`. `None` if either is
    /// empty or has a value that is not positive.
    pub fn between(before: &[f64], after: &[f64]) -> Option<Difference> {
        let usable = |values: &[f64]| values.iter().all(|value| value.is_finite() && *value > 0.0);
        if before.is_empty() || after.is_empty() || !usable(before) || !usable(after) {
            return None;
        }
        let pairs = after.iter().flat_map(|b| before.iter().map(move |a| (b / a).ln()));
        let mut differences: Vec<f64> = pairs.collect();
        differences.sort_by(f64::total_cmp);
        let skipped = skipped(before.len(), after.len());
        Some(Difference {
            estimate: crate::report::result::median(&differences)?,
            low: differences[skipped],
            high: differences[differences.len() - 1 - skipped],
        })
    }

    /// Like `between`, for alternating rounds: the n-th round of one side ran next to the n-th of
    /// the other. Also `None` if the numbers of rounds differ.
    pub fn between_turns(before: &[f64], after: &[f64]) -> Option<Difference> {
        Difference::between(before, after)?;
        if before.len() != after.len() {
            return None;
        }
        let turns: Vec<f64> = before.iter().zip(after).map(|(a, b)| (b / a).ln()).collect();
        let each = |at: usize| turns[at..].iter().map(move |other| (at, other));
        let pairs = (0..turns.len()).flat_map(each);
        let mut averages: Vec<f64> = pairs.map(|(at, other)| (turns[at] + other) / 2.0).collect();
        averages.sort_by(f64::total_cmp);
        let skipped = skipped_of_turns(turns.len());
        Some(Difference {
            estimate: crate::report::result::median(&averages)?,
            low: averages[skipped],
            high: averages[averages.len() - 1 - skipped],
        })
    }

    /// Widens the interval to at least `margin` on both sides of the estimate.
    pub fn at_least(self, margin: f64) -> Difference {
        Difference {
            estimate: self.estimate,
            low: self.low.min(self.estimate - margin),
            high: self.high.max(self.estimate + margin),
        }
    }

    /// Half of the interval's length.
    pub fn noise(self) -> f64 {
        (self.high - self.low) / 2.0
    }
}

/// Number of sorted differences at each end that are outside the interval.
fn skipped(before: usize, after: usize) -> usize {
    let pairs = before * after;
    if pairs > EXACT_PAIRS_MAX {
        let deviation = ((pairs * (before + after + 1)) as f64 / 12.0).sqrt();
        return (pairs as f64 / 2.0 - 1.96 * deviation).floor().max(0.0) as usize;
    }
    critical_rank_sum(&rank_sums(before, after))
}

/// Number of sorted averages at each end that are outside the interval.
fn skipped_of_turns(turns: usize) -> usize {
    let largest = turns * (turns + 1) / 2;
    if turns > EXACT_TURNS_MAX {
        let deviation = ((largest * (2 * turns + 1)) as f64 / 12.0).sqrt();
        return (largest as f64 / 2.0 - 1.96 * deviation).floor().max(0.0) as usize;
    }
    // ways[sum]: number of sets of ranks with this sum.
    let mut ways = vec![0.0; largest + 1];
    ways[0] = 1.0;
    for rank in 1..=turns {
        for sum in (rank..=largest).rev() {
            ways[sum] += ways[sum - rank];
        }
    }
    critical_rank_sum(&ways)
}

/// The smallest rank sum with a cumulative probability above [`MISS`]. `ways` has the number of equally
/// likely cases for each rank sum.
fn critical_rank_sum(ways: &[f64]) -> usize {
    let all: f64 = ways.iter().sum();
    let mut sum = 0.0;
    for (rank_sum, ways) in ways.iter().enumerate() {
        sum += ways;
        if sum / all > MISS {
            return rank_sum;
        }
    }
    unreachable!("the probabilities add up to 1")
}

/// The distribution of the rank sum: for each number of inverted pairs, how many orderings of
/// `before` and `after` rounds have it.
fn rank_sums(before: usize, after: usize) -> Vec<f64> {
    // ways[b][u]: number of orderings with u inverted pairs, of the `before` rounds so far and b
    // `after` rounds.
    let mut ways = vec![vec![0.0; before * after + 1]; after + 1];
    for row in &mut ways {
        row[0] = 1.0;
    }
    for count in 1..=before {
        let mut next = vec![vec![0.0; before * after + 1]; after + 1];
        for b in 0..=after {
            for u in 0..=count * b {
                // The largest value is either from `before`, and so above all b values of `after`,
                // or from `after`.
                let above = if u >= b { ways[b][u - b] } else { 0.0 };
                let below = if b > 0 { next[b - 1][u] } else { 0.0 };
                next[b][u] = above + below;
            }
        }
        ways = next;
    }
    ways.swap_remove(after)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rank_sums_match_published_tables() {
        assert_eq!(rank_sums(1, 1), [1.0, 1.0]);
        assert_eq!(rank_sums(2, 2), [1.0, 1.0, 2.0, 1.0, 1.0]);
        assert_eq!(rank_sums(5, 5).iter().sum::<f64>(), 252.0);
        // Critical values of the two-sided test at 5 %: below 3 x 4 there are none.
        for (before, after, critical) in [(4, 4, 0), (5, 5, 2), (7, 7, 8), (10, 10, 23), (5, 8, 6)]
        {
            assert_eq!(skipped(before, after), critical + 1, "{before} and {after}");
        }
        assert_eq!((skipped(1, 1), skipped(3, 3)), (0, 0));
    }

    #[test]
    fn the_approximation_matches_the_exact_count() {
        let exact = skipped(20, 20);
        let approximate = skipped(20, 21);
        assert!(
            (128..=134).contains(&approximate) && approximate >= exact,
            "{exact} {approximate}"
        );
    }

    #[test]
    fn differences_ignore_outliers() {
        let before = [100.0, 102.0, 98.0, 101.0, 20.0];
        let after = [50.0, 51.0, 49.0, 50.5, 300.0];
        let difference = Difference::between(&before, &after).unwrap();
        assert!((difference.estimate - 0.5_f64.ln()).abs() < 0.05, "{difference:?}");
        assert!(difference.low <= difference.estimate && difference.estimate <= difference.high);
        let same = Difference::between(&before, &before).unwrap();
        assert!(same.estimate == 0.0 && same.low < 0.0 && same.high > 0.0, "{same:?}");
    }

    #[test]
    fn signed_ranks_match_published_tables() {
        // Critical values of the two-sided test at 5 %: none exist below 6 paired rounds.
        for (turns, critical) in [(6, 0), (7, 2), (8, 3), (9, 5), (10, 8), (15, 25), (20, 52)] {
            assert_eq!(skipped_of_turns(turns), critical + 1, "{turns}");
        }
        assert_eq!((skipped_of_turns(1), skipped_of_turns(5)), (0, 0));
        let (exact, approximate) = (skipped_of_turns(30), skipped_of_turns(31));
        assert!((138..=148).contains(&exact) && approximate > exact, "{exact} {approximate}");
    }

    #[test]
    fn alternating_rounds_cancel_common_disturbances() {
        // The machine's speed varies by a factor of four: the second build is always 10 % slower.
        let before = [100.0, 200.0, 50.0, 120.0, 180.0, 70.0];
        let after = before.map(|value| value * 0.9);
        let turns = Difference::between_turns(&before, &after).unwrap();
        assert!((turns.estimate - 0.9_f64.ln()).abs() < 1e-9 && turns.noise() < 1e-9, "{turns:?}");
        assert!(Difference::between(&before, &after).unwrap().noise() > 0.5);
        // One disturbed round has little effect.
        let mut disturbed = after;
        disturbed[2] = 20.0;
        let turns = Difference::between_turns(&before, &disturbed).unwrap();
        assert!((turns.estimate - 0.9_f64.ln()).abs() < 0.05, "{turns:?}");
        assert_eq!(Difference::between_turns(&before, &after[1..]), None);
        assert_eq!(Difference::between_turns(&[], &[]), None);
    }

    #[test]
    fn figures_without_a_logarithm_are_not_compared() {
        assert_eq!(Difference::between(&[], &[1.0]), None);
        assert_eq!(Difference::between(&[0.0], &[1.0]), None);
        assert_eq!(Difference::between(&[1.0], &[f64::NAN]), None);
        let one = Difference::between(&[1.0], &[2.0]).unwrap().at_least(0.1);
        assert!((one.noise() - 0.1).abs() < 1e-12 && one.low < one.estimate, "{one:?}");
    }
}
