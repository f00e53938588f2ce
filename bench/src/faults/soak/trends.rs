//! Compares each figure's median in the last round with that in the second.
//!
//! All rounds have the same load and events, so a healthy cluster repeats itself. Medians ignore the peaks of
//! events and the sawtooth of checkpoints.

use std::ops::Range;
use std::time::Duration;

use super::record::{Record, Sample};
use super::testbed::{SLOTS, ZONES};

/// Something that is plotted and judged.
pub struct Figure {
    pub name: &'static str,
    pub value: fn(&Sample) -> f64,
    /// Takes the earlier and the later median.
    is_trend: fn(f64, f64) -> bool,
}

pub const P99: &str = "p99 ms";
const DISK: &str = "disk MiB";

/// Times have wide margins, because they depend on the machine's other work.
pub const FIGURES: [Figure; 7] = [
    Figure {
        name: "steps per second",
        value: |it| it.steps_per_second,
        is_trend: |from, to| to <= from * 0.8,
    },
    Figure { name: P99, value: |it| it.p99_ms, is_trend: |from, to| to > from * 2.0 + 10.0 },
    Figure {
        name: "CPU % of a core",
        value: |it| it.cpu_percent,
        is_trend: |from, to| to > from * 1.5 + 2.0,
    },
    Figure {
        name: "memory MiB",
        value: |it| it.memory_mib,
        is_trend: |from, to| to > from * 1.1 + 4.0,
    },
    Figure {
        name: "descriptors",
        value: |it| it.descriptors,
        is_trend: |from, to| to > from * 1.1 + 16.0,
    },
    Figure { name: "threads", value: |it| it.threads, is_trend: |from, to| to > from + 4.0 },
    Figure { name: DISK, value: |it| it.disk_mib, is_trend: |from, to| to > from * 1.15 + 64.0 },
];

impl Figure {
    /// The median of a slot in a round; `None` without samples.
    pub fn median(&self, record: &Record, slot: usize, round: &Range<Duration>) -> Option<f64> {
        let samples = record.samples[slot].iter().filter(|sample| round.contains(&sample.at));
        let mut values: Vec<f64> = samples.map(self.value).collect();
        values.sort_by(f64::total_cmp);
        values.get(values.len() / 2).copied()
    }

    /// The named groups of slots whose sums are judged. Replicas move between the disks of a zone.
    fn groups(&self) -> Vec<(String, Vec<usize>)> {
        let slots: Vec<usize> = (0..SLOTS).collect();
        match self.name {
            DISK => {
                let zones = slots.chunk_by(|one, other| ZONES[*one] == ZONES[*other]);
                zones.map(|slots| (format!("zone {}", ZONES[slots[0]]), slots.to_vec())).collect()
            }
            _ => slots.into_iter().map(|slot| (server_name(slot), vec![slot])).collect(),
        }
    }
}

pub fn server_name(slot: usize) -> String {
    format!("server {}", slot + 1)
}

/// Describes each trend, and each figure that cannot be judged.
pub fn judge(record: &Record) -> Vec<String> {
    let [_, second, .., last] = &record.rounds[..] else {
        return vec!["too few rounds were completed to judge trends".to_owned()];
    };
    let mut trends = Vec::new();
    for figure in &FIGURES {
        for (group, slots) in figure.groups() {
            let sum = |round| {
                slots.iter().map(|slot| figure.median(record, *slot, round)).sum::<Option<f64>>()
            };
            match sum(second).zip(sum(last)) {
                Some((from, to)) if (figure.is_trend)(from, to) => {
                    trends.push(format!("{group}: {} went from {from:.0} to {to:.0}", figure.name));
                }
                Some(_) => {}
                None => trends.push(format!("{group}: a round has no samples of {}", figure.name)),
            }
        }
    }
    trends
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Judges four rounds of 100 seconds. `change` gets each flat sample with its slot and its second.
    fn judged(change: impl Fn(&mut Sample, usize, f64)) -> Vec<String> {
        let (mut record, seconds) = (Record::default(), Duration::from_secs);
        record.rounds =
            (0..4).map(|round| seconds(round * 100)..seconds(round * 100 + 100)).collect();
        for (slot, samples) in record.samples.iter_mut().enumerate() {
            for at in 0..400 {
                let mut sample = Sample {
                    at: seconds(at),
                    steps_per_second: 400.0,
                    memory_mib: 100.0,
                    disk_mib: 500.0,
                    ..Sample::default()
                };
                change(&mut sample, slot, at as f64);
                samples.push(sample);
            }
        }
        judge(&record)
    }

    #[test]
    fn a_slope_in_any_figure_of_one_server_is_a_trend() {
        let slopes: [fn(&mut Sample, f64); 7] = [
            |it, at| it.steps_per_second -= at / 2.0,
            |it, at| it.p99_ms += at,
            |it, at| it.cpu_percent += at / 10.0,
            |it, at| it.memory_mib += at / 10.0,
            |it, at| it.descriptors += at / 10.0,
            |it, at| it.threads += at / 40.0,
            |it, at| it.disk_mib += at,
        ];
        for (slope, figure) in slopes.iter().zip(&FIGURES) {
            let trends = judged(|sample, slot, at| slope(sample, if slot == 4 { at } else { 0.0 }));
            assert!(matches!(&trends[..], [one] if one.contains(figure.name)), "{trends:?}");
        }
    }

    #[test]
    fn warming_up_peaks_and_moves_within_a_zone_are_not_trends() {
        let trends = judged(|sample, slot, at| {
            sample.memory_mib = at.min(100.0) + at % 30.0;
            sample.p99_ms = if at > 380.0 { 900.0 } else { 5.0 };
            sample.disk_mib += [at, -at, 0.0, 0.0, 0.0][slot];
        });
        assert_eq!(trends, [""; 0]);
    }

    #[test]
    fn a_run_without_rounds_samples_or_steps_does_not_pass() {
        assert_eq!(judge(&Record::default()).len(), 1);
        assert!(judged(|sample, _, _| sample.at /= 2)[0].contains("no samples"));
        assert_eq!(judged(|sample, _, _| sample.steps_per_second = 0.0).len(), SLOTS);
    }
}
