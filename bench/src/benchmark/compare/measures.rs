//! The metrics that `compare` checks: their direction, tolerance and usual noise.

use crate::report::result::{Measurement, RunResult};
use crate::report::{duration, number};

/// Minimum noise between runs that did not alternate: a machine changes over time, by temperature
/// and other load. Smaller differences are never reported, whatever the number of rounds.
const DRIFT: f64 = 0.08;

/// Extracts a metric from a result.
type Figure = Box<dyn Fn(&RunResult) -> Option<f64>>;

/// A metric of a measurement that `compare` checks.
pub struct ComparedFigure {
    /// The metric's name, such as `throughput` or `put p99`.
    pub name: String,
    figure: Figure,
    /// True for throughput, false for latencies and costs.
    more_is_better: bool,
    /// The difference that two single runs of the same program on a shared machine rarely exceed,
    /// from experience.
    single_noise: f64,
    /// Factor on the allowed regression. Latencies vary more than throughput, and tails more than
    /// medians.
    pub tolerance: f64,
    /// True for the main metrics: if one of them is too noisy, the comparison is inconclusive.
    pub is_headline: bool,
    /// Formats a value with its unit.
    pub text: fn(f64) -> String,
    /// Extracts the metric's value for each second of a run, if available.
    each_second: Option<fn(&RunResult) -> Vec<f64>>,
}

impl ComparedFigure {
    /// The metrics to compare for a measurement with these kinds of operations.
    pub fn all(kinds: &[String]) -> Vec<ComparedFigure> {
        let mut measures = vec![ComparedFigure {
            more_is_better: true,
            is_headline: true,
            each_second: Some(|result| {
                result.series.iter().map(|second| second.operations as f64).collect()
            }),
            ..ComparedFigure::new(
                "throughput",
                |result| Some(result.per_second_total),
                0.15,
                per_second,
            )
        }];
        for kind in kinds {
            for (name, figure, noise, tolerance) in [
                ("p50", quantile(kind, |operation| operation.p50_ms), 0.2, 1.5),
                ("p99", quantile(kind, |operation| operation.p99_ms), 0.4, 2.5),
            ] {
                let measure =
                    ComparedFigure::new(&format!("{kind} {name}"), figure, noise, duration);
                measures.push(ComparedFigure { tolerance, ..measure });
            }
        }
        let server = |result: &RunResult| result.cost.server_cpu_us_per_op;
        let both = |result: &RunResult| match result.cost.server_cpu_us_per_op {
            None => result.cost.total_cpu_us_per_op,
            Some(_) => None,
        };
        let written = |result: &RunResult| result.cost.written_bytes_per_logical_byte;
        measures.push(ComparedFigure::new("server CPU per operation", server, 0.12, micros));
        measures.push(ComparedFigure::new("CPU per operation, load included", both, 0.12, micros));
        measures.push(ComparedFigure::new("bytes written per byte", written, 0.2, number));
        measures
    }

    fn new(
        name: &str,
        figure: impl Fn(&RunResult) -> Option<f64> + 'static,
        single_noise: f64,
        text: fn(f64) -> String,
    ) -> ComparedFigure {
        ComparedFigure {
            name: name.to_owned(),
            figure: Box::new(figure),
            more_is_better: false,
            single_noise,
            tolerance: 1.0,
            is_headline: false,
            text,
            each_second: None,
        }
    }

    /// The metric's value in each round that has one.
    pub fn values(&self, measurement: &Measurement<'_>) -> Vec<f64> {
        measurement.values(&self.figure)
    }

    /// The relative regression for a difference of logarithms: positive for worse.
    pub fn worse_by(&self, difference: f64) -> f64 {
        match self.more_is_better {
            true => 1.0 - difference.exp(),
            false => difference.exp() - 1.0,
        }
    }

    /// The noise floor: a difference of logarithms below it counts as noise, however little the
    /// rounds vary.
    pub fn margin(
        &self,
        before: &Measurement<'_>,
        after: &Measurement<'_>,
        took_turns: bool,
    ) -> f64 {
        let rounds = before.rounds.len().min(after.rounds.len());
        let from_rounds = self.single_noise / (rounds as f64).sqrt();
        let from_seconds = match rounds {
            1 => self.unsteadiness(before.first()) + self.unsteadiness(after.first()),
            _ => 0.0,
        };
        let drift = if took_turns { 0.0 } else { DRIFT };
        from_rounds.max(from_seconds).max(drift)
    }

    /// Twice the standard deviation of the mean over a run's seconds. Consecutive seconds are
    /// correlated, so not all of them count.
    fn unsteadiness(&self, result: &RunResult) -> f64 {
        let seconds = self.each_second.map(|seconds| seconds(result)).unwrap_or_default();
        if seconds.len() < 4 {
            return 0.0;
        }
        let count = seconds.len() as f64;
        let mean = seconds.iter().sum::<f64>() / count;
        let variance =
            seconds.iter().map(|second| (second - mean).powi(2)).sum::<f64>() / (count - 1.0);
        let independent = (count / 4.0).max(1.0);
        if mean > 0.0 { 2.0 * variance.sqrt() / mean / independent.sqrt() } else { 0.0 }
    }
}

fn quantile(
    kind: &str,
    figure: fn(&crate::report::result::OperationResult) -> f64,
) -> impl Fn(&RunResult) -> Option<f64> + 'static {
    let kind = kind.to_owned();
    move |result| result.operations.get(&kind).map(figure)
}

fn per_second(value: f64) -> String {
    format!("{}/s", number(value))
}

fn micros(value: f64) -> String {
    format!("{} µs", number(value))
}
