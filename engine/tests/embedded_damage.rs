//! What a program sees of damaged table files, and how it accepts a loss.

use std::fs;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::path::{Path, PathBuf};

use flotilla::backup::{RestoreOptions, recover};
use flotilla::{Builder, Engine, Error, GroupId};

use crate::kit::*;

const ROWS: u32 = 2000;
const SHARD: GroupId = GroupId(1);

/// Shards above 1 MiB get table files.
fn small(builder: Builder) -> Builder {
    builder.cache_bytes(4 << 20).segment_bytes(12 << 20)
}

async fn open(dir: &Path) -> Engine {
    start_engine(small(builder_in(dir))).await
}

fn key(row: u32) -> String {
    format!("key{row:05}")
}

/// 1 KiB that does not compress.
fn value(seed: u32) -> Vec<u8> {
    let hasher = BuildHasherDefault::<DefaultHasher>::new();
    (0..128).flat_map(|word| hasher.hash_one((seed, word)).to_le_bytes()).collect()
}

/// The table file with the value of `seed`, and the offset there.
fn place(dir: &Path, seed: u32) -> Option<(PathBuf, usize)> {
    let wanted = &value(seed)[100..116];
    let mut tables = files(&dir.join("store"))
        .into_iter()
        .filter(|it| it.extension().is_some_and(|it| it == "table"));
    tables.find_map(|path| {
        Some((path.clone(), fs::read(path).ok()?.windows(16).position(|it| it == wanted)?))
    })
}

fn flip((path, at): &(PathBuf, usize)) {
    let mut bytes = fs::read(path).unwrap();
    bytes[*at] ^= 1;
    fs::write(path, bytes).unwrap();
}

/// Stores `rows` as one level, and stops the node.
async fn store(dir: &Path, rows: impl Iterator<Item = u32>, first_seed: u32) {
    let db = open(dir).await;
    let mut batch = flotilla::WriteBatch::new();
    for row in rows {
        batch.put(key(row), value(first_seed + row));
    }
    // Enough entries for a compaction, after which the log cannot replace a lost file.
    for _ in 0..if first_seed == 0 { 3 } else { 1 } {
        db.write(batch.clone()).await.unwrap();
    }
    flush(&db).await;
    db.shutdown().await.unwrap();
}

async fn flush(db: &Engine) {
    let before = metric_sum(db, "flotilla_store_table_file_bytes");
    flotilla_engine::host::Host::lanes(db).unwrap().freeze_all();
    eventually_async("a new table file", async || {
        metric_sum(db, "flotilla_store_table_file_bytes") > before
    })
    .await;
}

async fn present(db: &Engine) -> usize {
    let rows = futures_util::future::join_all((0..ROWS).map(|row| db.get(key(row)))).await;
    rows.into_iter().filter(|row| matches!(row, Ok(Some(_)))).count()
}

