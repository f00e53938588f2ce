//! Disks that are full or slow, and a store that cannot write its file.

use std::io::Write;
use std::time::Duration;

use anyhow::Context;
use rustix::process::Resource;

use super::settings::limit;
use crate::alerts::clients::Traffic;
use crate::alerts::scene::{Fired, Scene};
use crate::alerts::stage::{Props, Stage};
use crate::faults::chaos::disk::SmallDisk;
use crate::faults::chaos::tracer::Tracer;

pub(super) static STORE: Scene = Scene {
    name: "store",
    factor: 120,
    needs: None,
    alerts: &["FlotillaCheckpointsFail", "FlotillaReplicasBehind", "FlotillaWritesStalled"],
    steps: |props| Box::pin(store(props)),
};

pub(super) static BACKLOG: Scene = Scene {
    name: "backlog",
    factor: 120,
    needs: Some("time for 10,000 syncs in a row"),
    alerts: &["FlotillaReplicasLagging"],
    steps: |props| Box::pin(backlog(props)),
};

pub(super) static FULL: Scene = Scene {
    name: "full",
    factor: 60,
    needs: Some("root, for a loop mount"),
    alerts: &["FlotillaDiskFullSoon", "FlotillaDiskFilling", "FlotillaJournalFull"],
    steps: |props| Box::pin(full(props)),
};

pub(super) static SLOW: Scene = Scene {
    name: "slow",
    factor: 60,
    needs: Some("strace"),
    alerts: &["FlotillaDiskSlow", "FlotillaSyncsSlow"],
    steps: |props| Box::pin(slow(props)),
};

/// More than a file of the journal has.
const FILE_BYTES_MAX: u64 = 4 << 20;

/// Fills memtables of a mebibyte within moments.
const LARGE: Traffic =
    Traffic { clients: 4, value_bytes: 64 << 10, keys: 100, pause: Duration::from_millis(20) };

const SMALL_MEMTABLES: &str = "storage.memtable_bytes = '1MiB'";

async fn store(props: Props) -> anyhow::Result<Fired> {
    let mut stage = Stage::start(props, 3, SMALL_MEMTABLES).await?;
    let alerts = [("FlotillaCheckpointsFail", "node-3"), ("FlotillaReplicasBehind", "node-3")];
    stage.expect("a store's file may not grow", &alerts).await?;
    stop_applying(&stage).await?;
    stage.await_alerts().await?;

    stage.expect("no store's file may grow", &[("FlotillaWritesStalled", "")]).await?;
    limit(&stage, 1, Resource::Fsize, FILE_BYTES_MAX)?;
    limit(&stage, 2, Resource::Fsize, FILE_BYTES_MAX)?;
    let _clients = LARGE.send(&[stage.cluster.resp_address(1)]);
    stage.await_alerts().await?;
    Ok(stage.fired)
}

async fn backlog(props: Props) -> anyhow::Result<Fired> {
    let mut stage = Stage::start(props, 3, SMALL_MEMTABLES).await?;
    let alerts = [("FlotillaReplicasLagging", "node-3")];
    stage.expect("a node applies nothing", &alerts).await?;
    stop_applying(&stage).await?;
    // Writes that arrive together share an entry, so more clients would not help.
    let hasty = Traffic { pause: Duration::ZERO, ..Traffic::LIGHT };
    let _clients = hasty.send(&stage.cluster.resp_addresses()[..2]);
    // Step by step, so that a slow disk gets as much time as it needs.
    for thousands in 1..=10 {
        stage.until(&format!("flotilla_shards_lag_max_entries > {thousands}000")).await?;
    }
    stage.await_alerts().await?;
    Ok(stage.fired)
}

/// Lets the checkpoints of node 3 fail, and writes until its memory is full.
async fn stop_applying(stage: &Stage) -> anyhow::Result<()> {
    limit(stage, 3, Resource::Fsize, FILE_BYTES_MAX)?;
    let _clients = LARGE.send(&[stage.cluster.resp_address(1)]);
    // Nodes apply nothing above three times the limit of memtables.
    let memtables = "flotilla_store_memtable_bytes{instance=\"node-3\"}";
    let (failed, behind) = ("flotilla_store_checkpoint_failures_total", "flotilla_shards_behind");
    stage.until(&format!("{memtables} >= 3 * 2^20 and {failed} > 0 and {behind} > 0")).await
}

async fn full(props: Props) -> anyhow::Result<Fired> {
    let disk = SmallDisk::mount(None)?;
    let (args, mut placement) = (props.cluster(), props.placement(3));
    placement.data_directories.insert(3, disk.data_directory());
    let mut stage = Stage::start_at(props, &args, placement, "").await?;

    stage.expect("another program fills the disk", &[("FlotillaDiskFullSoon", "node-3")]).await?;
    let other = disk.data_directory().with_file_name("other");
    let mut file = std::fs::File::create(other).context("cannot write to the small disk")?;
    while !stage.have_fired().await? {
        file.write_all(&vec![1; 2 << 20])?;
    }
    // A single node would refuse the writes. A follower goes on storing them.
    let _clients = LARGE.send(&[stage.cluster.resp_address(1)]);
    let alerts = [("FlotillaDiskFilling", "node-3"), ("FlotillaJournalFull", "node-3")];
    stage.expect("no byte is free", &alerts).await?;
    disk.fill()?;
    stage.await_alerts().await?;
    Ok(stage.fired)
}

async fn slow(props: Props) -> anyhow::Result<Fired> {
    let mut stage = Stage::start(props, 3, "").await?;
    let _clients = Traffic::LIGHT.send(&stage.cluster.resp_addresses());
    let alerts = [("FlotillaDiskSlow", "node-3"), ("FlotillaSyncsSlow", "node-3")];
    stage.expect("each sync takes 1.5 s", &alerts).await?;
    let process = stage.cluster.process(3).context("node 3 does not run")?;
    let _tracer = Tracer::attach(process, "fdatasync:delay_enter=1500000").await?;
    stage.await_alerts().await?;
    Ok(stage.fired)
}
