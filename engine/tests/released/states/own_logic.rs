//! A directory with a program's state machine and its locks. The machine has a snapshot, a trimmed log, and records
//! after the snapshot, the last of them only in the journal. The rows contain random ids, so they are read back.

use super::node::Node;
use super::stored::Stored;
use super::writer::Writer;
use super::{CHECKPOINT, JOURNAL, check_archive, releases_with};
use crate::kit::eventually_async;
use crate::released::history::{Write, YEAR_2100};
use crate::released::read_lines;
use crate::released::write::Folder;
use flotilla::{Engine, KeyValue, Lock, PutOptions, StateMachine};
use futures_util::TryStreamExt;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};
use std::{fs, io};

const NAME: &str = "own-logic";
const MACHINE: &str = "sum";
const DAY: Duration = Duration::from_secs(86_400);

/// Sums its commands, each of which equals its index. It takes snapshots only if it `TRIMS`.
struct Sum<const TRIMS: bool>(u64);

impl<const TRIMS: bool> StateMachine for Sum<TRIMS> {
    type Command = u64;
    type Output = u64;
    const SNAPSHOT_AFTER_BYTES: u64 = if TRIMS { 1 } else { 1 << 30 };

    fn apply(&mut self, index: u64, number: u64) -> u64 {
        assert_eq!(index, number);
        self.0 += number;
        self.0
    }

    fn snapshot(&self, to: &mut dyn io::Write) -> io::Result<()> {
        write!(to, "{}", self.0)
    }

    fn restore(&mut self, _: u64, from: &mut dyn io::Read) -> io::Result<()> {
        self.0 = io::read_to_string(from)?.parse().map_err(io::Error::other)?;
        Ok(())
    }
}

async fn has_row(db: &Engine, key: &str) -> bool {
    db.keyspace(MACHINE).get(key).await.unwrap().is_some()
}

async fn has_record(db: &Engine, index: u64) -> bool {
    has_row(db, &format!("log/{:016x}", !index)).await
}

/// Opens a new copy, which must arrive at the sum of all commands with the command `index`.
async fn append(db: &Engine, index: u64) {
    let copy = db.replicated(MACHINE, Sum::<false>(0)).await.unwrap();
    assert_eq!(copy.execute(&index).await.unwrap(), (1..=index).sum::<u64>());
    copy.close().await;
}

/// Appends commands until the first one is only in a snapshot. Returns their number.
async fn append_until_trimmed(db: &Engine) -> u64 {
    let copy = db.replicated(MACHINE, Sum::<true>(0)).await.unwrap();
    let mut count = 0;
    while count == 0 || has_record(db, 1).await {
        count += 1;
        assert!(count < 10_000, "the log is not trimmed");
        copy.execute(&count).await.unwrap();
    }
    copy.close().await;
    eventually_async("the trimmer's lock is free", async || !has_row(db, "trimmer").await).await;
    assert!(has_row(db, "snapshot").await);
    count
}

/// Takes a lock whose label is its key. A lock lasts a day at most, so its row is prolonged by hand.
async fn hold(db: &Engine, key: &str) -> Lock {
    let lock = db.campaign(key, key, DAY).await.unwrap();
    let options = PutOptions::new().expires_at(UNIX_EPOCH + Duration::from_millis(YEAR_2100));
    db.expire_with(key, &options).await.unwrap().unwrap();
    lock
}

async fn write(name: &Path) {
    let directory = tempfile::tempdir().unwrap();
    let mut writer = Writer::start(Node::builder(directory.path()).shards(1)).await;
    let db = writer.node.db.clone();
    let count = append_until_trimmed(&db).await + 2;
    append(&db, count - 1).await;
    let first = hold(&db, CHECKPOINT).await;
    writer.node.checkpoint().await;
    append(&db, count).await;
    let second = hold(&db, JOURNAL).await;
    assert!(has_record(&db, count - 1).await && has_record(&db, count).await);

    let rows: Vec<KeyValue> = db.scan(..).try_collect().await.unwrap();
    let put = |row: KeyValue| {
        Write::Put(row.key.into(), row.value.into(), row.expires_at.map(|_| YEAR_2100))
    };
    writer.written.strings.extend(rows.into_iter().map(put));
    let written = writer.halt().await;
    drop((first, second));
    let stored = Stored::of(directory.path());
    assert!(stored.row(CHECKPOINT).is_some() && stored.row(JOURNAL).is_none());
    fs::write(name.with_extension("count"), format!("{count}\n")).unwrap();
    written.save(directory.path(), name).await;
}

async fn check(release: &Path) {
    let name = release.join(NAME);
    let count: u64 = read_lines(&name.with_extension("count"))[0].parse().unwrap();
    check_archive(&name, async |Node { db, .. }| {
        append(db, count + 1).await;
        for key in [CHECKPOINT, JOURNAL] {
            assert_eq!(db.leader(key).await.unwrap().unwrap(), key);
            assert!(db.try_lock(key, DAY).await.unwrap().is_none());
            let held = db.view().get_entry(key).await.unwrap().unwrap();
            db.delete(key).await.unwrap();
            let next = db.try_lock(key, DAY).await.unwrap().unwrap();
            assert!(next.token() > held.version);
            assert!(next.release().await.unwrap());
        }
    })
    .await;
}

#[tokio::test]
async fn is_written_and_opens() {
    let release = Folder::new();
    write(&release.join(NAME)).await;
    check(&release).await;
}

#[tokio::test]
async fn opens() {
    for release in releases_with("own-logic.tar.gz") {
        check(&release).await;
    }
}