#[tokio::test]
async fn a_shard_waits_for_its_block_until_that_heals_or_the_program_accepts_the_loss() {
    let root = tempfile::tempdir().unwrap();
    let [live, healed, lost] = ["live", "healed", "lost"].map(|it| root.path().join(it));
    store(&live, 0..ROWS, 0).await;
    let db = open(&live).await;
    assert!(db.delete(key(100)).await.unwrap());
    db.put("later", "acknowledged").await.unwrap();
    [&healed, &lost].into_iter().for_each(|copy| copy_directory(&live, copy));
    db.shutdown().await.unwrap();

    let block = place(&healed, 100).unwrap();
    flip(&block);
    let db = open(&healed).await;
    let Err(Error::Corrupt(text)) = db.get("later").await else { panic!("the shard serves") };
    assert!(text.contains(".table") && text.contains("accept_data_loss"), "{text}");
    eventually_async("a report", async || db.status().health.damage.iter().any(|it| it.is_waiting))
        .await;
    assert!(matches!(db.assess_damage(SHARD).await, Err(Error::InvalidArgument(_))));
    flip(&block);
    eventually_async("the shard serves", async || db.get("later").await.is_ok()).await;
    assert_eq!(present(&db).await, ROWS as usize - 1);
    assert!(db.status().health.damage.is_empty() && db.replay_losses().is_empty());
    db.shutdown().await.unwrap();

    flip(&place(&lost, 100).unwrap());
    let db = start_engine(small(builder_in(&lost)).accept_data_loss(true)).await;
    assert!(db.get("later").await.unwrap().is_some());
    assert_eq!(db.replay_losses()[0].deleted, [key(100)]);
    assert_eq!(db.status().health.bad_blocks, [SHARD]);
    db.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_bad_block_is_reported_again_after_a_restart_until_it_heals() {
    let dir = tempfile::tempdir().unwrap();
    store(dir.path(), 0..ROWS, 0).await;
    let (block, list) = (place(dir.path(), 700).unwrap(), dir.path().join("store/bad-blocks"));
    flip(&block);
    let db = open(dir.path()).await;
    assert!(matches!(db.get(key(700)).await, Err(Error::Corrupt(_))));
    eventually_async("the shard is listed", async || list.exists()).await;
    db.shutdown().await.unwrap();

    let db = open(dir.path()).await;
    eventually_async("a report", async || db.status().health.bad_blocks == [SHARD]).await;
    flip(&block);
    eventually_async("the list is gone", async || !list.exists()).await;
    db.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_discard_beside_a_writer_costs_no_more_than_was_shown() {
    let dir = tempfile::tempdir().unwrap();
    store(dir.path(), 0..ROWS, 0).await;
    store(dir.path(), (0..ROWS).step_by(100), ROWS).await;
    flip(&place(dir.path(), ROWS + 1000).unwrap());
    let db = open(dir.path()).await;
    let readable = present(&db).await;
    let loss = db.assess_damage(SHARD).await.unwrap().unwrap();
    assert_eq!(loss.deleted.len(), ROWS as usize - readable, "{loss}");

    let further = place(dir.path(), 1).unwrap();
    flip(&further);
    assert!(matches!(db.discard_damage(&loss).await, Err(Error::InvalidArgument(_))));
    flip(&further);

    let mut watch = db.watch(..).await.unwrap();
    let writer = async {
        for round in 0..50 {
            db.put(key(1000), value(round)).await.unwrap();
        }
    };
    let (discarded, ()) = tokio::join!(db.discard_damage(&loss), writer);
    assert!(discarded.unwrap().deleted.iter().all(|key| loss.deleted.contains(key)));
    while !matches!(watch.next().await.unwrap(), Err(Error::FellBehind)) {}
    db.shutdown().await.unwrap();
    let db = open(dir.path()).await;
    assert_eq!((present(&db).await, db.assess_damage(SHARD).await.unwrap()), (readable + 1, None));
    db.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_recovery_saves_the_rows_beside_a_bad_block_and_below_a_lost_file() {
    let root = tempfile::tempdir().unwrap();
    let (old, new) = (root.path().join("old"), root.path().join("new"));
    store(&old, 0..ROWS, 0).await;
    store(&old, (0..500).step_by(100), ROWS).await;
    fs::remove_file(place(&old, ROWS).unwrap().0).unwrap();
    flip(&place(&old, 600).unwrap());
    assert!(matches!(small(builder_in(&old)).start().await, Err(Error::DataLost { .. })));
    let run =
        |accepts_loss| recover(&old, &new, accepts_loss, &RestoreOptions::default(), &mut |_| {});
    run(false).unwrap_err();
    let recovered = run(true).unwrap();
    assert!((1990..2000).contains(&recovered.info.keys), "{recovered:?}");
    assert!(
        recovered.damage[0].contains("`key00000` to below `key00400\\x00` may have older values"),
        "{recovered:?}"
    );
}
