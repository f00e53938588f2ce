//! The measured processes: starts them within their limits, and takes them through a phase.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::ensure;

use super::SizeArgs;
use super::costs::{Costs, Counters, take_resident_peak};
use super::phase::{Kind, Phase};
use super::requests::{Outcome, TIMEOUT};
use super::worker::{Setup, Store, Worker};
use crate::cluster::{Cluster, ClusterArgs, MemoryGroups, Placement};
use crate::measure::Device;
use crate::measure::sampling::disk_bytes;

/// A store is at rest when it reads and writes less than [`REST_BYTES`] in this time.
const REST_WINDOW: Duration = Duration::from_secs(5);
const REST_BYTES: u64 = 1 << 20;

/// Interval of the samples of disk usage, and of the checks that the servers run.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

const NO_SPLITS: [&str; 3] =
    ["env", "FLOTILLA_PLACEMENT__SPLIT_BYTES=0", "FLOTILLA_PLACEMENT__SPLIT_LOAD=0"];

/// A store and its worker. Dropping it kills all processes.
pub(super) struct Testbed<'a> {
    worker: Worker,
    worker_wrapper: Vec<String>,
    setup: Setup,
    /// `None` if the store is embedded in the worker.
    cluster: Option<Cluster>,
    /// The parent of all data.
    directory: &'a Path,
}

impl<'a> Testbed<'a> {
    pub(super) async fn start(
        args: &SizeArgs,
        groups: Option<&MemoryGroups>,
        directory: &'a Path,
    ) -> anyhow::Result<Testbed<'a>> {
        let limited = |index| groups.map(|groups| groups.wrapper(index)).unwrap_or_default();
        let (store, cluster, worker_wrapper) = match args.cluster {
            None => {
                let (directory, no_splits) = (directory.join("data"), args.no_splits);
                (Store::Embedded { directory, no_splits }, None, limited(0))
            }
            Some(nodes) => {
                let mut placement = Placement::loopback(nodes)?;
                for (index, node) in (1..=nodes).enumerate() {
                    let mut wrapper = limited(index);
                    if args.no_splits {
                        wrapper.extend(NO_SPLITS.map(str::to_owned));
                    }
                    placement.wrappers.insert(node, wrapper);
                }
                let dir = Some(directory.to_owned());
                let servers = ClusterArgs { dir, ..args.servers.cluster(nodes, 1, None) };
                let cluster = Cluster::start_at(&servers, placement).await?;
                let (peers, admin) = (cluster.peer_addresses(), cluster.admin_address(1));
                (Store::Servers { peers, admin }, Some(cluster), Vec::new())
            }
        };
        let setup = Setup { store, rows: args.rows() };
        let worker = Worker::start(&worker_wrapper, &setup).await?;
        Ok(Testbed { worker, worker_wrapper, setup, cluster, directory })
    }

    /// The processes that hold the data.
    fn processes(&self) -> Vec<u32> {
        self.cluster.as_ref().map_or_else(|| vec![self.worker.process()], Cluster::processes)
    }

    pub(super) async fn measure(&mut self, phase: &Phase) -> anyhow::Result<(Outcome, Costs)> {
        let before = if phase.kind == Kind::Restart {
            self.kill();
            Counters::default()
        } else {
            Counters::read(&self.processes())?
        };
        let device = Device::below(self.directory);
        let device_bytes = || device.as_ref().and_then(Device::written_bytes);
        let (device_before, begun) = (device_bytes(), Instant::now());
        if phase.kind == Kind::Restart {
            self.restart().await?;
        }
        let (processes, mut disk_peak) = (self.processes(), 0);
        let outcome = tokio::select! {
            outcome = perform(phase, &mut self.worker, &processes) => outcome?,
            Err(error) = watch(self.cluster.as_mut(), self.directory, &mut disk_peak) => return Err(error),
        };
        let (elapsed, counters) = (begun.elapsed(), Counters::read(&processes)?.since(before));
        let disk_bytes = disk_bytes(self.directory)?;
        let costs = Costs {
            elapsed,
            counters,
            device_bytes: device_bytes()
                .zip(device_before)
                .map(|(now, then)| now.saturating_sub(then)),
            resident_bytes_max: take_resident_peak(&processes)?,
            disk_bytes,
            disk_bytes_max: disk_bytes.max(disk_peak),
        };
        Ok((outcome, costs))
    }

    fn kill(&mut self) {
        self.worker.kill();
        if let Some(cluster) = &mut self.cluster {
            cluster.kill_all();
        }
    }

    async fn restart(&mut self) -> anyhow::Result<()> {
        if let Some(cluster) = &mut self.cluster {
            cluster.nodes().into_iter().try_for_each(|node| cluster.restart(node))?;
            cluster.wait_ready(TIMEOUT).await?;
        }
        self.worker = Worker::start(&self.worker_wrapper, &self.setup).await?;
        Ok(())
    }
}

async fn perform(phase: &Phase, worker: &mut Worker, processes: &[u32]) -> anyhow::Result<Outcome> {
    let mut outcome = Outcome::default();
    match phase.kind {
        Kind::Idle => tokio::time::sleep(phase.time).await,
        Kind::Rest => match tokio::time::timeout(phase.time, rest(processes)).await {
            Ok(rested) => rested?,
            Err(_) => outcome.note = Some("not at rest".to_owned()),
        },
        _ => outcome = worker.call(phase).await?,
    }
    Ok(outcome)
}

async fn rest(processes: &[u32]) -> anyhow::Result<()> {
    loop {
        let before = Counters::read(processes)?;
        tokio::time::sleep(REST_WINDOW).await;
        if Counters::read(processes)?.since(before).read_and_written_bytes() < REST_BYTES {
            return Ok(());
        }
    }
}

/// Records the peak of the disk usage. Returns only if a server ends, for which clients would wait.
async fn watch(
    mut cluster: Option<&mut Cluster>,
    directory: &Path,
    disk_peak: &mut u64,
) -> anyhow::Result<()> {
    loop {
        // A sample fails if a folder is removed meanwhile.
        *disk_peak = disk_bytes(directory).unwrap_or(0).max(*disk_peak);
        if let Some(cluster) = &mut cluster {
            for node in cluster.nodes() {
                let runs = cluster.take_exit(node)?.is_none();
                ensure!(runs, "node {node} has ended\n{}", cluster.log_end(node));
            }
        }
        tokio::time::sleep(SAMPLE_INTERVAL).await;
    }
}
