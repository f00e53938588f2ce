//! Takes a backup under load, restores it into a new node, and compares that with what the clients have written.

use super::clients::rows::Rows;
use super::clients::transfers;
use super::testbed::Testbed;
use crate::clients::rotation::Servers;
use crate::faults::backups::{back_up, restore_node};

/// Rows and accounts must be at least as new as before the backup. A backup that fails is kept.
pub async fn restore_and_compare(testbed: &Testbed, rows: &Rows) -> anyhow::Result<()> {
    let folder = testbed.cluster.directory().join("backup");
    std::fs::create_dir(&folder)?;
    let due = transfers::count(testbed.servers(0)).await?;
    let oldest = rows.oldest_versions();
    back_up(&testbed.cluster, &folder).await?;
    let mut restored = restore_node(&testbed.release, &folder).await?.cluster;
    let servers = Servers::new(&restored.resp_addresses());
    rows.check_copy(servers.clone(), &oldest).await?;
    let found = transfers::count(servers).await?;
    anyhow::ensure!(found >= due, "the backup has {found} of at least {due} transfers");
    std::fs::remove_dir_all(&folder)?;
    restored.stop_all().await
}
