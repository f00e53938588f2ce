//! Command-line flags for settings that a file or an environment variable may contain too.

use std::path::PathBuf;

use clap::Args;

use super::Failure;
use crate::settings::{Layers, Loaded, is_setting, load};

/// Sources of the settings: a file, the environment, and these flags, which override both.
#[derive(Debug, Default, Args)]
pub struct SettingsArgs {
    /// Configuration file (TOML); also FLOTILLA_CONFIG. Sample: configs/flotilla.toml.
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,

    /// The cluster's name; connections from nodes of other clusters are refused.
    #[arg(long, value_name = "NAME")]
    cluster_name: Option<String>,

    /// This node's id, from 1; default: that of the data directory, and 1 for a new cluster.
    #[arg(long, value_name = "ID")]
    node_id: Option<String>,

    /// The directory for all data of this node.
    #[arg(long, value_name = "DIR")]
    data_dir: Option<String>,

    /// Address to listen on for other nodes; default: this node's entry in --peers, or 127.0.0.1:7101.
    #[arg(long, value_name = "HOST:PORT")]
    peer_addr: Option<String>,

    /// Address under which other nodes reach this one; default: where it listens.
    #[arg(long, value_name = "HOST:PORT")]
    peer_announce: Option<String>,

    /// Address to listen on for Redis clients.
    #[arg(long, value_name = "HOST:PORT")]
    resp_addr: Option<String>,

    /// Serve cluster-aware Redis clients, which take the addresses of all nodes and ask for the
    /// cluster's slots.
    #[arg(long)]
    resp_cluster: bool,

    /// Address under which cluster-aware Redis clients reach this node; default: where it listens.
    #[arg(long, value_name = "HOST:PORT")]
    resp_announce: Option<String>,

    /// Address to listen on for /healthz, /readyz, /metrics and /status.
    #[arg(long, value_name = "HOST:PORT")]
    admin_addr: Option<String>,

    /// Public host names under which the admin port answers without TLS and a password.
    #[arg(long, value_name = "NAME,...")]
    admin_hosts: Option<String>,

    /// All nodes of the cluster, this one included: 1=host:port,2=host:port,...
    #[arg(long, value_name = "PEERS")]
    peers: Option<String>,

    /// Join the cluster of these members, with an empty data directory. They are named by their peer
    /// addresses; any one will do.
    #[arg(long, value_name = "HOST:PORT,...")]
    join: Vec<String>,

    /// Peer addresses of the nodes that create the cluster, the same on all nodes. With an empty data directory a
    /// node founds the cluster with them, or joins it in the place of a lost node with its address.
    #[arg(long, value_name = "HOST:PORT,...")]
    founders: Option<String>,

    /// Number of replicas of each shard of a new cluster: 1, 3, 5 or 7; default: 3, or as many as
    /// --peers lists.
    #[arg(long, value_name = "N")]
    copies: Option<String>,

    /// Number of shards of a new cluster, split evenly over the first two key bytes.
    #[arg(long, value_name = "N")]
    shards: Option<String>,

    /// The first key of each shard but the first, with \xNN escapes: K1,K2,...
    #[arg(long, value_name = "KEYS", conflicts_with = "shards")]
    split_at: Option<String>,

    /// Number of threads that host shards and connections; 0: half of the cores.
    #[arg(long, value_name = "N")]
    lanes: Option<String>,

    /// Log filter: info, or warn,flotilla_router=debug.
    #[arg(long, value_name = "FILTER")]
    log: Option<String>,

    /// Folder with the certificate of this node, for TLS on all ports; `flotilla cert` creates it.
    #[arg(long, value_name = "DIR")]
    certs: Option<String>,

    /// File with the password that Redis clients and operators need.
    #[arg(long, value_name = "FILE")]
    password_file: Option<String>,

    /// File for refused logins and requests, and for the orders of administrators.
    #[arg(long, value_name = "FILE")]
    audit_log: Option<String>,

    /// Allow plain text, and listening beyond loopback without TLS and a password.
    #[arg(long)]
    insecure: bool,

    /// Start even if data is unreadable here and no other replica has it.
    #[arg(long)]
    accept_data_loss: bool,

    /// Trust old copies of data directories as they are. Only if nothing else is left: start all nodes
    /// once with this flag. Writes that only some of them knew may be lost.
    #[arg(long)]
    accept_old_copies: bool,
}

impl SettingsArgs {
    /// Merges defaults, file, environment and flags.
    ///
    /// # Errors
    ///
    /// If a value is invalid, or settings contradict each other.
    pub fn load(&self) -> Result<Loaded, Failure> {
        let join = (!self.join.is_empty()).then(|| self.join.join(","));
        let given = [
            ("cluster_name", &self.cluster_name),
            ("node_id", &self.node_id),
            ("data_dir", &self.data_dir),
            ("peer_addr", &self.peer_addr),
            ("peer_announce", &self.peer_announce),
            ("resp_addr", &self.resp_addr),
            ("resp_announce", &self.resp_announce),
            ("admin_addr", &self.admin_addr),
            ("admin_hosts", &self.admin_hosts),
            ("peers", &self.peers),
            ("join", &join),
            ("founders", &self.founders),
            ("copies", &self.copies),
            ("shards", &self.shards),
            ("split_at", &self.split_at),
            ("lanes", &self.lanes),
            ("log", &self.log),
            ("certs", &self.certs),
            ("password_file", &self.password_file),
            ("audit_log", &self.audit_log),
        ];
        let mut flags: Vec<(&'static str, String)> =
            given.into_iter().filter_map(|(key, value)| Some((key, value.clone()?))).collect();
        if self.resp_cluster {
            flags.push(("resp_cluster", "true".to_owned()));
        }
        if self.insecure {
            flags.push(("insecure", "true".to_owned()));
        }
        if self.accept_data_loss {
            flags.push(("storage.accept_data_loss", "true".to_owned()));
        }
        if self.accept_old_copies {
            flags.push(("storage.accept_old_copies", "true".to_owned()));
        }
        let environment = environment()?;
        let loaded = load(&Layers { file: self.config.clone(), environment, flags })
            .map_err(Failure::usage)?;
        super::log_filter(&loaded.settings.log)?;
        Ok(loaded)
    }
}

/// The environment variables of this process.
fn environment() -> Result<Vec<(String, String)>, Failure> {
    let mut environment = Vec::new();
    for (name, value) in std::env::vars_os() {
        // Names of settings are UTF-8.
        let Ok(name) = name.into_string() else { continue };
        let value = match value.into_string() {
            Ok(value) => value,
            Err(value) if is_setting(&name) => {
                return Err(Failure::usage(format!(
                    "environment variable {name}={value:?} is not UTF-8: write it in UTF-8, or use plain letters"
                )));
            }
            // Not a setting.
            Err(value) => value.to_string_lossy().into_owned(),
        };
        environment.push((name, value));
    }
    Ok(environment)
}
