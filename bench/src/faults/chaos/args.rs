//! The arguments of `chaos`, and shared constants.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::bail;
use clap::{Args, ValueEnum};

use super::fault::Kind;
use super::schedule::Plan;
use crate::cluster::ClusterArgs;

/// Timeout until all nodes are ready after the removal of all faults.
pub const RECOVERY_TIMEOUT: Duration = Duration::from_secs(30);

/// The network between the nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum NetworkChoice {
    /// Network namespaces if possible, else proxies.
    Auto,
    /// Proxies in this program.
    Proxies,
    /// A network namespace for each node.
    Namespaces,
}

/// Arguments of `chaos`.
#[derive(Clone, Debug, Args)]
pub struct ChaosArgs {
    /// Duration of the faults in minutes; may be a fraction.
    #[arg(long, default_value_t = 5.0)]
    pub minutes: f64,
    /// Seed of the schedule.
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Directory for history, schedule and report.
    #[arg(long, value_name = "DIR")]
    pub out: Option<PathBuf>,
    /// Number of clients, each with one request in flight.
    #[arg(long, default_value_t = 40)]
    pub clients: u64,
    /// Requests per second over all clients.
    #[arg(long, default_value_t = 2000)]
    pub rate: u64,
    /// The network between the nodes.
    #[arg(long, value_enum, default_value_t = NetworkChoice::Auto)]
    pub network: NetworkChoice,
    /// Restrict the schedule to these faults.
    #[arg(long, value_enum, value_delimiter = ',')]
    pub faults: Vec<Kind>,
    /// Also split and merge shards at random.
    #[arg(long)]
    pub handovers: bool,
    /// Print the schedule and exit.
    #[arg(long)]
    pub dry_run: bool,
    /// The cluster.
    #[command(flatten)]
    pub cluster: ClusterArgs,
}

impl ChaosArgs {
    /// Validates the arguments and returns the inputs of the fault schedule.
    pub fn plan(&self) -> anyhow::Result<Plan> {
        if !(self.minutes > 0.0 && self.minutes.is_finite()) {
            bail!("--minutes must be more than 0");
        }
        if self.cluster.nodes < 3 {
            bail!("--nodes must be 3 or more: otherwise no node may fail");
        }
        if self.clients == 0 || self.rate == 0 {
            bail!("--clients and --rate must be 1 or more");
        }
        let can_join = self.network != NetworkChoice::Proxies;
        let kinds: BTreeSet<Kind> = match &self.faults[..] {
            [] => {
                Kind::ALL.into_iter().filter(|kind| can_join || !kind.changes_members()).collect()
            }
            some => some.iter().copied().collect(),
        };
        if let Some(kind) = kinds.iter().find(|kind| !can_join && kind.changes_members()) {
            bail!("no node can join through proxies: {} needs network namespaces", kind.name());
        }
        let length = Duration::from_secs_f64(self.minutes * 60.0);
        Ok(Plan { seed: self.seed, length, nodes: self.cluster.nodes, kinds })
    }
}
