//! Tables and charts of a sweep over numbers of nodes. All figures are medians over the rounds.

use super::chart::{Axis, LineChart, Scale, Series, plain};
use super::format::{number, optional, short};
use super::grid::Grid;
use super::pictures::{Chart, Picture, worst};
use crate::report::result::{Bottleneck, ClusterWork, Document, Measurement, RunResult};

/// One measurement of the sweep.
struct Point<'a> {
    measurement: Measurement<'a>,
    /// The cluster in the round with the median throughput.
    typical: &'a ClusterWork,
}

impl Point<'_> {
    fn workload(&self) -> &str {
        &self.measurement.first().settings.workload
    }

    /// The label of the line to which this point belongs, within its workload.
    fn line(&self) -> String {
        let baseline = if self.typical.is_baseline { ", baseline" } else { "" };
        format!("{}{baseline}", self.typical.access)
    }

    fn per_second(&self) -> Option<f64> {
        self.measurement.median(|round| Some(round.per_second_total))
    }

    fn busiest_cpu(&self) -> Option<f64> {
        self.median(ClusterWork::busiest_cpu_us_per_op)
    }

    fn median(&self, figure: fn(&ClusterWork) -> Option<f64>) -> Option<f64> {
        self.measurement.median(|round| figure(round.cluster.as_ref()?))
    }

    /// The point with the fewest nodes on this point's line.
    fn smallest<'p, 'd>(&self, all: &'p [Point<'d>]) -> Option<&'p Point<'d>> {
        all.iter().find(|other| other.workload() == self.workload() && other.line() == self.line())
    }

    /// The same measurement with the baseline's binary, unless this is that one.
    fn baseline<'p, 'd>(&self, all: &'p [Point<'d>]) -> Option<&'p Point<'d>> {
        all.iter().filter(|other| other.typical.is_baseline && !self.typical.is_baseline).find(
            |other| {
                other.workload() == self.workload()
                    && other.typical.access == self.typical.access
                    && other.typical.nodes() == self.typical.nodes()
            },
        )
    }

    /// The bottleneck of all rounds, or `varies`.
    fn bottleneck(&self) -> &'static str {
        let typical = self.typical.bottleneck();
        let mut rounds = self.measurement.rounds.iter().filter_map(|round| round.cluster.as_ref());
        match typical {
            _ if rounds.any(|round| round.bottleneck() != typical) => "varies",
            Bottleneck::Nodes => "nodes",
            Bottleneck::Generator => "generator",
            Bottleneck::Other => "other",
        }
    }
}

/// The measurements line by line, and on each line by their numbers of nodes.
fn points(document: &Document) -> Vec<Point<'_>> {
    let measurements = document.measurements().into_iter();
    let mut points: Vec<Point<'_>> = measurements
        .filter_map(|one| {
            Some(Point { typical: one.typical().cluster.as_ref()?, measurement: one })
        })
        .collect();
    points.sort_by_cached_key(|point| {
        let position = |result: &RunResult| result.settings.workload == point.workload();
        (document.results.iter().position(position), point.line(), point.typical.nodes())
    });
    points
}

fn ratio(value: Option<f64>, base: Option<f64>) -> String {
    optional(value.zip(base).map(|(value, base)| value / base))
}

/// Throughput with its ratios, latency, and what limited them.
pub(super) fn throughput(document: &Document) -> Grid {
    let all = points(document);
    let mut grid = Grid::new(&[""], &["ops/s", "spread %", "× smallest", "× baseline", "p99 ms"]);
    grid.head.extend(["node %", "generator %", "limit"].map(str::to_owned));
    let percent =
        |part: Option<f64>| part.map_or(optional(None), |it| format!("{:.0}", it * 100.0));
    for point in &all {
        let per_second = point.per_second();
        let mut rates = point.measurement.values(|round| Some(round.per_second_total));
        rates.sort_by(f64::total_cmp);
        let spread = match (&rates[..], per_second) {
            ([least, .., most], Some(median)) if median > 0.0 => Some((most - least) / median),
            _ => None,
        };
        grid.rows.push(vec![
            point.measurement.first().name.clone(),
            optional(per_second),
            percent(spread),
            ratio(per_second, point.smallest(&all).and_then(Point::per_second)),
            ratio(per_second, point.baseline(&all).and_then(Point::per_second)),
            optional(point.measurement.median(|round| worst(round, |kind| kind.p99_ms))),
            percent(point.median(|work| work.node_utilization)),
            percent(point.median(|work| work.generator_utilization)),
            point.bottleneck().to_owned(),
        ]);
    }
    if !all.iter().any(|point| point.typical.is_baseline) {
        const BASELINE_COLUMN: usize = 4;
        for row in std::iter::once(&mut grid.head).chain(&mut grid.rows) {
            row.remove(BASELINE_COLUMN);
        }
    }
    grid
}

