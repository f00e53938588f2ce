//! Forecasts when the disk will be full, from the rate at which it has filled recently.
//!
//! Journal segments and checkpoints take and free space in bursts. So the rate is the slope of a
//! regression line over minutes of readings, and the first few readings give no forecast.

use super::disk_monitor::{DiskProbe, DiskReading};
use flotilla_shard::diagnosis::{Diagnosis, DiskSpace};
use prometheus::{Gauge, Registry};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The time between two samples of the regression.
const INTERVAL: Duration = Duration::from_secs(5);

/// The regression covers at least half a minute of samples, and at most a quarter of an hour.
const POINTS_MIN: usize = 7;
const POINTS_MAX: usize = 180;

/// A disk that would last longer than this counts as not filling.
const HORIZON: Duration = Duration::from_secs(365 * 86_400);

/// Until the sample window is full, a forecast reaches at most this many times the sampled time
/// ahead, because a new node allocates journal space at first.
const EARLY_REACH: u32 = 30;

/// Samples of the space available for new data, and its trend.
#[derive(Default)]
struct Forecast {
    /// Samples: time in seconds, and available bytes.
    points: VecDeque<(f64, f64)>,
    /// The fill rate in bytes per second.
    pace: f64,
}

impl Forecast {
    /// Records that `room_bytes` are available at `now`, and returns the time until they are used
    /// up; `None` if there is no forecast.
    fn observe(&mut self, now: Duration, room_bytes: u64) -> Option<Duration> {
        let point = (now.as_secs_f64(), room_bytes as f64);
        if self.points.back().is_none_or(|last| point.0 - last.0 >= INTERVAL.as_secs_f64()) {
            if self.points.len() == POINTS_MAX {
                self.points.pop_front();
            }
            self.points.push_back(point);
            self.pace = if self.points.len() < POINTS_MIN { 0.0 } else { -self.slope() };
        }
        if room_bytes == 0 {
            return Some(Duration::ZERO);
        }
        let horizon = match self.points.len() {
            POINTS_MAX => HORIZON,
            points => INTERVAL * points as u32 * EARLY_REACH,
        };
        Duration::try_from_secs_f64(point.1 / self.pace).ok().filter(|time| *time < horizon)
    }

    /// The slope of the least-squares line through the samples, in bytes per second.
    fn slope(&self) -> f64 {
        let sum = |term: &dyn Fn(f64, f64) -> f64| -> f64 {
            self.points.iter().map(|(x, y)| term(*x, *y)).sum()
        };
        let count = self.points.len() as f64;
        let (mean_x, mean_y) = (sum(&|x, _| x) / count, sum(&|_, y| y) / count);
        sum(&|x, y| (x - mean_x) * (y - mean_y)) / sum(&|x, _| (x - mean_x).powi(2))
    }
}

/// Wraps `probe` so that each reading also updates the forecast in `diagnosis` and in a new metric.
///
/// # Errors
///
/// If `registry` already has that metric.
pub(crate) fn with_forecast(
    mut probe: DiskProbe,
    reserve_bytes: u64,
    diagnosis: Arc<Diagnosis>,
    registry: &Registry,
) -> Result<DiskProbe, prometheus::Error> {
    let help = "Time until new data is refused, at the pace of the last 15 minutes; +Inf: the disk is not filling.";
    let gauge = Gauge::new("flotilla_disk_full_in_seconds", help)?;
    gauge.set(f64::INFINITY);
    registry.register(Box::new(gauge.clone()))?;
    let (mut forecast, start) = (Forecast::default(), Instant::now());
    Ok(Box::new(move || {
        let reading = probe();
        if let DiskReading { free_bytes: Some(free_bytes), size_bytes: Some(size_bytes), .. } =
            reading
        {
            let room_bytes = free_bytes.saturating_add(reading.reusable_bytes);
            let full_in =
                forecast.observe(start.elapsed(), room_bytes.saturating_sub(reserve_bytes));
            gauge.set(full_in.map_or(f64::INFINITY, |time| time.as_secs_f64()));
            *diagnosis.disk.lock() = Some(DiskSpace { free_bytes, size_bytes, full_in });
        }
        reading
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// The forecast in seconds, after one reading of `room` per second for `seconds` seconds.
    fn after(seconds: u64, room: impl Fn(u64) -> u64) -> Option<u64> {
        let mut forecast = Forecast::default();
        let observe = |second| forecast.observe(Duration::from_secs(second), room(second));
        (0..=seconds).map(observe).last().flatten().map(|time| time.as_secs())
    }

    #[test]
    fn a_disk_that_fills_in_leaps_has_the_forecast_of_its_mean_pace() {
        let room = |second| 10_000 * MIB - second / 64 * 64 * MIB;
        let left = after(2000, room).expect("it fills");
        assert!((7800..8300).contains(&left), "{left}");
    }

    #[test]
    fn there_is_no_forecast_at_first_or_while_the_room_does_not_shrink() {
        assert_eq!(after(20, |second| 1000 * MIB - second * MIB), None);
        assert_eq!(after(40, |second| 1000 * MIB - second * MIB), Some(960));
        assert_eq!(after(40, |second| 9000 * MIB - second * MIB), None, "too far ahead");
        assert_eq!(after(600, |_| 1000 * MIB), None);
        assert_eq!(after(600, |second| 1000 * MIB + second * MIB), None);
        let earlier = |second: u64| 5000 * MIB - second.min(1000) * MIB;
        assert_eq!(after(2000, earlier), None, "it has stopped filling");
        assert_eq!(after(1, |_| 0), Some(0));
    }
}
