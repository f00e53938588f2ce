//! Latency over time, as a table for other programs and as a picture.

use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context;

use super::chart::{Axis, LineChart, Scale, Series, plain};
use super::format::short_duration;
use super::standalone::standalone_picture;
use crate::load::drive::STEP;
use crate::load::latency::Summary;

/// Writes one CSV line for each of `steps` to `path`. If `path` ends in `.svg`, a chart is written
/// there instead, and the lines go into a `.csv` file beside it. Returns the paths written.
///
/// # Errors
///
/// If a file cannot be written.
pub fn write_timeline(path: &Path, title: &str, steps: &[Summary]) -> anyhow::Result<Vec<PathBuf>> {
    let mut files = vec![(path.to_owned(), lines(steps))];
    if path.extension().is_some_and(|extension| extension == "svg") {
        files[0].0.set_extension("csv");
        files.push((path.to_owned(), picture(title, steps)));
    }
    for (path, text) in &files {
        fs::write(path, text).with_context(|| format!("cannot write {}", path.display()))?;
    }
    Ok(files.into_iter().map(|(path, _)| path).collect())
}

fn seconds(step: usize) -> f64 {
    step as f64 * STEP.as_secs_f64()
}

fn lines(steps: &[Summary]) -> String {
    let mut out = "seconds,operations,p50_ms,p99_ms,max_ms\n".to_owned();
    for (number, step) in steps.iter().enumerate() {
        let Summary { operations, p50_ms, p99_ms, max_ms, .. } = step;
        let at = seconds(number);
        let _ = writeln!(out, "{at:.1},{operations},{p50_ms:.3},{p99_ms:.3},{max_ms:.3}");
    }
    out
}

fn picture(title: &str, steps: &[Summary]) -> String {
    let line = |label: &str, colour, value: fn(&Summary) -> f64| {
        let busy = steps.iter().enumerate().filter(|(_, step)| step.operations > 0);
        let points = busy.map(|(number, step)| (seconds(number), value(step))).collect();
        Series { label: label.to_owned(), points, colour, dots: false }
    };
    let series = vec![
        line("longest", 1, |step| step.max_ms),
        line("p99", 0, |step| step.p99_ms),
        line("p50", 2, |step| step.p50_ms),
    ];
    let values: Vec<f64> =
        series.iter().flat_map(|line| line.points.iter().map(|(_, y)| *y)).collect();
    let chart = LineChart {
        summary: format!("latency over time: {title}"),
        x: Axis::exact(0.0, seconds(steps.len()), "seconds since the measurement began", plain),
        y: Axis::new(Scale::Log, values.into_iter(), title, short_duration),
        series,
        events: Vec::new(),
    };
    standalone_picture(&[chart])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_picture_comes_with_its_lines() {
        let step = |operations, max_ms| Summary { operations, max_ms, ..Summary::default() };
        let steps = [step(100, 2.0), step(0, 0.0), step(1, 180.0)];
        let directory = tempfile::tempdir().unwrap();
        let files = write_timeline(&directory.path().join("puts.svg"), "puts", &steps).unwrap();
        let texts: Vec<String> =
            files.iter().map(|file| fs::read_to_string(file).unwrap()).collect();
        assert!(
            texts[0].ends_with("\n0.1,0,0.000,0.000,0.000\n0.2,1,0.000,0.000,180.000\n"),
            "{texts:?}"
        );
        assert!(texts[1].starts_with("<svg") && texts[1].contains(">longest</text>"), "{texts:?}");
        let lines = write_timeline(&directory.path().join("lines"), "puts", &steps).unwrap();
        assert_eq!(fs::read_to_string(&lines[0]).unwrap(), texts[0]);
    }
}
