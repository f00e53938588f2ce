//! A directory whose store has two levels above the base of a shard. The older one overwrites rows and pages; the
//! newer one has only deletions, which hide rows of the base and of the older level.

use super::collections::PAGED;
use super::expected::{Expected, OK, bulk, integer};
use super::model::{Collection, Type};
use super::node::Node;
use super::stored::Stored;
use super::writer::Writer;
use super::{check_archive, releases_with};
use crate::released::history::{Write, YEAR_2100, put};
use crate::released::write::Folder;
use crate::released::{check_single_reads, metric};
use flotilla::Builder;
use std::ops::Range;
use std::path::Path;

const NAME: &str = "levels";

/// The number of small rows in the base. Levels are merged into the base once they have half as
/// many rows as it has.
const ROWS: u32 = 100;

/// The rows that the older level overwrites.
const OVERWRITTEN: Range<u32> = 10..18;

/// The rows that the newer level deletes one by one, and those that it deletes as a range.
const DELETED: Range<u32> = 15..21;
const DELETED_RANGE: Range<u32> = 50..55;

fn key(n: u32) -> String {
    format!("row/{n:03}")
}

fn delete(n: u32) -> Write {
    Write::Delete(key(n).into())
}

/// Uses a small cache, because a shard gets LSM levels once it is a quarter of the cache's size.
fn builder(directory: &Path) -> Builder {
    Node::builder(directory).shards(1).cache_bytes(4 << 20)
}

async fn write_base(writer: &mut Writer) {
    writer.write((0..ROWS).map(|n| put(key(n), "base"))).await;
    writer.write((0..3).map(|n| put(format!("bulk/{n}"), vec![b'a' + n; 600_000]))).await;
    writer.create(Collection::new(Type::SortedSet, "collection", PAGED));
}

async fn write_levels(writer: &mut Writer) {
    writer.write(OVERWRITTEN.map(|n| put(key(n), "level"))).await;
    writer.write([Write::Put(key(ROWS).into(), "new".into(), Some(YEAR_2100))]).await;
    writer.edit("collection");
    writer.node.checkpoint().await;
    writer.write(DELETED.map(delete)).await;
    writer.node.db.delete_range(key(DELETED_RANGE.start)..key(DELETED_RANGE.end)).await.unwrap();
    writer.written.strings.extend(DELETED_RANGE.map(delete));
    writer.node.checkpoint().await;
    assert_eq!(metric(&writer.node.db, "flotilla_store_levels_max"), 2.0);
}

/// Asserts that the base still has the deleted rows: its tables and their totals are as `before`.
fn assert_stored(before: &Stored, after: &Stored) {
    let [base, all] = [before, after].map(|stored| &stored.shard_of(b"").state.extents);
    assert!(all.len() == base.len() + 2 && all.ends_with(base), "{base:?}, {all:?}");
    for key in DELETED.chain(DELETED_RANGE).map(key) {
        assert!(before.row(&key).is_some() && after.row(&key).is_none(), "{key}");
    }
}

async fn write(name: &Path) {
    let directory = tempfile::tempdir().unwrap();
    let mut writer = Writer::start(builder(directory.path())).await;
    write_base(&mut writer).await;
    writer.node.stop().await;
    let before = Stored::of(directory.path());
    writer.node = Node::start(builder(directory.path())).await;
    write_levels(&mut writer).await;
    // Writes that only the journal has restore a deleted row, and delete a row of the older LSM
    // level.
    writer.write([put(key(DELETED.start), "journal"), delete(OVERWRITTEN.start)]).await;

    let Expected { content, change, undo } = &mut writer.written.expected;
    let hidden: Vec<String> = DELETED.skip(1).chain(DELETED_RANGE).map(key).collect();
    content.ask(format!("EXISTS {}", hidden.join(" ")), integer(0));
    change.ask(format!("SET {} again NX", hidden[0]), OK);
    change.ask(format!("DEL {}", key(0)), integer(1));
    undo.ask(format!("GETDEL {}", hidden[0]), bulk("again"));
    let written = writer.halt().await;
    assert_stored(&before, &Stored::of(directory.path()));
    written.save(directory.path(), name).await;
}

async fn check(release: &Path) {
    check_archive(&release.join(NAME), async |node| check_single_reads(&node.db).await).await;
}

#[tokio::test]
async fn is_written_and_opens() {
    let release = Folder::new();
    write(&release.join(NAME)).await;
    check(&release).await;
}

#[tokio::test]
async fn opens() {
    for release in releases_with("levels.tar.gz") {
        check(&release).await;
    }
}
