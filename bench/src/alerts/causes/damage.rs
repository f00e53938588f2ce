//! Bytes that change in the files of stopped nodes.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;

use anyhow::ensure;

use crate::alerts::clients::REPLY_TIMEOUT;
use crate::alerts::scene::{Fired, Scene};
use crate::alerts::stage::{Patience, Props, Stage};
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
    ],
    steps: |props| Box::pin(damage(props)),
};

/// Values that are found in the files, because nothing in them can be compressed.
const IN_JOURNAL: &[u8] = b"only-a-JOURNAL-has_this";
const IN_STORE: &[u8] = b"a-STORE-file_holds/this";

async fn damage(props: Props) -> anyhow::Result<Fired> {
    // Only a clean stop writes a checkpoint then.
    let mut stage = Stage::start(props, 3, "storage.checkpoint_age = '1h'").await?;
    journal(&mut stage).await?;
    rows(&mut stage).await?;
    Ok(stage.fired)
}

async fn journal(stage: &mut Stage) -> anyhow::Result<()> {
    // Damage at the very end of a journal looks like a write that a crash has torn.
    for value in [IN_JOURNAL, b"later", b"last"] {
        write_everywhere(stage, value).await?;
    }
    let alerts = [("FlotillaJournalCorruption", "node-3"), ("FlotillaShardsSuspect", "node-3")];
    stage.expect("a byte of a journal is inverted", &alerts).await?;
    // Without the others no leader replaces the suspect replica before it is scraped.
    stage.cluster.kill_all();
    invert(&stage.cluster.data_directory(3).join("journal"), IN_JOURNAL)?;
    stage.cluster.restart(3)?;
    stage.await_alerts().await?;
    stage.cluster.restart(1)?;
    stage.cluster.restart(2)?;
    stage.cluster.wait_ready(READY_TIMEOUT).await?;
    stage.until("count(flotilla_shards_suspect == 0) == 3").await
}

async fn rows(stage: &mut Stage) -> anyhow::Result<()> {
    write_everywhere(stage, IN_STORE).await?;
    let alerts = [("FlotillaCorruption", ""), ("FlotillaRowsLost", "")];
    stage.expect("a byte of a row is inverted", &alerts).await?;
    // Only a leader reads its rows, and one of these two will lead.
    stage.cluster.kill(3);
    for id in [1, 2] {
        stage.cluster.stop(id).await?;
        invert(&stage.cluster.data_directory(id).join("store"), IN_STORE)?;
    }
    stage.cluster.restart(1)?;
    stage.cluster.restart(2)?;
    while !stage.have_fired().await? {
        if let Ok(mut client) = Connection::open(stage.cluster.resp_address(1), REPLY_TIMEOUT).await
        {
            client.get(b"key").await;
        }
    }
    Ok(())
}

/// Stores `value`, and waits until all nodes have applied that.
async fn write_everywhere(stage: &mut Stage, value: &[u8]) -> anyhow::Result<()> {
    let mut client = Connection::open(stage.cluster.resp_address(1), REPLY_TIMEOUT).await?;
    let patience = Patience::new();
    while client.set(b"key", value).await != WriteResult::Acknowledged {
        patience.pause("no write is acknowledged").await?;
    }
    for id in stage.cluster.nodes() {
        stage.cluster.wait_caught_up(id, READY_TIMEOUT).await?;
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
