//! Arguments of commands that start a cluster.

use std::path::PathBuf;

use anyhow::{Context, bail};
use clap::Args;
use tempfile::TempDir;

use crate::load::scratch::scratch_directory;

/// How the key space of a new cluster is split.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Layout {
    /// Into this many equal parts by the first two key bytes.
    Even(u32),
    /// Shards are split at these keys, in the format of `--split-at`.
    SplitAt(String),
}

impl Layout {
    /// Number of shards.
    pub fn shards(&self) -> u32 {
        match self {
            Layout::Even(shards) => *shards,
            Layout::SplitAt(keys) => keys.split(',').count() as u32 + 1,
        }
    }
}

/// Arguments of commands that start a cluster.
#[derive(Clone, Debug, Args)]
pub struct ClusterArgs {
    /// The flotilla binary; by default this program itself runs as server.
    #[arg(long, value_name = "FILE")]
    pub binary: Option<PathBuf>,
    /// Number of server processes.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=9))]
    pub nodes: u64,
    /// Number of shards, equal parts of the key space by the first two key bytes.
    #[arg(long, default_value_t = 8, conflicts_with = "split_at")]
    pub shards: u32,
    /// The first key of each shard but the first: K1,K2,... with \xNN escapes.
    #[arg(long, value_name = "KEYS")]
    pub split_at: Option<String>,
    /// Parent of the nodes' directories, which are removed at the end. The default is the system's
    /// temporary directory, which may be in memory: name a directory on the disk to measure.
    #[arg(long, value_name = "DIR")]
    pub dir: Option<PathBuf>,
    /// A further argument for every server, such as --server-arg=--log=debug. Repeatable.
    #[arg(long = "server-arg", value_name = "ARG", allow_hyphen_values = true)]
    pub server_args: Vec<String>,
}

impl ClusterArgs {
    /// How the key space will be split.
    ///
    /// # Errors
    ///
    /// If the number of shards is 0.
    pub fn layout(&self) -> anyhow::Result<Layout> {
        match &self.split_at {
            Some(keys) => Ok(Layout::SplitAt(keys.clone())),
            None if self.shards == 0 => bail!("--shards must be 1 or more"),
            None => Ok(Layout::Even(self.shards)),
        }
    }

    /// The number of shards, for commands that derive each key's shard from that number.
    ///
    /// # Errors
    ///
    /// If `--shards` is 0, or the shards are given by `--split-at`.
    pub fn even_shards(&self) -> anyhow::Result<u32> {
        match self.layout()? {
            Layout::Even(shards) => Ok(shards),
            Layout::SplitAt(_) => bail!("--split-at is for load; this command needs --shards"),
        }
    }

    /// The server's binary and its subcommand that starts a server.
    ///
    /// # Errors
    ///
    /// If the binary does not exist.
    pub fn server(&self) -> anyhow::Result<(PathBuf, &'static str)> {
        match &self.binary {
            Some(binary) if binary.is_file() => Ok((binary.clone(), "serve")),
            Some(binary) => bail!("there is no file {}", binary.display()),
            None => {
                let own =
                    std::env::current_exe().context("cannot find the path of this program")?;
                Ok((own, "serve-node"))
            }
        }
    }

    /// A line about the server's binary, for reports.
    ///
    /// # Errors
    ///
    /// As [`ClusterArgs::server`].
    pub fn binary_note(&self) -> anyhow::Result<String> {
        let (binary, _) = self.server()?;
        Ok(match self.binary {
            Some(_) => format!("server {}", binary.display()),
            None => "server: this program".to_owned(),
        })
    }

    /// A new directory for the cluster.
    pub(super) fn fresh_directory(&self) -> anyhow::Result<TempDir> {
        scratch_directory("flotilla-bench-", self.dir.as_deref())
    }
}
