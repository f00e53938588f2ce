//! Alert scenes with full or slow disks, and with a store that cannot write its file.

use std::io::Write;
use std::time::Duration;

use anyhow::Context;
use rustix::process::Resource;

use super::settings::limit;
use crate::alerts::clients::Traffic;
use crate::alerts::testbed::{FiredAlerts, Scene, SceneSetup, Testbed};
use crate::faults::chaos::disk::SmallDisk;
use crate::faults::chaos::tracer::Tracer;

pub(super) static STORE: Scene = Scene {
    name: "store",
    factor: 120,
    needs: None,
    alerts: &["FlotillaCheckpointsFail", "FlotillaReplicasBehind", "FlotillaWritesStalled"],
    steps: |setup| Box::pin(store(setup)),
};

pub(super) static BACKLOG: Scene = Scene {
    name: "backlog",
    factor: 120,
    needs: Some("time for 10,000 syncs in a row"),
    alerts: &["FlotillaReplicasLagging"],
    steps: |setup| Box::pin(backlog(setup)),
};

pub(super) static FULL: Scene = Scene {
    name: "full",
    factor: 60,
    needs: Some("root, for a loop mount"),
    alerts: &["FlotillaDiskFullSoon", "FlotillaDiskFilling", "FlotillaJournalFull"],
    steps: |setup| Box::pin(full(setup)),
};

pub(super) static SLOW: Scene = Scene {
    name: "slow",
    factor: 60,
    needs: Some("strace"),
    alerts: &["FlotillaDiskSlow", "FlotillaSyncsSlow"],
    steps: |setup| Box::pin(slow(setup)),
};

/// File size limit for a node. It is larger than a journal segment, so only the store hits it.
const FILE_BYTES_MAX: u64 = 4 << 20;

/// Traffic that quickly fills memtables of 1 MiB.
const LARGE: Traffic =
    Traffic { clients: 4, value_bytes: 64 << 10, keys: 100, pause: Duration::from_millis(20) };

const SMALL_MEMTABLES: &str = "storage.memtable_bytes = '1MiB'";

async fn store(setup: SceneSetup) -> anyhow::Result<FiredAlerts> {
    let mut testbed = Testbed::start(setup, 3, SMALL_MEMTABLES).await?;
    let alerts = [("FlotillaCheckpointsFail", "node-3"), ("FlotillaReplicasBehind", "node-3")];
    testbed.expect("a store's file may not grow", &alerts).await?;
    stop_applying(&testbed).await?;
    testbed.await_alerts().await?;

    testbed.expect("no store's file may grow", &[("FlotillaWritesStalled", "")]).await?;
    limit(&testbed, 1, Resource::Fsize, FILE_BYTES_MAX)?;
    limit(&testbed, 2, Resource::Fsize, FILE_BYTES_MAX)?;
    let _clients = LARGE.send(&[testbed.cluster.resp_address(1)]);
    testbed.await_alerts().await?;
    Ok(testbed.fired)
}

async fn backlog(setup: SceneSetup) -> anyhow::Result<FiredAlerts> {
    let mut testbed = Testbed::start(setup, 3, SMALL_MEMTABLES).await?;
    let alerts = [("FlotillaReplicasLagging", "node-3")];
    testbed.expect("a node applies nothing", &alerts).await?;
    stop_applying(&testbed).await?;
    // Concurrent writes share one log entry, so more clients would not add entries faster.
    let hasty = Traffic { pause: Duration::ZERO, ..Traffic::LIGHT };
    let _clients = hasty.send(&testbed.cluster.resp_addresses()[..2]);
    // Wait in steps, each with its own timeout, so that a slow disk gets the time it needs.
    for thousands in 1..=10 {
        testbed.until(&format!("flotilla_shards_lag_max_entries > {thousands}000")).await?;
    }
    testbed.await_alerts().await?;
    Ok(testbed.fired)
}

/// Makes the checkpoints of node 3 fail, and writes until its memtables are full.
async fn stop_applying(testbed: &Testbed) -> anyhow::Result<()> {
    limit(testbed, 3, Resource::Fsize, FILE_BYTES_MAX)?;
    let _clients = LARGE.send(&[testbed.cluster.resp_address(1)]);
    // A node stops applying entries when its memtables reach three times their limit.
    let memtables = "flotilla_store_memtable_bytes{instance=\"node-3\"}";
    let (failed, behind) = ("flotilla_store_checkpoint_failures_total", "flotilla_shards_behind");
    testbed.until(&format!("{memtables} >= 3 * 2^20 and {failed} > 0 and {behind} > 0")).await
}

async fn full(setup: SceneSetup) -> anyhow::Result<FiredAlerts> {
    let disk = SmallDisk::mount(None)?;
    let (args, mut placement) = (setup.cluster(), setup.placement(3));
    placement.data_directories.insert(3, disk.data_directory());
    let mut testbed = Testbed::start_at(setup, &args, placement, "").await?;

    testbed.expect("another program fills the disk", &[("FlotillaDiskFullSoon", "node-3")]).await?;
    let other = disk.data_directory().with_file_name("other");
    let mut file = std::fs::File::create(other).context("cannot write to the small disk")?;
    while !testbed.have_fired().await? {
        file.write_all(&vec![1; 2 << 20])?;
    }
    // A single node would refuse the writes, but a follower keeps appending them.
    let _clients = LARGE.send(&[testbed.cluster.resp_address(1)]);
    let alerts = [("FlotillaDiskFilling", "node-3"), ("FlotillaJournalFull", "node-3")];
    testbed.expect("no byte is free", &alerts).await?;
    disk.fill()?;
    testbed.await_alerts().await?;
    Ok(testbed.fired)
}

async fn slow(setup: SceneSetup) -> anyhow::Result<FiredAlerts> {
    let mut testbed = Testbed::start(setup, 3, "").await?;
    let _clients = Traffic::LIGHT.send(&testbed.cluster.resp_addresses());
    let alerts = [("FlotillaDiskSlow", "node-3"), ("FlotillaSyncsSlow", "node-3")];
    testbed.expect("each sync takes 1.5 s", &alerts).await?;
    let process = testbed.cluster.process(3).context("node 3 does not run")?;
    let _tracer = Tracer::attach(process, "fdatasync:delay_enter=1500000").await?;
    testbed.await_alerts().await?;
    Ok(testbed.fired)
}
