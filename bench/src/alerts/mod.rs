//! Checks the shipped alert rules and dashboards with a real Prometheus that scrapes real clusters.
//!
//! * No alert fires during a rolling restart, an upgrade and a join ([`routine`]).
//! * Every expression returns data, or is empty although all its series exist ([`expressions`]).
//! * Every alert fires when its cause is triggered ([`causes`]), or is listed with the reason why
//!   no scene triggers it.
//!
//! Each scene has its own cluster and Prometheus. All durations in the rules are divided by the
//! scene's factor ([`rules::faster`]).
//!
//! What is absent: Grafana. Of the dashboards' files only structure and expressions are checked.

mod causes;
mod clients;
mod dashboards;
mod expressions;
mod prometheus;
mod promql;
mod routine;
mod rules;
mod testbed;

use std::path::PathBuf;
use std::time::Instant;

use anyhow::{Context, bail};
use causes::{NOT_MADE, SCENES};
use clap::Args;
use futures_util::{StreamExt, stream};
use rules::Rules;
use testbed::{PORTS, Scene, SceneSetup};

use crate::benchmark::peers::daemon::find;
use crate::cluster::free_ports;

/// Number of scenes that run concurrently. Scenes mostly wait, but more would make scrapes time out
/// on two cores.
const SCENES_AT_ONCE: usize = 3;

/// Arguments of `alerts`.
#[derive(Clone, Debug, Args)]
pub struct AlertsArgs {
    /// Also run the scenes that need root, strace, libfaketime or much time.
    #[arg(long)]
    pub all: bool,
    /// Run only the scene with this name. Repeatable.
    #[arg(long, value_name = "NAME", conflicts_with = "all")]
    pub scene: Vec<String>,
    /// The repository, for its rules, dashboards and the data of an earlier release.
    #[arg(long, value_name = "DIR", default_value = ".")]
    pub repository: PathBuf,
    /// The flotilla binary; by default this program itself runs as server.
    #[arg(long, value_name = "FILE")]
    pub binary: Option<PathBuf>,
}

/// Runs `alerts`. Returns false if a check failed.
///
/// # Errors
///
/// If Prometheus is not installed, a file cannot be read, or no scene has a given name.
pub async fn run(args: &AlertsArgs) -> anyhow::Result<bool> {
    let scenes = chosen(args)?;
    let rules = Rules::read(&args.repository)?;
    let program = find("prometheus").context("prometheus is not installed, or not in the PATH")?;
    let mut problems = causes::uncovered(&rules);
    problems.extend(dashboards::read(&args.repository)?.problems);
    if !problems.is_empty() {
        problems.iter().for_each(|problem| println!("FAIL: {problem}"));
        return Ok(false);
    }

    // Reserve the ports of all scenes at once, so that no scene gets the ports of another scene's
    // killed node.
    let ports = free_ports(scenes.len() * PORTS)?;
    let began = Instant::now();
    let plays = scenes.iter().zip(ports.chunks(PORTS)).map(|(scene, ports)| {
        let setup = SceneSetup {
            name: scene.name,
            factor: scene.factor,
            repository: args.repository.clone(),
            binary: args.binary.clone(),
            prometheus: program.clone(),
            rules: rules.clone(),
            ports: ports.to_vec(),
            began,
        };
        async move { scene.play(setup).await.inspect_err(|error| println!("FAIL: {error:#}")) }
    });
    let played: Vec<_> = stream::iter(plays).buffer_unordered(SCENES_AT_ONCE).collect().await;
    let failed = played.iter().filter(|played| played.is_err()).count();
    if failed > 0 {
        println!("FAIL: {failed} of {} scenes", scenes.len());
        return Ok(false);
    }
    conclude(&scenes, &rules);
    Ok(true)
}

fn chosen(args: &AlertsArgs) -> anyhow::Result<Vec<&'static Scene>> {
    let all = || std::iter::once(&routine::SCENE).chain(SCENES);
    if let Some(name) = args.scene.iter().find(|name| all().all(|scene| scene.name != *name)) {
        let names: Vec<&str> = all().map(|scene| scene.name).collect();
        bail!("there is no scene {name:?}: choose from {}", names.join(", "));
    }
    let is_chosen = |scene: &&Scene| match args.scene.is_empty() {
        true => args.all || scene.needs.is_none(),
        false => args.scene.iter().any(|name| name == scene.name),
    };
    Ok(all().filter(is_chosen).collect())
}

/// Prints how many alerts fired, and which alerts this run did not trigger.
fn conclude(played: &[&Scene], rules: &Rules) {
    for scene in SCENES.iter().filter(|scene| played.iter().all(|it| it.name != scene.name)) {
        let needs = scene.needs.map(|needs| format!(", with {needs}")).unwrap_or_default();
        println!("not in this run: {} (--scene {}{needs})", scene.alerts.join(", "), scene.name);
    }
    for (alert, reason) in NOT_MADE {
        println!("only in alerts-test.yml: {alert}: {reason}");
    }
    let seen: usize = played.iter().map(|scene| scene.alerts.len()).sum();
    println!("PASS: {seen} of {} alerts fired for their causes", rules.names().count());
}
