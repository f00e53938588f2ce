//! The tables of a comparison: one per load, with all stores and their guarantees.

use crate::report::result::{Document, Measurement, OperationResult, RunResult};
use crate::report::{Grid, background, bytes, grid_text, optional};

/// The baseline store for throughput ratios.
const BASELINE: &str = "etcd";

/// A table of at most `width` columns for each load, then guarantees, notes and the machine.
pub fn render(document: &Document, width: u16) -> String {
    let mut text = String::new();
    for (heading, stores) in loads(document) {
        text += &format!("{heading}\n{}\n\n", grid_text(&grid(&stores), width));
    }
    text + &legend(document) + &background(document, width)
}

/// An explanation of the columns.
fn legend(document: &Document) -> String {
    let Some(RunResult { settings, .. }) = document.results.last() else { return String::new() };
    let rounds = document.results.iter().map(|result| result.round).max().unwrap_or(1);
    format!(
        "{} keys, values of {} B, {:.0} s each, {rounds} round(s), medians. Two latencies are those of \
         gets / puts.\n\
         CPU: of all servers for each operation, which share the machine with the load; of stores in \
         this process with the load.\n\
         written: to disks by all servers, for each byte of key and value.\n{}",
        settings.keys,
        settings.value_bytes,
        settings.duration_s,
        shards(document),
    )
}

/// A line with the number of shards of each store; empty if none is known.
fn shards(document: &Document) -> String {
    let mut stores = Vec::new();
    for RunResult { target, settings, .. } in &document.results {
        let store = settings.shards.map(|shards| format!("{} {shards}", target.name));
        stores.extend(store.filter(|store| !stores.contains(store)));
    }
    match stores.is_empty() {
        true => String::new(),
        false => format!("shards: {}\n", stores.join(", ")),
    }
}

/// All loads with their stores, in order of measurement.
fn loads(document: &Document) -> Vec<(String, Vec<Measurement<'_>>)> {
    let mut loads: Vec<(String, Vec<Measurement<'_>>)> = Vec::new();
    for measurement in document.measurements() {
        let heading = heading(measurement.first());
        match loads.iter_mut().find(|(known, _)| *known == heading) {
            Some((_, stores)) => stores.push(measurement),
            None => loads.push((heading, vec![measurement])),
        }
    }
    loads
}

/// The name of the load without the store, with settings.
fn heading(RunResult { name, target, settings, .. }: &RunResult) -> String {
    let load = name.strip_prefix(&target.name).unwrap_or(name).trim();
    format!(
        "{load}: {}, {}, {} connections with {} in flight each",
        settings.workload, settings.distribution, settings.clients, settings.pipeline
    )
}

fn grid(stores: &[Measurement<'_>]) -> Grid {
    let per_second = |store: &Measurement<'_>| store.median(|round| Some(round.per_second_total));
    let baseline = stores.iter().find(|store| store.first().target.name == BASELINE);
    let baseline = baseline.and_then(per_second).filter(|baseline| *baseline > 0.0);
    let head = [
        "store",
        "copies; a write is",
        "per second",
        "times etcd",
        "p50 ms",
        "p99 ms",
        "CPU µs",
        "written",
        "memory",
    ];
    let row = |store: &Measurement<'_>| {
        let target = &store.first().target;
        let ratio = baseline.and_then(|baseline| Some(per_second(store)? / baseline));
        let cpu =
            |round: &RunResult| round.cost.server_cpu_us_per_op.or(round.cost.total_cpu_us_per_op);
        let memory = store.median(|round| Some(round.cost.resident_bytes_max? as f64));
        vec![
            target.name.clone(),
            format!("{}; {}", gist(&target.replication), gist(&target.durability)),
            optional(per_second(store)),
            optional(ratio),
            latencies(store, |operation| operation.p50_ms),
            latencies(store, |operation| operation.p99_ms),
            optional(store.median(cpu)),
            optional(store.median(|round| round.cost.written_bytes_per_logical_byte)),
            memory.map_or_else(|| optional(None), |size| bytes(size as u64)),
        ]
    };
    let rows = stores.iter().map(row).collect();
    Grid { head: head.map(str::to_owned).to_vec(), rows, words: 2 }
}

/// The store's latency at `quantile`, for each kind of operation.
fn latencies(store: &Measurement<'_>, quantile: fn(&OperationResult) -> f64) -> String {
    let kinds = store.first().operations.keys();
    let figures =
        kinds.map(|kind| optional(store.median(|round| round.operations.get(kind).map(quantile))));
    figures.collect::<Vec<_>>().join(" / ")
}

/// The first clause of a store's guarantee; the last table has the full text.
fn gist(promise: &str) -> &str {
    promise.split([',', ';', ':']).next().unwrap_or(promise)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::result::sample::result;
    use crate::report::result::{Kind, Skipped};

    fn one(store: &str, round: u32, per_second: f64, errors: u64) -> RunResult {
        let mut one = result();
        one.name = format!("{store} put multiplexed");
        one.target.name = store.to_owned();
        one.target.durability = format!("{store} syncs, now and then");
        (one.round, one.per_second_total) = (round, per_second);
        one.errors.clear();
        one.unknown.clear();
        if errors > 0 {
            one.errors.insert("found nothing".to_owned(), errors);
        }
        one
    }

    #[test]
    fn rows_have_store_guarantees_and_ratio() {
        let results = vec![
            one("etcd", 1, 1_000.0, 0),
            one("nats", 1, 9_000.0, 1),
            one("etcd", 2, 3_000.0, 0),
            one("nats", 2, 7_000.0, 2),
            one("etcd", 3, 2_000.0, 0),
            one("nats", 3, 8_500.0, 0),
        ];
        let skipped =
            vec![Skipped { name: "redis".to_owned(), reason: "not installed".to_owned() }];
        let document = Document::new(Kind::Peers, results, skipped);
        let loads = loads(&document);
        assert_eq!(loads.len(), 1);
        assert!(loads[0].0.starts_with("put multiplexed: "), "{}", loads[0].0);
        let rows = grid(&loads[0].1).rows;
        assert_eq!(rows.len(), 2);
        assert!(rows[1][1].ends_with("; nats syncs"), "{rows:?}");
        assert_eq!((rows[0][2].as_str(), rows[1][2].as_str()), ("2,000", "8,500"), "medians");
        assert_eq!((rows[0][3].as_str(), rows[1][3].as_str()), ("1.00", "4.25"));
        for width in [60, 120, 200] {
            let text = render(&document, width);
            for words in [
                "4.25",
                "8,500",
                "found nothing 3",
                "shards: etcd 8, nats 8",
                "skipped redis: not installed",
            ] {
                assert!(text.contains(words), "{width}: {words}: {text}");
            }
        }
    }
}
