//! Checks with Prometheus that the expressions of panels and rules refer to existing series.
//!
//! A misspelt name gives an empty result, just as a healthy cluster does. So each selector must
//! match a series, and each grouping label must occur in those series. A panel must also return a
//! series once the filters `> 0` and `< +Inf`, which hide idle series, are removed. For rules,
//! firing proves the same.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, bail, ensure};

use super::dashboards::{self, Query};
use super::prometheus::{CLUSTER, Prometheus, Series};
use super::promql::names;
use super::testbed::{Deadline, Testbed};

/// How far into the past queries look.
const SPAN: Duration = Duration::from_secs(60);

/// The values of Grafana's variables.
const VARIABLES: [(&str, &str); 3] =
    [("$cluster", CLUSTER), ("$instance", ".*"), ("$__rate_interval", "10s")];

/// A valid expression. `TYPOS` lists changes to it that the check must detect.
const VALID_EXPRESSION: &str =
    r#"sum by (kind) (flotilla_resp_errors_total{kind=~"busy|internal"}) > 0"#;
const TYPOS: [(&str, &str); 5] = [
    ("errors_total", "error_total"),
    ("{kind", "{knid"),
    ("internal", "intrenal"),
    ("by (kind)", "by (kind, instanec)"),
    ("by (kind)", "by (instance)"),
];

/// Checks all expressions. The cluster must be under load.
pub(super) async fn check(testbed: &Testbed) -> anyhow::Result<()> {
    let prometheus = &testbed.prometheus;
    let rules = prometheus.rules().await?;
    for rule in &rules {
        check_names(prometheus, &rule.query).await.with_context(|| rule.name.clone())?;
    }
    let queries = dashboards::read(&testbed.setup.repository)?.queries;
    let mut zero = 0;
    for query in &queries {
        // Some series exist only once a load has been measured.
        let deadline = Deadline::new();
        loop {
            match has_data(prometheus, query).await {
                Ok(has_data) => break zero += usize::from(!has_data),
                Err(error) => deadline.pause(&format!("{}: {error:#}", query.place)).await?,
            }
        }
    }
    let (data, rules) = (queries.len() - zero, rules.len());
    testbed.say(&format!("dashboards: {data} expressions give data, {zero} are zero"));
    testbed.say(&format!("rules: all names in {rules} expressions match series"));
    find_typos(testbed).await
}

async fn find_typos(testbed: &Testbed) -> anyhow::Result<()> {
    let query =
        |expression| Query { place: String::new(), expression, legend: vec!["kind".into()] };
    has_data(&testbed.prometheus, &query(VALID_EXPRESSION.to_owned())).await?;
    for (right, wrong) in TYPOS {
        match has_data(&testbed.prometheus, &query(VALID_EXPRESSION.replace(right, wrong))).await {
            Ok(_) => bail!("the planted typo `{wrong}` is not found"),
            Err(error) => testbed.say(&format!("planted `{wrong}`: {error:#}")),
        }
    }
    Ok(())
}

/// True if a panel's expression returns a nonzero value, false if it is valid but returns none.
async fn has_data(prometheus: &Prometheus, query: &Query) -> anyhow::Result<bool> {
    let fill = |text: String, (name, value): (&str, &str)| text.replace(name, value);
    let expression = VARIABLES.into_iter().fold(query.expression.clone(), fill);
    check_names(prometheus, &expression).await?;
    let unfiltered = format!("({expression})").replace(" > 0)", ")").replace(" < +Inf)", ")");
    let result = prometheus.query_past(&unfiltered, SPAN).await?;
    ensure!(!result.is_empty(), "{unfiltered} gives no series");
    for label in &query.legend {
        let has_it = result.iter().all(|series| series.metric.contains_key(label));
        ensure!(has_it, "the result lacks the label {label} of the legend");
    }
    let result = prometheus.query_past(&expression, SPAN).await?;
    let mut values = result.iter().flat_map(|series| &series.values);
    Ok(values.any(|(_, value)| !matches!(value.as_str(), "0" | "NaN")))
}

async fn check_names(prometheus: &Prometheus, expression: &str) -> anyhow::Result<()> {
    let names = names(expression);
    let mut labels = BTreeSet::new();
    for selector in &names.selectors {
        // One series is enough to get the labels. Look back in time, in case the latest scrape
        // failed.
        let any = format!("topk(1, last_over_time({selector}[{}s]))", SPAN.as_secs());
        let Some(Series { metric, .. }) = prometheus.query(&any).await?.pop() else {
            bail!("no series matches {selector}");
        };
        labels.extend(metric.into_keys());
    }
    match names.labels.iter().find(|label| !labels.contains(*label)) {
        Some(label) => bail!("none of its series has the label {label}"),
        None => Ok(()),
    }
}
