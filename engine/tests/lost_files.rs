//! Files of a running node are deleted or replaced: it says so, acknowledges no writes, and can still be backed up.

use crate::kit::{
    TestCluster, await_three_copies, builder_in, copy_directory, eventually_async, shut_down,
    start_engine, such_that,
};
use flotilla::backup::{BackupOptions, read_rows};
use flotilla::{Builder, Engine, Error};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

fn small(builder: Builder) -> Builder {
    builder.split_at(["m"]).segment_bytes(12 << 20).disk_reserve_bytes(1 << 20)
}

async fn fill(db: &Engine) {
    for key in ["a", "z"] {
        db.put(key, "old").await.unwrap();
    }
}

/// Deletes a directory in which a node may be creating a file.
async fn delete(directory: &Path) {
    eventually_async("the directory is deleted", async || fs::remove_dir_all(directory)).await;
}

/// Waits until both shards refuse writes, and checks that their keys can be read and backed up.
async fn assert_read_only(db: &Engine) {
    for key in ["a", "z"] {
        eventually_async("writes are refused", async || {
            such_that(db.put(key, "old").await, |put| matches!(put, Err(Error::Storage(_))))
        })
        .await
        .unwrap_err();
        assert!(matches!(db.delete(key).await, Err(Error::Storage(_))));
        assert_eq!(db.get(key).await, Ok(Some("old".into())));
    }
    let backups = tempfile::tempdir().unwrap();
    let file = backups.path().join("backup");
    db.backup_to(&file, BackupOptions::default()).await.unwrap();
    assert_eq!(read_rows(&file, &mut |_, _| Ok(())).unwrap().keys, 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_one_of_its_files_refuses_writes_and_can_be_backed_up() {
    let segment = "journal/0000000000000001.segment";
    let deleted = ["store/store.redb", segment, "journal", "node", "LOCK"].map(|it| (it, false));
    let replaced = ["store/store.redb", segment, "journal", "store"].map(|it| (it, true));
    for (name, is_replaced) in deleted.into_iter().chain(replaced) {
        let root = tempfile::tempdir().unwrap();
        let (data, away) = (root.path().join("data"), root.path().join("away"));
        let db = start_engine(small(builder_in(&data))).await;
        fill(&db).await;
        let path = data.join(name);
        match (is_replaced, path.is_dir()) {
            // A new node writes its file `node` again when it raises its format.
            (false, false) => {
                eventually_async("the file stays deleted", async || {
                    let _ = fs::remove_file(&path);
                    db.status().health.lost_file.is_some()
                })
                .await
            }
            (false, true) => delete(&path).await,
            (true, false) => fs::copy(&path, &away).and_then(|_| fs::rename(&away, &path)).unwrap(),
            (true, true) => {
                fs::rename(&path, &away).unwrap();
                copy_directory(&away, &path);
            }
        }
        assert_read_only(&db).await;
        let lost = await_loss(&db).await;
        assert!(lost.starts_with(&path), "{name}: {lost:?}");
        db.shutdown().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn shards_whose_majority_has_lost_its_files_refuse_writes_and_can_be_backed_up() {
    let cluster = TestCluster::new(3);
    let nodes = cluster.start_all(small).await;
    fill(&nodes[0]).await;
    await_three_copies(&nodes).await;
    delete(&cluster.dir(1)).await;
    for id in [2, 3] {
        delete(&cluster.dir(id)).await;
        await_loss(&nodes[id as usize - 1]).await;
        assert_read_only(&nodes[2]).await;
    }
    shut_down(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_without_its_files_is_no_part_of_a_quorum() {
    let cluster = TestCluster::new(3);
    let mut nodes = cluster.start_all(small).await;
    fill(&nodes[0]).await;
    await_three_copies(&nodes).await;
    delete(&cluster.dir(1)).await;
    await_loss(&nodes[0]).await;
    eventually_async("the others take writes", async || nodes[0].put("a", "new").await).await;
    shut_down(nodes.pop()).await;
    let put = nodes[1].with_timeout(Duration::from_secs(3)).put("a", "on one disk").await;
    assert!(put.is_err(), "acknowledged with one durable copy of three");
    shut_down(nodes).await;
}

async fn await_loss(db: &Engine) -> PathBuf {
    eventually_async("the node reports the loss", async || db.status().health.lost_file).await
}

#[cfg(feature = "server")]
#[test]
fn a_server_without_its_store_tells_operators_and_serves_reads() {
    use crate::kit::{Node, run_with};
    let data = tempfile::tempdir().unwrap();
    let node = Node::serve(data.path(), &[]);
    node.await_ready();
    node.await_reply("HSET hash field value", ":1");
    fs::remove_file(data.path().join("store/store.redb")).unwrap();
    node.await_body("/readyz", "store.redb was deleted or replaced");
    node.await_body("/metrics", "flotilla_disk_files_lost 1");
    node.process.await_log("store.redb was deleted or replaced");
    let status = run_with(&["status", "--admin-addr", &node.admin]);
    assert!(status.stdout.starts_with("READ-ONLY") && status.code != Some(0), "{status:?}");
    assert!(status.stdout.contains("flotilla backup create"), "{status:?}");
    for write in ["HSET hash other value", "HDEL hash field", "MSET ! 1 \"\\xff\" 2", "FLUSHALL"] {
        assert!(node.redis(write).contains("deleted or replaced"), "{write}");
    }
    assert_eq!(node.redis("HLEN hash"), ":1\r\n");
    assert_eq!(node.redis("EXISTS ! hash \"\\xff\""), ":1\r\n");
}
