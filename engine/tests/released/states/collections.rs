//! A directory with collections of every type: in the checkpoint, changed since, and only in the journal.

use super::expected::{Expected, bulk, integer, strings};
use super::model::{Collection, Type};
use super::node::Node;
use super::stored::Stored;
use super::writer::{HYPERLOGLOG, Writer, Written};
use super::{CHECKPOINT, JOURNAL, check_archive, releases_with};
use crate::released::history::{Write, YEAR_2100, put};
use crate::released::write::Folder;
use flotilla::server::resp::stored_key;
use std::path::Path;

const NAME: &str = "collections";

/// The first key of the second shard, which also has database 1.
const BOUNDARY: &str = "t";

/// The number of elements of a large collection, of one with just a few pages, and of one with no
/// pages.
const LARGE: u32 = 160;
pub const PAGED: u32 = 50;
pub const SMALL: u32 = 6;

/// The number and size of elements with which a list has inner pages, which refer to other pages.
const DEEP: (usize, usize) = (300, 900);

/// Writes all types with `count` elements below `prefix`.
pub fn write_all_types(writer: &mut Writer, prefix: &str, count: u32) {
    for kind in Type::ALL {
        writer.create(Collection::new(kind, format!("{prefix}/{}", kind.name()), count));
    }
}

/// Writes a bitmap, a HyperLogLog, places, a set of integers and a hash whose fields keep their order.
pub fn write_special_types(writer: &mut Writer, place: &str) {
    let [bitmap, geo, numbers, ordered] =
        ["bitmap", "geo", "numbers", "ordered"].map(|name| format!("{place}/{name}"));
    let counter = format!("{place}{HYPERLOGLOG}");
    writer.run(|script| {
        script.ask(format!("SETBIT {bitmap} 1 1"), integer(0));
        script.ask(format!("SETBIT {bitmap} 23 1"), integer(0));
        script.ask(format!("PFADD {counter} a b c d e"), integer(1));
        let places = "13.361389 38.115556 Palermo 15.087269 37.502669 Catania";
        script.ask(format!("GEOADD {geo} {places}"), integer(2));
        script.ask(format!("SADD {numbers} 30 -1 200"), integer(3));
        script.ask(format!("HSET {ordered} z 1 a 2 m 3"), integer(3));
    });
    writer.written.strings.push(put(bitmap.clone(), [0x40, 0, 1]));

    let Expected { content, change, undo } = &mut writer.written.expected;
    content.ask(format!("BITCOUNT {bitmap}"), integer(2));
    change.ask(format!("SETBIT {bitmap} 9 1"), integer(0));
    undo.ask(format!("SETBIT {bitmap} 9 0"), integer(1));
    // Elements cannot be removed from a HyperLogLog.
    change.ask(format!("PFCOUNT {counter}"), integer(5));
    change.ask(format!("PFADD {counter} a e"), integer(0));
    change.ask(format!("PFADD {counter} f"), integer(1));
    undo.ask(format!("PFCOUNT {counter}"), integer(6));
    // The distance is the one in the documentation of Redis.
    content.ask(format!("GEODIST {geo} Palermo Catania"), bulk("166274.1516"));
    let near = format!("GEOSEARCH {geo} FROMLONLAT 15 37 BYRADIUS 150 km ASC");
    content.ask(&near, strings(["Catania"]));
    change.ask(format!("GEOADD {geo} 15.29 37.07 Syracuse"), integer(1));
    undo.ask(&near, strings(["Syracuse", "Catania"]));
    undo.ask(format!("ZREM {geo} Syracuse"), integer(1));
    content.ask(format!("SMEMBERS {numbers}"), strings([-1, 30, 200]));
    content.ask(format!("OBJECT ENCODING {numbers}"), bulk("intset"));
    content.ask(format!("HGETALL {ordered}"), strings(["z", "1", "a", "2", "m", "3"]));
    change.ask(format!("HSET {ordered} b 4"), integer(1));
    undo.ask(format!("HKEYS {ordered}"), strings(["z", "a", "m", "b"]));
    undo.ask(format!("HDEL {ordered} b"), integer(1));
}

