//! An embedding program and the collections of Redis clients: the program never gets a collection's
//! bytes as a value.
#![cfg(feature = "server")]

use crate::kit::{Client, Served};
use flotilla::backup::{BackupError, BackupOptions, read_keys};
use flotilla::{Bytes, Change, Error, Expect, KeyValue, PutOptions, WriteBatch};
use std::time::Duration;

/// Starts a server with a hash of many pages under `k`, and strings before and directly after that
/// key.
fn serve() -> (Served, Client) {
    let served = Served::start(10);
    let mut client = served.client();
    let fields: String = (0..2000).map(|number| format!(" f{number} v")).collect();
    assert_eq!(client.ask_value(&format!("HSET k{fields}")), ":2000");
    assert_eq!(client.ask_value("MSET a 1 \"k\\x00\" 2"), "+OK");
    (served, client)
}

#[track_caller]
fn assert_wrong<T: std::fmt::Debug>(result: Result<T, Error>) {
    assert!(matches!(&result, Err(Error::WrongType { key, .. }) if key == "k"), "{result:?}");
}

fn keys(rows: Result<Vec<KeyValue>, Error>) -> Vec<Bytes> {
    rows.unwrap().into_iter().map(|row| row.key).collect()
}

#[test]
fn reads_name_a_collection_or_skip_it() {
    let (served, mut client) = serve();
    let db = &served.engine;
    served.runtime.block_on(async {
        let error = db.get("k").await.unwrap_err().to_string();
        assert!(error.contains("`k`") && error.contains("hash"), "{error}");
        assert_wrong(db.get_many(["a", "k"]).await);
        assert_wrong(db.scan(..).into_vec().await);
        assert_wrong(db.last(..="k").await);
        assert_eq!(keys(db.scan(..).keys_only().into_vec().await), ["a", "k", "k\0"]);
        assert_eq!(keys(db.scan(..).skip_collections().limit(2).into_vec().await), ["a", "k\0"]);
        assert_eq!((db.count(..).await, db.contains_key("k").await), (Ok(3), Ok(true)));
        assert_wrong(db.transaction(|tx| async move { tx.get("k").await }).await);
        assert_wrong(db.transaction(|tx| async move { tx.scan(.., 9).await }).await);

        let snapshot = db.snapshot(..).await.unwrap();
        assert_wrong(snapshot.get("k").await);
        assert_eq!(snapshot.get("k\0").await, Ok(Some("2".into())));
        assert_eq!(snapshot.get("k\0\0").await, Ok(None));
        let mut rows = snapshot.scan("b"..);
        assert_wrong(rows.next().await.unwrap());
        assert_eq!(rows.next().await.unwrap().unwrap().key, "k\0");
        assert_eq!(rows.next().await, None);
        assert_eq!(
            snapshot.scan("b"..).skip_collections().next().await.unwrap().unwrap().key,
            "k\0"
        );

        let mut watch = db.watch_prefix("k").await.unwrap();
        assert_eq!([client.ask_value("HSET k f7 w"), client.ask_value("DEL k")], [":0", ":1"]);
        assert_wrong(watch.next().await.unwrap());
        assert_eq!(watch.next().await, Some(Ok(Change::Delete("k".into()))));
    });
    served.stop();
}

#[test]
fn writes_that_need_a_value_fail_and_the_others_work() {
    let (served, mut client) = serve();
    let (db, hour) = (&served.engine, Duration::from_secs(3600));
    let batch = |fill: &dyn Fn(&mut WriteBatch) -> &mut WriteBatch| {
        std::mem::take(fill(&mut WriteBatch::new()))
    };
    served.runtime.block_on(async {
        assert_wrong(db.add("k", 1).await);
        assert_wrong(db.write(batch(&|it| it.put("a", "3").add("k", 1))).await);
        assert_wrong(db.update("k", |_| None).await);
        assert_wrong(db.read_modify_write("k", |_| None).await);
        assert_wrong(db.compare_and_swap("k", Expect::Absent, None).await);
        assert_wrong(db.compare_and_swap("k", Expect::Value(b"1"), None).await);
        assert_wrong(db.transaction(|tx| async move { tx.add("k", 1).await }).await);
        assert_eq!(db.put_with("k", "", &PutOptions::new().if_absent()).await, Ok(None));
        assert_eq!((db.expire("k", hour).await, db.persist("k").await), (Ok(true), Ok(true)));
        let expire = batch(&|it| it.expire("k", hour));
        db.transaction(|tx| {
            tx.write(expire.clone());
            async { Ok(()) }
        })
        .await
        .unwrap();
        assert_eq!([client.ask_value("HLEN k"), client.ask_value("PERSIST k")], [":2000", ":1"]);
        assert_eq!([client.ask_value("HGET k f1999"), client.ask_value("GET a")], ["v", "1"]);

        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("keys.backup");
        db.backup_to(&file, BackupOptions::default()).await.unwrap();
        assert!(matches!(read_keys(&file, &mut |_, _| Ok(())), Err(BackupError::Refused(_))));
        assert_eq!(std::fs::read(&file).unwrap()[16], 5, "earlier releases must refuse it");
        assert_eq!(db.restore_backup(&file, "old/").await.unwrap().keys, 3);
        db.put("k", "plain").await.unwrap();
        assert_eq!(
            [client.ask_value("GET k"), client.ask_value("HGET old/k f1999")],
            ["plain", "v"]
        );
        assert_eq!(db.delete("old/k").await, Ok(true));

        let alias = flotilla_shard::pages::alias(flotilla_shard::pages::name(b"k", 1, 2));
        for key in [alias, Bytes::from(&b"\xff\xffredis\xff"[..])] {
            assert!(matches!(db.put(&key, "").await, Err(Error::InvalidArgument(_))));
            assert!(matches!(db.get(&key).await, Err(Error::InvalidArgument(_))));
        }
    });
    served.stop();
}
