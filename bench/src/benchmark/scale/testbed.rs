//! One cluster of the sweep over nodes: starts it, limits its CPU time, and measures it at rest.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::ScaleArgs;
use super::counters::Counters;
use super::nodes::{Access, Turn};
use crate::benchmark::run::{Context, fill, fill_options, measure};
use crate::cluster::{Cluster, ClusterArgs, CpuGroups, Leaderships, Placement, Quota, Rest};
use crate::load::drive::{DriveOptions, End, drive};
use crate::load::target::Target;
use crate::load::target::embedded::EmbeddedTarget;
use crate::load::target::resp::{Dialect, RespTarget};
use crate::load::workload::Workload;
use crate::measure::cpu::cpu_time;
use crate::measure::threads::with_busiest_thread;
use crate::measure::{Device, describe_machine, revision};
use crate::report::result::{Bottleneck, ClusterWork, Machine, RunResult};

/// Settings of the servers, unless the environment has others. A node has less than a core, so one
/// lane is right on every machine. Shards neither split nor move during a measurement.
const SETTINGS: [(&str, &str); 3] = [
    ("FLOTILLA_LANES", "1"),
    ("FLOTILLA_PLACEMENT__SPLIT_BYTES", "0"),
    ("FLOTILLA_PLACEMENT__SPLIT_LOAD", "0"),
];

/// A wait for rest that takes this long gets a line of progress.
const WAIT_REPORTED: Duration = Duration::from_secs(5);

/// What a testbed is started from.
pub(super) struct Setup<'a> {
    pub(super) args: &'a ScaleArgs,
    pub(super) cluster: ClusterArgs,
    pub(super) turn: Turn,
    /// The quota of each node; `None` for no limit.
    pub(super) quota: Option<Quota>,
    /// Notes for every result.
    pub(super) notes: Vec<String>,
}

/// A running cluster with all keys written. Dropping it kills the servers and removes their groups.
pub(super) struct Testbed<'a> {
    setup: Setup<'a>,
    cluster: Cluster,
    /// Declared after `cluster`, because only groups without processes can be removed.
    groups: Option<CpuGroups>,
    rest: Rest,
    machine: Machine,
    /// The phase of the latest load run.
    phase: u16,
}

