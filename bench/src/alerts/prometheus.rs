//! Runs a Prometheus process and queries it.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail};
use flotilla::server::admin;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::benchmark::peers::daemon::{Daemon, wait_open};

/// Interval of scrapes and rule evaluations. It also caps the scrape timeout, so a busy machine
/// needs it this long.
const INTERVAL: &str = "500ms";

const REPLY_TIMEOUT: Duration = Duration::from_secs(30);

/// The label `cluster` of all targets.
pub(super) const CLUSTER: &str = "scraped";

pub(super) type Labels = BTreeMap<String, String>;

/// One series of a result.
#[derive(Debug, Deserialize)]
pub(super) struct Series {
    pub(super) metric: Labels,
    /// Time and value; only in the result of [`Prometheus::query_past`].
    #[serde(default)]
    pub(super) values: Vec<(f64, String)>,
}

/// A rule as Prometheus reports it.
#[derive(Debug, Deserialize)]
pub(super) struct Rule {
    pub(super) name: String,
    pub(super) query: String,
    /// The rule's `for:`, in seconds. Recording rules have no `for:` and no alerts.
    #[serde(default)]
    pub(super) duration: f64,
    #[serde(default)]
    pub(super) alerts: Vec<Alert>,
    #[serde(default, rename = "lastError")]
    last_error: String,
}

/// An alert that is pending or firing.
#[derive(Debug, Deserialize)]
pub(super) struct Alert {
    pub(super) state: String,
    pub(super) annotations: Labels,
}

/// A running Prometheus; it ends when dropped.
pub(super) struct Prometheus {
    address: SocketAddr,
    directory: PathBuf,
    _process: Daemon,
}

impl Prometheus {
    /// Starts `program` in `directory`, and waits until it replies.
    pub(super) async fn start(
        program: &Path,
        directory: &Path,
        address: SocketAddr,
        rules: &str,
        nodes: &BTreeMap<u64, SocketAddr>,
    ) -> anyhow::Result<Prometheus> {
        let settings = json!({
            "global": { "scrape_interval": INTERVAL, "evaluation_interval": INTERVAL },
            "rule_files": ["alerts.yml"],
            "scrape_configs": [{ "job_name": "flotilla", "file_sd_configs": [{ "files": ["targets.json"] }] }],
        });
        std::fs::create_dir_all(directory)?;
        std::fs::write(directory.join("prometheus.yml"), settings.to_string())?;
        std::fs::write(directory.join("alerts.yml"), rules)?;
        write_targets(directory, nodes)?;
        let arguments = [
            "--config.file=prometheus.yml".to_owned(),
            "--storage.tsdb.path=data".to_owned(),
            format!("--web.listen-address={address}"),
        ];
        let mut process = [Daemon::spawn(program, &arguments, directory, "prometheus")?];
        wait_open(&mut process, || ask::<Value>(address, "rules".to_owned())).await?;
        let [_process] = process;
        Ok(Prometheus { address, directory: directory.to_owned(), _process })
    }

    /// Sets the admin addresses to scrape. Takes effect after a few seconds.
    pub(super) fn set_targets(&self, nodes: &BTreeMap<u64, SocketAddr>) -> anyhow::Result<()> {
        write_targets(&self.directory, nodes)
    }

    /// Evaluates `expression` at the current time.
    pub(super) async fn query(&self, expression: &str) -> anyhow::Result<Vec<Series>> {
        self.result(format!("query?query={}", encoded(expression))).await
    }

    /// Evaluates `expression` over the last `span`, in steps of two seconds.
    pub(super) async fn query_past(
        &self,
        expression: &str,
        span: Duration,
    ) -> anyhow::Result<Vec<Series>> {
        let end = std::time::UNIX_EPOCH.elapsed()?.as_secs();
        let (start, expression) = (end - span.as_secs(), encoded(expression));
        self.result(format!("query_range?query={expression}&start={start}&end={end}&step=2")).await
    }

    /// The rules with their alerts. A rule whose evaluation failed is an error.
    pub(super) async fn rules(&self) -> anyhow::Result<Vec<Rule>> {
        let mut data: Value = ask(self.address, "rules".to_owned()).await?;
        let mut rules = Vec::new();
        for group in data["groups"].as_array_mut().into_iter().flatten() {
            rules.extend(serde_json::from_value::<Vec<Rule>>(group["rules"].take())?);
        }
        // A late evaluation may have the same timestamp as the next one, whose samples Prometheus
        // then rejects.
        let is_late =
            |error: &str| error.contains("duplicate sample") || error.contains("out of order");
        match rules.iter().find(|rule| !rule.last_error.is_empty() && !is_late(&rule.last_error)) {
            Some(rule) => bail!("{} cannot be evaluated: {}", rule.name, rule.last_error),
            None => Ok(rules),
        }
    }

    async fn result(&self, request: String) -> anyhow::Result<Vec<Series>> {
        let mut data: Value = ask(self.address, request).await?;
        Ok(serde_json::from_value(data["result"].take())?)
    }
}

/// The label `instance` of a node.
pub(super) fn instance(id: u64) -> String {
    format!("node-{id}")
}

fn write_targets(directory: &Path, nodes: &BTreeMap<u64, SocketAddr>) -> anyhow::Result<()> {
    let targets = nodes.iter().map(|(id, address)| {
        json!({ "targets": [address], "labels": { "cluster": CLUSTER, "instance": instance(*id) } })
    });
    // Write and rename, so that Prometheus never reads a partial file.
    let new = directory.join("targets.new");
    std::fs::write(&new, targets.collect::<Value>().to_string())?;
    Ok(std::fs::rename(new, directory.join("targets.json"))?)
}

async fn ask<T: DeserializeOwned>(address: SocketAddr, request: String) -> anyhow::Result<T> {
    let get =
        move || admin::get(&address.to_string(), &format!("/api/v1/{request}"), REPLY_TIMEOUT);
    let response = tokio::task::spawn_blocking(get).await?.context("Prometheus does not reply")?;
    if response.code != 200 {
        bail!("Prometheus: {}", response.refusal());
    }
    let mut body: Value = serde_json::from_slice(&response.body)?;
    Ok(serde_json::from_value(body["data"].take())?)
}

fn encoded(text: &str) -> String {
    text.bytes().map(|byte| format!("%{byte:02X}")).collect()
}
