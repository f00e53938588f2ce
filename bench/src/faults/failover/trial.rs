//! A cluster with writers, and the checks of both.

use std::time::Duration;

use anyhow::bail;
use clap::Args;

use crate::clients::servers::Servers;
use crate::clients::verify::verify;
use crate::clients::writers::{RunningWriters, Writer, WriterCounts, counts, problems};
use crate::cluster::{Cluster, ClusterArgs, Layout};
use crate::judge::history::Recorder;
use crate::judge::register::{Register, VALUE_BYTES_MIN};

/// Timeout of reading all keys through one node.
const VERIFY_TIMEOUT: Duration = Duration::from_secs(60);

/// Arguments about writers, for all commands with this check.
#[derive(Clone, Debug, Args)]
pub struct WriterArgs {
    /// Number of clients, each with one request in flight; they are spread over the shards.
    #[arg(long, default_value_t = 64)]
    pub clients: u32,
    /// Bytes of a value.
    #[arg(long, default_value_t = 256)]
    pub value_size: usize,
    /// The cluster.
    #[command(flatten)]
    pub cluster: ClusterArgs,
}

/// A cluster, its writers, and the violations found so far.
pub struct Trial {
    /// The cluster.
    pub cluster: Cluster,
    /// The nodes that clients use: all, unless changed.
    pub servers: Servers,
    /// The writers, while they are stopped.
    pub writers: Vec<Writer>,
    /// Number of shards.
    pub shards: u32,
    /// Descriptions of all violations.
    pub violations: Vec<String>,
    recorder: Option<Recorder>,
}

impl Trial {
    /// Starts a cluster and creates writers for it.
    ///
    /// # Errors
    ///
    /// If the arguments are invalid, or the cluster does not start.
    pub async fn start(args: &WriterArgs) -> anyhow::Result<Trial> {
        let Layout::Even(shards) = args.cluster.layout()? else {
            bail!("--split-at is for load; this command needs --shards");
        };
        if args.clients < shards {
            bail!("--clients {} leaves some of {shards} shards without load", args.clients);
        }
        if args.value_size < VALUE_BYTES_MIN {
            bail!("--value-size must be {VALUE_BYTES_MIN} or more: values identify their writes");
        }
        println!("{}", args.cluster.binary_note()?);
        let cluster = Cluster::start(&args.cluster).await?;
        println!(
            "{} nodes, {shards} shards, {} clients with one request in flight, values of {} B, \
             in {}",
            args.cluster.nodes,
            args.clients,
            args.value_size,
            cluster.directory().display()
        );
        Ok(Trial::of(cluster, Writer::spread(args.clients, shards, args.value_size)))
    }

    /// A running cluster with writers for its shards.
    pub fn of(cluster: Cluster, writers: Vec<Writer>) -> Trial {
        let (servers, shards) =
            (Servers::new(&cluster.resp_addresses()), cluster.layout().shards());
        Trial { cluster, servers, writers, shards, violations: Vec::new(), recorder: None }
    }

    /// Records all operations of writers and verifications from now on.
    pub fn record(&mut self, recorder: &Recorder) {
        self.recorder = Some(recorder.clone());
        for writer in &mut self.writers {
            writer.record(recorder.clone());
        }
    }

    /// Starts the writers.
    pub fn load(&mut self) -> RunningWriters {
        let writers = std::mem::take(&mut self.writers);
        RunningWriters::start(writers, &self.servers, self.shards)
    }

    /// Takes the stopped writers back, with the violations that they saw.
    pub fn take_back(&mut self, mut writers: Vec<Writer>) {
        for writer in &mut writers {
            let seen = std::mem::take(&mut writer.violations);
            self.violations
                .extend(seen.into_iter().map(|violation| format!("under load: {violation}")));
        }
        self.writers = writers;
    }

    /// Verifies all keys through node `id`; returns their number.
    ///
    /// # Errors
    ///
    /// If a key cannot be read.
    pub async fn verify(&mut self, id: u64) -> anyhow::Result<usize> {
        let mut registers: Vec<&mut Register> =
            self.writers.iter_mut().flat_map(Writer::registers_mut).collect();
        let address = self.cluster.resp_address(id);
        let recorder = self.recorder.as_ref();
        let verification = verify(address, &mut registers, VERIFY_TIMEOUT, recorder).await?;
        let found = verification.violations.into_iter();
        self.violations.extend(found.map(|violation| format!("through node {id}: {violation}")));
        Ok(verification.read)
    }

    /// Stops the cluster and prints the result; true if there were no violations. Otherwise the
    /// nodes' directories are kept.
    ///
    /// # Errors
    ///
    /// If the cluster does not stop cleanly.
    pub async fn conclude(mut self) -> anyhow::Result<bool> {
        let WriterCounts { acknowledged, refused, unknown, reads } = counts(&self.writers);
        println!(
            "{acknowledged} writes acknowledged, {refused} refused, {unknown} in doubt, {reads} \
             reads under load"
        );
        for (problem, count) in problems(&self.writers) {
            println!("  {problem}: {count}");
        }
        if self.violations.is_empty() {
            self.cluster.stop_all().await?;
            if acknowledged == 0 {
                println!("FAIL: no write was acknowledged, so nothing is proven");
                return Ok(false);
            }
            println!("PASS: nothing acknowledged is missing");
            return Ok(true);
        }
        println!("FAIL: {} violations", self.violations.len());
        for violation in self.violations.iter().take(20) {
            println!("  {violation}");
        }
        println!("the nodes' directories are kept in {}", self.cluster.keep().display());
        Ok(false)
    }
}
