//! Keys that release 0.2.0 accepted, although they contain the marker that now identifies pages of
//! collections.
//!
//! A program of that release has written the directory, which is split at `id:m`. Each value is its key. The keys of
//! [`keys`]`(b'c')` are in the checkpoint, and those of `b'j'` only in the journal. Those of `b'd'` are in the checkpoint,
//! and their deletion is in the journal. The program has then made the backup, and aborted.

use super::{archive, finish_upgrade, folder, write};
use crate::kit::{Client, builder_in, eventually_async, serve_redis, start_engine, such_that};
use bytes::Bytes;
use flotilla::backup::{BackupOptions, RestoreOptions, read_keys, restore_from};
use flotilla::{Engine, Error, KeyValue, WriteBatch};
use futures_util::TryStreamExt;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use tempfile::TempDir;

const MARKER: &[u8] = b"\xff\xffredis\xff";

type Rows = BTreeMap<Bytes, Bytes>;

fn keys(place: u8) -> [Bytes; 10] {
    let page = |page: u64| [MARKER, &[place; 16], &page.to_be_bytes()].concat();
    let keys = [
        vec![b'a', place],
        [b"id:", &page(0)[..]].concat(),
        [b"id:", &page(0)[..], b"\0"].concat(),
        [b"other:", &page(0)[..]].concat(),
        [b"\xff\xffredis\x03k", &page(1)[..]].concat(),
        [b"\xff\xffredis\x20", &[place][..]].concat(),
        [MARKER, &[place]].concat(),
        page(0),
        page(1),
        [MARKER, &page(0)].concat(),
    ];
    keys.map(Bytes::from)
}

/// The rows as they were written.
fn written() -> Rows {
    let keys = [keys(b'c'), keys(b'j')].into_iter().flatten();
    keys.chain([Bytes::from_static(b"\xff\xffredit")]).map(|key| (key.clone(), key)).collect()
}

/// The rows under the keys that they have in a cluster whose format supports pages.
fn renamed() -> Rows {
    let rename = |(key, value): (Bytes, Bytes)| match key.strip_prefix(MARKER) {
        Some(rest) => ([b"\xff\xffredit\0", rest].concat().into(), value),
        None => (key, value),
    };
    written().into_iter().map(rename).collect()
}

fn released_backup() -> PathBuf {
    folder("f55d1e1").join("marked-keys.backup")
}

async fn open(directory: &Path) -> Engine {
    start_engine(write::small(builder_in(directory))).await
}

async fn open_released() -> (TempDir, Engine) {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    archive::unpack(&folder("f55d1e1").join("marked-keys.tar.gz"), &data);
    let db = open(&data).await;
    (directory, db)
}

async fn open_upgraded() -> (TempDir, Engine) {
    let (directory, db) = open_released().await;
    finish_upgrade(&db).await;
    eventually_async("all keys are renamed", async || {
        such_that(scanned(&db).await, |rows| *rows == renamed())
    })
    .await;
    (directory, db)
}

fn rows_of(rows: Vec<KeyValue>) -> Rows {
    rows.into_iter().map(|row| (row.key, row.value)).collect()
}

async fn scanned(db: &Engine) -> Rows {
    rows_of(db.scan(..).try_collect().await.unwrap())
}

/// Reads all rows in every way.
async fn check(db: &Engine, expected: &Rows) {
    assert_eq!(&scanned(db).await, expected);
    assert_eq!(db.count(..).await.unwrap(), expected.len() as u64);
    let snapshot = db.snapshot(..).await.unwrap();
    assert_eq!(&rows_of(snapshot.scan(..).try_collect().await.unwrap()), expected);
    for (key, value) in expected {
        assert_eq!(db.get(key).await.unwrap().as_ref(), Some(value));
        assert_eq!(snapshot.get(key).await.unwrap().as_ref(), Some(value));
        let from: Vec<KeyValue> = db.scan(key.clone()..).try_collect().await.unwrap();
        assert_eq!(from[0].key, key);
    }
}

fn backed_up(backup: &Path) -> Rows {
    let mut rows = Rows::new();
    read_keys(backup, &mut |key, entry| {
        rows.insert(key, entry.value);
        Ok(())
    })
    .unwrap();
    rows
}

#[tokio::test]
async fn they_are_read_and_backed_up_before_the_upgrade_and_on_top_of_that_after_it() {
    let (directory, db) = open_released().await;
    check(&db, &written()).await;
    let refused = db.delete(&keys(b'c')[1]).await.unwrap_err();
    assert!(refused.to_string().contains("upgrade finish"), "{refused}");
    let refused = db.verify().await.unwrap_err();
    assert!(matches!(&refused, Error::Cluster(why) if why.contains("upgrade finish")), "{refused}");
    let backups = directory.path().join("backups");
    std::fs::create_dir(&backups).unwrap();
    let full = db.backup_to(&backups, BackupOptions::default()).await.unwrap();
    assert_eq!(backed_up(&backups), renamed());
    let bytes = std::fs::read(full.path).unwrap();
    assert!(!bytes.windows(13).any(|it| it == b"flotilla:key:"), "0.2.0 knows no aliases");

    finish_upgrade(&db).await;
    let mut expected = renamed();
    expected.remove(&keys(b'c')[1]);
    assert_eq!(db.delete(&keys(b'c')[1]).await, Ok(true));
    eventually_async("all keys are renamed", async || scanned(&db).await == expected).await;
    assert!(db.verify().await.unwrap().is_clean());
    let next = db.backup_to(&backups, BackupOptions::default()).await.unwrap();
    assert!(next.info.unwrap().base.is_some());
    assert_eq!(backed_up(&backups), expected);
    db.shutdown().await.unwrap();
}

