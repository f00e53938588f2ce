//! Alert scenes that corrupt bytes in the files of stopped nodes, or delete a file of a running one.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;

use anyhow::ensure;

use crate::alerts::clients::REPLY_TIMEOUT;
use crate::alerts::testbed::{Deadline, FiredAlerts, Scene, SceneSetup, Testbed};
use crate::cluster::READY_TIMEOUT;
use crate::load::connection::{Connection, WriteResult};

pub(super) static DAMAGE: Scene = Scene {
    name: "damage",
    factor: 30,
    needs: None,
    alerts: &[
        "FlotillaJournalCorruption",
        "FlotillaShardsSuspect",
        "FlotillaCorruption",
        "FlotillaRowsLost",
        "FlotillaFilesLost",
    ],
    steps: |setup| Box::pin(damage(setup)),
};

/// Incompressible values, so that a byte search finds them in the files.
const IN_JOURNAL: &[u8] = b"only-a-JOURNAL-has_this";
const IN_STORE: &[u8] = b"a-STORE-file_holds/this";

async fn damage(setup: SceneSetup) -> anyhow::Result<FiredAlerts> {
    // With this `checkpoint_age`, only a clean shutdown writes a checkpoint.
    let mut testbed = Testbed::start(setup, 3, "storage.checkpoint_age = '1h'").await?;
    journal(&mut testbed).await?;
    rows(&mut testbed).await?;
    testbed.expect("a store is deleted", &[("FlotillaFilesLost", "node-1")]).await?;
    fs::remove_file(testbed.cluster.data_directory(1).join("store/store.redb"))?;
    testbed.await_alerts().await?;
    Ok(testbed.fired)
}

async fn journal(testbed: &mut Testbed) -> anyhow::Result<()> {
    // Write more values after the one to corrupt: damage at the very end of a journal looks like a
    // torn write.
    for value in [IN_JOURNAL, b"later", b"last"] {
        write_everywhere(testbed, value).await?;
    }
    let alerts = [("FlotillaJournalCorruption", "node-3"), ("FlotillaShardsSuspect", "node-3")];
    testbed.expect("a byte of a journal is inverted", &alerts).await?;
    // Keep the other nodes down, so that no leader repairs the suspect replica before Prometheus
    // scrapes it.
    testbed.cluster.kill_all();
    invert(&testbed.cluster.data_directory(3).join("journal"), IN_JOURNAL)?;
    testbed.cluster.restart(3)?;
    testbed.await_alerts().await?;
    testbed.cluster.restart(1)?;
    testbed.cluster.restart(2)?;
    testbed.cluster.wait_ready(READY_TIMEOUT).await?;
    testbed.until("count(flotilla_shards_suspect == 0) == 3").await
}

async fn rows(testbed: &mut Testbed) -> anyhow::Result<()> {
    write_everywhere(testbed, IN_STORE).await?;
    let alerts = [("FlotillaCorruption", ""), ("FlotillaRowsLost", "")];
    testbed.expect("a byte of a row is inverted", &alerts).await?;
    // Only a leader reads its rows. With node 3 down, one of the two corrupted nodes must lead.
    testbed.cluster.kill(3);
    for id in [1, 2] {
        testbed.cluster.stop(id).await?;
        invert(&testbed.cluster.data_directory(id).join("store"), IN_STORE)?;
    }
    testbed.cluster.restart(1)?;
    testbed.cluster.restart(2)?;
    while !testbed.have_fired().await? {
        if let Ok(mut client) =
            Connection::open(testbed.cluster.resp_address(1), REPLY_TIMEOUT).await
        {
            client.get(b"key").await;
        }
    }
    Ok(())
}

/// Stores `value`, and waits until all nodes have applied that.
async fn write_everywhere(testbed: &mut Testbed, value: &[u8]) -> anyhow::Result<()> {
    let mut client = Connection::open(testbed.cluster.resp_address(1), REPLY_TIMEOUT).await?;
    let deadline = Deadline::new();
    while client.set(b"key", value).await != WriteResult::Acknowledged {
        deadline.pause("no write is acknowledged").await?;
    }
    for id in testbed.cluster.nodes() {
        testbed.cluster.wait_caught_up(id, READY_TIMEOUT).await?;
    }
    Ok(())
}

/// Inverts the first byte of each copy of `value` in the files of `folder`.
fn invert(folder: &Path, value: &[u8]) -> anyhow::Result<()> {
    let mut found = false;
    for entry in folder.read_dir()? {
        let path = entry?.path();
        for at in memchr::memmem::find_iter(&fs::read(&path)?, value) {
            File::options().write(true).open(&path)?.write_all_at(&[!value[0]], at as u64)?;
            found = true;
        }
    }
    ensure!(found, "the written value is not in {}", folder.display());
    Ok(())
}