impl<'a> Testbed<'a> {
    /// Starts the cluster, and writes the keys of `workloads` once it is at rest. The limits apply
    /// only from then on, which saves time.
    pub(super) async fn start(
        setup: Setup<'a>,
        workloads: &[Workload],
    ) -> anyhow::Result<Testbed<'a>> {
        let nodes = setup.turn.nodes;
        let groups = setup.quota.map(|quota| CpuGroups::create(nodes, quota)).transpose()?;
        let unset = SETTINGS.iter().filter(|(name, _)| std::env::var_os(name).is_none());
        let settings = unset.map(|(name, value)| format!("{name}={value}"));
        let wrapper: Vec<String> = std::iter::once("env".to_owned()).chain(settings).collect();
        let mut placement = Placement::loopback(nodes)?;
        placement.wrappers = (1..=nodes).map(|node| (node, wrapper.clone())).collect();
        let cluster = Cluster::start_at(&setup.cluster, placement).await?;
        let data = cluster.directory().to_owned();
        let machine = tokio::task::spawn_blocking(move || describe_machine(Some(&data))).await??;
        let rest = Rest::new(setup.args.sweep.settle);
        let phase = super::FIRST_PHASE;
        let mut testbed = Testbed { setup, cluster, groups, rest, machine, phase };
        testbed.wait_for_rest().await?;
        let target = testbed.target(Access::Redis).await?;
        let mut filled = Vec::new();
        for workload in workloads {
            let rows = (workload.keys, workload.key_format, workload.value_bytes);
            if !filled.contains(&rows) {
                fill(&target, workload, fill_options(testbed.setup.args.load.batch)).await?;
                filled.push(rows);
            }
        }
        if let Some(groups) = &testbed.groups {
            groups.confine(&testbed.cluster.processes())?;
        }
        Ok(testbed)
    }

    /// Measures each of `workloads` through `access`, and appends the results.
    pub(super) async fn measure_all(
        &mut self,
        access: Access,
        workloads: &[Workload],
        results: &mut Vec<RunResult>,
    ) -> anyhow::Result<()> {
        let target = self.target(access).await?;
        for workload in workloads {
            let result = self.measure(&target, access, workload).await?;
            let (round, name, rate) = (result.round, &result.name, result.per_second_total);
            eprintln!("round {round}: {name}: {rate:.0} operations/s");
            results.push(result);
        }
        target.shutdown().await
    }

    async fn measure(
        &mut self,
        target: &Arc<dyn Target>,
        access: Access,
        workload: &Workload,
    ) -> anyhow::Result<RunResult> {
        let args = self.setup.args;
        self.wait_for_rest().await?;
        // The warm-up is a run of its own, so that the counters can be read after it without load.
        if !args.load.warmup.is_zero() {
            drive(target, workload, &self.next_run(args.load.warmup)).await?;
        }
        let leaderships = self.wait_for_rest().await?;
        let (options, context) =
            (self.next_run(args.load.duration), self.context(access, workload));
        let (before, cpu_before) = (Counters::read(&self.cluster).await?, self.cpu_times()?);
        let (measured, busy) =
            with_busiest_thread(measure(target, workload, &options, &context)).await;
        let (mut result, driven) = measured?;
        let cpu = self.cpu_times()?.into_iter().zip(cpu_before);
        let cpu: Vec<Duration> = cpu.map(|(now, before)| now.saturating_sub(before)).collect();
        let after = Counters::read(&self.cluster).await?;

        let cpu_share = self.groups.as_ref().map(|_| args.sweep.cpu_share);
        let part = |time: Duration| {
            (!driven.elapsed.is_zero()).then(|| time.div_duration_f64(driven.elapsed))
        };
        let busiest = cpu.iter().copied().max().and_then(part);
        let led_by = |node| leaderships.values().filter(|(leader, _)| *leader == node).count();
        let work = ClusterWork {
            access: access.name().to_owned(),
            is_baseline: self.setup.turn.is_baseline,
            cpu_share,
            leaders: self.cluster.nodes().into_iter().map(|node| led_by(node) as u32).collect(),
            node_utilization: busiest.zip(cpu_share).map(|(used, share)| used / share),
            generator_utilization: busy.and_then(part),
            ..after.work_since(&before, &cpu, driven.operations())
        };
        result.settings.warmup_s = args.load.warmup.as_secs_f64();
        result.notes.extend(self.setup.notes.iter().cloned());
        result.notes.extend(warning(&work).map(str::to_owned));
        if self.cluster.leaderships().await? != leaderships {
            let (name, round) = (&result.name, result.round);
            result.notes.push(format!("Leaders changed during round {round} of {name}."));
        }
        result.cluster = Some(work);
        Ok(result)
    }

    /// The number of replicas that each shard gets.
    fn voters(&self) -> usize {
        usize::from(self.setup.args.sweep.copies).min(self.setup.turn.nodes as usize)
    }

    async fn wait_for_rest(&mut self) -> anyhow::Result<Leaderships> {
        let (voters, started) = (self.voters(), Instant::now());
        let leaderships = self.rest.wait(&mut self.cluster, voters).await?;
        if started.elapsed() >= WAIT_REPORTED {
            let Turn { round, nodes, .. } = self.setup.turn;
            eprintln!("round {round}: {nodes} nodes are at rest after {:.0?}", started.elapsed());
        }
        Ok(leaderships)
    }

    async fn target(&self, access: Access) -> anyhow::Result<Arc<dyn Target>> {
        let (processes, copies) =
            (self.cluster.processes(), format!("{}, majority", self.voters()));
        Ok(match access {
            Access::Redis => {
                let addresses = self.cluster.resp_addresses();
                let hosts: Vec<String> = addresses.iter().map(ToString::to_string).collect();
                let target = RespTarget::open(Dialect::Flotilla, &hosts, processes).await?;
                Arc::new(target.with_replication(copies))
            }
            Access::Connect => {
                let peers = self.cluster.peer_addresses();
                Arc::new(EmbeddedTarget::client_of(&peers, processes, copies).await?)
            }
        })
    }

    /// Options for a load run of this length without a warm-up, in a new phase.
    fn next_run(&mut self, length: Duration) -> DriveOptions {
        self.phase += 1;
        let args = self.setup.args;
        let clients = args.sweep.clients_per_node as usize * self.setup.turn.nodes as usize;
        let (end, warmup) = (End::After(length), Duration::ZERO);
        DriveOptions { end, warmup, phase: self.phase, ..args.load.options(clients, None) }
    }

    fn context(&self, access: Access, workload: &Workload) -> Context {
        let Turn { round, nodes, is_baseline } = self.setup.turn;
        let plural = if nodes == 1 { "" } else { "s" };
        let baseline = if is_baseline { ", baseline" } else { "" };
        Context {
            name: format!(
                "{}, {}, {nodes} node{plural}{baseline}",
                workload.title(),
                access.name()
            ),
            round,
            machine: self.machine.clone(),
            device: Device::below(self.cluster.directory()),
            revision: revision(),
            shards: Some(self.cluster.layout().shards()),
        }
    }

    fn cpu_times(&self) -> anyhow::Result<Vec<Duration>> {
        self.cluster.processes().into_iter().map(cpu_time).collect()
    }
}

/// A note for a measurement whose throughput is not that of the nodes' shares.
fn warning(work: &ClusterWork) -> Option<&'static str> {
    match work.bottleneck() {
        Bottleneck::Generator => Some(
            "The load generator, not the nodes, was the limit in some measurements: one of its \
             threads was always running or waiting for a core. Lower --cpu-share, or raise \
             --threads if cores are idle.",
        ),
        Bottleneck::Other if work.cpu_share.is_some() => Some(
            "No node used up its share in some measurements: the machine had too few idle cores, \
             the disk was slow, or too few requests were in flight.",
        ),
        Bottleneck::Other | Bottleneck::Nodes => None,
    }
}