#[tokio::test]
async fn they_outlast_splits_merges_and_a_restart() {
    let (directory, db) = open_upgraded().await;
    for border in [&b"b"[..], b"other:a", b"\xff"] {
        db.split(border).await.unwrap();
    }
    check(&db, &renamed()).await;
    while let [one, other, ..] = &db.shards().await.unwrap()[..] {
        db.merge(one.id, other.id).await.unwrap();
    }
    db.split_in_halves(db.shards().await.unwrap()[0].id).await.unwrap();
    db.shutdown().await.unwrap();
    let db = open(&directory.path().join("data")).await;
    check(&db, &renamed()).await;
    db.shutdown().await.unwrap();
}

#[tokio::test]
async fn programs_write_them_in_every_way() {
    let (_directory, db) = open_upgraded().await;
    let ([plain, one, _, other, ..], mut expected) = (keys(b'c'), renamed());
    let new = keys(b'n')[1].clone();
    db.put_bytes(one.clone(), "1".into()).await.unwrap();
    let mut batch = WriteBatch::new();
    batch.add(&one, 1).put(&new, "new").delete(&plain);
    db.write(batch).await.unwrap();
    db.transaction(|transaction| {
        let (one, other) = (one.clone(), other.clone());
        async move {
            transaction.add(&one, 1).await?;
            transaction.delete(&other);
            assert_eq!(transaction.scan(one.clone()..=one.clone(), 9).await?, [(one, "3".into())]);
            Ok::<_, Error>(())
        }
    })
    .await
    .unwrap();
    expected.retain(|key, _| ![&plain, &other].contains(&key));
    expected.extend([(one, "3".into()), (new, "new".into())]);
    check(&db, &expected).await;
    let refused = db.get(&keys(b'c')[6]).await.unwrap_err();
    assert!(refused.to_string().contains("\\xff\\xffredit\\x00"), "{refused}");
    db.shutdown().await.unwrap();
}

#[tokio::test]
async fn redis_clients_use_them_as_other_keys() {
    let (_directory, db) = open_upgraded().await;
    let server = serve_redis(&db, 10);
    let mut client = Client::connect(server.address());
    let [_, one, _, other, in_3, beside_databases, ..] = keys(b'j');
    let text = |key: &[u8]| key.iter().map(|byte| format!("\\x{byte:02x}")).collect::<String>();
    let (one, other, in_3) = (text(&one), text(&other), text(&in_3[8..]));
    let members: String = (0..500).map(|number| format!(" member-{number}")).collect();
    for (request, reply) in [
        ("DBSIZE".to_owned(), ":19"),
        (format!("DEL {}", text(&beside_databases)), ":1"),
        (format!("EVAL \"return redis.call('DEL', KEYS[1])\" 1 {one}"), ":1"),
        (format!("SADD {one}{members}"), ":500"),
        (format!("RENAME {one} {other}"), "+OK"),
        (format!("COPY {other} a"), ":1"),
        ("SELECT 3".to_owned(), "+OK"),
        (format!("STRLEN {in_3}"), ":41"),
        (format!("MOVE {in_3} 0"), ":1"),
        ("SELECT 0".to_owned(), "+OK"),
    ] {
        assert_eq!(client.ask(&request).trim_end(), reply, "{request:.200}");
    }
    db.split("other:a").await.unwrap();
    assert_eq!(client.ask(&format!("SINTERCARD 2 a {other}")), ":500\r\n");
    server.shutdown().await;
    db.shutdown().await.unwrap();
}

#[tokio::test]
async fn their_backups_are_restored() {
    let (directory, db) = open_upgraded().await;
    let own = directory.path().join("own.backup");
    db.backup_to(&own, BackupOptions::default()).await.unwrap();
    for (backup, name) in [(released_backup(), "released"), (own, "own")] {
        db.delete_range(..).await.unwrap();
        db.restore_backup(&backup, "").await.unwrap();
        check(&db, &renamed()).await;
        let restored = directory.path().join(name);
        restore_from(&backup, &restored, &RestoreOptions::default(), &mut |_| {}).unwrap();
        let restored = open(&restored).await;
        check(&restored, &renamed()).await;
        restored.shutdown().await.unwrap();
    }
    db.shutdown().await.unwrap();
}

/// The names of this collection's pages begin with the page marker.
#[tokio::test]
async fn a_collection_whose_key_is_the_beginning_of_the_marker_is_restored() {
    let (directory, db) = open_upgraded().await;
    let server = serve_redis(&db, 10);
    let mut client = Client::connect(server.address());
    let members: String = (0..500).map(|number| format!(" member-{number}")).collect();
    client.check(&format!(r"SADD \xff\xffredis{members}"), ":500\r\n");
    let backup = directory.path().join("own.backup");
    db.backup_to(&backup, BackupOptions::default()).await.unwrap();
    db.delete_range(..).await.unwrap();
    db.restore_backup(&backup, "").await.unwrap();
    client.check(r"SINTERCARD 1 \xff\xffredis", ":500\r\n");
    client.check(r"SISMEMBER \xff\xffredis member-499", ":1\r\n");
    server.shutdown().await;
    db.shutdown().await.unwrap();
}
