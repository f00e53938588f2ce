//! The summary, the plot and the samples of a run.

use std::fmt::Write;
use std::path::Path;
use std::time::Duration;

use anyhow::Context;

use super::clients::DISK_PROBE;
use super::record::{Event, Record, Stall};
use super::testbed::SLOTS;
use super::trends::{self, FIGURES, Figure, P99, server_name};
use crate::report::chart::{Axis, LineChart, Scale, Series, plain};
use crate::report::format::short;
use crate::report::{count, standalone_picture};

/// A longer stall of a client whose server is unharmed fails the run. Shorter ones are listed, since the machine can cause them.
const STALL_MAX: Duration = Duration::from_secs(10);

/// Judges the record, prints the summary, and writes all files. Returns true if the run has passed.
pub fn conclude(record: &Record, directory: &Path) -> anyhow::Result<bool> {
    let mut problems = record.violations.clone();
    problems.extend(trends::judge(record));
    if unexplained_stalls(record)
        .iter()
        .any(|stall| stall.length() > STALL_MAX && stall.load != DISK_PROBE)
    {
        problems
            .push(format!("a client stalled for more than {STALL_MAX:?} at an unharmed server"));
    }
    let mut text = summary(record)?;
    problems.iter().try_for_each(|problem| writeln!(text, "FAIL: {problem}"))?;
    if problems.is_empty() {
        text += "PASS: nothing acknowledged is lost, and no figure has a trend\n";
    }
    print!("{text}");
    write_files(record, text, directory)?;
    println!("the plot is {}", directory.join("soak.svg").display());
    Ok(problems.is_empty())
}

/// Writes the files of an unfinished run.
pub fn write_progress(record: &Record, directory: &Path) -> anyhow::Result<()> {
    write_files(record, summary(record)?, directory)
}

fn write_files(record: &Record, summary: String, directory: &Path) -> anyhow::Result<()> {
    let charts = FIGURES.each_ref().map(|figure| chart(record, figure));
    let plot = standalone_picture(&charts);
    for (name, text) in
        [("summary.txt", summary), ("soak.svg", plot), ("samples.csv", samples(record)?)]
    {
        let path = directory.join(name);
        std::fs::write(&path, text).with_context(|| format!("cannot write {}", path.display()))?;
    }
    Ok(())
}

fn summary(record: &Record) -> Result<String, std::fmt::Error> {
    let mut out = String::from("\nmedians of each round, for servers 1 to 5:\n");
    for figure in &FIGURES {
        write!(out, "{:<17}", figure.name)?;
        for slot in 0..SLOTS {
            out += " |";
            for round in &record.rounds {
                write!(out, "{:>5.0}", figure.median(record, slot, round).unwrap_or(f64::NAN))?;
            }
        }
        out += "\n";
    }
    out += "\nevents, with the longest stall of a client at an unharmed server:\n";
    for event in &record.events {
        let longest = longest_stall(record, event).map(describe).unwrap_or_default();
        let (at, took) = (clock(record, event.time.start), event.time.end - event.time.start);
        let victim = event.victim.map(server_name).unwrap_or_default();
        writeln!(out, "  {at}  {:<10}{victim:<9}{:>5} s  {longest}", event.name, took.as_secs())?;
    }
    let stalls = unexplained_stalls(record);
    let bursts: Vec<_> = stalls.chunk_by(|one, next| next.overlaps(&one.time)).collect();
    writeln!(out, "\nstalls above a second that no fault explains: {}", bursts.len())?;
    for burst in bursts {
        let longest = burst.iter().max_by_key(|stall| stall.length()).expect("no chunk is empty");
        let mut loads: Vec<_> = burst.iter().map(|stall| stall.load).collect();
        loads.sort_unstable();
        loads.dedup();
        let at = clock(record, burst[0].time.start);
        writeln!(
            out,
            "  {at}  {}; {} in all: {}",
            describe(longest),
            burst.len(),
            loads.join(", ")
        )?;
    }
    out += "\n";
    for (load, steps) in &record.steps {
        writeln!(out, "{:>12} steps of {load}", count(*steps))?;
    }
    for (reason, steps) in &record.failures {
        writeln!(out, "{:>12} failed: {reason}", count(*steps))?;
    }
    Ok(out)
}

