//! A directory and a backup with collections after large removals: a list with litter, a sorted set with stale names,
//! and a stream with stale pending entries. The backup, `chores-backup.tar.gz`, is taken later, when only the postponed
//! chore of the sorted set is certain to be left.

use super::expected::{Expected, OK, Script, array, bulk, integer, strings};
use super::node::Node;
use super::stored::Stored;
use super::writer::Writer;
use super::{check_archive, check_directory, releases_with};
use crate::kit::eventually_async;
use crate::released::archive;
use crate::released::write::Folder;
use flotilla::backup::{BackupOptions, RestoreOptions, restore_from};
use flotilla_shard::collection::has_chores;
use std::path::Path;

const NAME: &str = "chores";
const BACKUP: &str = "chores-backup.tar.gz";

/// Each collection loses its items below this number, which is more than a removal handles at once. The list and
/// the stream keep two.
const REMOVED: u32 = 1060;
const KEPT: [u32; 2] = [REMOVED, REMOVED + 1];

/// The members of the sorted set. It loses less than an eighth of them, so its chore waits for a day.
const NAMES: u32 = 9000;

/// An element of the list, which fills a page.
fn element(n: u32) -> String {
    format!("{n:0600}")
}

fn fill(script: &mut Script) {
    let elements = Vec::from_iter((0..=KEPT[1]).map(element));
    script.ask(format!("RPUSH list {}", elements.join(" ")), integer(REMOVED + 2));
    script.ask("XGROUP CREATE stream group 0 MKSTREAM", OK);
    let names = Vec::from_iter((0..NAMES).map(|n| format!("{n} {n}")));
    script.ask(format!("ZADD zset {}", names.join(" ")), integer(NAMES));
    script.ask(format!("ZREMRANGEBYSCORE zset 0 ({REMOVED}"), integer(REMOVED));
    execute(
        script,
        (0..=KEPT[1]).map(|n| (format!("XADD stream {n}-1 f v"), bulk(format!("{n}-1")))),
    );
    for (consumer, count) in [("gone", REMOVED), ("kept", 2)] {
        let read = "redis.call('xreadgroup', unpack(ARGV))";
        let arguments = format!("GROUP group {consumer} COUNT {count} STREAMS stream >");
        script.ask(format!("EVAL \"return #{read}[1][2]\" 1 stream {arguments}"), integer(count));
    }
}

/// Adds a transaction of requests with their replies. No chore runs within it.
fn execute(script: &mut Script, steps: impl IntoIterator<Item = (String, String)>) {
    let (requests, replies): (Vec<_>, Vec<_>) = steps.into_iter().unzip();
    script.ask("MULTI", OK);
    requests.iter().for_each(|request| _ = script.ask(request, "+QUEUED\r\n"));
    script.ask("EXEC", array(replies));
}

fn remove(script: &mut Script) {
    let removals = [
        (format!("LTRIM list {REMOVED} -1"), OK.to_owned()),
        ("XGROUP DELCONSUMER stream group gone".to_owned(), integer(REMOVED)),
    ];
    execute(script, removals);
}

fn expect(Expected { content, change, undo }: &mut Expected) {
    content.ask("LRANGE list 0 -1", strings(KEPT.map(element)));
    content.ask("ZRANGE zset 0 1", strings(KEPT));
    content.ask(format!("ZMSCORE zset 700 {REMOVED}"), array(["$-1\r\n".into(), bulk(REMOVED)]));
    content.ask("ZCARD zset", integer(NAMES - REMOVED));
    let [first, last] = KEPT.map(|n| bulk(format!("{n}-1")));
    let consumers = array([strings(["kept", "2"])]);
    content.ask("XPENDING stream group", array([integer(2), first, last, consumers]));
    change.ask("XACK stream group 700-1", integer(0));
    change.ask("LPUSH list new", integer(3)).ask("ZADD zset 1 700", integer(1));
    undo.ask("LPOP list", bulk("new")).ask("ZPOPMIN zset", strings([700, 1]));
}

/// Fails, and stores nothing, if the leader has finished a chore before it stopped.
async fn try_to_write(release: &Path) -> Result<(), [bool; 3]> {
    let [directory, backup] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let mut writer = Writer::start(Node::builder(directory.path()).shards(1)).await;
    writer.run(fill);
    writer.run(remove);
    expect(&mut writer.written.expected);
    writer.node.stop().await;
    let stored = Stored::of(directory.path());
    let are_left = ["list", "zset", "stream"].map(|key| has_chores(&stored.row(key).unwrap()));
    if are_left.contains(&false) {
        return Err(are_left);
    }
    writer.written.save(directory.path(), &release.join(NAME)).await;
    let node = Node::open(directory.path()).await;
    node.db.backup_to(backup.path(), BackupOptions::default()).await.unwrap();
    node.stop().await;
    assert!(has_chores(&Stored::of(directory.path()).row("zset").unwrap()));
    archive::pack(backup.path(), &release.join(BACKUP));
    Ok(())
}

async fn check(release: &Path) {
    check_archive(&release.join(NAME), async |_| ()).await;
    let [directory, backup] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    archive::unpack(&release.join(BACKUP), backup.path());
    restore_from(backup.path(), directory.path(), &RestoreOptions::default(), &mut |_| {}).unwrap();
    check_directory(directory.path(), &release.join(NAME), async |_| ()).await;
}

#[tokio::test]
async fn is_written_and_opens() {
    let release = Folder::new();
    let attempt = async || try_to_write(&release).await;
    eventually_async("the node stops before it does its chores", attempt).await;
    check(&release).await;
}

#[tokio::test]
async fn opens() {
    for release in releases_with("chores.tar.gz") {
        check(&release).await;
    }
}