/// Writes a list with inner pages. A Lua script checks its elements, which would be too long as
/// expected text.
fn write_deep_list(writer: &mut Writer, key: &str) {
    let (count, bytes) = DEEP;
    let elements: Vec<String> = (1..=count).map(|n| format!("{n}{}", "x".repeat(bytes))).collect();
    writer.run(|script| {
        _ = script.ask(format!("RPUSH {key} {}", elements.join(" ")), integer(count))
    });
    let matching = format!(
        "local n = 0 for i, e in ipairs(redis.call('LRANGE', KEYS[1], 0, -1)) do \
         if e == i .. string.rep('x', {bytes}) then n = n + 1 end end return n"
    );
    let Expected { content, change, undo } = &mut writer.written.expected;
    content.ask(format!("LLEN {key}"), integer(count));
    content.ask(format!("EVAL \"{matching}\" 1 {key}"), integer(count));
    change.ask(format!("LPUSH {key} first"), integer(count + 1));
    undo.ask(format!("LPOP {key}"), bulk("first"));
}

async fn write_place(writer: &mut Writer, place: &str) {
    let key = |name: &str| format!("{place}/{name}");
    write_all_types(writer, &key("small"), SMALL);
    write_all_types(writer, &key("large"), LARGE);
    write_special_types(writer, place);
    write_deep_list(writer, &key("deep"));
    writer.create(Collection::new(Type::Hash, key("paged"), PAGED).expiring_in_database_1());
    writer.create(Collection::new(Type::Stream, key("short"), SMALL).expiring_in_database_1());
    // Within a shard only the head moves; to another shard a transaction copies all pages.
    writer.create(Collection::new(Type::SortedSet, key("old-name"), PAGED));
    writer.rename(&key("old-name"), &key("new-name"));
    writer.create(Collection::new(Type::Set, key("old-shard"), PAGED));
    writer.rename(&key("old-shard"), &format!("{BOUNDARY}/{place}/new-shard"));
    let string = stored_key(1, key("string").as_bytes());
    writer.write([Write::Put(string, "in database 1".into(), Some(YEAR_2100))]).await;
}

/// Asserts that the store has the collections from before the checkpoint, with their pages, and no others.
fn assert_stored(stored: &Stored, written: &Written) {
    for collection in &written.collections {
        let (key, pages) = (&collection.key, stored.pages(collection.stored_key()));
        assert_eq!(pages.is_some(), key.contains(CHECKPOINT), "{key}");
        let Some(pages) = pages else { continue };
        assert_eq!(pages.is_empty(), key.contains("small") || key.contains("short"), "{key}");
        assert!(pages.len() > 4 || !key.contains("large"), "{key}: {} pages", pages.len());
        let head = stored.row(collection.stored_key()).unwrap();
        assert_eq!(head.expires_at_ms.is_some(), collection.expires, "{key}");
    }
    // The first page has the key of the head. The others begin with their level in the tree.
    let deep = stored.pages(format!("{CHECKPOINT}/deep")).unwrap();
    assert!(deep[1..].iter().any(|page| page.value[0] > 0));
    for name in ["/bitmap", HYPERLOGLOG, "/geo", "/numbers", "/ordered", "/deep"] {
        assert!(stored.row(format!("{CHECKPOINT}{name}")).is_some(), "{name}");
        assert!(stored.row(format!("{JOURNAL}{name}")).is_none(), "{name}");
    }
}

async fn write(name: &Path) {
    let directory = tempfile::tempdir().unwrap();
    let mut writer = Writer::start(Node::builder(directory.path()).split_at([BOUNDARY])).await;
    write_place(&mut writer, CHECKPOINT).await;
    writer.node.checkpoint().await;
    write_place(&mut writer, JOURNAL).await;
    for kind in Type::ALL {
        writer.edit(&format!("{CHECKPOINT}/large/{}", kind.name()));
    }
    let written = writer.halt().await;
    assert_stored(&Stored::of(directory.path()), &written);
    written.save(directory.path(), name).await;
}

async fn check(release: &Path) {
    check_archive(&release.join(NAME), async |_| ()).await;
}

#[tokio::test]
async fn is_written_and_opens() {
    let release = Folder::new();
    write(&release.join(NAME)).await;
    check(&release).await;
}

#[tokio::test]
async fn opens() {
    for release in releases_with("collections.tar.gz") {
        check(&release).await;
    }
}
