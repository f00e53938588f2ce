//! Reads the Grafana dashboards, and checks their structure.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Context, ensure};
use serde_json::Value;

use super::promql::names;

/// Panel types and units of Grafana that the dashboards use. Grafana shows an unknown unit as a suffix.
const TYPES: [&str; 3] = ["stat", "timeseries", "bargauge"];
const UNITS: [&str; 9] =
    ["none", "short", "s", "dtdurations", "bytes", "Bps", "ops", "reqps", "percentunit"];

/// The width of Grafana's grid.
const COLUMNS: u64 = 24;

const VARIABLES: [&str; 3] = ["datasource", "cluster", "instance"];

/// An expression of a panel or a variable.
#[derive(Clone, Debug)]
pub(super) struct Query {
    /// The file and panel that contain the query.
    pub(super) place: String,
    pub(super) expression: String,
    /// The labels that the query's legend shows.
    pub(super) legend: Vec<String>,
}

/// The queries and problems found in the dashboard files.
#[derive(Debug, Default)]
pub(super) struct Dashboards {
    pub(super) queries: Vec<Query>,
    pub(super) problems: Vec<String>,
    uids: BTreeSet<String>,
}

/// Reads all dashboards of the repository.
pub(super) fn read(repository: &Path) -> anyhow::Result<Dashboards> {
    let folder = repository.join("configs/grafana/dashboards");
    let entries = folder.read_dir().with_context(|| format!("cannot read {}", folder.display()))?;
    let mut dashboards = Dashboards::default();
    for entry in entries {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        let json = serde_json::from_slice(&std::fs::read(entry.path())?);
        dashboards.add(&name, &json.with_context(|| format!("{name} is not JSON"))?);
    }
    ensure!(!dashboards.queries.is_empty(), "{} has no dashboards", folder.display());
    Ok(dashboards)
}

impl Dashboards {
    fn require(&mut self, holds: bool, place: &str, problem: &str) {
        if !holds {
            self.problems.push(format!("{place}: {problem}"));
        }
    }

    fn add(&mut self, file: &str, dashboard: &Value) {
        let uid = text(&dashboard["uid"]);
        let is_new = !uid.is_empty() && self.uids.insert(uid.to_owned());
        self.require(is_new, file, "it needs a uid of its own");
        let variables = items(&dashboard["templating"]["list"]);
        let has_all = variables.iter().map(|variable| text(&variable["name"])).eq(VARIABLES);
        self.require(has_all, file, &format!("its variables must be {VARIABLES:?}"));
        for variable in variables.iter().filter(|variable| variable["type"] == "query") {
            self.add_variable(&format!("{file}, ${}", text(&variable["name"])), variable);
        }
        let (mut ids, mut cells) = (BTreeSet::new(), BTreeSet::new());
        for panel in items(&dashboard["panels"]) {
            let place = format!("{file}, {}", panel["title"]);
            let is_new = panel["id"].as_u64().is_some_and(|id| ids.insert(id));
            self.require(is_new, &place, "it needs an id of its own");
            let is_free = cells_of(panel).is_some_and(|own| own.iter().all(|it| cells.insert(*it)));
            self.require(is_free, &place, "it overlaps another panel, or is not in the grid");
            self.add_panel(&place, panel);
        }
    }

    fn add_variable(&mut self, place: &str, variable: &Value) {
        let inner = text(&variable["query"]).strip_prefix("label_values(");
        let parts = inner.and_then(|inner| inner.strip_suffix(')')?.rsplit_once(", "));
        self.require(parts.is_some(), place, "write label_values(SELECTOR, LABEL)");
        self.queries.extend(parts.map(|(selector, label)| Query {
            place: place.to_owned(),
            expression: selector.to_owned(),
            legend: vec![label.to_owned()],
        }));
    }

    fn add_panel(&mut self, place: &str, panel: &Value) {
        let unit = text(&panel["fieldConfig"]["defaults"]["unit"]);
        let targets = items(&panel["targets"]);
        let ids: BTreeSet<_> = targets.iter().filter_map(|it| it["refId"].as_str()).collect();
        for (holds, problem) in [
            (TYPES.contains(&text(&panel["type"])), "its type is not known"),
            (UNITS.contains(&unit), "its unit is not known"),
            (!text(&panel["description"]).is_empty(), "say what a bad value means"),
            (panel["datasource"]["uid"] == "${datasource}", "it must use ${datasource}"),
            (!ids.is_empty() && ids.len() == targets.len(), "each target needs a refId of its own"),
        ] {
            self.require(holds, place, problem);
        }
        for target in targets {
            let expression = text(&target["expr"]).to_owned();
            let selectors = names(&expression).selectors;
            let is_narrow = selectors.iter().all(|it| it.contains("cluster=~\"$cluster\""));
            self.require(is_narrow, place, "each selector must have cluster=~\"$cluster\"");
            let shown = text(&target["legendFormat"]).split("{{").skip(1);
            let legend =
                shown.filter_map(|rest| Some(rest.split_once("}}")?.0.to_owned())).collect();
            self.queries.push(Query { place: place.to_owned(), expression, legend });
        }
    }
}

/// The cells that a panel covers, if it lies in the grid.
fn cells_of(panel: &Value) -> Option<Vec<(u64, u64)>> {
    let number = |key: &str| panel["gridPos"][key].as_u64().filter(|number| *number < 1000);
    let (x, y, width, height) = (number("x")?, number("y")?, number("w")?, number("h")?);
    let cells = (x..x + width).flat_map(|x| (y..y + height).map(move |y| (x, y)));
    (width > 0 && height > 0 && x + width <= COLUMNS).then(|| cells.collect())
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    const REPOSITORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

    #[test]
    fn the_shipped_dashboards_are_well_formed() {
        assert_eq!(read(Path::new(REPOSITORY)).unwrap().problems, [""; 0]);
    }

    #[test]
    fn planted_mistakes_are_found() {
        let file = format!("{REPOSITORY}/configs/grafana/dashboards/overview.json");
        let sound: Value = serde_json::from_slice(&std::fs::read(file).unwrap()).unwrap();
        for (pointer, planted, problem) in [
            ("/panels/1/id", json!(1), "an id of its own"),
            ("/panels/1/gridPos/x", json!(1), "overlaps"),
            ("/panels/0/gridPos/x", json!(24), "not in the grid"),
            ("/panels/0/type", json!("stats"), "type"),
            ("/panels/0/fieldConfig/defaults/unit", json!("seconds"), "unit"),
            ("/panels/0/description", json!(""), "bad value"),
            ("/panels/0/datasource/uid", json!("mine"), "${datasource}"),
            ("/panels/0/targets/0/expr", json!("min(up)"), "$cluster"),
            ("/templating/list/1/name", json!("clusters"), "variables"),
        ] {
            let (mut dashboard, mut found) = (sound.clone(), Dashboards::default());
            *dashboard.pointer_mut(pointer).unwrap() = planted;
            found.add("planted", &dashboard);
            let [only] = &found.problems[..] else { panic!("{pointer}: {:?}", found.problems) };
            assert!(only.contains(problem), "{pointer}: {only}");
        }
    }
}
