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
    alerts: &["FlotillaCheckpointsFail", "FlotillaWritesStalled", "FlotillaReplicasLagging"],
    steps: |props| Box::pin(store(props)),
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

async fn store(props: Props) -> anyhow::Result<Fired> {
    let mut stage = Stage::start(props, 3, "").await?;
    stage.restart_with(3, "storage.memtable_bytes = '1MiB'").await?;
    let alerts = [
        ("FlotillaCheckpointsFail", "node-3"),
        ("FlotillaWritesStalled", "node-3"),
        ("FlotillaReplicasLagging", "node-3"),
    ];
    stage.expect("a store's file may not grow", &alerts).await?;
    limit(&stage, 3, Resource::Fsize, FILE_BYTES_MAX)?;
    let heavy = Traffic { clients: 4, value_bytes: 4 << 10, keys: 2000, pause: Duration::ZERO };
    let _clients = heavy.send(&stage.cluster.resp_addresses()[..2]);
    stage.await_alerts().await?;
    Ok(stage.fired)
}

async fn full(props: Props) -> anyhow::Result<Fired> {
    let disk = SmallDisk::mount(None)?;
    let (args, mut placement) = (props.cluster(), props.placement(1));
    placement.data_directories.insert(1, disk.data_directory());
    // With so little reserve the journal meets the end of the disk.
    let mut stage =
        Stage::start_at(props, &args, placement, "storage.disk_reserve = '16MiB'").await?;

    stage.expect("another program fills the disk", &[("FlotillaDiskFullSoon", "node-1")]).await?;
    let other = disk.data_directory().with_file_name("other");
    let mut file = std::fs::File::create(other).context("cannot write to the small disk")?;
    while !stage.have_fired().await? {
        file.write_all(&vec![1; 2 << 20])?;
    }
    let _clients =
        Traffic { value_bytes: 64 << 10, ..Traffic::LIGHT }.send(&stage.cluster.resp_addresses());
    let alerts = [("FlotillaDiskFilling", "node-1"), ("FlotillaJournalFull", "node-1")];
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