/// The work of the nodes for each operation, and their numbers of leaders.
pub(super) fn work(document: &Document) -> Grid {
    let all = points(document);
    let mut grid = Grid::new(&["per operation"], &["entries", "syncs", "frames", "forwards"]);
    grid.head.extend(["CPU µs", "busiest µs", "× by CPU", "leaders"].map(str::to_owned));
    for point in &all {
        let leaders: Vec<String> = point.typical.leaders.iter().map(u32::to_string).collect();
        grid.rows.push(vec![
            point.measurement.first().name.clone(),
            optional(point.median(|work| work.entries_per_op)),
            optional(point.median(|work| work.syncs_per_op)),
            optional(point.median(|work| work.frames_per_op)),
            optional(point.median(|work| work.forwards_per_op)),
            optional(point.measurement.median(|round| round.cost.server_cpu_us_per_op)),
            optional(point.busiest_cpu()),
            ratio(point.smallest(&all).and_then(Point::busiest_cpu), point.busiest_cpu()),
            leaders.join(" "),
        ]);
    }
    grid
}

/// For each workload, throughput and the busiest node's CPU time over the number of nodes.
pub(super) fn pictures(document: &Document) -> Vec<Picture> {
    let all = points(document);
    let mut pictures = Vec::new();
    for points in all.chunk_by(|one, other| one.workload() == other.workload()) {
        let workload = points[0].workload();
        let shares = match points[0].typical.cpu_share {
            Some(share) => format!("Each node has {} % of a core.", number(share * 100.0)),
            None => "The nodes share the machine's cores without limits.".to_owned(),
        };
        pictures.push(Picture {
            title: format!("Throughput over nodes, operations/s: {workload}"),
            text: format!("{shares} With linear scaling, a line points at the origin."),
            chart: chart(points, "operations/s", |point| point.per_second(), short),
        });
        pictures.push(Picture {
            title: format!("CPU time of the busiest node, µs per operation: {workload}"),
            text: "With linear scaling, twice the nodes halve it.".to_owned(),
            chart: chart(points, "µs per operation", |point| point.busiest_cpu(), plain),
        });
    }
    pictures
}

fn chart(
    points: &[Point<'_>],
    title: &str,
    figure: fn(&Point<'_>) -> Option<f64>,
    label: fn(f64) -> String,
) -> Chart {
    let place = |point: &Point<'_>| Some((point.typical.nodes() as f64, figure(point)?));
    let lines = points.chunk_by(|one, other| one.line() == other.line()).enumerate();
    let series = lines.map(|(colour, line)| Series {
        label: line[0].line(),
        points: line.iter().filter_map(place).collect(),
        colour,
        dots: true,
    });
    let places = || points.iter().filter_map(place);
    Chart::Lines(LineChart {
        summary: format!("{title} over nodes"),
        x: Axis::new(Scale::Linear, places().map(|(x, _)| x), "nodes", plain),
        y: Axis::new(Scale::Linear, places().map(|(_, y)| y), title, label),
        series: series.collect(),
        events: Vec::new(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::result::sample;

    #[test]
    fn ratios_are_of_medians_to_the_smallest_cluster_and_to_the_baseline() {
        let mut document = Document { results: sample::nodes(), ..sample::document() };
        let rows = |grid: Grid| grid.rows.iter().map(|row| row.join("|")).collect::<Vec<_>>();
        let want = [
            "3|1,000|30|1.00|1.25|12.4|100|50|nodes",
            "6|1,800|30|1.80|1.50|12.4|100|50|varies",
            "3, baseline|800|30|1.00|–|12.4|100|50|nodes",
            "6, baseline|1,200|30|1.50|–|12.4|100|50|nodes",
        ];
        assert_eq!(rows(throughput(&document)), want);
        let want = "6|0.200|0.0500|0.700|–|17.9|83.3|1.80|8 8 8 8 8 8";
        assert_eq!(rows(work(&document))[1], want);
        let charts = pictures(&document);
        let Chart::Lines(chart) = &charts[0].chart else { panic!("throughput has lines") };
        assert_eq!(chart.series[1].label, "redis, baseline");
        assert_eq!(chart.series[1].points, [(3.0, 800.0), (6.0, 1_200.0)]);

        document.results.retain(|result| !result.name.contains("baseline") && result.round == 1);
        assert_eq!(rows(throughput(&document))[1], "6|1,620|–|1.80|12.4|100|50|nodes");
    }
}