/// The longest stall during `event` at a server that neither this event nor an adjacent one has harmed.
fn longest_stall<'a>(record: &'a Record, event: &Event) -> Option<&'a Stall> {
    let is_harmed = |stall: &Stall| {
        let mut events = record.events.iter().filter(|event| stall.overlaps(&event.time));
        stall.slot.is_some() && events.any(|event| event.victim == stall.slot)
    };
    let stalls = record.stalls.iter().filter(|it| it.overlaps(&event.time) && !is_harmed(it));
    stalls.max_by_key(|stall| stall.length())
}

/// The stalls that no fault explains, in the order of their start.
///
/// A fault explains the stalls at its victim, and at other servers only those that a failover can cause.
fn unexplained_stalls(record: &Record) -> Vec<&Stall> {
    let is_explained = |stall: &Stall| {
        let mut faults = record.events.iter().filter(|event| event.victim.is_some());
        faults.any(|fault| {
            let end = if stall.slot == fault.victim { fault.time.end } else { fault.time.start };
            stall.overlaps(&fault.time) && stall.time.end < end + STALL_MAX
        })
    };
    let mut stalls: Vec<&Stall> =
        record.stalls.iter().filter(|stall| !is_explained(stall)).collect();
    stalls.sort_by_key(|stall| stall.time.start);
    stalls
}

fn describe(stall: &Stall) -> String {
    let place = stall.slot.map(|slot| format!(" at {}", server_name(slot))).unwrap_or_default();
    format!("{:.1} s, {}{place}", stall.length().as_secs_f64(), stall.load)
}

/// A time as in the plot, and as in the nodes' logs.
pub fn clock(record: &Record, at: Duration) -> String {
    format!(
        "{:>6.1} min  {}",
        minutes(at),
        humantime::format_rfc3339_seconds(record.wall_begin + at)
    )
}

fn minutes(time: Duration) -> f64 {
    time.as_secs_f64() / 60.0
}

fn chart(record: &Record, figure: &Figure) -> LineChart {
    let line = |slot: usize| {
        let points = record.samples[slot].iter().map(|it| (minutes(it.at), (figure.value)(it)));
        // An interval without a reply has no latency.
        let points = points.filter(|(_, value)| figure.name != P99 || *value > 0.0).collect();
        Series { label: server_name(slot), points, colour: slot, dots: false }
    };
    let series: Vec<Series> = (0..SLOTS).map(line).collect();
    let points = || series.iter().flat_map(|line| &line.points);
    let scale = if figure.name == P99 { Scale::Log } else { Scale::Linear };
    let rounds = record.rounds.iter().zip(1..);
    LineChart {
        summary: format!("{} of each server over time", figure.name),
        x: Axis::exact(0.0, points().map(|(x, _)| *x).fold(1.0, f64::max), "minutes", plain),
        y: Axis::new(scale, points().map(|(_, y)| *y), figure.name, short),
        events: rounds
            .map(|(round, number)| (minutes(round.start), format!("round {number}")))
            .collect(),
        series,
    }
}

fn samples(record: &Record) -> Result<String, std::fmt::Error> {
    let mut out = format!("server,seconds,{}\n", FIGURES.map(|figure| figure.name).join(","));
    for (samples, server) in record.samples.iter().zip(1..) {
        for sample in samples {
            let values = FIGURES.map(|figure| format!("{:.1}", (figure.value)(sample)));
            writeln!(out, "{server},{},{}", sample.at.as_secs(), values.join(","))?;
        }
    }
    Ok(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fault_explains_stalls_at_its_victim_and_a_failover_elsewhere() {
        let time = |from, to| Duration::from_secs(from)..Duration::from_secs(to);
        let mut record = Record::default();
        record.events.push(Event { name: "kill", time: time(10, 20), victim: Some(1) });
        record.events.push(Event { name: "backup", time: time(50, 60), victim: None });
        for (slot, from, to) in
            [(1, 52, 54), (1, 9, 22), (1, 15, 40), (1, 2, 4), (0, 10, 12), (0, 11, 21)]
        {
            record.stalls.push(Stall { load: "queues", slot: Some(slot), time: time(from, to) });
        }
        let starts = unexplained_stalls(&record).into_iter().map(|it| it.time.start.as_secs());
        assert_eq!(starts.collect::<Vec<_>>(), [2, 11, 15, 52]);

        record.events.push(Event { name: "format", time: time(8, 10), victim: None });
        let longest = record.events.iter().map(|event| longest_stall(&record, event));
        let starts: Vec<_> = longest.map(|stall| Some(stall?.time.start.as_secs())).collect();
        assert_eq!(starts, [Some(11), Some(52), None]);
    }
}
