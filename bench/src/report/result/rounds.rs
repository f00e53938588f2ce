//! Rounds: repetitions of the same measurement.
//!
//! On a shared machine one run is not meaningful; the median of several is more robust, and their
//! spread shows the noise.

use super::{Document, RunResult};

/// One measurement with all its rounds.
#[derive(Clone, Debug)]
pub struct Measurement<'a> {
    /// The rounds, in order of measurement; at least one.
    pub rounds: Vec<&'a RunResult>,
}

impl Document {
    /// Groups the results into measurements, in the order of their first rounds. Results with the
    /// same name, settings and target are rounds of one measurement.
    pub fn measurements(&self) -> Vec<Measurement<'_>> {
        let mut measurements: Vec<Measurement<'_>> = Vec::new();
        for result in &self.results {
            match measurements.iter_mut().find(|known| known.has_same_setup(result)) {
                Some(known) => known.rounds.push(result),
                None => measurements.push(Measurement { rounds: vec![result] }),
            }
        }
        measurements
    }
}

impl<'a> Measurement<'a> {
    /// The first round, for properties that all rounds share.
    pub fn first(&self) -> &'a RunResult {
        self.rounds[0]
    }

    /// The round with the median throughput, for charts: a real run instead of an average.
    pub fn typical(&self) -> &'a RunResult {
        let mut rounds = self.rounds.clone();
        rounds.sort_by(|a, b| a.per_second_total.total_cmp(&b.per_second_total));
        rounds[(rounds.len() - 1) / 2]
    }

    /// The values of `figure` in all rounds that have it.
    pub fn values(&self, figure: impl Fn(&RunResult) -> Option<f64>) -> Vec<f64> {
        self.rounds.iter().filter_map(|round| figure(round)).collect()
    }

    /// The median of `figure` over the rounds that have it.
    pub fn median(&self, figure: impl Fn(&RunResult) -> Option<f64>) -> Option<f64> {
        median(&self.values(figure))
    }

    fn has_same_setup(&self, result: &RunResult) -> bool {
        let first = self.first();
        first.name == result.name
            && first.settings == result.settings
            && first.target.name == result.target.name
    }
}

/// The median of `values`; `None` if there are none.
pub fn median(values: &[f64]) -> Option<f64> {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    let middle = sorted.len() / 2;
    match sorted.len() {
        0 => None,
        length if length % 2 == 1 => Some(sorted[middle]),
        _ => Some((sorted[middle - 1] + sorted[middle]) / 2.0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::result::sample;

    #[test]
    fn rounds_are_grouped_by_name_settings_and_target() {
        let mut document = sample::document();
        document.results.clear();
        for (name, round, per_second) in
            [("a", 1, 5.0), ("b", 1, 7.0), ("a", 2, 1.0), ("a", 3, 3.0), ("b", 2, 8.0)]
        {
            let result = RunResult {
                name: name.to_owned(),
                round,
                per_second_total: per_second,
                ..sample::result()
            };
            document.results.push(result);
        }
        document.results[4].settings.clients += 1;
        let measurements = document.measurements();
        let sizes: Vec<usize> = measurements.iter().map(|one| one.rounds.len()).collect();
        assert_eq!(sizes, [3, 1, 1]);
        assert_eq!(measurements[0].median(|round| Some(round.per_second_total)), Some(3.0));
        assert_eq!(measurements[0].typical().round, 3);
        assert_eq!(measurements[0].median(|_| None), None);
        assert_eq!(median(&[4.0, 1.0, 2.0, 3.0]), Some(2.5));
    }
}
