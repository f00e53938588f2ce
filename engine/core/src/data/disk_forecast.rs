//! How long the disk will last, at the pace at which it has filled lately.
//!
//! Journal files and checkpoints take and free space in leaps. So the pace is the slope of a line through minutes of
//! readings, and there is no forecast from the first few.

use super::disk_monitor::{DiskProbe, DiskReading};
use flotilla_shard::diagnosis::{Diagnosis, DiskSpace};
use prometheus::{Gauge, Registry};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The time between two points of the line.
const INTERVAL: Duration = Duration::from_secs(5);

/// The line has half a minute of points at least, and a quarter of an hour at most.
const POINTS_MIN: usize = 7;
const POINTS_MAX: usize = 180;

/// A disk that lasts longer is not filling.
const HORIZON: Duration = Duration::from_secs(365 * 86_400);

/// A shorter line reaches only so many times its length ahead: a new node takes space for its journal at first.
const EARLY_REACH: u32 = 30;

/// The room for new data over time.
#[derive(Default)]
struct Forecast {
    /// Seconds, and bytes.
    points: VecDeque<(f64, f64)>,
    /// Bytes that are taken each second.
    pace: f64,
}

impl Forecast {
    /// The time until `room_bytes`, which are left at the moment `now`, are used up.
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

    /// By least squares.
    fn slope(&self) -> f64 {
        let sum = |term: &dyn Fn(f64, f64) -> f64| -> f64 {
            self.points.iter().map(|(x, y)| term(*x, *y)).sum()
        };
        let count = self.points.len() as f64;
        let (mean_x, mean_y) = (sum(&|x, _| x) / count, sum(&|_, y| y) / count);
        sum(&|x, y| (x - mean_x) * (y - mean_y)) / sum(&|x, _| (x - mean_x).powi(2))
    }
}

/// Has each reading of `probe` also update the forecast in `diagnosis` and in a new metric.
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

    /// The forecast in seconds after a reading of `room` each second.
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
