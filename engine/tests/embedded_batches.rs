//! Counters, updates and batches with all kinds of steps: in one shard, over several, and in transactions.

use crate::kit::{borders_or, builder_in, start_engine, temporary_builder};
use flotilla::StepResult::{Cleared, Deleted, Expires, Stored, Sum};
use flotilla::{
    Bytes, Engine, Error, Expect, PutOptions, ReadOptions, SessionName, StepResult, Version,
    WriteBatch, WriteName,
};
use futures_util::future::try_join_all;
use std::time::Duration;

const HOUR: Duration = Duration::from_secs(3600);

#[derive(Clone, Copy, Debug)]
enum Way {
    OneShard,
    Shards,
    Transaction,
}

impl Way {
    const ALL: [Way; 3] = [Way::OneShard, Way::Shards, Way::Transaction];

    async fn open(self) -> Engine {
        let borders = match self {
            Way::OneShard => Vec::new(),
            Way::Shards | Way::Transaction => borders_or(&["c", "r/2", "t"]),
        };
        start_engine(temporary_builder().split_at(borders)).await
    }

    async fn apply(self, db: &Engine, batch: &WriteBatch) -> Result<Vec<StepResult>, Error> {
        match self {
            Way::Transaction => {
                db.transaction(|tx| async move { tx.apply(batch.clone()).await }).await
            }
            _ => Ok(db.apply(batch.clone()).await?.steps),
        }
    }
}

async fn rows(db: &Engine) -> Vec<String> {
    let text = |row: flotilla::KeyValue| {
        let end = if row.expires_at.is_some() { " expires" } else { "" };
        format!("{}={}{end}", row.key.escape_ascii(), row.value.escape_ascii())
    };
    db.scan(..).into_vec().await.unwrap().into_iter().map(text).collect()
}

#[tokio::test]
async fn each_step_sees_those_before_and_has_a_result() {
    for way in Way::ALL {
        let db = way.open().await;
        let mut batch = WriteBatch::new();
        batch.put_with("a", "5", &PutOptions::new().expires_in(HOUR)).add("a", 2).add("d", -1);
        batch.put("r/1", "x").put("r/3", "x").delete("u").expire("d", HOUR).expire("v", HOUR);
        let results = [
            Stored,
            Sum(7),
            Sum(-1),
            Stored,
            Stored,
            Deleted(false),
            Expires(true),
            Expires(false),
        ];
        assert_eq!(way.apply(&db, &batch).await.unwrap(), results, "{way:?}");
        assert_eq!(rows(&db).await, ["a=7 expires", "d=-1 expires", "r/1=x", "r/3=x"], "{way:?}");

        let mut batch = WriteBatch::new();
        batch
            .put("r/2", "early")
            .delete_prefix("r/")
            .add("r/3", 1)
            .delete("d")
            .delete_range("z".."y");
        batch.require_present("r/1").require("a", Expect::Value(b"7"));
        assert_eq!(
            way.apply(&db, &batch).await.unwrap(),
            [Stored, Cleared, Sum(1), Deleted(true), Cleared]
        );
        assert_eq!(rows(&db).await, ["a=7 expires", "r/3=1"], "{way:?}");
        let over = PutOptions::new().expires_at(std::time::SystemTime::now() - HOUR);
        let batch = WriteBatch::new().put_with("a", "5", &over).add("a", 1).add("z", 1).clone();
        assert_eq!(way.apply(&db, &batch).await.unwrap(), [Stored, Sum(1), Sum(1)], "{way:?}");
        assert_eq!(rows(&db).await, ["a=1", "r/3=1", "z=1"], "{way:?}");
        assert_eq!(way.apply(&db, WriteBatch::new().delete_range(..)).await.unwrap(), [Cleared]);
        assert_eq!(db.count(..).await, Ok(0));
        db.shutdown().await.unwrap();
    }
}

#[tokio::test]
async fn a_step_that_fails_undoes_the_others() {
    for way in Way::ALL {
        let db = way.open().await;
        db.put("text", "seven").await.unwrap();
        db.add("most", i64::MAX).await.unwrap();
        let before = rows(&db).await;
        let begun = || {
            WriteBatch::new().put("a", "1").add("d", 1).delete("most").add("most", i64::MAX).clone()
        };
        for (batch, error) in [
            (begun().add("text", 1), Error::NotANumber { key: "text".into() }),
            (begun().add("most", 1), Error::Overflow { key: "most".into() }),
            (begun().delete_range(.."b").add("text", 1), Error::NotANumber { key: "text".into() }),
            (begun().require_present("u"), Error::Unmet { key: "u".into() }),
            (begun().add("", 1), Error::InvalidKey { bytes: 0, bytes_max: 4096 }),
        ] {
            assert_eq!(way.apply(&db, batch).await, Err(error.clone()), "{way:?}");
            assert_eq!(db.write(batch.clone()).await, Err(error), "{way:?}");
            assert_eq!(rows(&db).await, before, "{way:?}");
        }
        assert_eq!(db.add("text", 1).await, Err(Error::NotANumber { key: "text".into() }));
        assert_eq!(db.add("most", 1).await, Err(Error::Overflow { key: "most".into() }));
        db.shutdown().await.unwrap();
    }
}

#[tokio::test]
async fn a_batch_with_a_name_counts_once_also_after_a_restart() {
    for borders in [&[][..], &["c"]] {
        let directory = tempfile::tempdir().unwrap();
        let open = || start_engine(builder_in(directory.path()).split_at(borders.iter().copied()));
        let (db, mut batch) = (open().await, WriteBatch::new());
        batch
            .add("a", 1)
            .add("d", 2)
            .name(SessionName::new(), WriteName { sequence: 1, lowest_unacknowledged: 1 });
        let first = db.apply(batch.clone()).await.unwrap();
        db.shutdown().await.unwrap();
        let db = open().await;
        assert_eq!(db.apply(batch.clone()).await, Ok(first));
        assert_eq!(rows(&db).await, ["a=1", "d=2"]);
        assert!(matches!(
            Way::Transaction.apply(&db, &batch).await,
            Err(Error::InvalidArgument(_))
        ));
        db.shutdown().await.unwrap();
    }
}

fn increment(value: Option<&[u8]>) -> Option<Bytes> {
    let number = value.map_or(0, |text| std::str::from_utf8(text).unwrap().parse().unwrap());
    Some((number + 1_i64).to_string().into())
}

/// Different kinds of update run concurrently on one key, and conflict with each other.
#[tokio::test(flavor = "multi_thread")]
async fn no_update_of_a_busy_key_fails_or_counts_twice() {
    let db = start_engine(temporary_builder().replicas(3)).await;
    db.put_with("n", "0", &PutOptions::new().expires_in(HOUR)).await.unwrap();
    let task = |number: i64| {
        let db = db.clone();
        tokio::spawn(async move {
            let mut written = Vec::new();
            for _ in 0..20 {
                let mut last = None;
                match number % 8 {
                    0 => last = Some(db.add("n", 1).await.unwrap().to_string().into()),
                    1 => {
                        let change = |entry: Option<&flotilla::Entry>| {
                            last = increment(entry.map(|entry| &entry.value[..]));
                            last.clone()
                        };
                        db.read_modify_write("n", change).await.unwrap();
                    }
                    _ => last = db.update("n", increment).await.unwrap(),
                }
                written.push(String::from_utf8_lossy(&last.unwrap()).parse::<i64>().unwrap());
            }
            written
        })
    };
    let mut written = try_join_all((0..64).map(task)).await.unwrap().concat();
    written.sort_unstable();
    assert!(written.into_iter().eq(1..=64 * 20));
    assert_eq!(rows(&db).await, ["n=1280 expires"]);
    db.shutdown().await.unwrap();
}

#[tokio::test]
async fn concurrent_updates_run_once_each_and_outlive_one_that_is_dropped() {
    let (db, runs) = (start_engine(temporary_builder()).await, std::cell::Cell::new(0));
    let counted = |value: Option<&[u8]>| {
        runs.set(runs.get() + 1);
        increment(value)
    };
    try_join_all((0..20).map(|_| db.update("n", counted))).await.unwrap();
    assert_eq!(runs.get(), 20);

    let mut stalled = Box::pin(db.update("n", increment));
    let _ = futures_util::poll!(&mut stalled);
    db.put("n", "100").await.unwrap();
    assert_eq!(db.update("n", increment).await, Ok(Some("101".into())));
    drop(stalled);
    assert_eq!(db.update("n", |_| None).await, Ok(None));
    let too_large = db.update("n", |_| Some(vec![0; 9 << 20].into())).await;
    assert!(matches!(too_large, Err(Error::TooLarge { .. })));
    assert_eq!(db.count(..).await, Ok(0));
    db.shutdown().await.unwrap();
}

#[tokio::test]
async fn only_the_holder_renews_a_lock() {
    let (db, hour) = (start_engine(temporary_builder()).await, PutOptions::new().expires_in(HOUR));
    let first = db.put_with("lock", "one", &hour.if_absent()).await.unwrap().unwrap();
    db.delete("lock").await.unwrap();
    for version in [first, Version::from(0), Version::from(u64::MAX), Version::from(1 << 63)] {
        assert_eq!(db.expire_with("lock", &hour.if_version(version)).await, Ok(None));
    }
    let second = db.put_with("lock", "two", &PutOptions::new().if_absent()).await.unwrap().unwrap();
    assert!(second > first);
    assert_eq!(db.expire_with("lock", &hour.if_version(first)).await, Ok(None));
    assert_eq!(db.put_with("lock", "one", &hour.if_version(first)).await, Ok(None));
    assert_eq!(db.put_with("lock", "one", &hour.if_version(second).if_absent()).await, Ok(None));
    assert_eq!(rows(&db).await, ["lock=two"]);

    let second = Version::from(u64::from(second));
    let renewed = db.expire_with("lock", &hour.if_version(second)).await.unwrap().unwrap();
    assert_eq!(db.get_with("lock", &ReadOptions::new()).await.unwrap().unwrap().version, renewed);
    db.put_with("lock", "2", &hour.if_version(renewed)).await.unwrap().unwrap();
    let late = WriteBatch::new().put_with("lock", "x", &hour.if_version(renewed)).clone();
    assert_eq!(db.write(late).await, Err(Error::Unmet { key: "lock".into() }));
    assert_eq!(rows(&db).await, ["lock=2 expires"]);
    db.shutdown().await.unwrap();
}
